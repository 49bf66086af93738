//! The runtime form of a configured limit, and its counters, which are kept across reloads.

use super::{
    bucket::{BucketRule, duration},
    cell::BucketCell,
    key::{KeyHash, KeyHasher},
    quota::CurrentWindow,
};
use arc_swap::ArcSwap;
use cluster::lock;
use config::{Limit, LimitBackend, LimitMode, LimitName, LimitScope, PartitionPolicy, StrictMode};
use std::{
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{
            AtomicBool, AtomicU32, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    time::{Duration, Instant},
};

/// The base-2 logarithm of a limit's number of overflow buckets, which keys share when the bucket
/// table is full. They take 64 KiB and are allocated when a key first needs one.
pub(crate) const OVERFLOW_BITS: u32 = 10;

/// The base-2 logarithm of the number of cache lines (eight) over which a limit's counters are
/// split by key, so that threads rarely write to the same one.
const STRIPE_BITS: u32 = 3;

/// One limit in one revision of the configuration. All revisions of a limit share buckets and
/// counters, which belong to its name.
#[derive(Debug)]
pub struct LimitPolicy {
    name: LimitName,
    rule: BucketRule,
    mode: LimitMode,
    /// Whether the rate limit is enforced across the cluster by leases: each node reports its usage
    /// and is granted a share of the limit.
    is_leased: bool,
    /// Whether the limit is a quota, which is refilled all at once when a window begins.
    is_quota: bool,
    /// Whether the limit applies to all nodes together, either as a rate of which each node leases
    /// a share, or as a quota.
    is_cluster_wide: bool,
    is_exact: bool,
    /// How long an empty bucket takes to be full.
    refill: Duration,
    window: Duration,
    /// Whether a store (Redis) decides. This node then decides only while the store does not
    /// answer.
    is_store_backed: bool,
    /// Set if every request is decided by the cluster member that owns its rate limit key.
    strict: Option<StrictMode>,
    partitioned: PartitionPolicy,
    prefix: KeyHasher,
    /// The value of [`LimitState::prefix_version`] for which `prefix` is valid.
    prefix_version: u32,
    state: Arc<LimitState>,
}

impl LimitPolicy {
    pub(crate) fn new(limit: &Limit, seed: &[u8; 16], state: Arc<LimitState>) -> Self {
        let (cluster_wide, store_backed, is_quota) = (
            limit.scope == LimitScope::Cluster,
            limit.backend == LimitBackend::Redis,
            limit.quota.is_some(),
        );
        let rule = if is_quota || limit.concurrent.is_some() {
            BucketRule::for_quota(limit.burst)
        } else {
            BucketRule::new(limit.rate, limit.burst)
        };

        let refill = if is_quota {
            limit.rate.per
        } else {
            duration(rule.tolerance)
        };
        let window = if limit.is_rate() {
            let nanos = limit.rate.per.as_nanos().saturating_mul(rule.burst.into());
            Duration::from_nanos_u128((nanos / u128::from(limit.rate.count)).min(refill.as_nanos()))
        } else {
            refill
        };

        let prefix_version = state.prefix_version.load(Acquire);
        Self {
            name: limit.name.clone(),
            rule,
            mode: limit.mode,
            is_leased: cluster_wide && !is_quota,
            is_quota,
            is_cluster_wide: cluster_wide,
            is_exact: limit.is_exact,
            refill,
            window,
            is_store_backed: store_backed,
            strict: limit.strict,
            partitioned: limit.partitioned,
            prefix: if cluster_wide || store_backed || is_quota {
                state.shared()
            } else {
                KeyHasher::new(seed, limit.name.as_str())
            },
            prefix_version,
            state,
        }
    }

    pub fn name(&self) -> &LimitName {
        &self.name
    }

    /// Whether the cluster's seed for hashing rate limit keys is still the one that this policy was
    /// created with.
    pub fn has_current_seed(&self) -> bool {
        self.state.prefix_version.load(Relaxed) == self.prefix_version
    }

    /// Starts the hash of a key of this limit.
    pub fn key_hasher(&self) -> KeyHasher {
        if !(self.is_cluster_wide || self.is_store_backed || self.is_quota)
            || self.state.prefix_version.load(Relaxed) == self.prefix_version
        {
            self.prefix
        } else {
            self.state.shared()
        }
    }

    /// The most tokens that one key is granted at once.
    pub fn burst(&self) -> u64 {
        self.rule.burst
    }

    pub fn refill(&self) -> Duration {
        self.refill
    }

    /// The time in which the configured rate gives one burst. `refill` can be a little longer,
    /// because a bucket rounds the time between two tokens up.
    pub fn window(&self) -> Duration {
        self.window
    }

    /// Whether the limit is in shadow mode: it counts and reports, and refuses nothing.
    pub fn is_shadow(&self) -> bool {
        self.mode == LimitMode::Shadow
    }

    /// Whether the rate limit is enforced across the cluster by leases: each node reports its usage
    /// and is granted a share of the limit.
    pub(crate) fn is_leased(&self) -> bool {
        self.is_leased
    }

    pub(crate) fn is_cluster_wide(&self) -> bool {
        self.is_cluster_wide
    }

    pub(crate) fn is_exact(&self) -> bool {
        self.is_exact
    }

    pub(crate) fn is_quota(&self) -> bool {
        self.is_quota
    }

    /// Returns the current time for this limit's token buckets. A quota's clock stands still within
    /// its window, so that nothing is refilled.
    #[inline]
    pub(crate) fn bucket_time(&self, now: u64) -> u64 {
        if self.is_quota {
            self.state.current_window.load().frozen_tick
        } else {
            now
        }
    }

    /// For a quota: ticks until the next window begins.
    pub(crate) fn window_ends_in(&self, now: u64) -> Option<u64> {
        self.is_quota
            .then(|| self.state.current_window.load().ticks_left(now))
    }

    /// Marks the limit as one whose requests are [charged](super::Limiter::charge) more tokens
    /// after they were admitted, so that its token buckets stay overdrawn until they have refilled.
    /// This holds for all routes and later configurations of the limit, whose keys may still be
    /// overdrawn.
    pub fn carry_debt(&self) {
        self.state.carries_debt.store(true, Relaxed);
    }

    pub fn carries_debt(&self) -> bool {
        self.state.carries_debt.load(Relaxed)
    }

    pub fn is_store_backed(&self) -> bool {
        self.is_store_backed
    }

    pub fn strict(&self) -> Option<StrictMode> {
        self.strict
    }

    /// Whether a request under this limit waits for the decision of a store (Redis) or another
    /// node.
    pub fn is_decided_remotely(&self) -> bool {
        self.is_store_backed || self.strict.is_some()
    }

    /// What a node may admit while it cannot reach the other nodes.
    pub fn partitioned(&self) -> PartitionPolicy {
        self.partitioned
    }

    /// Counts a request as granted or refused in the limit's counters, when no tokens were taken on
    /// this node: for example, when another node or a concurrency limit has decided it.
    pub fn count_decision(&self, key: KeyHash, granted: bool) {
        let stripe = self.state.stripe(key);
        let counter = match (granted, self.is_shadow()) {
            (true, _) => &stripe.granted,
            (false, true) => &stripe.shadow_refused,
            (false, false) => &stripe.refused,
        };
        counter.fetch_add(1, Relaxed);
    }

    /// Time between two tokens.
    pub fn interval(&self) -> Duration {
        duration(self.rule.interval)
    }

    /// Returns how many requests the limit has granted and refused since it was first configured,
    /// across configuration reloads.
    pub fn counts(&self) -> LimitCounts {
        self.state.counts()
    }

    /// Returns `None` if there has been room to share every key of the limit with other nodes.
    pub fn unshared_keys(&self) -> Option<UnsharedKeys> {
        *lock(&self.state.unshared)
    }

    pub(crate) fn rule(&self) -> BucketRule {
        self.rule
    }

    pub(crate) fn state(&self) -> &Arc<LimitState> {
        &self.state
    }
}

/// Decisions of one limit. If several limits apply to a request, a refusal counts only for the
/// limits that refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LimitCounts {
    /// Admitted requests that this limit granted.
    pub granted: u64,
    pub refused: u64,
    /// Requests that this limit would have refused, but let pass because it is in shadow (dry-run)
    /// mode.
    pub shadow_refused: u64,
    /// How often tokens were taken from a shared overflow bucket, because the rate limit key had no
    /// bucket of its own.
    pub overflowed: u64,
    /// Tokens given back because another limit of the same request ran out in between.
    pub returned: u64,
}

/// How often this node has had no room to count a key of one limit together with other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnsharedKeys {
    pub count: u64,
    pub last_at: Instant,
}

/// The state of a limit that is kept across configuration reloads.
#[derive(Debug)]
pub(crate) struct LimitState {
    number: u32,
    /// The initial hasher state for this limit's keys, with which all nodes of the cluster get the
    /// same hashes.
    shared_prefix: ArcSwap<KeyHasher>,
    /// Incremented each time `shared_prefix` is replaced.
    prefix_version: AtomicU32,
    stripes: [CounterStripe; 1 << STRIPE_BITS],
    overflow_cells: OnceLock<Box<[BucketCell]>>,
    pub(crate) current_window: CurrentWindow,
    /// Whether any route charges this limit after admitting requests, or could have. The registry
    /// reads the flag, too.
    pub(crate) carries_debt: Arc<AtomicBool>,
    /// The decision counts taken over from an earlier state of this limit, for example from before
    /// its quota window was reconfigured.
    before: LimitCounts,
    unshared: Mutex<Option<UnsharedKeys>>,
}

#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct CounterStripe {
    pub(crate) granted: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) shadow_refused: AtomicU64,
    pub(crate) overflowed: AtomicU64,
    pub(crate) returned: AtomicU64,
}

impl LimitState {
    pub(crate) fn new(number: u32, shared: KeyHasher, before: LimitCounts) -> Self {
        Self {
            number,
            shared_prefix: ArcSwap::from_pointee(shared),
            prefix_version: AtomicU32::new(0),
            stripes: Default::default(),
            overflow_cells: OnceLock::new(),
            current_window: CurrentWindow::default(),
            carries_debt: Arc::default(),
            before,
            unshared: Mutex::default(),
        }
    }

    pub(crate) fn count_unshared(&self, count: u64, now: Instant) {
        let mut unshared = lock(&self.unshared);
        *unshared = Some(UnsharedKeys {
            count: count + unshared.map_or(0, |before| before.count),
            last_at: now,
        });
    }

    /// Returns the node-local id by which token buckets refer to this limit. Other nodes do not
    /// know it.
    pub(crate) fn number(&self) -> u32 {
        self.number
    }

    pub(crate) fn shared(&self) -> KeyHasher {
        **self.shared_prefix.load()
    }

    pub(crate) fn set_shared_prefix(&self, prefix: KeyHasher) {
        self.shared_prefix.store(Arc::new(prefix));
        self.prefix_version.fetch_add(1, Release);
    }

    pub(crate) fn stripe(&self, key: KeyHash) -> &CounterStripe {
        &self.stripes[key.upper_bits(STRIPE_BITS)]
    }

    /// Returns the overflow bucket that `key` shares with other keys when the bucket table is full,
    /// if the limit has allocated such buckets.
    pub(crate) fn existing_overflow_cell(&self, key: KeyHash) -> Option<&BucketCell> {
        self.overflow_cells
            .get()
            .map(|cells| &cells[key.upper_bits(OVERFLOW_BITS)])
    }

    pub(crate) fn overflow_cell(&self, key: KeyHash) -> &BucketCell {
        let cells = self.overflow_cells.get_or_init(|| {
            let cells: Box<[BucketCell]> = (0..1 << OVERFLOW_BITS)
                .map(|_| BucketCell::default())
                .collect();
            for cell in &cells {
                cell.assign(KeyHash::OVERFLOW, self.number, 0);
            }
            cells
        });
        &cells[key.upper_bits(OVERFLOW_BITS)]
    }

    /// Returns the limit's overflow buckets, which keys share when the bucket table is full; empty
    /// if they are not allocated.
    pub(crate) fn overflow_cells(&self) -> &[BucketCell] {
        self.overflow_cells.get().map_or(&[], |cells| cells)
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + self
                .overflow_cells
                .get()
                .map_or(0, |cells| cells.len() * size_of::<BucketCell>())
    }

    pub(crate) fn counts(&self) -> LimitCounts {
        let before = self.before;
        let sum = |counter: fn(&CounterStripe) -> &AtomicU64| {
            self.stripes
                .iter()
                .map(|stripe| counter(stripe).load(Relaxed))
                .sum::<u64>()
        };

        LimitCounts {
            granted: before.granted + sum(|stripe| &stripe.granted),
            refused: before.refused + sum(|stripe| &stripe.refused),
            shadow_refused: before.shadow_refused + sum(|stripe| &stripe.shadow_refused),
            overflowed: before.overflowed + sum(|stripe| &stripe.overflowed),
            returned: before.returned + sum(|stripe| &stripe.returned),
        }
    }
}
