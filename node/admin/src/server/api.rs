//! Decides whether an admin request is allowed, and passes it to its handler.
//!
//! `AdminApi::handle` checks the host name, the `Origin`, the token, the role and the method, in
//! this order.

use super::{
    access::{self, AccessPolicy, Lockout},
    operator_throttle::OperatorThrottle,
    pasted_keys, sign_in,
};
use crate::{
    console::FromSession,
    exchange::{
        error::AdminError,
        operator::Operator,
        reply::AdminResponse,
        request::{AdminBody, AdminRequest, BODY_MAX, is_read},
        state::AdminState,
    },
    handlers::documents,
    node::Node,
    paths::{
        table::{BodyKind, PathChanges, PathScope},
        target::AdminTarget,
    },
};
use bytes::Bytes;
use cluster::lock;
use config::AdminRole;
use http::{HeaderValue, Method, Response, header, request::Parts};
use records::audit::AuditEvent;
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Instant,
};
use telemetry::request_id::X_REQUEST_ID;

/// The admin API. A node keeps one instance for its whole life, because it counts wrong tokens and
/// changes across reloads.
#[derive(Debug)]
pub struct AdminApi {
    pub access: AccessPolicy,
    lockout: Mutex<Lockout>,
    operator_throttle: Mutex<OperatorThrottle>,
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
    pub fn handle(
        &self,
        head: &Parts,
        body: &AdminBody,
        state: &AdminState,
        now: Instant,
        request_id: &str,
    ) -> AdminResponse {
        self.decide(head, body, state, now)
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
        state: &AdminState,
        now: Instant,
    ) -> Result<AdminResponse, AdminError> {
        let node = &state.node;
        let request = |operator| AdminRequest::new(head, body, state, operator, now);

        let target = AdminTarget::from_path(head.uri.path());
        if let Ok(target) = &target
            && target.path.scope == PathScope::Health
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
            && target.path.scope == PathScope::Browser
        {
            return request(Operator::reader()).dispatch(target);
        }

        if let Ok(target) = &target
            && target.path.read_roles == [AdminRole::Metrics]
            && self.access.is_metrics_public
        {
            return request(Operator::reader()).dispatch(target);
        }

        let operator = self.authenticate(head, node, now)?;
        let target = target?;
        target.path.authorize(&operator, &head.method)?;
        let written_query = head.uri.query().unwrap_or_default();
        pasted_keys::reject(&target, written_query, body, &node.records.keys)?;

        let changes = !is_read(&head.method) && target.path.changes != PathChanges::Nothing;
        if changes && let Some(wait) = lock(&self.operator_throttle).take(&operator.name, now) {
            return Err(AdminError::TooFast { wait });
        }

        let who = operator.name.clone();
        let answer = request(operator).dispatch(&target)?;

        // A change of a document is recorded once its result is known.
        if changes && target.path.changes != PathChanges::Documents {
            node.record_audit(audit_event(who, head, &answer.immediate));
        }

        Ok(answer)
    }

    /// The longest body that is read for a request of an operator with a valid token.
    pub fn body_max(head: &Parts) -> usize {
        match AdminTarget::from_path(head.uri.path())
            .ok()
            .and_then(|target| target.path.operation(&head.method))
            .map(|it| it.body_kind)
        {
            Some(BodyKind::Document) => documents::DOCUMENT_BODY_MAX,
            Some(BodyKind::Directory) => documents::DIRECTORY_BODY_MAX,
            Some(BodyKind::Small) | None => BODY_MAX,
        }
    }

    /// Whether an operator with a valid token wants to change replicated records, such as clients
    /// or API keys. Only such requests have to wait for the disk.
    pub(super) fn is_record_change(&self, head: &Parts, node: &Node) -> bool {
        let changes_records = |target: AdminTarget| target.path.changes == PathChanges::Records;
        !is_read(&head.method)
            && AdminTarget::from_path(head.uri.path()).is_ok_and(changes_records)
            && self.is_authenticated(head, node)
    }

    /// Whether the request has the valid token or password of an operator.
    pub(super) fn is_authenticated(&self, head: &Parts, node: &Node) -> bool {
        self.authenticated_operator(head, node)
            .is_ok_and(|operator| !operator.has_no_role())
    }

    /// The operator whose token or password the request has, if it is valid.
    fn authenticated_operator(&self, head: &Parts, node: &Node) -> Result<Operator, AdminError> {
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

        let records = &node.records;
        if let Ok(key) = records.keys.authenticate_operator(given, records.wall()) {
            let allowed = key
                .check_access(from, &head.method)
                .map_err(|_| AdminError::WrongToken);
            return allowed.map(|()| Operator::from_identity(key.identity()));
        }

        self.access.token_operator(given, node)
    }

    /// Like [`Self::authenticated_operator`], but counts a wrong token and returns the error to
    /// send.
    fn authenticate(
        &self,
        head: &Parts,
        node: &Node,
        now: Instant,
    ) -> Result<Operator, AdminError> {
        match self.authenticated_operator(head, node) {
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
        created: response
            .headers()
            .get(header::LOCATION)
            .and_then(|made| made.to_str().ok())
            .map(String::from),
        changed: response.extensions().get().cloned(),
        status: response.status().as_u16(),
    }
}

pub fn with_common_headers(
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

    remove_body_for_head(&head.method, &mut response);
    response
}

/// Removes the body of a response to HEAD, and sets the `Content-Length` that GET would have.
fn remove_body_for_head(method: &Method, response: &mut Response<Bytes>) {
    if method == Method::HEAD {
        let length = std::mem::take(response.body_mut()).len();
        response
            .headers_mut()
            .insert(header::CONTENT_LENGTH, length.into());
    }
}
