//! The account of one rate limit key, on the node that coordinates (owns) the key in its region.
//! Nodes report their usage, and get grants that say what they may admit.
//!
//! The *level* is this region's estimate of the tokens in the bucket that all regions share. It is
//! refilled at the limit's rate. It is charged with the usage that this region's nodes report, and
//! with the predicted usage of other regions until they report. While a region is unreachable, the
//! bucket holds only this region's share of the limit.

mod admitted_totals;
mod level;
mod minimum_share;
mod regained;
mod regions;
mod shares;
mod status;

pub(super) use shares::share_left_after;
pub use shares::{SHARE_HALF_LIFE, SHARE_HELD_FOR};
pub use status::AccountStatus;

use super::{
    CARRIED_DEBT_MAX, ItemStamp, Lease, LeaseGrant, REPORT_TIMEOUT, RateTerms, RegainedUsage,
    RegionReport, UsageReport, fair_share, small_map::SmallMap,
};
use admitted_totals::AdmittedTotals;
use level::BucketLevel;
use minimum_share::MinimumShare;
use regained::RegainedRecord;
use regions::{
    IDLE_REPORTS_MIN, NEW_ACCOUNT_AGE, REGION_REPORT_INTERVAL, RegionUsage, SentRegionReport,
};
use shares::Demands;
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
const DEBT_TIME_SHARED: f64 = 1.5;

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

/// How long a message may take within a region, and between regions, where it may be forwarded.
const TRANSIT: Duration = Duration::from_millis(50);
const TRANSIT_BETWEEN_REGIONS: Duration = Duration::from_millis(250);
/// Replaces `TRANSIT` for small limits, whose tokens are all reported at once.
const TRANSIT_SMALL: Duration = Duration::from_millis(5);

/// A key owes what it has used of the margin, up to this many seconds of the rate.
const MARGIN_OWED_MAX: f64 = 1.5;

/// Rounding in messages can take this many tokens from a bucket that is exactly empty.
const ROUNDING: f64 = 0.001;

/// Below this demand, in tokens per second, a rate limit need not be divided among nodes by leases:
/// requests rarely arrive before the previous one has been reported.
pub const LEASE_DEMAND_MIN: f64 = 3.3;

/// A node's lease (its assigned part of a rate limit) exceeds its last reported demand by this
/// factor, so that growing demand is not refused.
const LEASE_MARGIN: f64 = 1.15;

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
    /// How long the reports that arrive now may have waited because this node was stalled.
    pub pause: Duration,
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
    level: BucketLevel,
    is_before_first_step: bool,
    at: Instant,
    opened_at: Instant,
    last_report_at: Instant,
    last_full_at: Instant,
    nodes: SmallMap<u32, NodeUsage>,
    /// By node, of any region.
    regained: SmallMap<u32, RegainedRecord>,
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
    /// Until when a debt counts as caused by a partition.
    forgiven_until: Instant,
    /// This region's fraction of the limit's rate.
    share: f64,
    /// The fraction of the limit's rate that this region keeps when other regions are unreachable.
    minimum_share: MinimumShare,
    minimum_shares_of_others: SmallMap<u32, MinimumShare>,
    /// The fraction of the limit that the bucket holds for all regions that count together. `None`
    /// if it holds only this region's share.
    pool: Option<f64>,
    /// The number of unreachable regions, and since when it has been the same.
    lost_regions: (usize, Instant),
    /// Rate limit tokens charged for this region's usage since the key's account was opened.
    admitted: f64,
    admitted_totals: AdmittedTotals,
    /// When `admitted_totals` began to count; `None` while another node owns the rate limit key and
    /// gets the usage reports.
    totals_since: Option<Instant>,
    last_region_report: Option<SentRegionReport>,
    /// Since when this node works off the reports that have waited during a stall.
    backlog_since: Option<Instant>,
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
    /// Tokens that were charged because a node or region reported a lower bucket level than its own
    /// usage explains. They are offset against the reports of regions that may have used them.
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
            level: BucketLevel::full(terms.burst, now),
            is_before_first_step: true,
            at: now,
            opened_at: now,
            last_report_at: now,
            last_full_at: now,
            nodes: SmallMap::new(),
            regained: SmallMap::new(),
            regions: SmallMap::new(),
            unreachable_regions: BTreeMap::new(),
            saturated: false,
            far_from_limit: false,
            partitioned: false,
            forgiven_until: now,
            share: 1.0,
            minimum_share: MinimumShare::new(now),
            minimum_shares_of_others: SmallMap::new(),
            pool: Some(1.0),
            lost_regions: (0, now),
            admitted: 0.0,
            admitted_totals: AdmittedTotals::default(),
            totals_since: Some(now),
            last_region_report: None,
            backlog_since: None,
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
        self.last_report_at = now;

        let charged = self.charge_node(stamp, &report, now);
        self.admitted += charged;
        self.has_new_charges |= charged > 0.0;
        self.admitted_totals
            .add_report(stamp, &report, charged, open, self.terms);

        // A node refuses only with an empty bucket. A new owner also believes the leases of the
        // previous one.
        if report.refused || report.lease_rate > 0.0 && self.is_new(now) {
            self.level.mark_emptied(now);
        }

        let known = self.nodes.get(&node);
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

    /// Charges the bucket for the tokens of a node's report that no owner has charged yet, and
    /// returns them.
    fn charge_node(&mut self, stamp: ItemStamp, report: &UsageReport, now: Instant) -> f64 {
        let known = self.nodes.get(&stamp.sender);
        self.level.tokens += known.map_or(0.0, |known| known.predicted);

        let unconfirmed = report.admitted.wrapping_sub(report.confirmed);
        let tokens_left = f64::from(report.tokens_left);
        let charged = match known.filter(|known| known.stamp.incarnation == stamp.incarnation) {
            Some(known) => {
                // If the counter went down, it started again: the node reused the cell of the key.
                let more = report.admitted.wrapping_sub(known.admitted);
                let more = if more < u32::MAX / 2 {
                    more
                } else {
                    report.admitted
                };
                let more = f64::from(more.min(unconfirmed));

                let is_late =
                    now >= known.last_report_at + REPORT_TIMEOUT && !self.is_over_limit(now);
                if is_late {
                    self.not_regained(more, tokens_left)
                } else {
                    more
                }
            }
            None => {
                // What a previous owner has charged is already missing from `tokens_left`.
                let unknown = self.not_regained(unconfirmed.into(), tokens_left);
                self.charged_in_advance += self
                    .level
                    .lower_to(tokens_left + unknown, self.gained_in_delay(now));
                unknown
            }
        };

        self.level.tokens -= charged;
        charged
    }

    /// Of tokens that were used at an unknown time, returns those that the sender's own bucket has
    /// not regained.
    fn not_regained(&self, tokens: f64, tokens_left: f64) -> f64 {
        tokens.min((self.terms.burst - tokens_left).max(0.0))
    }

    /// The tokens that the bucket gains while a report can be late.
    fn gained_in_delay(&self, now: Instant) -> f64 {
        let delay = if self.is_over_limit(now) {
            0.0
        } else {
            self.level.delay()
        };
        self.terms.rate * delay.max(TRANSIT_SMALL.as_secs_f64())
    }

    fn is_new(&self, now: Instant) -> bool {
        now < self.opened_at + NEW_ACCOUNT_AGE
    }

    /// Whether there is evidence that the key is over its limit. Without it, nothing is leased or
    /// predicted, and the silence of other nodes changes nothing.
    fn is_over_limit(&self, now: Instant) -> bool {
        self.saturated || self.level.was_emptied_lately(now)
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
            self.level.tokens += predicted_by_nodes;
            if self.pool.is_some() {
                self.level.tokens += predicted;
            }

            self.level.scale(if self.level.tokens > 0.0 {
                terms.burst / self.terms.burst
            } else {
                terms.rate / self.terms.rate
            });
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
            + if self.far_from_limit && 2.0 * self.level() > self.terms.burst {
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

        // This comes first, because only evidence makes a silent region count as unreachable.
        if self.is_over_limit_elsewhere() {
            self.level.mark_emptied(now);
        }

        let context = &self.context_for_key(context, now);
        let is_partitioned = !context.unreachable_regions.is_empty()
            || context.reachable_share < 1.0
            || self.share_beside_missed(context).is_some();
        if is_partitioned {
            self.forgiven_until = now + REPORT_TIMEOUT;
        } else if now < self.forgiven_until {
            // The debt is that of this region's share, or of the shares that others have used until
            // they learned of the partition's end. It is forgiven, as other regions forgive theirs.
            self.level.tokens = self.level.tokens.max(0.0);
        }

        self.partitioned = is_partitioned;
        self.update_delay(context, now);
        self.forget(context, now);

        let demands = self.demands();
        let (demand, total_demand) = (demands.own, demands.total());
        let counted = self.update_shares(demands, context, now);
        self.advance(&counted, context, now);

        let saturated = self.saturates(&counted, now);
        // One refusal leaves the margin, because the reports that it is for may still be on their
        // way. Under a small limit, the time of each token matters more.
        if saturated || self.is_over_limit(now) && self.is_small(context.live_nodes) {
            self.level.remove_margin();
        }

        let saturation_changed = saturated != self.saturated;
        self.saturated = saturated;
        let has_low_demand = 2.0 * total_demand <= rate && 2.0 * self.level() > burst;
        self.far_from_limit =
            has_low_demand && !saturated && !self.partitioned && !self.is_small(context.live_nodes);

        let mut output = AccountOutput::default();
        let leases = self.leases(demand, total_demand > demand || self.partitioned);
        let learning = now < self.opened_at + LEARNING_TIME;
        let level = self.level.tokens;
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
                        (expected - level.min(burst)).abs() > (0.1 * level.min(burst)).max(0.9)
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
        let low = 2.0 * self.level() < burst;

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
        let full_in =
            Duration::try_from_secs_f64((burst - self.level()) / rate).unwrap_or(Duration::MAX);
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
        self.level.without_margin()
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
            self.level.tokens += std::mem::take(&mut node.predicted);
        }

        let keep = CLOSE_AFTER;
        self.nodes
            .retain(|_, node| now < node.last_report_at + keep);
        self.forget_regions(context, now);
    }

    /// Returns the requested tokens per second in this region, and in each other region as last
    /// reported.
    fn demands(&self) -> Demands {
        let own = self.nodes.values().map(|node| node.demand).sum();
        let mut others = BTreeMap::new();
        for ((id, _), region) in self
            .regions
            .iter()
            .filter(|(_, region)| region.demand > 0.0)
        {
            *others.entry(*id).or_insert(0.0) += region.demand;
        }

        Demands { own, others }
    }

    /// Determines how long ago the tokens of the next reports may have been used.
    fn update_delay(&mut self, context: &AccountContext, now: Instant) {
        let is_small = self.is_small(context.live_nodes);
        let transit = match (context.regions, is_small) {
            (2.., _) => TRANSIT_BETWEEN_REGIONS,
            (_, true) => TRANSIT_SMALL,
            (_, false) => TRANSIT,
        };

        // A report covers the time since the one before it.
        let mut silence = self.longest_region_silence(context, now);
        if !is_small {
            for node in self.nodes.values().filter(|node| node.demand > 0.0) {
                silence = silence.max(now.saturating_duration_since(node.last_report_at));
            }
        }

        self.level
            .note_delay(transit + silence.max(context.pause), now);
        if std::mem::take(&mut self.is_before_first_step) && !self.is_over_limit(now) {
            self.level.add_margin(self.gained_in_delay(now));
        }
    }

    /// The fraction of the limit that the bucket holds.
    fn bucket_share(&self) -> f64 {
        self.pool.unwrap_or(self.share)
    }

    /// Advances the token bucket's level to `now`. `counted` has the demands of the regions that
    /// count together.
    fn advance(&mut self, counted: &Demands, context: &AccountContext, now: Instant) {
        let RateTerms {
            rate,
            burst,
            carries_debt,
            ..
        } = self.terms;
        let refill_rate = self.bucket_share() * rate;
        let passed = now.saturating_duration_since(self.at).as_secs_f64();
        let gained = refill_rate * passed - self.predict(counted, context, now);
        self.at = self.at.max(now);

        // Debt below the floor is dropped, so that minutes of excess are not followed by minutes of
        // refusals. The floor is deep enough for the margin, and for what all reporting nodes can
        // admit in the same instant. A caller therefore gains nothing by sending requests to all of
        // them again and again.
        let shallow = burst.max(rate / 2.0);
        let floor = if carries_debt {
            rate * CARRIED_DEBT_MAX.as_secs_f64()
        } else {
            burst * (self.nodes.len() * context.regions).max(1) as f64 + rate * MARGIN_OWED_MAX
        };

        // Tokens from before a partition stay, even if the smaller bucket has no room for them.
        let capacity = (self.bucket_share() * burst)
            .max(1.0)
            .max(self.level().min(burst));

        // Predictions alone never lower the level below `-shallow`, because the region may be gone.
        let before = self.level.tokens;
        self.level.tokens = (before + gained).max(before.min(-shallow)).max(-floor);
        // A bucket that is full again has repaid any excess.
        if self.level.tokens >= capacity && !self.saturated && !self.is_new(now) {
            self.level.forget_emptied();
        }
        if self.level() >= capacity {
            self.last_full_at = now;
        }
        self.level
            .discard_beyond(capacity, refill_rate * self.level.delay());

        if self.level.tokens < -ROUNDING {
            self.level.mark_emptied(now);
        }
    }

    /// Estimates the tokens that nodes and regions have admitted since the last step without
    /// reporting them yet.
    fn predict(&mut self, counted: &Demands, context: &AccountContext, now: Instant) -> f64 {
        // A report covers everything before it, so predictions start at the report or the last
        // step, whichever is later.
        let last_step = self.at;
        let unreported_seconds = |heard: Instant| {
            now.saturating_duration_since(last_step.max(heard))
                .as_secs_f64()
        };
        let mut predicted = 0.0;

        // For small limits, single tokens matter: the account waits for reports instead of
        // predicting them.
        if self.saturated && !self.is_small(context.live_nodes) {
            for node in self.nodes.values_mut() {
                let more = node.admits() * unreported_seconds(node.last_report_at);
                node.predicted += more;
                predicted += more;
            }
        }

        // A few requests per second cannot be predicted: the account waits for the reports.
        if self.saturated && counted.total() > LEASE_DEMAND_MIN && !self.terms.carries_debt {
            let rate_max = counted.divide(self.bucket_share() * self.terms.rate).level;
            for ((id, _), region) in self.regions.iter_mut() {
                if counted.others.contains_key(id) {
                    let more =
                        region.demand.min(rate_max) * unreported_seconds(region.last_report_at);
                    region.predicted += more;
                    predicted += more;
                }
            }
        }

        predicted
    }

    fn saturates(&self, counted: &Demands, now: Instant) -> bool {
        let rate = self.bucket_share() * self.terms.rate;
        let total_demand = counted.total();
        let level = self.level();
        if total_demand <= LEASE_DEMAND_MIN || self.terms.carries_debt || !self.is_over_limit(now) {
            return false;
        }

        if self.saturated {
            let burst = self.pool.unwrap_or(1.0) * self.terms.burst;
            // The retries of refused callers count as demand. Beside a full bucket, they are all
            // that keeps the leases going.
            let enough = total_demand < 0.9 * rate
                || total_demand < rate && level > 0.5 * burst
                || total_demand < 1.5 * rate && level >= burst;
            return !enough;
        }

        // A batch looks like a high demand, so leases begin only while the bucket is empty.
        let is_empty = level < 1.0 + rate * TRANSIT.as_secs_f64();
        let has_leases = self.nodes.values().any(|node| node.lease_rate > 0.0);
        if !(is_empty || has_leases && self.is_new(now)) {
            return false;
        }

        // If only one node gets requests, its own bucket is exact until it is empty.
        let alone = self.regions.values().all(|region| region.demand == 0.0)
            && self.nodes.values().filter(|node| node.demand > 0.0).count() == 1;
        total_demand > rate + level.max(0.0) / SURPLUS_TIME && !(alone && level >= 1.0)
    }

    /// Computes each node's lease: the part of the rate limit that it may admit without asking.
    fn leases(&self, demand: f64, shared: bool) -> BTreeMap<u32, Lease> {
        let rate = self.pool.unwrap_or(1.0) * self.terms.rate;
        let share = self.share / self.pool.unwrap_or(1.0);
        let tokens = self.level.tokens;
        let heard = || self.nodes.iter().filter(|(_, node)| node.demand > 0.0);
        let active = heard().count().max(1) as f64;
        let sparse = share * rate * SURPLUS_TIME < active;
        let correction = if tokens >= 1.0 && tokens > BURST_SURPLUS * rate {
            tokens / BURST_TIME
        } else if sparse {
            // Otherwise the level would return to zero too slowly, from either side.
            (tokens / SPARSE_TIME).clamp(-WITHHELD_MAX * rate, WITHHELD_MAX * rate)
        } else if tokens < 0.0 {
            (tokens / if shared { DEBT_TIME_SHARED } else { DEBT_TIME }).max(-WITHHELD_MAX * rate)
        } else {
            let surplus = tokens / SURPLUS_TIME;
            if shared {
                surplus.min(ADDED_MAX * rate)
            } else {
                surplus
            }
        };

        let correction = if self.saturated { correction } else { 0.0 };
        let budget = if self.pool.is_none() {
            share * rate + correction
        } else {
            share * (rate + correction)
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

#[cfg(test)]
mod tests;
