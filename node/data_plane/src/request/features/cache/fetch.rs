//! Fetches a response from an endpoint and stores it in the cache. Each fetch runs in its own task,
//! so it continues if the caller disconnects or reads slowly.

mod download;

use super::{key::is_unknown, miss::is_error};
use crate::request::{
    environment::RequestEnvironment,
    rejection::Rejection,
    send::{forward::ForwardContext, outgoing::OwnRequest},
    state::{
        attempts::Attempts,
        caller_tokens::CallerTokens,
        prepared::Outgoing,
        response_body::{ResponseBody, relayed_body::Relay},
        upstream_request::AttemptBody,
    },
};
use actors::service::choice::Affinity;
use bytes::Bytes;
use cache::{
    coming_body::{BodyPiece, BodyReader as _},
    conditions::Conditions,
    fetches::{FetchFailure, FetchKey, FetchLead, Offer},
    key::CacheKey,
    outcome::NotStored,
    store::{Item, Reservation},
    stored_response::{StoredBody, StoredHead, StoredResponse},
    storing::{self, Freshness, StoringTerms},
    tags::{self, Tag},
    tier::TierLease,
    vary,
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header, response::Parts,
    uri::PathAndQuery,
};
use http_body::Body as _;
use live::snapshot::{LiveCache, LiveDestination, LiveRoute, Snapshot};
use proto::cache::HEAD_BYTES_MAX;
use protocol::{head_checks, incoming_body::InterimResponses};
use std::{sync::Arc, time::Instant};
use telemetry::{request_id::RequestId, traces::Trace};
use tokio::sync::oneshot;

/// One request to an endpoint whose response may be stored, with all that its task needs.
pub(super) struct Fetch {
    pub(super) environment: Arc<RequestEnvironment>,
    pub(super) live: Arc<LiveRoute>,
    pub(super) to: LiveDestination,
    pub(super) affinity: Affinity,
    pub(super) path: PathAndQuery,
    pub(super) raw_query: Option<Bytes>,
    pub(super) headers: HeaderMap,
    pub(super) request_id: RequestId,
    pub(super) trace: Option<Trace>,
    /// The instant from which the fetch's deadlines count.
    pub(super) started: Instant,
    /// Where 1xx responses are passed on to the caller. `None` for a fetch in the background.
    pub(super) interims: Option<Arc<InterimResponses>>,
    pub(super) caller_tokens: Option<Arc<CallerTokens>>,
    /// The cache key of the URL, which all its `Vary` variants share.
    pub(super) url_key: CacheKey,
    /// The cache key under which other requests wait for this fetch.
    pub(super) key: FetchKey,
    /// The purge tags that follow from the request. The response may add more.
    pub(super) tags: Vec<Tag>,
    /// The host of the caller's URL.
    pub(super) host: Box<str>,
    /// The stale cached response that this fetch revalidates.
    pub(super) stale: Option<Arc<StoredResponse>>,
    /// Whether the stale cached response is preferred to an error from the endpoint.
    pub(super) prefers_stale_to_error: bool,
    /// Whether the endpoint gets the caller's conditional headers, such as `If-None-Match`, and its
    /// `Range`.
    pub(super) keeps_conditions: bool,
    /// Whether the request has `Cache-Control: no-store`, which forbids storing its response.
    pub(super) is_no_store: bool,
    /// Held if other requests on this node may wait for this fetch.
    pub(super) lead: Option<FetchLead>,
    /// Held if other nodes of the region may wait for this fetch.
    pub(super) lease: Option<Box<dyn TierLease>>,
}

/// What a fetch sends back to the request that has started it.
pub(super) struct FetchReply {
    pub(super) fetched: Result<Fetched, Rejection>,
    pub(super) attempts: Attempts,
}

pub(super) enum Fetched {
    /// A response with its complete body.
    Whole {
        response: Arc<StoredResponse>,
        /// Whether this is the stale response, which the endpoint has confirmed with a 304.
        is_revalidated: bool,
        not_stored: Option<NotStored>,
    },
    /// A response whose body is still arriving, and why it will not be stored. With `None`, it is
    /// stored once it is complete.
    Streamed(Response<ResponseBody>, Option<NotStored>),
}

/// The caching terms of a response that may be stored, taken from its head: freshness, `Vary`
/// headers and purge tags.
#[derive(Clone, Default)]
struct Storable {
    freshness: Freshness,
    vary: Vec<HeaderName>,
    tags: Vec<Tag>,
}

/// When a fetch for the cache began, and when its response was received.
#[derive(Clone, Copy)]
struct Timing {
    began: Instant,
    received: Instant,
}

/// The request that has caused a cache fetch, until it has got its reply.
struct WaitingCaller {
    reply: Option<oneshot::Sender<FetchReply>>,
    /// The upstream attempts of the cache fetch. They go to the waiting request with the reply, and
    /// come back if its caller has left.
    attempts: Attempts,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AttemptEnd {
    Succeeded,
    Failed,
}

impl Fetch {
    /// Fetches a response, stores it if allowed, and replies to the caller. The configuration
    /// snapshot is released once the response head has arrived, because the body may never end.
    pub(super) async fn run(
        mut self,
        snapshot: Arc<Snapshot>,
        mut reply: oneshot::Sender<FetchReply>,
    ) {
        let began = self.now();
        let mut attempts = Attempts::default();
        let answer = tokio::select! {
            biased;
            answer = self.ask_endpoint(snapshot, &mut attempts) => answer,
            // The caller has left. A fetch without `lead` is then given up: no other request waits
            // for it, and its response is not likely to be stored.
            () = reply.closed(), if self.lead.is_none() => {
                return attempts.end(self.now(), false, None);
            }
        };

        attempts.is_of_cache = true;
        let answered = answer.as_ref().map(Response::status);
        self.outgoing()
            .count_outcome("a cache fetch", &self.path, answered, &self.environment);

        let mut caller = WaitingCaller {
            reply: Some(reply),
            attempts,
        };
        let (mut head, body) = match answer {
            Ok(response) => response.into_parts(),
            Err(rejection) => return self.fail(rejection, &mut caller),
        };

        let received = self.now();
        let timing = Timing { began, received };
        self.prepare_head(&mut head.headers);
        if head.status == StatusCode::NOT_MODIFIED
            && let Some(stale) = self.stale.clone()
        {
            return self.refresh(&stale, &head.headers, timing, &mut caller);
        }

        let mut memory = self.environment.cache.store.reserve();
        match self.reserve_if_storable(&head, &body, timing, &mut memory) {
            Ok(storable) => {
                self.read_body(head, body, storable, timing, memory, &mut caller)
                    .await
            }
            Err(why) => {
                self.end_unstored(why, head.status);
                let response = Response::from_parts(head, body);
                caller.send(Ok(Fetched::Streamed(response, Some(why))));
            }
        }
    }

    async fn ask_endpoint(
        &self,
        snapshot: Arc<Snapshot>,
        attempts: &mut Attempts,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let mut headers = self.headers.clone();
        if !self.keeps_conditions {
            Conditions::remove_from(&mut headers);
        }

        if let Some(stale) = &self.stale {
            if let Some(tag) = stale.head.get(&header::ETAG) {
                headers.insert(header::IF_NONE_MATCH, tag.clone());
            }
            if let Some(date) = stale.head.get(&header::LAST_MODIFIED) {
                headers.insert(header::IF_MODIFIED_SINCE, date.clone());
            }
        }

        let request = OwnRequest {
            method: Method::GET,
            path: self.path.clone(),
            raw_query: self.raw_query.clone(),
            headers,
            body: AttemptBody::Empty,
            made_for: Some(&self.to.service),
        };

        let context = ForwardContext {
            started: self.started,
            trace: self.trace.as_ref(),
            interims: self.interims.as_ref(),
            caller_tokens: self.caller_tokens.as_ref(),
            ..ForwardContext::own(&self.environment.world, attempts)
        };
        self.outgoing()
            .send(request, (&snapshot, &self.request_id), context)
            .await
    }

    fn outgoing(&self) -> Outgoing<'_> {
        Outgoing {
            route: &self.live,
            destination: &self.to,
            affinity: self.affinity,
        }
    }

    /// Removes the headers that are not stored, and adds a missing `Date`.
    fn prepare_head(&self, headers: &mut HeaderMap) {
        head_checks::strip_response(headers);
        let edits = &self.live.route.response.headers;
        if edits.removes_original(header::SET_COOKIE.as_str()) {
            headers.remove(header::SET_COOKIE);
        }

        headers.entry(header::DATE).or_insert_with(|| {
            let date = httpdate::fmt_http_date(self.environment.world.wall_time());
            HeaderValue::try_from(date).expect("a date is a value")
        });
    }

    /// Decides whether a new response may be stored, and reserves memory for the part of its body
    /// whose size is known.
    fn reserve_if_storable(
        &self,
        head: &Parts,
        body: &ResponseBody,
        timing: Timing,
        memory: &mut Reservation,
    ) -> Result<Storable, NotStored> {
        let storable = self.judge(head.status, &head.headers, timing)?;

        // A response that is translated from a gRPC stream has the status 200 even if its body ends
        // with an error, which must not be stored.
        if self.to.service.methods.is_some() && body.size_hint().exact().is_none() {
            return Err(NotStored::Stream);
        }

        self.make_room(memory, body.size_hint().lower())?;
        Ok(storable)
    }

    /// Decides from its head whether a response may be stored, and on which terms.
    fn judge(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        timing: Timing,
    ) -> Result<Storable, NotStored> {
        if self.is_no_store {
            return Err(NotStored::RequestNoStore);
        }
        if self.prefers_stale_to_error && is_error(status) {
            return Err(NotStored::Status);
        }

        // Some endpoints answer a range request with 200 instead of 206, and still send only the
        // part.
        if self.keeps_conditions
            && headers.contains_key(header::CONTENT_RANGE)
            && Conditions::from_headers(&self.headers).has_range()
        {
            return Err(NotStored::Partial);
        }

        let delay = timing.received - timing.began;
        let wall = self.environment.world.wall_time();
        let terms = StoringTerms {
            policy: &self.route().policy,
            needs_public: self.key.needs_public,
            delay,
            wall,
        };
        let freshness = storing::judge(status, headers, &terms)?;

        let head_size: usize = headers
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len())
            .sum();
        if head_size > HEAD_BYTES_MAX / 2 {
            return Err(NotStored::TooLarge);
        }

        let mut vary = vary::names(headers).ok_or(NotStored::Vary)?;
        let is_for_all = freshness.is_public && !self.key.is_per_caller;
        if !is_for_all && self.varies_by_unknown_headers() {
            vary.push(vary::UNKNOWN_HEADERS.clone());
        }
        let tags = tags::for_response(headers)
            .ok_or(NotStored::Tags)?
            .into_iter()
            .flat_map(|tag| tag.forms(&self.host, self.live.route.place.document()))
            .collect();

        Ok(Storable {
            freshness,
            vary,
            tags,
        })
    }

    /// Whether this request or an earlier one for its URL has had headers whose meaning is not known.
    /// A response without variants would replace the variants of those.
    fn varies_by_unknown_headers(&self) -> bool {
        self.key.unknown_headers.is_some()
            || matches!(
                self.environment.cache.store.peek(self.url_key),
                Some(Item::Varies(names)) if names.contains(&vary::UNKNOWN_HEADERS)
            )
    }

    /// Grows the memory reserved for the body to `length` bytes, or says why a body of that length
    /// cannot be stored.
    fn make_room(&self, memory: &mut Reservation, length: u64) -> Result<(), NotStored> {
        let store = &self.environment.cache.store;
        if length > store.body_max() as u64 {
            return Err(NotStored::TooLarge);
        }
        if !store.may_keep(length as usize) || !memory.grow_to(length as usize) {
            return Err(NotStored::NoMemory);
        }

        Ok(())
    }

    /// Refreshes a stale response that the endpoint has confirmed as unchanged.
    fn refresh(
        &mut self,
        stale: &StoredResponse,
        confirmation: &HeaderMap,
        timing: Timing,
        caller: &mut WaitingCaller,
    ) {
        let headers = stale.head.updated_by(confirmation);
        let body = stale.body.clone();
        let (response, not_stored) = match self.judge(stale.status, &headers, timing) {
            Ok(storable) => {
                let response = self.new_response(stale.status, &headers, body, storable, timing);
                let not_stored = self.store(&response);
                (response, not_stored)
            }
            Err(why) => {
                self.end_unstored(why, stale.status);

                // This caller still gets the response, which has just been confirmed.
                let terms = Storable::default();
                let response = self.new_response(stale.status, &headers, body, terms, timing);
                (response, Some(why))
            }
        };

        caller.end_attempt(self.now(), AttemptEnd::Succeeded);
        caller.send(Ok(Fetched::Whole {
            response,
            is_revalidated: true,
            not_stored,
        }));
    }

    fn new_response(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        body: StoredBody,
        storable: Storable,
        timing: Timing,
    ) -> Arc<StoredResponse> {
        let Storable {
            freshness,
            vary,
            tags,
        } = storable;
        let writer = self.environment.cache.secret.load().writer();
        let url = FetchKey {
            key: self.url_key,
            ..self.key
        };

        Arc::new(StoredResponse {
            key: self.url_key,
            variant: vary::variant(writer, url, &vary, &self.headers),
            vary: vary.into(),
            status,
            head: StoredHead::new(headers),
            body,
            tags: [&self.tags[..], &tags].concat().into(),
            began: timing.began,
            received: timing.received,
            freshness,
            unpurged_for: 0.into(),
        })
    }

    /// Stores a response, offers it to the waiting requests, and ends the fetch. Returns why the
    /// response was not stored, if it was not.
    fn store(&mut self, response: &Arc<StoredResponse>) -> Option<NotStored> {
        let is_new_variant = self.stale.is_none() && self.key.key != self.url_key;
        if is_new_variant && response.vary.contains(&vary::UNKNOWN_HEADERS) {
            let unknown = self
                .headers
                .iter()
                .filter(|(name, _)| is_unknown(name, &self.live));
            self.route().header_misses.add(unknown, response.received);
        }

        let is_stored = self.environment.cache.insert(response);
        if let Some(lead) = &mut self.lead {
            lead.offer(Offer {
                response: response.clone(),
                coming: None,
            });
        }

        if !is_stored {
            self.count_not_stored(NotStored::Purged);
            self.end_without_result();
            return Some(NotStored::Purged);
        }

        // A response that has to be revalidated for each use cannot be shared. Recording that as a
        // failure keeps the next requests from waiting for each other.
        if response.freshness.is_never_fresh() {
            self.end(Err(FetchFailure::Unstorable(None)));
        } else {
            self.end(Ok(response.clone()));
        }

        None
    }

    /// Ends a fetch whose response is not stored. After an error of the service, the stale response
    /// is kept; any other lasting reason removes it.
    fn end_unstored(&mut self, why: NotStored, status: StatusCode) {
        self.count_not_stored(why);

        match why {
            // These reasons lie in this one request, so the next response may well be storable.
            NotStored::Partial | NotStored::RequestNoStore => self.end_without_result(),
            _ if status.is_server_error() => self.end(Err(FetchFailure::Outage)),
            _ if status == StatusCode::TOO_MANY_REQUESTS => self.end(Err(FetchFailure::Error)),
            _ => {
                if let Some(stale) = &self.stale {
                    self.environment.cache.store.remove(stale);
                }
                self.end(Err(FetchFailure::Unstorable(Some(why))));
            }
        }
    }

    /// Ends a fetch that has got no usable response, and sends the rejection to the caller.
    fn fail(&mut self, rejection: Rejection, caller: &mut WaitingCaller) {
        match rejection {
            // The issuer refuses to exchange this caller's token for one that the service takes.
            // That is no outage, so the stale response must not be served in place of the error.
            Rejection::NotExchanged | Rejection::Unidentified(_) => {
                if let Some(stale) = &self.stale {
                    self.environment.cache.store.remove(stale);
                }
                self.end_without_result();
            }
            Rejection::FirstByteTimeout => self.end(Err(FetchFailure::TimedOut)),
            _ => self.end(Err(FetchFailure::Outage)),
        }

        caller.end_attempt(self.now(), AttemptEnd::Failed);
        caller.send(Err(rejection));
    }

    /// Ends the fetch, and notifies the requests that wait for it on this node and in the region.
    fn end(&mut self, result: Result<Arc<StoredResponse>, FetchFailure>) {
        self.environment.cache.fetches.end(
            self.key,
            self.lead.take(),
            result.as_ref().err().copied(),
            self.environment.world.now(),
        );

        if let Some(lease) = self.lease.take() {
            tokio::spawn(lease.end(result));
        }
    }

    /// Releases the waiting requests without recording a result for the cache key.
    fn end_without_result(&mut self) {
        self.lead = None;
        self.lease = None;
    }

    fn count_not_stored(&self, why: NotStored) {
        self.route()
            .metrics
            .count_not_stored(why as usize, why.as_str());
    }

    fn route(&self) -> &LiveCache {
        self.live
            .cache
            .as_ref()
            .expect("only a route with a cache fetches")
    }

    fn now(&self) -> Instant {
        self.environment.world.now()
    }
}

impl WaitingCaller {
    /// Sends the result of the fetch to the waiting request. Only the first reply is sent.
    fn send(&mut self, fetched: Result<Fetched, Rejection>) {
        let Some(reply) = self.reply.take() else {
            return;
        };

        let attempts = std::mem::take(&mut self.attempts);
        if let Err(unsent) = reply.send(FetchReply { fetched, attempts }) {
            self.attempts = unsent.attempts;
        }
    }

    /// Starts streaming a fetched response to the waiting request: sends the head, and the part of
    /// the body that has arrived.
    fn begin_relay(
        &mut self,
        head: &Parts,
        body_so_far: Bytes,
        length: Option<u64>,
        not_stored: Option<NotStored>,
    ) -> Relay {
        let (relay, body) = Relay::new(length);
        if !body_so_far.is_empty() {
            relay.send(BodyPiece::Data(body_so_far));
        }

        let response = Response::from_parts(head.clone(), body);
        self.send(Ok(Fetched::Streamed(response, not_stored)));
        relay
    }

    /// Ends the upstream attempt, so that it does not count as in flight while the caller is still
    /// reading.
    fn end_attempt(&mut self, now: Instant, end: AttemptEnd) {
        let has_failed = end == AttemptEnd::Failed;
        let endpoint_failure = self.attempts.broken_off.flatten();
        self.attempts.end(now, has_failed, endpoint_failure);
        drop(self.attempts.take_in_flight());
    }
}
