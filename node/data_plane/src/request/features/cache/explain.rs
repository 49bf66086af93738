//! Predicts what the cache would do with a request, for `shoal explain`. It has no side effects.

use super::{
    invalidate,
    key::{KeyedRequest, template_context},
    lookup::Lookup,
};
use crate::request::{
    send::token_exchange,
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        context::AcceptedCaller,
        head::Arrival,
    },
    values::{credentials::remove_credentials, transform},
};
use actors::credentials::api_keys::ApiKeyRegistry;
use cache::{
    ResponseCache,
    directives::RequestDirectives,
    fetches::{FetchFailure, FetchKey},
    key::KeyWriter,
    outcome::{CacheResult, NotStored},
    reuse::{ResponseAge, Reuse},
};
use http::{HeaderMap, request::Parts};
use live::snapshot::LiveCache;
use outbound::upstream_credentials::SubjectToken;
use protocol::head_checks;
use std::time::{Duration, Instant, UNIX_EPOCH};
use telemetry::request_id::RequestId;

/// What the cache would do with a request.
#[derive(Default)]
pub struct CacheProspect {
    /// The result that the cache would report. `None` if the route has no cache.
    pub result: Option<CacheResult>,
    /// Why the request bypasses the cache, or why the last response to it was not stored.
    pub not_stored: Option<NotStored>,
    /// Whether the request has a credential that is not in the cache key, so that only a response
    /// with `Cache-Control: public` may be stored or used for it.
    pub needs_public: bool,
    /// The cache key. `None` without a running node, whose secret goes into it.
    pub key: Option<u128>,
    /// The seconds for which the stored response stays fresh.
    pub ttl: Option<i64>,
    /// The tags that the route gives the stored response, by which it can be purged.
    pub tags: Vec<String>,
    /// The cache tags that the request purges if it succeeds.
    pub purges: Vec<String>,
}

/// What admission has found out about the caller of an explained request.
pub struct ExplainedCaller<'a> {
    pub accepted: &'a [AcceptedCaller],
    pub tokens: &'a [SubjectToken],
    pub keys: &'a ApiKeyRegistry,
}

impl CacheProspect {
    /// Adds what a running node's cache holds for the request.
    fn look_up(
        &mut self,
        cache: &ResponseCache,
        route: &LiveCache,
        key: FetchKey,
        headers: &HeaderMap,
        now: Instant,
    ) {
        let lookup = Lookup::new(cache, route, key).without_use();
        let found = lookup.find(headers, || headers.clone(), now);
        self.key = Some(found.key.key);
        if let Some(FetchFailure::Unstorable(why)) = cache.fetches.last_failure(found.key, now) {
            self.not_stored = why;
        }

        if let Some(usable) = &found.usable {
            let age = ResponseAge::from_usable(usable, now);
            self.ttl = Some(age.ttl());
            self.result = Some(match age.reuse(&RequestDirectives::from_headers(headers)) {
                Reuse::Fresh => CacheResult::Hit,
                Reuse::Stale => CacheResult::Stale,
                Reuse::Validate => CacheResult::Miss,
            });
        }
    }
}

/// Predicts what the cache would do with a request. `accepted` are the identities that the route's
/// authentication providers have found. `cache` is `None` if there is no running node to ask.
/// `silence` is how long a region of the cluster has been unreachable.
pub fn prospect(
    admitted: &AdmittedRequest<'_>,
    (parts, arrival): (&Parts, &Arrival<'_, '_>),
    caller: ExplainedCaller<'_>,
    cache: Option<&ResponseCache>,
    silence: Duration,
    now: Instant,
) -> CacheProspect {
    let ExplainedCaller {
        accepted,
        tokens,
        keys,
    } = caller;
    let live = admitted.live_route;

    // Any id will do, because it is never part of a cache key.
    let request_id = RequestId::new(UNIX_EPOCH, [0, 0]);
    let template = template_context(admitted, &request_id);
    let mut prospect = CacheProspect::default();
    if invalidate::is_write(&parts.method, &live.route) {
        prospect.purges = live
            .route
            .purge
            .iter()
            .filter_map(|tag| template.render(tag))
            .collect();
    }

    let (Some(route), ResolvedAction::Forward(target)) = (&live.cache, &admitted.action) else {
        return prospect;
    };

    prospect.result = Some(CacheResult::Bypass);
    if !super::takes(live, &parts.method) {
        prospect.not_stored = Some(NotStored::Method);
        return prospect;
    }

    prospect.tags = route
        .policy
        .tags
        .iter()
        .filter_map(|tag| template.render(tag))
        .collect();

    let service = &*target.to.service;
    let mut headers = authenticated_headers(admitted, parts, accepted, keys);
    if let Some(credentials) = &service.credentials {
        credentials.replace(&mut headers);
    }
    template.edit_headers(&mut headers, &live.route.request.headers);

    let keyed = KeyedRequest {
        admitted,
        service,
        path: &target.path,
        raw_query: None,
        headers: &headers,
        has_body: arrival.declared_length.is_some_and(|length| length > 0),
        has_private_connection: false,
        accepted,
        exchanged_token: token_exchange::subject_for(service, tokens).map(|it| &it.token),
        service_headers: None,
        gateway: &arrival.snapshot.gateway,
        request_id: &request_id,
    };

    let writer = match cache {
        Some(cache) => cache.secret.load().writer(),
        None => KeyWriter::without_secret(),
    };
    match keyed.key(route, writer, || silence) {
        Ok(key) => {
            prospect.result = Some(CacheResult::Miss);
            prospect.needs_public = key.needs_public;
            if let Some(cache) = cache {
                prospect.look_up(cache, route, key, &headers, now);
            }
        }
        Err(why) => prospect.not_stored = Some(why),
    }

    prospect
}

/// Returns a request's headers with the caller's identity in place of its credentials, and without
/// the headers that are not forwarded.
fn authenticated_headers(
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    accepted: &[AcceptedCaller],
    keys: &ApiKeyRegistry,
) -> HeaderMap {
    let live = admitted.live_route;
    let last_provider = accepted.last().map(|(index, _)| *index);

    let mut headers = parts.headers.clone();
    head_checks::strip_request(&mut headers, &admitted.checked.head);
    remove_credentials(&mut headers, live, last_provider, keys);
    transform::keep_listed_headers(&mut headers, live, None);

    if let Some(identity) = &admitted.identity {
        for (name, value) in identity.header_fields() {
            headers.append(name, value.clone());
        }
    }

    headers
}
