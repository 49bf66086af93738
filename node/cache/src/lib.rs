//! A node's response cache, and the rules of RFC 9111 for storing and reusing responses.
//! `request/features/cache.rs` applies them to a request.
//!
//! `directives`, `storing`, `reuse`, `conditions` and `vary` implement the rules. `store` holds the
//! responses in memory, `fetches` tracks upstream fetches in progress, and `purge_times` records
//! what was purged when. `tier` lets the nodes of a region share responses.
//!
//! It sends nothing: `outbound` and `membership` carry responses between nodes. A cached response
//! never appears newer than it is, because nodes exchange only durations, and round towards older.

pub mod coming_body;
pub mod conditions;
pub mod directives;
pub mod fetches;
pub mod header_misses;
pub mod key;
pub(crate) mod lent;
pub mod outcome;
mod purge_times;
mod repeated_purges;
pub mod reuse;
pub mod store;
pub mod stored_response;
pub mod storing;
pub mod tags;
pub mod tier;
pub mod vary;

use self::{
    fetches::Fetches,
    key::{CacheKey, CacheSecret},
    purge_times::PurgeTimes,
    repeated_purges::RepeatedPurges,
    store::{Item, Store},
    stored_response::{StoredBody, StoredResponse},
    tags::Tag,
    tier::SharedItem,
};
use arc_swap::ArcSwap;
use cluster::{
    World, lock,
    purges::{Purge, PurgeLogs, PurgeMessage, PurgePosition, REMEMBERED_FOR},
};
use config::CacheConfig;
use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use telemetry::metrics::{CacheMetrics, Metrics};
use tokio::{sync::Notify, time::sleep};

/// The longest time for which a cached response is used, from the beginning of its fetch. A node
/// that is cut off from its cluster for longer would miss purges.
const USED_FOR: Duration = Duration::from_secs(24 * 60 * 60);
const _: () = assert!(USED_FOR.as_secs() < REMEMBERED_FOR.as_secs());

/// The node's cache of responses. It outlives revisions of the configuration.
pub struct ResponseCache {
    world: Arc<dyn World>,
    /// The secret for cache keys and encryption: the cluster's, once the node has its keyring.
    pub secret: ArcSwap<CacheSecret>,
    pub store: Store,
    pub fetches: Arc<Fetches>,
    pub metrics: CacheMetrics,
    purge_times: PurgeTimes,
    /// A lock held from the moment that a purge gets its time until it is in `purge_times`.
    recording: Mutex<()>,
    repeated: Mutex<RepeatedPurges>,
    has_repeated: Notify,
    /// A summary of which routes the other members of the cluster cache, as computed by
    /// `OtherCaches::summary`.
    pub other_caches: AtomicU64,
    /// Notifies the one task that frees the memory of purged responses.
    pub purged: Notify,
    /// The logs of purges that members exchange. `None` without a cluster.
    logs: Option<Mutex<PurgeLogs>>,
    /// Notifies all waiting tasks whenever cache purges have been added to the logs that cluster
    /// members exchange.
    pub logs_grown: Notify,
}

/// A cached response that may still be used: it has not been purged, or only softly, which makes it
/// stale.
pub struct Usable {
    pub response: Arc<StoredResponse>,
    pub softly_purged: Option<Instant>,
}

impl ResponseCache {
    pub fn new(
        world: &Arc<dyn World>,
        config: &CacheConfig,
        metrics: &Arc<Metrics>,
        has_cluster: bool,
    ) -> Self {
        Self {
            world: world.clone(),
            secret: ArcSwap::from_pointee(CacheSecret::random(&**world)),
            store: Store::new(config),
            fetches: Arc::default(),
            metrics: CacheMetrics::new(metrics),
            purge_times: PurgeTimes::new(world.now(), world.random_u64()),
            recording: Mutex::default(),
            repeated: Mutex::default(),
            has_repeated: Notify::new(),
            other_caches: 0.into(),
            purged: Notify::new(),
            logs: has_cluster.then(Mutex::default),
            logs_grown: Notify::new(),
        }
    }

    /// Returns the response if it is still usable, or `None` if it was purged or is too old.
    #[inline]
    pub fn check(&self, response: Arc<StoredResponse>, now: Instant) -> Option<Usable> {
        let tags = &response.tags;
        let since = response.purgeable_since();
        let is_usable = now.saturating_duration_since(response.began) < USED_FOR
            && !self.purge_times.is_purged(tags, since);
        let softly_purged = self.purge_times.softly_purged(tags, since);
        is_usable.then_some(Usable {
            response,
            softly_purged,
        })
    }

    /// Removes the cached responses that were purged, or that `is_wanted` rejects. The rest are
    /// marked as not purged up to now, so that `purge_times` may drop earlier purges.
    pub fn sweep(&self, is_wanted: impl Fn(&StoredResponse) -> bool) {
        let now = {
            let _recording = self.recording.lock();
            self.world.now()
        };

        self.store.retain(|response| {
            let Some(usable) = self.check(response.clone(), now) else {
                return false;
            };
            if !is_wanted(response) {
                return false;
            }

            if usable.softly_purged.is_none() {
                response.unpurged_for.store(
                    now.saturating_duration_since(response.began).as_micros() as u64,
                    Relaxed,
                );
            }

            true
        });
    }

    pub fn new_body(&self, bytes: Box<[u8]>) -> StoredBody {
        StoredBody {
            bytes: self.store.lent.keep(bytes),
            id: self.world.random_u64(),
        }
    }

    /// Returns when one of the cache tags was last purged, even softly (marked stale). Only
    /// responses whose fetch began later are unaffected.
    pub fn last_purge(&self, tags: &[Tag]) -> Instant {
        self.purge_times.last(tags)
    }

    /// Whether one of the cache tags was purged, if only softly (marked stale), at this time or
    /// later.
    pub fn is_purged(&self, tags: &[Tag], since: Instant) -> bool {
        self.purge_times.is_purged(tags, since)
            || self.purge_times.softly_purged(tags, since).is_some()
    }

    /// Stores a response, unless it was purged while it was fetched. Returns whether it did.
    pub fn insert(&self, response: &Arc<StoredResponse>) -> bool {
        let is_current = !self.purge_times.is_purged(&response.tags, response.began);
        if is_current {
            self.store.insert_response(response);
        }
        is_current
    }

    /// Stores a cache entry from the region's shared cache. A response is ignored if it is not for
    /// the key `asked_for`, or is too large to keep now.
    pub fn insert_shared(&self, item: SharedItem, asked_for: CacheKey) {
        match item {
            SharedItem::Response(response) if !self.store.may_keep(response.body.bytes.len()) => {}
            SharedItem::Response(response)
                if response.variant == asked_for || response.key == asked_for =>
            {
                _ = self.insert(&response)
            }
            SharedItem::Response(_) => {}
            SharedItem::Varies(names) => self.store.insert(asked_for, Item::Varies(names)),
        }
    }

    /// Purges this node's cache at once, and appends the purges to the log that is replicated to
    /// the other members. Returns the log position that they have to reach; `None` without a
    /// cluster.
    pub fn purge(&self, purges: &[Purge]) -> Option<PurgePosition> {
        let now = self.world.now();
        self.record(purges);
        self.metrics.count_purges("own", purges.len());
        let position = self.logs()?.add(purges, self.world.random_u64(), now);
        self.logs_grown.notify_waiters();
        Some(position)
    }

    /// Schedules repeated cache purges of the tags, after a write request that got no response: its
    /// endpoint may still carry out the write.
    pub fn purge_again_later(&self, tags: &[Tag]) {
        lock(&self.repeated).add(tags, self.world.now());
        self.has_repeated.notify_one();
    }

    /// Makes the scheduled repeats of purges when they are due. Runs until the future is dropped.
    pub async fn repeat_purges(&self) {
        loop {
            let (due, is_empty) = {
                let mut repeated = lock(&self.repeated);
                (repeated.take_due(self.world.now()), repeated.is_empty())
            };

            if !due.is_empty() {
                self.purge(&due);
            }

            if is_empty {
                self.has_repeated.notified().await
            } else {
                sleep(repeated_purges::FIRST_AFTER / 2).await
            }
        }
    }

    /// Whether another cluster member caches responses for a different set of routes than this node
    /// does. `own` is the digest of this node's cached routes.
    #[inline]
    pub fn is_elsewhere_too(&self, own: u64) -> bool {
        let others = self.other_caches.load(Relaxed);
        others != 0 && others != own
    }

    /// Applies the cache purges that a peer has sent, and returns the replies to that peer.
    pub fn receive_purges(
        &self,
        message: PurgeMessage,
        is_from_other_region: bool,
    ) -> Vec<PurgeMessage> {
        // The lock is held until they are made, so that no position is confirmed before.
        let Some(mut logs) = self.logs() else {
            return Vec::new();
        };

        let now = self.world.now();
        let mut received = logs.receive(message, is_from_other_region, now);
        self.metrics.count_purges("peer", received.purges.len());
        if received.has_gap {
            received.purges.push(Tag::ALL.purge(false));
            self.metrics.count_purges("gap", 1);
        }

        if !received.purges.is_empty() {
            self.record(&received.purges);
            self.logs_grown.notify_waiters();
        }

        received.replies
    }

    fn record(&self, purges: &[Purge]) {
        let _recording = self.recording.lock();
        self.purge_times.record(purges, self.world.now());
        if purges.iter().any(|purge| !purge.is_soft()) {
            self.purged.notify_one();
        }
    }

    /// Waits until this node has applied all cache purges before `position` in the cluster's purge
    /// logs.
    pub async fn reach(&self, position: PurgePosition) {
        loop {
            let grown = self.logs_grown.notified();
            if self.logs().is_none_or(|logs| logs.has_reached(position)) {
                return;
            }
            grown.await;
        }
    }

    pub fn logs(&self) -> Option<MutexGuard<'_, PurgeLogs>> {
        self.logs.as_ref().map(|logs| lock(logs))
    }

    /// The share of responses, from 0 to 1, that the purges of the last minute have removed
    /// although they were meant for others.
    pub fn purge_collisions(&self) -> f64 {
        self.purge_times.collisions(self.world.now())
    }
}
