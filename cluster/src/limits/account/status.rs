//! The usage and bucket state of one rate limit key, as shown to operators.

use super::{Account, SHARE_HELD_FOR, regions::REGION_TIMEOUT};
use config::PartitionPolicy;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

#[derive(Clone, PartialEq, Debug)]
pub struct AccountStatus {
    /// Rate limit tokens that all regions have admitted since the key's account was opened, as far
    /// as reported.
    pub admitted: f64,
    /// An upper bound on the rate limit tokens that were admitted but not reported.
    pub unreported_max: f64,
    /// Rate limit tokens that this region has admitted.
    pub admitted_in_region: f64,
    /// Rate limit tokens requested per second in this region.
    pub demand: f64,
    /// Tokens in the rate limit key's bucket; negative if it is in debt.
    pub level: f64,
    /// The region's fraction of the limit's rate, from 0 to 1.
    pub share: f64,
    /// Whether the key's rate limit is saturated, so that each node may admit only its lease, which
    /// is its assigned part of the rate.
    pub saturated: bool,
    /// Whether some region is unreachable.
    pub partitioned: bool,
    /// The number of this region's nodes that get requests for the rate limit key.
    pub nodes: usize,
    /// For each other region, by number: the tokens that it has admitted, and the age of its last
    /// report.
    pub regions: BTreeMap<u32, (f64, Duration)>,
    pub age: Duration,
}

impl Account {
    pub fn status(&self, now: Instant) -> AccountStatus {
        let passed = |since: Instant| now.saturating_duration_since(since).as_secs_f64();
        let rate = self.terms.rate;
        let demand = self.demands().own;
        let mut unreported_max: f64 = self
            .nodes
            .values()
            .map(|node| node.demand.min(rate) * passed(node.last_report_at))
            .sum();

        if self.unreported_for > Duration::ZERO {
            unreported_max += (self.terms.burst + rate * self.unreported_for.as_secs_f64()) / 2.0;
        }

        let mut regions: BTreeMap<u32, (f64, Duration)> = BTreeMap::new();
        for ((id, _), region) in self.regions.iter() {
            let age = now.saturating_duration_since(region.last_report_at);
            let known = regions
                .entry(*id)
                .or_insert((self.admitted_totals.region_total(*id), age));
            known.1 = known.1.min(age);
        }

        for (id, (_, age)) in &regions {
            let demand_of_region: f64 = self
                .regions
                .iter()
                .filter(|((region, _), _)| region == id)
                .map(|(_, region)| region.demand)
                .sum();

            // An unreachable region takes at most the share that it had, or half, and possibly a
            // burst.
            let is_unreachable = self.partitioned && *age >= REGION_TIMEOUT;
            let most = match (is_unreachable, self.terms.partitioned) {
                (false, _) => demand_of_region.min(rate),
                (true, PartitionPolicy::Local) => rate,
                (true, _) => rate * (1.0 - self.minimum_share.share()).max(0.5),
            };

            // After a minute it assumes that the others are dead, and takes their shares.
            let alone = if is_unreachable {
                age.saturating_sub(SHARE_HELD_FOR).as_secs_f64()
            } else {
                0.0
            };

            unreported_max += most * (age.as_secs_f64() - alone)
                + rate * alone
                + if is_unreachable {
                    self.terms.burst
                } else {
                    0.0
                };
        }

        unreported_max +=
            self.admitted_totals.missed_max + self.admitted_totals.lost_nodes_max(self.terms);

        AccountStatus {
            admitted: self.admitted_totals.own_region + self.admitted_totals.other_regions_total(),
            unreported_max,
            admitted_in_region: self.admitted_totals.own_region,
            demand,
            level: self.level(),
            share: self.share,
            saturated: self.saturated,
            partitioned: self.partitioned,
            nodes: self.nodes.values().filter(|node| node.demand > 0.0).count(),
            regions,
            age: now.saturating_duration_since(self.totals_since.unwrap_or(now)),
        }
    }
}
