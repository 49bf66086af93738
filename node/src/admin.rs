//! The admin API: its paths, which the code calls pages, and their access control.
//!
//! `AdminApi::handle` checks the host name, the `Origin`, the token, the role and the method, in
//! this order, and then calls the handler of the page; `server` does the I/O. All pages are
//! declared in `path_table`, and the types of their requests and replies in `api`.
//!
//! A handler starts on a thread that may block. If it has to wait for an actor, another member or
//! the disk, it continues as a future (see `reply`).

mod access;
mod actors;
mod auth;
mod backend;
mod bans;
mod cache;
mod certificates;
mod clients;
mod connections;
mod console;
mod documents;
mod drains;
mod error;
mod etag;
mod events;
pub mod explain;
mod failures;
#[doc(hidden)]
pub mod fuzzing;
mod health;
pub(crate) mod impact;
mod keyring;
mod limits;
mod lists;
mod logouts;
pub(crate) mod members;
mod mirrors;
pub(crate) mod node_metrics;
mod objects;
mod openapi;
mod operator_throttle;
mod operator_tokens;
mod overload;
mod overview;
mod pages;
mod pasted_keys;
mod path_match;
mod path_table;
pub(crate) mod problems;
mod query;
mod queues;
mod reply;
pub(crate) mod request_story;
mod requests;
mod roles;
pub(crate) mod server;
mod sign_in;
mod tokens;
mod traffic;
mod upstreams;
mod usage;
mod versions;
pub(crate) mod watch;

pub use access::{AccessPolicy, AdminHosts};
pub(crate) use backend::NodeBackend;
pub use console::{Console, DemoControl};
pub use lists::ListPart;
pub use openapi::document as openapi_document;
pub use query::ListFilter;

use self::{
    access::Lockout,
    console::FromSession,
    error::AdminError,
    etag::EntityTag,
    explain::{ExplainRequest, Explanation},
    operator_throttle::OperatorThrottle,
    path_match::AdminTarget,
    path_table::{PathChanges, PathScope},
    query::AdminQuery,
    reply::{AdminResponse, AdminResult, Reply},
    roles::Operator,
};
use crate::{documents::Documents, node::Node};
use ::{
    actors::{
        credentials::{identity::Identity, token_verifier::TokenRefusal},
        runtime::inspect::{ActorPath, ActorStatus, TreeEntry},
        service::{DrainCommand, DrainError, DrainResult},
    },
    cluster::replica::Record,
};
use api::{
    configuration::{ConfigDescription, RouteDescription, ServiceSummary},
    upstreams::UpstreamReport,
};
use bytes::Bytes;
use cluster::lock;
use config::{AdminRole, ProviderName};
use data_plane::{
    live::bans::Bans,
    membership::member_api::ClusterBackend,
    records::{ReplicatedRecords, audit::AuditEvent},
    telemetry::{metrics, request_id::X_REQUEST_ID},
};
use http::{HeaderValue, Method, Response, header, request::Parts};
use serde_json::Value;
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// The largest request body of the admin API, in bytes.
pub const BODY_MAX: usize = 64 * 1024;

/// What the admin API needs from its node. [`health`](AdminBackend::health) has to return at once,
/// even if the other methods are slow.
pub(crate) trait AdminBackend: Send + Sync {
    /// Returns the running node. `None` in tests, which script the other methods.
    fn node(&self) -> Option<&Arc<Node>> {
        None
    }

    fn overview(&self) -> Option<&overview::Overview> {
        None
    }

    fn health(&self) -> NodeHealth;

    /// All metrics in the text format of Prometheus.
    fn metrics(&self) -> String;

    /// One route with its match, service, policies and place in the configuration.
    fn route(&self, id: &str) -> Option<Value>;

    /// At most `count` routes, starting after the id `after`.
    fn routes(
        &self,
        filter: &ListFilter,
        after: Option<&str>,
        count: usize,
    ) -> ListPart<RouteDescription>;

    /// Returns at most `count` services after the id `after`, each with the number of its
    /// endpoints.
    fn services(
        &self,
        _filter: &ListFilter,
        _after: Option<&str>,
        _count: usize,
    ) -> ListPart<ServiceSummary> {
        ListPart::default()
    }

    /// One service with its endpoints and the health of each.
    fn upstream(&self, _service: &str) -> Option<UpstreamReport> {
        None
    }

    /// The configuration in effect, without secrets.
    fn config(&self) -> ConfigDescription;

    /// All services with their endpoints and the health of each.
    fn upstreams(&self) -> Vec<UpstreamReport>;

    /// Drains an endpoint or ends its drain. `None` if there is no such service.
    fn drain(
        &self,
        service: &str,
        endpoint: &str,
        wish: DrainCommand,
    ) -> Option<Result<DrainResult, DrainError>>;

    /// The records that all nodes hold: clients, API keys, tokens and the audit log.
    fn records(&self) -> &ReplicatedRecords;

    /// Verifies a token with a provider, without waiting for its keys. `None` if no provider for
    /// tokens has this name.
    fn verify_token(
        &self,
        provider: &ProviderName,
        token: &[u8],
    ) -> Option<Result<Arc<Identity>, TokenRefusal>>;

    /// Sends changed replicated records, such as clients and API keys, to the other nodes.
    fn replicate(&self, changed: &[Record]);

    fn record_audit(&self, event: AuditEvent);

    /// Explains how the node would handle a request, without sending it. `Err` says what is wrong
    /// with `question`.
    fn explain(&self, question: &ExplainRequest) -> Result<Explanation, String>;

    /// All actors, each parent before its children.
    fn actors(&self) -> Vec<ActorStatus>;

    fn actor(&self, id: &ActorPath) -> Option<TreeEntry>;

    /// Whether `[drills] allow` is set.
    fn drills_allowed(&self) -> bool;

    /// Logs a drill: a fault that an operator has injected into an actor on purpose.
    fn log_drill(&self, id: &ActorPath, what: &str);

    /// Returns the node's cluster. `None` if the node is in no cluster.
    fn cluster(&self) -> Option<&dyn ClusterBackend>;

    /// Returns the configuration documents that are stored in the cluster. `None` where there is no
    /// node.
    fn documents(&self) -> Option<&Arc<Documents>> {
        Some(&self.node()?.documents)
    }

    /// Returns the configuration that the node serves.
    fn gateway(&self) -> Option<Arc<config::GatewayConfig>> {
        Some(self.node()?.snapshot.load().gateway.clone())
    }

    /// Returns the banned callers. `None` where there is no node.
    fn bans(&self) -> Option<&Bans> {
        Some(&self.node()?.requests.bans)
    }

    /// Returns the web console with its sessions.
    fn console(&self) -> &Console;

    /// Makes the node shut down. With `wait`, it first stays up until load balancers have noticed.
    /// Returns the node's name and the longest time that its drain will take.
    fn leave(&self, wait: bool) -> (String, Duration);
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeHealth {
    /// The node has finished its start.
    pub started: bool,
    /// The result of the liveness check: true if the process works, false if it should be
    /// restarted.
    pub live: bool,
    /// The node should get requests from load balancers.
    pub ready: bool,
    /// What is wrong, one phrase each. Shown only with the admin token.
    pub failing: Vec<String>,
}

/// The body of a request, read up to [`BODY_MAX`].
#[derive(Clone, Debug)]
pub enum AdminBody {
    Whole(Bytes),
    /// Longer than [`BODY_MAX`]; the rest was not read.
    TooLarge,
}

/// The admin API. A node keeps one instance for its whole life, because it counts wrong tokens and
/// changes across reloads.
#[derive(Debug)]
pub struct AdminApi {
    access: AccessPolicy,
    lockout: Mutex<Lockout>,
    operator_throttle: Mutex<OperatorThrottle>,
}

/// A request with everything that its response depends on.
struct AdminRequest<'a> {
    head: &'a Parts,
    body: &'a AdminBody,
    backend: &'a dyn AdminBackend,
    query: AdminQuery<'a>,
    operator: Operator,
    now: Instant,
}

impl AdminApi {
    pub fn new(access: AccessPolicy) -> Self {
        Self {
            access,
            lockout: Mutex::default(),
            operator_throttle: Mutex::default(),
        }
    }

    /// Answers an admin request. May take milliseconds, so it must not run on a thread that serves
    /// requests.
    fn handle(
        &self,
        head: &Parts,
        body: &AdminBody,
        backend: &dyn AdminBackend,
        now: Instant,
        request_id: &str,
    ) -> AdminResponse {
        self.decide(head, body, backend, now)
            .unwrap_or_else(|refusal| {
                let mut response = refusal.response(request_id);

                // The page asks for the password itself. By this header, the browser would do it,
                // too.
                if head
                    .headers
                    .get("sec-fetch-dest")
                    .is_some_and(|asked_for| asked_for == "empty")
                {
                    response.headers_mut().remove(header::WWW_AUTHENTICATE);
                }

                response.into()
            })
    }

    fn decide(
        &self,
        head: &Parts,
        body: &AdminBody,
        backend: &dyn AdminBackend,
        now: Instant,
    ) -> Result<AdminResponse, AdminError> {
        let query = AdminQuery::of(&head.uri);
        let request = |operator| AdminRequest {
            head,
            body,
            backend,
            query,
            operator,
            now,
        };

        let target = AdminTarget::of(head.uri.path());
        if let Ok(target) = &target
            && target.page.scope == PathScope::Health
        {
            // A wrong token counts as none here, and not against the lockout.
            let operator = if self.access.has_main_token(&head.headers) {
                Operator::root()
            } else {
                Operator::reader()
            };
            return request(operator).dispatch(target);
        }

        self.access.check_host(head)?;
        self.access.check_origin(head)?;

        // Browsers send `Origin` with every change. A session proves nothing without it, because
        // other pages can make the browser send one.
        if head.extensions.get::<FromSession>().is_some()
            && !is_read(&head.method)
            && !head.headers.contains_key(header::ORIGIN)
        {
            return Err(AdminError::Origin);
        }

        if let Ok(target) = &target
            && target.page.scope == PathScope::Browser
        {
            return request(Operator::reader()).dispatch(target);
        }

        if let Ok(target) = &target
            && target.page.read_roles == [AdminRole::Metrics]
            && self.access.is_metrics_public
        {
            return request(Operator::reader()).dispatch(target);
        }

        let operator = self.authenticate(head, backend, now)?;
        let target = target?;
        operator.authorize(target.page, &head.method)?;
        let written_query = head.uri.query().unwrap_or_default();
        pasted_keys::reject(&target, written_query, body, &backend.records().keys)?;

        let changes = !is_read(&head.method) && target.page.changes != PathChanges::Nothing;
        if changes && let Some(wait) = lock(&self.operator_throttle).take(&operator.name, now) {
            return Err(AdminError::TooFast { wait });
        }

        let who = operator.name.clone();
        let answer = request(operator).dispatch(&target)?;

        // A change of a document is recorded once its result is known.
        if changes && target.page.changes != PathChanges::Documents {
            backend.record_audit(audit_event(who, head, &answer.first));
        }

        Ok(answer)
    }

    /// The longest body that is read for a request of an operator with a valid token.
    pub fn body_max(head: &Parts) -> usize {
        match AdminTarget::of(head.uri.path())
            .ok()
            .and_then(|target| target.page.operation(&head.method))
            .map(|it| it.body_kind)
        {
            Some(path_table::BodyKind::Document) => documents::DOCUMENT_BODY_MAX,
            Some(path_table::BodyKind::Directory) => documents::DIRECTORY_BODY_MAX,
            Some(path_table::BodyKind::Small) | None => BODY_MAX,
        }
    }

    /// Whether an operator with a valid token wants to change replicated records, such as clients
    /// or API keys. Only such requests have to wait for the disk.
    fn is_record_change(&self, head: &Parts, backend: &dyn AdminBackend) -> bool {
        let changes_records = |target: AdminTarget| target.page.changes == PathChanges::Records;
        !is_read(&head.method)
            && AdminTarget::of(head.uri.path()).is_ok_and(changes_records)
            && self.is_authenticated(head, backend)
    }

    /// Whether the request has the valid token or password of an operator.
    fn is_authenticated(&self, head: &Parts, backend: &dyn AdminBackend) -> bool {
        self.authenticated_operator(head, backend)
            .is_ok_and(|operator| !operator.has_no_role())
    }

    /// The operator whose token or password the request has, if it is valid.
    fn authenticated_operator(
        &self,
        head: &Parts,
        backend: &dyn AdminBackend,
    ) -> Result<Operator, AdminError> {
        let headers = &head.headers;
        if let Some(signed_in) = sign_in::operator(head) {
            return signed_in;
        }

        if self.access.has_main_token(headers) {
            return Ok(Operator::root());
        }
        if let Some(token) = self.access.named_token(headers) {
            return Ok(Operator::from_file_token(token));
        }

        let given = access::bearer_token(headers).ok_or(AdminError::WrongToken)?;
        let from = head
            .extensions
            .get::<SocketAddr>()
            .map_or(Ipv4Addr::UNSPECIFIED.into(), SocketAddr::ip);

        let records = backend.records();
        if let Ok(key) = records.keys.authenticate_operator(given, records.wall()) {
            let allowed = key
                .check_access(from, &head.method)
                .map_err(|_| AdminError::WrongToken);
            return allowed.map(|()| Operator::from_identity(key.identity()));
        }

        self.access.token_operator(given, backend)
    }

    /// Like [`Self::authenticated_operator`], but counts a wrong token and returns the error to
    /// send.
    fn authenticate(
        &self,
        head: &Parts,
        backend: &dyn AdminBackend,
        now: Instant,
    ) -> Result<Operator, AdminError> {
        match self.authenticated_operator(head, backend) {
            Err(AdminError::WrongToken) => {}
            // Nobody guesses a token that an issuer has signed, and wrong passwords are counted by
            // name.
            decided => return decided,
        }

        if !head.headers.contains_key(header::AUTHORIZATION) {
            return Err(AdminError::MissingToken);
        }

        // A panic cannot leave a list of instants in a broken state, so a poisoned lock is usable.
        let mut lockout = lock(&self.lockout);
        match lockout.record_failure(now) {
            None => Err(AdminError::WrongToken),
            Some(wait) => Err(AdminError::TooManyWrongTokens { wait }),
        }
    }
}

impl<'a> AdminRequest<'a> {
    fn node(&self) -> Result<&'a Arc<Node>, AdminError> {
        self.backend.node().ok_or(AdminError::UnknownPath)
    }

    fn dispatch(self, target: &AdminTarget) -> Result<AdminResponse, AdminError> {
        let operation = target.page.operation(&self.head.method);
        let operation = operation.ok_or_else(|| AdminError::Method {
            allowed: target.page.allowed_methods(),
        })?;
        (operation.handler)(self, &target.values)
    }
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Builds the audit log entry for an admin request. It has the method and the path, but neither
/// body, since these may hold secrets.
fn audit_event(who: Arc<str>, head: &Parts, response: &Response<Bytes>) -> AuditEvent {
    AuditEvent {
        who,
        from: head
            .extensions
            .get::<SocketAddr>()
            .map(|from| from.ip().to_string()),
        what: format!("{} {}", head.method, head.uri.path()),
        made: response
            .headers()
            .get(header::LOCATION)
            .and_then(|made| made.to_str().ok())
            .map(String::from),
        changed: response.extensions().get().cloned(),
        status: response.status().as_u16(),
    }
}

fn with_common_headers(
    mut response: Response<Bytes>,
    head: &Parts,
    request_id: &str,
) -> Response<Bytes> {
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );

    if let Ok(request_id) = HeaderValue::from_str(request_id) {
        headers.insert(&X_REQUEST_ID, request_id);
    }

    keep_head(&head.method, &mut response);
    response
}

/// Removes the body of a response to HEAD, and sets the `Content-Length` that GET would have.
fn keep_head(method: &Method, response: &mut Response<Bytes>) {
    if method == Method::HEAD {
        let length = std::mem::take(response.body_mut()).len();
        response
            .headers_mut()
            .insert(header::CONTENT_LENGTH, length.into());
    }
}

#[cfg(test)]
mod tests;
