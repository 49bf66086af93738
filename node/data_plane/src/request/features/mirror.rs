//! Copies a request for its route's mirror services. The caller is never delayed: a separate task,
//! in `exchange`, sends the copies.
//!
//! The copies are sent after the route's own service has responded. So nothing is mirrored if that
//! service does not respond, and if both services read the same clock, the mirror never sees an
//! earlier time. A request that goes on to a fallback is not mirrored: the fallback may be the
//! mirror, and its response is not the one to compare with.

mod answer_copy;
mod exchange;

use self::{
    answer_copy::AnswerCopy,
    exchange::{CopiedRequest, Recipient, SentTarget},
};
use super::queueing;
use crate::request::{
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        context::RequestContext,
        prepared::{PreparedAction, PreparedForward},
        response_body::ResponseBody,
        upstream_request::UpstreamRequest,
    },
    values::transform::{self, own_via},
};
use api::mirror_report::CopyResult;
use bodies::{
    comparison::BODY_MAX,
    copy::{BodyCopy, Copied},
    memory::MemoryBudget,
};
use bytes::Bytes;
use cache::outcome::CacheResult;
use config::Way;
use http::{HeaderMap, Response, header, request::Parts};
use live::snapshot::{LiveMirror, LiveMirrors};
use protocol::request_target::{self, PathReadings, RawTarget};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The bytes that a mirrored request counts in addition to its head and body: its task, and the
/// buffers of its connection.
const COPY_OVERHEAD: usize = 48 << 10;

/// The copies of one request for its mirrors. They are held back until the route's own service has
/// answered.
pub(crate) struct Copies {
    /// The mirrors that were chosen for the request and do not get it, each with the reason.
    skipped: Vec<(Arc<LiveMirror>, CopyResult)>,
    recipients: Vec<Recipient>,
    /// `None` if no mirror service gets a copy.
    request: Option<PendingCopy>,
}

/// The copy of a request whose body may still be arriving.
struct PendingCopy {
    request: CopiedRequest,
    /// `None` if the request has no body.
    body: Option<oneshot::Receiver<Copied>>,
}

/// Chooses the mirrors that get the request, and copies it before it is forwarded.
#[inline(always)]
pub(crate) fn copy(
    action: &mut PreparedAction<'_>,
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &RequestContext,
) -> Option<Box<Copies>> {
    let mirrors = admitted.live_route.mirrors.as_ref()?;
    if let PreparedAction::Forward(forward) = action {
        Copies::new(mirrors, forward, admitted, parts, context)
    } else {
        None
    }
}

/// Sends the copies, now that the route's own service has given `response`.
#[inline(always)]
pub(crate) fn send(
    copies: Option<Box<Copies>>,
    response: &mut Response<ResponseBody>,
    context: &mut RequestContext,
) {
    if let Some(copies) = copies {
        copies.send(response, context);
    }
}

/// Whether the cache answers the request, so that neither the route's service nor a mirror gets it.
fn is_answered_by_cache(result: CacheResult) -> bool {
    !matches!(result, CacheResult::Miss | CacheResult::Bypass)
}

/// For `explain`: why no mirror of its route gets a request. `cache` is what the cache would do.
pub fn why_not_copied(
    admitted: &AdmittedRequest<'_>,
    sent: &HeaderMap,
    cache: Option<CacheResult>,
) -> Option<&'static str> {
    if admitted.checked.head.upgrade.is_some() {
        Some("upgrade requests are never mirrored")
    } else if admitted.live_route.is_fallback {
        Some("the request is sent to a fallback")
    } else if !matches!(admitted.action, ResolvedAction::Forward(_)) {
        Some("the request is not forwarded to a service")
    } else if queueing::enqueue_settings(admitted.live_route, sent).is_some() {
        Some("the request is stored in a queue")
    } else if cache.is_some_and(is_answered_by_cache) {
        Some("the request is served from the cache")
    } else {
        None
    }
}

impl Copies {
    #[inline(never)]
    fn new(
        mirrors: &LiveMirrors,
        forward: &mut PreparedForward<'_>,
        admitted: &AdmittedRequest<'_>,
        parts: &Parts,
        context: &RequestContext,
    ) -> Option<Box<Self>> {
        let size = memory_of_copy(&forward.request);
        let mut skipped = Vec::new();
        let mut recipients = Vec::new();
        for mirror in mirrors {
            if !is_sampled(mirror, forward, context) {
                continue;
            }

            match reserve_recipient(mirror, forward, size, context) {
                Ok(mut recipient) => {
                    recipient.own_query = with_own_query(&recipient, forward, admitted, parts);
                    recipients.push(recipient);
                }
                Err(why) => skipped.push((mirror.clone(), why)),
            }
        }

        let request = if recipients.is_empty() {
            None
        } else {
            copied_request(forward, admitted, context)
        };
        if request.is_none() && skipped.is_empty() {
            return None;
        }

        Some(Box::new(Self {
            skipped,
            recipients,
            request,
        }))
    }

    #[inline(never)]
    fn send(self, response: &mut Response<ResponseBody>, context: &mut RequestContext) {
        let is_from_cache = context
            .report
            .cache
            .is_some_and(|cache| is_answered_by_cache(cache.result));
        let went_to_fallback = context.attempts.has_left_service;
        if went_to_fallback || is_from_cache {
            return;
        }

        let notes = &mut context.report.rules.get_or_insert_default().mirrors;
        notes.extend(
            self.recipients
                .iter()
                .map(|recipient| (recipient.mirror.config.service.clone(), "copied")),
        );

        for (mirror, why) in self.skipped {
            mirror.count(why);
            notes.push((mirror.config.service.clone(), why.as_str()));
        }

        let Some(PendingCopy { request, body }) = self.request else {
            return;
        };

        let is_compared = self
            .recipients
            .iter()
            .any(|recipient| recipient.mirror.config.compare);
        let answer = if is_compared {
            let memory = &context.connection.environment.copies.memory;
            let (copy, answer) = AnswerCopy::new(response.status(), response.headers(), memory);
            response.body_mut().show_to(Box::new(copy));
            Some(answer)
        } else {
            None
        };

        tokio::spawn(request.send_to(self.recipients, body, answer));
    }
}

/// Whether the mirror takes requests of this kind, and this one falls into its random `share`.
#[inline(always)]
fn is_sampled(
    mirror: &LiveMirror,
    forward: &PreparedForward<'_>,
    context: &RequestContext,
) -> bool {
    let config = &mirror.config;
    let is_eligible = config.takes(&forward.request.method)
        && forward.request.upgrade.is_none()
        && config.service != forward.to.service().service.name;
    if !is_eligible {
        return false;
    }

    // `share` is a fraction from 0 to 1. It is compared with a random number of 53 bits, which is
    // as many as an `f64` holds exactly.
    let drawn = context.world().random_u64() >> 11;
    let threshold = (config.share.0 * (1_u64 << 53) as f64) as u64;
    drawn < threshold
}

/// Returns the bytes to reserve for one copy of a request, without its body.
#[inline(always)]
fn memory_of_copy(request: &UpstreamRequest) -> usize {
    let header_bytes: usize = request
        .headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len())
        .sum();

    // The head exists three times: in the copy, in its clone for a mirror, and in the write buffer.
    COPY_OVERHEAD + 3 * (header_bytes + request.path.as_str().len())
}

/// Reserves a slot and memory for a copy to a mirror. Copies are the first thing to be dropped when
/// the node or a service is overloaded.
fn reserve_recipient(
    mirror: &Arc<LiveMirror>,
    forward: &PreparedForward<'_>,
    size: usize,
    context: &RequestContext,
) -> Result<Recipient, CopyResult> {
    let environment = &context.connection.environment;
    let route = &forward.to.route.route;
    let to = context
        .snapshot
        .destination(route, Way::Mirror, &mirror.config.service)
        .ok_or(CopyResult::Failed)?;

    // A transparent route does not resolve `..` in a path. Such a path must not lead out of the
    // base path of the mirror's service.
    if route.transparent && to.service.service.base_path.is_some() {
        let readings = PathReadings::from_path(forward.request.path.path());
        if readings.is_none_or(|readings| readings.leaves_root) {
            return Err(CopyResult::Failed);
        }
    }

    let is_overloaded = !environment.pressure.load().is_calm()
        || forward.to.service().load.is_limiting()
        || to.service.load.is_limiting();
    if is_overloaded {
        return Err(CopyResult::Overload);
    }

    let slot = mirror
        .slots
        .clone()
        .try_acquire_owned()
        .map_err(|_| CopyResult::Full)?;

    let memory = environment
        .copies
        .memory
        .reserve(size)
        .ok_or(CopyResult::Full)?;

    Ok(Recipient {
        mirror: mirror.clone(),
        to,
        own_query: None,
        _reserved: (slot, memory),
    })
}

/// Returns another target for a mirror whose service wants the query in another form than the
/// route's own service: raw, as the caller has sent it, or normalised. `None` if both want the same
/// form, or if an edit or a processor has changed the query.
fn with_own_query(
    recipient: &Recipient,
    forward: &PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
) -> Option<SentTarget> {
    let route = &admitted.live_route.route;
    let is_raw = transform::wants_raw_query(forward.to.service(), route, &admitted.checked);
    if is_raw == transform::wants_raw_query(&recipient.to.service, route, &admitted.checked) {
        return None;
    }

    let raw = parts.uri.query()?;
    let normal = &*admitted.checked.query;
    let (current, wanted) = if is_raw { (raw, normal) } else { (normal, raw) };
    if forward.request.path.query() != Some(current) {
        return None;
    }

    let raw_target = parts.extensions.get::<RawTarget>();
    Some(SentTarget {
        path: request_target::with_raw_query(forward.request.path.clone(), wanted).ok()?,
        raw_query: if is_raw {
            None
        } else {
            raw_target.and_then(RawTarget::query)
        },
    })
}

fn copied_request(
    forward: &mut PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> Option<PendingCopy> {
    let ResolvedAction::Forward(target) = &admitted.action else {
        return None;
    };

    let request = &mut forward.request;
    let environment = &context.connection.environment;
    let headers = copied_headers(request, admitted, context);

    let client = admitted
        .identity
        .as_ref()
        .map(|identity| identity.client.name.clone());

    let (copy, body) = body_copy(&environment.copies.memory);
    let has_body = request.show_body_to(Box::new(copy));
    let copied = CopiedRequest {
        caller_tokens: context.caller_tokens.clone(),
        environment: environment.clone(),
        snapshot: Arc::clone(&context.snapshot),
        live: context.report.route.clone()?,
        primary: target.to.clone(),
        affinity: forward.to.affinity,
        method: request.method.clone(),
        target: SentTarget {
            path: request.path.clone(),
            raw_query: request.query.clone(),
        },
        via: own_via(context.is_h1()),
        headers,
        body: Bytes::new(),
        request_id: context.request_id().clone(),
        span_id: context.trace().span_id,
        client,
    };

    Some(PendingCopy {
        request: copied,
        body: has_body.then_some(body),
    })
}

/// Returns the request's headers, including the identity and forwarding headers that are normally
/// added only when it is written to the connection.
fn copied_headers(
    request: &UpstreamRequest,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> HeaderMap {
    let mut headers = request.headers.clone();
    if let Some(identity) = &request.identity {
        for (name, value) in identity.header_fields() {
            headers.append(name, value.clone());
        }
    }

    if !admitted.live_route.names_added_header {
        let added = context.added_headers(&admitted.checked);
        if let Some(host) = &added.host {
            headers.insert(header::HOST, (*host).clone());
        }
        added.insert_into(&mut headers);
    }

    // A copy is sent with its whole body and a length, so the headers of a streamed upload do not
    // apply.
    for name in [header::EXPECT, header::TRANSFER_ENCODING, header::TRAILER] {
        headers.remove(name);
    }

    headers
}

fn body_copy(memory: &MemoryBudget) -> (BodyCopy, oneshot::Receiver<Copied>) {
    let (sender, receiver) = oneshot::channel();
    let copy = BodyCopy::new(BODY_MAX, memory, |copied| drop(sender.send(copied)));
    (copy, receiver)
}
