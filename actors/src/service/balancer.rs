//! Picks an endpoint for a request from the published state of all endpoints and one random number.
//!
//! Endpoints are grouped into levels: by priority, and within a priority by distance.
//! [`LevelAllocator`] decides what share of the traffic each level gets, and publishes it here in
//! one word. A pick draws a level by these shares and then an endpoint within the level.
//!
//! All balancing methods prefer endpoints in the same order: usable ones that this request has not
//! tried; then new ones that have yet to pass a probe; then ones that it has tried; and then all of
//! them, because sending requests to endpoints that seem broken is better than refusing them all.
//! For each step all levels are searched before the next one begins, so a level that has just
//! failed causes no errors. Draining endpoints come last.
//!
//! A pick allocates nothing and takes no lock. It does not count the request;
//! [`EndpointState::admit`] does.

mod level;
mod level_allocator;
mod level_shares;
mod round_robin;
mod slow_start;

pub use self::{
    level_allocator::{LevelAllocator, LevelCapacity},
    level_shares::{LEVELS_MAX, LevelShares},
};

use self::{
    level::{EndpointLevel, PickContext, PickPreference, RoundRobinCounter},
    slow_start::SlowStartRamp,
};
use super::{choice::Obstacle, endpoint_state::EndpointState};
use config::{BalancePolicy, Locality, SpreadPolicy};
use std::{
    cell::Cell,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};
use strum::VariantArray;

/// Mixed into a request's hash key before the failover level is chosen, so that the choice of
/// endpoint is independent of the choice of level.
const LEVEL_SALT: u64 = 0x1d8e_4e27_c47d_124f;

/// An endpoint as it is passed to a balancer.
#[derive(Clone, Debug)]
pub struct BalancerTarget {
    /// The endpoint's share of the requests relative to the other endpoints. An endpoint with 0
    /// gets none, unless all have 0.
    pub weight: u32,
    /// The endpoint's id for hashing. Must be the same across reloads and on every node.
    pub id: u64,
    pub rank: EndpointRank,
    /// Whether the configuration drains the endpoint.
    pub drain: bool,
    pub load: Arc<EndpointState>,
}

/// An endpoint's place in the failover order. Endpoints with the smallest rank get traffic first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct EndpointRank {
    pub priority: u16,
    pub locality: Locality,
    /// Whether the nodes of the endpoint's region report that the region has too few usable
    /// endpoints. Other regions at the same distance are then preferred. The endpoint's own state
    /// is not affected.
    pub is_region_degraded: bool,
}

/// Endpoints that a request was already sent to, as one bit each. Endpoints whose indexes differ by
/// a multiple of 128 share a bit, so at worst a pick passes over an endpoint that it would have
/// preferred.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TriedEndpoints(u128);

impl TriedEndpoints {
    #[must_use]
    pub fn with(self, endpoint: usize) -> Self {
        Self(self.0 | 1 << (endpoint % 128))
    }

    pub fn contains(self, endpoint: usize) -> bool {
        self.0 >> (endpoint % 128) & 1 == 1
    }
}

/// Picks among the endpoints of one revision of a service.
#[derive(Debug)]
pub struct Balancer {
    /// The failover levels: the endpoints grouped by priority and distance, the preferred level
    /// first. No level is empty.
    levels: Box<[EndpointLevel]>,
    /// The share of traffic that each failover level gets, as a packed [`LevelShares`].
    shares: AtomicU64,
    ramp: SlowStartRamp,
    /// Whether a request key that equals an endpoint's id selects that endpoint.
    takes_ids: bool,
}

impl Balancer {
    /// Creates a balancer whose failover levels get traffic shares that follow from the current
    /// state of the endpoints. Later shares are set by [`Balancer::set_shares`].
    pub fn new(
        balance: &BalancePolicy,
        spread: &SpreadPolicy,
        targets: Vec<BalancerTarget>,
        now: Instant,
    ) -> Self {
        let all_zero = targets.iter().all(|target| target.weight == 0);
        let mut ranks: Vec<EndpointRank> = Vec::new();
        let mut members: Vec<Vec<(usize, BalancerTarget)>> = Vec::new();
        let mut weighted: Vec<(usize, BalancerTarget)> = targets
            .into_iter()
            .enumerate()
            .map(|(at, target)| {
                (
                    at,
                    BalancerTarget {
                        weight: if all_zero { 1 } else { target.weight },
                        ..target
                    },
                )
            })
            .filter(|(_, target)| target.weight > 0)
            .collect();
        weighted.sort_by_key(|(_, target)| target.rank);

        for (at, target) in weighted {
            // Ranks beyond `LEVELS_MAX` share the last level.
            if ranks.last() != Some(&target.rank) && ranks.len() < LEVELS_MAX {
                ranks.push(target.rank);
                members.push(Vec::new());
            }

            members
                .last_mut()
                .expect("the first target opens a level")
                .push((at, target));
        }

        let levels: Box<[EndpointLevel]> = ranks
            .into_iter()
            .zip(members)
            .map(|(rank, members)| EndpointLevel::new(balance, rank, members))
            .collect();

        let takes_ids = !matches!(balance, BalancePolicy::Hash { .. });
        let balancer = Self {
            levels,
            shares: AtomicU64::new(0),
            ramp: SlowStartRamp::new(spread.slow_start),
            takes_ids,
        };
        balancer.set_shares(LevelAllocator::new(*spread, &balancer.capacities(now)).shares());
        balancer
    }

    /// The endpoint for a request, as its index in the list passed to [`Balancer::new`]. `None`
    /// only if that list is empty. `key` is the hashed key for a hashing balancer; without one it
    /// picks at random.
    pub fn pick(
        &self,
        random_bits: u64,
        now: Instant,
        key: Option<u64>,
        tried: TriedEndpoints,
    ) -> Option<usize> {
        self.choose(random_bits, now, key, tried, |next| next.advance())
    }

    /// What [`Balancer::pick`] would return, without advancing round robin.
    pub fn peek(
        &self,
        random_bits: u64,
        now: Instant,
        key: Option<u64>,
        tried: TriedEndpoints,
    ) -> Option<usize> {
        let offset = Cell::new(0);
        self.choose(random_bits, now, key, tried, |next| {
            next.ahead(offset.replace(offset.get() + 1))
        })
    }

    fn choose(
        &self,
        random_bits: u64,
        now: Instant,
        mut key: Option<u64>,
        tried: TriedEndpoints,
        next_index: impl Fn(&RoundRobinCounter) -> usize,
    ) -> Option<usize> {
        let shares = self.shares();
        if self.takes_ids
            && let Some(id) = key
        {
            let context = |at| PickContext {
                ramp: &self.ramp,
                now,
                key: id,
                tried,
                panicking: shares.is_panicking(at),
                takes_unproven: false,
            };

            match self
                .levels
                .iter()
                .enumerate()
                .find_map(|(at, level)| level.by_id(id, &context(at)))
            {
                Some((endpoint, true)) => return Some(endpoint),
                // Its callers are spread over the others.
                Some((_, false)) => key = None,
                None => {}
            }
        }

        let mut random = PickRandom(random_bits);
        let drawn_level = match &*self.levels {
            [] => return None,
            [only] => {
                if let Some(endpoint) = only.single() {
                    return Some(endpoint);
                }
                0
            }
            levels => shares
                .level(key.map_or_else(|| random.next(), |key| mix(key ^ LEVEL_SALT)))
                .min(levels.len() - 1),
        };

        let mut context = PickContext {
            ramp: &self.ramp,
            now,
            key: key.unwrap_or(random_bits),
            tried,
            panicking: false,
            takes_unproven: false,
        };

        for &preference in PickPreference::VARIANTS {
            for at in std::iter::once(drawn_level)
                .chain((0..self.levels.len()).filter(|at| *at != drawn_level))
            {
                context.panicking = shares.is_panicking(at);
                context.takes_unproven = context.panicking && !self.levels[at].has_proven(now);
                if let Some(endpoint) =
                    self.levels[at].pick(preference, &context, &mut random, &next_index)
                {
                    return Some(endpoint);
                }
            }
        }

        unreachable!("any candidate meets the last preference, and no level is empty")
    }

    /// Returns why no endpoint can be used. Unlike [`Balancer::pick`], it ignores panic mode.
    pub fn obstacle(&self, now: Instant) -> Option<Obstacle> {
        let staying = || {
            self.levels
                .iter()
                .flat_map(|level| &level.candidates)
                .filter(|candidate| !candidate.is_draining())
        };

        if staying().any(|candidate| candidate.load.is_eligible(now)) {
            return None;
        }

        Some(if staying().next().is_none() && !self.levels.is_empty() {
            Obstacle::Drained
        } else {
            Obstacle::Down
        })
    }

    /// Returns the share of the traffic that each failover level gets.
    pub fn shares(&self) -> LevelShares {
        LevelShares(self.shares.load(Relaxed))
    }

    /// Sets the shares that [`LevelAllocator`] has decided.
    pub fn set_shares(&self, shares: LevelShares) {
        self.shares.store(shares.0, Relaxed);
    }

    /// Returns the total, non-draining and healthy endpoint weight of each failover level, the
    /// preferred level first.
    pub fn capacities(&self, now: Instant) -> Vec<LevelCapacity> {
        self.levels
            .iter()
            .map(|level| level.capacity(now))
            .collect()
    }

    /// Returns the index of an endpoint's failover level, 0 for the preferred one; `None` if the
    /// endpoint has no weight. Used by `explain`.
    pub fn level_of(&self, endpoint: usize) -> Option<usize> {
        self.levels
            .iter()
            .position(|level| level.candidate(endpoint).is_some())
    }

    /// Returns the fraction of its configured weight that an endpoint has at `now`: below 1 during
    /// its slow start, 0 if it has no weight.
    pub fn slow_start_factor(&self, endpoint: usize, now: Instant) -> f64 {
        let candidate = self
            .levels
            .iter()
            .find_map(|level| level.candidate(endpoint));
        candidate.map_or(0.0, |candidate| self.ramp.factor(&candidate.load, now))
    }

    /// Whether the configuration or an operator drains the endpoint.
    pub fn is_draining(&self, endpoint: usize) -> bool {
        self.levels
            .iter()
            .find_map(|level| level.candidate(endpoint))
            .is_some_and(|candidate| candidate.is_draining())
    }

    /// Takes over state from the balancer of the previous configuration: endpoints drained by an
    /// operator stay drained, failover levels keep their traffic shares if their ranks are
    /// unchanged, and new endpoints get a slow start, unless all endpoints are new.
    pub fn inherit_from(&self, before: &Self, now: Instant) {
        let candidates = |balancer: &'_ Self| -> Vec<(u64, bool)> {
            balancer
                .levels
                .iter()
                .flat_map(|level| &level.candidates)
                .map(|candidate| (candidate.hash, candidate.load.is_draining()))
                .collect()
        };

        let previous: BTreeMap<u64, bool> = candidates(before).into_iter().collect();
        let all_new = !candidates(self)
            .iter()
            .any(|(hash, _)| previous.contains_key(hash));
        for candidate in self.levels.iter().flat_map(|level| &level.candidates) {
            match previous.get(&candidate.hash) {
                // The endpoint may have a new load, if its connection settings have changed.
                Some(true) => candidate.load.set_draining(true, now),
                None if !all_new && self.ramp.is_on() => candidate.load.mark_new(now),
                Some(false) | None => {}
            }
        }

        let ranks = |balancer: &'_ Self| -> Vec<EndpointRank> {
            balancer.levels.iter().map(|level| level.rank).collect()
        };

        if ranks(self) == ranks(before) {
            self.set_shares(before.shares());
        }
    }
}

/// Generates the random numbers for one pick from a single one (splitmix64).
struct PickRandom(u64);

impl PickRandom {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns true with the given probability.
    fn grants(&mut self, probability: f64) -> bool {
        probability >= 1.0 || ((self.next() >> 11) as f64) < probability * (1u64 << 53) as f64
    }
}

/// The finaliser of splitmix64: every bit of the input changes half the bits of the output on
/// average.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

#[cfg(test)]
mod tests;
