//! Quotas: buckets that are refilled all at once, when the next minute, hour, day, week or month
//! begins.
//!
//! Quotas use the same token bucket cells as rate limits, but with a frozen clock, so that nothing
//! is refilled. Throughout a window the clock shows one tick, later than the window's end, and each
//! token used adds one tick to the bucket's debt (the time until it is full). When the next window
//! begins, the clock jumps past all debts. No cell is reclaimed until then. The field that holds
//! this node's share (lease) for a rate limit holds the usage of other nodes for a quota.
//!
//! The buckets of quotas are in a separate table, because they are kept for up to a month. A caller
//! that floods a quota with new keys must not use up the buckets of rate limits, which can be
//! reused after seconds.

use super::{
    KeyHash, KeyUsage, LimitCheck, Limiter, SHARDS,
    bucket::{LAST_TICK, ticks},
    cell::{BucketCell, REPORT_DUE, WATCHED},
    lease::PackedLease,
    policy::{LimitPolicy, LimitState},
    quota_windows::ShelvedWindows,
    table::{AssignedCell, CellTable, SHARD_BITS},
};
use arc_swap::ArcSwap;
use cluster::{
    limits::{LimitKey, QuotaAccount, QuotaLedger, WindowStart, placement},
    lock,
};
use config::{Limit, LimitName, unix_millis, unix_seconds, unix_time};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};

/// The least number of ticks by which a quota's clock jumps when a window of a day or more ends,
/// which refills its token buckets. A token costs one tick, and no key can use this many tokens in
/// one window.
pub(super) const WINDOW_DISTANCE: u64 = 1 << 40;

/// The largest backward step of the wall clock that does not reopen a quota's previous window; at
/// most the window's length applies. The clock that a window's buckets see is ahead of the window's
/// end by as much.
const CORRECTION_MAX: Duration = Duration::from_secs(3_600);

/// A window that ends this much earlier than it was due has ended by a jump of the wall clock.
const JUMP_MIN: Duration = Duration::from_secs(2);

/// The time window, such as a calendar hour or day, in which a quota is currently counted.
#[derive(Debug, Default)]
pub(crate) struct CurrentWindow(ArcSwap<WindowClock>);

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct WindowClock {
    /// The constant clock tick that a quota's token buckets see during this window, so that they do
    /// not refill.
    pub(crate) frozen_tick: u64,
    /// The clock tick at which the quota window ends.
    ends: u64,
    /// The latest tick that `ends` has had. A jump of the wall clock may have lowered it since.
    ends_latest: u64,
    /// The start and end of the window, in seconds since 1970.
    begins: u64,
    until: u64,
}

/// What a node has counted for quotas.
pub(crate) struct QuotaCounters {
    pub(crate) table: CellTable,
    /// The quota accounts of each shard. They are kept outside the shard's actor, so that a restart
    /// of the actor does not lose them.
    ledgers: Box<[Mutex<QuotaLedger>]>,
    /// One bit for each shard with counts that are not saved yet.
    pub(super) unsaved_shards: AtomicU64,
    /// Held while counts are saved, so that older ones never overwrite newer ones.
    pub(super) save_lock: Mutex<()>,
    /// Whether the node has yet to learn how much of the cluster-wide quotas other nodes have used.
    pub(super) awaits_peers: AtomicBool,
    /// Unset on a node without a cluster.
    pub(super) member: OnceLock<QuotaMember>,
    /// Locked while windows change, and before any other lock of the limiter but `save_lock`.
    pub(super) shelved: Mutex<ShelvedWindows>,
    /// Whether a jump of the wall clock has changed a window, and no task has taken note of that.
    pub(super) has_jumped: AtomicBool,
}

/// The ids under which other nodes know this node's usage of quotas.
#[derive(Clone, Copy, Debug)]
pub(super) struct QuotaMember {
    pub(super) this_run: u64,
    /// For what the node has saved while it counted on its own.
    pub(super) by_name: u64,
}

/// A quota's id, size and current window, as needed to count it together with other nodes.
#[derive(Clone)]
pub(super) struct ActiveQuota {
    pub(super) id: u64,
    pub(super) count: u64,
    /// Whether all nodes of the cluster count together.
    pub(super) cluster_wide: bool,
    pub(super) window: WindowClock,
    pub(super) state: Arc<LimitState>,
}

/// The error for a quota operation on a limit that has a rate instead of a quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotAQuota;

/// The usage of one quota key in one time window: the tokens used by this node, and those used by
/// other nodes as far as it knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct QuotaCounts {
    pub(super) window_start: WindowStart,
    pub(super) own: u64,
    pub(super) others: u64,
}

/// All nodes together may use this part of the remaining quota (an eighth) before they report it.
pub(super) const UNREPORTED_QUOTA_DIVISOR: u64 = 8;

impl QuotaCounts {
    /// Tokens used by this node that other nodes have not `confirmed`. Confirmed counts wrap around
    /// at 2³².
    pub(super) fn unconfirmed(&self, confirmed: u32) -> u64 {
        (self.own as u32).wrapping_sub(confirmed).into()
    }

    /// Whether this node has used so much of a quota without acknowledgement from other nodes that
    /// it has to report it, assuming that each of `nodes` has used as much.
    pub(super) fn is_report_due(&self, quota: u64, confirmed: u32, nodes: usize) -> bool {
        let unknown = self.unconfirmed(confirmed);
        unknown > 0
            && unknown.saturating_mul(UNREPORTED_QUOTA_DIVISOR * nodes as u64)
                >= quota.saturating_sub(self.own + self.others)
    }
}

impl CurrentWindow {
    pub(crate) fn load(&self) -> WindowClock {
        **self.0.load()
    }

    pub(super) fn store(&self, window: WindowClock) {
        self.0.store(Arc::new(window));
    }
}

impl WindowClock {
    /// Returns the clock for the time `wall`, which lies in `window`.
    pub(super) fn next(self, window: &Range<SystemTime>, wall: SystemTime, now: u64) -> Self {
        let current = self;
        let mut begins = unix_seconds(window.start);
        let mut until = unix_seconds(window.end);
        let correction_max = CORRECTION_MAX.min(Duration::from_secs(until.saturating_sub(begins)));
        if begins < current.begins && unix_seconds(wall + correction_max) >= current.begins {
            (begins, until) = (current.begins, current.until);
        }

        let left = Duration::from_secs(until).saturating_sub(unix_time(wall));
        let ends = now.saturating_add(ticks(left));

        // A cell is reclaimed once its clock has passed, so the window has to end before that.
        if begins == current.begins && ends <= current.frozen_tick {
            WindowClock {
                ends,
                ends_latest: ends.max(current.ends_latest),
                ..current
            }
        } else {
            let distance = WindowClock {
                begins,
                until,
                ..current
            }
            .distance();
            let time = ends
                .saturating_add(ticks(correction_max))
                .max(current.frozen_tick.saturating_add(distance))
                .min(LAST_TICK - distance);

            WindowClock {
                frozen_tick: time,
                ends,
                ends_latest: ends,
                begins,
                until,
            }
        }
    }

    /// Returns the tick up to which only a jump of the wall clock can end this window.
    pub(super) fn lasts_until(&self) -> u64 {
        self.ends_latest.saturating_sub(ticks(JUMP_MIN))
    }

    /// The start of the window, in seconds since 1970.
    pub(super) fn begins(&self) -> u64 {
        self.begins
    }

    /// Returns the clock ticks from `now` until the quota's time window ends.
    pub(crate) fn ticks_left(&self, now: u64) -> u64 {
        self.ends.saturating_sub(now)
    }

    /// Returns the least number of ticks by which the quota's clock jumps when the next window
    /// begins, which refills its token buckets. That is less than the window lasts, or the clock
    /// would run ahead of real time for good.
    pub(super) fn distance(&self) -> u64 {
        match self.until.saturating_sub(self.begins) {
            1..=60 => 1 << 33,
            61..=3_600 => 1 << 39,
            _ => WINDOW_DISTANCE,
        }
    }

    /// Returns the number by which a quota's buckets identify this time window; never 0.
    fn number(&self) -> u64 {
        self.frozen_tick / self.distance() + 1
    }

    pub(super) fn contains(&self, window_start: WindowStart) -> bool {
        self.begins == window_start.window_begin()
    }

    /// Returns the quota usage that a key's bucket has counted in this time window, or `None` if
    /// the usage belongs to a later window.
    pub(super) fn counts_of(&self, cell: &BucketCell) -> Option<QuotaCounts> {
        if cell.bucket().debt(self.frozen_tick) >= self.distance() {
            return None;
        }

        let (window_start, others) = if cell.others_window() == self.number() {
            (
                WindowStart(cell.quota_window_start()),
                cell.packed_lease().0,
            )
        } else {
            (WindowStart::new(self.begins), 0)
        };

        Some(QuotaCounts {
            window_start,
            own: cell.own_usage(self.frozen_tick),
            others,
        })
    }

    /// Merges quota usage that another node reports: what other nodes have used, and what this node
    /// had used before it was restarted. Returns whether anything was new. The caller must hold the
    /// lock of the shard's quota ledger.
    fn merge(&self, cell: &BucketCell, reported: QuotaCounts) -> bool {
        let Some(current) = self.counts_of(cell) else {
            return false;
        };

        if reported.window_start < current.window_start
            || reported.window_start.window_begin() != self.begins
        {
            return false;
        }

        let time = self.frozen_tick;
        let most = self.frozen_tick + self.distance() - 1;
        let own = reported.own.min(self.distance() - 1);
        let others = reported.others.min(self.distance());
        if reported.window_start > current.window_start {
            // An operator has reset the key. The usage comes first, so that the old one is never
            // reported as that after the reset.
            cell.update_own_usage(time, |_| own);
            cell.set_used_by_others(self.number(), reported.window_start.0, others);
            cell.update_full_at(|_| (time + own + others).min(most));
            return true;
        }

        let others = others.max(current.others);
        let own_before = cell.update_own_usage(time, |used| used.max(own));
        let more = others - current.others + own.saturating_sub(own_before);
        cell.set_used_by_others(self.number(), reported.window_start.0, others);
        cell.update_full_at(|before| (before.max(time) + more).min(most));

        more > 0
    }
}

/// The name under which a limit's state is kept. A quota with another window has its own state, so
/// that preparing a revision that is then rejected does not disturb the one in use.
pub(super) fn state_name(limit: &Limit) -> LimitName {
    match limit.quota {
        Some(quota) => LimitName::new(format!(
            "{}\n{} {}",
            limit.name,
            quota.window,
            limit.time_zone.name()
        )),
        None => limit.name.clone(),
    }
}

impl QuotaCounters {
    pub(super) fn new(capacity: usize, idle: u64) -> Self {
        let ledgers = (0..SHARDS).map(|_| Mutex::default()).collect();
        Self {
            table: CellTable::new(capacity, idle),
            ledgers,
            unsaved_shards: AtomicU64::new(0),
            save_lock: Mutex::default(),
            awaits_peers: AtomicBool::new(false),
            member: OnceLock::new(),
            shelved: Mutex::default(),
            has_jumped: AtomicBool::new(false),
        }
    }

    pub(super) fn ledger(&self, shard: usize) -> MutexGuard<'_, QuotaLedger> {
        lock(&self.ledgers[shard])
    }

    #[inline]
    pub(super) fn mark_unsaved(&self, shard: usize) {
        let bit = 1 << shard;

        // Load first: the bit is nearly always set.
        if self.unsaved_shards.load(Relaxed) & bit == 0 {
            self.unsaved_shards.fetch_or(bit, Relaxed);
        }
    }
}

impl Limiter {
    /// Makes this node count its usage of cluster-wide quotas apart from that of its earlier runs,
    /// whose `run` was another number. Only the first call has an effect. Returns the id in use.
    pub fn count_quotas_as(&self, name: &str, run: u32) -> u64 {
        let member = self.quotas.member.get_or_init(|| QuotaMember {
            this_run: placement::member_id_in_run(name, run),
            by_name: placement::member_id(name),
        });
        member.this_run
    }

    pub(super) fn has_quotas(&self) -> bool {
        !self.registry().quota_states.is_empty()
    }

    pub(super) fn quota_by_id(&self, id: u64) -> Option<ActiveQuota> {
        let registry = self.registry();
        registry.active_quota(registry.limit_by_id(id)?)
    }

    /// Returns the quota of the limit with this node-local id, with its current time window.
    pub(super) fn quota_by_number(&self, number: u32) -> Option<ActiveQuota> {
        let registry = self.registry();
        registry.active_quota(registry.limits.get(&number)?)
    }

    /// Marks a quota key as used, so that its usage is saved and reported to the nodes that store
    /// its total. Reports it at once if all nodes together could have used a large part of the
    /// remaining quota without reports.
    #[inline]
    pub(super) fn mark_quota_used(&self, check: &LimitCheck<'_>, cell: &BucketCell) {
        self.quotas.mark_unsaved(check.key.upper_bits(SHARD_BITS));
        let nodes = self.counting_nodes.load(Relaxed);
        if nodes == 0 || !check.policy.is_cluster_wide() {
            return;
        }

        let is_urgent = || {
            let counts = check.policy.state().current_window.load().counts_of(cell);
            counts.is_some_and(|counts| {
                counts.is_report_due(check.policy.rule().burst, cell.confirmed(), nodes as usize)
            })
        };

        if !cell.is_watched() || is_urgent() {
            self.queue_report(cell, check.report_request(), WATCHED | REPORT_DUE);
        }
    }

    /// Resets the usage of a rate limit or quota key on this node. Returns the reset's timestamp,
    /// for the other nodes that count the key. It is later than that of any reset this node knows
    /// of.
    pub fn reset_key(
        &self,
        policy: &LimitPolicy,
        key: KeyHash,
        wall: SystemTime,
        now: Instant,
    ) -> WindowStart {
        let limit_key = self.limit_key(policy, key);
        let since_1970 = unix_time(wall);
        let latest = self
            .recent_resets
            .latest_stamp(&limit_key)
            .map_or(0, |latest| latest + 1);

        if !policy.is_quota() {
            self.refill_bucket(key, now);
            return WindowStart(unix_millis(wall).max(latest).max(1));
        }

        let window = policy.state().current_window.load();
        let mut window_start = WindowStart::after_reset(
            window.begins,
            since_1970.saturating_sub(Duration::from_secs(window.begins)),
        );

        // Two resets within a moment, or a reset by a node whose clock is ahead, must not get the
        // same or an older stamp.
        let cell = self.quotas.table.find(key);
        let current = cell
            .and_then(|cell| window.counts_of(cell))
            .map(|current| current.window_start);
        let in_account = self
            .quotas
            .ledger(key.upper_bits(SHARD_BITS))
            .get(&limit_key)
            .map(QuotaAccount::window_start);

        for current in current
            .into_iter()
            .chain(in_account)
            .filter(|current| current.window_begin() == window.begins)
        {
            window_start = window_start.max(WindowStart(current.0 + 1));
        }

        if let Some(cell) = cell
            && (!policy.is_cluster_wide() || self.counting_nodes.load(Relaxed) == 0)
        {
            let _ledger = self.quotas.ledger(key.upper_bits(SHARD_BITS));
            window.merge(
                cell,
                QuotaCounts {
                    window_start,
                    own: 0,
                    others: 0,
                },
            );
            self.quotas.mark_unsaved(key.upper_bits(SHARD_BITS));
        }

        window_start
    }

    /// Whether `member` has confirmed that it applied an operator's reset of a rate limit or quota
    /// key.
    pub fn has_confirmed_reset(
        &self,
        limit_key: &LimitKey,
        reset: WindowStart,
        member: &str,
    ) -> bool {
        self.recent_resets.is_confirmed(limit_key, reset.0, member)
    }

    /// Resets a rate limit key on this node: fills its token bucket and drops its lease (this
    /// node's granted share).
    pub(super) fn refill_bucket(&self, key: KeyHash, now: Instant) {
        let now = self.clock.ticks(now);
        if let Some(cell) = self.table.find(key) {
            cell.set_lease(PackedLease::NONE, 0.0, now);
            cell.confirm(cell.admitted() as u32);
            cell.refill(now);
        }
    }

    /// Merges other nodes' usage of a quota key into its local bucket. A missing bucket is created
    /// only if `create` is set.
    pub(super) fn merge_quota_counts(
        &self,
        quota: &ActiveQuota,
        key: KeyHash,
        reported: QuotaCounts,
        create: bool,
        now: Instant,
    ) {
        // The lock keeps two threads from adding the same news twice.
        let _ledger = self.quotas.ledger(key.upper_bits(SHARD_BITS));

        if let Some(cell) = self.quotas.table.find(key) {
            if quota.window.merge(cell, reported) {
                self.quotas.mark_unsaved(key.upper_bits(SHARD_BITS));
            }
        } else if create {
            self.quotas.mark_unsaved(key.upper_bits(SHARD_BITS));
            self.quotas.table.with_assigned_cell(
                key,
                &quota.state,
                self.clock.ticks(now),
                |assigned| match assigned {
                    AssignedCell::Own(cell) => _ = quota.window.merge(cell, reported),
                    // The overflow cell is shared with keys that have used none of it.
                    AssignedCell::Overflow(_) => {}
                },
            );
        }
    }

    /// Returns what this node has used of a quota key in this run since `window_start`.
    pub(super) fn own_quota_usage(
        &self,
        quota: &ActiveQuota,
        key: KeyHash,
        window_start: WindowStart,
    ) -> u64 {
        let cell = self.quotas.table.find(key);
        cell.and_then(|cell| quota.window.counts_of(cell))
            .filter(|counts| counts.window_start == window_start)
            .map_or(0, |counts| counts.own)
    }

    /// What this node has used of a quota. Earlier runs count if it holds the key's account.
    pub(super) fn quota_usage(&self, policy: &LimitPolicy, key: KeyHash) -> Option<KeyUsage> {
        let cell = self.quotas.table.find(key)?;
        let counts = policy.state().current_window.load().counts_of(cell)?;
        let mut admitted = counts.own;

        let limit_key = self.limit_key(policy, key);
        let ledger = self.quotas.ledger(key.upper_bits(SHARD_BITS));
        if let (Some(member), Some(account)) = (self.quotas.member.get(), ledger.get(&limit_key))
            && account.window_start() == counts.window_start
        {
            admitted += account.used_by_other_runs(member.this_run);
        }

        Some(KeyUsage {
            admitted,
            offered: admitted,
        })
    }

    /// Returns a quota key's usage by member in the current window (its account), if this node
    /// stores it.
    pub fn quota_account(&self, limit_key: &LimitKey) -> Result<Option<QuotaAccount>, NotAQuota> {
        let quota = self.quota_by_id(limit_key.limit).ok_or(NotAQuota)?;
        let ledger = self
            .quotas
            .ledger(KeyHash::from_limit_key(*limit_key).upper_bits(SHARD_BITS));
        Ok(ledger
            .get(limit_key)
            .filter(|account| quota.window.contains(account.window_start()))
            .cloned())
    }

    /// Calls `visit` for every key of a shard of which anything was used in the current window, on
    /// any node.
    pub(super) fn for_each_quota_key(
        &self,
        shard: usize,
        mut visit: impl FnMut(KeyHash, &ActiveQuota, QuotaCounts),
    ) {
        let registry = self.registry();
        let quotas: BTreeMap<u32, ActiveQuota> = registry
            .limits
            .iter()
            .filter_map(|(number, registered)| Some((*number, registry.active_quota(registered)?)))
            .collect();

        drop(registry);
        if quotas.is_empty() {
            return;
        }

        self.quotas.table.for_each_cell(shard, |cell| {
            let Some((key, number)) = cell.key_and_limit() else {
                return;
            };
            let Some(quota) = quotas.get(&number) else {
                return;
            };

            let counts = quota
                .window
                .counts_of(cell)
                .filter(|counts| counts.own + counts.others > 0);

            // The cell may have gone to another key meanwhile.
            if let Some(counts) = counts
                && cell.key_and_limit() == Some((key, number))
            {
                visit(key, quota, counts);
            }
        });
    }
}
