//! Interprets the fields of `ext_proc` messages, as specified in Envoy's `external_processor.proto`
//! and `processing_mode.proto`.

use crate::request::{
    features::process::{
        changes::{HeadChange, final_status},
        error::ProcessorError,
    },
    rejection::call_error::ImmediateStatus,
    values::transform::has_no_body,
};
use bytes::Bytes;
use config::{ProcessorConfig, ShownPart};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use live::auth::{self, RefusedResponse};
use proto::external_processor::{
    self as messages, CommonResponse, ImmediateResponse, ProcessingMode, ProtocolConfiguration,
    body_mutation::Mutation,
    common_response::ResponseStatus,
    processing_mode::{BodySendMode, HeaderSendMode},
    processing_response::Response as Answer,
};
use std::time::Duration;

/// The most characters of the `details` in an external processor's `ImmediateResponse` that the
/// access log takes.
const DETAILS_MAX: usize = 200;

/// The part of a request or response that one message to a processor holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    RequestHead,
    RequestBody,
    ResponseHead,
    ResponseBody,
    ResponseTrailers,
}

/// The `ext_proc` processing mode: which parts of the request and response, besides the request
/// head, an external processor is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Modes {
    pub(super) request_body: bool,
    pub(super) response_head: bool,
    pub(super) response_body: bool,
    pub(super) response_trailers: bool,
}

/// The changes that an external processor asks for in one part of a request or response.
#[derive(Default)]
pub(super) struct Change {
    pub(super) head: HeadChange,
    pub(super) body: Option<Bytes>,
    /// Whether the external processor wants no further message about this request or response.
    pub(super) wants_no_more: bool,
}

impl Modes {
    pub(super) fn from_config(config: &ProcessorConfig) -> Self {
        Self {
            request_body: config.request == ShownPart::Body,
            response_head: config.response != ShownPart::None,
            response_body: config.response == ShownPart::Body,
            response_trailers: false,
        }
    }

    /// Applies an external processor's `mode_override` to the configured modes in `self`. `DEFAULT`
    /// keeps the configured mode. A body that the processor wants streamed is sent in one message.
    pub(super) fn overridden_by(self, mode: &ProcessingMode) -> Result<Self, ProcessorError> {
        Ok(Self {
            request_body: wants_body(mode.request_body_mode)?,
            response_head: wants_headers(mode.response_header_mode(), self.response_head),
            response_body: wants_body(mode.response_body_mode)?,
            response_trailers: wants_headers(mode.response_trailer_mode(), self.response_trailers),
        })
    }

    pub(super) fn to_message(self) -> ProtocolConfiguration {
        ProtocolConfiguration {
            request_body_mode: body_mode(self.request_body).into(),
            response_body_mode: body_mode(self.response_body).into(),
        }
    }
}

fn wants_body(mode: i32) -> Result<bool, ProcessorError> {
    match BodySendMode::try_from(mode) {
        Ok(BodySendMode::None) => Ok(false),
        Ok(BodySendMode::Streamed | BodySendMode::Buffered | BodySendMode::BufferedPartial) => {
            Ok(true)
        }
        Ok(BodySendMode::FullDuplexStreamed) | Err(_) => Err(ProcessorError::StreamedMode),
    }
}

fn wants_headers(mode: HeaderSendMode, configured: bool) -> bool {
    if mode == HeaderSendMode::Default {
        configured
    } else {
        mode == HeaderSendMode::Send
    }
}

fn body_mode(is_shown: bool) -> BodySendMode {
    if is_shown {
        BodySendMode::Buffered
    } else {
        BodySendMode::None
    }
}

impl Change {
    pub(super) fn read(answer: Option<Answer>, part: Part) -> Result<Self, ProcessorError> {
        let common = match (part, answer) {
            (Part::RequestHead, Some(Answer::RequestHeaders(answer)))
            | (Part::RequestBody, Some(Answer::RequestBody(answer)))
            | (Part::ResponseHead, Some(Answer::ResponseHeaders(answer)))
            | (Part::ResponseBody, Some(Answer::ResponseBody(answer))) => {
                answer.response.unwrap_or_default()
            }
            (Part::ResponseTrailers, Some(Answer::ResponseTrailers(answer))) => CommonResponse {
                header_mutation: answer.header_mutation,
                ..CommonResponse::default()
            },
            _ => return Err(ProcessorError::OtherMessage),
        };

        // The answer to a head may bring a body only with `CONTINUE_AND_REPLACE`.
        let is_replaced = common.status() == ResponseStatus::ContinueAndReplace;
        let takes_body = is_replaced || matches!(part, Part::RequestBody | Part::ResponseBody);
        let mutation = if takes_body {
            common.body_mutation.and_then(|body| body.mutation)
        } else {
            None
        };

        let body = match mutation {
            Some(Mutation::Body(body)) => Some(body),
            Some(Mutation::ClearBody(true)) => Some(Bytes::new()),
            Some(Mutation::StreamedResponse(_)) => {
                return Err(ProcessorError::StreamedAnswer);
            }
            Some(Mutation::ClearBody(false)) | None => None,
        };

        Ok(Self {
            head: HeadChange::read(common.header_mutation)?,
            body,
            wants_no_more: is_replaced,
        })
    }
}

/// Converts a protobuf duration. `None` if it is negative or too long.
pub(super) fn duration(message: messages::Duration) -> Option<Duration> {
    let seconds = Duration::from_secs(message.seconds.try_into().ok()?);
    let nanos = Duration::from_nanos(message.nanos.try_into().ok()?);
    seconds.checked_add(nanos)
}

/// Lists the pseudo-headers and then the headers, without `Host`.
pub(super) fn header_map(pseudo: &[(&str, &[u8])], headers: &HeaderMap) -> messages::HeaderMap {
    let regular = headers
        .iter()
        .filter(|(name, _)| **name != header::HOST)
        .map(|(name, value)| (name.as_str(), value.as_bytes()));
    let all = pseudo
        .iter()
        .copied()
        .chain(regular)
        .map(|(key, value)| messages::HeaderValue {
            key: key.into(),
            value: String::new(),
            raw_value: Bytes::copy_from_slice(value),
        });

    messages::HeaderMap {
        headers: all.collect(),
    }
}

/// Builds the response that a processor gives in the endpoint's place.
pub(super) fn immediate_response(
    immediate: ImmediateResponse,
    method: &Method,
) -> Result<RefusedResponse, ProcessorError> {
    // Envoy treats a missing status as 200.
    let code = match immediate.status {
        Some(status) => u16::try_from(status.code).unwrap_or_default(),
        None => 200,
    };
    let status = final_status(code)?;
    let (status, mut headers) =
        HeadChange::read(immediate.headers)?.for_response(status, &HeaderMap::new())?;
    let body = if has_no_body(status) {
        Bytes::new()
    } else {
        immediate.body
    };

    if !body.is_empty() {
        headers
            .entry(header::CONTENT_TYPE)
            .or_insert(HeaderValue::from_static("text/plain"));
    }

    // The processor's `Cache-Control` wins over the one that a refusal gets.
    let cache_control: Vec<_> = headers
        .get_all(header::CACHE_CONTROL)
        .iter()
        .map(|value| (header::CACHE_CONTROL, value.clone()))
        .collect();

    let mut response =
        RefusedResponse::unwrap_or_clone(auth::refusal(status, headers, body, method));
    if !cache_control.is_empty() {
        response.headers_mut().remove(header::CACHE_CONTROL);
        response.headers_mut().extend(cache_control);
    }

    let grpc = match immediate.grpc_status {
        Some(grpc) => grpc.status,
        None => grpc_status_of(status),
    };
    let details = (!immediate.details.is_empty())
        .then(|| immediate.details.chars().take(DETAILS_MAX).collect());
    response
        .extensions_mut()
        .insert(ImmediateStatus { grpc, details });

    Ok(response.into())
}

/// Maps an HTTP status to a gRPC status, by gRPC's `http-grpc-status-mapping.md`.
fn grpc_status_of(status: StatusCode) -> u32 {
    match status.as_u16() {
        400 => 13,             // INTERNAL
        401 => 16,             // UNAUTHENTICATED
        403 => 7,              // PERMISSION_DENIED
        404 => 12,             // UNIMPLEMENTED
        429 | 502..=504 => 14, // UNAVAILABLE
        _ => 2,                // UNKNOWN
    }
}
