//! The errors of all protocols for external authorization.

use super::{BODY_MAX, connections::CheckError};
use http::{StatusCode, uri::InvalidUri};
use outbound::http_client::HttpClientError;

/// Why an authorization service has not decided about a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExternalAuthError {
    #[error("the request path is too long to append to the authorization service's URL")]
    LongPath(#[source] InvalidUri),
    #[error(transparent)]
    Check(#[from] CheckError),
    #[error("{}", HttpClientError::TimedOut)]
    TimedOut,
    #[error("the authorization service returned status {}", .status.as_u16())]
    Status { status: StatusCode },
    #[error("the authorization service returned status {}, but `envoy_http` requires 200 \
             to allow a request", .status.as_u16())]
    OtherSuccess { status: StatusCode },
    #[error("the authorization service returned status {} with a body larger than {} KiB",
            .status.as_u16(), BODY_MAX / 1024)]
    LargeRefusal { status: StatusCode },
    #[error("the call failed with gRPC status {status}")]
    GrpcStatus { status: u32 },
    #[error("the response is missing a gRPC status")]
    NoGrpcStatus,
    #[error("the response is not a valid `envoy.service.auth.v3` message")]
    NotCheckResponse,
    #[error("the authorization service reported an internal error")]
    Reported,
    #[error("the authorization service denied the request with invalid HTTP status {code}")]
    RefusalStatus { code: i32 },
    #[error("the authorization service tried to modify query parameters, which is not supported")]
    ChangesQuery,
    /// The value is left out, because it may be a credential.
    #[error("the authorization service set header `{}` with an invalid name or value",
            .name.escape_default())]
    Header {
        name: String,
        source: Option<http::Error>,
    },
    #[error("OPA returned status {}: {message}", .status.as_u16())]
    OpaStatus { status: StatusCode, message: String },
    #[error("the OPA response is larger than {} KiB; point `url` at a single rule, not a \
             whole package", BODY_MAX / 1024)]
    LargeResult,
    #[error("the OPA response is not a JSON object")]
    NotJsonObject,
    #[error("invalid OPA result: expected a boolean or an object with a boolean `allowed` field")]
    NoVerdict,
}
