//! The errors of all protocols for external authorization.

use super::{BODY_MAX, connections::CheckError};
use crate::outbound::http_client::HttpClientError;
use http::{StatusCode, uri::InvalidUri};

/// Why an authorization service has not decided about a request. In the messages, "it" is that
/// service.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExternalAuthError {
    #[error("the caller's path is too long to append to its URL")]
    LongPath(#[source] InvalidUri),
    #[error(transparent)]
    Check(#[from] CheckError),
    #[error("{}", HttpClientError::TimedOut)]
    TimedOut,
    #[error("it answers {}", .status.as_u16())]
    Status { status: StatusCode },
    #[error("it answers {}, and with `envoy_http` only 200 accepts", .status.as_u16())]
    OtherSuccess { status: StatusCode },
    #[error("it answers {} with more than {} KiB", .status.as_u16(), BODY_MAX / 1024)]
    LargeRefusal { status: StatusCode },
    #[error("the call ends with gRPC status {status}")]
    GrpcStatus { status: u32 },
    #[error("the call has no gRPC status")]
    NoGrpcStatus,
    #[error("its answer is not an envoy.service.auth.v3 response")]
    NotCheckResponse,
    #[error("it reports an error of its own")]
    Reported,
    #[error("it refuses with the status {code}")]
    RefusalStatus { code: i32 },
    #[error("it changes query parameters, which is not supported")]
    ChangesQuery,
    /// The value is left out, because it may be a credential.
    #[error("it sets the header `{}`, whose name or value is not valid", .name.escape_default())]
    Header {
        name: String,
        source: Option<http::Error>,
    },
    #[error("it answers {}: {message}", .status.as_u16())]
    OpaStatus { status: StatusCode, message: String },
    #[error("it answers with more than {} KiB; name a rule in `url`, not a whole package", BODY_MAX / 1024)]
    LargeResult,
    #[error("its answer is not a JSON object")]
    NotJsonObject,
    #[error("its result is neither true nor false, nor an object with a boolean `allowed`")]
    NoVerdict,
}
