//! Hands the buckets of slow rate limits from node to node, so that a rollout does not refill them.
//!
//! What is missing from a bucket has two parts. Other nodes may know the *settled* part too, so the
//! largest value counts, and a row may be merged any number of times. Only the node itself knows
//! the *unreported* part. When it leaves, exactly one heir adds that to its own usage.

use super::{
    KeyHash, Limiter,
    bucket::{BucketRule, duration},
    cell::{BucketCell, REPORT_DUE, WATCHED},
    registry::RegisteredLimit,
    report_queues::ReportRequest,
    table::{AssignedCell, SHARD_BITS},
};
use cluster::limits::{ItemHeader, LimitKey, RateRow};
use config::{LimitBackend, LimitScope};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A bucket that refills within this time is not worth handing over.
const REFILL_MIN: Duration = Duration::from_secs(60);

/// The most keys of one shard that are handed over: as many as nodes share. The emptiest buckets
/// come first.
const ROWS_MAX: usize = 1_024;

/// Why a node takes the buckets of another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RateReceiver {
    /// The node has just started, and has not heard of any reset.
    Starting,
    /// The other node leaves.
    Staying,
    /// The other node leaves, and no further node gets its unreported tokens.
    Heir,
}

impl RegisteredLimit {
    fn is_slow_rate(&self) -> bool {
        self.limit.is_rate()
            && self.limit.scope == LimitScope::Cluster
            && self.limit.backend != LimitBackend::Redis
            && duration(self.rule.tolerance) > REFILL_MIN
    }

    /// Returns the ticks of a bucket's debt that no other node knows of.
    fn unreported_debt(&self, cell: &BucketCell, now: u64) -> u64 {
        // The tokens of a watched key are on their way to its owner. Those of a strict limit are
        // in the buckets of the nodes that have asked for them.
        if cell.is_watched() || self.limit.strict.is_some() {
            return 0;
        }

        let debt = u64::from(cell.unconfirmed()).saturating_mul(self.rule.interval);
        debt.min(cell.bucket().debt(now))
    }
}

fn empty_row(LimitKey { key, check, limit }: LimitKey) -> RateRow {
    RateRow {
        header: ItemHeader {
            key,
            check,
            limit,
            number: 0,
        },
        settled: 0.0,
        unreported: 0.0,
        reset: 0,
    }
}

/// Converts ticks of debt to a fraction of the burst. A bucket is never more than empty, as in a
/// reload.
fn fraction(debt: u64, rule: BucketRule) -> f64 {
    debt.min(rule.tolerance) as f64 / rule.tolerance as f64
}

impl Limiter {
    /// Whether the cluster counts a rate that takes over a minute to refill.
    pub fn has_slow_rates(&self) -> bool {
        !self.slow_rates().is_empty()
    }

    /// Returns the slow rates of the configuration by their node-local ids.
    fn slow_rates(&self) -> BTreeMap<u32, RegisteredLimit> {
        let registry = self.registry();
        let is_configured = |known: &RegisteredLimit| {
            let state = registry.states.get(&known.limit.name);
            state.is_some_and(|state| state.strong_count() > 0)
        };

        registry
            .limits
            .iter()
            .filter(|(_, known)| known.is_slow_rate() && is_configured(known))
            .map(|(number, known)| (*number, known.clone()))
            .collect()
    }

    /// Returns the used buckets and the recent resets of slow rates in one of the
    /// [`SHARDS`](super::SHARDS).
    pub fn rate_rows(&self, shard: usize, now: Instant) -> Vec<RateRow> {
        let limits = self.slow_rates();
        if limits.is_empty() {
            return Vec::new();
        }

        let mut rows = self.emptiest_buckets(shard, &limits, self.clock.ticks(now));
        for (limit_key, stamp, left) in self.recent_resets.all(now) {
            let is_in_shard = KeyHash::from_limit_key(limit_key).upper_bits(SHARD_BITS) == shard;
            if is_in_shard && limits.values().any(|limit| limit.id == limit_key.limit) {
                let row = rows.entry(limit_key).or_insert(empty_row(limit_key));
                row.reset = stamp;
                row.header.number = u32::try_from(left.as_secs()).unwrap_or(u32::MAX);
            }
        }

        rows.into_values().collect()
    }

    fn emptiest_buckets(
        &self,
        shard: usize,
        limits: &BTreeMap<u32, RegisteredLimit>,
        now: u64,
    ) -> BTreeMap<LimitKey, RateRow> {
        let mut rows = Vec::new();
        self.table.for_each_cell(shard, |cell| {
            let Some((key, number)) = cell.key_and_limit() else {
                return;
            };
            let Some(limit) = limits.get(&number) else {
                return;
            };

            let unreported = limit.unreported_debt(cell, now);
            if let Some(debt @ 1..) = cell.debt(key, now) {
                let limit_key = key.limit_key(limit.id);
                let row = RateRow {
                    settled: fraction(debt.saturating_sub(unreported), limit.rule),
                    unreported: fraction(unreported, limit.rule),
                    ..empty_row(limit_key)
                };
                rows.push((limit_key, row));
            }
        });

        let used = |row: &RateRow| row.settled + row.unreported;
        rows.sort_by(|(_, one), (_, other)| used(other).total_cmp(&used(one)));
        rows.into_iter().take(ROWS_MAX).collect()
    }

    /// Merges the [rows](Self::rate_rows) of another node.
    pub fn merge_rate_rows(&self, rows: &[RateRow], receiver: RateReceiver, now: Instant) {
        let registered = self.slow_rates().into_values();
        let limits: BTreeMap<u64, RegisteredLimit> = registered.map(|it| (it.id, it)).collect();
        for row in rows {
            let ItemHeader {
                key, check, limit, ..
            } = row.header;
            let limit_key = LimitKey { key, check, limit };
            let Some(limit) = limits.get(&limit) else {
                continue;
            };

            // A node that has missed a reset still has the usage from before it.
            let reset = self.recent_resets.latest_stamp(&limit_key).unwrap_or(0);
            if row.reset < reset {
                continue;
            }

            let key = KeyHash::from_limit_key(limit_key);
            if row.reset > reset && receiver == RateReceiver::Starting {
                let kept_for = Duration::from_secs(row.header.number.into());
                self.recent_resets
                    .record(limit_key, row.reset, kept_for, now);
                self.refill_bucket(key, now);
            }

            let inherited = match receiver {
                RateReceiver::Heir => (row.unreported * limit.rule.burst as f64).round() as u64,
                RateReceiver::Starting | RateReceiver::Staying => 0,
            };
            if row.settled > 0.0 || inherited > 0 {
                self.lower_bucket(key, limit, row.settled, inherited, self.clock.ticks(now));
            }
        }
    }

    /// Makes a bucket lack at least the fraction `settled` besides this node's unreported tokens,
    /// and takes `inherited` tokens as if this node had admitted them.
    fn lower_bucket(
        &self,
        key: KeyHash,
        limit: &RegisteredLimit,
        settled: f64,
        inherited: u64,
        now: u64,
    ) {
        let Some(policy) = self.current_policy(limit.id) else {
            return;
        };

        let (rule, state) = (limit.rule, policy.state());
        self.table.with_assigned_cell(key, state, now, |assigned| {
            let AssignedCell::Own(cell) = assigned else {
                return;
            };

            // Afterwards the bucket no longer tells this node's own tokens from those of others.
            if !cell.is_watched() {
                cell.confirm_regained(rule, cell.bucket().debt(now));
            }
            let debt = (settled * rule.tolerance as f64) as u64 + limit.unreported_debt(cell, now);
            cell.raise_full_at(now + debt.min(rule.tolerance));
            if inherited == 0 {
                return;
            }

            cell.charge(key, now, inherited * rule.interval, rule.tolerance);
            cell.count_admitted(inherited);
            let request = ReportRequest {
                key,
                limit: state.number(),
                quota: false,
            };
            self.queue_report(cell, request, WATCHED | REPORT_DUE);
        });
    }
}

#[cfg(test)]
mod tests;
