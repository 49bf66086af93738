//! Handles a request for which no fresh response is cached. The request gets a stale response, a
//! response that another request or node has fetched, or the result of its own fetch.
//!
//! Concurrent requests for one cache key wait for the first. That request asks Redis or the node
//! that owns the key in the region, and either gets the response or is told to fetch it. The fetch
//! runs as a separate task (`fetch.rs`).

use super::{
    fetch::{Fetch, FetchReply, Fetched},
    key::public_host,
    lookup::{Found, Lookup},
    respond,
};
use crate::request::{
    environment::RequestEnvironment,
    features::overload,
    rejection::Rejection,
    state::{
        admitted::AdmittedRequest, context::RequestContext, prepared::PreparedForward,
        response_body::ResponseBody,
    },
};
use cache::{
    Usable,
    conditions::{self, Conditions},
    directives::RequestDirectives,
    fetches::{AwaitedFetch, FetchFailure, FetchKey, FetchLead, Offer, STALLED_AFTER, Turn},
    outcome::{CacheOutcome, CacheResult, ForwardReason, NotStored},
    reuse::{ResponseAge, Reuse},
    storing::{self, StoringTerms},
    tags::Tag,
    tier::{SharedItem, TierAnswer, TierLease, TierQuestion},
    vary,
};
use http::{HeaderMap, Method, Response, StatusCode, header};
use live::snapshot::LiveCache;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::oneshot, time::timeout};

/// The most cache lookups that a request makes while it waits for other requests' fetches, before
/// it fetches for itself.
const ROUNDS_MAX: usize = 4;

/// How long a cache miss waits for the region's shared cache. After `STALLED_AFTER`, one of the
/// requests that wait for this one would start a fetch of its own. The wait is a little shorter, so
/// that this request gets to fetch first.
const REGION_AWAITED_FOR: Duration = STALLED_AFTER.saturating_sub(Duration::from_millis(250));

/// The response to a request that has missed the cache. `Ok(None)` if the request has to be
/// forwarded as if the route had no cache.
type Answer = Result<Option<Response<ResponseBody>>, Rejection>;

/// A request for which no fresh response is cached.
pub(super) struct Miss<'a> {
    forward: &'a PreparedForward<'a>,
    /// The caller's request, of which `forward` may be only a lookup.
    admitted: &'a AdmittedRequest<'a>,
    route: &'a LiveCache,
    context: &'a mut RequestContext,
    environment: Arc<RequestEnvironment>,
    /// The cache key of the URL.
    key: FetchKey,
    directives: RequestDirectives,
    conditions: Conditions,
    /// All headers that the endpoint gets.
    headers: HeaderMap,
    /// The purge tags that follow from the request.
    tags: Vec<Tag>,
}

/// What the cache knows of the request that is sent after a miss, as in the fields of [`Miss`].
pub(super) struct MissedRequest {
    pub(super) key: FetchKey,
    pub(super) directives: RequestDirectives,
    pub(super) conditions: Conditions,
    pub(super) headers: HeaderMap,
    pub(super) tags: Vec<Tag>,
}

/// What was decided when a request began its own fetch.
struct FetchPlan {
    reason: ForwardReason,
    /// Whether the last response for the cache key could not be stored.
    was_unstorable: bool,
    /// Whether the endpoint gets the caller's conditional headers and its `Range`.
    keeps_conditions: bool,
}

/// The other requests that may wait for a fetch. Dropping this releases them.
struct Waiters {
    /// Held if other nodes of the region may wait.
    lease: Option<Box<dyn TierLease>>,
    /// Held if other requests on this node may wait.
    lead: Option<FetchLead>,
}

impl Waiters {
    fn none() -> Self {
        Self {
            lease: None,
            lead: None,
        }
    }

    fn on_node(lead: FetchLead) -> Self {
        Self {
            lease: None,
            lead: Some(lead),
        }
    }

    fn in_region(lead: FetchLead, lease: Box<dyn TierLease>) -> Self {
        Self {
            lease: Some(lease),
            lead: Some(lead),
        }
    }
}

/// What a request has waited for between its cache lookups.
struct WaitHistory {
    /// How a fresh response is reported if the next lookup finds one.
    source: CacheResult,
    /// The key under which the request has last waited for a response.
    awaited_key: Option<FetchKey>,
}

impl WaitHistory {
    fn new() -> Self {
        Self {
            source: CacheResult::Hit,
            awaited_key: None,
        }
    }

    fn note_wait(&mut self, key: FetchKey, source: CacheResult) {
        self.source = source;
        self.awaited_key = Some(key);
    }

    /// Whether the request may wait for a response under `key`.
    ///
    /// A request waits for only one fetch. The exception is a wait under the key of the URL that
    /// has only shown that the URL has `Vary` variants, as when a request for German gets to see
    /// the English response. It may then wait once more, under the key of its variant.
    fn may_wait_under(&self, key: FetchKey, url_key: FetchKey) -> bool {
        match self.awaited_key {
            None => true,
            Some(awaited_key) => awaited_key == url_key && key != url_key,
        }
    }
}

fn has_just_failed(last: Option<FetchFailure>) -> bool {
    last.is_some_and(|failure| !matches!(failure, FetchFailure::Unstorable(_)))
}

impl<'a> Miss<'a> {
    pub(super) fn new(
        forward: &'a PreparedForward<'a>,
        admitted: &'a AdmittedRequest<'a>,
        route: &'a LiveCache,
        request: MissedRequest,
        context: &'a mut RequestContext,
    ) -> Self {
        let MissedRequest {
            key,
            directives,
            conditions,
            headers,
            tags,
        } = request;

        Self {
            forward,
            admitted,
            route,
            environment: context.connection.environment.clone(),
            context,
            key,
            directives,
            conditions,
            headers,
            tags,
        }
    }

    pub(super) async fn resolve(mut self) -> Answer {
        self.context.report.cache = Some(CacheOutcome::from_result(CacheResult::Miss));
        let began = self.now();
        let answer = self.look_up_until_answered().await;
        let now = self.now();
        self.context
            .attempts
            .count_as_waited(now.saturating_duration_since(began), now);
        answer
    }

    /// Repeats the cache lookup after each wait for another request or for the region, until there
    /// is a response or this request has to fetch one.
    async fn look_up_until_answered(&mut self) -> Answer {
        let cache = self.environment.cache.clone();
        let deadline = self.context.started() + self.fetch_time();

        let mut history = WaitHistory::new();
        let mut round = 0;

        loop {
            let found = self.find();
            let now = self.now();
            let failure = cache.fetches.last_failure(found.key, now);
            if let Some(answer) = self.without_waiting(&found, history.source, failure) {
                return answer;
            }

            round += 1;
            let has_waited_enough = round > ROUNDS_MAX || now >= deadline;
            let shares_error = self.shares_errors() && has_just_failed(failure);
            if has_waited_enough
                || (failure.is_some() && !shares_error)
                || !self.may_share_fetch(&found)
            {
                return self.fetch(found, Waiters::none()).await;
            }

            let may_wait = shares_error || history.may_wait_under(found.key, self.key);
            let newer_than = self.newer_than(&found);
            let lead = match cache.fetches.join(found.key, newer_than, now) {
                Turn::Fetch(lead) => lead,
                Turn::Wait(_) if !may_wait => return self.fetch(found, Waiters::none()).await,
                Turn::Wait(fetch) => {
                    history.note_wait(found.key, CacheResult::Collapsed);
                    match self.wait(fetch, found, deadline).await {
                        Some(answer) => return answer,
                        None => continue,
                    }
                }
            };

            // Another fetch may have ended between the lookup and the join.
            if self.has_changed(&found) {
                continue;
            }
            if !may_wait {
                return self.fetch(found, Waiters::on_node(lead)).await;
            }

            // This request fetches for the node, but another node may have the response already.
            let question = self.question(found.key, newer_than, deadline - now);
            if let Some(waiters) = self.ask_region(question, lead, &mut history).await {
                return self.fetch(found, waiters).await;
            }
        }
    }

    /// Asks the region's shared cache for the response. If this request has to fetch it, returns
    /// the requests that may wait for that fetch. Otherwise notes the answer in the node's cache,
    /// where the next lookup finds it, and releases `lead`.
    async fn ask_region(
        &mut self,
        question: TierQuestion,
        lead: FetchLead,
        history: &mut WaitHistory,
    ) -> Option<Waiters> {
        let key = question.key;
        let answer = timeout(REGION_AWAITED_FOR, self.environment.ask_region(question))
            .await
            .unwrap_or(TierAnswer::Nothing);
        lead.begin_fetch(self.now());

        let cache = &self.environment.cache;
        match answer {
            TierAnswer::Found(item) => {
                if matches!(item, SharedItem::Response(_)) {
                    history.note_wait(key, CacheResult::Region);
                }
                cache.insert_shared(item, key.key);
                None
            }
            TierAnswer::Unstorable => {
                let failure = Some(FetchFailure::Unstorable(None));
                cache.fetches.end(key, Some(lead), failure, self.now());
                None
            }
            TierAnswer::Fetch(lease) => Some(Waiters::in_region(lead, lease)),
            TierAnswer::Nothing | TierAnswer::Failed => Some(Waiters::on_node(lead)),
        }
    }

    /// Waits for another request's fetch. Returns `None` if this request cannot use the result and
    /// has to repeat its cache lookup.
    async fn wait(
        &mut self,
        mut fetch: AwaitedFetch,
        found: Found,
        deadline: Instant,
    ) -> Option<Answer> {
        let joined = self.now();
        let mut last_check = self.now();

        while self.now() < deadline {
            let next_check = (last_check + STALLED_AFTER).min(deadline);
            let time_left = next_check.saturating_duration_since(self.now());
            let Ok(progress) = timeout(time_left, fetch.next()).await else {
                last_check = self.now();
                if last_check < deadline {
                    self.fetch_again_if_stalled(&found, last_check);
                }
                continue;
            };

            if let Some(offer) = progress.offer
                && self.is_own_variant(&offer, found.key)
            {
                if let Some(answer) = self.accept(&offer, joined) {
                    return Some(answer);
                }

                // The offer is of no use, for example because it has been purged, so there is no
                // point in waiting for the rest of it.
                if !progress.is_ended {
                    return None;
                }
            }

            if progress.is_ended {
                return match progress.failure {
                    // The endpoint has not answered in time. A new fetch would probably keep the
                    // caller waiting as long again.
                    Some(FetchFailure::TimedOut) => {
                        Some(self.stale_or(found.usable.as_ref(), Rejection::FirstByteTimeout))
                    }
                    Some(FetchFailure::Outage) if self.shares_errors() => {
                        Some(self.stale_or(found.usable.as_ref(), Rejection::BadGateway))
                    }
                    _ => None,
                };
            }
        }

        None
    }

    /// Whether one fetch serves all waiting requests even if it fails. A caller gets the service's
    /// error page, which may be meant for another, but a lookup only learns that it has failed.
    fn shares_errors(&self) -> bool {
        self.forward.to.route.is_of_lookup
    }

    /// Starts another fetch in the background for the waiting requests, if theirs has stalled and
    /// the service has room.
    fn fetch_again_if_stalled(&mut self, found: &Found, now: Instant) {
        let Some(lead) = self.environment.cache.fetches.help(found.key, now) else {
            return;
        };
        if overload::check_before_fetch(self.forward, self.admitted, self.context).is_err() {
            return;
        }

        let mut fetch = self.new_fetch(found);
        fetch.lead = Some(lead);
        let snapshot = Arc::clone(&self.context.snapshot);
        tokio::spawn(fetch.run(snapshot, unread_reply()));
    }

    /// Whether an offered response is the `Vary` variant that this request may use.
    fn is_own_variant(&self, offer: &Offer, key: FetchKey) -> bool {
        let response = &offer.response;
        let writer = self.environment.cache.secret.load().writer();
        response.variant == vary::variant(writer, self.key, &response.vary, &self.headers)
            && key.may_use(response)
    }

    /// Answers with a response that another request has fetched, if it was fresh when this request
    /// began to wait, at `joined`, and has not been purged. Otherwise returns `None`.
    fn accept(&mut self, offer: &Offer, joined: Instant) -> Option<Answer> {
        let Offer { response, coming } = offer;
        let usable = Usable {
            response: response.clone(),
            softly_purged: None,
        };

        // Only the tags that the endpoint has added are checked. If one of the request's own had
        // been purged since the fetch began, the request would not have waited for it.
        let response_tags: Vec<Tag> = response
            .tags
            .iter()
            .filter(|tag| !self.tags.contains(tag))
            .copied()
            .collect();
        let cache = &self.environment.cache;
        if ResponseAge::from_usable(&usable, joined).reuse(&self.directives) != Reuse::Fresh
            || cache.is_purged(&response_tags, response.began)
        {
            return None;
        }

        let Some(coming) = coming else {
            return Some(self.respond(&usable, CacheResult::Collapsed, None));
        };

        let age = ResponseAge::from_usable(&usable, self.now());
        let response = respond::from_coming(response, age.age, coming)?;
        self.context.report.cache = Some(CacheOutcome {
            ttl: Some(age.ttl()),
            ..CacheOutcome::from_result(CacheResult::Collapsed)
        });

        let response = respond::from_streamed(response, Some(&self.conditions), &Method::GET);
        Some(Ok(Some(response)))
    }

    /// Answers the request from the result of the cache lookup, if it need not wait for a fetch.
    /// `source` is the cache result to report if the response is fresh.
    fn without_waiting(
        &mut self,
        found: &Found,
        source: CacheResult,
        failure: Option<FetchFailure>,
    ) -> Option<Answer> {
        if let Some(usable) = &found.usable {
            let age = ResponseAge::from_usable(usable, self.now());
            let serves_stale = match age.reuse(&self.directives) {
                Reuse::Fresh => return Some(self.respond(usable, source, None)),
                Reuse::Stale => true,
                // A revalidation would probably fail like the last fetch.
                Reuse::Validate => has_just_failed(failure) && age.may_replace_error(),
            };

            if serves_stale {
                self.fetch_in_background(found);
                return Some(self.respond(usable, CacheResult::Stale, None));
            }
        }

        if self.directives.only_if_cached {
            return Some(Err(Rejection::NotCached));
        }

        None
    }

    /// Whether this request may be coalesced with others, so that one fetch from the endpoint
    /// serves them all.
    fn may_share_fetch(&self, found: &Found) -> bool {
        let wants_own_fetch = self.directives.no_cache
            || self.directives.no_store
            || self.directives.max_age.is_some_and(|max| max.is_zero());

        // A shared fetch gets the whole response, which may be far larger than the range.
        let wants_part = self.conditions.has_range() && found.usable.is_none();
        let is_never_fresh = found
            .usable
            .as_ref()
            .is_some_and(|usable| usable.response.freshness.is_never_fresh());
        self.forward.request.method == Method::GET
            && !wants_own_fetch
            && !wants_part
            && !is_never_fresh
    }

    /// Fetches the response for this request, and waits for it.
    async fn fetch(&mut self, found: Found, waiters: Waiters) -> Answer {
        let stale = found.usable.as_ref();
        let reason = self.forward_reason(&found);
        self.context.report.cache = Some(CacheOutcome {
            forward: Some(reason),
            ..CacheOutcome::from_result(CacheResult::Miss)
        });

        if let Err(refusal) =
            overload::check_before_fetch(self.forward, self.admitted, self.context)
        {
            return self.stale_or(stale, refusal);
        }

        // A fetch is always a GET, which would download a body that this caller does not want. So
        // the `HEAD` is forwarded as it is.
        if self.forward.request.method == Method::HEAD && stale.is_none() {
            self.note_not_stored(Some(NotStored::Method));
            self.route
                .metrics
                .count_not_stored(NotStored::Method as usize, NotStored::Method.as_str());
            return Ok(None);
        }

        let plan = self.plan_fetch(&found, reason);
        let mut fetch = self.new_fetch(&found);
        fetch.keeps_conditions = plan.keeps_conditions;
        fetch.lead = waiters.lead;
        fetch.lease = waiters.lease;
        fetch.started = self.context.started();
        fetch.interims = self.context.interims.clone();

        let (reply, replied) = oneshot::channel();
        tokio::spawn(fetch.run(Arc::clone(&self.context.snapshot), reply));
        let FetchReply {
            fetched,
            mut attempts,
        } = replied.await.map_err(|_| Rejection::BadGateway)?;

        // The request takes over the fetch's attempts, but keeps its own slots in concurrency
        // limits.
        attempts.slots = std::mem::take(&mut self.context.attempts.slots);
        self.context.attempts = attempts;

        match fetched {
            Ok(fetched) => self.respond_with_fetched(fetched, &found, plan),
            // The caller's token is refused. A stale response may hide an outage, but not that.
            Err(refusal @ (Rejection::NotExchanged | Rejection::Unidentified(_))) => Err(refusal),
            Err(rejection) => self.stale_or(stale, rejection),
        }
    }

    fn plan_fetch(&self, found: &Found, reason: ForwardReason) -> FetchPlan {
        let fetches = &self.environment.cache.fetches;
        let last_failure = fetches.last_failure(found.key, self.now());
        let was_unstorable = matches!(last_failure, Some(FetchFailure::Unstorable(_)));

        // The caller's conditions and range are normally withheld, to get a whole response to
        // store. They are passed on if none would be stored, or if it may be far too large.
        let keeps_conditions = found.usable.is_none()
            && (was_unstorable || self.directives.no_store || self.conditions.has_range());

        FetchPlan {
            reason,
            was_unstorable,
            keeps_conditions,
        }
    }

    fn respond_with_fetched(&mut self, fetched: Fetched, found: &Found, plan: FetchPlan) -> Answer {
        let stale = found.usable.as_ref();

        match fetched {
            Fetched::Whole {
                response,
                is_revalidated,
                not_stored,
            } => {
                let result = if is_revalidated {
                    CacheResult::Revalidated
                } else {
                    CacheResult::Miss
                };
                let usable = Usable {
                    response,
                    softly_purged: None,
                };

                let answer = self.respond(&usable, result, Some(plan.reason));
                self.note_not_stored(not_stored);
                answer
            }
            Fetched::Streamed(response, _)
                if is_error(response.status()) && self.replaces_errors(stale) =>
            {
                let now = self.now();
                self.context.attempts.end(now, true, None);
                self.stale_or(stale, Rejection::BadGateway)
            }
            Fetched::Streamed(response, not_stored) => {
                self.note_not_stored(not_stored);
                // After a range request, the whole response is fetched for later ranges.
                if !plan.was_unstorable && self.is_part_of_storable(&response) {
                    self.fetch_in_background(found);
                }

                let withheld_conditions = (!plan.keeps_conditions).then_some(&self.conditions);
                let method = &self.forward.request.method;
                Ok(Some(respond::from_streamed(
                    response,
                    withheld_conditions,
                    method,
                )))
            }
        }
    }

    /// Starts a background fetch to refresh the cache. Does nothing if the response is being
    /// fetched already, or if the service has no room.
    fn fetch_in_background(&mut self, found: &Found) {
        let now = self.now();
        let newer_than = self.newer_than(found);
        let fetches = &self.environment.cache.fetches;
        let Turn::Fetch(lead) = fetches.join(found.key, newer_than, now) else {
            return;
        };

        if self.directives.no_store
            || self.has_changed(found)
            || overload::check_before_fetch(self.forward, self.admitted, self.context).is_err()
        {
            return;
        }

        let mut fetch = self.new_fetch(found);
        let question = self.question(found.key, newer_than, self.fetch_time());
        fetch.lead = Some(lead);

        let snapshot = Arc::clone(&self.context.snapshot);
        tokio::spawn(async move {
            match fetch.environment.ask_region(question).await {
                TierAnswer::Found(item) => {
                    let cache = &fetch.environment.cache;
                    cache.insert_shared(item, question.key.key);
                    return;
                }
                TierAnswer::Fetch(lease) => fetch.lease = Some(lease),
                TierAnswer::Nothing | TierAnswer::Failed | TierAnswer::Unstorable => {}
            }

            fetch.started = fetch.environment.world.now();
            fetch.run(snapshot, unread_reply()).await;
        });
    }

    /// Prepares a fetch of the whole response, for which no request waits yet.
    fn new_fetch(&self, found: &Found) -> Fetch {
        let live = self.context.report.route.clone();
        let stale = found.usable.as_ref();

        Fetch {
            environment: self.environment.clone(),
            live: live.expect("the request has a route"),
            to: self.forward.to.destination.clone(),
            affinity: self.forward.to.affinity,
            path: self.forward.request.path.clone(),
            raw_query: self.forward.request.query.clone(),
            headers: self.headers.clone(),
            request_id: self.context.request_id().clone(),
            trace: self.context.propagated_trace().cloned(),
            started: self.now(),
            interims: None,
            caller_tokens: self.context.caller_tokens.clone(),
            url_key: self.key.key,
            key: found.key,
            tags: self.tags.clone(),
            host: public_host(&self.admitted.checked).into(),
            stale: stale.map(|usable| usable.response.clone()),
            prefers_stale_to_error: self.replaces_errors(stale),
            keeps_conditions: false,
            is_no_store: self.directives.no_store,
            lead: None,
            lease: None,
        }
    }

    /// Whether the response is a 206 to the caller's range request, and the cache would store the
    /// complete 200 response.
    fn is_part_of_storable(&self, response: &Response<ResponseBody>) -> bool {
        let policy = &*self.route.policy;
        let wall = self.environment.world.wall_time();
        let terms = StoringTerms {
            policy,
            needs_public: self.key.needs_public,
            delay: Duration::ZERO,
            wall,
        };

        response.status() == StatusCode::PARTIAL_CONTENT
            && self.conditions.has_range()
            && conditions::whole_length(response.headers())
                .is_some_and(|length| length <= self.environment.cache.store.body_max())
            && storing::is_whole_storable(response.headers(), &terms)
    }

    /// Returns the stale response if it may replace an error. A purge since the lookup is taken
    /// into account.
    fn usable_against_errors(&self, stale: Option<&Usable>) -> Option<Usable> {
        let now = self.now();
        self.environment
            .cache
            .check(stale?.response.clone(), now)
            .filter(|usable| ResponseAge::from_usable(usable, now).may_replace_error())
    }

    fn replaces_errors(&self, stale: Option<&Usable>) -> bool {
        self.usable_against_errors(stale).is_some()
    }

    /// Answers with the stale response if it may replace an error, and with `rejection` otherwise.
    fn stale_or(&mut self, stale: Option<&Usable>, rejection: Rejection) -> Answer {
        match self.usable_against_errors(stale) {
            Some(usable) => self.respond(&usable, CacheResult::Stale, Some(ForwardReason::Stale)),
            None => Err(rejection),
        }
    }

    fn respond(
        &mut self,
        usable: &Usable,
        result: CacheResult,
        forward: Option<ForwardReason>,
    ) -> Answer {
        let age = ResponseAge::from_usable(usable, self.now());
        self.context.report.cache = Some(CacheOutcome {
            result,
            not_stored: None,
            forward,
            ttl: Some(age.ttl()),
        });

        respond::from_stored(
            &usable.response,
            age.age,
            &self.conditions,
            self.forward.to.route,
            &self.forward.request.method,
        )
        .map(Some)
    }

    fn note_not_stored(&mut self, why: Option<NotStored>) {
        if let Some(outcome) = &mut self.context.report.cache {
            outcome.not_stored = why;
        }
    }

    /// Returns why the request goes to the endpoint, for `fwd=` in `Cache-Status`.
    fn forward_reason(&self, found: &Found) -> ForwardReason {
        match &found.usable {
            // The response is fresh, but the request's `Cache-Control` does not accept it.
            Some(usable)
                if ResponseAge::from_usable(usable, self.now())
                    .stale_for
                    .is_none() =>
            {
                ForwardReason::Request
            }
            Some(_) => ForwardReason::Stale,
            None if found.key == self.key => ForwardReason::UriMiss,
            None => ForwardReason::VaryMiss,
        }
    }

    fn find(&self) -> Found {
        // The lookup in `cache.rs` has counted this request's use of the response already.
        Lookup::new(&self.environment.cache, self.route, self.key)
            .without_use()
            .find(&self.headers, || self.headers.clone(), self.now())
    }

    /// Whether the cache lookup has another result by now.
    fn has_changed(&self, before: &Found) -> bool {
        let current = self.find();
        current.key != before.key || current.response_address() != before.response_address()
    }

    /// Returns the earliest start time of a fetch whose response this request may use. An earlier
    /// fetch would predate the last purge, the last change of the route's settings or the stale
    /// response that was found.
    fn newer_than(&self, found: &Found) -> Instant {
        let stale = found.usable.as_ref().map(|usable| &usable.response);
        let cache = &self.environment.cache;

        let earliest = match stale {
            Some(stale) => cache.last_purge(&stale.tags).max(stale.began),
            None => cache.last_purge(&self.tags),
        };
        earliest.max(self.route.since)
    }

    /// Builds the question to the region's shared cache: whether it has the response, or else
    /// whether this node is to fetch it.
    fn question(&self, key: FetchKey, newer_than: Instant, fetch_time: Duration) -> TierQuestion {
        TierQuestion {
            key,
            url_key: self.key.key,
            newer_than,
            wait: self.context.snapshot.gateway.cache.wait,
            fetch_time,
        }
    }

    /// How long the route waits for the head of a response.
    fn fetch_time(&self) -> Duration {
        let route = &self.forward.to.route.route;
        let deadlines = route.deadlines_at(&self.forward.to.service().service);
        let total = deadlines.total.unwrap_or(Duration::MAX);
        (deadlines.connect + deadlines.first_byte).min(total)
    }

    fn now(&self) -> Instant {
        self.environment.world.now()
    }
}

/// Returns the reply channel for a fetch in the background, whose result no request reads.
fn unread_reply() -> oneshot::Sender<FetchReply> {
    let (reply, _) = oneshot::channel();
    reply
}

/// The errors that a stale response may replace (RFC 5861, section 4).
pub(super) fn is_error(status: StatusCode) -> bool {
    matches!(status.as_u16(), 500 | 502..=504)
}

/// The request's headers, including the added and identity headers that are normally written only
/// when the request is sent to the endpoint.
pub(super) fn sent_headers(
    forward: &PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> HeaderMap {
    let mut headers = forward.request.headers.clone();
    if !admitted.live_route.names_added_header {
        let added = context.added_headers(&admitted.checked);
        added.insert_into(&mut headers);
        if let Some(host) = added.host {
            headers.insert(header::HOST, host.clone());
        }
    }

    if let Some(identity) = &forward.request.identity {
        for (name, value) in identity.header_fields() {
            headers.append(name, value.clone());
        }
    }

    headers
}
