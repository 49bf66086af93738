//! The share of a rate limit that a region keeps during a network partition: its smallest share of
//! the last ten to twenty seconds.
//!
//! The shares of all regions add up to one while the regions are connected. Nodes notice a
//! partition some seconds late, and meanwhile each region computes its share alone. Two regions
//! whose traffic begins in that interval would each take the whole limit. A region's minimum over a
//! longer period is at most the share that it had at one instant before the partition. These
//! minimums therefore add up to at most one, however demand has changed since.

use std::time::{Duration, Instant};

/// The length of the periods in which a region's smallest share of a rate limit is tracked. It is
/// longer than all nodes need to notice a partition.
const SPAN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct MinimumShare {
    /// The region's smallest share of the rate limit in the previous tracking period.
    before: f64,
    /// The region's smallest share of the rate limit in the current tracking period.
    lately: f64,
    since: Instant,
}

impl MinimumShare {
    /// Creates a tracker of the region's smallest recent share of a rate limit, which is zero at
    /// first.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            before: 0.0,
            lately: f64::INFINITY,
            since: now,
        }
    }

    /// Records the region's share of the rate limit at a time when all regions are reachable.
    pub(super) fn record(&mut self, part: f64, now: Instant) {
        if now.saturating_duration_since(self.since) >= SPAN {
            (self.before, self.lately, self.since) = (self.lately, part, now);
        }
        self.lately = self.lately.min(part);
    }

    pub(super) fn share(&self) -> f64 {
        self.before.min(self.lately)
    }
}
