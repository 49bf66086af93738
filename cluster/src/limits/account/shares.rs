//! Decides which part of a key's rate a region may admit, while all regions are connected and
//! during a partition.

use super::{Account, AccountContext, MinimumShare, fair_share};
use config::PartitionPolicy;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A region's share exceeds its demand by this factor, so that growing demand is not refused.
const SHARE_MARGIN: f64 = 1.06;

/// An unreachable region keeps its share of a rate limit for this time. After that it loses half of
/// the rest in each half-life, and the other regions get it.
pub const SHARE_HELD_FOR: Duration = Duration::from_secs(60);
pub const SHARE_HALF_LIFE: Duration = Duration::from_secs(30);

/// A key that is over its limit pools shares only when the lost regions have been the same for this
/// long. Regions that are lost or come back together are noticed one after the other.
const POOLED_AFTER: Duration = Duration::from_secs(2);

/// The requested tokens per second of one key.
#[derive(Clone, Debug)]
pub(super) struct Demands {
    pub(super) own: f64,
    /// Of each other region that has any, as last reported.
    pub(super) others: BTreeMap<u32, f64>,
}

/// A rate that is divided among regions by max-min fairness.
pub(super) struct Division {
    rate: f64,
    /// No region gets more than this; infinite if there is enough for all.
    pub(super) level: f64,
    total_demand: f64,
}

impl Demands {
    pub(super) fn total(&self) -> f64 {
        self.own + self.others.values().sum::<f64>()
    }

    pub(super) fn divide(&self, rate: f64) -> Division {
        let all = std::iter::once(&self.own).chain(self.others.values());
        let level = fair_share::max_min_level(rate, all.map(|demand| wanted(*demand, rate)));
        Division {
            rate,
            level,
            total_demand: self.total(),
        }
    }
}

impl Division {
    /// Returns the fraction of the rate that a region with this demand gets. What no region wants
    /// is added in proportion to demand.
    pub(super) fn share(&self, demand: f64) -> f64 {
        if self.level.is_finite() {
            return self.needed_share(demand);
        }

        let unwanted = (self.rate - wanted(self.total_demand, self.rate)).max(0.0);
        let part = if self.total_demand > 0.0 {
            demand / self.total_demand
        } else {
            1.0
        };
        (wanted(demand, self.rate) + unwanted * part) / self.rate
    }

    fn needed_share(&self, demand: f64) -> f64 {
        wanted(demand, self.rate).min(self.level) / self.rate
    }
}

fn wanted(demand: f64, rate: f64) -> f64 {
    SHARE_MARGIN * demand + 0.001 * rate
}

impl Account {
    /// Sets this region's share of the rate, and the pool of the regions that count together.
    /// Returns the demands of those regions.
    pub(super) fn update_shares(
        &mut self,
        mut demands: Demands,
        context: &AccountContext,
        now: Instant,
    ) -> Demands {
        if self.lost_regions.0 != context.unreachable_regions.len() {
            self.lost_regions = (context.unreachable_regions.len(), now);
        }

        let division = demands.divide(self.terms.rate);
        let fair = self.fair_share(&demands, &division, context, now);

        if !self.partitioned {
            self.share = fair;
            self.pool = Some(1.0);
            self.record_minimum_shares(&demands, &division, now);
            return demands;
        }

        self.pool = self.pooled_share(&demands, &division, context, now);
        match self.pool {
            Some(pool) => {
                demands
                    .others
                    .retain(|region, _| !context.unreachable_regions.contains_key(region));
                self.share = pool
                    * demands
                        .divide(pool * self.terms.rate)
                        .share(demands.own)
                        .min(1.0);
            }
            None => {
                demands.others.clear();
                self.share = self.share_alone(fair, context, now);
            }
        }

        demands
    }

    /// Returns this region's share by demand. Unreachable regions count with their last demand,
    /// until their shares expire.
    fn fair_share(
        &self,
        demands: &Demands,
        division: &Division,
        context: &AccountContext,
        now: Instant,
    ) -> f64 {
        if demands.others.is_empty() {
            return 1.0;
        }

        // Reachable regions get the expired part of an unreachable region's share, in proportion to
        // their own.
        let mut expired = 0.0;
        for (region, since) in &context.unreachable_regions {
            if let Some(demand) = demands.others.get(region) {
                expired += division.needed_share(*demand) * (1.0 - self.share_left(*since, now));
            }
        }

        let fair = division.share(demands.own);
        (fair / (1.0 - expired).max(fair)).min(1.0)
    }

    fn record_minimum_shares(&mut self, demands: &Demands, division: &Division, now: Instant) {
        let own = if demands.own > 0.0 { self.share } else { 0.0 };
        self.minimum_share.record(own, now);

        // A region without an entry has had no demand lately.
        self.minimum_shares_of_others
            .retain(|region, _| demands.others.contains_key(region));
        for region in demands.others.keys() {
            if self.minimum_shares_of_others.get(region).is_none() {
                self.minimum_shares_of_others
                    .insert(*region, MinimumShare::new(now));
            }
        }
        for (region, minimum) in self.minimum_shares_of_others.iter_mut() {
            minimum.record(division.share(demands.others[region]), now);
        }
    }

    /// Returns the sum of the shares of the regions that still reach each other, or `None` if this
    /// region counts alone.
    fn pooled_share(
        &self,
        demands: &Demands,
        division: &Division,
        context: &AccountContext,
        now: Instant,
    ) -> Option<f64> {
        let lost = &context.unreachable_regions;
        let reachable = context.regions.saturating_sub(lost.len());
        let lost_at = *lost.values().max()?;
        if self.terms.partitioned != PartitionPolicy::Share
            || context.reachable_share < 1.0
            || reachable < 2
        {
            return None;
        }

        // Until gossip confirms a loss, the regions that seem reachable may be cut off as well.
        let is_confirmed = lost
            .keys()
            .all(|region| self.unreachable_regions.contains_key(region));
        let is_settled = now >= self.lost_regions.1 + POOLED_AFTER || !self.is_over_limit(now);
        if !is_confirmed || !is_settled {
            return None;
        }

        // Each region brings what it would keep alone: an even share, or its smallest recent one.
        let even = 1.0 / context.regions as f64;
        let mut brought = reachable as f64 * even + (self.minimum_share.share() - even).max(0.0);
        for (region, minimum) in self.minimum_shares_of_others.iter() {
            if !lost.contains_key(region) {
                brought += (minimum.share() - even).max(0.0);
            }
        }
        let kept = 1.0 - (1.0 - brought.min(1.0)) * self.share_left(lost_at, now);

        let mut reserved = 0.0;
        for (region, since) in lost {
            if let Some(demand) = demands.others.get(region) {
                reserved += division.share(*demand) * self.share_left(*since, now);
            }
        }

        Some(kept.min(1.0 - reserved).max(reachable as f64 * even))
    }

    /// Returns the share of a region, or of a part of one, that counts without the others.
    fn share_alone(&self, fair: f64, context: &AccountContext, now: Instant) -> f64 {
        if self.terms.partitioned == PartitionPolicy::Local {
            return 1.0;
        }

        let mut share = fair;
        if let Some(lost_at) = context.unreachable_regions.values().max() {
            let even = 1.0 / context.regions.max(1) as f64;
            let floor = self.minimum_share.share().max(even);
            share = share.min(1.0 - (1.0 - floor) * self.share_left(*lost_at, now));

            // The demand of a caller that sends batches is near zero between them.
            if self.terms.partitioned == PartitionPolicy::Share && !self.saturated {
                share = share.max(even);
            }
        }

        share *= context.reachable_share;
        match self.share_beside_missed(context) {
            Some(part) => share.min(part * fair),
            None => share,
        }
    }

    pub(super) fn share_beside_missed(&self, context: &AccountContext) -> Option<f64> {
        if self.terms.partitioned == PartitionPolicy::Keep {
            context.share_beside_missed
        } else {
            None
        }
    }

    /// Returns the fraction, from 0 to 1, of a region's share of the rate limit that is still
    /// reserved for it, if it has been unreachable `since` that time.
    pub(super) fn share_left(&self, since: Instant, now: Instant) -> f64 {
        if self.terms.partitioned == PartitionPolicy::Keep {
            1.0
        } else {
            share_left_after(now.saturating_duration_since(since))
        }
    }
}

/// Returns the part, from 0 to 1, of a limit's share that is still reserved for nodes that have
/// been `silent` for this long.
pub(crate) fn share_left_after(silent: Duration) -> f64 {
    0.5_f64
        .powf(silent.saturating_sub(SHARE_HELD_FOR).as_secs_f64() / SHARE_HALF_LIFE.as_secs_f64())
}
