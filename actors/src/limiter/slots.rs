//! Counts the requests that each key of a concurrency limit has in flight on this node.
//!
//! A request takes a slot (a `Slot`) with one compare-and-swap, and gives it back by dropping it.
//! Only the first request of a key locks its shard for writing. A counter is freed once nothing
//! refers to it, so memory use depends on the requests in flight, not on the number of keys that
//! callers have used. `slot_sync.rs` lowers a key's maximum to this node's share of the cluster's
//! limit. The node that owns the key computes that share in `cluster/src/limits/slot_account.rs`.

use super::{LimitCheck, LimitPolicy, Limiter, SHARDS, key::KeyHash, table::SHARD_BITS};
use cluster::{
    limits::{
        LimitKey,
        slot_account::{EXACT, UNRESTRICTED},
    },
    lock,
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, Weak,
        atomic::{
            AtomicBool, AtomicU32, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
};

/// A shard frees its unused counters when it has twice as many as were in use last time, and at
/// least this many.
const PURGE_LEN_MIN: usize = 64;

/// The most changed concurrency counters of one shard that wait to be reported. Further ones are
/// queued by their next change.
const CHANGED_MAX: usize = 1_024;

/// The increment of [`SlotCounter::requests`] that counts one request both as admitted (upper 32
/// bits) and as in flight (lower 32 bits).
const ONE_ADMITTED_AND_HELD: u64 = (1 << 32) + 1;

type ChangedCounters = Mutex<Vec<Arc<SlotCounter>>>;

/// A slot of a concurrency limit, held by one request in flight. Dropping it frees the slot.
#[derive(Debug)]
pub struct Slot(Arc<SlotCounter>);

/// How many requests of one key are in flight on this node, and how many are allowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotUsage {
    pub held: u32,
    /// The limit, or this node's share of it.
    pub allowed: u32,
}

pub(super) struct SlotTable {
    shards: Box<[SlotShard]>,
    /// The number of nodes by which a cluster-wide concurrency limit is divided while this node has
    /// not been granted a share for a key. It is above 1 only right after a restart.
    expected_nodes: AtomicU32,
}

#[derive(Default)]
#[repr(align(64))]
struct SlotShard {
    counters: RwLock<ShardCounters>,
    changed: Arc<ChangedCounters>,
}

#[derive(Default)]
struct ShardCounters {
    by_key: BTreeMap<KeyHash, Arc<SlotCounter>>,
    purge_len: usize,
}

#[derive(Debug)]
pub(super) struct SlotCounter {
    pub(super) key: KeyHash,
    /// The upper 32 bits count the requests admitted so far, and wrap around. The lower 32 bits
    /// count those in flight.
    requests: AtomicU64,
    refused: AtomicU32,
    share: AtomicU32,
    /// The concurrency limit as of the last request. The upper 32 bits identify the limit on this
    /// node, and the lower 32 bits hold its maximum of requests in flight and the `EXACT` flag.
    limit: AtomicU64,
    is_queued: AtomicBool,
    /// The shard's queue of changed counters; `None` if this node counts the key alone.
    changed: Option<Weak<ChangedCounters>>,
}

/// A snapshot of the request counter of one concurrency limit key. `admitted` wraps around.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct SlotSample {
    pub(super) limit: u32,
    pub(super) held: u32,
    pub(super) admitted: u32,
}

impl Limiter {
    /// Takes a slot of a concurrency limit. Returns `None` if the key has none free, also in shadow
    /// mode. The check's cost is ignored.
    pub fn take_slot(&self, check: &LimitCheck<'_>) -> Option<Slot> {
        let LimitCheck { policy, key, .. } = *check;
        let counter = self.slots.counter(key, policy.is_cluster_wide());
        let limit = u64::from(policy.state().number()) << 32
            | policy.burst()
            | if policy.is_exact() { EXACT.into() } else { 0 };
        if counter.limit.load(Relaxed) != limit {
            counter.limit.store(limit, Relaxed);
        }

        let allowed = self.slots.allowed(policy, counter.share.load(SeqCst));
        let take = |requests: u64| {
            ((requests as u32) < allowed).then(|| requests.wrapping_add(ONE_ADMITTED_AND_HELD))
        };

        let is_taken = counter.requests.try_update(SeqCst, SeqCst, take).is_ok();
        if !is_taken {
            counter.refused.fetch_add(1, Relaxed);
        }
        counter.queue();

        is_taken.then(|| Slot(counter))
    }

    pub fn slot_usage(&self, policy: &LimitPolicy, key: KeyHash) -> SlotUsage {
        let counters = self.slots.shard(key).read();
        let (held, share) = counters.by_key.get(&key).map_or((0, UNRESTRICTED), |it| {
            (it.sample().held, it.share.load(Relaxed))
        });
        SlotUsage {
            held,
            allowed: self.slots.allowed(policy, share),
        }
    }

    /// Whether a key received from another node belongs to a concurrency limit.
    pub fn is_concurrent(&self, key: &LimitKey) -> bool {
        self.registry()
            .limit_by_id(key.limit)
            .is_some_and(|registered| registered.limit.concurrent.is_some())
    }

    /// Returns a function that tells how many requests of a limit were in flight on this node at
    /// the time of this call. Visits every counter.
    pub fn slots_held(&self) -> impl Fn(&LimitPolicy) -> u64 + use<> {
        let mut by_limit = BTreeMap::<u32, u64>::new();
        for shard in &self.slots.shards {
            for counter in shard.read().by_key.values() {
                *by_limit
                    .entry((counter.limit.load(Relaxed) >> 32) as u32)
                    .or_default() += u64::from(counter.sample().held);
            }
        }

        move |policy| {
            by_limit
                .get(&policy.state().number())
                .copied()
                .unwrap_or_default()
        }
    }
}

impl SlotUsage {
    pub fn free(self) -> u32 {
        self.allowed.saturating_sub(self.held)
    }
}

impl SlotTable {
    pub(super) fn new() -> Self {
        Self {
            shards: (0..SHARDS).map(|_| SlotShard::default()).collect(),
            expected_nodes: AtomicU32::new(1),
        }
    }

    /// Finds or creates the request counter of a concurrency limit key. It stays the key's counter
    /// as long as the result is kept.
    pub(super) fn counter(&self, key: KeyHash, is_shared: bool) -> Arc<SlotCounter> {
        let shard = self.shard(key);
        if let Some(counter) = shard.read().by_key.get(&key) {
            return Arc::clone(counter);
        }

        let mut counters = shard
            .counters
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        if counters.by_key.len() >= counters.purge_len {
            counters
                .by_key
                .retain(|_, counter| Arc::strong_count(counter) > 1);
            counters.purge_len = (2 * counters.by_key.len()).max(PURGE_LEN_MIN);
        }

        let new = || SlotCounter {
            key,
            requests: AtomicU64::new(0),
            refused: AtomicU32::new(0),
            share: AtomicU32::new(UNRESTRICTED),
            limit: AtomicU64::new(0),
            is_queued: AtomicBool::new(false),
            changed: is_shared.then(|| Arc::downgrade(&shard.changed)),
        };

        Arc::clone(
            counters
                .by_key
                .entry(key)
                .or_insert_with(|| Arc::new(new())),
        )
    }

    /// Returns the counters of cluster-wide concurrency limits that have changed since the last
    /// call.
    pub(super) fn take_changed(&self) -> impl Iterator<Item = Arc<SlotCounter>> {
        let of_shard = |shard: &SlotShard| std::mem::take(&mut *lock(&shard.changed));
        self.shards
            .iter()
            .flat_map(of_shard)
            .inspect(|counter| counter.is_queued.store(false, SeqCst))
    }

    pub(super) fn set_expected_nodes(&self, nodes: u32) {
        self.expected_nodes.store(nodes.max(1), Relaxed);
    }

    #[cfg(test)]
    pub(super) fn counter_count(&self) -> usize {
        self.shards
            .iter()
            .map(|shard| shard.read().by_key.len())
            .sum()
    }

    fn allowed(&self, policy: &LimitPolicy, share: u32) -> u32 {
        let limit = u32::try_from(policy.burst()).unwrap_or(u32::MAX);
        match share == UNRESTRICTED && policy.is_cluster_wide() {
            true if policy.is_exact() => 0,
            true => limit.div_ceil(self.expected_nodes.load(Relaxed)),
            false => limit.min(share),
        }
    }

    fn shard(&self, key: KeyHash) -> &SlotShard {
        &self.shards[key.upper_bits(SHARD_BITS)]
    }
}

impl SlotShard {
    fn read(&self) -> RwLockReadGuard<'_, ShardCounters> {
        self.counters.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SlotCounter {
    pub(super) fn sample(&self) -> SlotSample {
        let requests = self.requests.load(SeqCst);
        SlotSample {
            limit: self.limit.load(Relaxed) as u32,
            held: requests as u32,
            admitted: (requests >> 32) as u32,
        }
    }

    /// Returns how many requests the concurrency limit has refused for this key since the last
    /// call.
    pub(super) fn take_refused(&self) -> u32 {
        self.refused.swap(0, Relaxed)
    }

    pub(super) fn set_share(&self, share: u32) {
        self.share.store(share, SeqCst);
    }

    /// Queues this counter for the next round of reports to other nodes.
    fn queue(self: &Arc<Self>) {
        if let Some(changed) = &self.changed
            && !self.is_queued.load(SeqCst)
            && !self.is_queued.swap(true, SeqCst)
            && let Some(changed) = changed.upgrade()
        {
            let mut changed = lock(&changed);
            if changed.len() < CHANGED_MAX {
                changed.push(Arc::clone(self))
            } else {
                self.is_queued.store(false, SeqCst)
            }
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.requests.fetch_sub(1, SeqCst);
        self.0.queue();
    }
}
