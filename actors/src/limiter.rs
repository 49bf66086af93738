//! Decides whether a request passes the limits that apply to it.
//!
//! Every key of a limit has a token bucket (`bucket.rs`) in a cell of its own (`cell.rs`). The
//! thread that serves the request finds the cell (`table.rs`) and changes it with one
//! compare-and-swap. This code never waits and never reads the clock; callers pass the time in.
//! Only the first request of a key takes a lock. Memory is bounded: a cell is reclaimed once its
//! bucket is full again. If no cell can be reclaimed, new keys share the overflow cells of their
//! limit.
//!
//! This file holds the limiter's state and statistics. `admission.rs` admits or refuses requests,
//! `charge.rs` charges costs that are known only after admission, `revisions.rs` applies
//! configuration changes, and `shared_keys.rs` handles the keys of cluster-wide limits. Concurrency
//! limits have no token buckets: `slots.rs` counts their requests in flight, and `slot_sync.rs`
//! coordinates them with other nodes.
//!
//! In a cluster, keys are divided into 64 shards. Each shard has an actor that reports a key's
//! usage to the node that coordinates the key (its owner). `cluster::limits` implements the owner's
//! side.

mod actor;
mod admission;
mod bucket;
mod cell;
mod charge;
mod decision;
mod key;
mod lease;
mod pauses;
mod policy;
mod quota;
mod quota_rows;
mod quota_sync;
mod quota_windows;
mod rate_rows;
mod recent_resets;
mod registry;
mod remote_decisions;
mod report_queues;
mod revisions;
mod shard_sync;
mod shared_keys;
mod slot_sync;
mod slots;
mod table;
mod usage_reporter;

// Retry budgets (`service/retry_budget.rs`) use the same bucket.
pub(crate) use self::bucket::{BucketRule, BucketState, TickClock};
pub use self::{
    actor::{ClusterHandle, ShardHandles, child},
    admission::TokenReservation,
    decision::{Decision, LimitVerdict, RemoteVerdict},
    key::{KeyHash, KeyHasher},
    policy::{LimitCounts, LimitPolicy, UnsharedKeys},
    quota::NotAQuota,
    rate_rows::RateReceiver,
    remote_decisions::{DecidedBy, RemoteDecisions},
    shard_sync::{HOPS_MAX, OutgoingMessages, REPLY_WANTED, ShardSync, SharedKeyCounts},
    slot_sync::{SLOT_ROUND_INTERVAL, SlotSync},
    slots::{Slot, SlotUsage},
    table::{LimiterMemory, SweepResult},
};

use self::{
    cell::BucketCell,
    pauses::PauseWatch,
    quota::QuotaCounters,
    recent_resets::RecentResets,
    registry::LimitRegistry,
    report_queues::{ReportQueues, ReportRequest},
    slots::SlotTable,
    table::CellTable,
};
use cluster::lock;
use std::{
    sync::{
        Mutex, MutexGuard, Weak,
        atomic::{AtomicU32, AtomicU64},
    },
    time::{Duration, Instant},
};

/// The number of shards into which the rate limiter divides its keys. They are swept for idle keys
/// one at a time.
pub const SHARDS: usize = table::SHARDS;

/// While the bucket table has room, a token bucket is reused for another rate limit key only after
/// it has been full for this long.
const IDLE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub struct LimiterOptions {
    /// How many keys have a bucket of their own at the same time. Too low: further keys share
    /// buckets. Too high: an attacker who invents keys can make the node use about 90 bytes for
    /// each. 1,000,000 is a good start.
    pub capacity: usize,
    /// Key of the hash function. Must be secret, or callers could choose values that share a
    /// bucket.
    pub seed: [u8; 16],
    /// The start of the limiter's clock. It must not be later than any instant that is passed to
    /// the limiter.
    pub epoch: Instant,
}

pub struct Limiter {
    table: CellTable,
    quotas: QuotaCounters,
    slots: SlotTable,
    clock: TickClock,
    seed: [u8; 16],
    registry: Mutex<LimitRegistry>,
    report_queues: ReportQueues,
    recent_resets: RecentResets,
    pauses: Mutex<PauseWatch>,
    /// The number of nodes that enforce cluster-wide limits together, including this one; 0 while
    /// this node is alone.
    counting_nodes: AtomicU32,
    /// For each shard, statistics on the rate limit keys that are counted together with other
    /// nodes, as of its last sweep for idle keys.
    shard_key_counts: Mutex<[SharedKeyCounts; SHARDS]>,
}

/// One limit that a request has to pass, with the key and the cost to charge.
#[derive(Clone, Copy)]
pub struct LimitCheck<'a> {
    pub policy: &'a LimitPolicy,
    pub key: KeyHash,
    /// The tokens that the request costs; usually 1.
    pub cost: u64,
}

/// The tokens that one rate limit key has requested and been granted since it was assigned its
/// bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyUsage {
    pub admitted: u64,
    /// Rate limit tokens requested, whether granted or not, excluding requests that another limit
    /// refused.
    pub offered: u64,
}

impl Limiter {
    pub fn new(options: LimiterOptions) -> Self {
        let clock = TickClock::new(options.epoch);
        let idle = clock.ticks(options.epoch + IDLE);
        Self {
            table: CellTable::new(options.capacity, idle).keeping(BucketCell::lacks_unreported),
            quotas: QuotaCounters::new(options.capacity, idle),
            slots: SlotTable::new(),
            clock,
            seed: options.seed,
            registry: Mutex::default(),
            report_queues: ReportQueues::new(),
            recent_resets: RecentResets::default(),
            pauses: Mutex::default(),
            counting_nodes: AtomicU32::new(0),
            shard_key_counts: Mutex::new([SharedKeyCounts::default(); SHARDS]),
        }
    }

    /// Hashes the keys of cluster-wide limits with `seed` from now on, as all nodes of the cluster
    /// do. Token buckets that were created under another seed are not found again.
    pub fn set_cluster_seed(&self, seed: [u8; 16]) {
        self.registry().set_cluster_seed(seed);
    }

    /// Hashes the keys of quotas with `seed`, on a node without a cluster, so that it finds the
    /// counts that it saved under that seed.
    pub fn set_quota_seed(&self, seed: [u8; 16]) {
        self.registry().set_quota_seed(seed);
    }

    /// How long `key`'s bucket takes to be full, as far as this node knows.
    pub fn time_to_full(&self, key: KeyHash, now: Instant) -> Duration {
        let debt = self
            .table
            .find(key)
            .and_then(|cell| cell.debt(key, self.clock.ticks(now)));
        bucket::duration(debt.unwrap_or_default())
    }

    /// Returns the tokens that a rate limit key has requested and been granted since it got its
    /// token bucket or, for a quota, in the current window. `None` if the key has no bucket of its
    /// own.
    pub fn usage(&self, policy: &LimitPolicy, key: KeyHash) -> Option<KeyUsage> {
        if policy.is_quota() {
            return self.quota_usage(policy, key);
        }

        let cell = self.table.find(key)?;
        Some(KeyUsage {
            admitted: cell.admitted(),
            offered: cell.offered(),
        })
    }

    /// Frees the token buckets (cells) of keys that have been idle for a second, in one of the
    /// [`SHARDS`]. Each call visits a bounded number of cells; call it again until the result says
    /// `wrapped`. Freed cells go to new keys of the same shard.
    pub fn sweep(&self, shard: usize, now: Instant) -> SweepResult {
        self.table.sweep(shard, self.clock.ticks(now))
    }

    /// Returns the memory that one of the [`SHARDS`] of the bucket table uses. The overflow
    /// buckets, which keys share when the table is full, belong to their limits and are not
    /// included.
    pub fn memory_of(&self, shard: usize) -> LimiterMemory {
        self.table.memory_of(shard)
    }

    pub fn memory(&self) -> LimiterMemory {
        let mut memory = self.table.memory();
        let registry = self.registry();
        memory.bytes += registry
            .states
            .values()
            .filter_map(Weak::upgrade)
            .map(|state| state.bytes())
            .sum::<usize>();
        memory
    }

    fn table_of(&self, policy: &LimitPolicy) -> &CellTable {
        if policy.is_quota() {
            &self.quotas.table
        } else {
            &self.table
        }
    }

    fn registry(&self) -> MutexGuard<'_, LimitRegistry> {
        lock(&self.registry)
    }
}

impl LimitCheck<'_> {
    fn report_request(&self) -> ReportRequest {
        ReportRequest {
            key: self.key,
            limit: self.policy.state().number(),
            quota: self.policy.is_quota(),
        }
    }
}

#[cfg(test)]
mod interleavings;
#[cfg(test)]
mod tests;
