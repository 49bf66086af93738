//! A cell: the token bucket and counters of one rate limit key in one cache line, which all threads
//! read and write without a lock.
//!
//! A cell is reused for one key after another. A request takes tokens from it in three steps. Once
//! its bucket is full again, the table may reclaim the cell for another key, which also takes three
//! steps and happens only under the lock of the shard:
//!
//! | a request for key K            | reclaiming the cell       |
//! |--------------------------------|---------------------------|
//! | 1. load the bucket             | 1. load the bucket: full  |
//! | 2. load the key: is it K?      | 2. store no key           |
//! | 3. swap the bucket it loaded   | 3. swap it for the next generation; if that fails, put K back |
//! |                                | 4. store the next key     |
//!
//! This is sufficient for the following reasons. A request that swaps successfully loaded a bucket
//! that has not changed since. Three orders are possible:
//!
//! - The reclaiming swap came before the request's load. Then its step 2 did, too, and the
//!   request's step 2 finds no key or another one. It does not swap.
//! - The reclaiming swap comes between the request's load and swap. The generation differs, so the
//!   request's swap fails.
//! - The reclaiming swap comes after the request's swap. Either it fails, because the bucket is not
//!   the one that was found full, or the bucket that was found full already contained the take.
//!
//! So no take is charged to another key's bucket, and no bucket with a debt is reclaimed. Between
//! steps 2 and 4 no other thread swaps the bucket, so the cell may be filled with plain stores.
//! `interleavings.rs` tests all orders.
//!
//! The generation has eight bits. A request could only be misled if it were suspended between steps
//! 1 and 3 for exactly a multiple of 256 generations, with the same time in the bucket. The
//! counters are updated after the swap: if a thread is suspended there until the cell has been
//! reclaimed, it adds to the counters of the next key.

use super::{
    // Imported through `super`, so that `interleavings.rs` can replace it with loom's.
    AtomicU64,
    bucket::{BucketRule, BucketState, LAST_TICK, TickClock},
    key::KeyHash,
    lease::{LeaseBalance, PackedLease},
};
use cluster::limits::Lease;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

/// The token bucket and counters of one rate limit key. It has 64 bytes and is aligned, so that a
/// decision touches one cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct BucketCell {
    /// The [`KeyHash::hash`] of the rate limit key that this token bucket is assigned to; 0 while
    /// it is unassigned.
    key: AtomicU64,
    /// The [`BucketState`] of the local token bucket with the limit's full rate and burst, which
    /// applies regardless of the share that the cluster grants to this node. Named after GCRA's
    /// theoretical arrival time.
    tat: AtomicU64,
    /// The share of the rate limit that the node owning the key has granted to this node, as a
    /// [`PackedLease`]. For a quota, it holds the tokens used by other nodes instead.
    lease: AtomicU64,
    /// The unspent tokens of this node's share (lease) of the rate limit, as a [`LeaseBalance`].
    /// Without a lease, it holds the tick since which the unconfirmed tokens were admitted. For a
    /// quota, it holds the [`WindowStart`](cluster::limits::WindowStart) of the counts.
    lease_balance: AtomicU64,
    /// The tokens granted since this bucket was assigned to its rate limit key. Only grows.
    admitted: AtomicU64,
    /// The tokens refused since this bucket was assigned to its key, excluding requests that
    /// another limit refused. Only grows. For a quota, it holds the usage of this node instead,
    /// with its window above the bits of [`OWN_USAGE`].
    refused: AtomicU64,
    /// The state of usage reports to the node that owns the key. Bits 0 and 1: [`WATCHED`] and
    /// [`REPORT_DUE`]. Bits 2 to 31: the time at which the tokens that may be admitted without a
    /// report are refilled; for a quota, the number of the window in which other nodes' usage was
    /// last stored. Bits 32 to 63: the admitted tokens that the owner has confirmed.
    watch: AtomicU64,
    /// The upper 32 bits hold the key's [`KeyHash::check`]. The lower 32 bits hold the node-local
    /// id of the key's limit or, while this bucket is unassigned, the link to the next entry of the
    /// free list. Fields are shared because a cache line has no room for more.
    check_and_id: AtomicU64,
}

/// Flags a rate limit key whose usage is regularly reported to the node that owns it.
pub(crate) const WATCHED: u64 = 1;
/// Flags a rate limit key whose usage has to be reported at once to the node that owns it.
pub(crate) const REPORT_DUE: u64 = 2;

/// The bits for a node's own usage of a quota. No key can use more in one window.
const OWN_USAGE: u64 = (1 << 40) - 1;

const UNREPORTED_SHIFT: u32 = 2;
const UNREPORTED_TIME: u64 = (1 << 30) - 1;
/// The unit of the timestamp that tracks how much a node has admitted without a usage report, in
/// clock ticks as a power of two: 262 µs. The timestamp wraps around after three days.
const UNREPORTED_UNIT: u32 = 16;
/// How long every request for a rate limit key is reported after the node that owns the key has
/// sent its bucket's fill level (a level hint): three seconds. The owner sends the next hint before
/// that.
const REPORT_ALL_TIME: u64 = (3 * TickClock::TICKS_PER_SECOND) >> UNREPORTED_UNIT;

impl BucketCell {
    /// Takes `cost` tokens from `key`'s bucket. Returns the bucket's new state or, if it has too
    /// few, the clock ticks until it is full. `None` if this cell does not hold the key's bucket,
    /// or no longer does.
    #[inline]
    pub(crate) fn take(
        &self,
        key: KeyHash,
        rule: BucketRule,
        now: u64,
        cost: u64,
    ) -> Option<Result<BucketState, u64>> {
        loop {
            let state = self.bucket();
            if !self.belongs_to(key) {
                return None;
            }

            match rule.take(state, now, cost) {
                Err(debt) => return Some(Err(debt)),
                Ok(next) if self.swap(state, next) => return Some(Ok(next)),
                // Another request has changed the bucket, or the cell was reclaimed: start over.
                Ok(_) => {}
            }
        }
    }

    /// Takes `cost` tokens like `take`, for a limit of which this node is granted a share (a
    /// lease). While a lease is in effect, its unspent tokens have to cover the cost as well. If
    /// they do not, the returned debt (clock ticks until the bucket is full) is chosen so that the
    /// caller's wait equals the time until they do.
    #[inline]
    pub(crate) fn take_leased(
        &self,
        key: KeyHash,
        rule: BucketRule,
        now: u64,
        cost: u64,
    ) -> Option<Result<BucketState, u64>> {
        let packed = self.packed_lease();
        if !packed.is_binding() {
            return self.take(key, rule, now, cost);
        }

        let lease = packed.lease();
        let refusal = |balance: LeaseBalance| {
            Err(rule
                .tolerance
                .saturating_sub(cost.saturating_mul(rule.interval))
                + balance.wait(lease, cost))
        };

        let balance = self.lease_balance();
        let earned = balance.accrued(lease, now, cost);
        if !earned.can_afford(lease, cost) {
            if !self.belongs_to(key) {
                return None;
            }
            if lease.portion > 0.0 {
                self.earn(lease, now, cost);
            }
            return Some(refusal(earned));
        }

        let state = match self.take(key, rule, now, cost)? {
            Ok(state) => state,
            Err(debt) => return Some(Err(debt)),
        };

        match self.spend(lease, now, cost) {
            Ok(()) => Some(Ok(state)),
            Err(balance) => {
                self.give_back(rule, state.generation(), cost);
                Some(refusal(balance))
            }
        }
    }

    /// Adds `ticks` to the time that `key`'s token bucket needs to refill (its debt), up to
    /// `debt_max`, even if the bucket is empty. `None` if this cell does not hold the key's bucket.
    pub(crate) fn charge(
        &self,
        key: KeyHash,
        now: u64,
        ticks: u64,
        debt_max: u64,
    ) -> Option<BucketState> {
        loop {
            let state = self.bucket();
            if !self.belongs_to(key) {
                return None;
            }

            let debt = state
                .debt(now)
                .saturating_add(ticks)
                .min(debt_max.max(state.debt(now)));

            let generation = if state.full_at() < now {
                state.next_generation()
            } else {
                state
            }
            .generation();
            let next = BucketState::new((now + debt).min(LAST_TICK), generation);
            if self.swap(state, next) {
                return Some(next);
            }
        }
    }

    /// Deducts `cost` tokens from the lease's balance if a lease is in effect, even if the balance
    /// becomes negative.
    pub(crate) fn charge_lease(&self, now: u64, cost: u64) {
        let packed = self.packed_lease();
        if packed.is_binding() {
            let charged = |balance| {
                Some(
                    LeaseBalance(balance)
                        .accrued(packed.lease(), now, 0)
                        .minus(cost)
                        .0,
                )
            };

            let _ = self.lease_balance.try_update(Relaxed, Relaxed, charged);
        }
    }

    /// If this node's lease (its share of the rate limit) is a fraction of all requested tokens,
    /// credits it with that fraction of `asked`. This is for a request that was refused before it
    /// tried to take any tokens.
    pub(crate) fn earn_portion(&self, now: u64, asked: u64) {
        let packed = self.packed_lease();
        if packed.is_binding() && packed.lease().portion > 0.0 {
            self.earn(packed.lease(), now, asked);
        }
    }

    fn earn(&self, lease: Lease, now: u64, asked: u64) {
        // Cannot fail: the closure always returns a value.
        let _ = self.lease_balance.try_update(Relaxed, Relaxed, |balance| {
            Some(LeaseBalance(balance).accrued(lease, now, asked).0)
        });
    }

    fn spend(&self, lease: Lease, now: u64, cost: u64) -> Result<(), LeaseBalance> {
        let spent = self.lease_balance.try_update(Relaxed, Relaxed, |balance| {
            let earned = LeaseBalance(balance).accrued(lease, now, cost);
            earned.can_afford(lease, cost).then(|| earned.minus(cost).0)
        });
        spent.map(|_| ()).map_err(LeaseBalance)
    }

    /// Returns tokens to the lease's balance after another limit refused the request.
    pub(crate) fn return_to_lease(&self, cost: u64) {
        if self.packed_lease().is_binding() {
            let _ = self.lease_balance.try_update(Relaxed, Relaxed, |balance| {
                Some(LeaseBalance(balance).plus(cost).0)
            });
        }
    }

    /// A dry run of `take_leased`. Returns the bucket's debt (the clock ticks until it is full),
    /// and whether `cost` tokens would be granted.
    pub(crate) fn peek_leased(
        &self,
        key: KeyHash,
        rule: BucketRule,
        now: u64,
        cost: u64,
    ) -> Option<(u64, bool)> {
        let debt = self.debt(key, now)?;
        let packed = self.packed_lease();
        let granted = rule.grants(debt, cost);
        if !granted || !packed.is_binding() {
            return Some((debt, granted));
        }

        let lease = packed.lease();
        let balance = self.lease_balance().accrued(lease, now, cost);
        if balance.can_afford(lease, cost) {
            return Some((debt, true));
        }

        Some((
            rule.tolerance.saturating_sub(cost * rule.interval) + balance.wait(lease, cost),
            false,
        ))
    }

    /// Replaces the lease, this node's share of the rate limit. If a lease was in effect, its
    /// unspent tokens are kept; otherwise the balance starts at `initial`, a fraction of a token.
    pub(crate) fn set_lease(&self, packed: PackedLease, initial: f32, now: u64) {
        let previous = self.packed_lease();
        let was_binding = previous.is_binding();
        let _ = self.lease_balance.try_update(Relaxed, Relaxed, |balance| {
            Some(match (packed.is_binding(), was_binding) {
                (true, true) => LeaseBalance(balance).accrued(previous.lease(), now, 0).0,
                (true, false) => LeaseBalance::new(initial, now).0,
                // It is not known since when the unconfirmed tokens were admitted.
                (false, _) => 0,
            })
        });
        self.lease.store(packed.0, Relaxed);
    }

    pub(crate) fn packed_lease(&self) -> PackedLease {
        PackedLease(self.lease.load(Relaxed))
    }

    pub(crate) fn lease_balance(&self) -> LeaseBalance {
        LeaseBalance(self.lease_balance.load(Relaxed))
    }

    /// Sets flags that mark the rate limit key for usage reports. Returns true if any of them was
    /// not set before.
    #[inline]
    pub(crate) fn set_flags(&self, flags: u64) -> bool {
        // Load first: the flags are nearly always set, and a load does not claim the cache line.
        self.watch.load(Relaxed) & flags != flags
            && self.watch.fetch_or(flags, Relaxed) & flags != flags
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.watch.load(Relaxed) & WATCHED != 0
    }

    pub(crate) fn is_report_due(&self) -> bool {
        self.watch.load(Relaxed) & REPORT_DUE != 0
    }

    /// Returns the count of admitted tokens that the node owning the rate limit key has
    /// acknowledged: [`cluster::limits::UsageReport::confirmed`].
    pub(crate) fn confirmed(&self) -> u32 {
        (self.watch.load(Relaxed) >> 32) as u32
    }

    /// For a quota, whose count begins again in each window. Rates use [`Self::confirm`].
    pub(crate) fn set_confirmed(&self, admitted: u32) {
        let _ = self.watch.try_update(Relaxed, Relaxed, |watch| {
            Some(with_confirmed(watch, admitted))
        });
    }

    /// Notes that an owner knows of the first `admitted` tokens. The count never goes back: an
    /// owner that returns from a stall confirms an old one, and the tokens since would count twice.
    pub(crate) fn confirm(&self, admitted: u32) {
        let _ = self.watch.try_update(Relaxed, Relaxed, |watch| {
            let confirmed = (watch >> 32) as u32;
            let unconfirmed = (self.admitted() as u32).wrapping_sub(confirmed);
            let is_progress = admitted.wrapping_sub(confirmed) <= unconfirmed;
            is_progress.then(|| with_confirmed(watch, admitted))
        });
    }

    pub(crate) fn unconfirmed(&self) -> u32 {
        (self.admitted() as u32).wrapping_sub(self.confirmed())
    }

    /// Counts the unreported tokens that the bucket has regained as confirmed, so that no usage
    /// report has them. The bucket is `debt` ticks from being full.
    pub(crate) fn confirm_regained(&self, rule: BucketRule, debt: u64) {
        let admitted = self.admitted() as u32;
        let owed = u32::try_from(debt.div_ceil(rule.interval)).unwrap_or(u32::MAX);
        let unreported = admitted.wrapping_sub(self.confirmed());
        self.confirm(admitted.wrapping_sub(unreported.min(owed)));
    }

    /// Returns for how many ticks the unconfirmed tokens have been gathered. `None` if that is not
    /// known, or if one bucket would have regained them had each of `nodes` admitted as many.
    pub(crate) fn unconfirmed_for(&self, rule: BucketRule, now: u64, nodes: u64) -> Option<u64> {
        let since = self.lease_balance.load(Relaxed);
        let age = now.saturating_sub(since);
        let price = (u64::from(self.unconfirmed()) * nodes).saturating_mul(rule.interval);
        (since != 0 && age < price).then_some(age)
    }

    /// Notes since which tick unconfirmed tokens are gathered. Only for a key without a lease.
    pub(crate) fn set_gathered_since(&self, since: Option<u64>) {
        self.lease_balance
            .store(since.map_or(0, |since| since.max(1)), Relaxed);
    }

    /// Whether the tokens that this node may admit without a report have yet to refill. A new cell
    /// would have them all again, and would not know of the unconfirmed ones.
    pub(crate) fn lacks_unreported(&self, now: u64) -> bool {
        let until = self.watch.load(Relaxed) >> UNREPORTED_SHIFT & UNREPORTED_TIME;
        let ahead = until.wrapping_sub(now >> UNREPORTED_UNIT) & UNREPORTED_TIME;
        until != 0 && ahead <= UNREPORTED_TIME / 4
    }

    /// Takes `cost` from the tokens that this node may admit without reporting to the key's owner;
    /// false if too few are left. They form a second bucket with the same rule, in which each token
    /// costs `parts` times as much, so that `parts` nodes together stay within the limit.
    pub(crate) fn take_unreported(
        &self,
        rule: BucketRule,
        now: u64,
        cost: u64,
        parts: u64,
    ) -> bool {
        let (now, ahead_max) = (now >> UNREPORTED_UNIT, rule.tolerance >> UNREPORTED_UNIT);
        let price = cost
            .saturating_mul(parts)
            .saturating_mul(rule.interval)
            .div_ceil(1 << UNREPORTED_UNIT);
        if price > ahead_max || ahead_max > UNREPORTED_TIME / 4 {
            return false;
        }

        let taken = self.watch.try_update(Relaxed, Relaxed, |watch| {
            let ahead = (watch >> UNREPORTED_SHIFT).wrapping_sub(now) & UNREPORTED_TIME;

            // A time further ahead than possible lies in the past.
            let next = if ahead > ahead_max + REPORT_ALL_TIME {
                price
            } else {
                ahead + price
            };
            (next <= ahead_max).then(|| with_unreported_until(watch, now + next))
        });

        taken.is_ok()
    }

    /// Uses up the tokens that this node may admit without a report, so that every request for the
    /// key is reported to its owner for a while.
    pub(crate) fn report_everything(&self, rule: BucketRule, now: u64) {
        let until =
            (now >> UNREPORTED_UNIT) + (rule.tolerance >> UNREPORTED_UNIT) + REPORT_ALL_TIME;
        let _ = self.watch.try_update(Relaxed, Relaxed, |watch| {
            Some(with_unreported_until(watch, until))
        });
    }

    pub(crate) fn clear_flags(&self, flags: u64) {
        self.watch.fetch_and(!flags, Relaxed);
    }

    /// Refunds `cost` tokens that were taken when the token bucket's state had this `generation`.
    /// Returns false if the bucket has been full since, so that there is nothing to refund.
    pub(crate) fn give_back(&self, rule: BucketRule, generation: u8, cost: u64) -> bool {
        loop {
            let state = self.bucket();
            match rule.give_back(state, generation, cost) {
                None => return false,
                Some(next) if self.swap(state, next) => return true,
                Some(_) => {}
            }
        }
    }

    /// Returns the clock ticks until `key`'s token bucket is full; `None` if this cell holds the
    /// bucket of another key.
    pub(crate) fn debt(&self, key: KeyHash, now: u64) -> Option<u64> {
        let state = self.bucket();
        self.belongs_to(key).then(|| state.debt(now))
    }

    /// Removes tokens if necessary, so that the token bucket is full no earlier than at the clock
    /// tick `floor`.
    pub(crate) fn raise_full_at(&self, floor: u64) {
        loop {
            let state = self.bucket();

            // The next generation, because `floor` covers earlier takes: they must not be given
            // back on top of it.
            if state.full_at() >= floor
                || self.swap(
                    state,
                    BucketState::new(floor, state.next_generation().generation()),
                )
            {
                return;
            }
        }
    }

    /// Converts the token bucket from the rate and burst of `previous` to those of `rule`, and
    /// leaves it as full as it was. Does nothing unless its key belongs to the limit with the
    /// node-local id `limit`.
    pub(crate) fn rescale(&self, limit: u32, previous: BucketRule, rule: BucketRule, now: u64) {
        loop {
            let state = self.bucket();
            let debt = state.debt(now);
            if debt == 0
                || self
                    .key_and_limit()
                    .is_none_or(|(_, number)| number != limit)
            {
                return;
            }

            // The next generation, because earlier takes were counted by the old rule and must not
            // be given back.
            if self.swap(
                state,
                BucketState::new(
                    now + rule.rescale_debt(debt, previous),
                    state.next_generation().generation(),
                ),
            ) {
                return;
            }
        }
    }

    /// Fills the token bucket completely. Tokens that were taken earlier can no longer be refunded.
    pub(crate) fn refill(&self, now: u64) {
        loop {
            let state = self.bucket();
            if state.full_at() <= now
                || self.swap(
                    state,
                    BucketState::new(now, state.next_generation().generation()),
                )
            {
                return;
            }
        }
    }

    /// For a quota: the tokens that this node has admitted in the window whose clock shows `time`.
    /// The bucket cannot tell, because it also has the tokens of requests that may still be
    /// refused.
    pub(crate) fn own_usage(&self, time: u64) -> u64 {
        usage_in(self.refused.load(Relaxed), time)
    }

    /// Atomically replaces that usage by the result of `next`, unless a later window has begun.
    /// Returns the usage before.
    pub(crate) fn update_own_usage(&self, time: u64, next: impl Fn(u64) -> u64) -> u64 {
        let window = window_bits(time);
        let update = |packed: u64| {
            (packed & !OWN_USAGE <= window)
                .then(|| window | next(usage_in(packed, time)).min(OWN_USAGE))
        };
        let (Ok(before) | Err(before)) = self.refused.try_update(Relaxed, Relaxed, update);
        usage_in(before, time)
    }

    /// Returns the number of the quota window for which other nodes' usage was last stored in this
    /// cell; 0 for none.
    pub(crate) fn others_window(&self) -> u64 {
        self.watch.load(Relaxed) >> UNREPORTED_SHIFT & UNREPORTED_TIME
    }

    /// Stores how much of a quota other nodes have used in a time window. It reuses the fields in
    /// which a rate limit's bucket holds this node's share (lease), its unspent tokens, and what
    /// may be admitted without a report.
    pub(crate) fn set_used_by_others(&self, window: u64, window_start: u64, others: u64) {
        self.lease_balance.store(window_start, Release);
        self.lease.store(others, Relaxed);
        let _ = self.watch.try_update(Relaxed, Relaxed, |watch| {
            Some(with_unreported_until(watch, window))
        });
    }

    /// Returns the `window_start` that was stored with the usage of other nodes. Usage that is read
    /// afterwards is not from before it.
    pub(crate) fn quota_window_start(&self) -> u64 {
        self.lease_balance.load(Acquire)
    }

    /// Atomically replaces the tick at which the bucket is full by the result of `next`.
    pub(crate) fn update_full_at(&self, next: impl Fn(u64) -> u64) {
        loop {
            let state = self.bucket();
            if self.swap(
                state,
                BucketState::new(next(state.full_at()), state.generation()),
            ) {
                return;
            }
        }
    }

    pub(crate) fn count_admitted(&self, cost: u64) {
        self.admitted.fetch_add(cost, Relaxed);
    }

    pub(crate) fn count_refused(&self, cost: u64) {
        self.refused.fetch_add(cost, Relaxed);
    }

    pub(crate) fn admitted(&self) -> u64 {
        self.admitted.load(Relaxed)
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    pub(crate) fn offered(&self) -> u64 {
        self.admitted() + self.refused()
    }

    // The steps in the table at the top of this file, one method each.

    pub(crate) fn bucket(&self) -> BucketState {
        BucketState(self.tat.load(Acquire))
    }

    pub(crate) fn belongs_to(&self, key: KeyHash) -> bool {
        // Acquire: a thread that sees the key also sees what `assign` stored before it.
        self.key.load(Acquire) == key.hash
            && (self.check_and_id.load(Relaxed) >> 32) as u32 == key.check
    }

    fn swap(&self, state: BucketState, next: BucketState) -> bool {
        self.tat
            .compare_exchange(state.0, next.0, AcqRel, Acquire)
            .is_ok()
    }

    fn clear_key(&self) -> u64 {
        let hash = self.key.load(Relaxed);
        self.key.store(0, Release);
        hash
    }

    fn advance_generation(&self, state: BucketState) -> bool {
        // The release half of the swap keeps `clear_key` before it. Step 2 of a request relies on
        // that.
        self.swap(state, state.next_generation())
    }

    fn set_key(&self, hash: u64) {
        self.key.store(hash, Release);
    }

    /// Frees this cell of the bucket table if its token bucket is still in `state`, which was full.
    /// The caller must hold the shard's lock.
    pub(crate) fn vacate(&self, state: BucketState) -> bool {
        let hash = self.clear_key();
        let vacated = self.advance_generation(state);
        if !vacated {
            self.set_key(hash);
        }
        vacated
    }

    /// Assigns a vacant cell of the bucket table to `key`, with a token bucket that is full at
    /// `time`. The caller must hold the shard's lock.
    pub(crate) fn assign(&self, key: KeyHash, limit: u32, time: u64) {
        for field in [
            &self.lease,
            &self.lease_balance,
            &self.admitted,
            &self.refused,
            &self.watch,
        ] {
            field.store(0, Relaxed);
        }

        self.check_and_id
            .store(u64::from(key.check) << 32 | u64::from(limit), Relaxed);
        self.tat.store(
            BucketState::new(time, self.bucket().generation()).0,
            Release,
        );
        self.set_key(key.hash);
    }

    /// Returns the hash of the rate limit key that this bucket is assigned to; 0 for none.
    pub(crate) fn hash(&self) -> u64 {
        self.key.load(Acquire)
    }

    /// Returns the rate limit key that this bucket is assigned to, and the node-local id of its
    /// limit.
    pub(crate) fn key_and_limit(&self) -> Option<(KeyHash, u32)> {
        let hash = self.hash();
        let check_and_id = self.check_and_id.load(Relaxed);
        (hash != 0).then_some((
            KeyHash {
                hash,
                check: (check_and_id >> 32) as u32,
            },
            check_and_id as u32,
        ))
    }

    /// Returns the link to the next unassigned token bucket in the shard's free list: its id plus
    /// one, or 0 at the end.
    pub(crate) fn next_free(&self) -> u32 {
        self.check_and_id.load(Relaxed) as u32
    }

    pub(crate) fn set_next_free(&self, id: u32) {
        self.check_and_id.store(u64::from(id), Relaxed);
    }
}

fn with_confirmed(watch: u64, admitted: u32) -> u64 {
    watch & u64::from(u32::MAX) | u64::from(admitted) << 32
}

fn with_unreported_until(watch: u64, time: u64) -> u64 {
    watch & !(UNREPORTED_TIME << UNREPORTED_SHIFT) | (time & UNREPORTED_TIME) << UNREPORTED_SHIFT
}

/// Identifies a quota's window by the upper bits of its clock. Ticks have 56 bits, and the clocks
/// of two windows are at least 2³³ apart.
fn window_bits(time: u64) -> u64 {
    time << LAST_TICK.leading_zeros() & !OWN_USAGE
}

fn usage_in(packed: u64, time: u64) -> u64 {
    if packed & !OWN_USAGE == window_bits(time) {
        packed & OWN_USAGE
    } else {
        0
    }
}
