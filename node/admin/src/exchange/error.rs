//! The errors of the admin API with their status, code and text.
//!
//! Before the token is checked, an error reveals nothing about the node.

use api::ErrorReply;
use bytes::Bytes;
use config::AdminRole;
use documents::{ChangeError, draft_problems};
use http::{HeaderValue, Method, Response, StatusCode, header};
use membership::cluster_node::KeyringRefusal;
use protocol::problem_document::{self, ProblemDocument, ProblemValue};
use std::time::Duration;

/// The `WWW-Authenticate` value that tells browsers and libraries that they may send a name and a
/// password.
const PASSWORD_CHALLENGE: &str = "Basic realm=\"shoal admin\", charset=\"UTF-8\"";

#[derive(Debug)]
pub enum AdminError {
    /// No `Host`, two different ones, or an invalid one.
    MissingHost,
    /// A `Host` that is not a name of the node.
    UnknownHost,
    Origin,
    MissingToken,
    WrongToken,
    /// The token from an authentication provider has recently expired.
    ExpiredToken {
        seconds_ago: u64,
    },
    TooManyWrongTokens {
        wait: Duration,
    },
    /// The request has a token, but needs a name and a password.
    MissingPassword,
    WrongPassword,
    /// There were too many password attempts, so this password was not checked.
    TooManyPasswords {
        wait: Duration,
    },
    /// The console's one-time sign-in code was already used, has expired, or is unknown.
    WrongCode,
    /// The token is valid, but lacks the admin role that the request needs.
    Role {
        name: String,
        /// The role that is needed. `None` if the operator has no role at all.
        needed: Option<AdminRole>,
    },
    /// Too many changes by one operator.
    TooFast {
        wait: Duration,
    },
    Encoding,
    UnknownPath,
    NoRoute {
        id: String,
    },
    Method {
        allowed: Vec<Method>,
    },
    Parameter {
        detail: String,
    },
    MediaType,
    TooLarge,
    NotJson {
        detail: String,
    },
    /// The body is valid JSON, but not what the operation needs.
    InvalidBody {
        detail: String,
    },
    DrillsDisabled,
    NoActor {
        id: String,
    },
    /// The actor existed and was removed.
    ActorGone {
        id: String,
        /// How and when the actor ended.
        ended: Option<String>,
    },
    /// A drill (an injected fault) was requested for an actor that is not running.
    ActorNotRunning {
        id: String,
        state: &'static str,
        /// The actor's highest ancestor in the supervision tree that is not running either.
        above: Option<StoppedAncestor>,
    },
    NoCluster,
    NoMember {
        name: String,
    },
    /// No member is in this region.
    NoRegion {
        name: String,
    },
    /// A member that did not reply, and how long it has been gone.
    Unreachable {
        member: String,
        why: String,
        gone: Option<Duration>,
    },
    /// Members that are alive cannot be removed.
    MemberAlive {
        names: String,
    },
    NoLimit {
        name: String,
    },
    NoClient {
        name: String,
    },
    /// The name is that of a caller which can have no client record.
    NoClientRecord {
        detail: String,
    },
    NoUser {
        name: String,
    },
    NoApiKey {
        id: String,
    },
    /// A client or key that was revoked.
    Revoked {
        name: String,
    },
    /// Another request had the same `Idempotency-Key`.
    IdempotencyKeyReused,
    /// The object does not match the request's `If-Match`, or exists already.
    PreconditionFailed,
    /// The change was not stored, because the disk failed or a limit is reached.
    NotWritten {
        why: String,
    },
    /// The configuration was read but cannot be served.
    NotReloaded {
        why: String,
    },
    NoService {
        service: String,
    },
    NoEndpoint {
        service: String,
        endpoint: String,
    },
    /// The endpoint was not drained, because no other endpoint of its service is healthy.
    LastEndpoint {
        service: String,
        endpoint: String,
    },
    /// The configuration file drains the endpoint.
    DrainedByFile {
        endpoint: String,
    },
    NoQueue {
        name: String,
    },
    /// No such document, or no such revision of it.
    NoDocument {
        detail: String,
    },
    DocumentTooLarge,
    /// The route, service or limit cannot be changed on its own: it is defined in a file, or in a
    /// document with others.
    Owned {
        detail: String,
    },
    Change(ChangeError),
    Keyring(KeyringRefusal),
}

/// An actor that is not running, so that all actors below it are stopped too.
#[derive(Debug)]
pub struct StoppedAncestor {
    pub id: String,
    pub state: &'static str,
    /// The time until the actor restarts.
    pub(crate) restarts_in: Option<Duration>,
}

impl AdminError {
    pub fn code(&self) -> (StatusCode, &'static str) {
        match self {
            Self::MissingHost => (StatusCode::BAD_REQUEST, "E9001"),
            Self::UnknownHost => (StatusCode::MISDIRECTED_REQUEST, "E9002"),
            Self::Origin => (StatusCode::FORBIDDEN, "E9003"),
            Self::MissingToken => (StatusCode::UNAUTHORIZED, "E9004"),
            Self::WrongToken | Self::ExpiredToken { .. } => (StatusCode::UNAUTHORIZED, "E9005"),
            Self::TooManyWrongTokens { .. } => (StatusCode::TOO_MANY_REQUESTS, "E9006"),
            Self::Role { .. } => (StatusCode::FORBIDDEN, "E9046"),
            Self::TooFast { .. } => (StatusCode::TOO_MANY_REQUESTS, "E9047"),
            Self::Encoding => (StatusCode::BAD_REQUEST, "E9007"),
            Self::UnknownPath => (StatusCode::NOT_FOUND, "E9008"),
            Self::NoRoute { .. } => (StatusCode::NOT_FOUND, "E9009"),
            Self::Method { .. } => (StatusCode::METHOD_NOT_ALLOWED, "E9010"),
            Self::Parameter { .. } => (StatusCode::BAD_REQUEST, "E9011"),
            Self::MediaType => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "E9012"),
            Self::TooLarge | Self::DocumentTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "E9013"),
            Self::NotJson { .. } => (StatusCode::BAD_REQUEST, "E9014"),
            Self::InvalidBody { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "E9015"),
            Self::DrillsDisabled => (StatusCode::FORBIDDEN, "E9016"),
            Self::NoActor { .. } => (StatusCode::NOT_FOUND, "E9017"),
            Self::ActorGone { .. } => (StatusCode::GONE, "E9018"),
            Self::ActorNotRunning { .. } => (StatusCode::CONFLICT, "E9019"),
            Self::NoCluster => (StatusCode::NOT_FOUND, "E9030"),
            Self::NoMember { .. } | Self::NoRegion { .. } => (StatusCode::NOT_FOUND, "E9031"),
            Self::Unreachable { .. } => (StatusCode::GATEWAY_TIMEOUT, "E9032"),
            Self::MemberAlive { .. } => (StatusCode::CONFLICT, "E9033"),
            Self::NoService { .. } => (StatusCode::NOT_FOUND, "E9020"),
            Self::NoEndpoint { .. } => (StatusCode::NOT_FOUND, "E9021"),
            Self::LastEndpoint { .. } => (StatusCode::CONFLICT, "E9022"),
            Self::DrainedByFile { .. } => (StatusCode::CONFLICT, "E9023"),
            Self::NoLimit { .. } => (StatusCode::NOT_FOUND, "E9024"),
            Self::NotReloaded { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "E9048"),
            Self::NoClient { .. } | Self::NoClientRecord { .. } => (StatusCode::NOT_FOUND, "E9040"),
            Self::NoApiKey { .. } => (StatusCode::NOT_FOUND, "E9041"),
            Self::Revoked { .. } => (StatusCode::CONFLICT, "E9042"),
            Self::IdempotencyKeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "E9043"),
            Self::PreconditionFailed | Self::Change(ChangeError::Outdated(_)) => {
                (StatusCode::PRECONDITION_FAILED, "E9044")
            }
            Self::NotWritten { .. } | Self::Change(ChangeError::NotWritten(_)) => {
                (StatusCode::SERVICE_UNAVAILABLE, "E9045")
            }
            Self::NoUser { .. } => (StatusCode::NOT_FOUND, "E9049"),
            Self::MissingPassword | Self::WrongPassword => (StatusCode::UNAUTHORIZED, "E9050"),
            Self::TooManyPasswords { .. } => (StatusCode::TOO_MANY_REQUESTS, "E9051"),
            Self::WrongCode => (StatusCode::UNAUTHORIZED, "E9052"),
            Self::Change(ChangeError::Invalid(_)) => (StatusCode::UNPROCESSABLE_ENTITY, "E9053"),
            Self::Change(ChangeError::LeavesNoRoute) => (StatusCode::UNPROCESSABLE_ENTITY, "E9048"),
            Self::Change(ChangeError::InUse(_)) => (StatusCode::CONFLICT, "E9054"),
            Self::Change(ChangeError::Opens(_)) => (StatusCode::CONFLICT, "E9055"),
            Self::Change(ChangeError::Confined(_)) => (StatusCode::FORBIDDEN, "E9056"),
            Self::Change(ChangeError::Concurrent(_)) => (StatusCode::CONFLICT, "E9057"),
            Self::Change(ChangeError::TakenBack(_) | ChangeError::UnexpectedRefusals(_)) => {
                (StatusCode::CONFLICT, "E9058")
            }
            Self::Change(ChangeError::Members(_)) => (StatusCode::CONFLICT, "E9059"),
            Self::NoDocument { .. } => (StatusCode::NOT_FOUND, "E9060"),
            Self::Owned { .. } => (StatusCode::CONFLICT, "E9061"),
            Self::NoQueue { .. } => (StatusCode::NOT_FOUND, "E9062"),
            Self::Keyring(_) => (StatusCode::CONFLICT, "E9063"),
        }
    }

    fn title(&self) -> &'static str {
        match self {
            Self::MissingHost => "exactly one valid Host header is required",
            Self::UnknownHost => "Host header does not match this node",
            Self::Origin => "cross-origin requests are not allowed",
            Self::MissingToken => "admin token required",
            Self::WrongToken => "invalid token",
            Self::ExpiredToken { .. } => "token expired",
            Self::TooManyWrongTokens { .. } => "too many failed authentication attempts",
            Self::MissingPassword => "username and password required",
            Self::WrongPassword => "invalid username or password",
            Self::TooManyPasswords { .. } => "too many login attempts",
            Self::WrongCode => "sign-in link expired or already used",
            Self::Role { .. } => "the token does not have the required role",
            Self::TooFast { .. } => "too many write requests",
            Self::Encoding => "invalid path encoding",
            Self::UnknownPath => "API path not found",
            Self::NoQueue { .. } => "queue not found",
            Self::NoRoute { .. } => "route not found",
            Self::Method { .. } => "method not allowed",
            Self::Parameter { .. } => "invalid parameter",
            Self::MediaType => "Content-Type must be application/json",
            Self::TooLarge | Self::DocumentTooLarge => "request body too large",
            Self::NotJson { .. } => "request body is not valid JSON",
            Self::InvalidBody { .. } => "invalid request body",
            Self::DrillsDisabled => "fault injection (drills) is disabled on this node",
            Self::NoActor { .. } => "actor not found",
            Self::ActorGone { .. } => "actor was removed",
            Self::ActorNotRunning { .. } => "actor is not running",
            Self::NoCluster => "this node is not part of a cluster",
            Self::NoMember { .. } | Self::NoRegion { .. } => "member not found",
            Self::Unreachable { .. } => "member is unreachable",
            Self::MemberAlive { .. } => "cannot remove members that are still alive",
            Self::NoLimit { .. } => "limit not found",
            Self::NoClient { .. } | Self::NoClientRecord { .. } => "client not found",
            Self::NoUser { .. } => "user not found",
            Self::NoApiKey { .. } => "API key not found",
            Self::Revoked { .. } => "permanently revoked",
            Self::IdempotencyKeyReused => {
                "Idempotency-Key was already used for a different request"
            }
            Self::PreconditionFailed | Self::Change(ChangeError::Outdated(_)) => {
                "resource was modified or already exists"
            }
            Self::NotWritten { .. } | Self::Change(ChangeError::NotWritten(_)) => {
                "nothing was changed"
            }
            Self::NotReloaded { .. } => "configuration was not reloaded",
            Self::NoService { .. } => "service not found",
            Self::NoEndpoint { .. } => "endpoint not found",
            Self::LastEndpoint { .. } => "cannot drain the last healthy endpoint",
            Self::DrainedByFile { .. } => "endpoint is drained in the configuration",
            Self::Change(ChangeError::Invalid(_)) => "the draft configuration has errors",
            Self::Change(ChangeError::LeavesNoRoute) => "the rollback would remove all routes",
            Self::Change(ChangeError::InUse(_)) => {
                "the change removes something that other configuration documents depend on"
            }
            Self::Change(ChangeError::Opens(_)) => "the change would expose a protected route",
            Self::Change(ChangeError::Confined(_)) => {
                "the token is not allowed to change this part of the configuration"
            }
            Self::Change(ChangeError::Concurrent(_)) => "the document was modified concurrently",
            Self::Change(ChangeError::TakenBack(_) | ChangeError::UnexpectedRefusals(_)) => {
                "the change failed its canary trial and was rolled back"
            }
            Self::Change(ChangeError::Members(_)) => "some members cannot apply the change",
            Self::NoDocument { .. } => "document or revision not found",
            Self::Keyring(_) => "keyring operation cannot proceed",
            Self::Owned { .. } => "resource is managed by another document or a file",
        }
    }

    fn detail(&self) -> Option<String> {
        match self {
            Self::UnknownHost => Some(
                "use the node's IP address, `localhost`, or a name from its certificate".into(),
            ),
            Self::MissingToken => Some(
                "send `Authorization: Bearer TOKEN` with the token printed at startup or set in \
                 [admin]"
                    .into(),
            ),
            Self::ExpiredToken { seconds_ago } => Some(format!(
                "the token expired {seconds_ago} s ago; request a new one from its issuer"
            )),
            Self::Role {
                name,
                needed: Some(needed),
            } => Some(format!(
                "this operation requires the `{needed}` role, which `{name}` does not have"
            )),
            Self::Role { name, needed: None } => Some(format!(
                "`{name}` has no admin role; grant one to a user with `shoal users change \
                 --admin-role`"
            )),
            Self::TooFast { .. } => Some(
                "rate limit for changes exceeded, so nothing was changed; retry after the \
                 delay in `Retry-After`"
                    .into(),
            ),
            Self::Encoding => Some(
                "`%` must be followed by two hexadecimal digits, and the decoded path must be \
                 valid UTF-8"
                    .into(),
            ),
            Self::NoQueue { name } => Some(format!(
                "queue `{name}` not found on any member; run `shoal queues` to list queues"
            )),
            Self::NoRoute { id } => {
                Some(format!("unknown route `{id}`; /v1/routes lists all routes"))
            }
            Self::Parameter { detail }
            | Self::NotJson { detail }
            | Self::InvalidBody { detail } => Some(detail.clone()),
            Self::DrillsDisabled => {
                Some("set `[drills] allow = true` in the node's configuration and reload".into())
            }
            Self::NoActor { id } => {
                Some(format!("unknown actor `{id}`; /v1/actors lists all actors"))
            }
            Self::ActorGone { id, ended } => {
                let ended = ended
                    .as_ref()
                    .map(|ended| format!("; last exit: {ended}"))
                    .unwrap_or_default();
                Some(format!(
                    "actor `{id}` is no longer in the configuration{ended}"
                ))
            }
            Self::NoCluster => Some(
                "clustering is not configured; add `[cluster]` to the node's configuration and \
                 restart it"
                    .into(),
            ),
            Self::NoMember { name } => Some(format!(
                "unknown member `{name}`; /v1/members lists all members"
            )),
            Self::NoRegion { name } => Some(format!(
                "no members found in region `{name}`; /v1/members lists all members"
            )),
            Self::Unreachable { member, why, gone } => {
                let gone = gone
                    .map(|gone| format!("; last seen {} s ago", gone.as_secs()))
                    .unwrap_or_default();
                Some(format!("member `{member}` did not respond: {why}{gone}"))
            }
            Self::MemberAlive { names } => Some(format!(
                "cannot remove live members ({names}); to stop a member, run `shoal leave --admin \
                 ADDR` with its admin address"
            )),
            Self::ActorNotRunning {
                id,
                state,
                above: None,
            } => Some(format!(
                "actor `{id}` is {state}; wait until it is running again"
            )),
            Self::ActorNotRunning {
                id,
                state,
                above:
                    Some(StoppedAncestor {
                        id: reason,
                        state: theirs,
                        restarts_in: again,
                    }),
            } => {
                let again = again
                    .map(|again| format!(" and will restart in {} s", again.as_secs() + 1))
                    .unwrap_or_default();
                Some(format!(
                    "actor `{id}` is {state} because its supervisor `{reason}` is \
                     {theirs}{again}; wait until the supervisor is running again"
                ))
            }
            Self::NoLimit { name } => Some(format!(
                "limit `{name}` not found on any route; use a full name from `shoal limits` or \
                 /v1/limits"
            )),
            Self::NoClient { name } => Some(format!(
                "unknown client `{name}`; /v1/clients lists all clients"
            )),
            Self::NoClientRecord { detail } => Some(detail.clone()),
            Self::NoUser { name } => {
                Some(format!("unknown user `{name}`; /v1/users lists all users"))
            }
            Self::WrongCode => Some("run `shoal console` to get a new link".into()),
            Self::TooManyPasswords { .. } => {
                Some("the password was not checked; retry after the delay in `Retry-After`".into())
            }
            Self::NoApiKey { id } => Some(format!(
                "unknown API key id `{id}`; /v1/apikeys lists all keys"
            )),
            Self::Revoked { name } => Some(format!(
                "`{name}` was revoked and cannot be reused; create a new one"
            )),
            Self::IdempotencyKeyReused => {
                Some("use a new `Idempotency-Key` for each distinct request".into())
            }
            Self::PreconditionFailed => {
                Some("precondition failed; fetch the current version and retry the change".into())
            }
            Self::NotWritten { why } | Self::NotReloaded { why } => Some(why.clone()),
            Self::NoService { service } => Some(format!(
                "unknown service `{service}`; /v1/upstreams lists all services"
            )),
            Self::NoEndpoint { service, endpoint } => Some(format!(
                "service `{service}` has no endpoint `{endpoint}`; /v1/upstreams lists all \
                 endpoints by address"
            )),
            Self::LastEndpoint { service, endpoint } => Some(format!(
                "draining `{endpoint}` would send requests for `{service}` to unhealthy \
                 endpoints, or to `{endpoint}` itself if all other endpoints are draining; \
                 wait until another endpoint is healthy, or use `force`"
            )),
            Self::DrainedByFile { endpoint } => Some(format!(
                "endpoint `{endpoint}` has `drain = true` in the configuration file; remove that \
                 setting and reload"
            )),
            Self::NoDocument { detail } | Self::Owned { detail } => Some(detail.clone()),
            Self::Keyring(refusal) => Some(refusal.to_string()),
            Self::Change(error) => Some(error.to_string()),
            Self::DocumentTooLarge => Some(format!(
                "document exceeds the maximum total file size of {} MiB; split it into several \
                 documents",
                config::DOCUMENT_MAX >> 20
            )),
            Self::TooLarge => Some(format!(
                "the maximum body size is {} bytes",
                super::request::BODY_MAX
            )),
            Self::MissingHost
            | Self::Origin
            | Self::WrongToken
            | Self::MissingPassword
            | Self::WrongPassword
            | Self::TooManyWrongTokens { .. }
            | Self::UnknownPath
            | Self::Method { .. }
            | Self::MediaType => None,
        }
    }

    pub fn response(&self, request_id: &str) -> Response<Bytes> {
        let (status, code) = self.code();
        let kind = format!("/errors/{code}");
        let detail = self.detail();
        let seconds = match self {
            Self::TooManyWrongTokens { wait }
            | Self::TooManyPasswords { wait }
            | Self::TooFast { wait } => Some(wait.as_secs() + u64::from(wait.subsec_nanos() > 0)),
            _ => None,
        };

        let extra = seconds.map(|seconds| ("retry_after_s", ProblemValue::Number(seconds)));
        let problem = ProblemDocument {
            status,
            code,
            kind: &kind,
            title: self.title(),
            detail: detail.as_deref(),
            request_id,
            trace_id: None,
            extra: extra.as_slice(),
        };
        let mut response = Response::new(problem.to_json());
        if let Self::Change(ChangeError::Invalid(problems) | ChangeError::InUse(problems)) = self {
            let document: ErrorReply =
                serde_json::from_slice(response.body()).expect("a problem document is JSON");
            *response.body_mut() = super::json::json_body(&ErrorReply {
                problems: draft_problems(problems),
                ..document
            });
        }

        if let Self::Change(
            error @ (ChangeError::TakenBack(_) | ChangeError::UnexpectedRefusals(_)),
        ) = self
        {
            let document: ErrorReply =
                serde_json::from_slice(response.body()).expect("a problem document is JSON");
            let unexpected_refusals = Some(matches!(error, ChangeError::UnexpectedRefusals(_)));
            *response.body_mut() = super::json::json_body(&ErrorReply {
                unexpected_refusals,
                ..document
            });
        }

        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static(problem_document::CONTENT_TYPE),
        );

        match self {
            Self::MissingToken => {
                headers.insert(
                    header::WWW_AUTHENTICATE,
                    HeaderValue::from_static("Bearer realm=\"shoal admin\""),
                );
                headers.append(
                    header::WWW_AUTHENTICATE,
                    HeaderValue::from_static(PASSWORD_CHALLENGE),
                );
            }
            Self::MissingPassword | Self::WrongPassword => {
                headers.insert(
                    header::WWW_AUTHENTICATE,
                    HeaderValue::from_static(PASSWORD_CHALLENGE),
                );
            }
            Self::WrongToken | Self::ExpiredToken { .. } | Self::WrongCode => {
                let challenge = HeaderValue::from_static(
                    "Bearer realm=\"shoal admin\", error=\"invalid_token\"",
                );
                headers.insert(header::WWW_AUTHENTICATE, challenge);
            }
            Self::Method { allowed } => {
                let allowed: Vec<_> = allowed.iter().map(Method::as_str).collect();
                headers.insert(
                    header::ALLOW,
                    HeaderValue::from_str(&allowed.join(", ")).expect("methods are tokens"),
                );
            }
            _ => {}
        }

        if let Some(seconds) = seconds {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }

        response
    }
}
