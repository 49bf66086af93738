//! The share of a rate limit that a region keeps while it cannot hear the others: its smallest share of the last ten to twenty seconds.
//!
//! The shares of all regions add up to one while they hear each other. Nodes notice a partition some seconds late, and
//! compute shares alone meanwhile: two regions that both get requests only then would both take the whole limit. The
//! minimum over a longer span is at most what each region had at one instant before the partition. These minimums
//! therefore add up to at most one, whatever was requested since.

use std::time::{Duration, Instant};

/// The length of the periods in which a region's smallest share of a rate limit is tracked. It is longer than all nodes need to notice a
/// partition.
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
    /// Creates a tracker of the region's smallest recent share of a rate limit, which is zero at first.
    pub(super) fn new(now: Instant) -> Self {
        Self { before: 0.0, lately: f64::INFINITY, since: now }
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
