//! Collapses cache misses: one request fetches a response while others with the same cache key
//! wait. Also remembers for which keys waiting is of no use.

use crate::{
    coming_body::ComingBody,
    key::CacheKey,
    outcome::NotStored,
    store::{KeyedCache, keyed_cache},
    stored_response::StoredResponse,
    vary::UNKNOWN_HEADERS,
};
use cluster::lock;
use quick_cache::UnitWeighter;
use std::{
    collections::BTreeMap,
    num::NonZeroU64,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// The most cache keys for which the failure of the last upstream fetch is remembered.
const REMEMBERED_MAX: usize = 8192;

/// After a request has waited this long for a fetch, a second fetch begins. All waiting requests
/// get the first response.
pub const STALLED_AFTER: Duration = Duration::from_secs(5);

/// The key by which concurrent cache misses share one upstream fetch. Requests with credentials may
/// not get what others do, and so wait separately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchKey {
    pub key: CacheKey,
    pub needs_public: bool,
    /// A hash of the request's headers whose meaning is not known. `None` if it has none.
    pub unknown_headers: Option<NonZeroU64>,
    /// Whether the route keeps callers apart, whatever a response says. It then also keeps apart the
    /// tenants that one caller may name in unknown headers.
    pub is_per_caller: bool,
}

/// Why the upstream fetch for a cache miss has produced no response that the waiting requests can
/// use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FetchFailure {
    /// The fetched response may not be shared with the waiting requests. Holds the reason if this
    /// node fetched the response itself and did not cache it at all.
    Unstorable(Option<NotStored>),
    /// The service has answered this node's fetch with a server error, or not at all.
    Outage,
    /// The service has answered with 429, or the fetch of another node has brought no response.
    Error,
    TimedOut,
}

pub struct Fetches {
    running: Mutex<BTreeMap<CacheKey, RunningFetch>>,
    /// The last failure of each cache key's upstream fetch, with the time until which it is
    /// remembered.
    failures: KeyedCache<(FetchFailure, Instant), UnitWeighter>,
}

struct RunningFetch {
    began: Instant,
    /// When the latest request to the endpoint began for this cache key.
    last_began: Instant,
    progress: watch::Sender<FetchProgress>,
}

/// The state of an upstream fetch, as published to the requests that wait for it: its response, its
/// end, or its failure.
#[derive(Clone, Default)]
pub struct FetchProgress {
    pub offer: Option<Offer>,
    pub is_ended: bool,
    pub failure: Option<FetchFailure>,
}

/// A response for the requests that wait for the same upstream fetch after a cache miss. It may
/// never be stored in the cache.
#[derive(Clone)]
pub struct Offer {
    pub response: Arc<StoredResponse>,
    /// The body that is still being fetched, which stands in for the body of `response`.
    pub coming: Option<Arc<ComingBody>>,
}

pub enum Turn {
    Fetch(FetchLead),
    Wait(AwaitedFetch),
}

/// Held by the request that fetches a response for others. Dropping it makes the waiting requests
/// look into the cache again.
pub struct FetchLead {
    fetches: Arc<Fetches>,
    key: CacheKey,
    progress: watch::Sender<FetchProgress>,
    pub began: Instant,
    /// Whether this is an extra fetch for a cache key whose first fetch has stalled, and has no
    /// response to share yet. If it ends, the requests keep waiting for the first.
    is_spare: bool,
}

pub struct AwaitedFetch(watch::Receiver<FetchProgress>);

impl FetchKey {
    /// Whether the request may get a response that is stored under its key.
    pub fn may_use(self, response: &StoredResponse) -> bool {
        let is_public = response.freshness.is_public;
        let is_for_these_headers =
            || self.unknown_headers.is_none() || response.vary.contains(&UNKNOWN_HEADERS);

        (is_public || !self.needs_public)
            && (is_public && !self.is_per_caller || is_for_these_headers())
    }

    pub fn number(self) -> CacheKey {
        self.key ^ CacheKey::from(self.needs_public)
    }
}

impl FetchFailure {
    /// How long this failure of an upstream fetch is remembered for its cache key. Each further
    /// failure restarts the time, and a stored response ends it.
    pub fn remembered_for(self) -> Duration {
        Duration::from_secs(if matches!(self, Self::Unstorable(_)) {
            120
        } else {
            2
        })
    }
}

impl Default for Fetches {
    fn default() -> Self {
        Self {
            running: Mutex::default(),
            failures: keyed_cache(1, REMEMBERED_MAX, REMEMBERED_MAX as u64, UnitWeighter),
        }
    }
}

impl Fetches {
    /// Joins the running upstream fetch for a cache key, or starts one. A fetch that began before
    /// `newer_than` is too old to be joined.
    pub fn join(self: &Arc<Self>, key: FetchKey, newer_than: Instant, now: Instant) -> Turn {
        let mut running = self.running();
        let key = key.number();
        if let Some(fetch) = running.get(&key).filter(|fetch| fetch.began >= newer_than) {
            return Turn::Wait(AwaitedFetch(fetch.progress.subscribe()));
        }

        let progress = watch::Sender::default();
        running.insert(
            key,
            RunningFetch {
                began: now,
                last_began: now,
                progress: progress.clone(),
            },
        );

        Turn::Fetch(FetchLead {
            fetches: self.clone(),
            key,
            progress,
            began: now,
            is_spare: false,
        })
    }

    /// Starts an extra upstream fetch for a cache key whose fetch stalls, unless one began
    /// recently. The pauses between extra fetches double.
    pub fn help(self: &Arc<Self>, key: FetchKey, now: Instant) -> Option<FetchLead> {
        let mut running = self.running();
        let key = key.number();
        let fetch = running
            .get_mut(&key)
            .filter(|it| now >= it.last_began + STALLED_AFTER.max(it.last_began - it.began))?;
        fetch.last_began = now;

        Some(FetchLead {
            fetches: self.clone(),
            key,
            progress: fetch.progress.clone(),
            began: now,
            is_spare: true,
        })
    }

    /// Returns how the last upstream fetch for this cache key failed, if the failure is still
    /// remembered.
    pub fn last_failure(&self, key: FetchKey, now: Instant) -> Option<FetchFailure> {
        self.failures
            .get(&key.number())
            .filter(|(_, until)| now < *until)
            .map(|(failure, _)| failure)
    }

    /// Remembers how the upstream fetch for a cache key has ended, and tells the requests that wait
    /// for it.
    pub fn end(
        &self,
        key: FetchKey,
        lead: Option<FetchLead>,
        failure: Option<FetchFailure>,
        now: Instant,
    ) {
        match failure {
            Some(failure) => self
                .failures
                .insert(key.number(), (failure, now + failure.remembered_for())),
            None => _ = self.failures.remove(&key.number()),
        }

        if let Some(mut lead) = lead
            .filter(|lead| !lead.is_spare || matches!(failure, Some(FetchFailure::Unstorable(_))))
        {
            lead.is_spare = false;
            lead.progress
                .send_if_modified(|progress| (progress.failure = failure, false).1);
        }
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<CacheKey, RunningFetch>> {
        lock(&self.running)
    }
}

impl FetchLead {
    /// Offers a response to the requests that wait for this fetch. The fetch repeats the offer with
    /// each chunk of the body, so a body that stalls is not offered again and no further request
    /// gets stuck with it.
    pub fn offer(&mut self, offer: Offer) {
        self.is_spare = false;
        self.progress
            .send_modify(|progress| progress.offer = Some(offer));
    }

    /// Notes that the request to the endpoint begins now. The time until now was spent waiting for
    /// the region's cache tier.
    pub fn begin_fetch(&self, now: Instant) {
        self.fetches
            .running()
            .entry(self.key)
            .and_modify(|fetch| fetch.last_began = now.max(fetch.last_began));
    }
}

impl Drop for FetchLead {
    fn drop(&mut self) {
        if self.is_spare {
            return;
        }

        let mut running = self.fetches.running();
        if running
            .get(&self.key)
            .is_some_and(|fetch| fetch.progress.same_channel(&self.progress))
        {
            running.remove(&self.key);
        }

        // After it has left the table, so that no request joins one that has ended.
        self.progress
            .send_modify(|progress| progress.is_ended = true);
    }
}

impl AwaitedFetch {
    /// Waits until the upstream fetch that this request has joined offers a response or ends, and
    /// returns its new state.
    pub async fn next(&mut self) -> FetchProgress {
        let is_over = self.0.changed().await.is_err();
        let progress = self.0.borrow_and_update().clone();
        FetchProgress {
            is_ended: progress.is_ended || is_over,
            ..progress
        }
    }
}
