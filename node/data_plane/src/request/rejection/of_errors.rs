//! Turns the errors of other modules into rejections.

use super::{Rejection, path_refusal::PathRefusal};
use actors::service::BreakerRefusal;
use http::HeaderMap;
use protocol::{
    head_checks::{self, RequestHeadError},
    request_target::TargetError,
};

impl Rejection {
    /// Converts the error from checking a request head into a rejection. `headers` are those of the
    /// request.
    pub(crate) fn for_head(error: RequestHeadError, headers: &HeaderMap) -> Self {
        if error == RequestHeadError::Underscore
            && let Some(name) = head_checks::first_underscored(headers)
        {
            return Self::Underscore(name.clone());
        }

        match error {
            RequestHeadError::MethodConnect => Self::NotImplemented,
            RequestHeadError::MethodTrace => Self::Method,
            RequestHeadError::TargetLength => Self::UriTooLong,
            RequestHeadError::HeadSize | RequestHeadError::HeadCount => Self::HeadTooLarge,
            error => Self::BadRequest(error.as_str()),
        }
    }
}

impl From<BreakerRefusal> for Rejection {
    fn from(refused: BreakerRefusal) -> Self {
        match refused {
            BreakerRefusal::EndpointFull | BreakerRefusal::ServiceFull => Self::ServiceFull,
            BreakerRefusal::WaitingFull => Self::WaitingFull,
            BreakerRefusal::HalfOpen | BreakerRefusal::Open => Self::BreakersOpen,
            BreakerRefusal::NoEndpoint => Self::NoEndpoint,
        }
    }
}

impl From<TargetError> for Rejection {
    fn from(error: TargetError) -> Self {
        Self::Path(PathRefusal::Target(error))
    }
}
