//! Why a placeholder of a route cannot be filled in. Placeholders put a value, such as a claim of
//! the caller's token, into the endpoint's path, choose an operation by it, or write it into a
//! fixed response.

use super::{
    Rejection,
    kinds::{GrpcCode, RejectionKind},
};
use config::{ErrorCode, ValueTemplatePart};
use http::StatusCode;

#[derive(Clone, Debug, thiserror::Error)]
pub enum ValueRefusal {
    /// The request has no such value, or the caller's credential has several.
    #[error("{}", missing(.0))]
    Missing(ValueTemplatePart),
    /// An endpoint might not read the value as exactly one segment of a path.
    #[error("{}", unusable(.0))]
    NoSegment(ValueTemplatePart),
    /// The route has no operation for the value.
    #[error("the credential's {0} is not allowed on this route")]
    Unlisted(ValueTemplatePart),
    /// `respond.template` cannot be rendered. Holds its error message.
    #[error("cannot render the response template: {0}")]
    Template(String),
}

impl ValueRefusal {
    pub(super) fn kind(&self) -> RejectionKind {
        match self {
            Self::Missing(ValueTemplatePart::Lookup(_))
            | Self::NoSegment(ValueTemplatePart::Lookup(_)) => Rejection::LookupFailed.shape(),
            Self::Missing(value) | Self::NoSegment(value) if !value.is_of_identity() => {
                RejectionKind::new(
                    StatusCode::BAD_REQUEST,
                    ErrorCode::UnusableRequestValue,
                    "missing or invalid value in request",
                    GrpcCode::InvalidArgument,
                )
            }
            Self::Missing(_) | Self::NoSegment(_) => RejectionKind::new(
                StatusCode::FORBIDDEN,
                ErrorCode::UnusableCallerValue,
                "missing or invalid value in credential",
                GrpcCode::PermissionDenied,
            ),
            Self::Unlisted(_) => RejectionKind::new(
                StatusCode::FORBIDDEN,
                ErrorCode::CallerNotListed,
                "caller not allowed on this route",
                GrpcCode::PermissionDenied,
            ),
            Self::Template(_) => RejectionKind::new(
                StatusCode::BAD_REQUEST,
                ErrorCode::MissingTemplateValue,
                "missing value for the response template",
                GrpcCode::InvalidArgument,
            ),
        }
    }
}

fn missing(value: &ValueTemplatePart) -> String {
    match value {
        ValueTemplatePart::Lookup(_) => format!("no value for {value}"),
        ValueTemplatePart::Computed(_) => unusable(value),
        _ if value.is_of_identity() => {
            format!("this route requires a credential with exactly one value for {value}")
        }
        _ => format!("this route requires a value for {value}"),
    }
}

fn unusable(value: &ValueTemplatePart) -> String {
    match value {
        ValueTemplatePart::Lookup(_) => format!("the value of {value} cannot be used in a request"),
        // Callers are not shown expressions.
        ValueTemplatePart::Computed(_) => {
            "a parameter, header or cookie is missing, repeated or invalid".into()
        }
        _ if value.is_of_identity() => {
            format!("the credential's {value} is not a valid path segment")
        }
        _ => format!("{value} must be sent once, and be a valid path segment or header value"),
    }
}

impl From<ValueRefusal> for Rejection {
    fn from(why: ValueRefusal) -> Self {
        Self::Value(Box::new(why))
    }
}
