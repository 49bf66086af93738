//! Bounds how many unknown tokens an issuer is asked about in vain. A call is charged before it is
//! sent, and refunded if the token is valid, so valid tokens are not limited.
//!
//! Each network has a small reserve that nobody else can use up. Beyond that it draws on a budget
//! that all share. So a flood of invented tokens stops only the networks that it comes from.

use std::{
    collections::HashMap,
    net::IpAddr,
    time::{Duration, Instant},
};

/// The most networks that are told apart. Further ones have only the shared budget.
const NETWORKS_MAX: usize = 16_384;

/// How often a full table is searched for networks whose budgets are whole again.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// All calls of one network.
const OF_NETWORK: Rate = Rate::new(Duration::from_millis(100), 100);
/// The calls of one network that need nothing of the shared budget.
const RESERVE: Rate = Rate::new(Duration::from_secs(1), 32);
const SHARED: Rate = Rate::new(Duration::from_millis(10), 500);

/// The time in which one call is earned, and how many can be saved up.
#[derive(Clone, Copy)]
struct Rate {
    cost: Duration,
    saved_max: u32,
}

/// A budget, as the instant at which it is whole again.
#[derive(Clone, Copy)]
struct Budget(Instant);

#[derive(Clone, Copy)]
struct NetworkBudgets {
    all: Budget,
    reserve: Budget,
}

/// An IPv4 address, or the /48 of an IPv6 address.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Network(u128);

pub(super) struct RefusalBudget {
    networks: HashMap<Network, NetworkBudgets>,
    shared: Budget,
    next_sweep: Instant,
}

/// What a call was charged to.
pub(super) struct Charge {
    network: Network,
    is_shared: bool,
}

impl RefusalBudget {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            networks: HashMap::new(),
            shared: Budget(now),
            next_sweep: now,
        }
    }

    pub(super) fn has_room(&mut self, from: IpAddr, now: Instant) -> bool {
        let has_shared_room = self.shared.has_room(SHARED, now);
        match self.budgets_of(Network::from_address(from), now) {
            Some(own) => {
                own.all.has_room(OF_NETWORK, now)
                    && (own.reserve.has_room(RESERVE, now) || has_shared_room)
            }
            None => has_shared_room,
        }
    }

    /// Charges a call, if there is room for it.
    pub(super) fn take(&mut self, from: IpAddr, now: Instant) -> Option<Charge> {
        if !self.has_room(from, now) {
            return None;
        }

        let network = Network::from_address(from);
        let mut is_shared = true;
        if let Some(own) = self.networks.get_mut(&network) {
            own.all.take(OF_NETWORK, now);
            if own.reserve.has_room(RESERVE, now) {
                own.reserve.take(RESERVE, now);
                is_shared = false;
            }
        }
        if is_shared {
            self.shared.take(SHARED, now);
        }

        Some(Charge { network, is_shared })
    }

    pub(super) fn refund(&mut self, charge: Charge) {
        if charge.is_shared {
            self.shared.refund(SHARED);
        }
        if let Some(own) = self.networks.get_mut(&charge.network) {
            own.all.refund(OF_NETWORK);
            if !charge.is_shared {
                own.reserve.refund(RESERVE);
            }
        }
    }

    /// Returns `None` if the table has no room for another network.
    fn budgets_of(&mut self, network: Network, now: Instant) -> Option<NetworkBudgets> {
        if self.networks.len() >= NETWORKS_MAX && now >= self.next_sweep {
            self.next_sweep = now + SWEEP_INTERVAL;
            self.networks
                .retain(|_, own| now < own.all.0 || now < own.reserve.0);
        }
        if self.networks.len() >= NETWORKS_MAX {
            return self.networks.get(&network).copied();
        }

        Some(*self.networks.entry(network).or_insert(NetworkBudgets {
            all: Budget(now),
            reserve: Budget(now),
        }))
    }
}

impl Rate {
    const fn new(cost: Duration, saved_max: u32) -> Self {
        Self { cost, saved_max }
    }
}

impl Budget {
    fn has_room(self, rate: Rate, now: Instant) -> bool {
        self.0.saturating_duration_since(now) < rate.cost * rate.saved_max
    }

    fn take(&mut self, rate: Rate, now: Instant) {
        self.0 = now.max(self.0) + rate.cost;
    }

    fn refund(&mut self, rate: Rate) {
        self.0 = self.0.checked_sub(rate.cost).unwrap_or(self.0);
    }
}

impl Network {
    fn from_address(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
            IpAddr::V6(address) => address.to_bits() & (u128::MAX << 80),
        })
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn a_flood_from_many_addresses_is_bounded_and_leaves_others_their_calls() {
        let start = Instant::now();
        let mut budget = RefusalBudget::new(start);
        let mut calls_in_last_10_s = 0;

        for tick in 0..1_200 {
            let now = start + Duration::from_millis(50 * tick);
            for flooder in 0..25 {
                let is_asked = budget.take([192, 0, 2, flooder].into(), now).is_some();
                calls_in_last_10_s += u32::from(is_asked && tick >= 1_000);
            }

            let charge = budget.take([198, 51, 100, tick as u8].into(), now);
            budget.refund(charge.expect("a valid token is asked about"));
        }

        assert!(
            (1_200..=1_300).contains(&calls_in_last_10_s),
            "{calls_in_last_10_s}"
        );
    }
}
