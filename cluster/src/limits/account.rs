//! The account of one rate limit key, on the node that coordinates (owns) the key in its region.
//! Nodes report their usage, and get grants that say what they may admit.
//!
//! The *level* is this region's estimate of the tokens in the bucket that all regions share. It is
//! refilled at the limit's rate. It is charged with the usage that this region's nodes report, and
//! with the predicted usage of other regions until they report. While a region is unreachable, the
//! bucket holds only this region's share of the limit.

mod admitted_totals;
mod minimum_share;
mod regions;
mod status;

pub use status::AccountStatus;

use super::{
    CARRIED_DEBT_MAX, ItemStamp, Lease, LeaseGrant, REPORT_TIMEOUT, RateTerms, RegionReport,
    UsageReport, fair_share, small_map::SmallMap,
};
use admitted_totals::AdmittedTotals;
use config::PartitionPolicy;
use minimum_share::MinimumShare;
use regions::{
    IDLE_REPORTS_MIN, NEW_ACCOUNT_AGE, REGION_REPORT_INTERVAL, RegionUsage, SentRegionReport,
};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The interval between two updates of a rate limit key's account while the key is in use.
const TICK: Duration = Duration::from_millis(20);

/// Every node that reports usage of a rate limit key is told what it may admit (a grant) at least
/// this often.
const GRANT_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The minimum interval between two rate limit grants, which tell a node what it may admit, unless
/// the grant is urgent.
const GRANT_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// While a rate limit key is short of tokens, nodes that have not reported usage of it are sent its
/// bucket level this often.
const HINT_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum interval between two updates of a rate limit key's account while the key has no
/// requests.
const IDLE_STEP_MAX: Duration = Duration::from_secs(60);

/// A rate limit key's account is closed after this time without usage reports, or once its bucket
/// is full if that takes longer.
const CLOSE_AFTER: Duration = Duration::from_secs(5);

/// For this time after a rate limit key's account is opened, nodes keep their leases (assigned
/// rates): the key's owner may not know all nodes yet.
const LEARNING_TIME: Duration = Duration::from_millis(500);

/// In how many seconds the surplus tokens in a rate limit's bucket are handed out to nodes.
const SURPLUS_TIME: f64 = 0.25;
/// In how many seconds a rate limit's debt (a negative bucket level) is recovered.
const DEBT_TIME: f64 = 1.0;
/// The seconds in which a token surplus or debt is corrected for rate limits so small that a node
/// gets single tokens: there the bucket level moves by chance, in both directions.
const SPARSE_TIME: f64 = 0.35;
/// The seconds in which a rate limit's token debt is recovered if several regions recover it at the
/// same time and learn of it late.
const DEBT_TIME_SHARED: f64 = 2.0;

/// Surplus tokens in a rate limit's bucket count as a burst if they exceed this many seconds of the
/// rate.
const BURST_SURPLUS: f64 = 5.0;
/// A burst of surplus rate limit tokens is handed out within about this many seconds, however much
/// is requested.
const BURST_TIME: f64 = 1.0;

/// The fraction of a limit's rate that may be withheld to recover a token debt.
const WITHHELD_MAX: f64 = 0.5;
/// The fraction of a limit's rate that may be added to hand out surplus tokens, if other regions
/// add some, too.
const ADDED_MAX: f64 = 0.3;

/// The assumed delay of a message in seconds, when the buckets of two nodes are compared.
const MESSAGE_DELAY: f64 = 0.05;

/// Below this demand, in tokens per second, a rate limit need not be divided among nodes by leases:
/// requests rarely arrive before the previous one has been reported.
pub const LEASE_DEMAND_MIN: f64 = 3.3;

/// A node's lease (its assigned part of a rate limit) exceeds its last reported demand by this
/// factor, so that growing demand is not refused.
const LEASE_MARGIN: f64 = 1.15;
const SHARE_MARGIN: f64 = 1.06;

/// An unreachable region keeps its share of a rate limit for this time. After that it loses half of
/// the rest in each half-life, and the other regions get it.
pub const SHARE_HELD_FOR: Duration = Duration::from_secs(60);
pub const SHARE_HALF_LIFE: Duration = Duration::from_secs(30);

/// What the accounting of a rate limit key needs to know about the cluster.
#[derive(Clone, Debug)]
pub struct AccountContext {
    /// The number of regions, this one included.
    pub regions: usize,
    /// The unreachable regions by number, each with the time at which it was lost.
    pub unreachable_regions: BTreeMap<u32, Instant>,
    /// Live nodes in this region.
    pub live_nodes: usize,
    /// The fraction of the region's rate limit share for the nodes that are reachable:
    /// [`super::reachable_share`].
    pub reachable_share: f64,
    /// The same for limits with `partitioned = "keep"`. It does not grow while a partition lasts.
    pub kept_share: f64,
    /// Set if this node has restarted and has not found all its former peers again: the fraction of
    /// a rate limit that belongs to the nodes that it has found. It caps their share of limits with
    /// `partitioned = "keep"`.
    pub share_beside_missed: Option<f64>,
    /// How many starts of nodes in other regions this node has seen.
    pub other_region_starts: u64,
    /// The number of nodes whose rate limit usage may be unreported: those in reachable regions
    /// that stopped responding without announcing it, and those of this region that have just
    /// started.
    pub lost_nodes: usize,
}

/// What one update of a rate limit key's account produces: the messages to send, and the time of
/// the next update.
#[derive(Debug, Default)]
pub struct AccountOutput {
    pub grants: Vec<(u32, LeaseGrant)>,
    /// The usage report for the nodes that coordinate this rate limit key in all other regions, if
    /// one is due.
    pub region_report: Option<RegionReport>,
    /// The token bucket's level, for nodes of the region that have not reported the rate limit key:
    /// they start from it when they get the first request.
    pub level_hint: Option<f32>,
    /// When to call [`Account::step`] again; `None` if the rate limit key's account is to be
    /// closed.
    pub next_step_at: Option<Instant>,
}

#[derive(Debug)]
pub struct Account {
    terms: RateTerms,
    level: f64,
    at: Instant,
    opened_at: Instant,
    last_report_at: Instant,
    nodes: SmallMap<u32, NodeUsage>,
    /// The usage reported by the nodes that own this rate limit key in other regions, by region and
    /// node. There may be two for one region while its nodes disagree.
    regions: SmallMap<(u32, u32), RegionUsage>,
    /// The regions that are or recently were unreachable, each with the time when it was lost and
    /// the time when it was last seen to be unreachable.
    unreachable_regions: BTreeMap<u32, (Instant, Instant)>,
    saturated: bool,
    /// Whether less than half of the limit's rate is requested and more than half of its burst is
    /// left. Small errors do not matter then.
    far_from_limit: bool,
    /// Whether some region or part of this region is unreachable, so that the token bucket holds
    /// only this region's share of the rate limit.
    partitioned: bool,
    /// This region's fraction of the limit's rate.
    share: f64,
    /// The fraction of the limit's rate that this region keeps when other regions are unreachable.
    minimum_share: MinimumShare,
    /// Rate limit tokens charged for this region's usage since the key's account was opened.
    admitted: f64,
    admitted_totals: AdmittedTotals,
    /// When `admitted_totals` began to count; `None` while another node owns the rate limit key and
    /// gets the usage reports.
    totals_since: Option<Instant>,
    last_region_report: Option<SentRegionReport>,
    last_hint_at: Option<Instant>,
    /// Whether all nodes of the region report usage of the rate limit key, or have been told its
    /// bucket's level.
    all_informed: bool,
    /// Whether, as far as this node knows, all nodes of the other regions report usage of the rate
    /// limit key or have been told its bucket's level.
    other_regions_informed: bool,
    /// The total time in which nodes could admit up to half of the rate limit without reporting it
    /// to the key's owner node.
    unreported_for: Duration,
    /// Whether rate limit tokens have been charged since the last update, which other nodes and
    /// regions should learn of.
    has_new_charges: bool,
    /// Tokens that were charged because one region reported a lower bucket level than its own usage
    /// explains. They are attributed to regions that have not reported yet, and offset against
    /// their first reports.
    charged_in_advance: f64,
}

#[derive(Debug)]
struct NodeUsage {
    stamp: ItemStamp,
    admitted: u32,
    demand: f64,
    lease_rate: f64,
    /// Rate limit tokens charged in advance for the time since the node's last usage report,
    /// assuming that it uses its lease (assigned rate).
    predicted: f64,
    last_report_at: Instant,
    sent: Option<(Instant, LeaseGrant)>,
    /// Whether the node waits for a grant, which tells it what it may admit for this rate limit
    /// key.
    needs_grant: bool,
}

impl NodeUsage {
    /// Rate limit tokens per second that the node admits under its lease (assigned rate), at its
    /// current demand.
    fn admits(&self) -> f64 {
        let lease = self.sent.map_or(Lease::default(), |(_, grant)| grant.lease);
        if lease.portion > 0.0 {
            self.demand * f64::from(lease.portion)
        } else {
            self.demand.min(lease.rate.into())
        }
    }
}

impl Account {
    pub fn new(terms: RateTerms, now: Instant) -> Self {
        Self {
            terms,
            level: terms.burst,
            at: now,
            opened_at: now,
            last_report_at: now,
            nodes: SmallMap::new(),
            regions: SmallMap::new(),
            unreachable_regions: BTreeMap::new(),
            saturated: false,
            far_from_limit: false,
            partitioned: false,
            share: 1.0,
            minimum_share: MinimumShare::new(now),
            admitted: 0.0,
            admitted_totals: AdmittedTotals::default(),
            totals_since: Some(now),
            last_region_report: None,
            last_hint_at: None,
            all_informed: false,
            other_regions_informed: false,
            unreported_for: Duration::ZERO,
            has_new_charges: false,
            charged_in_advance: 0.0,
        }
    }

    /// Charges the rate limit key's bucket for the tokens that a node reports as admitted. Late and
    /// repeated reports change nothing.
    pub fn apply_report(&mut self, stamp: ItemStamp, report: UsageReport, now: Instant) {
        let node = stamp.sender;
        if self
            .nodes
            .get(&node)
            .is_some_and(|known| stamp.is_stale(known.stamp))
        {
            return;
        }

        let open = self.totals_age(now);
        let known = self.nodes.get(&node);
        self.last_report_at = now;
        self.level += known.map_or(0.0, |known| known.predicted);

        let charged = match known {
            // If the counter went down, it started again: the node reused the cell of the key, or
            // was restarted.
            Some(known) if known.stamp.incarnation == stamp.incarnation => {
                let more = report.admitted.wrapping_sub(known.admitted);
                let more = if more < u32::MAX / 2 {
                    more
                } else {
                    report.admitted
                };
                more.min(report.admitted.wrapping_sub(report.confirmed))
            }
            // What a previous owner has charged is already missing from `tokens_left`.
            _ => {
                // Tokens that the node's own bucket has regained are not charged.
                let owed = (self.terms.burst - f64::from(report.tokens_left))
                    .max(0.0)
                    .ceil() as u32;
                let unknown = report.admitted.wrapping_sub(report.confirmed).min(owed);
                let left = f64::from(report.tokens_left) + f64::from(unknown);

                // Tokens gained while the message was on its way do not count as a difference.
                if left < self.level - (MESSAGE_DELAY * self.terms.rate).min(0.1) {
                    self.level = left;
                }

                unknown
            }
        };

        let charged = f64::from(charged);
        self.level -= charged;
        self.admitted += charged;
        self.has_new_charges |= charged > 0.0;
        self.admitted_totals
            .add_report(stamp, &report, charged, open, self.terms);
        let first = known.is_none_or(|known| known.sent.is_none());
        let sent = known.and_then(|known| known.sent);

        // A node without a lease that has refused requests may not know the current level.
        let needs_grant = first
            || report.refused && report.lease_rate == 0.0
            || report.lease_rate > 0.0 && !self.saturated;
        let needs_grant = needs_grant || known.is_some_and(|known| known.needs_grant);
        let demand = f64::from(report.demand);
        let lease_rate = f64::from(report.lease_rate);
        self.nodes.insert(
            node,
            NodeUsage {
                stamp,
                admitted: report.admitted,
                demand,
                lease_rate,
                predicted: 0.0,
                last_report_at: now,
                sent,
                needs_grant,
            },
        );
    }

    /// Applies a limit's changed rate or burst. The token bucket keeps its fill percentage, and a
    /// debt takes as long to recover as before.
    pub fn set_terms(&mut self, terms: RateTerms) {
        if terms != self.terms {
            let predicted_by_nodes: f64 = self
                .nodes
                .values_mut()
                .map(|node| std::mem::take(&mut node.predicted))
                .sum();

            let predicted: f64 = self
                .regions
                .values_mut()
                .map(|region| std::mem::take(&mut region.predicted))
                .sum();
            let level =
                self.level + predicted_by_nodes + if self.partitioned { 0.0 } else { predicted };
            self.level = level
                * if level > 0.0 {
                    terms.burst / self.terms.burst
                } else {
                    terms.rate / self.terms.rate
                };

            self.terms = terms;
        }
    }

    /// Notes that another node owns the rate limit key now. Usage reports go to that node, so the
    /// totals of admitted tokens start again if the key comes back.
    pub fn lose_ownership(&mut self) {
        self.totals_since = None;
    }

    /// Returns for how long the totals of admitted rate limit tokens have been counted. Starts to
    /// count them if necessary.
    fn totals_age(&mut self, now: Instant) -> Duration {
        if self.totals_since.is_none() {
            self.admitted_totals = AdmittedTotals::default();
        }
        now.saturating_duration_since(*self.totals_since.get_or_insert(now))
    }

    /// When to call [`Account::step`] after a report of rate limit usage.
    pub fn next_step_at(&self, now: Instant) -> Instant {
        if self.nodes.values().any(|node| node.needs_grant)
            || self.has_new_charges && self.is_small(1)
        {
            return now;
        }

        self.at
            + if self.far_from_limit && 2.0 * self.level > self.terms.burst {
                GRANT_INTERVAL_MAX
            } else {
                TICK
            }
    }

    pub fn step(&mut self, context: &AccountContext, now: Instant) -> AccountOutput {
        let RateTerms { rate, burst, .. } = self.terms;
        self.admitted_totals.update_members(
            context.other_region_starts,
            context.lost_nodes,
            self.terms,
        );

        let all_report = self.all_informed && self.other_regions_informed;
        if !all_report && !self.is_small(context.live_nodes) {
            self.unreported_for += now.saturating_duration_since(self.at);
        }

        let context = &self.context_for_key(context, now);
        let is_partitioned = !context.unreachable_regions.is_empty()
            || context.reachable_share < 1.0
            || self.share_beside_missed(context).is_some();
        if self.partitioned && !is_partitioned {
            // The debt was that of this region's share. It is forgiven, as other regions forgive
            // theirs.
            self.level = self.level.max(0.0);
        }

        self.partitioned = is_partitioned;
        self.forget(context, now);
        let (demand, others) = self.demands();
        self.advance(demand, &others, context, now);

        let saturated = self.saturates(demand, &others);
        let saturation_changed = saturated != self.saturated;
        self.saturated = saturated;
        let total_demand = demand + others.values().sum::<f64>();
        let has_low_demand = 2.0 * total_demand <= rate && 2.0 * self.level > burst;
        self.far_from_limit =
            has_low_demand && !saturated && !self.partitioned && !self.is_small(context.live_nodes);

        let mut output = AccountOutput::default();
        let leases = self.leases(demand, total_demand > demand || self.partitioned);
        let learning = now < self.opened_at + LEARNING_TIME;
        let level = self.level;
        let small = self.is_small(context.live_nodes);
        for (id, node) in self.nodes.iter_mut() {
            // Until all nodes have reported, nodes that hold a lease keep it.
            if learning && node.lease_rate != 0.0 {
                continue;
            }
            let Some(lease) = leases.get(id) else {
                continue;
            };

            // The node subtracts what it has admitted since its last report by itself.
            let grant = LeaseGrant {
                level: (level + node.predicted) as f32,
                confirmed: node.admitted,
                lease: *lease,
                is_binding: saturated,
            };

            let send = match &node.sent {
                None => true,
                Some((at, before)) => {
                    let since = now.saturating_duration_since(*at);
                    let expected =
                        (f64::from(before.level) + rate * since.as_secs_f64()).min(burst);
                    let differs = if saturated {
                        differ(&before.lease, lease, 0.05)
                    } else {
                        (expected - level).abs() > (0.1 * burst).max(0.9)
                    };

                    let is_urgent = saturated && differ(&before.lease, lease, 0.5)
                        || !saturated && (small || level < 0.25 * burst);
                    saturation_changed
                        || node.needs_grant
                        || since >= GRANT_INTERVAL_MAX && (saturated || node.last_report_at > *at)
                        || differs && (since >= GRANT_INTERVAL_MIN || is_urgent && since >= TICK)
                        || differs && small && !saturated
                }
            };

            if send {
                node.sent = Some((now, grant));
                node.needs_grant = false;
                output.grants.push((*id, grant));
            }
        }

        output.region_report = self.next_region_report(demand, context, now);
        let others =
            context.live_nodes > self.nodes.values().filter(|node| node.demand > 0.0).count();
        let hint_is_due = self
            .last_hint_at
            .is_none_or(|last_hint_at| now >= last_hint_at + HINT_INTERVAL);
        let low = 2.0 * level < burst;

        // Without a message from the owner, nodes may use up to half of the limit unreported.
        let is_half_used = low || 2.0 * total_demand > rate;
        self.other_regions_informed = context.regions < 2 || is_half_used;
        let hints = if small {
            low && (self.has_new_charges || (saturated || demand > rate) && hint_is_due)
        } else {
            is_half_used && hint_is_due
        };

        if others && hints {
            self.last_hint_at = Some(now);
            output.level_hint = Some(if saturated { level.min(0.0) } else { level } as f32);
        }

        self.all_informed = !others
            || self
                .last_hint_at
                .is_some_and(|last_hint_at| now < last_hint_at + 2 * HINT_INTERVAL);
        self.has_new_charges = false;
        let full_in = Duration::try_from_secs_f64((burst - level) / rate).unwrap_or(Duration::MAX);
        let closes =
            (self.last_report_at + CLOSE_AFTER).max(now.checked_add(full_in).unwrap_or(now));

        // Nothing is predicted or leased for rare requests under a small limit, and each token that
        // is used causes a step at once.
        let is_rare = small
            && total_demand <= LEASE_DEMAND_MIN
            && !self.partitioned
            && !self.terms.carries_debt;
        let soon = if self.far_from_limit || is_rare {
            GRANT_INTERVAL_MAX
        } else {
            TICK
        };

        let rest = || closes.min(now + self.rest(total_demand > 0.0, context));
        output.next_step_at = if demand > 0.0 {
            Some(now + soon)
        } else {
            (now < closes).then(rest)
        };

        output
    }

    /// The interval until the next update of a rate limit key without requests: the time in which a
    /// quarter of a token is gained, or less if a usage report to other regions is due.
    fn rest(&self, has_demand: bool, context: &AccountContext) -> Duration {
        if has_demand
            || context.regions > 1
                && self
                    .last_region_report
                    .as_ref()
                    .is_none_or(|last| last.idle_reports < IDLE_REPORTS_MIN)
        {
            return REGION_REPORT_INTERVAL;
        }

        Duration::try_from_secs_f64(0.25 / self.terms.rate)
            .unwrap_or(IDLE_STEP_MAX)
            .clamp(REGION_REPORT_INTERVAL, IDLE_STEP_MAX)
    }

    pub fn terms(&self) -> RateTerms {
        self.terms
    }

    /// Tokens in the rate limit key's bucket; negative if it is in debt.
    pub fn level(&self) -> f64 {
        self.level
    }

    /// Whether the node reports requests for the rate limit key. It is then told what it may admit,
    /// and needs no hints of the bucket level.
    pub fn is_reported_by(&self, node: u32) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.demand > 0.0)
    }

    pub fn is_saturated(&self) -> bool {
        self.saturated
    }

    /// Whether the demand for this key is far below its limit.
    pub fn is_far_from_limit(&self) -> bool {
        self.far_from_limit
    }

    fn share_beside_missed(&self, context: &AccountContext) -> Option<f64> {
        if self.terms.partitioned == PartitionPolicy::Keep {
            context.share_beside_missed
        } else {
            None
        }
    }

    /// Whether this region is limited to its share of the rate limit because others are
    /// unreachable.
    pub fn is_partitioned(&self) -> bool {
        self.partitioned
    }

    pub fn share(&self) -> f64 {
        self.share
    }

    fn forget(&mut self, context: &AccountContext, now: Instant) {
        for node in self
            .nodes
            .values_mut()
            .filter(|node| now >= node.last_report_at + REPORT_TIMEOUT)
        {
            self.admitted_totals
                .add_silent_node(std::mem::take(&mut node.demand), self.terms);

            // The node may have died without using its lease.
            self.level += std::mem::take(&mut node.predicted);
        }

        let keep = CLOSE_AFTER;
        self.nodes
            .retain(|_, node| now < node.last_report_at + keep);
        self.forget_regions(context, now);
    }

    /// Returns the requested tokens per second in this region, and in each other region as last
    /// reported.
    fn demands(&self) -> (f64, BTreeMap<u32, f64>) {
        let demand = self.nodes.values().map(|node| node.demand).sum();
        let mut others = BTreeMap::new();
        for ((id, _), region) in self
            .regions
            .iter()
            .filter(|(_, region)| region.demand > 0.0)
        {
            *others.entry(*id).or_insert(0.0) += region.demand;
        }

        (demand, others)
    }

    /// Advances the token bucket's level to `now`, and computes this region's share of the limit's
    /// rate.
    fn advance(
        &mut self,
        demand: f64,
        others: &BTreeMap<u32, f64>,
        context: &AccountContext,
        now: Instant,
    ) {
        let RateTerms {
            rate,
            burst,
            carries_debt,
            ..
        } = self.terms;
        let passed = now.saturating_duration_since(self.at).as_secs_f64();

        // A report covers everything before it, so predictions start at the report or the last
        // step, whichever is later.
        let before = self.at;
        let unreported_seconds = |heard: Instant| {
            now.saturating_duration_since(before.max(heard))
                .as_secs_f64()
        };
        self.at = self.at.max(now);

        let wanted = |demand: f64| SHARE_MARGIN * demand + 0.001 * rate;
        let all: f64 = demand + others.values().sum::<f64>();
        let share_level = fair_share::max_min_level(
            rate,
            std::iter::once(wanted(demand)).chain(others.values().map(|demand| wanted(*demand))),
        );

        let fair = if share_level.is_finite() {
            wanted(demand).min(share_level) / rate
        } else {
            let wants = wanted(all);
            (wanted(demand) + (rate - wants).max(0.0) * if all > 0.0 { demand / all } else { 1.0 })
                / rate
        };

        // Reachable regions get the expired part of an unreachable region's share, in proportion to
        // their own.
        let given = |(id, since): (&u32, &Instant)| {
            others
                .get(id)
                .map_or(0.0, |demand| wanted(*demand).min(share_level) / rate)
                * (1.0 - self.share_left(*since, now))
        };

        let given: f64 = context.unreachable_regions.iter().map(given).sum();
        let fair = if others.is_empty() {
            1.0
        } else {
            (fair / (1.0 - given).max(fair)).min(1.0)
        };

        if !self.partitioned {
            self.share = fair;
            self.minimum_share
                .record(if demand > 0.0 { fair } else { 0.0 }, now);
        } else if self.terms.partitioned == PartitionPolicy::Local {
            self.share = 1.0;
        } else if context.unreachable_regions.is_empty() {
            self.share = context.reachable_share * fair;
        } else {
            let since = context
                .unreachable_regions
                .values()
                .max()
                .copied()
                .unwrap_or(now);

            let floor = self
                .minimum_share
                .share()
                .max(1.0 / context.regions.max(1) as f64);
            let kept = 1.0 - (1.0 - floor) * self.share_left(since, now);
            self.share = context.reachable_share * fair.min(kept);
        }

        self.share = self
            .share_beside_missed(context)
            .map_or(self.share, |part| self.share.min(part * fair));

        let mut predicted_by_nodes = 0.0;

        // For small limits, single tokens matter: the account waits for reports instead of
        // predicting them.
        let is_predictable = self.saturated && !self.is_small(context.live_nodes);
        if is_predictable {
            for node in self.nodes.values_mut() {
                let more = node.admits() * unreported_seconds(node.last_report_at);
                node.predicted += more;
                predicted_by_nodes += more;
            }
        }

        let gained = if !self.partitioned {
            let mut predicted = 0.0;

            // A few requests per second cannot be predicted: the account waits for the reports.
            let is_predictable = |region: &&mut RegionUsage| {
                region.demand > 0.0 && all > LEASE_DEMAND_MIN && !carries_debt
            };

            for region in self.regions.values_mut().filter(is_predictable) {
                let more =
                    region.demand.min(share_level) * unreported_seconds(region.last_report_at);
                region.predicted += more;
                predicted += more;
            }

            rate * passed - predicted
        } else {
            self.share * rate * passed
        } - predicted_by_nodes;

        let ceiling = if !self.partitioned {
            burst
        } else {
            (self.share * burst).max(1.0)
        };

        // Debt below the floor is dropped, so that minutes of excess are not followed by minutes of
        // refusals. The floor is deep enough for what all reporting nodes can admit in the same
        // instant. A caller therefore gains nothing by sending requests to all of them again and
        // again.
        let shallow = burst.max(rate / 2.0);
        let floor = if carries_debt {
            rate * CARRIED_DEBT_MAX.as_secs_f64()
        } else {
            (burst * self.nodes.len() as f64).max(shallow)
        };

        // Predictions alone never lower the level below `-shallow`, because the region may be gone.
        let next = if gained < 0.0 {
            (self.level + gained).max(self.level.min(-shallow))
        } else {
            self.level + gained
        };
        self.level = next.clamp(-floor, ceiling.max(self.level.min(burst)));
    }

    fn saturates(&self, demand: f64, others: &BTreeMap<u32, f64>) -> bool {
        let RateTerms { rate, burst, .. } = self.terms;
        let (total_demand, rate) = if !self.partitioned {
            (demand + others.values().sum::<f64>(), rate)
        } else {
            (demand, self.share * rate)
        };

        if total_demand <= LEASE_DEMAND_MIN || self.terms.carries_debt {
            return false;
        }

        if self.saturated {
            let enough =
                total_demand < 0.9 * rate || total_demand < rate && self.level > 0.5 * burst;
            return !enough;
        }

        // If only one node gets requests, its own bucket is exact until it is empty.
        let alone =
            others.is_empty() && self.nodes.values().filter(|node| node.demand > 0.0).count() == 1;
        total_demand > rate + self.level.max(0.0) / SURPLUS_TIME && !(alone && self.level >= 1.0)
    }

    /// Computes each node's lease: the part of the rate limit that it may admit without asking.
    fn leases(&self, demand: f64, shared: bool) -> BTreeMap<u32, Lease> {
        let rate = self.terms.rate;
        let heard = || self.nodes.iter().filter(|(_, node)| node.demand > 0.0);
        let active = heard().count().max(1) as f64;
        let sparse = self.share * rate * SURPLUS_TIME < active;
        let correction = if self.level >= 1.0 && self.level > BURST_SURPLUS * rate {
            self.level / BURST_TIME
        } else if sparse {
            // Otherwise the level would return to zero too slowly, from either side.
            (self.level / SPARSE_TIME).clamp(-WITHHELD_MAX * rate, WITHHELD_MAX * rate)
        } else if self.level < 0.0 {
            (self.level / if shared { DEBT_TIME_SHARED } else { DEBT_TIME })
                .max(-WITHHELD_MAX * rate)
        } else {
            let surplus = self.level / SURPLUS_TIME;
            if shared {
                surplus.min(ADDED_MAX * rate)
            } else {
                surplus
            }
        };

        let correction = if self.saturated { correction } else { 0.0 };
        let budget = if self.partitioned {
            self.share * rate + correction
        } else {
            self.share * (rate + correction)
        };

        let wants = |node: &NodeUsage| LEASE_MARGIN * node.demand;
        let level = fair_share::max_min_level(budget, heard().map(|(_, node)| wants(node)));
        let left_over = if level.is_finite() {
            0.0
        } else {
            budget - heard().map(|(_, node)| wants(node)).sum::<f64>()
        };

        let portion = if sparse && demand > 0.0 {
            (budget / demand).min(1.0)
        } else {
            0.0
        };

        let lease = |node: &NodeUsage| {
            let rate = if node.demand > 0.0 {
                wants(node).min(level) + left_over / active
            } else {
                0.0
            };

            Lease {
                rate: rate as f32,
                portion: if self.saturated { portion as f32 } else { 0.0 },
            }
        };

        self.nodes
            .iter()
            .map(|(id, node)| (*id, lease(node)))
            .collect()
    }

    /// Returns the fraction, from 0 to 1, of a region's share of the rate limit that is still
    /// reserved for it, if it has been unreachable `since` that time.
    fn share_left(&self, since: Instant, now: Instant) -> f64 {
        if self.terms.partitioned == PartitionPolicy::Keep {
            1.0
        } else {
            share_left_after(now.saturating_duration_since(since))
        }
    }

    /// Whether the rate limit is so small that single tokens matter: every node that may get the
    /// next request has to know of each token. That also holds for a limit that one request may use
    /// up.
    fn is_small(&self, nodes: usize) -> bool {
        self.terms.carries_debt
            || self.terms.rate < 5.0 && self.terms.burst < 4.0 * nodes.max(5) as f64
    }
}

/// Whether two leases (parts of a rate limit assigned to a node) differ by more than the fraction
/// `part` of the first one.
fn differ(one: &Lease, other: &Lease, part: f32) -> bool {
    let by_request = [one, other].map(|lease| lease.portion > 0.0);
    let (mine, others) = if by_request == [true; 2] {
        (one.portion, other.portion)
    } else {
        (one.rate, other.rate)
    };
    by_request[0] != by_request[1] || (mine - others).abs() > part * mine
}

/// Returns the part, from 0 to 1, of a limit's share that is still reserved for nodes that have
/// been `silent` for this long.
pub(super) fn share_left_after(silent: Duration) -> f64 {
    0.5_f64
        .powf(silent.saturating_sub(SHARE_HELD_FOR).as_secs_f64() / SHARE_HALF_LIFE.as_secs_f64())
}

#[cfg(test)]
mod tests;
