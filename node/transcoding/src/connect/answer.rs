//! Encodes Connect protocol responses: messages, errors with the names of their codes, and the
//! envelope that ends a stream.

use super::ConnectCall;
use crate::{
    BadAnswer, GrpcStatus, MessageCoding, SingleMessage,
    framing::{self, BATCH, MessageReader},
    json_writer::write_message,
};
use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use bytes::Bytes;
use http::HeaderMap;
use serde_json::{Value, json};

/// The flag that marks the last frame (envelope) of a Connect protocol stream.
const END_OF_STREAM: u8 = 2;

/// Connect's names for the gRPC status codes, from code 1 on.
const CODES: [&str; 16] = [
    "canceled",
    "unknown",
    "invalid_argument",
    "deadline_exceeded",
    "not_found",
    "already_exists",
    "permission_denied",
    "resource_exhausted",
    "failed_precondition",
    "aborted",
    "out_of_range",
    "unimplemented",
    "internal",
    "unavailable",
    "data_loss",
    "unauthenticated",
];

pub fn code_name(code: u32) -> &'static str {
    (code as usize)
        .checked_sub(1)
        .map_or("ok", |index| CODES.get(index).unwrap_or(&"unknown"))
}

fn error(status: &GrpcStatus) -> Value {
    let mut error = json!({
        "code": if status.is_ok() { "unknown" } else { code_name(status.code) },
        "message": status.message,
    });

    let detail = |(url, value): (&str, &[u8])| {
        json!({
            "type": url.rsplit('/').next(),
            "value": BASE64_STANDARD_NO_PAD.encode(value),
        })
    };

    let details: Vec<_> = status.details().into_iter().map(detail).collect();
    if !details.is_empty() {
        error["details"] = details.into();
    }

    error
}

/// Returns the JSON body of the Connect error for a failed unary call.
pub fn error_json(status: &GrpcStatus) -> Bytes {
    error(status).to_string().into()
}

/// Encodes the last frame (envelope) of a Connect protocol stream, with its error if there is one.
pub fn end_of_stream(status: &GrpcStatus, metadata: &HeaderMap) -> Bytes {
    let mut end = json!({});
    if !status.is_ok() {
        end["error"] = error(status);
    }

    for name in metadata.keys() {
        end["metadata"][name.as_str()] = metadata
            .get_all(name)
            .iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes()))
            .collect();
    }

    let mut envelope = Vec::new();
    let begin = framing::begin(&mut envelope);
    envelope.extend_from_slice(end.to_string().as_bytes());
    framing::end(begin, usize::MAX, &mut envelope);
    envelope[0] = END_OF_STREAM;

    envelope.into()
}

impl ConnectCall {
    pub fn single_message(&self, coding: Option<MessageCoding>) -> SingleMessage {
        SingleMessage::new(self.message_max, coding)
    }

    /// Converts the gRPC response message of a unary call into the Connect response body: JSON, or
    /// the message unchanged.
    pub fn answer(&self, message: Bytes) -> Result<Bytes, BadAnswer> {
        if self.json.is_none() {
            return Ok(message);
        }
        let mut body = Vec::with_capacity(2 * message.len());
        self.append_answer(&message, &mut body)?;
        Ok(body.into())
    }

    fn append_answer(&self, message: &[u8], to: &mut Vec<u8>) -> Result<(), BadAnswer> {
        match &self.json {
            Some(call) => {
                let mut options = call.options.write;
                options.length_max = options.length_max.saturating_add(to.len());
                write_message(&call.binding.method.output(), message, options, to)?;
            }
            None => to.extend_from_slice(message),
        }

        Ok(())
    }

    pub fn answer_stream(self, coding: Option<MessageCoding>) -> ConnectStream {
        ConnectStream {
            messages: MessageReader::new(self.message_max).unpacking(coding),
            call: self,
            has_failed: false,
        }
    }
}

/// Translates streamed gRPC response messages into Connect protocol frames (envelopes), each as
/// soon as it has arrived.
pub struct ConnectStream {
    call: ConnectCall,
    messages: MessageReader,
    has_failed: bool,
}

impl ConnectStream {
    /// Takes bytes of the gRPC response, and returns Connect frames (envelopes). The output of one
    /// call is limited, so call it again with empty `data` to get the rest. A message that cannot
    /// be translated ends the stream with an error.
    pub fn push(&mut self, data: &[u8]) -> Bytes {
        self.messages.push(data);
        let (mut envelopes, mut read) = (Vec::new(), 0);
        while !self.has_failed && read + envelopes.len() < BATCH {
            let before = envelopes.len();
            match self.append_next(&mut envelopes) {
                Ok(Some(length)) => read += length,
                Ok(None) => break,
                Err(why) => {
                    envelopes.truncate(before);
                    envelopes.extend_from_slice(&end_of_stream(&why.status(), &HeaderMap::new()));
                    self.has_failed = true;
                }
            }
        }

        envelopes.into()
    }

    /// Whether [`Self::push`] has ended the stream.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    fn append_next(&mut self, to: &mut Vec<u8>) -> Result<Option<usize>, BadAnswer> {
        let Some(message) = self.messages.next()? else {
            return Ok(None);
        };

        let begin = framing::begin(to);
        self.call.append_answer(&message, to)?;
        if framing::end(begin, usize::MAX, to) {
            Ok(Some(message.len()))
        } else {
            Err(framing::FrameError::TooLarge.into())
        }
    }

    /// Encodes the last frame (envelope) of the Connect protocol stream. `metadata` is the
    /// endpoint's trailers without the gRPC status.
    pub fn finish(&self, status: Option<GrpcStatus>, metadata: &HeaderMap) -> Bytes {
        let status = match status {
            Some(status) if status.is_ok() && !self.messages.is_empty() => {
                BadAnswer::Partial.status()
            }
            Some(status) => status,
            None => BadAnswer::NoStatus.status(),
        };

        end_of_stream(&status, metadata)
    }
}
