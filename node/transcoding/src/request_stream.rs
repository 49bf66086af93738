//! Translates a request body into gRPC messages one by one, as it arrives.
//!
//! A small body can expand greatly: messages may be compressed, and each also gets the fields from
//! the path and the query. So a message is built only when it can be sent, not when its bytes
//! arrive.

use crate::{
    CallRefusal, GrpcCall,
    binding::BoundBody,
    connect::ConnectCall,
    framing::{BATCH, MessageLengths, MessageReader},
    json_values::{JsonValues, ValueError, ValueShape},
    url_fields::UrlFields,
    wire::WellKnown,
};
use bytes::Bytes;
use http::HeaderValue;
use prost_reflect::{Kind, MessageDescriptor};

/// The bytes reserved in a gRPC message for the protobuf keys and lengths around a piece of a raw
/// request body.
const PIECE_OVERHEAD: usize = 32;

/// Translates a request body into gRPC messages piece by piece, as it arrives.
pub struct RequestStream {
    form: BodyForm,
    unread: Bytes,
    has_ended: bool,
    /// The number of complete messages so far, by which an error names the faulty one.
    count: u64,
}

enum BodyForm {
    /// Each JSON value in the body becomes one gRPC message.
    Json {
        call: GrpcCall,
        fields: UrlFields,
        values: JsonValues,
    },
    /// Each piece of the body is the data of a `google.api.HttpBody`.
    Raw {
        call: GrpcCall,
        fields: UrlFields,
        content_type: Option<HeaderValue>,
    },
    /// The envelopes of the Connect protocol.
    Connect {
        call: ConnectCall,
        messages: MessageReader,
    },
    /// The body consists of gRPC messages, which are passed on unchanged.
    Grpc(MessageLengths),
}

impl RequestStream {
    fn new(form: BodyForm) -> Self {
        Self {
            form,
            unread: Bytes::new(),
            has_ended: false,
            count: 0,
        }
    }

    pub(super) fn for_call(
        call: GrpcCall,
        fields: UrlFields,
        content_type: Option<&HeaderValue>,
    ) -> Self {
        if call.binding.is_request_raw() {
            return Self::new(BodyForm::Raw {
                call,
                fields,
                content_type: content_type.cloned(),
            });
        }

        let shape = match &call.binding.body {
            BoundBody::Field(field) => match field.kind() {
                _ if field.is_list() => ValueShape::Array,
                Kind::Message(message) if message.full_name() == "google.protobuf.ListValue" => {
                    ValueShape::Array
                }
                Kind::Message(message) => shape_of(&message),
                _ => ValueShape::Any,
            },
            _ => shape_of(&call.binding.method.input()),
        };

        let values = JsonValues::new(shape, call.options.message_max);
        Self::new(BodyForm::Json {
            call,
            fields,
            values,
        })
    }

    pub(super) fn from_envelopes(call: ConnectCall, messages: MessageReader) -> Self {
        Self::new(BodyForm::Connect { call, messages })
    }

    /// Passes gRPC messages on unchanged, and refuses any that is longer than `message_max` bytes.
    pub fn unchanged(message_max: usize) -> Self {
        Self::new(BodyForm::Grpc(MessageLengths::new(message_max)))
    }

    /// Supplies the next bytes of the request body. Call it only once [`Self::next`] has used up
    /// the previous ones.
    pub fn push(&mut self, data: Bytes) {
        self.unread = data;
    }

    /// Marks the end of the request body.
    pub fn end(&mut self) {
        self.has_ended = true;
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the next batch of length-prefixed gRPC messages. `None` if there are none until more
    /// of the request body has arrived.
    pub fn next_batch(&mut self) -> Result<Option<Bytes>, CallRefusal> {
        if let BodyForm::Grpc(lengths) = &mut self.form {
            let data = std::mem::take(&mut self.unread);
            return if lengths.are_within_bound(&data) {
                Ok((!data.is_empty()).then_some(data))
            } else {
                Err(CallRefusal::TooLarge)
            };
        }

        let (mut framed, mut read) = (Vec::new(), 0);
        while read + framed.len() < BATCH {
            let appended = self.append_next(&mut framed).map_err(|why| match why {
                CallRefusal::Content(why) => {
                    CallRefusal::Content(format!("message {}: {why}", self.count + 1))
                }
                why => why,
            });
            let Some(length) = appended? else { break };
            read += length;
            self.count += 1;
        }

        Ok((!framed.is_empty()).then(|| framed.into()))
    }

    /// Appends the next gRPC message if one is complete, and returns the number of input bytes that
    /// it was made from.
    fn append_next(&mut self, to: &mut Vec<u8>) -> Result<Option<usize>, CallRefusal> {
        let has_none = self.has_ended && self.count == 0;
        match &mut self.form {
            BodyForm::Json {
                call,
                fields,
                values,
            } => {
                if let Some(value) = values.next(&mut self.unread, self.has_ended)? {
                    return call
                        .append_message(value, fields, None, to)
                        .map(|()| Some(value.len()));
                }

                // Without a body, what the path and the query say is the one message.
                let is_alone = has_none && values.is_blank() && !fields.encoded.is_empty();
                is_alone
                    .then(|| call.append_message(&[], fields, None, to).map(|()| 0))
                    .transpose()
            }
            BodyForm::Raw {
                call,
                fields,
                content_type,
            } => {
                if self.unread.is_empty() && !has_none {
                    return Ok(None);
                }

                let around = fields.encoded.len()
                    + content_type.as_ref().map_or(0, HeaderValue::len)
                    + PIECE_OVERHEAD;
                let room = call
                    .options
                    .message_max
                    .saturating_sub(around)
                    .clamp(1, BATCH);
                let piece = self.unread.split_to(room.min(self.unread.len()));
                call.append_message(&piece, fields, content_type.as_ref(), to)
                    .map(|()| Some(piece.len()))
            }
            BodyForm::Connect { call, messages } => {
                messages.push(&std::mem::take(&mut self.unread));
                match messages.next()? {
                    Some(message) => call
                        .append_message(&message, to)
                        .map(|()| Some(message.len())),
                    None if self.has_ended && !messages.is_empty() => {
                        Err(ValueError::Incomplete.into())
                    }
                    None => Ok(None),
                }
            }
            BodyForm::Grpc(_) => Ok(None),
        }
    }

    /// Translates a complete request body into gRPC messages.
    pub(super) fn into_whole(mut self, body: &[u8]) -> Result<Bytes, CallRefusal> {
        self.push(Bytes::copy_from_slice(body));
        self.end();
        let mut whole = Vec::new();
        while let Some(messages) = self.next_batch()? {
            whole.extend_from_slice(&messages);
        }
        Ok(whole.into())
    }
}

fn shape_of(message: &MessageDescriptor) -> ValueShape {
    match WellKnown::from_full_name(message.full_name()) {
        None | Some(WellKnown::Empty | WellKnown::Struct | WellKnown::Any) => ValueShape::Object,
        Some(_) => ValueShape::Any,
    }
}

impl From<ValueError> for CallRefusal {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::TooLarge => Self::TooLarge,
            ValueError::Unexpected(byte) => Self::Content(format!(
                "unexpected `{}` before the start of the message",
                char::from(byte).escape_default()
            )),
            ValueError::Incomplete => {
                Self::Content("the body ended before the message was complete".to_string())
            }
        }
    }
}
