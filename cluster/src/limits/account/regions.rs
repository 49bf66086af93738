//! The usage reports that the owner nodes of one rate limit key in different regions exchange, and
//! what an owner assumes about silent regions.

use super::{
    Account, AccountContext, ItemStamp, ROUNDING, RegionReport, SHARE_HELD_FOR,
    TRANSIT_BETWEEN_REGIONS,
};
use crate::limits::REPORT_TIMEOUT;
use config::PartitionPolicy;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The interval of a rate limit key's usage reports to other regions when its usage or demand has
/// changed.
const CHANGED_REPORT_INTERVAL: Duration = Duration::from_millis(150);
/// The interval of a rate limit key's usage reports to other regions when a change is urgent, such
/// as a sharp rise in demand.
const URGENT_REPORT_INTERVAL: Duration = Duration::from_millis(5);
/// The interval of a rate limit key's usage reports to other regions when the numbers have not
/// changed.
pub(super) const REGION_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// If a region with demand for a rate limit key sends no usage report for this time, the key's
/// owner node there is gone or unreachable.
pub(super) const REGION_TIMEOUT: Duration = Duration::from_millis(1_300);

/// After this time without a usage report, a region that is reachable by gossip counts as having no
/// requests for the key: a partition would have been noticed by now.
const REGION_IDLE: Duration = Duration::from_secs(12);

/// How long a report to other regions waits for the backlog of a stall.
const BACKLOG_WAIT: Duration = Duration::from_millis(100);

/// The time constant with which the debts of two regions approach each other. It is long enough to
/// average out the reports that are on their way.
const DEBT_SHARED_IN: Duration = Duration::from_secs(3);

/// How many times in a row a region reports that it has no requests, because messages may be lost.
pub(super) const IDLE_REPORTS_MIN: u8 = 3;

/// A rate limit key's account younger than this counts as new: all tokens that it reports were
/// admitted just now.
pub(super) const NEW_ACCOUNT_AGE: Duration = Duration::from_secs(2);

/// An unreachable region counts as dead once the fraction of its rate limit share that is still
/// reserved for it falls below this value. That is three minutes after its last report.
const DEAD: f64 = 0.06;

#[derive(Debug)]
pub(super) struct RegionUsage {
    pub(super) stamp: ItemStamp,
    /// The total of admitted rate limit tokens in the region's last usage report. `None` means that
    /// counting starts with the next report.
    pub(super) admitted: Option<f64>,
    /// The age of the other region's account for this rate limit key, as last reported.
    pub(super) age: Duration,
    pub(super) demand: f64,
    /// Whether the last report said that the key is over its limit.
    is_over_limit: bool,
    /// The rate limit tokens that were charged in advance, as an estimate of what the region has
    /// admitted since its last report.
    pub(super) predicted: f64,
    /// When the region's last usage report arrived, and (next field) the time from which the region
    /// counts as silent.
    pub(super) last_report_at: Instant,
    pub(super) silent_since: Instant,
    /// Whether the region has been unreachable since its last usage report for this rate limit key.
    pub(super) was_unreachable: bool,
}

#[derive(Debug)]
pub(super) struct SentRegionReport {
    at: Instant,
    admitted: f64,
    demand: f64,
    /// The number of consecutive usage reports to other regions in which the rate limit key had no
    /// requests.
    pub(super) idle_reports: u8,
}

impl Account {
    /// Charges this key's rate limit account for the tokens that another region reports as
    /// admitted. Late and repeated reports change nothing.
    pub fn apply_region_report(
        &mut self,
        region: u32,
        stamp: ItemStamp,
        report: RegionReport,
        now: Instant,
    ) {
        let id = (region, stamp.sender);
        let known = self.regions.get(&id);
        if known.is_some_and(|known| stamp.is_stale(known.stamp)) {
            return;
        }

        let age = Duration::from_millis(report.age.into());
        let known = known.filter(|known| known.stamp.incarnation == stamp.incarnation);
        if self.pool.is_some() {
            let before = self.level.tokens;
            match known {
                Some(known) => {
                    let more = self.unknown_usage(known, &report, now);
                    let passed = now.saturating_duration_since(known.last_report_at);
                    self.level.tokens += known.predicted - more;
                    self.refund_advance(more, report.level.into());
                    self.share_debt(report.level.into(), passed);
                }
                None => self.charge_new_region(&report, now),
            }
            self.has_new_charges |= self.level.tokens < before;
        }

        self.unreachable_regions.remove(&region);
        let (admitted, demand) = (Some(report.admitted), f64::from(report.demand));
        if self.totals_since.is_some() {
            let open = self.totals_age(now);
            self.admitted_totals
                .add_region_report(region, stamp, &report, open, self.terms);
        }

        if demand > 0.0 {
            // Without this the account would be closed, and opened again by the next report.
            self.last_report_at = now;
        }

        self.regions.insert(
            id,
            RegionUsage {
                stamp,
                admitted,
                age,
                demand,
                is_over_limit: f64::from(report.level) < -ROUNDING / 2.0,
                predicted: 0.0,
                last_report_at: now,
                silent_since: now,
                was_unreachable: false,
            },
        );
    }

    /// Returns the tokens that a region has admitted since its previous report.
    fn unknown_usage(&self, known: &RegionUsage, report: &RegionReport, now: Instant) -> f64 {
        let more = match known.admitted {
            // The difference may be negative, because the owner corrects its predictions.
            Some(before) if known.age <= Duration::from_millis(report.age.into()) => {
                (report.admitted - before).max(-self.terms.rate)
            }
            // The owner has closed its account and opened a new one.
            Some(_) => report.admitted,
            // What the region admitted while it was unreachable is forgiven.
            None => 0.0,
        };

        // An idle region sends no reports, so a stall of its owner has not shown as silence.
        if known.demand == 0.0 && !self.is_over_limit(now) {
            self.not_regained(more, report.level.into())
        } else {
            more
        }
    }

    /// Gives back those of the tokens just `charged` for a region that a level has brought here
    /// before, as when this node has missed reports during a stall. The region's own `level` shows
    /// whether they were among them.
    fn refund_advance(&mut self, charged: f64, level: f64) {
        let refund = (level - self.level())
            .min(charged)
            .clamp(0.0, self.charged_in_advance);
        self.charged_in_advance -= refund;
        self.level.tokens += refund;
    }

    /// Moves this region's debt towards that of another one, whose owner does the opposite. `passed`
    /// is the time since its previous report.
    ///
    /// Levels come apart in a partition, and are charged alike afterwards. The region with the lower
    /// one would withhold tokens, and the other use them, for as long as the key is over its limit.
    fn share_debt(&mut self, level: f64, passed: Duration) {
        if self.saturated && level < 0.0 {
            let part = passed
                .min(REGION_REPORT_INTERVAL)
                .div_duration_f64(DEBT_SHARED_IN);
            self.level.tokens += part * (level - self.level().min(0.0));
        }
    }

    /// Charges the bucket for the first report of an owner in another region.
    fn charge_new_region(&mut self, report: &RegionReport, now: Instant) {
        let age = Duration::from_millis(report.age.into());
        let own_age = now.saturating_duration_since(self.opened_at);
        let level = f64::from(report.level);

        // An old account's level says more than its sum, which may have been charged under another
        // owner.
        if age >= NEW_ACCOUNT_AGE {
            let lowest = self.level.tokens - report.admitted;
            self.charged_in_advance += self
                .level
                .lower_to(level.max(lowest), self.gained_in_delay(now));
            return;
        }

        // The tokens may be as old as the account, and its level may include those of this region.
        let regained_max = self.terms.rate * (age.as_secs_f64() - self.level.delay()).max(0.0);
        let admitted = self.not_regained((report.admitted - regained_max).max(0.0), level);
        let charged_already = if self.is_new(now) {
            self.charged_in_advance.min(admitted)
        } else {
            0.0
        };
        self.charged_in_advance -= charged_already;
        self.level.tokens -= admitted - charged_already;

        // An older account may know of regions that have not reported here yet.
        if age >= own_age {
            self.charged_in_advance += self.level.lower_to(level, self.gained_in_delay(now));
        }
    }

    pub(super) fn is_over_limit_elsewhere(&self) -> bool {
        self.regions
            .values()
            .any(|region| region.is_over_limit && region.demand > 0.0 && !region.was_unreachable)
    }

    /// Returns the longest time since the last report of a reachable region that has requests.
    pub(super) fn longest_region_silence(
        &self,
        context: &AccountContext,
        now: Instant,
    ) -> Duration {
        let mut silence = Duration::ZERO;
        for ((id, _), region) in self.regions.iter() {
            if region.demand > 0.0 && !context.unreachable_regions.contains_key(id) {
                silence = silence.max(now.saturating_duration_since(region.last_report_at));
            }
        }
        silence
    }

    /// Returns the cluster state in `context` with its unreachable regions adjusted for this rate
    /// limit key. A region that becomes reachable again counts as unreachable until it has reported
    /// the key or has had time to. For a key that is over its limit, a region that falls silent
    /// counts as unreachable before the rest of the cluster has noticed.
    pub(super) fn context_for_key(
        &mut self,
        context: &AccountContext,
        now: Instant,
    ) -> AccountContext {
        self.unreachable_regions
            .retain(|_, (_, seen)| now < *seen + REPORT_TIMEOUT);

        // A region that reports is reachable, even if gossip does not know it yet.
        let has_reported = |region: &u32| {
            self.regions
                .iter()
                .any(|((id, _), known)| id == region && now < known.last_report_at + REGION_TIMEOUT)
        };

        let unreachable: Vec<_> = context
            .unreachable_regions
            .iter()
            .filter(|(region, _)| !has_reported(region))
            .map(|(region, since)| (*region, (*since, now)))
            .collect();
        self.unreachable_regions.extend(unreachable);

        let mut unreachable: BTreeMap<u32, Instant> = self
            .unreachable_regions
            .iter()
            .map(|(region, (since, _))| (*region, *since))
            .collect();

        for (region, heard) in self.newest() {
            let quiet = now.saturating_duration_since(heard);
            let has_demand = self.regions.iter().any(|((id, _), known)| {
                *id == region && known.demand > 0.0 && !known.was_unreachable
            });
            if has_demand
                && (REGION_TIMEOUT..REGION_IDLE).contains(&quiet)
                && self.is_over_limit(now)
            {
                unreachable.entry(region).or_insert(heard);
            }
        }

        // Dead regions are left out, so that the reachable ones share one bucket again.
        let regions = context.regions
            - unreachable
                .values()
                .filter(|since| self.share_left(**since, now) < DEAD)
                .count()
                .min(context.regions - 1);
        unreachable.retain(|_, since| self.share_left(*since, now) >= DEAD);

        let reachable_share = if self.terms.partitioned == PartitionPolicy::Keep {
            context.kept_share
        } else {
            context.reachable_share
        };

        AccountContext {
            unreachable_regions: unreachable,
            regions,
            reachable_share,
            ..context.clone()
        }
    }

    /// Returns, for each other region, since when it has been silent about this rate limit key: the
    /// latest `silent_since` of its nodes that have reported the key.
    fn newest(&self) -> BTreeMap<u32, Instant> {
        self.regions
            .iter()
            .fold(BTreeMap::new(), |mut newest, ((id, _), region)| {
                let heard = newest.entry(*id).or_insert(region.silent_since);
                *heard = region.silent_since.max(*heard);
                newest
            })
    }

    /// Whether the next report waits, because this node was stalled. One report then covers the
    /// whole backlog, and its level shows what has been regained.
    fn awaits_backlog(&mut self, context: &AccountContext, now: Instant) -> bool {
        if context.pause <= TRANSIT_BETWEEN_REGIONS || self.is_over_limit(now) {
            self.backlog_since = None;
            return false;
        }
        now < *self.backlog_since.get_or_insert(now) + BACKLOG_WAIT
    }

    /// Returns this region's report on the usage and demand of a rate limit key, if one is due to
    /// be sent to other regions.
    pub(super) fn next_region_report(
        &mut self,
        demand: f64,
        context: &AccountContext,
        now: Instant,
    ) -> Option<RegionReport> {
        if context.regions < 2 || self.awaits_backlog(context, now) {
            return None;
        }

        // Predicted usage is included, so that late reports of this region's nodes do not look like
        // a pause.
        let admitted = self.admitted + self.nodes.values().map(|node| node.predicted).sum::<f64>();
        let due = match &self.last_region_report {
            None => true,
            Some(last) => {
                let since = now.saturating_duration_since(last.at);
                let moved = (admitted - last.admitted).abs();
                let differs = moved > 0.002 * self.terms.rate
                    || (demand - last.demand).abs() > 0.05 * last.demand;
                let rose = demand > 1.25 * last.demand || demand == 0.0 && last.demand > 0.0;
                let spent = moved > 0.0 && self.is_small(context.live_nodes);
                let alive = demand > 0.0 || last.idle_reports < IDLE_REPORTS_MIN;
                since >= CHANGED_REPORT_INTERVAL && differs && !self.far_from_limit
                    || since >= URGENT_REPORT_INTERVAL && (rose || spent)
                    || since >= REGION_REPORT_INTERVAL && alive
            }
        };

        if !due {
            return None;
        }

        let idle_reports = self
            .last_region_report
            .as_ref()
            .map_or(0, |last| last.idle_reports);
        let idle_reports = if demand > 0.0 {
            0
        } else {
            idle_reports.saturating_add(1)
        };

        self.last_region_report = Some(SentRegionReport {
            at: now,
            admitted,
            demand,
            idle_reports,
        });

        let age = u32::try_from(now.saturating_duration_since(self.opened_at).as_millis())
            .unwrap_or(u32::MAX);
        Some(RegionReport {
            admitted,
            demand: demand as f32,
            // A negative level tells the other regions that the key is over its limit.
            level: if self.saturated {
                self.level().min(-ROUNDING)
            } else {
                self.level()
            } as f32,
            age,
        })
    }

    /// Clears the demand for this rate limit key of regions that are dead or have no requests, and
    /// removes old entries.
    pub(super) fn forget_regions(&mut self, context: &AccountContext, now: Instant) {
        let newest = self.newest();
        for ((id, _), region) in self.regions.iter_mut() {
            if context.unreachable_regions.contains_key(id) {
                // The region uses its own share meanwhile. Counting starts again when it is back.
                region.admitted = None;
                region.predicted = 0.0;
            }

            if self.unreachable_regions.contains_key(id) {
                region.silent_since = now;
                region.was_unreachable = true;
                if !context.unreachable_regions.contains_key(id) {
                    // It has been unreachable for so long that it counts as dead.
                    region.demand = 0.0;
                }
            } else if now >= region.silent_since + REGION_TIMEOUT {
                // Another node owns the key in that region by now, or there are no requests for it.
                let succeeded = newest
                    .get(id)
                    .is_some_and(|newest| now < *newest + REGION_TIMEOUT);
                if succeeded || region.was_unreachable || now >= region.silent_since + REGION_IDLE {
                    region.demand = 0.0;
                }
            }
        }

        // The last owner's numbers are kept as long as the account: the region may send no report
        // for hours.
        let newest = self.newest();
        self.regions.retain(|(id, _), region| {
            now < region.silent_since + SHARE_HELD_FOR
                || newest.get(id) == Some(&region.silent_since)
        });
    }
}
