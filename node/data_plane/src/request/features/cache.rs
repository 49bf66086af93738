//! Answers a request from the response cache. On a miss, concurrent requests share one fetch from
//! the endpoint. The caching rules are in `cache`.
//!
//! `key` decides which requests share a response, `miss` decides what a request waits for if no
//! fresh response is cached, and `fetch` sends the request to the endpoint. `respond` builds the
//! caller's response from a cached one, and `invalidate` purges after a modifying request. `lookup`
//! finds a stored response, and `explain` predicts all this for `shoal explain`. `of_lookup` does
//! the same for the request of a `[lookup.NAME]`.

mod explain;
mod fetch;
mod invalidate;
mod key;
mod lookup;
mod miss;
mod of_lookup;
mod respond;

pub use explain::{CacheProspect, ExplainedCaller, prospect};
pub(crate) use invalidate::X_SHOAL_PURGE;

pub(crate) use of_lookup::answer_lookup;
pub(crate) use respond::{StoredBodyId, not_modified};

use self::{
    invalidate::is_write,
    key::{KeyedRequest, request_tags},
    lookup::Lookup,
    miss::{Miss, MissedRequest},
};
use super::{links::LinkMap, overload};
use crate::request::{
    environment::RequestEnvironment,
    rejection::Rejection,
    send::{endpoint_cookie, token_exchange},
    state::{
        admitted::AdmittedRequest,
        context::RequestContext,
        pending_purge::{PendingPurge, WriteResponse},
        prepared::{PreparedAction, PreparedForward},
        response_body::ResponseBody,
        upstream_request::AttemptBody,
    },
};
use cache::{
    conditions::Conditions,
    directives::RequestDirectives,
    fetches::FetchKey,
    outcome::{CacheOutcome, CacheResult, NotStored},
    reuse::{ResponseAge, Reuse},
    tags::Tag,
};
use http::{HeaderMap, Method, Response, request::Parts};
use live::snapshot::{LiveCache, LiveRoute, Snapshot};
use protocol::header_map;

/// Whether the route may answer the request from the cache. Such a request may never reach the
/// service, so the service's overload check is put off until a fetch is needed.
#[inline(always)]
pub(crate) fn takes(live: &LiveRoute, method: &Method) -> bool {
    live.cache.is_some()
        && !live.is_fallback
        && matches!(
            *live.route.request.method_for(method),
            Method::GET | Method::HEAD
        )
}

/// Answers a request from the cache, fetching on a miss, by replacing `action` with the response. A
/// request that bypasses the cache is left to be forwarded.
pub(crate) async fn answer(
    action: &mut PreparedAction<'_>,
    admitted: &AdmittedRequest<'_>,
    parts: &mut Parts,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let PreparedAction::Forward(forward) = action else {
        return Ok(());
    };
    let Some(route) = &admitted.live_route.cache else {
        return Ok(());
    };

    if context.caller_tokens.is_some() {
        token_exchange::before_cache(admitted, &mut forward.request.headers, context)
            .await
            .inspect_err(|_| forward.return_headers(parts))?;
    }

    let answered = find_or_fetch(forward, admitted, route, parts, context).await;
    if let Some(outcome) = context.report.cache {
        route
            .metrics
            .count_result(outcome.result as usize, outcome.result.as_str());
    }

    let mut response = match answered {
        Ok(Some(response)) => response,
        Ok(None) => return Ok(()),
        Err(rejection) => {
            forward.return_headers(parts);
            return Err(rejection);
        }
    };

    // Only a request that has reached an endpoint gets the cookie that keeps its caller there.
    if let Some(outcome) = context.report.cache
        && matches!(outcome.result, CacheResult::Miss | CacheResult::Revalidated)
    {
        endpoint_cookie::set(response.headers_mut(), forward, admitted, context);
    }

    header_map::recycle(std::mem::take(&mut forward.request.headers));
    *action = PreparedAction::Answered(Some(response));

    Ok(())
}

/// Returns `None` if the request has to be forwarded as if the route had no cache.
async fn find_or_fetch(
    forward: &PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    route: &LiveCache,
    parts: &Parts,
    context: &mut RequestContext,
) -> Result<Option<Response<ResponseBody>>, Rejection> {
    let request = &forward.request;
    let environment = &context.connection.environment;
    let tokens = context
        .caller_tokens
        .as_ref()
        .map_or(&[][..], |kept| &kept.tokens);
    let subject = token_exchange::subject_for(forward.to.service(), tokens);
    let keyed = KeyedRequest {
        admitted,
        service: forward.to.service(),
        path: &request.path,
        raw_query: request.query.as_deref(),
        headers: &request.headers,
        has_body: !matches!(request.body, AttemptBody::Empty),
        has_private_connection: context
            .connection
            .private
            .get()
            .is_some_and(|private| private.has_any()),
        accepted: &context.accepted_callers,
        exchanged_token: subject.map(|subject| &subject.token),
        service_headers: parts.extensions.get(),
        gateway: &context.snapshot.gateway,
        request_id: context.request_id(),
    };

    let writer = environment.cache.secret.load().writer();
    let key = match keyed.key(route, writer, || environment.region_silence()) {
        Ok(key) => key,
        Err(why) => return bypass(why, forward, admitted, route, context),
    };

    let sent = |context: &RequestContext| miss::sent_headers(forward, admitted, context);
    let tags = |context: &RequestContext| request_tags(admitted, route, context.request_id());
    find_or_fetch_under(key, forward, admitted, route, sent, tags, context).await
}

/// Answers from the response that is cached under `key`, or fetches it. `sent` returns all headers
/// that the endpoint gets, and `tags` the purge tags of the request; most hits need neither.
async fn find_or_fetch_under(
    key: FetchKey,
    forward: &PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    route: &LiveCache,
    sent: impl Fn(&RequestContext) -> HeaderMap,
    tags: impl FnOnce(&RequestContext) -> Vec<Tag>,
    context: &mut RequestContext,
) -> Result<Option<Response<ResponseBody>>, Rejection> {
    let request = &forward.request;
    let environment = &context.connection.environment;
    let directives = RequestDirectives::from_headers(&request.headers);
    let conditions = Conditions::from_headers(&request.headers);
    let now = context.started();
    let found =
        Lookup::new(&environment.cache, route, key).find(&request.headers, || sent(context), now);

    if let Some(usable) = &found.usable
        && let age = ResponseAge::from_usable(usable, now)
        && age.reuse(&directives) == Reuse::Fresh
    {
        context.report.cache = Some(CacheOutcome {
            ttl: Some(age.ttl()),
            ..CacheOutcome::from_result(CacheResult::Hit)
        });
        return respond::from_stored(
            &usable.response,
            age.age,
            &conditions,
            forward.to.route,
            &request.method,
        )
        .map(Some);
    }

    let missed = MissedRequest {
        key,
        directives,
        conditions,
        headers: sent(context),
        tags: tags(context),
    };

    // Boxed, because the large future of a miss would otherwise be part of that of every hit.
    Box::pin(Miss::new(forward, admitted, route, missed, context).resolve()).await
}

/// Records why the request bypasses the cache, and makes the overload check that was put off.
/// Returns `Ok(None)`, so that the request is forwarded.
fn bypass(
    why: NotStored,
    forward: &PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    route: &LiveCache,
    context: &mut RequestContext,
) -> Result<Option<Response<ResponseBody>>, Rejection> {
    context.report.cache = Some(CacheOutcome {
        not_stored: Some(why),
        ..CacheOutcome::from_result(CacheResult::Bypass)
    });
    route.metrics.count_not_stored(why as usize, why.as_str());

    overload::check_before_fetch(forward, admitted, context)?;
    Ok(None)
}

/// Whether this node or another cluster member has a response cache that a write request may have
/// to invalidate.
#[inline(always)]
pub(crate) fn is_anywhere(snapshot: &Snapshot, environment: &RequestEnvironment) -> bool {
    snapshot.uses_cache || environment.cache.is_elsewhere_too(snapshot.cached_routes)
}

/// Notes which cached responses a modifying request has to purge. That is done before the request
/// is sent, so that they are also purged if it ends without a response.
#[inline(always)]
pub(crate) fn begin(admitted: &AdmittedRequest<'_>, context: &mut RequestContext) {
    let environment = &context.connection.environment;
    if is_write(context.method(), &admitted.live_route.route)
        && is_anywhere(&environment.snapshot.load(), environment)
    {
        context.write = Some(Box::new(PendingPurge::for_request(admitted, context)));
    }
}

/// Adds the cache result to the response's headers, or purges the cached responses that a modifying
/// request has changed.
#[inline(always)]
pub(crate) fn finish(
    response: &mut Response<ResponseBody>,
    admitted: &mut AdmittedRequest<'_>,
    context: &mut RequestContext,
) {
    if let Some(outcome) = &context.report.cache {
        admitted.checked.cache_result = Some(outcome.result);
        respond::describe(response.headers_mut(), outcome, admitted.live_route);
    } else if context.write.is_some() || !context.method().is_safe() {
        finish_write(response, admitted, context);
    }
}

/// Purges what a modifying request has changed if it has succeeded, or if an endpoint has not
/// answered and may still act on it.
fn finish_write(
    response: &Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    context: &mut RequestContext,
) {
    // `begin` notes nothing while no node has a cache, but one may have begun to cache since.
    if context.write.is_none() {
        begin(admitted, context);
    }
    let Some(pending) = context.write.take() else {
        return;
    };

    let environment = &context.connection.environment;
    let is_success = (200..400).contains(&response.status().as_u16());
    let is_in_doubt = context.attempts.is_in_doubt();
    if is_success || is_in_doubt {
        let links = if is_success {
            LinkMap::from_admitted(admitted)
        } else {
            None
        };
        let answered = WriteResponse {
            headers: response.headers(),
            public_link: &|link| links.as_ref()?.reference(link),
        };
        pending.purge(
            is_success.then_some(answered),
            is_in_doubt,
            &environment.snapshot.load(),
            &environment.cache,
        );
    }
}
