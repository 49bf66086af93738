//! Decides what share of a service's traffic each failover level gets, depending on how much of
//! each level is healthy.
//!
//! The nearest level gets as much as it can carry, the next one gets the rest, and so on. A level
//! can carry its healthy share times `spill`, at most everything: with 1.4 it needs no other level
//! as long as 72 % of it are healthy. Traffic leaves a level as soon as its capacity falls. It
//! returns only when the capacity has been higher for the whole `hysteresis`, so that a level that
//! keeps changing does not move the traffic each time. If the other levels cannot carry the
//! traffic, it returns earlier.
//!
//! Panic mode applies only if all levels together cannot carry the traffic. Health is then ignored
//! in each level whose healthy share is below `panic_threshold`. It is then more likely that the
//! health checks are wrong than that so many endpoints are down; and if they are down, the few
//! healthy ones would be overloaded next.

use super::{EndpointRank, LEVELS_MAX, LevelShares};
use config::SpreadPolicy;
use std::time::Instant;

/// Smaller shares of the traffic count as zero.
const SHARE_MIN: f64 = 1e-9;

/// The summed endpoint weights of one failover level: in total, not draining, and healthy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LevelCapacity {
    pub rank: EndpointRank,
    pub total: u64,
    /// The total weight of the failover level's endpoints that are not draining.
    pub staying: u64,
    /// The total weight of the failover level's endpoints that are neither draining nor unhealthy.
    pub healthy: u64,
}

#[derive(Debug)]
pub struct LevelAllocator {
    policy: SpreadPolicy,
    /// The share of traffic that each failover level may get, the preferred level first, for at
    /// most [`LEVELS_MAX`] levels.
    allowances: Vec<LevelAllowance>,
    shares: LevelShares,
}

/// The share of all traffic that a failover level (a group of endpoints of equal rank) may get.
#[derive(Debug)]
struct LevelAllowance {
    capacity: LevelCapacity,
    allowed: f64,
    pending_rise: Option<PendingRise>,
}

/// A failover level's wait for more traffic: since when it could carry more than it gets, and its
/// lowest capacity since then.
#[derive(Clone, Copy, Debug)]
struct PendingRise {
    since: Instant,
    lowest: f64,
}

impl LevelCapacity {
    /// Returns the share of all traffic that the failover level can carry: the healthy share of its
    /// weight times `spill`, at most 1. Draining endpoints carry nothing, although they do not
    /// count as unhealthy.
    fn carries(&self, spill: f64) -> f64 {
        if self.total == 0 {
            0.0
        } else {
            (self.healthy as f64 / self.total as f64 * spill).min(1.0)
        }
    }

    fn panics(&self, threshold: f64) -> bool {
        (self.healthy as f64) < threshold * self.staying as f64
    }
}

impl LevelAllowance {
    fn observe(&mut self, carries: f64, policy: &SpreadPolicy, now: Instant) {
        if carries <= self.allowed {
            self.allowed = carries;
            self.pending_rise = None;
            return;
        }

        let pending_rise = self.pending_rise.get_or_insert(PendingRise {
            since: now,
            lowest: carries,
        });
        pending_rise.lowest = pending_rise.lowest.min(carries);

        if now.saturating_duration_since(pending_rise.since) >= policy.hysteresis {
            self.allowed = pending_rise.lowest;
            self.pending_rise = (carries > self.allowed).then_some(PendingRise {
                since: now,
                lowest: carries,
            });
        }
    }
}

impl LevelAllocator {
    /// Creates a traffic allocator without earlier state, in which every failover level may at once
    /// get as much as its healthy endpoints can carry.
    pub fn new(policy: SpreadPolicy, capacities: &[LevelCapacity]) -> Self {
        let mut levels = Self {
            policy,
            allowances: Vec::new(),
            shares: LevelShares::default(),
        };
        levels.allowances = capacities
            .iter()
            .take(LEVELS_MAX)
            .map(|capacity| levels.new_level(*capacity))
            .collect();
        levels.shares = levels.calculate_shares();
        levels
    }

    /// Creates an allocator that continues from the traffic shares that a previous instance has
    /// published. A failover level that got less than it can carry was waiting for its share to
    /// rise, and starts that wait again.
    pub fn resume(
        policy: SpreadPolicy,
        capacities: &[LevelCapacity],
        published: LevelShares,
        now: Instant,
    ) -> Self {
        let mut levels = Self::new(policy, capacities);
        let fresh = levels.shares;
        for (at, allowance) in levels.allowances.iter_mut().enumerate() {
            if published.percent(at) < fresh.percent(at) {
                let lowest = allowance.allowed;
                allowance.allowed = f64::from(published.percent(at)) / 100.0;
                allowance.pending_rise = Some(PendingRise { since: now, lowest });
            }
        }

        levels.shares = levels.calculate_shares();
        levels
    }

    /// Applies the current endpoint weights of the failover levels, the preferred level first.
    /// Returns the new traffic shares if they differ. Levels are identified by their ranks; a new
    /// level gets its share at once, without the wait that a recovered level has.
    pub fn observe(&mut self, capacities: &[LevelCapacity], now: Instant) -> Option<LevelShares> {
        let mut before = std::mem::take(&mut self.allowances);
        for capacity in capacities.iter().take(LEVELS_MAX) {
            let existing = before
                .iter()
                .position(|allowance| allowance.capacity.rank == capacity.rank);
            let mut allowance =
                existing.map_or_else(|| self.new_level(*capacity), |at| before.swap_remove(at));
            allowance.capacity = *capacity;
            allowance.observe(capacity.carries(self.policy.spill), &self.policy, now);
            self.allowances.push(allowance);
        }

        self.update_shares()
    }

    /// Applies the policy of a reloaded configuration. Returns the new traffic shares of the
    /// failover levels if they differ.
    pub fn reconfigure(&mut self, policy: SpreadPolicy, now: Instant) -> Option<LevelShares> {
        self.policy = policy;
        self.expire(now)
    }

    /// Returns when the next recovered failover level has waited long enough to get more traffic.
    pub fn deadline(&self) -> Option<Instant> {
        self.allowances
            .iter()
            .filter_map(|allowance| allowance.pending_rise)
            .map(|pending_rise| pending_rise.since + self.policy.hysteresis)
            .min()
    }

    /// Gives more traffic to failover levels that have waited out the hysteresis. Returns the new
    /// shares if they differ.
    pub fn expire(&mut self, now: Instant) -> Option<LevelShares> {
        for allowance in &mut self.allowances {
            allowance.observe(
                allowance.capacity.carries(self.policy.spill),
                &self.policy,
                now,
            );
        }

        self.update_shares()
    }

    pub fn shares(&self) -> LevelShares {
        self.shares
    }

    fn new_level(&self, capacity: LevelCapacity) -> LevelAllowance {
        LevelAllowance {
            capacity,
            allowed: capacity.carries(self.policy.spill),
            pending_rise: None,
        }
    }

    fn update_shares(&mut self) -> Option<LevelShares> {
        let decided = self.calculate_shares();
        let changed = decided != self.shares;
        self.shares = decided;
        changed.then_some(decided)
    }

    fn calculate_shares(&self) -> LevelShares {
        let mut given = [0.0; LEVELS_MAX];
        let mut left = 1.0;
        for (given, allowance) in given.iter_mut().zip(&self.allowances) {
            *given = allowance.allowed.min(left);
            left -= *given;
        }

        // If there is traffic left, levels get what they can carry without waiting.
        for (given, allowance) in given.iter_mut().zip(&self.allowances) {
            let more = (allowance.capacity.carries(self.policy.spill) - *given).clamp(0.0, left);
            *given += more;
            left -= more;
        }

        let is_overloaded = left > SHARE_MIN;
        if is_overloaded {
            self.overcommit(&mut given, 1.0 - left);
        }

        let mut sum = 0.0;
        let mut percents = 0;
        LevelShares::new(self.allowances.iter().zip(given).map(|(allowance, given)| {
            // Round the running sum instead of each share, so that all shares add up to 100.
            sum += given;
            let upto = (sum * 100.0).round().clamp(0.0, 100.0) as u8;
            let percent = upto.saturating_sub(percents);
            percents = percents.max(upto);
            (
                percent,
                is_overloaded && allowance.capacity.panics(self.policy.panic_threshold.0),
            )
        }))
    }

    /// Sets the traffic shares in `given` when the failover levels together can carry only the
    /// fraction `carried` of the traffic. The shares are scaled up to the whole. If nothing is
    /// healthy, they follow the weight that is not draining, and if everything is draining, the
    /// preferred level gets all.
    fn overcommit(&self, given: &mut [f64; LEVELS_MAX], carried: f64) {
        let staying: u64 = self
            .allowances
            .iter()
            .map(|allowance| allowance.capacity.staying)
            .sum();

        for (given, allowance) in given.iter_mut().zip(&self.allowances) {
            if carried > SHARE_MIN {
                *given /= carried;
            } else if staying > 0 {
                *given = allowance.capacity.staying as f64 / staying as f64;
            }
        }

        if carried <= SHARE_MIN && staying == 0 {
            given[0] = 1.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::endpoint_state::tests::epoch;
    use config::{Locality, Ratio, SlowStart};
    use proptest::prelude::*;
    use std::time::Duration;

    const HYSTERESIS: Duration = Duration::from_secs(30);

    fn policy() -> SpreadPolicy {
        let slow_start = SlowStart {
            window: Duration::from_secs(30),
            weight_min: Ratio(0.1),
        };
        SpreadPolicy {
            panic_threshold: Ratio(0.5),
            slow_start,
            ignores_zones: false,
            spill: 1.4,
            hysteresis: HYSTERESIS,
        }
    }

    /// `healthy/total`, or `healthy/staying/total` if some are draining.
    fn capacities(levels: &str) -> Vec<LevelCapacity> {
        let level = |(priority, level): (u16, &str)| {
            let numbers: Vec<u64> = level
                .split('/')
                .map(|number| number.parse().expect("a number"))
                .collect();
            let (healthy, total) = (numbers[0], numbers[numbers.len() - 1]);
            LevelCapacity {
                rank: EndpointRank {
                    priority,
                    locality: Locality::Zone,
                    is_region_degraded: false,
                },
                healthy,
                staying: numbers[numbers.len() - 2].max(if numbers.len() == 2 { total } else { 0 }),
                total,
            }
        };

        (0..).zip(levels.split(' ')).map(level).collect()
    }

    fn check(levels: &str, expected: &str) {
        assert_eq!(
            format!(
                "{:?}",
                LevelAllocator::new(policy(), &capacities(levels)).shares()
            ),
            expected,
            "{levels}"
        );
    }

    #[test]
    fn the_nearest_level_gets_what_it_can_carry() {
        check("5/5", "100");
        check("5/5 5/5 5/5", "100");
        check("72/100 1/1", "100");
        check("7/10 10/10", "98 2");
        check("1/2 2/2", "70 30");
        check("0/2 2/2", "0 100");
        check("1/4 1/4 4/4", "35 35 30");
    }

    #[test]
    fn a_level_panics_only_if_no_other_can_help() {
        check("2/5", "100!");
        check("1/2", "100");
        check("0/3", "100!");
        check("1/5 5/5", "28 72");
        check("1/5 1/5", "50! 50!");
        check("1/5 5/10", "29! 71");
        check("0/3 0/1", "75! 25!");
    }

    #[test]
    fn draining_endpoints_carry_nothing_and_are_not_unhealthy() {
        check("1/1/4", "100");
        check("1/1/4 4/4", "35 65");
        check("0/0/4 0/4", "0 100!");
        check("0/0/4 0/0/2", "100");
    }

    #[test]
    fn a_threshold_of_zero_never_panics() {
        let calm = SpreadPolicy {
            panic_threshold: Ratio(0.0),
            ..policy()
        };
        assert_eq!(
            format!(
                "{:?}",
                LevelAllocator::new(calm, &capacities("0/3 1/9")).shares()
            ),
            "0 100"
        );
    }

    /// Applies steps of `at levels`, in seconds. Expected are the shares after each.
    fn follow(steps: &str, expected: &str) {
        let epoch = epoch();
        let mut levels: Option<LevelAllocator> = None;
        let shares: Vec<String> = steps
            .split(", ")
            .map(|step| {
                let (at, step) = step.split_once(' ').expect("a step is a time and levels");
                let now = epoch + Duration::from_secs(at.parse().expect("seconds"));
                let levels =
                    levels.get_or_insert_with(|| LevelAllocator::new(policy(), &capacities(step)));
                while levels.deadline().is_some_and(|due| due <= now) {
                    let due = levels.deadline().expect("there is one");
                    levels.expire(due);
                }

                levels.observe(&capacities(step), now);
                format!("{:?}", levels.shares())
            })
            .collect();
        assert_eq!(shares.join(", "), expected, "{steps}");
    }

    #[test]
    fn traffic_leaves_at_once_and_returns_after_a_while() {
        follow(
            "0 2/2 2/2, 1 0/2 2/2, 2 2/2 2/2, 31 2/2 2/2, 32 2/2 2/2",
            "100, 0 100, 0 100, 0 100, 100",
        );
    }

    #[test]
    fn a_level_that_keeps_failing_gets_no_traffic() {
        follow(
            "0 0/2 2/2, 10 2/2 2/2, 35 0/2 2/2, 36 2/2 2/2, 60 2/2 2/2, 66 2/2 2/2",
            "0 100, 0 100, 0 100, 0 100, 0 100, 100",
        );
    }

    #[test]
    fn a_level_gets_back_what_it_could_carry_throughout() {
        follow(
            "0 0/4 4/4, 1 2/4 4/4, 20 4/4 4/4, 31 4/4 4/4, 61 4/4 4/4",
            "0 100, 0 100, 0 100, 70 30, 100",
        );
    }

    #[test]
    fn traffic_returns_at_once_if_no_other_level_can_carry_it() {
        follow(
            "0 0/2 2/2, 10 2/2 2/2, 11 2/2 0/2, 12 2/2 1/2",
            "0 100, 0 100, 100, 100",
        );
    }

    #[test]
    fn a_resumed_allocator_keeps_the_published_shares() {
        let epoch = epoch();
        let check = |before: &str, now: &str, expected: &str| {
            let published = LevelAllocator::new(policy(), &capacities(before)).shares();
            let mut levels = LevelAllocator::resume(policy(), &capacities(now), published, epoch);
            let mut shares = vec![format!("{:?}", levels.shares())];
            if let Some(due) = levels.deadline() {
                levels.expire(due);
                shares.push(format!("{:?}", levels.shares()));
            }

            assert_eq!(shares.join(", "), expected, "{before}, {now}");
        };

        check("2/2 2/2", "2/2 2/2", "100");
        check("1/2 2/2", "1/2 2/2", "70 30");
        check("0/2 2/2", "2/2 2/2", "0 100, 100");
        check("1/2 2/2", "2/2 2/2", "70 30, 100");
        check("2/2 2/2", "0/2 2/2", "0 100, 0 100");
        check("1/5 1/5", "1/5 1/5", "50! 50!");
    }

    #[test]
    fn a_new_level_does_not_wait() {
        let epoch = epoch();
        let far = capacities("9/9 2/2")[1];
        let mut levels = LevelAllocator::new(policy(), &[far]);
        assert_eq!(
            levels.observe(&capacities("2/2 2/2"), epoch),
            None,
            "the nearest level has all traffic, as before"
        );
        assert_eq!(levels.observe(&[far], epoch), None);
        assert_eq!(levels.deadline(), None);
    }

    proptest! {
        #[test]
        fn shares_add_up_and_levels_without_capacity_get_none(
            levels in prop::collection::vec((0..6u64, 0..6u64, 0..6u64), 1..12),
        ) {
            let capacities: Vec<LevelCapacity> = (0..)
                .zip(&levels)
                .map(|(priority, (healthy, unhealthy, draining))| LevelCapacity {
                    rank: EndpointRank {
                        priority,
                        locality: Locality::Region,
                        is_region_degraded: false,
                    },
                    healthy: *healthy,
                    staying: healthy + unhealthy,
                    total: (healthy + unhealthy + draining).max(1),
                })
                .collect();

            let shares = LevelAllocator::new(policy(), &capacities).shares();
            prop_assert_eq!(
                (0..LEVELS_MAX)
                    .map(|level| u32::from(shares.percent(level)))
                    .sum::<u32>(),
                100
            );

            let healthy = capacities
                .iter()
                .take(LEVELS_MAX)
                .any(|capacity| capacity.healthy > 0);

            for (level, capacity) in capacities.iter().take(LEVELS_MAX).enumerate() {
                prop_assert!(
                    !healthy || capacity.healthy > 0 || shares.percent(level) == 0,
                    "{shares:?}"
                );
                prop_assert!(
                    !shares.is_panicking(level) || 2 * capacity.healthy < capacity.staying,
                    "{shares:?}"
                );
            }
        }

        /// While the far level can carry everything, the near one never gets more than it could
        /// carry throughout the last 30 seconds.
        #[test]
        fn traffic_returns_no_faster_than_the_hysteresis(
            steps in prop::collection::vec((1..20u64, 0..=10u64), 1..80),
        ) {
            let epoch = epoch();
            let near = |healthy| LevelCapacity {
                healthy,
                total: 10,
                staying: 10,
                rank: EndpointRank {
                    priority: 0,
                    locality: Locality::Zone,
                    is_region_degraded: false,
                },
            };

            let far = LevelCapacity {
                healthy: 1,
                total: 1,
                staying: 1,
                rank: EndpointRank {
                    priority: 1,
                    locality: Locality::Zone,
                    is_region_degraded: false,
                },
            };
            let mut levels = LevelAllocator::new(policy(), &[near(0), far]);
            let mut history = vec![(epoch, 0)];
            let mut now = epoch;

            for (step, healthy) in steps {
                now += Duration::from_secs(step);
                while let Some(due) = levels.deadline().filter(|due| *due <= now) {
                    levels.expire(due);
                }

                levels.observe(&[near(healthy), far], now);
                history.push((now, healthy));

                let from = history
                    .iter()
                    .rposition(|(at, _)| *at + HYSTERESIS <= now)
                    .unwrap_or(0);
                let lowest = history[from..]
                    .iter()
                    .map(|(_, healthy)| *healthy)
                    .min()
                    .unwrap_or(0);

                let max = (near(lowest).carries(1.4) * 100.0).round() as u8;
                prop_assert!(
                    levels.shares().percent(0) <= max,
                    "{:?} with {history:?}",
                    levels.shares()
                );
            }

            // A level that stays healthy gets everything again in the end.
            levels.observe(&[near(10), far], now);
            for _ in 0..2 {
                if let Some(due) = levels.deadline() {
                    levels.expire(due);
                }
            }

            prop_assert_eq!(levels.shares().percent(0), 100);
        }
    }
}
