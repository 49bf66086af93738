//! Detects Connect protocol requests (<https://connectrpc.com/docs/protocol>), and translates their
//! messages to gRPC.
//!
//! A Connect call uses the same path as gRPC. The message of a unary call is the unframed body, or
//! a query parameter of a GET. Streamed messages are length-prefixed as in gRPC. Binary messages
//! can be translated without protobuf definitions.

mod answer;

pub use answer::{ConnectStream, code_name, end_of_stream, error_json};

use crate::{
    CallRefusal, GrpcCall, RequestStream,
    field_path::{decode_base64, shortened},
    framing::{self, FrameError, MessageReader},
    json_reader::{self, Target},
    message_coding::MessageCoding,
    path_template::{Escapes, percent_decoded},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use prost_reflect::prost_types::method_options::IdempotencyLevel;
use protocol::grpc_prefix::GrpcPrefix;
use std::time::Duration;

static VERSION: HeaderName = HeaderName::from_static("connect-protocol-version");
const TIMEOUT: &str = "connect-timeout-ms";
const STREAM_CODING: &str = "connect-content-encoding";

const TIMEOUT_DIGITS_MAX: usize = 10;

/// The kind of a Connect protocol call: unary or streaming, and JSON or binary protobuf.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectForm {
    pub is_stream: bool,
    /// The encoding of the messages. `None` if shoal does not know it.
    codec: Option<Codec>,
    /// Whether the request identifies itself as a Connect call, by a protocol version or a
    /// `connect+` content type. One that only looks like a Connect call counts as one only if its
    /// path is that of a gRPC method.
    pub is_declared: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Codec {
    Json,
    Proto,
}

impl Codec {
    fn named(name: &str) -> Option<Self> {
        [("json", Self::Json), ("proto", Self::Proto)]
            .into_iter()
            .find(|(known, _)| name.eq_ignore_ascii_case(known))
            .map(|(_, codec)| codec)
    }
}

impl ConnectForm {
    /// Detects the form of a Connect call. Returns `None` for other requests, including JSON
    /// without `connect-protocol-version`.
    pub fn new(method: &Method, headers: &HeaderMap, query: &str) -> Option<Self> {
        let has_version = headers.contains_key(&VERSION);
        if method == Method::GET {
            if !has_version && query.is_empty() {
                return None;
            }

            let is_declared = has_version || parameter(query, "connect") == Some("v1");
            let codec = parameter(query, "encoding");
            let is_call = is_declared || (codec.is_some() && parameter(query, "message").is_some());
            return is_call.then(|| Self {
                is_stream: false,
                codec: codec.and_then(Codec::named),
                is_declared,
            });
        }

        let kind = headers
            .get(header::CONTENT_TYPE)
            .and_then(|kind| kind.to_str().ok())
            .unwrap_or_default();
        let subtype = strip_prefix(
            kind.split(';').next().unwrap_or_default().trim(),
            "application/",
        )
        .unwrap_or_default();

        if let Some(codec) = strip_prefix(subtype, "connect+") {
            return Some(Self {
                is_stream: true,
                codec: Codec::named(codec),
                is_declared: true,
            });
        }

        let codec = Codec::named(subtype);
        let is_call =
            (has_version && strip_prefix(subtype, "grpc").is_none()) || codec == Some(Codec::Proto);
        is_call.then_some(Self {
            is_stream: false,
            codec,
            is_declared: has_version,
        })
    }

    /// Returns the `Content-Type` of the Connect response. It does not apply to the error of a
    /// unary call.
    pub fn content_type(self) -> HeaderValue {
        HeaderValue::from_static(match (self.is_stream, self.codec) {
            (false, Some(Codec::Proto)) => "application/proto",
            (false, _) => "application/json",
            (true, Some(Codec::Proto)) => "application/connect+proto",
            (true, _) => "application/connect+json",
        })
    }
}

fn strip_prefix<'t>(text: &'t str, prefix: &str) -> Option<&'t str> {
    text.split_at_checked(prefix.len())
        .filter(|(begin, _)| begin.eq_ignore_ascii_case(prefix))
        .map(|(_, rest)| rest)
}

fn parameter<'q>(query: &'q str, wanted: &str) -> Option<&'q str> {
    config::percent::query_pairs(query)
        .find(|(name, _)| *name == wanted)
        .map(|(_, value)| value)
}

/// Parses the timeout header of a Connect call. Returns `None` if there is none.
pub fn connect_timeout(headers: &HeaderMap) -> Result<Option<Duration>, CallRefusal> {
    let Some(value) = headers.get(TIMEOUT) else {
        return Ok(None);
    };

    let digits = value.to_str().ok().filter(|text| {
        text.len() <= TIMEOUT_DIGITS_MAX && text.bytes().all(|byte| byte.is_ascii_digit())
    });
    let wrong = || {
        CallRefusal::Content(format!(
            "`{TIMEOUT}` must be a number with no more than {TIMEOUT_DIGITS_MAX} digits"
        ))
    };

    digits
        .and_then(|digits| digits.parse().ok())
        .map(|millis| Some(Duration::from_millis(millis)))
        .ok_or_else(wrong)
}

/// A Connect protocol call that was checked against its gRPC method and can be translated to gRPC.
#[derive(Clone)]
pub struct ConnectCall {
    form: ConnectForm,
    /// The gRPC method whose definition is used to translate JSON messages. `None` for binary
    /// messages, which need no translation.
    json: Option<GrpcCall>,
    /// The size limit of a message, in bytes.
    message_max: usize,
}

impl ConnectCall {
    /// Checks that a Connect call fits its gRPC method. `method` is `None` where the service has no
    /// definitions.
    pub fn new(
        form: ConnectForm,
        (http_method, headers): (&Method, &HeaderMap),
        method: Option<GrpcCall>,
        message_max: usize,
    ) -> Result<Self, CallRefusal> {
        let defined = method.as_ref().map(|call| &call.binding.method);
        let streams =
            defined.map(|method| method.is_client_streaming() || method.is_server_streaming());
        let options = defined.and_then(|method| method.method_descriptor_proto().options.as_ref());

        // Any page can have a browser send a GET, so a method has to say that it changes nothing.
        let takes_get = streams == Some(false)
            && options.is_some_and(|options| {
                options.idempotency_level() == IdempotencyLevel::NoSideEffects
            });

        if http_method != Method::POST && !(takes_get && http_method == Method::GET) {
            return Err(CallRefusal::Method(
                takes_get
                    .then_some(Method::GET)
                    .into_iter()
                    .chain([Method::POST])
                    .collect(),
            ));
        }

        if headers.get(&VERSION).is_some_and(|version| version != "1") {
            return Err(CallRefusal::Content(format!("`{VERSION}` must be 1")));
        }

        let json = match (form.codec, streams) {
            (_, Some(true)) if !form.is_stream => Err(
                "this is a streaming method; use application/connect+json or \
                 application/connect+proto",
            ),
            (_, Some(false)) if form.is_stream => {
                Err("this is a unary method; use application/json or application/proto")
            }
            (None, _) => Err("unsupported message encoding: expected `json` or `proto`"),
            (Some(Codec::Json), None) => Err(
                "the gateway has no protobuf definitions for this service, so messages must be \
                 encoded as `proto`",
            ),
            (Some(Codec::Json), Some(_)) => Ok(method),
            (Some(Codec::Proto), _) => Ok(None),
        };

        Ok(Self {
            form,
            json: json.map_err(CallRefusal::MediaType)?,
            message_max,
        })
    }

    pub fn form(&self) -> ConnectForm {
        self.form
    }

    /// Returns a stream that translates the framed messages (envelopes) of a Connect protocol
    /// request body into gRPC, one by one.
    pub fn request_stream(&self, headers: &HeaderMap) -> Result<RequestStream, CallRefusal> {
        let coding = coding(headers.get(STREAM_CODING).map(HeaderValue::as_bytes))?;
        Ok(RequestStream::from_envelopes(
            self.clone(),
            MessageReader::new(self.message_max).unpacking(Some(coding)),
        ))
    }

    /// Converts the body of a unary Connect POST into the gRPC message for the endpoint.
    pub fn encode_body(&self, body: Bytes, headers: &HeaderMap) -> Result<Bytes, CallRefusal> {
        self.encode(
            body,
            coding(
                headers
                    .get(header::CONTENT_ENCODING)
                    .map(HeaderValue::as_bytes),
            )?,
        )
    }

    /// Converts the `message` query parameter of a Connect GET into the gRPC message for the
    /// endpoint.
    pub fn encode_query(&self, query: &str) -> Result<Bytes, CallRefusal> {
        let wrong = |why: &str| CallRefusal::Content(why.to_string());
        let text = parameter(query, "message")
            .ok_or_else(|| wrong("missing query parameter `message`"))?;
        let text = percent_decoded(text, Escapes::Form).ok_or_else(|| {
            wrong(
                "query parameter `message` is not valid UTF-8; base64-encode it and set `base64=1`",
            )
        })?;
        let message = match parameter(query, "base64") {
            Some("1") => decode_base64(&text)
                .ok_or_else(|| wrong("query parameter `message` is not valid base64"))?,
            _ => text.into_bytes(),
        };

        self.encode(
            message.into(),
            coding(parameter(query, "compression").map(str::as_bytes))?,
        )
    }

    fn encode(&self, sent: Bytes, coding: MessageCoding) -> Result<Bytes, CallRefusal> {
        let message = coding.unpack(sent, self.message_max)?;
        let mut framed = Vec::with_capacity(message.len() + GrpcPrefix::SIZE);
        self.append_message(&message, &mut framed)?;
        Ok(framed.into())
    }

    /// Appends a Connect message to `to` as a length-prefixed gRPC message, translating it from
    /// JSON if needed.
    pub(super) fn append_message(
        &self,
        message: &[u8],
        to: &mut Vec<u8>,
    ) -> Result<(), CallRefusal> {
        let begin = framing::begin(to);
        match &self.json {
            Some(_) if message.is_empty() => {}
            Some(call) => {
                let mut target = Target {
                    to: &mut *to,
                    ignores_unknown: call.ignores_unknown(),
                };
                json_reader::read_message(message, &call.binding.method.input(), &mut target)
                    .map_err(CallRefusal::Content)?;
            }
            None => to.extend_from_slice(message),
        }

        if framing::end(begin, self.message_max, to) {
            Ok(())
        } else {
            Err(CallRefusal::TooLarge)
        }
    }
}

fn coding(name: Option<&[u8]>) -> Result<MessageCoding, CallRefusal> {
    let name = name.unwrap_or_default();
    MessageCoding::named(name).ok_or_else(|| {
        CallRefusal::Coding(format!(
            "unsupported compression `{}`; use {}",
            shortened(&String::from_utf8_lossy(name)),
            MessageCoding::NAMES
        ))
    })
}

impl From<FrameError> for CallRefusal {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::TooLarge => Self::TooLarge,
            FrameError::Compressed => Self::Content(format!(
                "the message is compressed, but `{STREAM_CODING}` does not specify an algorithm"
            )),
            FrameError::Flags => Self::Content(
                "the message envelope has flags that are not allowed in a request".to_string(),
            ),
            FrameError::Damaged => Self::Content("cannot decompress the message".to_string()),
        }
    }
}
