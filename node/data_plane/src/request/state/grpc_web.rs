//! Implements gRPC-Web, the variant of gRPC for browsers, which can read neither trailers nor
//! HTTP/2 frames. Messages are unchanged, and the trailers follow them as the last frame of the
//! body. In the text variant, the body is base64-encoded.

use crate::request::rejection::Rejection;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD as BASE64, STANDARD_NO_PAD as UNPADDED};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use protocol::grpc_prefix::GrpcPrefix;

/// The first byte of the frame with the trailers.
const TRAILERS: u8 = 0x80;

/// The gRPC status `UNAVAILABLE`, as a value of `grpc-status`.
const UNAVAILABLE: &str = "14";

/// The response headers with the status of a gRPC-Web call, which CORS has to expose to web pages.
pub(crate) const EXPOSED: [HeaderName; 3] = [
    HeaderName::from_static("grpc-status"),
    HeaderName::from_static("grpc-message"),
    HeaderName::from_static("grpc-status-details-bin"),
];

/// The encoding of a gRPC-Web request, which its response has too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WebForm {
    Binary,
    Text,
}

impl WebForm {
    /// Reads the gRPC-Web encoding from `Content-Type`. `None` if the request is not a gRPC-Web
    /// call.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let suffix = headers
            .get(header::CONTENT_TYPE)?
            .as_bytes()
            .strip_prefix(b"application/grpc-web")?;
        let (form, rest) = match suffix.strip_prefix(b"-text") {
            Some(rest) => (Self::Text, rest),
            None => (Self::Binary, suffix),
        };

        let is_whole_name = matches!(rest.first(), None | Some(b'+' | b';' | b' '));
        is_whole_name.then_some(form)
    }

    pub(crate) fn content_type(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Binary => "application/grpc-web+proto",
            Self::Text => "application/grpc-web-text+proto",
        })
    }

    /// Decodes a whole gRPC-Web request body into its gRPC messages.
    pub(crate) fn decode(self, body: Bytes) -> Result<Bytes, Rejection> {
        match self {
            Self::Binary => Ok(body),
            Self::Text => {
                let mut decoded = Vec::with_capacity(body.len() / 4 * 3);

                // A body may be made of several parts, each with padding of its own.
                for part in body.split(|byte| *byte == b'=') {
                    UNPADDED.decode_vec(part, &mut decoded).map_err(|_| {
                        Rejection::BadRequest("the request body is not valid base64")
                    })?;
                }

                Ok(decoded.into())
            }
        }
    }

    /// Encodes a part of the response body for a gRPC-Web caller.
    pub(crate) fn encode(self, data: Bytes) -> Bytes {
        match self {
            Self::Binary => data,
            Self::Text if data.is_empty() => data,
            Self::Text => BASE64.encode(data).into(),
        }
    }

    /// Encodes the trailers as the last frame of a gRPC-Web body.
    pub(crate) fn encode_trailers(self, trailers: &HeaderMap) -> Bytes {
        let mut lines = Vec::new();
        for (name, value) in trailers {
            lines.extend_from_slice(name.as_str().as_bytes());
            lines.extend_from_slice(b": ");
            lines.extend_from_slice(value.as_bytes());
            lines.extend_from_slice(b"\r\n");
        }

        let prefix = GrpcPrefix {
            flags: TRAILERS,
            length: lines.len(),
        }
        .encode()
        .expect("trailers are bounded");

        self.encode([&prefix[..], &lines].concat().into())
    }

    /// Returns the last frame of a gRPC-Web response that broke off, with the status `UNAVAILABLE`.
    pub(crate) fn broken_off(self, why: &'static str) -> Bytes {
        let status = (
            HeaderName::from_static("grpc-status"),
            HeaderValue::from_static(UNAVAILABLE),
        );
        let message = (
            HeaderName::from_static("grpc-message"),
            HeaderValue::from_static(why),
        );
        self.encode_trailers(&HeaderMap::from_iter([status, message]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_of_pages_are_known_by_their_content_type() {
        for (text, expected) in [
            ("application/grpc-web", Some(WebForm::Binary)),
            ("application/grpc-web+proto", Some(WebForm::Binary)),
            ("application/grpc-web-text", Some(WebForm::Text)),
            (
                "application/grpc-web-text+proto; charset=x",
                Some(WebForm::Text),
            ),
            ("application/grpc-website", None),
            ("application/grpc", None),
            ("application/grpc+proto", None),
            ("application/json", None),
        ] {
            let headers =
                HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(text))]);
            assert_eq!(WebForm::from_headers(&headers), expected, "{text}");
        }
    }

    #[test]
    fn text_may_have_padding_in_the_middle() {
        for (sent, expected) in [
            ("YWI=YWJj", Some("ababc")),
            ("YQ==YQ==", Some("aa")),
            ("YWJj", Some("abc")),
            ("", Some("")),
            ("Y!", None),
        ] {
            let decoded = WebForm::Text
                .decode(Bytes::from_static(sent.as_bytes()))
                .ok();
            assert_eq!(decoded.as_deref(), expected.map(str::as_bytes), "{sent}");
        }
    }

    #[test]
    fn trailers_are_the_last_frame() {
        let trailers = HeaderMap::from_iter([(
            HeaderName::from_static("grpc-status"),
            HeaderValue::from_static("0"),
        )]);
        assert_eq!(
            &WebForm::Binary.encode_trailers(&trailers)[..],
            b"\x80\0\0\0\x10grpc-status: 0\r\n"
        );
        assert_eq!(
            WebForm::Text.encode_trailers(&trailers),
            BASE64.encode(b"\x80\0\0\0\x10grpc-status: 0\r\n")
        );
    }
}
