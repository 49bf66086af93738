//! Counts for operators how much all nodes have admitted for a rate limit key since its account was
//! opened. No decision depends on it.
//!
//! The tokens charged to the account would give too low a total. A token that a node's bucket has
//! regained before the node reports is not charged, and tokens charged by the key's previous owner
//! node are already in the reported bucket level. This module therefore adds up the counters that
//! nodes and regions report. Each counter counts from its first report on, unless it started after
//! the account was opened, so that all numbers cover the same period.

use super::{ItemStamp, NEW_ACCOUNT_AGE, RateTerms, RegionReport, UsageReport};
use crate::limits::small_map::SmallMap;
use std::time::Duration;

/// For this many seconds a node that has just started may admit rate limit tokens before other
/// nodes know of it, in addition to a burst.
const UNNOTICED: f64 = 2.0;

/// How many rate limit tokens a silent node may have admitted since its last report, expressed in
/// seconds of its request rate.
const UNREPORTED: f64 = 0.25;

#[derive(Debug, Default)]
pub(super) struct AdmittedTotals {
    /// Rate limit tokens admitted in this region.
    pub(super) own_region: f64,
    /// For each node: its incarnation, which changes at a restart, and the count of admitted rate
    /// limit tokens that it last reported.
    nodes: SmallMap<u32, (u64, u32)>,
    /// Rate limit tokens admitted in each other region.
    regions: SmallMap<u32, f64>,
    /// The total of admitted tokens that each owner node of this rate limit key in another region
    /// last reported, by region and node.
    owners: SmallMap<(u32, u32), OwnerTotal>,
    /// An upper bound on the rate limit tokens that nodes have admitted but that are missing from
    /// these totals.
    pub(super) missed_max: f64,
    /// How many node starts in other regions had been seen at the last update
    /// ([`super::AccountContext::other_region_starts`]).
    started: Option<u64>,
    /// The number of unreachable nodes, which may have admitted rate limit tokens without reporting
    /// them.
    gone: usize,
}

#[derive(Debug)]
struct OwnerTotal {
    incarnation: u64,
    admitted: f64,
    age: Duration,
}

impl AdmittedTotals {
    /// Adds the rate limit tokens in a node's usage report to this region's total. `charged` is
    /// what the key's account has charged for the report, and `open` how long the totals have been
    /// counted.
    pub(super) fn add_report(
        &mut self,
        stamp: ItemStamp,
        report: &UsageReport,
        charged: f64,
        open: Duration,
        terms: RateTerms,
    ) {
        let ItemStamp {
            sender,
            incarnation,
            ..
        } = stamp;

        self.own_region += match self.nodes.get(&sender) {
            Some((known, before)) if *known == incarnation => {
                let more = report.admitted.wrapping_sub(*before);

                // If the counter went down, it started again.
                f64::from(if more < u32::MAX / 2 {
                    more
                } else {
                    report.admitted
                })
            }
            // The node was restarted.
            Some(_) => report.admitted.into(),
            None => {
                self.missed_max += (f64::from(report.admitted) - charged)
                    .clamp(0.0, terms.rate * open.as_secs_f64());
                charged
            }
        };

        self.nodes.insert(sender, (incarnation, report.admitted));
    }

    /// Raises `missed_max`, the bound on unreported rate limit tokens, by what a node that has
    /// stopped reporting may have admitted since its last report. `demand` is the node's requested
    /// tokens per second.
    pub(super) fn add_silent_node(&mut self, demand: f64, terms: RateTerms) {
        self.missed_max += demand.min(terms.rate) * UNREPORTED;
    }

    /// Adds the admitted rate limit tokens that the key's owner node in another region reports.
    pub(super) fn add_region_report(
        &mut self,
        region: u32,
        stamp: ItemStamp,
        report: &RegionReport,
        open: Duration,
        terms: RateTerms,
    ) {
        let ItemStamp {
            sender,
            incarnation,
            ..
        } = stamp;

        let (admitted, age) = (report.admitted, Duration::from_millis(report.age.into()));
        let more = match self.owners.get(&(region, sender)) {
            Some(known) if known.incarnation == incarnation && known.age <= age => {
                admitted - known.admitted
            }
            // The owner has opened a new account.
            Some(_) => admitted,
            None if age <= open + NEW_ACCOUNT_AGE => admitted,
            None => {
                self.missed_max += admitted.min(terms.rate * open.as_secs_f64());
                0.0
            }
        };

        let before = self.regions.get(&region).copied().unwrap_or_default();
        self.regions.insert(region, (before + more).max(0.0));
        self.owners.insert(
            (region, sender),
            OwnerTotal {
                incarnation,
                admitted,
                age,
            },
        );
    }

    /// Updates the number of lost nodes, and raises the bound on unreported rate limit tokens
    /// (`missed_max`) for nodes that have started in other regions. What such a node admits before
    /// it hears others is not reported to this region.
    pub(super) fn update_members(&mut self, started: u64, gone: usize, terms: RateTerms) {
        let more = started.saturating_sub(self.started.unwrap_or(started));
        self.missed_max += more as f64 * unnoticed(terms);
        (self.started, self.gone) = (Some(started), gone);
    }

    /// Returns the maximum number of rate limit tokens that unreachable nodes may have admitted:
    /// each may have been restarted.
    pub(super) fn lost_nodes_max(&self, terms: RateTerms) -> f64 {
        self.gone as f64 * unnoticed(terms)
    }

    pub(super) fn region_total(&self, region: u32) -> f64 {
        self.regions.get(&region).copied().unwrap_or_default()
    }

    pub(super) fn other_regions_total(&self) -> f64 {
        self.regions.values().sum()
    }
}

fn unnoticed(terms: RateTerms) -> f64 {
    terms.burst + UNNOTICED * terms.rate
}
