//! The status, error code, title and gRPC status of each rejection.

use super::{AuthenticationRejection, CredentialRefusal, Rejection, body_fault, queue_refusal};
use crate::protocol::transcoding::CallRefusal;
use actors::credentials::{identity::AccessDenial, session::SessionFault, webhook::SignatureRefusal};
use http::StatusCode;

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

pub(super) struct RejectionKind {
    pub(super) status: StatusCode,
    pub(super) code: &'static str,
    pub(super) title: &'static str,
    pub(super) grpc: u8,
}

pub(super) const fn shape(status: StatusCode, code: &'static str, title: &'static str, grpc: GrpcCode) -> RejectionKind {
    RejectionKind { status, code, title, grpc: grpc as u8 }
}

impl Rejection {
    pub(super) fn shape(&self) -> RejectionKind {
        match self {
            Self::BadRequest(_) | Self::Underscore(_) => shape(StatusCode::BAD_REQUEST, "E4000", "malformed request", GrpcCode::Internal),
            Self::BadTarget(_) | Self::Path(_) => shape(StatusCode::BAD_REQUEST, "E4001", "malformed request target", GrpcCode::Internal),
            Self::Method => shape(StatusCode::METHOD_NOT_ALLOWED, "E4050", "method not allowed", GrpcCode::Unimplemented),
            Self::NotImplemented => shape(StatusCode::NOT_IMPLEMENTED, "E5010", "method not implemented", GrpcCode::Unimplemented),
            Self::HeadTooLarge => {
                shape(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "E4310", "request head too large", GrpcCode::ResourceExhausted)
            }
            Self::UriTooLong => shape(StatusCode::URI_TOO_LONG, "E4140", "request target too long", GrpcCode::ResourceExhausted),
            Self::Misdirected => {
                shape(StatusCode::MISDIRECTED_REQUEST, "E4210", "host not served on this connection", GrpcCode::Unavailable)
            }
            Self::NoRoute => shape(StatusCode::NOT_FOUND, "E4040", "no route", GrpcCode::Unimplemented),
            Self::Version(_) => shape(StatusCode::NOT_FOUND, "E4041", "no such version", GrpcCode::Unimplemented),
            Self::VersionEnded => shape(StatusCode::GONE, "E4100", "the version has ended", GrpcCode::Unimplemented),
            Self::NetworkDenied => shape(StatusCode::FORBIDDEN, "E4030", "address not allowed", GrpcCode::PermissionDenied),
            Self::Unidentified(AuthenticationRejection { why, .. }) => match why {
                None
                | Some(CredentialRefusal::Signature(SignatureRefusal::Missing(_)) | CredentialRefusal::Session(_, SessionFault::Missing)) => {
                    shape(StatusCode::UNAUTHORIZED, "E4010", "no credentials", GrpcCode::Unauthenticated)
                }
                Some(CredentialRefusal::Signature(SignatureRefusal::TooOld(_) | SignatureRefusal::TooNew(_))) => {
                    shape(StatusCode::UNAUTHORIZED, "E4015", "signed at another time", GrpcCode::Unauthenticated)
                }
                Some(CredentialRefusal::Signature(_)) => {
                    shape(StatusCode::UNAUTHORIZED, "E4014", "signature not valid", GrpcCode::Unauthenticated)
                }
                Some(why) if why.has_ended() => {
                    shape(StatusCode::UNAUTHORIZED, "E4012", "credentials not valid any more", GrpcCode::Unauthenticated)
                }
                Some(_) => shape(StatusCode::UNAUTHORIZED, "E4011", "credentials not valid", GrpcCode::Unauthenticated),
            },
            Self::External(response) => {
                shape(response.status(), "E4013", "refused by the service that decides about callers", GrpcCode::Unauthenticated)
            }
            Self::Processor(response) => shape(response.status(), "E4039", "refused by a processor", GrpcCode::PermissionDenied),
            Self::ProcessorFailed => shape(StatusCode::SERVICE_UNAVAILABLE, "E5309", "request cannot be checked", GrpcCode::Unavailable),
            Self::ResponseUnprocessed => shape(StatusCode::BAD_GATEWAY, "E5025", "response cannot be checked", GrpcCode::Internal),
            Self::ExternalUnavailable => {
                shape(StatusCode::SERVICE_UNAVAILABLE, "E5037", "callers cannot be checked", GrpcCode::Unavailable)
            }
            Self::Forbidden(AccessDenial::Network) => {
                shape(StatusCode::FORBIDDEN, "E4032", "key not allowed from this address", GrpcCode::PermissionDenied)
            }
            Self::Forbidden(AccessDenial::Method) => {
                shape(StatusCode::FORBIDDEN, "E4033", "key not allowed to do this", GrpcCode::PermissionDenied)
            }
            Self::Forbidden(AccessDenial::Scope) => {
                shape(StatusCode::FORBIDDEN, "E4034", "key without the scope for this", GrpcCode::PermissionDenied)
            }
            Self::Forbidden(AccessDenial::Role) => {
                shape(StatusCode::FORBIDDEN, "E4035", "token without the role for this", GrpcCode::PermissionDenied)
            }
            Self::Forbidden(AccessDenial::Claim) => {
                shape(StatusCode::FORBIDDEN, "E4036", "token without the claim for this", GrpcCode::PermissionDenied)
            }
            Self::Forbidden(AccessDenial::ClaimTooLong) => {
                shape(StatusCode::FORBIDDEN, "E4037", "token without its list of groups", GrpcCode::PermissionDenied)
            }
            Self::TokenForbidden(why, _) => Self::Forbidden(*why).shape(),
            Self::Condition => shape(StatusCode::FORBIDDEN, "E4038", "request does not meet a condition", GrpcCode::PermissionDenied),
            Self::Stale => shape(StatusCode::SERVICE_UNAVAILABLE, "E5035", "credentials cannot be checked", GrpcCode::Unavailable),
            Self::HeadTooSlow => shape(StatusCode::REQUEST_TIMEOUT, "E4081", "request head too slow", GrpcCode::DeadlineExceeded),
            Self::BodyTooLarge => shape(StatusCode::PAYLOAD_TOO_LARGE, "E4130", "request body too large", GrpcCode::ResourceExhausted),
            Self::BodyTooSlow => shape(StatusCode::REQUEST_TIMEOUT, "E4080", "request body too slow", GrpcCode::DeadlineExceeded),
            Self::CallerGone => shape(StatusCode::BAD_REQUEST, "E4990", "request body ended early", GrpcCode::Cancelled),
            Self::Limited(limited) if limited.is_concurrent => {
                shape(StatusCode::TOO_MANY_REQUESTS, "E4293", "too many requests at once", GrpcCode::ResourceExhausted)
            }
            Self::Limited(_) => shape(StatusCode::TOO_MANY_REQUESTS, "E4290", "limit exceeded", GrpcCode::ResourceExhausted),
            Self::LimitKey => {
                shape(StatusCode::TOO_MANY_REQUESTS, "E4291", "request has no value for the key of its limit", GrpcCode::ResourceExhausted)
            }
            Self::LoginThrottled(_) => {
                shape(StatusCode::TOO_MANY_REQUESTS, "E4292", "too many wrong passwords", GrpcCode::ResourceExhausted)
            }
            Self::Banned(_) => shape(StatusCode::TOO_MANY_REQUESTS, "E4294", "caller is banned", GrpcCode::ResourceExhausted),
            Self::NodeOverloaded(_) => shape(StatusCode::SERVICE_UNAVAILABLE, "E5300", "gateway is overloaded", GrpcCode::Unavailable),
            Self::Unreachable => shape(StatusCode::BAD_GATEWAY, "E5020", "no endpoint reachable", GrpcCode::Unavailable),
            Self::BadGateway => shape(StatusCode::BAD_GATEWAY, "E5021", "endpoint gave no valid answer", GrpcCode::Unavailable),
            Self::ResponseHeadTooLarge => shape(StatusCode::BAD_GATEWAY, "E5026", "response head too large", GrpcCode::ResourceExhausted),
            Self::ConnectionsBusy => {
                shape(StatusCode::SERVICE_UNAVAILABLE, "E5030", "all connections to the service are busy", GrpcCode::Unavailable)
            }
            Self::ServiceFull => {
                shape(StatusCode::SERVICE_UNAVAILABLE, "E5031", "service has as many requests as it may have", GrpcCode::Unavailable)
            }
            Self::Overloaded { .. } => shape(StatusCode::SERVICE_UNAVAILABLE, "E5039", "service is overloaded", GrpcCode::Unavailable),
            Self::WaitingFull => {
                shape(StatusCode::SERVICE_UNAVAILABLE, "E5032", "too many requests wait for the service", GrpcCode::Unavailable)
            }
            Self::BreakersOpen => {
                shape(StatusCode::SERVICE_UNAVAILABLE, "E5033", "service fails and is given time to recover", GrpcCode::Unavailable)
            }
            Self::NoEndpoint => shape(StatusCode::SERVICE_UNAVAILABLE, "E5034", "service has no endpoint", GrpcCode::Unavailable),
            Self::NoCredentials => {
                shape(StatusCode::SERVICE_UNAVAILABLE, "E5036", "gateway has no credentials for the service", GrpcCode::Unavailable)
            }
            Self::FirstByteTimeout => {
                shape(StatusCode::GATEWAY_TIMEOUT, "E5040", "endpoint did not answer in time", GrpcCode::DeadlineExceeded)
            }
            Self::Unconfigured => shape(StatusCode::SERVICE_UNAVAILABLE, "E5301", "gateway has no configuration", GrpcCode::Unavailable),
            Self::Closed => shape(StatusCode::SERVICE_UNAVAILABLE, "E5308", "route is closed at this node", GrpcCode::Unavailable),
            Self::InvalidRule => shape(StatusCode::INTERNAL_SERVER_ERROR, "E5002", "route is not valid", GrpcCode::Unavailable),
            Self::InvalidIngress => shape(StatusCode::SERVICE_UNAVAILABLE, "E5310", "route is not valid", GrpcCode::Unavailable),
            Self::NotCached => shape(StatusCode::GATEWAY_TIMEOUT, "E5043", "response is not in the cache", GrpcCode::Unavailable),
            Self::Range(_) => shape(StatusCode::RANGE_NOT_SATISFIABLE, "E4160", "range is beyond the end", GrpcCode::OutOfRange),
            Self::DeadlinePassed => shape(StatusCode::GATEWAY_TIMEOUT, "E5041", "deadline passed", GrpcCode::DeadlineExceeded),
            Self::Loop => shape(StatusCode::LOOP_DETECTED, "E5080", "request goes in a loop", GrpcCode::Internal),
            Self::UpgradeNotAllowed => {
                shape(StatusCode::FORBIDDEN, "E4031", "upgrade not allowed on this route", GrpcCode::PermissionDenied)
            }
            Self::Call(CallRefusal::Path) => shape(StatusCode::NOT_FOUND, "E4042", "no method has this path", GrpcCode::Unimplemented),
            Self::Call(CallRefusal::Method(_)) => {
                shape(StatusCode::METHOD_NOT_ALLOWED, "E4051", "path has other methods", GrpcCode::Unimplemented)
            }
            Self::Call(CallRefusal::Content(_)) => {
                shape(StatusCode::BAD_REQUEST, "E4002", "request does not fit the method", GrpcCode::InvalidArgument)
            }
            Self::Call(CallRefusal::TooLarge | CallRefusal::TextTooLarge) => {
                shape(StatusCode::PAYLOAD_TOO_LARGE, "E4130", "request body too large", GrpcCode::ResourceExhausted)
            }
            Self::Call(CallRefusal::MediaType(_) | CallRefusal::Coding(_)) => {
                shape(StatusCode::UNSUPPORTED_MEDIA_TYPE, "E4150", "type or coding of the call not supported", GrpcCode::Unimplemented)
            }
            Self::NoOperation(allowed) if allowed.is_empty() => {
                shape(StatusCode::NOT_FOUND, "E4043", "no operation has this path", GrpcCode::Unimplemented)
            }
            Self::NoOperation(_) => shape(StatusCode::METHOD_NOT_ALLOWED, "E4052", "path has other methods", GrpcCode::Unimplemented),
            Self::Body(fault) => body_fault::kind(fault),
            Self::NotExchanged => shape(StatusCode::FORBIDDEN, "E4301", "no token for the service", GrpcCode::PermissionDenied),
            Self::Account(why) => why.kind(),
            Self::File(why) => why.kind(),
            Self::Login(why) => why.kind(),
            Self::Queue(why) => queue_refusal::kind(*why),
            Self::ResponseBody => shape(StatusCode::BAD_GATEWAY, "E5024", "response cannot be changed", GrpcCode::Internal),
            Self::Operation(why) => why.shape(),
            Self::Value(why) => why.kind(),
            Self::NoMethods => {
                shape(StatusCode::SERVICE_UNAVAILABLE, "E5038", "methods of the service not known yet", GrpcCode::Unavailable)
            }
            Self::Answer(why) => shape(
                StatusCode::BAD_GATEWAY,
                "E5023",
                "answer cannot be translated",
                if why.is_too_large() { GrpcCode::ResourceExhausted } else { GrpcCode::Internal },
            ),
        }
    }
}
