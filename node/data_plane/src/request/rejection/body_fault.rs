//! Rejections for bodies and parameters that a route checks or changes.

use super::{
    Rejection,
    kinds::{GrpcCode, RejectionKind},
};
use bodies::fault::{BodyFault, Violation};
use config::{ErrorCode, TemplateFailure};
use http::StatusCode;

impl From<BodyFault> for Rejection {
    fn from(fault: BodyFault) -> Self {
        Self::Body(Box::new(fault))
    }
}

impl Rejection {
    /// Returns the places at which the request violates its schemas. Empty for other rejections.
    pub fn violations(&self) -> &[Violation] {
        if let Self::Body(fault) = self
            && let BodyFault::Invalid(violations) = &**fault
        {
            return violations;
        }
        &[]
    }
}

pub(super) fn kind(fault: &BodyFault) -> RejectionKind {
    match fault {
        BodyFault::Invalid(_) => RejectionKind::new(
            StatusCode::BAD_REQUEST,
            ErrorCode::SchemaViolation,
            "schema validation failed",
            GrpcCode::InvalidArgument,
        ),
        BodyFault::Template(TemplateFailure::Malformed) => RejectionKind::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            ErrorCode::TemplateFailed,
            "template rendering failed",
            GrpcCode::Internal,
        ),
        BodyFault::Damaged
        | BodyFault::Partial
        | BodyFault::Json(_)
        | BodyFault::Xml(_)
        | BodyFault::Form
        | BodyFault::Template(_) => RejectionKind::new(
            StatusCode::BAD_REQUEST,
            ErrorCode::UnreadableBody,
            "invalid request body",
            GrpcCode::InvalidArgument,
        ),
        BodyFault::MediaType(_) | BodyFault::Coding => RejectionKind::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            ErrorCode::UnsupportedBodyType,
            "unsupported content type or encoding",
            GrpcCode::Unimplemented,
        ),
        BodyFault::TooLarge | BodyFault::TooManyValues | BodyFault::BeyondSpace => {
            Rejection::BodyTooLarge.shape()
        }
        BodyFault::NoSpace => RejectionKind::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::NoSpaceForUpload,
            "insufficient space to buffer the upload",
            GrpcCode::Unavailable,
        ),
        BodyFault::NoMemory => RejectionKind::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::NoMemoryForBody,
            "insufficient memory to buffer the body",
            GrpcCode::Unavailable,
        ),
    }
}
