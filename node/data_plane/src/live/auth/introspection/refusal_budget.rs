//! Bounds how many unknown tokens an issuer is asked about in vain. A call is charged before it is
//! sent, and refunded if the token is valid, so valid tokens are not limited.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

/// Networks share this many budgets, by their hash.
const NETWORKS: usize = 1_024;

/// The time in which one call is earned, and how many can be saved up: for a network, and for all
/// callers.
const OF_NETWORK: (Duration, u32) = (Duration::from_millis(100), 100);
const OF_ALL: (Duration, u32) = (Duration::from_millis(10), 500);

/// Each budget is the instant at which it is full again.
pub(super) struct RefusalBudget {
    networks: Box<[Instant]>,
    all: Instant,
}

impl RefusalBudget {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            networks: vec![now; NETWORKS].into(),
            all: now,
        }
    }

    pub(super) fn has_room(&mut self, from: IpAddr, now: Instant) -> bool {
        self.budgets(from)
            .iter()
            .all(|(full, (cost, saved))| full.saturating_duration_since(now) < *cost * *saved)
    }

    /// Charges a call, if there is room for it.
    pub(super) fn take(&mut self, from: IpAddr, now: Instant) -> bool {
        let has_room = self.has_room(from, now);
        if has_room {
            for (full, (cost, _)) in self.budgets(from) {
                *full = now.max(*full) + cost;
            }
        }

        has_room
    }

    pub(super) fn refund(&mut self, from: IpAddr) {
        for (full, (cost, _)) in self.budgets(from) {
            *full -= cost;
        }
    }

    fn budgets(&mut self, from: IpAddr) -> [(&mut Instant, (Duration, u32)); 2] {
        let hash = match from.to_canonical() {
            IpAddr::V4(address) => cluster::stable_hash(&[&address.octets()]),
            IpAddr::V6(address) => cluster::stable_hash(&[&address.octets()[..6]]),
        };

        [
            (&mut self.networks[hash as usize % NETWORKS], OF_NETWORK),
            (&mut self.all, OF_ALL),
        ]
    }
}
