//! The errors of both protocols for external processors. They name headers, but hold no values,
//! which may be credentials.

use crate::request::{rejection::Rejection, state::response_body::ResponseError};
use config::format_duration;
use http::{
    HeaderName, StatusCode,
    header::{InvalidHeaderName, InvalidHeaderValue},
    uri::InvalidUri,
};
use protocol::request_target::TargetError;
use std::{error::Error, time::Duration};

/// Why a processor was not asked, has not answered, or has given an invalid answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProcessorError {
    #[error(
        "cannot send the request body to a processor in shadow mode: its size is unknown or too \
         large to buffer"
    )]
    RequestNotShown,
    #[error(
        "cannot send the response to a processor in shadow mode: the body is compressed, partial, \
         too large or of unknown size"
    )]
    ResponseNotShown,
    #[error("the request target is too long")]
    LongTarget(#[source] InvalidUri),
    #[error("{}", .rejection.title())]
    Forward { rejection: Box<Rejection> },
    #[error("the processor timed out after {}", format_duration(*timeout))]
    TimedOut { timeout: Duration },
    #[error("the processor responded with status {}", .status.as_u16())]
    Status { status: StatusCode },
    #[error(transparent)]
    Body(Box<dyn Error + Send + Sync>),
    #[error("the processor sent a non-gRPC response with HTTP status {}", .status.as_u16())]
    NotGrpc { status: StatusCode },
    #[error("the processor closed the stream with gRPC status {status}")]
    GrpcStatus { status: u32 },
    #[error("the processor closed the stream without a gRPC status")]
    NoGrpcStatus,
    #[error("the processor's stream was interrupted: {0}")]
    BrokenStream(#[source] ResponseError),
    #[error("the processor's stream ended unexpectedly")]
    ShortStream,
    #[error("cannot parse the processor's response")]
    Unreadable,
    #[error("the processor's response exceeds {max_mib} MiB")]
    LargeAnswer { max_mib: usize },
    #[error("the processor sent the wrong response type for this processing phase")]
    OtherMessage,
    #[error(
        "the processor requested unsupported body mode FULL_DUPLEX_STREAMED or GRPC; only \
         buffered bodies are supported"
    )]
    StreamedMode,
    #[error(
        "the processor sent a FULL_DUPLEX_STREAMED response; only buffered bodies are supported"
    )]
    StreamedAnswer,
    #[error(
        "the processor set a request body that exceeds `max_body`, or added a body to an upgrade \
         request"
    )]
    RefusedBody,
    #[error("the processor changed more than {max} headers")]
    ManyChanges { max: usize },
    #[error("the processor used invalid header name `{name}`")]
    InvalidName {
        name: String,
        source: InvalidHeaderName,
    },
    #[error("the processor set an invalid value for header `{name}`")]
    InvalidValue {
        name: HeaderName,
        source: InvalidHeaderValue,
    },
    #[error("the processor changed header `{name}`, which is reserved for shoal")]
    ReservedHeader { name: HeaderName },
    #[error(
        "the processor set header `{name}`, but the listener does not forward headers with \
         underscores"
    )]
    Underscore { name: HeaderName },
    #[error("the processor is not allowed to set pseudo-header `{name}` on the request")]
    RequestPseudoHeader { name: String },
    #[error("the processor made an invalid change to response pseudo-header `{name}`")]
    ResponsePseudoHeader { name: String },
    #[error("the processor set invalid status code {code}")]
    InvalidStatus { code: u16 },
    #[error("the processor's changes exceed the listener's limits on request headers")]
    LargeHead,
    #[error("{0}")]
    Path(#[from] ProcessedPathError),
}

/// Why the path that a processor has set is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProcessedPathError {
    #[error("the processor set an invalid path")]
    Invalid { source: Option<TargetError> },
    #[error("the processor set a path that the route rejects")]
    Refused(Box<Rejection>),
    #[error("the processor changed the path, which is not allowed on OpenAPI routes")]
    OtherOperation,
}
