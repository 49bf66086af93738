//! Lets one request fetch a response while others of its key wait, and remembers for which keys waiting is of no use.

use super::{
    key::CacheKey,
    outcome::NotStored,
    store::{KeyedCache, keyed_cache},
};
use cluster::planted;
use quick_cache::UnitWeighter;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// The most keys whose last fetch is remembered.
const REMEMBERED_MAX: usize = 8192;

/// What requests wait for together. Requests with credentials may not get what others do, and so wait apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FetchKey {
    pub(crate) key: CacheKey,
    pub(crate) needs_public: bool,
}

/// How a fetch has ended without a response for others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FetchFailure {
    /// With the reason, if the response was fetched here and is not stored at all.
    Unstorable(Option<NotStored>),
    /// The service has answered with an error, or not at all.
    Error,
    TimedOut,
}

pub(crate) struct Fetches {
    running: Mutex<BTreeMap<CacheKey, RunningFetch>>,
    /// With the time until which it counts.
    failures: KeyedCache<(FetchFailure, Instant), UnitWeighter>,
}

struct RunningFetch {
    began: Instant,
    end: watch::Receiver<Option<FetchFailure>>,
}

pub(crate) enum Turn {
    Fetch(FetchLead),
    Wait(FetchEnd),
}

/// The duty to fetch for others. Dropping it lets them look into the cache again.
pub(crate) struct FetchLead {
    fetches: Arc<Fetches>,
    key: CacheKey,
    end: watch::Sender<Option<FetchFailure>>,
    pub(crate) began: Instant,
}

pub(crate) struct FetchEnd(watch::Receiver<Option<FetchFailure>>);

impl FetchKey {
    pub(crate) fn number(self) -> CacheKey {
        self.key ^ CacheKey::from(self.needs_public)
    }
}

impl FetchFailure {
    /// Each further failure begins this time anew, and a stored response ends it.
    pub(crate) fn remembered_for(self) -> Duration {
        Duration::from_secs(if matches!(self, Self::Unstorable(_)) { 120 } else { 2 })
    }
}

impl Default for Fetches {
    fn default() -> Self {
        Self { running: Mutex::default(), failures: keyed_cache(1, REMEMBERED_MAX, REMEMBERED_MAX as u64, UnitWeighter) }
    }
}

impl Fetches {
    /// A fetch that began before `newer_than` is not waited for: its response will not be used.
    pub(crate) fn join(self: &Arc<Self>, key: FetchKey, newer_than: Instant, now: Instant) -> Turn {
        let (mut running, key) = (self.running(), key.number());
        if let Some(fetch) = running.get(&key).filter(|fetch| fetch.began >= newer_than && !planted("misses-uncollapsed")) {
            return Turn::Wait(FetchEnd(fetch.end.clone()));
        }
        let (end, ended) = watch::channel(None);
        running.insert(key, RunningFetch { began: now, end: ended });
        Turn::Fetch(FetchLead { fetches: self.clone(), key, end, began: now })
    }

    /// How the last fetch has failed, if that was lately.
    pub(crate) fn last_failure(&self, key: FetchKey, now: Instant) -> Option<FetchFailure> {
        self.failures.get(&key.number()).filter(|(_, until)| now < *until).map(|(failure, _)| failure)
    }

    /// Remembers how a fetch has ended, and tells those that wait for it.
    pub(crate) fn end(&self, key: FetchKey, lead: Option<FetchLead>, failure: Option<FetchFailure>, now: Instant) {
        match failure {
            Some(failure) => self.failures.insert(key.number(), (failure, now + failure.remembered_for())),
            None => _ = self.failures.remove(&key.number()),
        }
        if let Some(lead) = lead {
            lead.end.send_replace(failure);
        }
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<CacheKey, RunningFetch>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for FetchLead {
    fn drop(&mut self) {
        let mut running = self.fetches.running();
        if running.get(&self.key).is_some_and(|fetch| fetch.end.same_channel(&self.end.subscribe())) {
            running.remove(&self.key);
        }
    }
}

impl FetchEnd {
    pub(crate) async fn wait(mut self) -> Option<FetchFailure> {
        // The sender is dropped after the fetch has left the table, so that no request joins one that has ended.
        while self.0.changed().await.is_ok() {}
        *self.0.borrow()
    }
}
