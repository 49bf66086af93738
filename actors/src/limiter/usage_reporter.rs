//! Reports this node's usage of each rate limit key to the node that owns the key, and applies the
//! share of the limit that the owner grants.
//!
//! A key is watched from its first report until no more requests come for it. A watched key is
//! checked a few times a second and reported if something has changed. It is reported at once if
//! other nodes could otherwise admit tokens that are no longer there.
//!
//! Under a low rate limit, a single request does not indicate ongoing demand. Tracking of its key
//! ends early, and if the request was refused, the key is not reported at all.

use super::{
    Limiter,
    bucket::duration,
    cell::{BucketCell, REPORT_DUE, WATCHED},
    key::KeyHash,
    lease::PackedLease,
    registry::RegisteredLimit,
    report_queues::ReportRequest,
    shared_keys::{UNREPORTED_RATE_DIVISOR, is_low_rate},
};
use cluster::limits::{
    ItemStamp, KeyRanking, LEASE_DEMAND_MIN, Lease, LeaseGrant, LimitKey, REPORT_TIMEOUT,
    RateTerms, RegainedUsage, UsageReport, next_round,
};
use config::PartitionPolicy;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

/// The least time between two usage reports of one rate limit key.
const URGENT_INTERVAL: Duration = Duration::from_millis(2);
/// The least time between two usage reports of a rate limit key whose demand is above 20 tokens a
/// second, where a few tokens make little difference.
const URGENT_INTERVAL_LARGE: Duration = Duration::from_millis(10);
/// The time between two usage reports of a rate limit key while its demand changes.
const CHANGING_INTERVAL: Duration = Duration::from_millis(50);
/// The time between two usage reports of a rate limit key while tokens are admitted at a steady
/// rate.
const STEADY_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two usage reports of a rate limit key while its usage does not change.
const UNCHANGED_INTERVAL: Duration = Duration::from_millis(250);
/// The longest time between two usage reports of a rate limit key while its demand is low, and the
/// node that owns the key reports a bucket that is more than half full.
const CALM_INTERVAL: Duration = Duration::from_millis(500);

/// The longest time for which a rate limit key's only request is treated as isolated, and not as
/// ongoing demand. With few nodes the time is shorter: their requests together stay too rare for
/// the limit to be divided into per-node leases.
const SINGLE_WITHIN_MAX: Duration = Duration::from_secs(5);

/// A key whose first reports have had no answer for this long may have an owner that has just died.
/// Until gossip has noticed that, which takes at most `ORPHANED_FOR`, the key would get only one
/// node's share of its limit.
const ORPHANED_AFTER: Duration = Duration::from_millis(300);
const ORPHANED_FOR: Duration = Duration::from_secs(10);

/// If a watched key has had no report or no reply for this long, this node or the owner was stalled.
/// The owner soon forgets which reports it has charged, and would charge them again.
const STALLED_AFTER: Duration = Duration::from_secs(4);

/// How long the owner takes to learn that a key's demand has moved from another node to this one.
const DEMAND_KNOWN_AFTER: Duration = Duration::from_secs(2);

/// The most rate limit keys of one shard that are tracked for usage reports at the same time.
/// Those that [`KeyRanking`] leaves out are limited by their local buckets alone.
const WATCHED_MAX: usize = 1_024;

/// Fewer regained tokens are not worth a message.
const REGAINED_MIN: f64 = 0.1;

/// Reports the usage of the rate limit keys in one of the [`super::SHARDS`] to the nodes that own
/// them.
#[derive(Debug)]
pub(super) struct UsageReporter {
    keys: BTreeMap<KeyHash, WatchedKey>,
    due: BTreeSet<(Instant, KeyHash)>,
    ranking: KeyRanking<KeyHash>,
    regained: Vec<(LimitKey, RateTerms, RegainedUsage)>,
}

/// A usage report, and the rate limit key that it is about.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct KeyReport {
    pub(super) key: LimitKey,
    pub(super) terms: RateTerms,
    pub(super) report: UsageReport,
}

#[derive(Debug)]
struct WatchedKey {
    limit: u32,
    demand: DemandEstimate,
    /// The rate limit key's count of requested tokens as of `checked_at`, the last check of its
    /// usage.
    offered: u64,
    checked_at: Instant,
    last_report: Option<(Instant, UsageReport)>,
    watched_since: Instant,
    /// The key's count of requested tokens when reporting began. While the count stays the same,
    /// the key has had a single request.
    single: u64,
    /// The last reply of the node that owns the rate limit key: when it arrived, its sender and
    /// sequence number, and the bucket fill level in it.
    last_grant: Option<(Instant, ItemStamp, f32)>,
    is_orphaned: bool,
    /// The node that got the last report, and the count of admitted tokens in it.
    reported_to: Option<(u32, u32)>,
    /// The key's count of refused tokens as of `checked_at`.
    refused: u64,
    /// When this node last saw that it had refused the key.
    refused_at: Option<Instant>,
    /// The key's time in the [`KeyRanking`].
    full_at: Instant,
    due: Instant,
}

impl UsageReporter {
    /// Starts a shard's usage reports. Clears the flags that a previous instance has set, so that
    /// the next requests mark their keys again.
    pub(super) fn new(limiter: &Limiter, shard: usize) -> Self {
        limiter
            .table
            .for_each_cell(shard, |cell| cell.clear_flags(WATCHED | REPORT_DUE));
        Self {
            keys: BTreeMap::new(),
            due: BTreeSet::new(),
            ranking: KeyRanking::default(),
            regained: Vec::new(),
        }
    }

    pub(super) fn watched_keys(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.keys.len() >= WATCHED_MAX
    }

    /// Returns the usage that no report will have, because the local buckets have regained it.
    pub(super) fn take_regained(&mut self) -> Vec<(LimitKey, RateTerms, RegainedUsage)> {
        std::mem::take(&mut self.regained)
    }

    pub(super) fn has_regained(&self) -> bool {
        !self.regained.is_empty()
    }

    /// Counts the rate limit keys whose owning node has not answered usage reports for
    /// [`REPORT_TIMEOUT`].
    pub(super) fn unanswered_keys(&self, now: Instant) -> usize {
        self.keys
            .values()
            .filter(|watch| watch.is_unanswered(now))
            .count()
    }

    /// Whether the key has only just begun to be reported, and its owner did not answer.
    pub(super) fn is_orphaned(&self, key: LimitKey, now: Instant) -> bool {
        self.keys
            .get(&KeyHash::from_limit_key(key))
            .is_some_and(|watch| watch.is_orphaned && now < watch.watched_since + ORPHANED_FOR)
    }

    /// Returns when the usage of a rate limit key has to be checked next, unless a request triggers
    /// a report earlier.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Checks every rate limit key that is due or that a request has queued, and returns the usage
    /// reports to send. `alone` is the fraction of a limit that this node uses for keys whose
    /// owning node never answered.
    pub(super) fn collect_reports(
        &mut self,
        limiter: &Limiter,
        requests: Vec<ReportRequest>,
        alone: f64,
        now: Instant,
    ) -> Vec<KeyReport> {
        for ReportRequest { key, limit, .. } in requests {
            self.watch(limiter, key, limit, now);
        }

        let mut reports = Vec::new();
        while let Some((due, key)) = self.due.first().copied().filter(|(due, _)| *due <= now) {
            self.due.remove(&(due, key));
            if let Some(next) = self.check_key(limiter, key, alone, now, &mut reports) {
                if let Some(watch) = self.keys.get_mut(&key) {
                    watch.due = next;
                }
                self.due.insert((next, key));
            } else {
                self.remove(key);
            }
        }

        reports
    }

    /// Applies the share of a rate limit (a lease) that the node owning the key has granted. A
    /// lease that was not in effect before starts with the fraction `begin` of a token. That value
    /// is random, so that not all nodes admit their first request at the same time.
    pub(super) fn apply_grant(
        &mut self,
        limiter: &Limiter,
        limit_key: LimitKey,
        stamp: ItemStamp,
        grant: LeaseGrant,
        begin: f32,
        now: Instant,
    ) {
        let key = KeyHash::from_limit_key(limit_key);
        let Some(watch) = self.keys.get_mut(&key) else {
            // The owner may not have this node's last report yet. It then sends a low level only in
            // this grant, and in no hint.
            let level = f64::from(grant.level);
            let is_low = limiter
                .configured_terms(limit_key.limit)
                .is_some_and(|terms| 2.0 * level < terms.burst);
            if is_low && !grant.is_binding {
                self.apply_level_hint(limiter, limit_key, level, now);
            }
            return;
        };

        if watch
            .last_grant
            .is_some_and(|(_, before, _)| stamp.is_stale(before))
        {
            return;
        }

        let Some(limit) = limiter.limit_by_number(watch.limit) else {
            return;
        };
        let rule = limit.rule;
        let carries_debt = limit.terms().carries_debt;
        let Some(cell) = limiter.table.find(key) else {
            return;
        };

        watch.last_grant = Some((now, stamp, grant.level));
        cell.confirm(grant.confirmed);
        let ticks = limiter.clock.ticks(now);

        if grant.is_binding {
            cell.set_lease(PackedLease::binding(grant.lease), begin, ticks);
            let RateTerms { rate, burst, .. } = rule.terms();
            // Under a small limit, a single token that is left for a pause to repay is a large part
            // of what the key gets.
            let is_small = is_low_rate(rule, limiter.counting_nodes.load(Relaxed).into());
            let debt_max = if is_small { 0.0 } else { burst.min(rate) / 2.0 };
            if grant.lease.portion > 0.0 && f64::from(grant.level) < -debt_max {
                // A portion does not limit a key whose requests come in bursts, or whose demand is
                // not known yet. Such a key waits until its debt is paid.
                cell.raise_full_at(
                    ticks.saturating_add(rule.debt_for(grant.level.into(), carries_debt)),
                );
            }
        } else {
            let fallback = Lease {
                portion: 0.0,
                ..grant.lease
            };
            // What a lease has refused is no evidence of an empty bucket.
            if cell.packed_lease().is_binding() {
                watch.refused = cell.refused();
            }
            cell.set_lease(PackedLease::standby(fallback), 0.0, ticks);

            let left = f64::from(grant.level) - f64::from(cell.unconfirmed());
            cell.raise_full_at(ticks.saturating_add(rule.debt_for(left, carries_debt)));
        }
    }

    /// Applies the level of a key's shared bucket, which its owner sends once the key is in demand.
    /// What this node has kept quiet about counts from then on.
    pub(super) fn apply_level_hint(
        &mut self,
        limiter: &Limiter,
        limit_key: LimitKey,
        level: f64,
        now: Instant,
    ) {
        let key = KeyHash::from_limit_key(limit_key);
        let watch = self.keys.get(&key);
        if watch.is_none_or(|watch| watch.last_report.is_none())
            && let Some(cell) = limiter.table.find(key)
            && cell.unconfirmed() > 0
            && let Some((_, number)) = cell.key_and_limit()
            && let Some(limit) = limiter.limit_by_number(number)
        {
            self.settle(limiter, key, cell, &limit, now);
            if cell.unconfirmed() > 0 {
                // The first report needs a bucket that shows this node's own usage. Its reply has
                // the level.
                cell.report_everything(limit.rule, limiter.clock.ticks(now));
                if !self.keys.contains_key(&key) {
                    cell.set_flags(WATCHED);
                    self.begin_watch(limiter, key, number, 0, now);
                }

                // Without room, there is no report and no reply.
                if self.keys.contains_key(&key) {
                    return;
                }
            }
        }

        limiter.apply_level_hint(limit_key, level, now);
    }

    /// Notes the node to which a report goes. A new owner must not charge what the previous one has
    /// got, because that one may have passed it on to other nodes.
    pub(super) fn address(
        &mut self,
        limiter: &Limiter,
        KeyReport { key, report, .. }: &mut KeyReport,
        owner: u32,
    ) {
        let key = KeyHash::from_limit_key(*key);
        let Some(watch) = self.keys.get_mut(&key) else {
            return;
        };
        let Some((previous_owner, reported)) = watch.reported_to.replace((owner, report.admitted))
        else {
            return;
        };

        if previous_owner != owner
            && report.lease_rate == 0.0
            && let Some(cell) = limiter.table.find(key)
        {
            cell.confirm(reported);
            report.confirmed = cell.confirmed();
        }
    }

    /// Stops reporting the usage of a rate limit key that was reset. The node that owns the key
    /// would otherwise keep reserving tokens for the demand from before the reset.
    pub(super) fn forget(&mut self, limiter: &Limiter, key: KeyHash) {
        self.regained
            .retain(|(of, ..)| KeyHash::from_limit_key(*of) != key);
        if self.remove(key).is_some()
            && let Some(cell) = limiter.table.find_reliably(key)
        {
            cell.clear_flags(WATCHED | REPORT_DUE);
        }
    }

    fn remove(&mut self, key: KeyHash) -> Option<WatchedKey> {
        let watch = self.keys.remove(&key)?;
        self.due.remove(&(watch.due, key));
        self.ranking.remove(watch.limit.into(), key, watch.full_at);
        Some(watch)
    }

    fn watch(&mut self, limiter: &Limiter, key: KeyHash, limit: u32, now: Instant) {
        if let Some(watch) = self.keys.get_mut(&key) {
            let interval = if watch.demand.value() > 20.0 {
                URGENT_INTERVAL_LARGE
            } else {
                URGENT_INTERVAL
            };

            let soonest = watch
                .last_report
                .map_or(now, |(reported_at, _)| reported_at + interval)
                .max(now);
            if soonest < watch.due {
                self.due.remove(&(watch.due, key));
                watch.due = soonest;
                self.due.insert((soonest, key));
            }

            return;
        }

        if let Some(cell) = limiter.table.find(key)
            && let Some(limit) = limiter.limit_by_number(limit)
        {
            self.settle(limiter, key, cell, &limit, now);
        }
        self.begin_watch(limiter, key, limit, 1, now);
    }

    /// Takes what the local bucket has regained out of a key's unconfirmed tokens, and queues it
    /// for the owner unless no bucket can still lack it.
    fn settle(
        &mut self,
        limiter: &Limiter,
        key: KeyHash,
        cell: &BucketCell,
        limit: &RegisteredLimit,
        now: Instant,
    ) {
        let (rule, ticks) = (limit.rule, limiter.clock.ticks(now));
        let debt = cell.bucket().debt(ticks);
        let tokens = f64::from(cell.unconfirmed()) - debt as f64 / rule.interval as f64;
        let nodes = limiter.counting_nodes.load(Relaxed);
        if tokens >= REGAINED_MIN
            && let Some(age) = cell.unconfirmed_for(rule, ticks, nodes.into())
        {
            let usage = RegainedUsage {
                tokens: tokens as f32,
                age: duration(age).as_secs_f32(),
            };
            self.regained
                .push((key.limit_key(limit.id), limit.terms(), usage));
        }

        cell.confirm_regained(rule, debt);
        // A fraction of a token is both queued and unconfirmed, and must not be queued again.
        if !cell.packed_lease().is_binding() {
            cell.set_gathered_since(None);
        }
    }

    /// Ends the watch of another key, if the one of `limit` that is full at `full_at` ranks higher.
    /// Returns whether it does.
    fn make_room(&mut self, limiter: &Limiter, limit: u32, full_at: Instant, now: Instant) -> bool {
        let displaced = self.ranking.displaced_by(limit.into(), full_at);
        let mut unshared = limit;
        if let Some(key) = displaced
            && let Some(watch) = self.remove(key)
        {
            unshared = watch.limit;
            if let Some(cell) = limiter.table.find_reliably(key) {
                watch.release(cell, limiter.clock.ticks(now));
            }
        }

        if let Some(limit) = limiter.limit_by_number(unshared) {
            limiter.count_unshared(limit.id, 1, now);
        }
        displaced.is_some()
    }

    /// Begins to watch a key if there is room. Its last `requests` count as demand.
    fn begin_watch(
        &mut self,
        limiter: &Limiter,
        key: KeyHash,
        limit: u32,
        requests: u64,
        now: Instant,
    ) {
        let Some(cell) = limiter.table.find_reliably(key) else {
            return;
        };
        let ticks = limiter.clock.ticks(now);
        let debt = cell.bucket().debt(ticks);
        let full_at = now + duration(debt);

        // Keys with a single request do not displace each other, or a caller that invents keys
        // could cause any number of reports.
        let has_room = |RegisteredLimit { rule, .. }: &RegisteredLimit| {
            let rank = if debt > rule.interval {
                full_at
            } else {
                limiter.clock.epoch()
            };
            !self.is_full() || self.make_room(limiter, limit, rank, now)
        };
        let Some(RegisteredLimit { rule, .. }) = limiter.limit_by_number(limit).filter(has_room)
        else {
            cell.set_lease(PackedLease::NONE, 0.0, ticks);
            cell.clear_flags(WATCHED | REPORT_DUE);
            return;
        };

        // The count may be of an earlier excess. It is evidence only beside a bucket that is still
        // low.
        let refused_before = if debt < rule.tolerance / 2 {
            cell.refused()
        } else {
            0
        };

        let watch = WatchedKey {
            limit,
            single: cell.offered(),
            demand: DemandEstimate::new(),
            offered: cell.offered().saturating_sub(requests),
            checked_at: now,
            last_report: None,
            watched_since: now,
            last_grant: None,
            is_orphaned: false,
            reported_to: None,
            refused: refused_before,
            refused_at: None,
            full_at,
            due: now,
        };
        self.keys.insert(key, watch);
        self.ranking.insert(limit.into(), key, full_at);
        self.due.insert((now, key));
    }

    /// Adds a usage report for a rate limit key if one is due. Returns when to check the key again,
    /// or `None` if it is no longer tracked.
    fn check_key(
        &mut self,
        limiter: &Limiter,
        key: KeyHash,
        alone: f64,
        now: Instant,
        reports: &mut Vec<KeyReport>,
    ) -> Option<Instant> {
        let watch = self.keys.get_mut(&key)?;
        let cell = limiter.table.find_reliably(key)?;
        let ticks = limiter.clock.ticks(now);
        let Some(limit) = limiter.limit_by_number(watch.limit) else {
            cell.set_lease(PackedLease::NONE, 0.0, ticks);
            cell.clear_flags(WATCHED | REPORT_DUE);
            return None;
        };

        let rule = limit.rule;
        let id = limit.id;
        let is_small =
            is_low_rate(rule, (1.0 / alone).round() as u64) && !limit.terms().carries_debt;
        let single_until = watch.watched_since
            + Duration::from_secs_f64(1.0 / alone / LEASE_DEMAND_MIN).min(SINGLE_WITHIN_MAX);

        let single = watch.single;
        let is_single =
            || is_small && single == cell.offered() && !cell.packed_lease().is_binding();
        let has_used_nothing = || cell.unconfirmed() == 0;
        if watch.last_report.is_none()
            && is_single()
            && has_used_nothing()
            && cell.packed_lease() == PackedLease::NONE
        {
            cell.clear_flags(if now < single_until {
                REPORT_DUE
            } else {
                WATCHED | REPORT_DUE
            });

            // A request may have come before the flags were cleared, and found them set.
            if is_single() {
                return (now < single_until)
                    .then(|| next_round(single_until, limiter.clock.epoch(), true));
            }

            cell.set_flags(WATCHED | REPORT_DUE);
        }

        if watch.last_report.is_none() {
            watch.watched_since = now;
        } else if now >= single_until && is_single() && has_used_nothing() {
            watch.demand = DemandEstimate::new();
        }

        let offered = cell.offered();
        watch.demand.add(
            offered.saturating_sub(watch.offered),
            now.saturating_duration_since(watch.checked_at),
        );
        watch.checked_at = now;
        watch.offered = offered;
        let was_requested = cell.is_report_due();
        cell.clear_flags(REPORT_DUE);

        let refused = cell.refused();
        if refused != std::mem::replace(&mut watch.refused, refused)
            && !cell.packed_lease().is_binding()
        {
            watch.refused_at = Some(now);
        }

        watch.is_orphaned |= watch.has_lost_owner_early(now);
        // A silent owner is no evidence that the key is over its limit.
        if watch.is_unanswered(now)
            && (watch.has_refused_lately(now) || cell.packed_lease().is_binding())
        {
            watch.limit_without_owner(cell, &limit, alone, ticks);
        }

        let lease = cell.packed_lease();
        // Under a lease, the local bucket does not show that the shared one is empty.
        let debt = if lease.is_binding() {
            rule.tolerance
        } else {
            cell.bucket().debt(ticks)
        };
        self.ranking.update(
            watch.limit.into(),
            key,
            &mut watch.full_at,
            now + duration(debt),
        );

        let held = if lease.is_binding() {
            lease.lease().rate.max(f32::MIN_POSITIVE)
        } else {
            0.0
        };

        if let Some((at, last_report)) = watch.last_report
            && now >= at.min(watch.answered_at()) + STALLED_AFTER
        {
            cell.confirm(last_report.admitted);
        }

        let demand = watch.demand.value();
        let report = UsageReport {
            admitted: cell.admitted() as u32,
            demand,
            tokens_left: rule.tokens_left(cell.bucket().debt(ticks)) as f32,
            lease_rate: held,
            confirmed: cell.confirmed(),
            refused: held == 0.0 && watch.has_refused_since_report(),
        };

        // The owner last reported a level above half of the burst.
        let is_calm = held == 0.0
            && watch
                .last_grant
                .is_some_and(|(.., level)| 2.0 * f64::from(level) > rule.burst as f64);

        // All nodes together should admit at most a quarter of the burst between two reports.
        let quarter =
            Duration::try_from_secs_f64(rule.burst as f64 * alone / f64::from(demand) / 4.0)
                .unwrap_or(CALM_INTERVAL);
        let rest = quarter.clamp(STEADY_INTERVAL, CALM_INTERVAL);

        // The demand is so low that it fits into the unreported share, and the owner knows all
        // earlier usage.
        let answered = watch.last_grant.is_some_and(|(granted_at, ..)| {
            watch
                .last_report
                .is_some_and(|(reported_at, _)| granted_at >= reported_at)
        });
        let is_low = is_calm
            && answered
            && !was_requested
            && f64::from(demand) < rule.terms().rate * alone / UNREPORTED_RATE_DIVISOR as f64 / 2.0;

        let due = match watch.last_report {
            _ if is_low => false,
            None => true,
            Some((at, _)) if is_calm && !was_requested => now >= at + rest && demand > 0.0,
            Some((at, last_report)) => {
                let since = now.saturating_duration_since(at);
                let has_admitted = report.admitted != last_report.admitted;
                let refusal_changed = report.refused != last_report.refused;
                let changes =
                    (report.demand - last_report.demand).abs() > 0.25 * last_report.demand;
                since >= URGENT_INTERVAL && was_requested && (has_admitted || refusal_changed)
                    || since >= CHANGING_INTERVAL && changes
                    || since >= STEADY_INTERVAL && has_admitted
                    || since >= UNCHANGED_INTERVAL && demand > 0.0
            }
        };

        if due {
            watch.last_report = Some((now, report));
            reports.push(KeyReport {
                key: key.limit_key(id),
                terms: limit.terms(),
                report,
            });
        }

        if is_low
            || demand == 0.0
                && watch.last_report.is_some_and(|(_, last_report)| {
                    last_report.demand == 0.0 && last_report.admitted == report.admitted
                })
        {
            // Tokens that other nodes may still admit are part of the level.
            if held > 0.0
                && let Some((at, _, level)) = watch.last_grant
            {
                let gained = rule.terms().rate * now.saturating_duration_since(at).as_secs_f64();
                cell.raise_full_at(ticks.saturating_add(
                    rule.debt_for(f64::from(level) + gained, limit.terms().carries_debt),
                ));
            }

            watch.release(cell, ticks);
            return None;
        }

        let reported_at = watch.last_report.map_or(now, |(at, _)| at);
        let next = match watch.demand.is_settled() {
            _ if is_calm => rest,
            _ if is_single() => UNCHANGED_INTERVAL,
            true => STEADY_INTERVAL,
            false => CHANGING_INTERVAL,
        };

        Some(next_round(
            (reported_at + next).max(now + URGENT_INTERVAL),
            limiter.clock.epoch(),
            is_calm && rest > STEADY_INTERVAL,
        ))
    }
}

impl WatchedKey {
    /// Leaves the key to its local bucket.
    fn release(&self, cell: &BucketCell, now: u64) {
        // A stalled owner charges the reports when it runs again, so no other owner may get them.
        if let Some((_, report)) = self.last_report {
            cell.confirm(report.admitted);
        }

        // The lease would never be removed later.
        cell.set_lease(PackedLease::NONE, 0.0, now);
        cell.clear_flags(WATCHED | REPORT_DUE);
    }

    /// Whether the owner has stopped answering before it has fitted a lease to the key's demand at
    /// this node.
    fn has_lost_owner_early(&self, now: Instant) -> bool {
        match self.last_grant {
            None => now >= self.watched_since + ORPHANED_AFTER,
            Some((granted_at, ..)) => {
                granted_at < self.watched_since + DEMAND_KNOWN_AFTER
                    && now >= granted_at + CALM_INTERVAL + ORPHANED_AFTER
            }
        }
    }

    fn has_refused_lately(&self, now: Instant) -> bool {
        self.refused_at
            .is_some_and(|at| now < at + 2 * REPORT_TIMEOUT)
    }

    fn has_refused_since_report(&self) -> bool {
        self.refused_at > self.last_report.map(|(at, _)| at)
    }

    fn is_unanswered(&self, now: Instant) -> bool {
        self.last_report.is_some() && now >= self.answered_at() + REPORT_TIMEOUT
    }

    /// The time of the owner's last reply, or of the first report if there has been none.
    fn answered_at(&self) -> Instant {
        self.last_grant
            .map_or(self.watched_since, |(granted_at, ..)| granted_at)
    }

    /// Sets this node's share (lease) of a rate limit key whose owning node does not answer: the
    /// rate of the last lease, or else the fraction `alone` of the limit. With
    /// `partitioned = "local"` there is no lease, and the node's own bucket alone limits the key.
    fn limit_without_owner(
        &self,
        cell: &BucketCell,
        limit: &RegisteredLimit,
        alone: f64,
        now: u64,
    ) {
        if limit.limit.partitioned == PartitionPolicy::Local {
            return cell.set_lease(PackedLease::NONE, 0.0, now);
        }

        let lease = cell.packed_lease();
        let rate = if lease == PackedLease::NONE {
            (limit.rule.terms().rate * alone) as f32
        } else {
            lease.lease().rate
        };

        if lease == PackedLease::NONE || lease.lease().portion > 0.0 || !lease.is_binding() {
            cell.set_lease(PackedLease::binding(Lease { rate, portion: 0.0 }), 0.0, now);
        }
    }
}

/// Estimates the demand in tokens a second from counts at irregular times.
#[derive(Clone, Copy, Debug)]
struct DemandEstimate {
    fast: f32,
    slow: f32,
    /// The seconds since the last request for the rate limit key.
    quiet: f32,
}

/// The time constant of the fast moving average of a rate limit key's demand, in seconds.
const FAST: f32 = 0.06;
/// The shortest time constant of the slow moving average of a rate limit key's demand, in seconds.
/// It applies at high demand.
const SLOW_MIN: f32 = 0.3;
/// The longest time constant of the slow moving average of a rate limit key's demand, in seconds.
/// It applies at low demand.
const SLOW_MAX: f32 = 3.0;
/// With fewer requests than this within [`FAST`] seconds, a sudden change in a rate limit key's
/// demand is treated as noise.
const SAMPLES_MIN: f32 = 3.0;

impl DemandEstimate {
    fn new() -> Self {
        Self {
            fast: 0.0,
            slow: 0.0,
            quiet: 0.0,
        }
    }

    fn add(&mut self, asked: u64, passed: Duration) {
        let passed = passed.as_secs_f32().max(0.001);
        let rate = asked as f32 / passed;
        let approach = |mean: f32, time: f32| mean + (rate - mean) * (1.0 - (-passed / time).exp());
        self.fast = approach(self.fast, FAST);

        let time = if self.slow > 0.0 {
            (3.0 / self.slow).clamp(SLOW_MIN, SLOW_MAX)
        } else {
            SLOW_MAX
        };

        self.slow = approach(self.slow, time);
        if self.is_moving() {
            self.slow = self.fast;
        }

        self.quiet = if asked > 0 { 0.0 } else { self.quiet + passed };
        if self.quiet > (5.0 / self.slow.max(f32::MIN_POSITIVE)).clamp(1.0, 5.0) {
            (self.fast, self.slow) = (0.0, 0.0);
        }
    }

    fn is_moving(&self) -> bool {
        self.fast.max(self.slow) * FAST >= SAMPLES_MIN
            && (self.fast < 0.3 * self.slow || self.fast > 2.0 * self.slow)
    }

    fn is_settled(&self) -> bool {
        (self.fast - self.slow).abs() <= 0.25 * self.slow
    }

    fn value(&self) -> f32 {
        self.slow
    }
}

#[cfg(test)]
mod tests;
