//! Limits how much gossip a node sends, whatever its peers request.
//!
//! Gossip requests (Syn messages) are always sent: they carry the heartbeats, and their cost is
//! known. Replies are sent only while the bandwidth budget lasts. A node that gets no reply asks
//! another peer in the next interval. A node that knows few members is always sent a few member
//! names. When hundreds of nodes start with the same seed node, the seed therefore answers the
//! first nodes, and those answer the rest.

use super::RingScope;
use std::time::Instant;

/// The limit on the bytes sent for gossip within the region and between regions together.
const COMMON: BudgetRate = BudgetRate {
    rate: 18_000.0,
    burst: 50_000.0,
};
/// An additional byte budget for gossip between regions. Few members take part in it, and all nodes
/// depend on what they learn there.
const WORLD: BudgetRate = BudgetRate {
    rate: 3_000.0,
    burst: 80_000.0,
};

#[derive(Debug)]
struct BudgetRate {
    /// The sustained rate at which gossip may be sent, in bytes per second.
    rate: f64,
    /// Bytes that may be sent at once after a quiet period. A message that exceeds the budget is
    /// still sent whole.
    burst: f64,
}

#[derive(Debug)]
pub(super) struct GossipBudget {
    common: f64,
    world: f64,
    at: Instant,
}

impl GossipBudget {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            common: COMMON.burst,
            world: WORLD.burst,
            at: now,
        }
    }

    /// Whether the bandwidth budget allows sending replies in this gossip group.
    pub(super) fn allows(&mut self, ring: RingScope, now: Instant) -> bool {
        let passed = now.saturating_duration_since(self.at).as_secs_f64();
        let earned = |left: f64, terms: &BudgetRate| (left + terms.rate * passed).min(terms.burst);
        (self.common, self.world, self.at) = (
            earned(self.common, &COMMON),
            earned(self.world, &WORLD),
            self.at.max(now),
        );
        self.common > 0.0 || ring == RingScope::World && self.world > 0.0
    }

    pub(super) fn spend(&mut self, ring: RingScope, bytes: usize) {
        let own = ring == RingScope::World && self.world > 0.0;
        *(if own {
            &mut self.world
        } else {
            &mut self.common
        }) -= bytes as f64;
    }
}

#[cfg(test)]
mod tests {
    use super::{super::packing::BYTES_MAX, *};
    use std::time::Duration;

    /// The bytes sent in each tenth of a second, if each ring has `due` bytes that are always sent
    /// and `replies` bytes of replies.
    fn sent(due: usize, replies: usize) -> Vec<usize> {
        #[expect(clippy::disallowed_methods, reason = "any instant does")]
        let start = Instant::now();
        let mut budget = GossipBudget::new(start);
        let tenth = |number: u32| {
            let now = start + Duration::from_millis(100) * number;
            let mut goes = |ring| {
                let bytes = if budget.allows(ring, now) {
                    due + replies
                } else {
                    due
                };
                budget.spend(ring, bytes);
                bytes
            };

            goes(RingScope::Region) + goes(RingScope::World)
        };

        (0..1_200).map(tenth).collect()
    }

    #[test]
    fn twenty_seconds_cost_at_most_thirty_kilobytes_per_second_whatever_is_requested() {
        for (due, replies) in [
            (0, BYTES_MAX / 4),
            (800, BYTES_MAX / 4),
            (1_000, 9_000),
            (250, 9_000),
            (0, 3_000),
        ] {
            let most = sent(due, replies)
                .windows(200)
                .map(|span| span.iter().sum::<usize>())
                .max();
            assert!(most <= Some(20 * 30_000), "{due} and {replies}: {most:?}");
        }
    }

    #[test]
    fn traffic_within_the_rate_is_never_delayed() {
        assert!(sent(500, 400).iter().all(|bytes| *bytes == 1_800));
    }
}
