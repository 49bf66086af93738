//! A mock processor that speaks Envoy's `ext_proc` protocol. It masks the card number in each
//! response, adds the caller's name to the response, and marks the body of each request.

use super::endpoint::CARD;
use crate::shim;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Response,
    body::{Frame, Incoming},
};
use proto::{
    external_processor::{
        BodyMutation, CommonResponse, HttpHeaders, PartResponse, ProcessingResponse, body_mutation,
        processing_response,
    },
    unary,
};
use serde_json::Value;

pub(super) const EXT_PROC_PORT: u16 = 4401;

/// An `ext_proc` message from the gateway to the processor.
#[derive(prost::Message)]
#[prost(skip_debug)]
struct Shown {
    #[prost(message, optional, tag = 2)]
    request_head: Option<HttpHeaders>,
    #[prost(message, optional, tag = 3)]
    response_head: Option<HttpHeaders>,
    #[prost(message, optional, tag = 4)]
    request_body: Option<ShownBody>,
    #[prost(message, optional, tag = 5)]
    response_body: Option<ShownBody>,
}

#[derive(prost::Message)]
#[prost(skip_debug)]
struct ShownBody {
    #[prost(bytes = "bytes", tag = 1)]
    body: Bytes,
}

struct Dialogue {
    messages: Incoming,
    unread: BytesMut,
    /// From the header `x-person` of the request.
    person: Option<String>,
}

pub(super) fn answer(messages: Incoming) -> Response<UnsyncBoxBody<Bytes, !>> {
    let dialogue = Dialogue {
        messages,
        unread: BytesMut::new(),
        person: None,
    };
    let frames = stream::unfold(Some(dialogue), |dialogue| async {
        let mut dialogue = dialogue?;
        Some(match dialogue.next().await {
            Some(shown) => (
                Ok(Frame::data(unary::encode(&dialogue.answer(shown)))),
                Some(dialogue),
            ),
            None => (
                Ok(Frame::trailers(HeaderMap::from_iter([(
                    "grpc-status".parse().ok()?,
                    0.into(),
                )]))),
                None,
            ),
        })
    });

    Response::builder()
        .header("content-type", "application/grpc")
        .body(StreamBody::new(frames).boxed_unsync())
        .expect("its head is valid")
}

impl Dialogue {
    async fn next(&mut self) -> Option<Shown> {
        loop {
            let length = self
                .unread
                .first_chunk()
                .map(|[_, length @ ..]: &[u8; 5]| 5 + u32::from_be_bytes(*length) as usize);
            if let Some(length) = length.filter(|length| *length <= self.unread.len()) {
                return unary::decode(self.unread.split_to(length).freeze());
            }

            self.unread
                .extend_from_slice(self.messages.frame().await?.ok()?.data_ref()?);
        }
    }

    fn answer(&mut self, shown: Shown) -> ProcessingResponse {
        use processing_response::Response::{
            RequestBody, RequestHeaders, ResponseBody, ResponseHeaders,
        };

        let response = match shown {
            Shown {
                request_head: Some(head),
                ..
            } => {
                let person = head
                    .headers
                    .into_iter()
                    .flat_map(|all| all.headers)
                    .find(|header| header.key == "x-person");
                self.person =
                    person.map(|header| String::from_utf8_lossy(&header.raw_value).into_owned());
                RequestHeaders(PartResponse::default())
            }
            Shown {
                request_body: Some(ShownBody { body }),
                ..
            } => RequestBody(with_field(
                &body,
                "stamp",
                shim::elapsed().as_micros().to_string().into(),
            )),
            Shown {
                response_body: Some(ShownBody { body }),
                ..
            } => match str::from_utf8(&body) {
                Ok(text) => ResponseBody(with_field(
                    text.replace(CARD, "****").as_bytes(),
                    "for",
                    self.person.clone().into(),
                )),
                Err(_) => ResponseBody(PartResponse::default()),
            },
            Shown { .. } => ResponseHeaders(PartResponse::default()),
        };

        ProcessingResponse {
            response: Some(response),
            ..ProcessingResponse::default()
        }
    }
}

/// Builds an `ext_proc` response that replaces the body with `body`, adding the field `name` if the
/// body is a JSON object.
fn with_field(body: &[u8], name: &str, value: Value) -> PartResponse {
    let body = match serde_json::from_slice::<serde_json::Map<_, _>>(body) {
        Ok(mut fields) => {
            fields.insert(name.into(), value);
            Value::from(fields).to_string().into()
        }
        Err(_) => Bytes::copy_from_slice(body),
    };

    let body_mutation = Some(BodyMutation {
        mutation: Some(body_mutation::Mutation::Body(body)),
    });

    PartResponse {
        response: Some(CommonResponse {
            body_mutation,
            ..CommonResponse::default()
        }),
    }
}
