//! The local side of cluster-wide rate limits: when a key's usage is reported to the node that owns
//! the key, and how that node's replies change the local token bucket. `shard_sync.rs` exchanges
//! the messages.

use super::{
    LimitCheck, Limiter,
    admission::Receipt,
    bucket::{self, BucketRule, BucketState, TickClock},
    cell::{BucketCell, REPORT_DUE, WATCHED},
    decision::RemoteVerdict,
    key::KeyHash,
    lease::PackedLease,
    policy::LimitPolicy,
    report_queues::ReportRequest,
    shard_sync::SharedKeyCounts,
    table::AssignedCell,
};
use cluster::{
    limits::{Lease, LimitKey},
    lock,
};
use std::{
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

/// A rate limit can count as low if it refills one token only after more than this many clock
/// ticks: a fifth of a second.
const LOW_RATE_INTERVAL: u64 = TickClock::TICKS_PER_SECOND / 5;

/// All nodes together may admit this part of a limit (one half) without reporting it to the key's
/// owner.
pub(super) const UNREPORTED_RATE_DIVISOR: u64 = 2;

impl Limiter {
    /// Marks a rate limit key for regular usage reports to the node that owns it. Queues a report
    /// at once if other nodes need to know of this admission or refusal.
    #[inline]
    pub(super) fn request_report(
        &self,
        check: &LimitCheck<'_>,
        cell: &BucketCell,
        outcome: Result<BucketState, u64>,
        now: u64,
    ) {
        let nodes = self.counting_nodes.load(Relaxed);
        let rule = check.policy.rule();
        let is_low = is_low_rate(rule, nodes.into()) || check.policy.carries_debt();
        if cell.packed_lease() == PackedLease::NONE {
            // A node that is alone reports nothing, except for a key that still has a lease.
            if nodes == 0 {
                return;
            }

            if !is_low
                && !cell.is_watched()
                && let Ok(state) = outcome
                && keeps_quiet(check, cell, state, nodes.into(), now)
            {
                return;
            }
        }

        let has_lease = cell.packed_lease().is_binding();
        let is_urgent = match outcome {
            Ok(state) => !has_lease && (state.debt(now) > rule.tolerance / 4 || is_low),
            Err(_) => !has_lease,
        };

        let flags = if is_urgent {
            WATCHED | REPORT_DUE
        } else {
            WATCHED
        };

        self.queue_report(cell, check.report_request(), flags);
    }

    /// Sets a key's flags, and queues it for a report unless they were set.
    #[inline]
    pub(super) fn queue_report(&self, cell: &BucketCell, request: ReportRequest, flags: u64) {
        if cell.set_flags(flags) && !self.report_queues.push(request, flags & REPORT_DUE != 0) {
            // The queue is full: clear the flags, so that the next request tries again.
            cell.clear_flags(flags);
        }
    }

    /// Tokens of a key that all nodes together may admit at once without reporting them to the
    /// key's owner.
    pub fn unreported_max(&self, limit_key: &LimitKey) -> u64 {
        let Some(rule) = self
            .current_policy(limit_key.limit)
            .map(|policy| policy.rule())
        else {
            return 0;
        };

        let nodes = u64::from(self.counting_nodes.load(Relaxed));
        let has_share =
            nodes > 0 && !is_low_rate(rule, nodes) && UNREPORTED_RATE_DIVISOR * nodes <= rule.burst;
        if has_share {
            rule.burst.div_ceil(UNREPORTED_RATE_DIVISOR)
        } else {
            0
        }
    }

    /// Returns this node's share (lease) of the cluster-wide rate limit for `key`, if one is in
    /// effect.
    pub fn current_lease(&self, key: KeyHash) -> Option<Lease> {
        let cell = self.table.find(key)?;
        let lease = cell.packed_lease();
        lease.is_binding().then(|| lease.lease())
    }

    /// The id under which other nodes know this key.
    pub fn limit_key(&self, policy: &LimitPolicy, key: KeyHash) -> LimitKey {
        key.limit_key(policy.state().shared().finish().hash)
    }

    /// Lowers a rate limit key's local token bucket to `level` tokens, which the node that owns the
    /// key reports for the region. The key may be new to this node.
    pub(super) fn apply_level_hint(&self, limit_key: LimitKey, level: f64, now: Instant) {
        let Some(policy) = self.current_policy(limit_key.limit) else {
            return;
        };

        let rule = policy.rule();
        let state = policy.state();
        let now = self.clock.ticks(now);
        let time = now.saturating_add(rule.debt_for(level, policy.carries_debt()));
        self.table
            .with_assigned_cell(KeyHash::from_limit_key(limit_key), state, now, |assigned| {
                match assigned {
                    AssignedCell::Own(cell) if !cell.packed_lease().is_binding() => {
                        cell.raise_full_at(time);
                        cell.report_everything(rule, now);
                    }
                    AssignedCell::Own(_) | AssignedCell::Overflow(_) => {}
                }
            });
    }

    /// Copies the decision of the key's owner or store into the local bucket, so that this node can
    /// go on from there if the other side stops answering. The debt counts from when the decision
    /// was `asked` for, not from when it arrived, which would add the round trip.
    pub fn apply_remote_verdict(
        &self,
        check: &LimitCheck<'_>,
        RemoteVerdict {
            granted,
            time_to_full,
        }: RemoteVerdict,
        asked: Instant,
    ) {
        let time_to_full = if self
            .recent_resets
            .is_outdated(|| self.limit_key(check.policy, check.key), asked)
        {
            Duration::ZERO
        } else {
            time_to_full
        };

        let apply = |cell: &BucketCell| {
            cell.raise_full_at(self.clock.ticks(asked + time_to_full));

            // A limit that another node decides is counted on that node.
            if check.policy.is_store_backed() {
                if granted {
                    cell.count_admitted(check.cost)
                } else {
                    cell.count_refused(check.cost)
                }
            }
        };

        if let Some(cell) = self.table.find(check.key) {
            return apply(cell);
        }

        self.table.with_assigned_cell(
            check.key,
            check.policy.state(),
            self.clock.ticks(asked),
            |assigned| match assigned {
                AssignedCell::Own(cell) => apply(cell),
                AssignedCell::Overflow(_) => {}
            },
        );
    }

    /// Decides from the local bucket about a request that the key's owner has been asked about in
    /// vain. The tokens are not reported, because the owner charges them when the question arrives.
    /// `None` if the key gets no bucket of its own.
    pub fn decide_for_late_owner(
        &self,
        check: &LimitCheck<'_>,
        now: Instant,
    ) -> Option<RemoteVerdict> {
        let LimitCheck { policy, key, cost } = *check;
        let now = self.clock.ticks(now);
        let take = |assigned| match assigned {
            AssignedCell::Own(cell) => cell.take_leased(key, policy.rule(), now, cost),
            AssignedCell::Overflow(_) => None,
        };

        let outcome = self
            .table
            .with_assigned_cell(key, policy.state(), now, take)?;
        let debt = outcome.map_or_else(|debt| debt, |state| state.debt(now));
        Some(RemoteVerdict {
            granted: outcome.is_ok(),
            time_to_full: bucket::duration(debt),
        })
    }

    /// Decides about a request that another node received. That node answers its caller and counts
    /// the request in its metrics. `None` if this node has no such limit. `time_to_full` is how
    /// long the bucket takes to be full as far as the other node knows.
    pub(super) fn decide_for_peer(
        &self,
        limit_key: LimitKey,
        cost: u64,
        time_to_full: Duration,
        now: Instant,
    ) -> Option<RemoteVerdict> {
        let policy = self.current_policy(limit_key.limit)?;
        let check = LimitCheck {
            policy: &policy,
            key: KeyHash::from_limit_key(limit_key),
            cost,
        };
        let time_to_full = time_to_full.min(policy.refill());
        let until = self.clock.ticks(now + time_to_full);

        // The other node's value may be off by the time a reply takes, at most `strict.wait`.
        // Without this tolerance each request would raise the debt.
        let wait = policy.strict().map_or(Duration::ZERO, |strict| strict.wait);
        let threshold = self.clock.ticks(now + time_to_full.saturating_sub(wait));
        let now = self.clock.ticks(now);
        if threshold > now {
            self.table.with_assigned_cell(
                check.key,
                policy.state(),
                now,
                |assigned| match assigned {
                    AssignedCell::Own(cell) if cell.bucket().full_at() < threshold => {
                        cell.raise_full_at(until)
                    }
                    AssignedCell::Own(_) | AssignedCell::Overflow(_) => {}
                },
            );
        }

        let Receipt { outcome, cell, .. } = self.take(&check, now);
        Some(match outcome {
            Ok(state) => {
                cell.count_admitted(cost);
                RemoteVerdict {
                    granted: true,
                    time_to_full: bucket::duration(state.debt(now)),
                }
            }
            Err(debt) => {
                cell.count_refused(cost);
                RemoteVerdict {
                    granted: false,
                    time_to_full: bucket::duration(debt),
                }
            }
        })
    }

    /// Notes that `count` keys of the limit with the cluster-wide id `limit` have found no room to
    /// be shared.
    pub(super) fn count_unshared(&self, limit: u64, count: u64, now: Instant) {
        if let Some(policy) = self.current_policy(limit) {
            policy.state().count_unshared(count, now);
        }
    }

    /// Returns statistics on the rate limit keys whose usage is counted together with other nodes,
    /// summed over all shards.
    pub fn shared_key_counts(&self) -> SharedKeyCounts {
        let shards = lock(&self.shard_key_counts);
        shards
            .iter()
            .fold(SharedKeyCounts::default(), |sum, counts| SharedKeyCounts {
                with_owner: sum.with_owner + counts.with_owner,
                without_owner: sum.without_owner + counts.without_owner,
                connected_accounts: sum.connected_accounts + counts.connected_accounts,
                partitioned_accounts: sum.partitioned_accounts + counts.partitioned_accounts,
                tokens_owed: sum.tokens_owed.saturating_add(counts.tokens_owed),
            })
    }

    pub(super) fn set_shared_key_counts(&self, shard: usize, counts: SharedKeyCounts) {
        lock(&self.shard_key_counts)[shard] = counts;
    }
}

/// Whether an admitted request, which has left its bucket in `state`, needs no report yet.
///
/// All nodes together may admit half of a limit without reports, so that keys far below their limit
/// cost nothing. Once the other half is used, the owner has every node report.
#[inline]
fn keeps_quiet(
    check: &LimitCheck<'_>,
    cell: &BucketCell,
    state: BucketState,
    nodes: u64,
    now: u64,
) -> bool {
    let rule = check.policy.rule();
    if cell.unconfirmed_for(rule, now, nodes).is_none() {
        let price = check.cost.saturating_mul(rule.interval);
        cell.confirm_regained(rule, state.debt(now).saturating_sub(price));
        cell.set_gathered_since(Some(now));
    }

    cell.take_unreported(rule, now, check.cost, UNREPORTED_RATE_DIVISOR * nodes)
}

/// Whether a rate limit's rate and burst are so low that every admitted token has to be reported to
/// other nodes.
pub(super) fn is_low_rate(rule: BucketRule, nodes: u64) -> bool {
    rule.interval > LOW_RATE_INTERVAL && rule.burst < 4 * nodes.max(5)
}
