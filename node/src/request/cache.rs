//! Answers a request from the cache, or has its response fetched for all that ask at the same time. The rules are in `crate::cache`.
//!
//! `key` decides which requests share a response, `miss` what a request without a fresh one waits for, and `fetch` asks the endpoint.
//! `respond` makes a caller's response of a stored one, and `invalidate` purges after a write.

mod explain;
mod fetch;
mod invalidate;
mod key;
mod lookup;
mod miss;
mod relay;
mod respond;

pub(crate) use explain::{CacheProspect, prospect};
pub(super) use key::write_caller;
pub(crate) use key::{AcceptedCaller, ServiceHeaders};
pub(crate) use relay::RelayedBody;
pub(super) use respond::{StoredBodyId, keep_from_shared_caches};

use super::{
    AdmittedRequest, Rejection, RequestContext, ResolvedAction, ResponseBody,
    forward::AttemptBody,
    overload,
    prepare::{PreparedAction, PreparedForward},
};
use crate::{
    cache::{
        conditions::Conditions,
        directives::RequestDirectives,
        outcome::{CacheOutcome, CacheResult, NotStored},
        reuse::{ResponseAge, Reuse},
    },
    live::snapshot::{LiveCache, LiveRoute},
    protocol::header_map,
};
use http::{Method, Response, request::Parts};
use key::KeyedRequest;
use lookup::Lookup;
use miss::Miss;

/// Whether the route may answer the request from the cache. Its service is then asked for room only before a fetch.
#[inline(always)]
pub(super) fn takes(live: &LiveRoute, method: &Method) -> bool {
    live.cache.is_some() && matches!(*method, Method::GET | Method::HEAD)
}

/// Replaces the action by a response, unless the request has to go past the cache.
pub(super) async fn answer(
    action: &mut PreparedAction<'_>,
    admitted: &AdmittedRequest<'_>,
    parts: &mut Parts,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let (PreparedAction::Forward(forward), Some(route)) = (&mut *action, &admitted.live_route.cache) else { return Ok(()) };
    let answered = find_or_fetch(forward, admitted, route, parts, context).await;
    if let Some(outcome) = context.report.cache {
        route.metrics.count_result(outcome.result as usize, outcome.result.as_str());
    }
    if let Some(response) = answered.inspect_err(|_| forward.return_headers(parts))? {
        header_map::recycle(std::mem::take(&mut forward.request.headers));
        *action = PreparedAction::Answered(Some(response));
    }
    Ok(())
}

async fn find_or_fetch(
    forward: &PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    route: &LiveCache,
    parts: &Parts,
    context: &mut RequestContext,
) -> Result<Option<Response<ResponseBody>>, Rejection> {
    let (request, environment) = (&forward.request, &context.connection.environment);
    let keyed = KeyedRequest {
        admitted,
        service: forward.to.service,
        path: &request.path,
        raw_query: request.query.as_deref(),
        headers: &request.headers,
        has_body: !matches!(request.body, AttemptBody::Empty),
        accepted: &context.accepted_callers,
        service_headers: parts.extensions.get(),
        gateway: &context.snapshot.gateway,
        request_id: context.request_id(),
    };
    let key = match keyed.key(route, environment.cache.secret.load().writer(), || environment.region_silence()) {
        Ok(key) => key,
        Err(why) => return bypass(why, forward, admitted, route, context),
    };
    let (asked, conditions) = (RequestDirectives::of(&request.headers), Conditions::of(&request.headers));
    let now = context.started();
    let found = Lookup::new(&environment.cache, route, key).find(&request.headers, || miss::sent_headers(forward, admitted, context), now);
    if let Some(usable) = &found.usable
        && let age = ResponseAge::of(usable, now)
        && age.reuse(&asked) == Reuse::Fresh
    {
        context.report.cache = Some(CacheOutcome { ttl: Some(age.ttl()), ..CacheOutcome::of(CacheResult::Hit) });
        return respond::from_stored(&usable.response, age.age, &conditions, admitted.live_route, &request.method).map(Some);
    }
    // Boxed, so that a hit needs no room for it.
    Box::pin(Miss::new(forward, admitted, route, key, asked, conditions, context).resolve()).await
}

fn bypass(
    why: NotStored,
    forward: &PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    route: &LiveCache,
    context: &mut RequestContext,
) -> Result<Option<Response<ResponseBody>>, Rejection> {
    context.report.cache = Some(CacheOutcome { not_stored: Some(why), ..CacheOutcome::of(CacheResult::Bypass) });
    route.metrics.count_not_stored(why as usize, why.as_str());
    overload::check_before_fetch(forward, admitted, context).map(|()| None)
}

/// Says in the response what the cache has done, or purges what a write has changed.
#[inline(always)]
pub(super) fn finish(response: &mut Response<ResponseBody>, admitted: &mut AdmittedRequest<'_>, context: &RequestContext) {
    if context.snapshot.uses_cache {
        finish_with_cache(response, admitted, context);
    }
}

/// A method that is not known to be safe may change something.
fn is_write(method: &Method) -> bool {
    !method.is_safe() && !matches!(method.as_str(), "PROPFIND" | "REPORT" | "SEARCH" | "QUERY")
}

fn finish_with_cache(response: &mut Response<ResponseBody>, admitted: &mut AdmittedRequest<'_>, context: &RequestContext) {
    if let Some(outcome) = &context.report.cache {
        admitted.checked.cache_result = Some(outcome.result);
        respond::describe(response.headers_mut(), outcome, admitted.live_route, !context.service_edits.is_empty());
    } else if is_write(context.method()) && (response.status().is_success() || response.status().is_redirection()) {
        // Every call of gRPC is a POST that gets 200, so only the route's `purge` can say that it writes.
        let is_forwarded = matches!(admitted.action, ResolvedAction::Forward(_)) && !context.is_grpc;
        invalidate::after_write(is_forwarded.then(|| response.headers()), admitted, context);
    }
}
