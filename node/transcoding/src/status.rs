//! The final status of a gRPC call, and how it is reported to HTTP callers.

use crate::{
    field_path::decode_base64,
    json_writer::{WriteOptions, write_message},
    path_template::{Escapes, percent_decoded},
    wire::{WireValue, next_field},
};
use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use prost_reflect::DescriptorPool;

const CODE: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");

/// The field `details` of `google.rpc.Status`.
const DETAILS_FIELD: u32 = 3;

/// The gRPC status code for a call whose deadline has passed.
pub const DEADLINE_EXCEEDED: u32 = 4;
/// The gRPC status code for a call that has exceeded a limit.
pub(super) const RESOURCE_EXHAUSTED: u32 = 8;
/// The gRPC status code for a response that cannot be understood.
pub(super) const INTERNAL: u32 = 13;
/// The gRPC status code for a call whose endpoint has become unreachable.
pub const UNAVAILABLE: u32 = 14;

/// The status of a call (`google.rpc.Status`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GrpcStatus {
    pub(super) code: u32,
    pub(super) message: String,
    /// An encoded `google.rpc.Status`. Empty if there are no details.
    details: Vec<u8>,
}

impl GrpcStatus {
    pub fn new(code: u32, message: &str) -> Self {
        Self {
            code,
            message: message.to_string(),
            details: Vec::new(),
        }
    }

    /// Adds details to the status, given as an encoded `google.rpc.Status`.
    pub fn with_details(self, details: Vec<u8>) -> Self {
        Self { details, ..self }
    }

    /// Encodes the status as gRPC trailers.
    pub fn to_trailers(&self) -> HeaderMap {
        let escaped = |byte: u8| {
            if matches!(byte, b' '..=b'~') && byte != b'%' {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        };

        let value =
            |text: String| HeaderValue::try_from(text).expect("printable ASCII is a header value");
        let mut trailers = HeaderMap::from_iter([
            (CODE, self.code.into()),
            (MESSAGE, value(self.message.bytes().map(escaped).collect())),
        ]);
        if !self.details.is_empty() {
            trailers.insert(DETAILS, value(BASE64_STANDARD_NO_PAD.encode(&self.details)));
        }

        trailers
    }

    /// The URL of each detail's type, and its encoded message.
    pub(super) fn details(&self) -> Vec<(&str, &[u8])> {
        let (mut details, mut rest) = (Vec::new(), &*self.details);
        while let Ok(Some(field)) = next_field(&mut rest) {
            let (DETAILS_FIELD, WireValue::Bytes(mut any)) = field else {
                continue;
            };

            let (mut url, mut content) = ("", &[][..]);
            while let Ok(Some(field)) = next_field(&mut any) {
                match field {
                    (1, WireValue::Bytes(text)) => {
                        url = std::str::from_utf8(text).unwrap_or_default()
                    }
                    (2, WireValue::Bytes(value)) => content = value,
                    _ => {}
                }
            }

            details.extend((!url.is_empty()).then_some((url, content)));
        }

        details
    }

    /// Takes the status out of trailers, or out of the head of a response without messages. `None`
    /// if there is none.
    pub fn take(headers: &mut HeaderMap) -> Option<Self> {
        let code = headers.remove(&CODE)?;
        let mut take = |name| {
            if headers.is_empty() {
                None
            } else {
                headers.remove(name)
            }
        };

        let message =
            take(MESSAGE).and_then(|message| percent_decoded(message.to_str().ok()?, Escapes::All));
        let details = take(DETAILS).and_then(|details| decode_base64(details.to_str().ok()?));
        Some(Self {
            code: code.to_str().ok()?.parse().ok()?,
            message: message.unwrap_or_default(),
            details: details.unwrap_or_default(),
        })
    }

    pub fn is_ok(&self) -> bool {
        self.code == 0
    }

    /// The HTTP status that `google/rpc/code.proto` assigns to this gRPC status code.
    pub fn http_status(&self) -> StatusCode {
        let status = match self.code {
            0 => 200,
            1 => 499,
            3 | 9 | 11 => 400,
            4 => 504,
            5 => 404,
            6 | 10 => 409,
            7 => 403,
            8 => 429,
            12 => 501,
            14 => 503,
            16 => 401,
            _ => 500,
        };

        StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// Returns the gRPC status as JSON, with its details. The content of a detail of an unknown
    /// type is written as base64.
    pub(super) fn to_json(&self, pool: &DescriptorPool, options: WriteOptions) -> Vec<u8> {
        let mut json = format!(
            "{{\"code\":{},\"message\":{},\"details\":[",
            self.code,
            serde_json::Value::from(&*self.message)
        )
        .into_bytes();

        let (any, mut rest) = (
            pool.get_message_by_name("google.protobuf.Any"),
            &*self.details,
        );
        while let (Some(any), Ok(Some((number, value)))) = (&any, next_field(&mut rest)) {
            let WireValue::Bytes(detail) = value else {
                continue;
            };

            let before = json.len();
            if json.last() != Some(&b'[') {
                json.push(b',');
            }
            if number != DETAILS_FIELD || write_message(any, detail, options, &mut json).is_err() {
                json.truncate(before);
            }
        }

        json.extend_from_slice(b"]}");
        json
    }
}
