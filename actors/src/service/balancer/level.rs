//! One failover level (endpoints of the same priority and distance), and the load balancing methods
//! that pick one of its endpoints.

use super::{
    BalancerTarget, EndpointRank, LevelCapacity, PickRandom, TriedEndpoints, mix,
    round_robin::round_robin_order, slow_start::SlowStartRamp,
};
use crate::service::endpoint_state::EndpointState;
use config::BalancePolicy;
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Instant,
};
use strum::VariantArray;

/// How often an endpoint is drawn at random before all are searched in order. A search favours the
/// neighbours of excluded endpoints: with half of them excluded, by less than a percent.
const DRAWS: u32 = 8;

#[derive(Debug)]
pub(super) struct EndpointLevel {
    pub(super) rank: EndpointRank,
    pub(super) candidates: Box<[Candidate]>,
    /// Running sums of the weights for random draws; empty if all weights are equal.
    sums: Box<[u64]>,
    method: PickMethod,
}

#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) load: Arc<EndpointState>,
    /// Index in the list from which the balancer was created.
    endpoint: usize,
    weight: u32,
    /// The endpoint's weight divided by the mean weight of its level.
    share: f64,
    /// The endpoint's id, scrambled by [`mix`] for rendezvous hashing.
    pub(super) hash: u64,
    /// Whether the configuration drains the endpoint. An operator's drain command is stored in
    /// `load`.
    drain: bool,
}

#[derive(Debug)]
enum PickMethod {
    PeakEwma,
    LeastRequests,
    RoundRobin {
        order: Box<[u32]>,
        next: Box<RoundRobinCounter>,
    },
    Hash {
        bound: f64,
    },
}

/// The position in the round-robin order. Every pick writes it, so it has a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct RoundRobinCounter(AtomicUsize);

impl RoundRobinCounter {
    pub(super) fn advance(&self) -> usize {
        self.0.fetch_add(1, Relaxed)
    }

    pub(super) fn ahead(&self, steps: usize) -> usize {
        self.0.load(Relaxed).wrapping_add(steps)
    }
}

/// Which endpoints the balancer accepts when it picks one, from the strictest condition to the most
/// lenient.
#[derive(Clone, Copy, VariantArray)]
pub(super) enum PickPreference {
    Fresh,
    /// Accepts an untried endpoint that waits for its first passed probe, and is not unhealthy.
    Unproven,
    Usable,
    Untried,
    Staying,
    /// Accepts any endpoint that the request has not tried yet. It is the strictest preference that
    /// accepts draining endpoints.
    UntriedLeaving,
    Any,
}

/// What the balancer needs to know in order to pick an endpoint for one request.
pub(super) struct PickContext<'a> {
    pub(super) ramp: &'a SlowStartRamp,
    pub(super) now: Instant,
    pub(super) key: u64,
    pub(super) tried: TriedEndpoints,
    /// Whether the failover level that is being searched is in panic mode, in which the health of
    /// its endpoints is ignored.
    pub(super) panicking: bool,
    /// Whether that level is in panic mode and has no working endpoint that has passed a probe.
    pub(super) takes_unproven: bool,
}

impl Candidate {
    pub(super) fn is_draining(&self) -> bool {
        self.drain || self.load.is_draining()
    }

    fn is_usable(&self, context: &PickContext<'_>) -> bool {
        self.is_in_rotation(context) && (!self.load.is_unproven() || context.takes_unproven)
    }

    fn is_in_rotation(&self, context: &PickContext<'_>) -> bool {
        !self.is_draining() && (context.panicking || self.load.is_eligible(context.now))
    }

    fn meets(&self, preference: PickPreference, context: &PickContext<'_>) -> bool {
        let untried = || !context.tried.contains(self.endpoint);
        match preference {
            PickPreference::Fresh => self.is_usable(context) && untried(),
            PickPreference::Usable => self.is_usable(context),
            PickPreference::Unproven => {
                !self.is_draining() && self.load.is_eligible(context.now) && untried()
            }
            PickPreference::Untried => !self.is_draining() && untried(),
            PickPreference::Staying => !self.is_draining(),
            PickPreference::UntriedLeaving => untried(),
            PickPreference::Any => true,
        }
    }

    /// Returns the endpoint's relative weight, reduced during slow start.
    fn effective_share(&self, context: &PickContext<'_>) -> f64 {
        self.share * context.ramp.factor(&self.load, context.now)
    }
}

impl EndpointLevel {
    /// Creates a failover level from `targets`: endpoints with their indexes in the service's list.
    /// All have a weight above 0.
    pub(super) fn new(
        balance: &BalancePolicy,
        rank: EndpointRank,
        targets: Vec<(usize, BalancerTarget)>,
    ) -> Self {
        let weights: Vec<u32> = targets.iter().map(|(_, target)| target.weight).collect();
        let sum: u64 = weights.iter().copied().map(u64::from).sum();
        let candidates = targets
            .into_iter()
            .map(|(endpoint, target)| Candidate {
                load: target.load,
                endpoint,
                weight: target.weight,
                share: f64::from(target.weight) * weights.len() as f64 / sum as f64,
                hash: mix(target.id),
                drain: target.drain,
            })
            .collect();

        let equal = weights.windows(2).all(|pair| pair[0] == pair[1]);
        let sums = if equal {
            Box::default()
        } else {
            running_sums(&weights)
        };

        let method = match balance {
            BalancePolicy::PeakEwma => PickMethod::PeakEwma,
            BalancePolicy::LeastRequests => PickMethod::LeastRequests,
            BalancePolicy::RoundRobin => PickMethod::RoundRobin {
                order: round_robin_order(&weights),
                next: Box::default(),
            },
            BalancePolicy::Hash { bound, .. } => PickMethod::Hash {
                bound: bound.max(1.0),
            },
            BalancePolicy::Cookie { .. } => PickMethod::Hash {
                bound: f64::INFINITY,
            },
        };

        Self {
            rank,
            candidates,
            sums,
            method,
        }
    }

    /// The endpoint if there is only one.
    pub(super) fn single(&self) -> Option<usize> {
        match &*self.candidates {
            [only] => Some(only.endpoint),
            _ => None,
        }
    }

    pub(super) fn candidate(&self, endpoint: usize) -> Option<&Candidate> {
        self.candidates
            .iter()
            .find(|candidate| candidate.endpoint == endpoint)
    }

    /// Returns the index of the endpoint with this id in the service's list, and whether it is
    /// usable and not yet tried by the request.
    pub(super) fn by_id(&self, id: u64, context: &PickContext<'_>) -> Option<(usize, bool)> {
        let found = self
            .candidates
            .iter()
            .find(|candidate| candidate.hash == mix(id))?;

        // An endpoint that a caller names has served it before, perhaps through another node.
        let is_usable = found.is_in_rotation(context) && !context.tried.contains(found.endpoint);
        Some((found.endpoint, is_usable))
    }

    /// Whether an endpoint serves that does not wait for its first passed probe.
    pub(super) fn has_proven(&self, now: Instant) -> bool {
        self.candidates.iter().any(|candidate| {
            !candidate.drain && candidate.load.is_serving(now) && !candidate.load.is_unproven()
        })
    }

    pub(super) fn capacity(&self, now: Instant) -> LevelCapacity {
        let mut capacity = LevelCapacity {
            rank: self.rank,
            total: 0,
            staying: 0,
            healthy: 0,
        };

        // Endpoints that wait for their first probe count only where no others serve.
        let has_proven = self.has_proven(now);
        for candidate in &self.candidates {
            if has_proven && candidate.load.is_unproven() {
                continue;
            }

            let weight = u64::from(candidate.weight);
            capacity.total += weight;
            if !candidate.is_draining() {
                capacity.staying += weight;
                capacity.healthy += if candidate.load.is_serving(now) {
                    weight
                } else {
                    0
                };
            }
        }

        capacity
    }

    /// Picks an endpoint that matches `preference`. Returns its index in the service's list, or
    /// `None` if there is none.
    pub(super) fn pick(
        &self,
        preference: PickPreference,
        context: &PickContext<'_>,
        random: &mut PickRandom,
        next_index: impl Fn(&RoundRobinCounter) -> usize,
    ) -> Option<usize> {
        let picked = match &self.method {
            PickMethod::PeakEwma => {
                self.better_of_two(preference, context, random, |candidate, share| {
                    candidate.load.cost(share, context.now)
                })
            }
            PickMethod::LeastRequests => {
                self.better_of_two(preference, context, random, |candidate, share| {
                    f64::from(candidate.load.in_flight()) / share
                })
            }
            PickMethod::RoundRobin { order, next } => {
                self.next_in_turn(preference, context, random, order, || next_index(next))
            }
            PickMethod::Hash { bound } => self.by_hash(preference, context, *bound),
        };

        picked.map(|candidate| candidate.endpoint)
    }

    /// Draws two endpoints by weight and takes the one with the lower cost, or the first if both
    /// cost the same.
    /// Comparing only two avoids the worst endpoints without sending all requests to the best one.
    /// An endpoint in slow start is drawn less often. One that refuses more requests than the other
    /// gets only those for which it is drawn first.
    fn better_of_two(
        &self,
        preference: PickPreference,
        context: &PickContext<'_>,
        random: &mut PickRandom,
        cost: impl Fn(&Candidate, f64) -> f64,
    ) -> Option<&Candidate> {
        let fits = |at: usize| self.candidates[at].meets(preference, context);
        let slow_start_factor =
            |at: usize| context.ramp.factor(&self.candidates[at].load, context.now);
        let first = self.draw(
            random,
            |at, random| fits(at) && random.grants(slow_start_factor(at)),
            fits,
        )?;
        let other = |at: usize| at != first && fits(at);

        // If the first endpoint fails, one in slow start is accepted without that reduction.
        let accepts_slow_start = self.candidates[first].load.is_failing();
        let second = self
            .draw(random, |at, _| other(at), other)
            .filter(|at| accepts_slow_start || random.grants(slow_start_factor(*at)));
        let first = &self.candidates[first];
        let is_better = |second: &&Candidate| {
            cost(second, second.effective_share(context))
                < cost(first, first.effective_share(context))
                && !second.load.refuses_more_than(&first.load)
        };

        Some(
            second
                .map(|at| &self.candidates[at])
                .filter(is_better)
                .unwrap_or(first),
        )
    }

    /// Draws endpoints at random by weight until `wanted` accepts one. After `DRAWS` attempts, it
    /// takes the next one in the list that `fits` accepts.
    fn draw(
        &self,
        random: &mut PickRandom,
        wanted: impl Fn(usize, &mut PickRandom) -> bool,
        fits: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let mut drawn = 0;
        for _ in 0..DRAWS {
            drawn = match self.sums.last() {
                None => random.below(self.candidates.len() as u64) as usize,
                Some(sum) => {
                    let at = random.below(*sum);
                    self.sums.partition_point(|sum| *sum <= at)
                }
            };

            if wanted(drawn, random) {
                return Some(drawn);
            }
        }

        (drawn..self.candidates.len())
            .chain(0..drawn)
            .find(|at| fits(*at))
    }

    /// Picks the next endpoint of the round-robin order. If it does not match, the following one
    /// takes the turn and the order continues from there. An endpoint in slow start uses only part
    /// of its turns.
    fn next_in_turn(
        &self,
        preference: PickPreference,
        context: &PickContext<'_>,
        random: &mut PickRandom,
        order: &[u32],
        next_index: impl Fn() -> usize,
    ) -> Option<&Candidate> {
        let mut growing = None;
        for step in 0..order.len() {
            let candidate = &self.candidates[order[next_index() % order.len()] as usize];
            if candidate.meets(preference, context) {
                if random.grants(context.ramp.factor(&candidate.load, context.now)) {
                    return Some(candidate);
                }
                growing = growing.or(Some(candidate));
            } else if step == 0
                && !self
                    .candidates
                    .iter()
                    .any(|candidate| candidate.meets(preference, context))
            {
                // Nothing matches, so searching a whole round would be useless. A round may be
                // long.
                return None;
            }
        }

        growing
    }

    /// The first endpoint in the key's own order (rendezvous hashing) that is not above its limit:
    /// `bound` times its share of all requests in flight, including this one, rounded up. A removed
    /// endpoint moves only its own keys.
    /// During slow start an endpoint has fewer keys.
    fn by_hash(
        &self,
        preference: PickPreference,
        context: &PickContext<'_>,
        bound: f64,
    ) -> Option<&Candidate> {
        let preferred = self.first_by_hash(preference, context, |_| true)?;

        // The limit is at least one request, so an idle endpoint can be taken without adding up the
        // others.
        if preferred.load.in_flight() == 0 {
            return Some(preferred);
        }

        let none_usable = !self
            .candidates
            .iter()
            .any(|candidate| candidate.is_usable(context));

        let mut in_flight = 1.0;
        let mut shares = 0.0;
        for candidate in self
            .candidates
            .iter()
            .filter(|candidate| none_usable || candidate.is_usable(context))
        {
            in_flight += f64::from(candidate.load.in_flight());
            shares += candidate.effective_share(context);
        }

        self.first_by_hash(preference, context, |candidate| {
            f64::from(candidate.load.in_flight())
                < (bound * in_flight * candidate.effective_share(context) / shares).ceil()
        })
    }

    fn first_by_hash(
        &self,
        preference: PickPreference,
        context: &PickContext<'_>,
        below_bound: impl Fn(&Candidate) -> bool,
    ) -> Option<&Candidate> {
        let equal_shares = self.sums.is_empty()
            && self
                .candidates
                .iter()
                .all(|candidate| context.ramp.factor(&candidate.load, context.now) == 1.0);
        let rank = |candidate: &Candidate| {
            (
                below_bound(candidate),
                score(candidate, context, equal_shares),
            )
        };

        let mut best: Option<(&Candidate, (bool, f64))> = None;
        for candidate in self
            .candidates
            .iter()
            .filter(|candidate| candidate.meets(preference, context))
        {
            let rank = rank(candidate);
            if best.is_none_or(|(_, best)| rank > best) {
                best = Some((candidate, rank));
            }
        }

        best.map(|(candidate, _)| candidate)
    }
}

/// Returns an endpoint's score for the request's key in weighted rendezvous hashing, where the
/// highest score wins. Each endpoint wins for its share of all keys. If all shares are equal they
/// do not change the order and are left out.
fn score(candidate: &Candidate, context: &PickContext<'_>, equal_shares: bool) -> f64 {
    let uniform = ((mix(candidate.hash ^ context.key) >> 11) as f64 + 0.5) / (1u64 << 53) as f64;
    if equal_shares {
        uniform
    } else {
        -candidate.effective_share(context) / uniform.ln()
    }
}

fn running_sums(weights: &[u32]) -> Box<[u64]> {
    weights
        .iter()
        .scan(0, |sum, weight| {
            *sum += u64::from(*weight);
            Some(*sum)
        })
        .collect()
}
