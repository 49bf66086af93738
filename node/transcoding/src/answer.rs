//! Translates the response messages of a gRPC method into the body that HTTP callers receive.

use crate::{
    GrpcCall,
    framing::{BATCH, FrameError, MessageReader},
    json_writer::{NotJson, write_field, write_message},
    message_coding::MessageCoding,
    status::{GrpcStatus, INTERNAL, RESOURCE_EXHAUSTED, UNAVAILABLE},
    wire::{WireValue, next_field},
};
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, StatusCode, header};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// The default media type of a body (RFC 9110, section 8.3).
const BYTES: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// The protobuf field numbers of `google.api.HttpBody`.
pub(super) const HTTP_BODY_TYPE: u32 = 1;
pub(super) const HTTP_BODY_DATA: u32 = 2;

/// The format in which the messages of a server-streaming gRPC call are sent to an HTTP caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamForm {
    /// One JSON array with an element for each gRPC message.
    Array,
    /// Newline-delimited JSON: one gRPC message in each line.
    Lines,
    /// Server-sent events, one for each gRPC message.
    Events,
    /// The raw data of each `google.api.HttpBody` message, concatenated.
    Raw,
}

impl StreamForm {
    /// Chooses the format of a streamed response from the caller's `Accept` header. The default is
    /// a JSON array.
    pub(super) fn accepted(headers: &HeaderMap) -> Self {
        let mut best = (Self::Array, 0);
        let ranges = headers
            .get_all(header::ACCEPT)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','));

        for range in ranges {
            let mut parts = range.split(';').map(str::trim);
            let form = match parts
                .next()
                .unwrap_or_default()
                .to_ascii_lowercase()
                .as_str()
            {
                "application/json" | "application/*" | "*/*" => Self::Array,
                "application/x-ndjson"
                | "application/ndjson"
                | "application/jsonl"
                | "application/x-jsonlines" => Self::Lines,
                "text/event-stream" => Self::Events,
                _ => continue,
            };

            let weight = parts
                .find_map(|part| part.strip_prefix("q="))
                .map_or(Some(1.0), |weight| weight.parse().ok());
            let weight = (weight.unwrap_or(0.0_f32).clamp(0.0, 1.0) * 1000.0) as u32;
            if weight > best.1 {
                best = (form, weight);
            }
        }

        best.0
    }

    pub(super) fn content_type(self) -> HeaderValue {
        match self {
            Self::Array => JSON,
            Self::Lines => HeaderValue::from_static("application/x-ndjson"),
            Self::Events => HeaderValue::from_static("text/event-stream"),
            Self::Raw => BYTES,
        }
    }
}

/// A complete HTTP response, translated from the result of a gRPC call.
#[derive(PartialEq, Eq, Debug)]
pub struct WholeAnswer {
    pub status: StatusCode,
    pub content_type: HeaderValue,
    pub body: Bytes,
}

/// Why messages of an endpoint cannot be translated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BadAnswer {
    Frame(FrameError),
    NotJson(NotJson),
    /// The call ended without a status.
    NoStatus,
    /// The gRPC stream has ended in the middle of a message, or has failed while it is sent as raw
    /// bytes, which cannot carry an error.
    Partial,
    /// The gRPC method is defined to return one message, and the endpoint has sent none or several.
    Count,
}

impl BadAnswer {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Frame(FrameError::TooLarge) | Self::NotJson(NotJson::TooLong) => {
                "the gRPC response exceeds the `message_max` size limit"
            }
            Self::Frame(FrameError::Compressed) => {
                "the gRPC response uses an unsupported compression (expected gzip, deflate, zstd \
                 or br)"
            }
            Self::Frame(FrameError::Damaged) => "cannot decompress the gRPC response",
            Self::Frame(FrameError::Flags) => "the response has invalid gRPC framing",
            Self::NotJson(NotJson::Malformed) => {
                "the gRPC response does not match its protobuf definition"
            }
            Self::NotJson(NotJson::TooDeep) => "the gRPC response is nested too deeply",
            Self::NotJson(NotJson::Value) => {
                "the gRPC response contains a value that cannot be represented in JSON"
            }
            Self::NoStatus => "the response is missing a gRPC status",
            Self::Partial => "the gRPC response ended prematurely",
            Self::Count => "the gRPC response must contain exactly one message",
        }
    }

    pub fn is_too_large(self) -> bool {
        matches!(
            self,
            Self::Frame(FrameError::TooLarge) | Self::NotJson(NotJson::TooLong)
        )
    }

    /// Returns the gRPC status that ends a stream with this error. Never UNAVAILABLE: the caller
    /// would retry and get the same message.
    pub(super) fn status(self) -> GrpcStatus {
        GrpcStatus::new(
            if self.is_too_large() {
                RESOURCE_EXHAUSTED
            } else {
                INTERNAL
            },
            self.as_str(),
        )
    }
}

impl From<FrameError> for BadAnswer {
    fn from(error: FrameError) -> Self {
        Self::Frame(error)
    }
}

impl From<NotJson> for BadAnswer {
    fn from(error: NotJson) -> Self {
        Self::NotJson(error)
    }
}

/// A gRPC response message, translated into a body for the HTTP caller.
struct Translated {
    body: Vec<u8>,
    /// The media type of the body. Only a `google.api.HttpBody` has its own.
    content_type: Option<HeaderValue>,
}

impl GrpcCall {
    fn translate(&self, message: &[u8]) -> Result<Translated, BadAnswer> {
        let (binding, options) = (&self.binding, self.options.write);
        if binding.is_response_raw() {
            return Ok(match &binding.response_body {
                None => raw_body(message)?,
                Some(field) => raw_body(last_bytes(field.number(), message)?)?,
            });
        }

        let mut body = Vec::with_capacity(2 * message.len());
        match &binding.response_body {
            None => write_message(&binding.method.output(), message, options, &mut body)?,
            Some(field) => write_field(field, message, options, &mut body)?,
        }

        Ok(Translated {
            body,
            content_type: None,
        })
    }

    fn status_json(&self, status: &GrpcStatus) -> Vec<u8> {
        status.to_json(self.binding.method.parent_pool(), self.options.write)
    }

    /// The response for a call that failed.
    pub fn failure(&self, status: &GrpcStatus) -> WholeAnswer {
        WholeAnswer {
            status: status.http_status(),
            content_type: JSON,
            body: self.status_json(status).into(),
        }
    }
}

/// Returns the last value of the protobuf field `number`, which is a string, bytes or a message.
/// Empty if the field is absent.
fn last_bytes(number: u32, message: &[u8]) -> Result<&[u8], BadAnswer> {
    let (mut rest, mut last) = (message, &[][..]);
    while let Some((found, value)) = next_field(&mut rest).map_err(NotJson::from)? {
        if let WireValue::Bytes(bytes) | WireValue::Group(bytes) = value
            && found == number
        {
            last = bytes;
        }
    }

    Ok(last)
}

/// Extracts the body and the content type from an encoded `google.api.HttpBody`.
fn raw_body(message: &[u8]) -> Result<Translated, BadAnswer> {
    let kind = last_bytes(HTTP_BODY_TYPE, message)?;
    Ok(Translated {
        body: last_bytes(HTTP_BODY_DATA, message)?.to_vec(),
        content_type: HeaderValue::from_bytes(kind)
            .ok()
            .filter(|kind| !kind.is_empty()),
    })
}

/// Collects the response of a gRPC method that returns a single message.
pub struct SingleMessage {
    messages: MessageReader,
    message: Option<Bytes>,
}

impl SingleMessage {
    pub(super) fn new(message_max: usize, coding: Option<MessageCoding>) -> Self {
        Self {
            messages: MessageReader::new(message_max).unpacking(coding),
            message: None,
        }
    }

    pub fn push(&mut self, data: &[u8]) -> Result<(), BadAnswer> {
        self.messages.push(data);
        while let Some(message) = self.messages.next()? {
            if self.message.replace(message).is_some() {
                return Err(BadAnswer::Count);
            }
        }

        Ok(())
    }

    /// Returns the response message of a successful call. Fails unless the endpoint has sent
    /// exactly one.
    pub fn finish(self) -> Result<Bytes, BadAnswer> {
        if !self.messages.is_empty() {
            return Err(BadAnswer::Count);
        }
        self.message.ok_or(BadAnswer::Count)
    }
}

impl GrpcCall {
    pub fn single_message(&self, coding: Option<MessageCoding>) -> SingleMessage {
        SingleMessage::new(self.options.message_max, coding)
    }

    /// Builds the HTTP response from the message and the status of a finished gRPC call that
    /// returns a single message.
    pub fn answer(
        &self,
        message: SingleMessage,
        status: &GrpcStatus,
    ) -> Result<WholeAnswer, BadAnswer> {
        if !status.is_ok() {
            return Ok(self.failure(status));
        }

        let Translated { body, content_type } = self.translate(&message.finish()?)?;
        let content_type = content_type.unwrap_or(if self.binding.is_response_raw() {
            BYTES
        } else {
            JSON
        });

        Ok(WholeAnswer {
            status: status.http_status(),
            content_type,
            body: body.into(),
        })
    }

    pub fn answer_stream(self, form: StreamForm, coding: Option<MessageCoding>) -> AnswerStream {
        let messages = MessageReader::new(self.options.message_max).unpacking(coding);
        AnswerStream {
            call: self,
            messages,
            form,
            has_begun: false,
            content_type: None,
            failure: None,
        }
    }
}

/// Translates the response messages of a server-streaming gRPC call for an HTTP caller, each as
/// soon as it has arrived.
pub struct AnswerStream {
    call: GrpcCall,
    messages: MessageReader,
    form: StreamForm,
    has_begun: bool,
    /// The content type from the first gRPC response message. Only a `google.api.HttpBody` has one.
    content_type: Option<HeaderValue>,
    /// Why a gRPC response message could not be translated, and the translation of the valid ones
    /// that came with it. Both are for [`Self::break_off`].
    failure: Option<(BadAnswer, BytesMut)>,
}

impl AnswerStream {
    pub fn has_begun(&self) -> bool {
        self.has_begun
    }

    pub fn content_type(&self) -> HeaderValue {
        self.content_type
            .clone()
            .unwrap_or_else(|| self.form.content_type())
    }

    /// Takes bytes of the gRPC response, and returns the translation of the messages that are
    /// complete, if any. The output of one call is limited, so call it again with empty `data` to
    /// get the rest.
    pub fn push(&mut self, data: &[u8]) -> Result<Bytes, BadAnswer> {
        self.messages.push(data);
        let mut text = BytesMut::new();
        if let Err(why) = self.add_complete_messages(&mut text) {
            self.failure = Some((why, text));
            return Err(why);
        }

        Ok(text.freeze())
    }

    fn add_complete_messages(&mut self, to: &mut BytesMut) -> Result<(), BadAnswer> {
        while to.len() < BATCH
            && let Some(message) = self.messages.next()?
        {
            let message = self.call.translate(&message)?;
            if !self.has_begun {
                self.content_type = message.content_type;
            }
            self.add("", &message.body, to);
        }

        Ok(())
    }

    /// Returns the last bytes of the translated stream: the call's error, if there is one, and the
    /// closing bracket of a JSON array.
    pub fn finish(&mut self, status: Option<GrpcStatus>) -> Result<Bytes, BadAnswer> {
        let status = match status {
            Some(status) if status.is_ok() && self.messages.is_empty() => None,
            Some(status) if !status.is_ok() => Some(status),
            _ => Some(GrpcStatus::new(
                INTERNAL,
                "the gRPC response ended prematurely",
            )),
        };

        if status.is_some() && self.form == StreamForm::Raw {
            return Err(BadAnswer::Partial);
        }

        let mut text = BytesMut::new();
        if let Some(status) = &status {
            self.add_error(status, &mut text);
        }
        if self.form == StreamForm::Array {
            text.extend_from_slice(if self.has_begun { b"]\n" } else { b"[]\n" });
        }

        Ok(text.freeze())
    }

    /// Returns the last bytes to send before a streamed response is aborted, which report the
    /// error. A JSON array is left open, so that no reader takes it for complete.
    pub fn break_off(&mut self, why: &str) -> Bytes {
        let (status, mut text) = match self.failure.take() {
            Some((failure, text)) => (failure.status(), text),
            None => (GrpcStatus::new(UNAVAILABLE, why), BytesMut::new()),
        };
        self.add_error(&status, &mut text);
        text.freeze()
    }

    fn add_error(&mut self, status: &GrpcStatus, to: &mut BytesMut) {
        let status = self.call.status_json(status);
        match self.form {
            StreamForm::Events => self.add("event: error\n", &status, to),
            StreamForm::Array | StreamForm::Lines => {
                self.add("", &[b"{\"error\":", &*status, b"}"].concat(), to)
            }
            // An error among the bytes could not be told from them.
            StreamForm::Raw => {}
        }
    }

    fn add(&mut self, event: &str, message: &[u8], to: &mut BytesMut) {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let (before, after): (&str, &[u8]) = match self.form {
            StreamForm::Array => (if is_first { "[" } else { ",\n" }, b""),
            StreamForm::Lines => ("", b"\n"),
            StreamForm::Events => ("data: ", b"\n\n"),
            StreamForm::Raw => ("", b""),
        };

        for part in [event.as_bytes(), before.as_bytes(), message, after] {
            to.extend_from_slice(part);
        }
    }
}
