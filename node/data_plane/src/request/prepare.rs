//! The second stage: deals with the caller's body, and builds what the route's action needs, such
//! as the request that endpoints receive.

pub(super) mod caller_body;
pub mod uploads;
pub(super) mod upstream_head;

use self::upstream_head::UpstreamHead;
use crate::request::{
    features::queueing,
    send::upload::limited_upload,
    state::{
        admitted::{AdmittedRequest, ForwardTarget, ResolvedAction},
        context::RequestContext,
        head::CheckedRequest,
        prepared::{Outgoing, PreparedAction, PreparedForward, SentRequest},
        upstream_request::{AttemptBody, UpstreamRequest},
    },
    values::transform::wants_raw_query,
};
use actors::credentials::identity::Identity;
use http::{Method, request::Parts, uri::PathAndQuery};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use live::snapshot::LiveRoute;
use outbound::request_body::{ReplayBuffer, UploadBody};
use protocol::{head_checks::Upgrade, incoming_body::IncomingBody, request_target::RawTarget};
use std::sync::Arc;

/// Prepares the action of the request's route. A request that is forwarded takes the headers out of
/// `parts`.
#[inline(always)]
pub(crate) fn action<'a>(
    admitted: &mut AdmittedRequest<'a>,
    parts: &mut Parts,
    body: IncomingBody,
    context: &mut RequestContext,
) -> PreparedAction<'a> {
    let AdmittedRequest {
        live_route: live,
        slots,
        limit_result,
        action,
        ..
    } = admitted;
    context.attempts.slots = slots.confirm(live);
    context.report.remaining = limit_result.remaining();

    match action {
        // A route that has a queue but does not forward serves the status pages of queued requests.
        ResolvedAction::Respond(_) if live.route.enqueue.is_some() => PreparedAction::QueueStatus,
        ResolvedAction::Respond(respond) => PreparedAction::Respond(respond),
        ResolvedAction::Redirect(redirect, location) => {
            PreparedAction::Redirect(redirect.status, location.clone())
        }
        ResolvedAction::Files => PreparedAction::Files,
        ResolvedAction::Account(account) => PreparedAction::Account(account, body),
        ResolvedAction::Forward(_) => forward(admitted, parts, body, context),
    }
}

/// Prepares the upstream request of a request whose action is to forward it.
#[inline(always)]
pub(crate) fn forward<'a>(
    admitted: &mut AdmittedRequest<'a>,
    parts: &mut Parts,
    body: IncomingBody,
    context: &mut RequestContext,
) -> PreparedAction<'a> {
    let AdmittedRequest {
        checked,
        live_route: live,
        identity,
        action: ResolvedAction::Forward(target),
        ..
    } = admitted
    else {
        unreachable!("the action was looked at")
    };

    let to = Outgoing {
        route: live,
        destination: target.to,
        affinity: target.endpoint(live, &parts.headers, || {
            let secret = context.environment().cache.secret.load();
            Some(secret.cookie_writer())
        }),
    };

    // Later steps may need the headers as the caller has sent them, so they are copied before the
    // route edits them.
    let keys = (context.accepted_by, &*context.connection.environment.keys);
    let mut sent = if live.keeps_sent_headers {
        Some(SentRequest::keep(parts, checked, live, keys))
    } else {
        None
    };

    let request = upstream_request(
        parts,
        body,
        target,
        checked,
        live,
        identity.as_ref(),
        context,
    );

    if let Some(sent) = &mut sent {
        sent.take_written(&request.headers, live);
    }

    let sent_headers = SentRequest::headers(sent.as_deref(), &request);
    let is_queued =
        queueing::enqueue_settings(live, sent_headers).is_some() && request.upgrade.is_none();
    let prepared = PreparedForward {
        to,
        request,
        call: None,
        sent,
    };

    if is_queued {
        PreparedAction::Enqueue(prepared)
    } else {
        PreparedAction::Forward(prepared)
    }
}

/// Builds the request that the endpoints of a route receive.
fn upstream_request(
    parts: &mut Parts,
    body: IncomingBody,
    target: &mut ForwardTarget<'_>,
    checked: &CheckedRequest<'_>,
    live: &LiveRoute,
    identity: Option<&Arc<Identity>>,
    context: &mut RequestContext,
) -> UpstreamRequest {
    let upgrade = checked
        .head
        .upgrade
        .and_then(|_| parts.extensions.remove::<OnUpgrade>());

    let head = UpstreamHead {
        checked,
        live,
        target,
        identity: identity.map(|identity| &**identity),
        identity_headers: &context.snapshot.identity_headers,
    };
    head.replace_own(
        parts,
        (context.accepted_by, &context.connection.environment.keys),
        || context.added_headers(checked),
    );

    context
        .report
        .trace_upstream_request(&mut parts.headers, &target.path);
    head.edit(parts, context.request_id(), context.is_h1());

    // A WebSocket handshake keeps its method, even if the route sets another.
    let is_websocket = checked.head.upgrade == Some(Upgrade::WebSocket);
    let method = if is_websocket {
        &parts.method
    } else {
        live.route.request.method_for(&parts.method)
    };

    // A raw query need not be a valid URI, so it is carried beside the path.
    let query = match parts.extensions.get::<RawTarget>() {
        Some(raw_target) if wants_raw_query(&target.to.service, &live.route, checked) => {
            raw_target.query()
        }
        _ => None,
    };

    let body = upload(body, method, live, context);

    // On a route with header edits, the identity is among the headers already.
    let identity = match identity {
        Some(identity) if live.route.request.headers.is_empty() => Some(identity.clone()),
        _ => None,
    };

    UpstreamRequest {
        method: method.clone(),
        is_idempotent: false,
        path: std::mem::replace(&mut target.path, const { PathAndQuery::from_static("/") }),
        raw_path: checked.sent_path.as_ref().and_then(|sent| sent.raw.clone()),
        query,
        headers: std::mem::take(&mut parts.headers),
        identity,
        body,
        upgrade,
    }
}

/// Applies the size and pace limits to a request body. If the method is idempotent, the body is
/// also buffered for retries.
fn upload(
    body: IncomingBody,
    method: &Method,
    live: &LiveRoute,
    context: &mut RequestContext,
) -> AttemptBody {
    if body.is_end_stream() {
        return AttemptBody::Empty;
    }

    let size_max = live.route.max_body.map_or(u64::MAX, |size| size.0);
    let limited = limited_upload(body, size_max, context);

    let is_repeatable = matches!(
        *method,
        Method::PUT | Method::DELETE | Method::OPTIONS | Method::GET | Method::HEAD
    );

    if is_repeatable {
        AttemptBody::Replayable(ReplayBuffer::new(limited))
    } else {
        AttemptBody::Once(Some(UploadBody::Once(limited)))
    }
}
