//! The status, error code, title and gRPC status of each rejection.

use super::{
    AuthenticationRejection, Rejection, body_fault, credential_refusal::CredentialRefusal,
    queue_refusal,
};
use actors::credentials::{
    identity::AccessDenial, session::SessionFault, webhook::SignatureRefusal,
};
use config::ErrorCode;
use http::StatusCode;
use transcoding::CallRefusal;

/// The gRPC status codes that rejections use, with their numbers on the wire.
#[derive(Clone, Copy)]
pub(super) enum GrpcCode {
    Cancelled = 1,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

/// What all rejections for one reason have in common.
pub(crate) struct RejectionKind {
    pub(crate) status: StatusCode,
    pub(crate) code: ErrorCode,
    pub(crate) title: &'static str,
    /// The number of the [`GrpcCode`] that gRPC callers get in place of `status`.
    pub(super) grpc: u8,
}

impl RejectionKind {
    pub(super) const fn new(
        status: StatusCode,
        code: ErrorCode,
        title: &'static str,
        grpc: GrpcCode,
    ) -> Self {
        Self {
            status,
            code,
            title,
            grpc: grpc as u8,
        }
    }
}

impl Rejection {
    /// Returns the status, error code and title of this rejection.
    pub(crate) fn shape(&self) -> RejectionKind {
        match self {
            Self::BadRequest(_) | Self::Underscore(_) => RejectionKind::new(
                StatusCode::BAD_REQUEST,
                ErrorCode::MalformedRequest,
                "malformed request",
                GrpcCode::Internal,
            ),
            Self::BadTarget(_) | Self::Path(_) => RejectionKind::new(
                StatusCode::BAD_REQUEST,
                ErrorCode::MalformedTarget,
                "malformed request target",
                GrpcCode::Internal,
            ),
            Self::Method => RejectionKind::new(
                StatusCode::METHOD_NOT_ALLOWED,
                ErrorCode::TraceNotAllowed,
                "method not allowed",
                GrpcCode::Unimplemented,
            ),
            Self::NotImplemented => RejectionKind::new(
                StatusCode::NOT_IMPLEMENTED,
                ErrorCode::ConnectNotSupported,
                "method not implemented",
                GrpcCode::Unimplemented,
            ),
            Self::HeadTooLarge => RejectionKind::new(
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                ErrorCode::HeadTooLarge,
                "request headers too large",
                GrpcCode::ResourceExhausted,
            ),
            Self::UriTooLong => RejectionKind::new(
                StatusCode::URI_TOO_LONG,
                ErrorCode::UriTooLong,
                "request target too long",
                GrpcCode::ResourceExhausted,
            ),
            Self::Misdirected => RejectionKind::new(
                StatusCode::MISDIRECTED_REQUEST,
                ErrorCode::MisdirectedRequest,
                "host not served on this connection",
                GrpcCode::Unavailable,
            ),
            Self::NoRoute => RejectionKind::new(
                StatusCode::NOT_FOUND,
                ErrorCode::NoRoute,
                "no matching route",
                GrpcCode::Unimplemented,
            ),
            Self::Version(_) => RejectionKind::new(
                StatusCode::NOT_FOUND,
                ErrorCode::UnknownVersion,
                "unknown API version",
                GrpcCode::Unimplemented,
            ),
            Self::VersionEnded => RejectionKind::new(
                StatusCode::GONE,
                ErrorCode::VersionRetired,
                "API version retired",
                GrpcCode::Unimplemented,
            ),
            Self::NetworkDenied => RejectionKind::new(
                StatusCode::FORBIDDEN,
                ErrorCode::AddressDenied,
                "IP address not allowed",
                GrpcCode::PermissionDenied,
            ),
            Self::Unidentified(rejection) => unidentified_kind(rejection),
            Self::External(response) => RejectionKind::new(
                response.status(),
                ErrorCode::RefusedByAuthorizer,
                "denied by external authorization service",
                GrpcCode::Unauthenticated,
            ),
            Self::Processor(response) => RejectionKind::new(
                response.status(),
                ErrorCode::RefusedByProcessor,
                "rejected by external processor",
                GrpcCode::PermissionDenied,
            ),
            Self::ProcessorFailed => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::ProcessorFailed,
                "external request processing failed",
                GrpcCode::Unavailable,
            ),
            Self::LookupFailed => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::LookupFailed,
                "lookup failed",
                GrpcCode::Unavailable,
            ),
            Self::LookupStatus(status) => RejectionKind::new(
                *status,
                ErrorCode::RefusedByLookup,
                "rejected by lookup",
                match *status {
                    StatusCode::UNAUTHORIZED => GrpcCode::Unauthenticated,
                    StatusCode::NOT_FOUND => GrpcCode::NotFound,
                    StatusCode::TOO_MANY_REQUESTS => GrpcCode::ResourceExhausted,
                    _ => GrpcCode::PermissionDenied,
                },
            ),
            Self::ResponseUnprocessed => RejectionKind::new(
                StatusCode::BAD_GATEWAY,
                ErrorCode::ResponseNotProcessed,
                "external response processing failed",
                GrpcCode::Internal,
            ),
            Self::ExternalUnavailable => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::AuthorizerUnavailable,
                "external authorization service unavailable",
                GrpcCode::Unavailable,
            ),
            Self::Forbidden(why) | Self::TokenForbidden(why, _) => forbidden_kind(*why),
            Self::Condition => RejectionKind::new(
                StatusCode::FORBIDDEN,
                ErrorCode::ConditionNotMet,
                "access condition not met",
                GrpcCode::PermissionDenied,
            ),
            Self::Stale => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::CredentialsUnverifiable,
                "cannot verify credentials",
                GrpcCode::Unavailable,
            ),
            Self::HeadTooSlow => RejectionKind::new(
                StatusCode::REQUEST_TIMEOUT,
                ErrorCode::HeadTooSlow,
                "timed out reading request headers",
                GrpcCode::DeadlineExceeded,
            ),
            Self::BodyTooLarge => RejectionKind::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                ErrorCode::BodyTooLarge,
                "request body too large",
                GrpcCode::ResourceExhausted,
            ),
            Self::BodyTooSlow => RejectionKind::new(
                StatusCode::REQUEST_TIMEOUT,
                ErrorCode::BodyTooSlow,
                "timed out reading request body",
                GrpcCode::DeadlineExceeded,
            ),
            Self::CallerGone => RejectionKind::new(
                StatusCode::BAD_REQUEST,
                ErrorCode::CallerGone,
                "incomplete request body",
                GrpcCode::Cancelled,
            ),
            Self::Limited(limited) if limited.is_concurrent => RejectionKind::new(
                StatusCode::TOO_MANY_REQUESTS,
                ErrorCode::ConcurrencyExceeded,
                "too many concurrent requests",
                GrpcCode::ResourceExhausted,
            ),
            Self::Limited(_) => RejectionKind::new(
                StatusCode::TOO_MANY_REQUESTS,
                ErrorCode::LimitExceeded,
                "limit exceeded",
                GrpcCode::ResourceExhausted,
            ),
            Self::LimitKey => RejectionKind::new(
                StatusCode::TOO_MANY_REQUESTS,
                ErrorCode::MissingLimitKey,
                "missing value for the limit key",
                GrpcCode::ResourceExhausted,
            ),
            Self::LoginThrottled(_) => RejectionKind::new(
                StatusCode::TOO_MANY_REQUESTS,
                ErrorCode::LoginThrottled,
                "too many failed login attempts",
                GrpcCode::ResourceExhausted,
            ),
            Self::Banned(_) => RejectionKind::new(
                StatusCode::TOO_MANY_REQUESTS,
                ErrorCode::Banned,
                "caller is banned",
                GrpcCode::ResourceExhausted,
            ),
            Self::NodeOverloaded(_) => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::NodeOverloaded,
                "gateway is overloaded",
                GrpcCode::Unavailable,
            ),
            Self::Unreachable => RejectionKind::new(
                StatusCode::BAD_GATEWAY,
                ErrorCode::EndpointUnreachable,
                "no reachable endpoint",
                GrpcCode::Unavailable,
            ),
            Self::BadGateway => RejectionKind::new(
                StatusCode::BAD_GATEWAY,
                ErrorCode::InvalidResponse,
                "invalid response from endpoint",
                GrpcCode::Unavailable,
            ),
            Self::ResponseHeadTooLarge => RejectionKind::new(
                StatusCode::BAD_GATEWAY,
                ErrorCode::ResponseHeadTooLarge,
                "response headers too large",
                GrpcCode::ResourceExhausted,
            ),
            Self::ConnectionsBusy => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::ConnectionsBusy,
                "all connections to the service are busy",
                GrpcCode::Unavailable,
            ),
            Self::ServiceFull => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::ServiceFull,
                "service concurrency limit reached",
                GrpcCode::Unavailable,
            ),
            Self::Overloaded { .. } => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::ServiceOverloaded,
                "service is overloaded",
                GrpcCode::Unavailable,
            ),
            Self::WaitingFull => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::TooManyWaiting,
                "too many pending requests for the service",
                GrpcCode::Unavailable,
            ),
            Self::BreakersOpen => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::BreakersOpen,
                "circuit breaker open",
                GrpcCode::Unavailable,
            ),
            Self::NoEndpoint => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::NoEndpoint,
                "service has no endpoints",
                GrpcCode::Unavailable,
            ),
            Self::NoCredentials => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::NoServiceToken,
                "gateway has no credentials for the service",
                GrpcCode::Unavailable,
            ),
            Self::FirstByteTimeout => RejectionKind::new(
                StatusCode::GATEWAY_TIMEOUT,
                ErrorCode::FirstByteTimeout,
                "endpoint response timed out",
                GrpcCode::DeadlineExceeded,
            ),
            Self::Unconfigured => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::NoConfiguration,
                "gateway has no configuration",
                GrpcCode::Unavailable,
            ),
            Self::Closed => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::RouteClosed,
                "route is closed on this node",
                GrpcCode::Unavailable,
            ),
            Self::InvalidRule => RejectionKind::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                ErrorCode::InvalidRouteRule,
                "invalid route configuration",
                GrpcCode::Unavailable,
            ),
            Self::InvalidIngress => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::InvalidIngress,
                "invalid route configuration",
                GrpcCode::Unavailable,
            ),
            Self::NotCached => RejectionKind::new(
                StatusCode::GATEWAY_TIMEOUT,
                ErrorCode::NotCached,
                "response is not in the cache",
                GrpcCode::Unavailable,
            ),
            Self::Range(_) => RejectionKind::new(
                StatusCode::RANGE_NOT_SATISFIABLE,
                ErrorCode::RangeNotSatisfiable,
                "range not satisfiable",
                GrpcCode::OutOfRange,
            ),
            Self::DeadlinePassed => RejectionKind::new(
                StatusCode::GATEWAY_TIMEOUT,
                ErrorCode::TotalTimeout,
                "deadline exceeded",
                GrpcCode::DeadlineExceeded,
            ),
            Self::Loop => RejectionKind::new(
                StatusCode::LOOP_DETECTED,
                ErrorCode::LoopDetected,
                "request loop detected",
                GrpcCode::Internal,
            ),
            Self::UpgradeNotAllowed => RejectionKind::new(
                StatusCode::FORBIDDEN,
                ErrorCode::UpgradeNotAllowed,
                "upgrade not allowed on this route",
                GrpcCode::PermissionDenied,
            ),
            Self::Call(why) => call_kind(why),
            Self::NoOperation(allowed) if allowed.is_empty() => RejectionKind::new(
                StatusCode::NOT_FOUND,
                ErrorCode::UnknownOpenApiPath,
                "no API operation matches this path",
                GrpcCode::Unimplemented,
            ),
            Self::NoOperation(_) => RejectionKind::new(
                StatusCode::METHOD_NOT_ALLOWED,
                ErrorCode::OpenApiMethodNotAllowed,
                "method not allowed for this path",
                GrpcCode::Unimplemented,
            ),
            Self::Body(fault) => body_fault::kind(fault),
            Self::NotExchanged => RejectionKind::new(
                StatusCode::FORBIDDEN,
                ErrorCode::TokenNotExchanged,
                "cannot exchange token for the service",
                GrpcCode::PermissionDenied,
            ),
            Self::Account(why) => super::account_refusal::kind(*why),
            Self::File(why) => why.kind(),
            Self::Login(why) => why.kind(),
            Self::Queue(why) => queue_refusal::kind(*why),
            Self::ResponseBody => RejectionKind::new(
                StatusCode::BAD_GATEWAY,
                ErrorCode::ResponseNotTransformed,
                "cannot transform response",
                GrpcCode::Internal,
            ),
            Self::Operation(why) => why.kind(),
            Self::Value(why) => why.kind(),
            Self::NoMethods => RejectionKind::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::GrpcMethodsUnknown,
                "gRPC method definitions not loaded yet",
                GrpcCode::Unavailable,
            ),
            Self::Answer(why) => RejectionKind::new(
                StatusCode::BAD_GATEWAY,
                ErrorCode::ResponseNotTranscoded,
                "cannot transcode gRPC response",
                if why.is_too_large() {
                    GrpcCode::ResourceExhausted
                } else {
                    GrpcCode::Internal
                },
            ),
        }
    }
}

/// The kind for a caller without a valid credential.
fn unidentified_kind(rejection: &AuthenticationRejection) -> RejectionKind {
    match &rejection.why {
        None
        | Some(
            CredentialRefusal::Signature(SignatureRefusal::Missing(_))
            | CredentialRefusal::Session(_, SessionFault::Missing),
        ) => RejectionKind::new(
            StatusCode::UNAUTHORIZED,
            ErrorCode::MissingCredentials,
            "missing credentials",
            GrpcCode::Unauthenticated,
        ),
        Some(CredentialRefusal::Signature(
            SignatureRefusal::TooOld(_) | SignatureRefusal::TooNew(_),
        )) => RejectionKind::new(
            StatusCode::UNAUTHORIZED,
            ErrorCode::SignatureOutOfTolerance,
            "signature timestamp out of tolerance",
            GrpcCode::Unauthenticated,
        ),
        Some(CredentialRefusal::Signature(_)) => RejectionKind::new(
            StatusCode::UNAUTHORIZED,
            ErrorCode::InvalidSignature,
            "invalid signature",
            GrpcCode::Unauthenticated,
        ),
        Some(why) if why.has_ended() => RejectionKind::new(
            StatusCode::UNAUTHORIZED,
            ErrorCode::ExpiredOrRevokedCredentials,
            "credentials expired or revoked",
            GrpcCode::Unauthenticated,
        ),
        Some(_) => RejectionKind::new(
            StatusCode::UNAUTHORIZED,
            ErrorCode::InvalidCredentials,
            "invalid credentials",
            GrpcCode::Unauthenticated,
        ),
    }
}

fn forbidden_kind(why: AccessDenial) -> RejectionKind {
    match why {
        AccessDenial::Network => RejectionKind::new(
            StatusCode::FORBIDDEN,
            ErrorCode::KeyAddressDenied,
            "API key not allowed from this IP address",
            GrpcCode::PermissionDenied,
        ),
        AccessDenial::Method => RejectionKind::new(
            StatusCode::FORBIDDEN,
            ErrorCode::KeyMethodDenied,
            "method not allowed for this API key",
            GrpcCode::PermissionDenied,
        ),
        AccessDenial::Scope => RejectionKind::new(
            StatusCode::FORBIDDEN,
            ErrorCode::MissingScope,
            "missing required scope",
            GrpcCode::PermissionDenied,
        ),
        AccessDenial::Role => RejectionKind::new(
            StatusCode::FORBIDDEN,
            ErrorCode::MissingRole,
            "missing required role",
            GrpcCode::PermissionDenied,
        ),
        AccessDenial::Claim => RejectionKind::new(
            StatusCode::FORBIDDEN,
            ErrorCode::MissingClaim,
            "missing required claim",
            GrpcCode::PermissionDenied,
        ),
        AccessDenial::ClaimTooLong => RejectionKind::new(
            StatusCode::FORBIDDEN,
            ErrorCode::TooManyGroups,
            "too many groups for the token",
            GrpcCode::PermissionDenied,
        ),
    }
}

fn call_kind(why: &CallRefusal) -> RejectionKind {
    match why {
        CallRefusal::Path => RejectionKind::new(
            StatusCode::NOT_FOUND,
            ErrorCode::UnknownGrpcPath,
            "no gRPC method matches this path",
            GrpcCode::Unimplemented,
        ),
        CallRefusal::Method(_) => RejectionKind::new(
            StatusCode::METHOD_NOT_ALLOWED,
            ErrorCode::GrpcMethodNotAllowed,
            "method not allowed for this path",
            GrpcCode::Unimplemented,
        ),
        CallRefusal::Content(_) => RejectionKind::new(
            StatusCode::BAD_REQUEST,
            ErrorCode::InvalidGrpcRequest,
            "invalid request for the gRPC method",
            GrpcCode::InvalidArgument,
        ),
        CallRefusal::TooLarge | CallRefusal::TextTooLarge => RejectionKind::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::BodyTooLarge,
            "request body too large",
            GrpcCode::ResourceExhausted,
        ),
        CallRefusal::MediaType(_) | CallRefusal::Coding(_) => RejectionKind::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            ErrorCode::UnsupportedCallType,
            "unsupported content type or encoding for the call",
            GrpcCode::Unimplemented,
        ),
    }
}
