//! Writes the heads of HTTP/1.1 requests and parses those of responses (RFC 9112).

use super::{body::BodyDecoder, keep_alive, repeated_values};
use crate::{added_headers::AddedHeaders, upstream::private::has_connection_scheme};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version,
    header::{self, CONTENT_LENGTH, HOST, TRANSFER_ENCODING},
    response::Parts,
    uri::PathAndQuery,
};
use hyper::ext::ReasonPhrase;
use protocol::{head_checks, header_map, json::write_number};
use std::{error::Error, fmt, mem::MaybeUninit, time::Duration};
use telemetry::request_id::X_REQUEST_ID;

/// The maximum number of fields in a response.
pub const RESPONSE_FIELDS_MAX: usize = 1_000;

/// The number of header fields that are parsed on the stack. A head with more is parsed again, with
/// a table on the heap.
const USUAL_FIELDS: usize = 200;

/// The spare capacity of a response's header map, for the headers that shoal adds to most
/// responses: the request id, and what is left of the rate limits.
const ADDED_ROOM: usize = 3;

/// The head of a request as it is sent to an endpoint.
pub struct RequestHead<'a> {
    pub method: &'a Method,
    pub path: &'a PathAndQuery,
    /// If set, these bytes are sent as they are in place of the request's path. They do not include
    /// the query.
    pub raw_path: Option<&'a [u8]>,
    /// If set, these bytes are sent unchanged in place of the request's query string.
    pub query: Option<&'a [u8]>,
    pub host: &'a HeaderValue,
    /// The request headers to send. Those for the host and the body's length are skipped; both are
    /// written from the other fields.
    pub headers: &'a HeaderMap,
    /// The headers that shoal adds. `None` if they are among `headers`.
    pub added: Option<AddedHeaders<'a>>,
    /// Encoded header lines that tell the endpoint the caller's identity, each with its line end.
    pub identity_fields: &'a [u8],
    /// Whether the request asks for an upgrade.
    pub upgrade: bool,
}

/// How a request's body is delimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Framing {
    None,
    Length(u64),
    Chunked,
}

/// The properties of a request that decide how its response is parsed.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct ResponseExpectation {
    head_only: bool,
    upgrade: bool,
}

impl RequestHead<'_> {
    #[inline]
    pub(super) fn response_expectation(&self) -> ResponseExpectation {
        ResponseExpectation {
            head_only: *self.method == Method::HEAD,
            upgrade: self.upgrade,
        }
    }

    /// Selects the framing for a body of `length` bytes. `Content-Length: 0` is sent only for
    /// methods that expect a body (RFC 9110, section 8.6), or if the caller has sent that header.
    #[inline]
    pub(super) fn framing(&self, length: Option<u64>) -> Framing {
        let expects_body = matches!(*self.method, Method::POST | Method::PUT | Method::PATCH);
        match length {
            Some(0) if expects_body => Framing::Length(0),
            Some(0) => Framing::None,
            Some(length) => Framing::Length(length),
            None => Framing::Chunked,
        }
    }

    /// Writes the request head to `out`. Returns whether the request authenticates its connection,
    /// as with NTLM.
    pub(super) fn write(&self, mut framing: Framing, out: &mut Vec<u8>) -> bool {
        out.extend_from_slice(self.method.as_str().as_bytes());
        out.push(b' ');
        if self.raw_path.is_none() && self.query.is_none() {
            out.extend_from_slice(self.path.as_str().as_bytes());
        } else {
            self.write_raw_target(out);
        }

        out.extend_from_slice(b" HTTP/1.1\r\nhost: ");
        out.extend_from_slice(self.host.as_bytes());
        out.extend_from_slice(b"\r\n");

        let mut signs_in = false;
        for (name, value) in self.headers {
            signs_in |= *name == header::AUTHORIZATION && has_connection_scheme(value);
            let is_replaced = self.added.is_some() && *name == X_REQUEST_ID;
            if *name == CONTENT_LENGTH {
                framing = if framing == Framing::None {
                    Framing::Length(0)
                } else {
                    framing
                };
            } else if *name != HOST && *name != TRANSFER_ENCODING && !is_replaced {
                write_field(name, value, out);
            }
        }

        if let Some(added) = &self.added {
            added.write_lines(out);
        }

        out.extend_from_slice(self.identity_fields);
        match framing {
            Framing::None => {}
            Framing::Length(length) => {
                out.extend_from_slice(b"content-length: ");
                write_number(out, length);
                out.extend_from_slice(b"\r\n");
            }
            Framing::Chunked => out.extend_from_slice(b"transfer-encoding: chunked\r\n"),
        }

        out.extend_from_slice(b"\r\n");
        signs_in
    }

    #[cold]
    fn write_raw_target(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.raw_path.unwrap_or(self.path.path().as_bytes()));
        if let Some(query) = self.query.or(self.path.query().map(str::as_bytes)) {
            out.push(b'?');
            out.extend_from_slice(query);
        }
    }
}

#[inline]
pub(super) fn write_field(name: &HeaderName, value: &HeaderValue, out: &mut Vec<u8>) {
    out.extend_from_slice(name.as_str().as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value.as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// The result of parsing the bytes received so far.
#[derive(Debug)]
pub(super) enum ParsedHead {
    /// The head is incomplete.
    Partial,
    /// An interim response (1xx) of this many bytes. The final one is still to come.
    Interim(usize),
    Final(ResponseHead),
}

#[derive(Debug)]
pub(super) struct ResponseHead {
    pub(super) head: Parts,
    /// The size of the head in bytes.
    pub(super) length: usize,
    pub(super) remaining: BodyDecoder,
    /// Whether the connection can carry another request afterwards.
    pub(super) persistent: bool,
    /// How long the connection may be idle before it is reused, if the endpoint sends that.
    pub(super) idle_max: Option<Duration>,
}

/// Why a response is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResponseHeadError {
    Malformed(httparse::Error),
    /// The response head has more bytes or header fields than shoal accepts.
    TooLarge,
    /// Too many interim responses.
    Interim,
    /// The response switches protocols although the request did not ask for it, or switches to a
    /// protocol that carries HTTP.
    Upgrade,
    /// `Content-Length` is not a number, or there are several.
    Length,
    /// `Transfer-Encoding` is not `chunked`, or is combined with a length, or is used with
    /// HTTP/1.0, which does not have it.
    Encoding,
}

impl fmt::Display for ResponseHeadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(error) => write!(f, "{error}"),
            Self::TooLarge => f.write_str("headers are too large"),
            Self::Interim => f.write_str("too many interim (1xx) responses"),
            Self::Upgrade => f.write_str("upgrade to a protocol that was not requested"),
            Self::Length => f.write_str("Content-Length must be a single number"),
            Self::Encoding => f.write_str(
                "Transfer-Encoding must be exactly `chunked` and must not be combined with \
                 Content-Length",
            ),
        }
    }
}

impl Error for ResponseHeadError {}

/// The fields of a response that decide where its body ends and whether the connection stays open.
#[derive(Default)]
struct BodyLengthFields {
    length: Option<u64>,
    chunked: bool,
    close: bool,
    keep_alive: bool,
    idle_max: Option<Duration>,
}

impl BodyLengthFields {
    /// Notes what one response header says about the body's length or the connection, and returns
    /// whether to keep the header. Those that concern only this connection would be removed from
    /// the response anyway.
    #[inline]
    fn read(&mut self, name: &HeaderName, value: &[u8]) -> Result<bool, ResponseHeadError> {
        match name.as_str() {
            "content-length" => {
                let length = read_length(value).ok_or(ResponseHeadError::Length)?;
                if self.length.replace(length).is_some() {
                    Err(ResponseHeadError::Length)
                } else {
                    Ok(true)
                }
            }
            "transfer-encoding" if self.chunked || !value.eq_ignore_ascii_case(b"chunked") => {
                Err(ResponseHeadError::Encoding)
            }
            "transfer-encoding" => {
                self.chunked = true;
                Ok(false)
            }
            "connection" if matches!(value, b"keep-alive" | b"Keep-Alive") => {
                self.keep_alive = true;
                Ok(false)
            }
            // It may name other fields, which have to be removed with it.
            "connection" => {
                for token in value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
                    self.close |= token.eq_ignore_ascii_case(b"close");
                    self.keep_alive |= token.eq_ignore_ascii_case(b"keep-alive");
                }
                Ok(true)
            }
            "keep-alive" => {
                self.idle_max = keep_alive::idle_max(value);
                Ok(false)
            }
            _ => Ok(true),
        }
    }
}

#[inline]
fn read_length(value: &[u8]) -> Option<u64> {
    if value.is_empty() {
        return None;
    }

    let append = |length: u64, byte: &u8| {
        length
            .checked_mul(10)?
            .checked_add(char::from(*byte).to_digit(10)?.into())
    };
    value.iter().try_fold(0, append)
}

/// Parses a header name. The names that many responses have are recognised as they are usually
/// written, which saves changing them to lower case.
#[inline]
fn field_name(written: &str) -> Option<HeaderName> {
    match written {
        "Date" | "date" => Some(header::DATE),
        "Server" | "server" => Some(header::SERVER),
        "Connection" | "connection" => Some(header::CONNECTION),
        "Content-Type" | "content-type" => Some(header::CONTENT_TYPE),
        "Content-Length" | "content-length" => Some(CONTENT_LENGTH),
        "ETag" | "etag" => Some(header::ETAG),
        "Vary" | "vary" => Some(header::VARY),
        "Set-Cookie" | "set-cookie" => Some(header::SET_COOKIE),
        "Cache-Control" | "cache-control" => Some(header::CACHE_CONTROL),
        "Last-Modified" | "last-modified" => Some(header::LAST_MODIFIED),
        "Accept-Ranges" | "accept-ranges" => Some(header::ACCEPT_RANGES),
        "Content-Encoding" | "content-encoding" => Some(header::CONTENT_ENCODING),
        "Transfer-Encoding" | "transfer-encoding" => Some(TRANSFER_ENCODING),
        "X-Frame-Options" | "x-frame-options" => Some(header::X_FRAME_OPTIONS),
        "X-Content-Type-Options" | "x-content-type-options" => Some(header::X_CONTENT_TYPE_OPTIONS),
        "Content-Security-Policy" | "content-security-policy" => {
            Some(header::CONTENT_SECURITY_POLICY)
        }
        "Strict-Transport-Security" | "strict-transport-security" => {
            Some(header::STRICT_TRANSPORT_SECURITY)
        }
        "Access-Control-Allow-Origin" | "access-control-allow-origin" => {
            Some(header::ACCESS_CONTROL_ALLOW_ORIGIN)
        }
        _ => HeaderName::from_bytes(written.as_bytes()).ok(),
    }
}

/// Parses the head at the beginning of `bytes`.
///
/// The end of the body is determined as in RFC 9112, section 6.3. Errors that this section allows a
/// recipient to repair are refused here, because the caller's parser might repair them differently.
pub(super) fn parse(
    bytes: &Bytes,
    expectation: ResponseExpectation,
) -> Result<ParsedHead, ResponseHeadError> {
    // httparse would skip empty lines, and parse them all again whenever another one arrives.
    if matches!(bytes.first(), Some(b'\r' | b'\n')) {
        return Err(ResponseHeadError::Malformed(httparse::Error::NewLine));
    }

    let mut fields = [const { MaybeUninit::uninit() }; USUAL_FIELDS];
    let mut more_fields;
    let mut read = httparse::Response::new(&mut []);
    let parser = httparse::ParserConfig::default();
    let mut status = parser.parse_response_with_uninit_headers(&mut read, bytes, &mut fields);
    if matches!(status, Err(httparse::Error::TooManyHeaders)) {
        more_fields = Box::new_uninit_slice(RESPONSE_FIELDS_MAX);
        status = parser.parse_response_with_uninit_headers(&mut read, bytes, &mut more_fields);
    }

    let length = match status {
        Ok(httparse::Status::Partial) => return Ok(ParsedHead::Partial),
        Ok(httparse::Status::Complete(length)) => length,
        Err(httparse::Error::TooManyHeaders) => return Err(ResponseHeadError::TooLarge),
        Err(error) => return Err(ResponseHeadError::Malformed(error)),
    };

    let malformed = || ResponseHeadError::Malformed(httparse::Error::Status);
    let status = read
        .code
        .and_then(|code| StatusCode::from_u16(code).ok())
        .ok_or_else(malformed)?;
    if status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(ParsedHead::Interim(length));
    }

    let switches = status == StatusCode::SWITCHING_PROTOCOLS;
    if switches && !expectation.upgrade {
        return Err(ResponseHeadError::Upgrade);
    }

    let mut length_fields = BodyLengthFields::default();
    let mut headers = header_map::with_capacity(read.headers.len() + ADDED_ROOM);
    for field in &*read.headers {
        let name = field_name(field.name)
            .ok_or(ResponseHeadError::Malformed(httparse::Error::HeaderName))?;
        if !length_fields.read(&name, field.value)? {
            continue;
        }

        let value = repeated_values::value(&name, field.value)
            .or_else(|| HeaderValue::from_maybe_shared(bytes.slice_ref(field.value)).ok())
            .ok_or(ResponseHeadError::Malformed(httparse::Error::HeaderValue))?;
        headers.append(name, value);
    }

    if switches && !head_checks::may_switch(&headers) {
        return Err(ResponseHeadError::Upgrade);
    }

    let is_http10 = read.version == Some(0);
    if length_fields.chunked && (is_http10 || length_fields.length.is_some()) {
        return Err(ResponseHeadError::Encoding);
    }

    let has_no_body = expectation.head_only
        || switches
        || status == StatusCode::NO_CONTENT
        || status == StatusCode::NOT_MODIFIED;
    let remaining = match length_fields.length {
        _ if has_no_body => BodyDecoder::Done,
        _ if length_fields.chunked => BodyDecoder::chunked(),
        Some(length) => BodyDecoder::length(length),
        None => BodyDecoder::UntilClose,
    };

    // The endpoint may send the body that it announced although a 204 has none. It would be taken
    // for the next response.
    let may_have_extra_body = status == StatusCode::NO_CONTENT
        && (length_fields.chunked || length_fields.length.is_some_and(|length| length > 0));
    let persistent = !length_fields.close
        && (!is_http10 || length_fields.keep_alive)
        && !switches
        && !may_have_extra_body
        && !matches!(remaining, BodyDecoder::UntilClose);
    let idle_max = length_fields.idle_max;
    let persistent = persistent && idle_max != Some(Duration::ZERO);

    let (mut head, ()) = Response::new(()).into_parts();
    head.status = status;
    head.version = if is_http10 {
        Version::HTTP_10
    } else {
        Version::HTTP_11
    };

    head.headers = headers;
    if let Some(reason) = read
        .reason
        .filter(|reason| Some(*reason) != status.canonical_reason())
        && let Ok(reason) = ReasonPhrase::try_from(bytes.slice_ref(reason.as_bytes()))
    {
        head.extensions.insert(reason);
    }

    Ok(ParsedHead::Final(ResponseHead {
        head,
        length,
        remaining,
        persistent,
        idle_max,
    }))
}

/// Parses an interim response for a caller that accepts them. Returns `None` if a field is
/// malformed.
pub(super) fn read_interim(bytes: &Bytes) -> Option<Response<()>> {
    let mut fields = [httparse::EMPTY_HEADER; USUAL_FIELDS];
    let mut read = httparse::Response::new(&mut fields);
    read.parse(bytes).ok()?;

    let mut response = Response::new(());
    *response.status_mut() = StatusCode::from_u16(read.code?).ok()?;
    for field in &*read.headers {
        response.headers_mut().append(
            HeaderName::from_bytes(field.name.as_bytes()).ok()?,
            HeaderValue::from_bytes(field.value).ok()?,
        );
    }

    Some(response)
}

#[cfg(test)]
mod tests;
