//! The list of errors that shoal itself answers with. Only this module gives them a status.
//!
//! [`ErrorCode`] lists and explains the error codes.

pub(crate) mod account_refusal;
mod body_fault;
pub(super) mod call_error;
pub(super) mod client_form;
pub(super) mod credential_refusal;
mod cut_response;
mod file_refusal;
pub(super) mod kinds;
pub(super) mod limit_fields;
mod login_refusal;
mod of_errors;
mod operation_refusal;
mod path_refusal;
mod queue_refusal;
mod value_refusal;
pub(super) mod version_refusal;

pub(crate) use account_refusal::AccountRefusal;
pub(crate) use client_form::McpRequestId;
pub use credential_refusal::CredentialRefusal;
pub(crate) use cut_response::{ResponseCut, caller_gone_status};
pub(crate) use file_refusal::FileRefusal;
pub(crate) use login_refusal::LoginRefusal;
pub(crate) use operation_refusal::OperationRefusal;
pub(crate) use path_refusal::PathRefusal;
pub(crate) use value_refusal::ValueRefusal;

use self::{limit_fields::RateLimitFields, version_refusal::VersionError};
use actors::credentials::{identity::AccessDenial, session::SessionFault};
use bodies::fault::BodyFault;
use config::{ErrorCode, Importance};
use http::{HeaderName, HeaderValue, Method, StatusCode};
use live::auth::RefusedResponse;
use queues::QueueRefusal;
use std::{borrow::Cow, time::Duration};
use transcoding::{BadAnswer, CallRefusal};

/// The status under which a tunnel's connection is counted if it has reached an endpoint.
pub(crate) const TUNNEL_OPENED: StatusCode = StatusCode::OK;

/// Why shoal refuses a request or cannot complete it. Each reason has one status, one code and one
/// title.
#[derive(Clone, Debug)]
pub enum Rejection {
    /// The head is ambiguous, or contains something that no endpoint should receive.
    BadRequest(&'static str),
    /// A header's name has an underscore, which the listener refuses.
    Underscore(HeaderName),
    /// The target cannot be read, or cannot be rewritten.
    BadTarget(&'static str),
    /// The path cannot be normalised, or is spelled in a way that its route does not allow.
    Path(PathRefusal),
    /// The method is `TRACE`, which is never forwarded.
    Method,
    /// The method is `CONNECT`, which is not supported.
    NotImplemented,
    HeadTooLarge,
    UriTooLong,
    /// The host is not one that the connection's certificate covers.
    Misdirected,
    NoRoute,
    /// The route does not serve the API version that the request asks for.
    Version(Box<VersionError>),
    /// The requested API version is no longer served, because its `sunset` date has passed.
    VersionEnded,
    /// The route's networks do not allow the caller's address.
    NetworkDenied,
    /// The caller has sent no valid credential.
    Unidentified(AuthenticationRejection),
    Login(LoginRefusal),
    /// The credential is valid and does not allow this request.
    Forbidden(AccessDenial),
    /// A valid token does not allow this request; with the value of `WWW-Authenticate` (RFC 6750,
    /// section 3.1).
    TokenForbidden(AccessDenial, HeaderValue),
    /// A condition of `require` is false, or has failed.
    Condition,
    /// An external authorisation service refuses the caller, with this response.
    External(RefusedResponse),
    /// A processor, which is an external service that sees and may change requests, has answered in
    /// the endpoint's place.
    Processor(RefusedResponse),
    /// A processor has not answered in time, or its answer is invalid.
    ProcessorFailed,
    /// A processor has failed on the response, or the response is too large to show to it.
    ResponseUnprocessed,
    /// A lookup that the route needs has failed.
    LookupFailed,
    /// The service of a lookup has answered with this status, which is in its `pass_statuses`.
    LookupStatus(StatusCode),
    /// The external authorisation service does not answer.
    ExternalUnavailable,
    /// The node has had no contact with a region for too long to know whether the credential is
    /// still valid.
    Stale,
    /// The head took longer than the listener's `head_timeout`.
    HeadTooSlow,
    BodyTooLarge,
    BodyTooSlow,
    /// The caller closed its connection while its body was being read.
    CallerGone,
    /// A rate or concurrency limit refuses the request.
    Limited(LimitRejection),
    /// The request has no value for a limit's key, and the limit refuses such requests.
    LimitKey,
    /// There were too many wrong passwords for the user name. The caller has to wait this long
    /// before another password is checked.
    LoginThrottled(Duration),
    /// The caller is banned for this much longer.
    Banned(Duration),
    /// The node is near its memory limit, or its workers are behind. The caller may try again after
    /// this time.
    NodeOverloaded(Duration),
    /// The node has no configuration from its cluster.
    Unconfigured,
    /// The node cannot serve the current version of a configuration document that the route belongs
    /// to or needs.
    Closed,
    /// A rule or a backend of an HTTPRoute or GRPCRoute is invalid.
    InvalidRule,
    /// An Ingress cannot be served as it is written.
    InvalidIngress,
    /// No endpoint could be reached.
    Unreachable,
    /// All connections to the chosen endpoint are busy.
    ConnectionsBusy,
    /// The service has its maximum of requests in flight.
    ServiceFull,
    /// Load shedding refuses the request: the service gets more requests than it can answer in
    /// time, and others are more important or have their turn.
    Overloaded {
        importance: Importance,
        retry_after: Duration,
    },
    /// The maximum number of requests is already waiting for a connection to the service.
    WaitingFull,
    /// The breakers of all endpoints that are left are open.
    BreakersOpen,
    /// The service has no endpoint: its name has no address at the moment.
    NoEndpoint,
    /// The service needs a token that could not be fetched.
    NoCredentials,
    /// The service needs a token that an issuer gives in exchange for the caller's, and the caller
    /// has no token that the issuer accepts.
    NotExchanged,
    /// A route with `account`, at which callers manage their own API keys, refuses the request.
    Account(AccountRefusal),
    /// The endpoint sent no valid response.
    BadGateway,
    /// The head of the endpoint's response is beyond shoal's limits.
    ResponseHeadTooLarge,
    FirstByteTimeout,
    DeadlinePassed,
    /// The request has `Cache-Control: only-if-cached`, and the cache has no response for it.
    NotCached,
    /// The range lies beyond the end of a stored response or a file of this length.
    Range(u64),
    UpgradeNotAllowed,
    /// This node has already forwarded the request by the same route.
    Loop,
    /// The request is not a valid call to the gRPC service at this address.
    Call(CallRefusal),
    /// The service has not described its gRPC methods yet.
    NoMethods,
    /// The endpoint's response to a gRPC call cannot be translated into the caller's protocol.
    Answer(BadAnswer),
    /// The OpenAPI document has no operation for the request. The list has the methods that the
    /// document has for the path.
    NoOperation(Vec<Method>),
    /// The request body names none of the API operations or MCP tools that its route defines.
    Operation(OperationRefusal),
    /// A placeholder of the route, such as a claim in its path, has no usable value.
    Value(Box<ValueRefusal>),
    /// The route validates or transforms requests, and refuses this request's body or parameters.
    Body(Box<BodyFault>),
    /// The route transforms response bodies, and cannot transform that of the endpoint's response.
    ResponseBody,
    /// No file of the route answers the request.
    File(FileRefusal),
    /// The route's queue has not confirmed that it has the request.
    Queue(QueueRefusal),
}

/// The details of a refusal by a rate or concurrency limit that the caller is told.
#[derive(Clone, Debug)]
pub struct LimitRejection {
    /// The name of the limit that has refused the request.
    pub(crate) policy: config::LimitName,
    pub(crate) retry_after: Duration,
    /// The rate limit headers for the response.
    pub(crate) fields: Option<Box<RateLimitFields>>,
    /// Whether the limit counts concurrent requests.
    pub(crate) is_concurrent: bool,
}

/// The details of a failed authentication that the caller is told: the reason, and the challenges.
#[derive(Clone, Debug)]
pub struct AuthenticationRejection {
    /// Why the credential is refused. `None` if the caller has sent no credential.
    pub(crate) why: Option<CredentialRefusal>,
    /// The values of `WWW-Authenticate` (RFC 9110, section 11.6.1).
    pub(crate) challenges: Vec<HeaderValue>,
}

impl Rejection {
    pub fn status(&self) -> StatusCode {
        self.shape().status
    }

    pub fn code(&self) -> ErrorCode {
        self.shape().code
    }

    pub fn title(&self) -> &'static str {
        self.shape().title
    }

    /// Returns the text that tells the caller what to do about the rejection. It discloses nothing
    /// about the services behind the gateway.
    pub fn detail(&self) -> Cow<'static, str> {
        let detail = match self {
            Self::Underscore(name) => {
                let ways = "set `underscores_in_headers` on the listener to \"keep\" to forward \
                            it, or to \"drop\" to remove it";
                return format!("header name `{name}` contains an underscore; {ways}").into();
            }
            Self::BadRequest(what) | Self::BadTarget(what) => what,
            Self::Path(why) => why.detail(),
            Self::Method => "the gateway does not forward requests with this method",
            Self::NotImplemented => "this method is not supported",
            Self::HeadTooLarge => "send fewer or shorter header fields",
            Self::UriTooLong => "send parameters in the body instead",
            Self::Misdirected => "open a new connection for this host",
            Self::NoRoute => "no route matches this request",
            Self::Version(why) => return why.detail(),
            Self::Overloaded { importance, .. } => {
                return format!(
                    "shedding some requests with importance `{}` because of overload; try again \
                     later",
                    importance.as_str()
                )
                .into();
            }
            Self::VersionEnded => "this API version is no longer available",
            Self::NetworkDenied => "requests from your IP address are not allowed",
            Self::Unidentified(AuthenticationRejection { why, .. }) => match why {
                None => "authentication is required; see the WWW-Authenticate header",
                Some(why) => return why.detail(),
            },
            Self::External(_) | Self::Processor(_) | Self::LookupStatus(_) => {
                "the request was rejected"
            }
            Self::Forbidden(why) | Self::TokenForbidden(why, _) => denial_detail(*why),
            Self::Condition => "the request does not meet the route's access conditions",
            Self::HeadTooSlow => "the request headers were not received in time",
            Self::BodyTooLarge => "the request body exceeds the route's size limit (`max_body`)",
            Self::BodyTooSlow => {
                "the request body stalled or was sent below the minimum transfer rate"
            }
            Self::CallerGone => "the body ended before it was complete",
            Self::Limited(limited) if limited.is_concurrent => {
                "try again after one of your in-flight requests completes"
            }
            Self::Limited(_) | Self::NodeOverloaded(_) => {
                "retry after the delay in the Retry-After header"
            }
            Self::LimitKey => {
                "the request is missing a header or other value that the rate limit key requires"
            }
            Self::LoginThrottled(_) => {
                "all login attempts for this username are rejected until Retry-After has elapsed, \
                 even with the correct password"
            }
            Self::Banned(_) => {
                "requests from this caller are blocked until Retry-After has elapsed"
            }
            Self::BadGateway => "the upstream service did not send a valid response",
            Self::ResponseHeadTooLarge => {
                "the upstream service's response headers exceed the gateway's count or size limit"
            }
            Self::ConnectionsBusy
            | Self::ServiceFull
            | Self::WaitingFull
            | Self::BreakersOpen
            | Self::NoEndpoint
            | Self::NoCredentials
            | Self::Unreachable
            | Self::NoMethods
            | Self::ExternalUnavailable
            | Self::ProcessorFailed
            | Self::LookupFailed
            | Self::Stale
            | Self::Unconfigured
            | Self::Closed => "try again later",
            Self::InvalidRule | Self::InvalidIngress => {
                "the route is misconfigured; contact the operator of this service"
            }
            Self::NotCached => "send the request without `only-if-cached`",
            Self::Range(_) => "request a range within the length shown in Content-Range",
            Self::FirstByteTimeout | Self::DeadlinePassed => {
                "the upstream service took too long to respond"
            }
            Self::Loop => {
                "the upstream service points back to the gateway, which would cause a request loop"
            }
            Self::UpgradeNotAllowed => "this route does not accept WebSocket connections",
            Self::Call(CallRefusal::Path) => {
                "the service has no gRPC method that matches this path"
            }
            Self::NoOperation(allowed) if allowed.is_empty() => {
                "the API has no operation that matches this path"
            }
            Self::Body(fault) => return fault.to_string().into(),
            Self::Operation(why) => why.detail(),
            Self::Value(why) => return why.to_string().into(),
            Self::NotExchanged => {
                "this route requires a token that is eligible for token exchange at the issuer"
            }
            Self::Account(why) => account_refusal::detail(*why),
            Self::File(why) => why.detail(),
            Self::Login(why) => why.detail(),
            Self::Queue(why) => queue_refusal::detail(*why),
            Self::ResponseBody | Self::ResponseUnprocessed => {
                "the upstream service processed the request, but the gateway cannot forward its \
                 response"
            }
            Self::Call(CallRefusal::Method(_)) | Self::NoOperation(_) => {
                "use one of the methods listed in the Allow header"
            }
            Self::Call(why) => return why.to_string().into(),
            Self::Answer(why) => why.as_str(),
        };

        detail.into()
    }

    /// Returns how long the caller has to wait before it tries again, for `Retry-After`.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Limited(limited) => Some(limited.retry_after),
            Self::LoginThrottled(wait)
            | Self::Banned(wait)
            | Self::NodeOverloaded(wait)
            | Self::Overloaded {
                retry_after: wait, ..
            } => Some(*wait),
            Self::Queue(_) if self.status().is_server_error() => Some(queue_refusal::RETRY_AFTER),
            _ => None,
        }
    }

    /// If the caller is refused because it has no valid login session, returns the `index` of the
    /// authentication provider, and what is wrong with the session.
    pub(crate) fn ended_session(&self) -> Option<(u32, SessionFault)> {
        match self {
            Self::Unidentified(AuthenticationRejection {
                why: Some(CredentialRefusal::Session(provider, why)),
                ..
            }) => Some((*provider, *why)),
            _ => None,
        }
    }
}

fn denial_detail(why: AccessDenial) -> &'static str {
    match why {
        AccessDenial::Role => "the token is missing a role that this route requires",
        AccessDenial::Claim => "the token is missing a claim that this route requires",
        AccessDenial::ClaimTooLong => {
            "this route requires group claims, but you belong to too many groups to fit in a \
             token; configure the issuer to send only the application's groups"
        }
        AccessDenial::Network => "the API key is not allowed from your IP address",
        AccessDenial::Method => "the API key is not allowed to use this HTTP method",
        AccessDenial::Scope => "the credential is missing a scope that this route requires",
    }
}
