//! Why a route with `operations_by` or `mcp` refuses a request. Such a route chooses an operation,
//! such as a model or an MCP tool, by a name in the JSON body.

use super::{
    Rejection,
    kinds::{GrpcCode, RejectionKind},
};
use bodies::operation_name::UnclearBody;
use config::ErrorCode;
use http::StatusCode;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OperationRefusal {
    /// An endpoint might read another name from the body than shoal does.
    Unclear(UnclearBody),
    /// The body is not plain JSON in UTF-8.
    MediaType,
    /// The body names no operation of the route.
    Unknown,
    /// The MCP tool is not known. The status is not 404, because an MCP client takes that for the
    /// end of its session.
    UnknownTool,
    /// The endpoint that has the MCP session is no longer in the service. shoal knows it by a hash
    /// that it has put in front of the session id.
    SessionGone,
    /// An MCP route that is open to all callers and hosts is called by a web page with an unknown
    /// `Origin`.
    ForeignOrigin,
}

impl OperationRefusal {
    pub(super) fn kind(self) -> RejectionKind {
        match self {
            Self::Unclear(_) => RejectionKind::new(
                StatusCode::BAD_REQUEST,
                ErrorCode::AmbiguousOperation,
                "ambiguous request body",
                GrpcCode::InvalidArgument,
            ),
            Self::MediaType => RejectionKind::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                ErrorCode::BodyNotPlainJson,
                "body is not plain JSON",
                GrpcCode::Unimplemented,
            ),
            Self::Unknown => RejectionKind::new(
                StatusCode::NOT_FOUND,
                ErrorCode::UnknownOperation,
                "unknown operation",
                GrpcCode::Unimplemented,
            ),
            Self::UnknownTool => RejectionKind::new(
                StatusCode::BAD_REQUEST,
                ErrorCode::UnknownTool,
                "unknown tool",
                GrpcCode::Unimplemented,
            ),
            Self::ForeignOrigin => RejectionKind::new(
                StatusCode::FORBIDDEN,
                ErrorCode::OriginNotAllowed,
                "origin not allowed",
                GrpcCode::PermissionDenied,
            ),
            Self::SessionGone => RejectionKind::new(
                StatusCode::NOT_FOUND,
                ErrorCode::UnknownMcpSession,
                "session not found",
                GrpcCode::NotFound,
            ),
        }
    }

    pub(super) fn detail(self) -> &'static str {
        match self {
            Self::Unclear(why) => why.detail(),
            Self::MediaType => {
                "send a UTF-8 body with a single `Content-Type: application/json` header and no \
                 `Content-Encoding`"
            }
            Self::Unknown => {
                "the body does not specify a model or operation that is available on this route"
            }
            Self::UnknownTool => "the requested tool is not available on this route",
            Self::ForeignOrigin => "requests from this origin are not allowed",
            Self::SessionGone => {
                "the server for this session is no longer available; initialize a new session"
            }
        }
    }
}

impl From<UnclearBody> for Rejection {
    fn from(why: UnclearBody) -> Self {
        Self::Operation(OperationRefusal::Unclear(why))
    }
}
