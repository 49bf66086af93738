//! The errors of a browser login. They are shown to users, so they are simple HTML pages. The
//! detailed cause appears only in the log.

use super::kinds::{GrpcCode, RejectionKind};
use config::ErrorCode;
use http::StatusCode;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoginRefusal {
    /// The request does not belong to a login flow that this browser has started.
    Invalid,
    /// The issuer has refused the user, or the user has declined.
    Denied,
    Unavailable,
    /// The other nodes cannot be told of a logout.
    NotSignedOut,
}

impl LoginRefusal {
    pub(crate) fn kind(self) -> RejectionKind {
        match self {
            Self::Invalid => RejectionKind::new(
                StatusCode::BAD_REQUEST,
                ErrorCode::InvalidLoginRequest,
                "login not completed",
                GrpcCode::Unauthenticated,
            ),
            Self::Denied => RejectionKind::new(
                StatusCode::FORBIDDEN,
                ErrorCode::LoginDenied,
                "login denied",
                GrpcCode::PermissionDenied,
            ),
            Self::Unavailable => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::LoginUnavailable,
                "login unavailable",
                GrpcCode::Unavailable,
            ),
            Self::NotSignedOut => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::LogoutNotRecorded,
                "logout not completed",
                GrpcCode::Unavailable,
            ),
        }
    }

    pub(crate) fn detail(self) -> &'static str {
        match self {
            Self::Invalid => {
                "The login could not be completed. Allow cookies for this site, and try again."
            }
            Self::Denied => {
                "The login was cancelled, or your account does not have access to this site."
            }
            Self::Unavailable => "Sign-in is temporarily unavailable. Try again later.",
            Self::NotSignedOut => {
                "Your session was cleared from this browser, but the logout could not be recorded \
                 on the server."
            }
        }
    }
}
