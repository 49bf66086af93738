//! The arithmetic of one token bucket: the generic cell rate algorithm (GCRA) of ITU-T I.371.
//!
//! A bucket is stored as one instant: when it will be full if nothing more is taken. Taking `cost`
//! tokens moves that instant `cost` intervals into the future, and is granted if it then lies at
//! most `burst` intervals ahead. The time from now to that instant is the bucket's *debt*; a full
//! bucket has none.
//!
//! Time is counted in ticks of four nanoseconds since the limiter's epoch. An interval is rounded
//! up to whole ticks, so that rounding never grants more than the rate. It grants less by at most
//! `rate × 4 ns`: 0.4 % at a million tokens a second, and 0.0004 % at a thousand.

use cluster::limits::{CARRIED_DEBT_MAX, RateTerms};
use config::Rate;
use std::time::{Duration, Instant};

const TICK_NANOS: u64 = 4;
const GENERATION_BITS: u32 = 8;

/// The last tick of the rate limiter's clock, nine years after its epoch. The clock stops there,
/// and tokens whose refill would end later are refused.
pub(crate) const LAST_TICK: u64 = (1 << (64 - GENERATION_BITS)) - 1;

/// The largest debt of a token bucket (the time until it is full), in clock ticks of 4 ns: four and
/// a half years.
const DEBT_MAX: u64 = 1 << 55;

/// The rate limiter's clock, which converts instants to ticks of 4 ns since the limiter's start
/// time (its epoch).
#[derive(Clone, Copy, Debug)]
pub(crate) struct TickClock {
    epoch: Instant,
}

impl TickClock {
    pub(crate) const TICKS_PER_SECOND: u64 = 1_000_000_000 / TICK_NANOS;

    pub(crate) fn new(epoch: Instant) -> Self {
        Self { epoch }
    }

    pub(crate) fn epoch(self) -> Instant {
        self.epoch
    }

    /// Converts an instant to ticks of 4 ns since the clock's start (its epoch). An earlier instant
    /// gives 0.
    pub(crate) fn ticks(self, now: Instant) -> u64 {
        let since = now.saturating_duration_since(self.epoch);
        let whole = since.as_secs().saturating_mul(Self::TICKS_PER_SECOND);
        whole
            .saturating_add(u64::from(since.subsec_nanos()) / TICK_NANOS)
            .min(LAST_TICK)
    }
}

pub(crate) fn duration(ticks: u64) -> Duration {
    Duration::from_nanos(ticks.saturating_mul(TICK_NANOS))
}

/// Converts a duration to ticks, rounding down.
pub(crate) fn ticks(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos() / u128::from(TICK_NANOS)).unwrap_or(u64::MAX)
}

/// The state of a token bucket in 64 bits: 56 for the clock tick at which it is full, and 8 for a
/// generation number.
///
/// The generation changes whenever tokens taken earlier stop counting: when tokens are taken after
/// the bucket was full, and when the bucket goes to another key. So the generation alone tells
/// whether tokens taken earlier can still be given back.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct BucketState(pub(crate) u64);

impl BucketState {
    pub(crate) fn new(time: u64, generation: u8) -> Self {
        Self(time << GENERATION_BITS | u64::from(generation))
    }

    pub(crate) fn full_at(self) -> u64 {
        self.0 >> GENERATION_BITS
    }

    pub(crate) fn generation(self) -> u8 {
        (self.0 & ((1 << GENERATION_BITS) - 1)) as u8
    }

    pub(crate) fn debt(self, now: u64) -> u64 {
        self.full_at().saturating_sub(now)
    }

    /// Returns this bucket state with its generation incremented, so that tokens taken earlier can
    /// no longer be given back.
    pub(crate) fn next_generation(self) -> Self {
        Self::new(self.full_at(), self.generation().wrapping_add(1))
    }
}

/// A token bucket's refill rate and capacity (burst), expressed in ticks of the rate limiter's
/// clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BucketRule {
    /// The clock ticks that it takes to refill one token; at least one.
    pub(crate) interval: u64,
    /// The clock ticks that an empty token bucket takes to refill: `burst` times `interval`.
    pub(crate) tolerance: u64,
    /// The capacity of the bucket, in whole tokens.
    pub(crate) burst: u64,
}

impl BucketRule {
    /// Converts a rate and a burst to ticks. A burst that would take longer than `DEBT_MAX` to
    /// refill is reduced to what refills in that time.
    pub(crate) fn new(rate: Rate, burst: u64) -> Self {
        let ticks_per_token = rate
            .per
            .as_nanos()
            .div_ceil(u128::from(rate.count) * u128::from(TICK_NANOS));
        let interval = u64::try_from(ticks_per_token)
            .unwrap_or(DEBT_MAX)
            .clamp(1, DEBT_MAX);
        let burst = burst.clamp(1, DEBT_MAX / interval);

        Self {
            interval,
            tolerance: burst * interval,
            burst,
        }
    }

    /// Creates the rule for a quota of `count` tokens, in which each token costs one clock tick.
    /// The quota's clock stands still within a time window, so nothing is refilled.
    pub(crate) fn for_quota(count: u64) -> Self {
        Self {
            interval: 1,
            tolerance: count,
            burst: count,
        }
    }

    /// Returns the rate in tokens per second and the burst in tokens, the form in which nodes
    /// exchange them.
    pub(crate) fn terms(self) -> RateTerms {
        RateTerms::new(
            TickClock::TICKS_PER_SECOND as f64 / self.interval as f64,
            self.burst as f64,
        )
    }

    /// Returns the debt (the clock ticks until it is full) of a token bucket with `left` tokens.
    /// `left` may be negative, down to one burst or half a second of the rate, whichever is more.
    /// That bounds how long a key waits. With `carries_debt`, `left` may go down to minus the
    /// tokens that are refilled in `CARRIED_DEBT_MAX`.
    pub(crate) fn debt_for(self, left: f64, carries_debt: bool) -> u64 {
        let RateTerms { rate, burst, .. } = self.terms();
        let left = left.max(if carries_debt {
            -rate * CARRIED_DEBT_MAX.as_secs_f64()
        } else {
            -burst.max(rate / 2.0)
        });

        // A float beyond the range becomes the largest integer.
        ((burst - left).max(0.0) * self.interval as f64) as u64
    }

    /// Returns the tokens in a token bucket that is `debt` clock ticks from being full; negative if
    /// it is overdrawn.
    pub(crate) fn tokens_left(self, debt: u64) -> f64 {
        self.burst as f64 - debt as f64 / self.interval as f64
    }

    /// Whether a token bucket that is `debt` clock ticks from being full has `cost` tokens.
    pub(crate) fn grants(self, debt: u64, cost: u64) -> bool {
        cost <= self.burst && debt.saturating_add(cost * self.interval) <= self.tolerance
    }

    /// Returns the bucket's state after taking `cost` tokens. If it has too few, the error is its
    /// debt: the ticks until it is full.
    pub(crate) fn take(self, state: BucketState, now: u64, cost: u64) -> Result<BucketState, u64> {
        let debt = state.debt(now);
        if !self.grants(debt, cost) {
            return Err(debt);
        }

        let (since, generation) = if state.full_at() < now {
            (now, state.generation().wrapping_add(1))
        } else {
            (state.full_at(), state.generation())
        };

        let time = since + cost * self.interval;
        if time > LAST_TICK {
            Err(debt)
        } else {
            Ok(BucketState::new(time, generation))
        }
    }

    /// Returns the token bucket's state after a refund of `cost` tokens that were taken when its
    /// state had this `generation`. `None` if the bucket has been full since, because the refund
    /// would then add tokens.
    pub(crate) fn give_back(
        self,
        state: BucketState,
        generation: u8,
        cost: u64,
    ) -> Option<BucketState> {
        (state.generation() == generation).then(|| {
            BucketState::new(
                state.full_at().saturating_sub(cost * self.interval),
                generation,
            )
        })
    }

    /// Converts a token bucket's debt (the clock ticks until it is full) from the rule `before` to
    /// this rule, so that it stays equally full.
    pub(crate) fn rescale_debt(self, debt: u64, before: Self) -> u64 {
        let debt = u128::from(debt) * u128::from(self.tolerance) / u128::from(before.tolerance);

        // A debt beyond an empty bucket is cut to that, so that the key waits no longer than a
        // refill takes.
        u64::try_from(debt).unwrap_or(u64::MAX).min(self.tolerance)
    }

    /// Returns the whole tokens in a token bucket that is `debt` clock ticks from being full.
    pub(crate) fn remaining(self, debt: u64) -> u64 {
        self.tolerance.saturating_sub(debt) / self.interval
    }

    /// Returns the clock ticks until a token bucket that is `debt` ticks from being full has `cost`
    /// tokens; `None` if it cannot hold as many.
    pub(crate) fn wait(self, debt: u64, cost: u64) -> Option<u64> {
        (cost <= self.burst).then(|| {
            debt.saturating_add(cost * self.interval)
                .saturating_sub(self.tolerance)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn rule(count: u64, per: Duration, burst: u64) -> BucketRule {
        BucketRule::new(Rate { count, per }, burst)
    }

    /// One token every 10 ticks and a burst of 3. Each take is `now cost`. Expected is the debt
    /// after each take, or `!` and the debt for which it was refused.
    fn check(takes: &str, expected: &str) {
        let rule = BucketRule {
            interval: 10,
            tolerance: 30,
            burst: 3,
        };

        let mut state = BucketState::new(0, 0);
        let answers: Vec<String> = takes
            .split(", ")
            .map(|take| {
                let (now, cost) = take.split_once(' ').expect("a take is two numbers");
                let (now, cost) = (now.parse().expect("ticks"), cost.parse().expect("tokens"));
                match rule.take(state, now, cost) {
                    Ok(next) => {
                        state = next;
                        state.debt(now).to_string()
                    }
                    Err(debt) => format!("!{debt}"),
                }
            })
            .collect();
        assert_eq!(answers.join(" "), expected, "{takes}");
    }

    #[test]
    fn a_full_bucket_gives_its_burst_and_then_the_rate() {
        check("100 1, 100 1, 100 1, 100 1", "10 20 30 !30");
        check("100 3, 109 1, 110 1, 119 1, 120 1", "30 !21 30 !21 30");
    }

    #[test]
    fn a_cost_is_taken_whole_or_not_at_all() {
        check("100 2, 100 2, 100 1, 110 2, 120 2", "20 !20 30 !20 30");
    }

    #[test]
    fn a_bucket_never_holds_more_than_its_burst() {
        check("5 1, 1000000 3, 1000000 1", "10 30 !30");
        check("100 4", "!0");
    }

    #[test]
    fn a_request_with_an_older_time_gains_nothing() {
        check("100 3, 90 1, 50 1, 110 1", "30 !40 !80 30");
    }

    #[test]
    fn a_cost_of_zero_takes_nothing() {
        check("100 3, 100 0, 200 0, 200 3", "30 30 0 30");
    }

    #[test]
    fn intervals_round_up_and_long_bursts_are_reduced() {
        let check = |count, per, burst, expected: (u64, u64)| {
            let rule = rule(count, per, burst);
            assert_eq!(
                (rule.interval, rule.burst),
                expected,
                "{count} per {per:?}, burst {burst}"
            );
        };

        check(1, Duration::from_secs(1), 1, (250_000_000, 1));
        check(100, Duration::from_secs(1), 20, (2_500_000, 20));
        check(3, Duration::from_secs(1), 3, (83_333_334, 3));
        check(1_000_000, Duration::from_secs(1), 1, (250, 1));
        check(u64::MAX, Duration::from_secs(1), u64::MAX, (1, DEBT_MAX));
        check(
            1,
            Duration::from_secs(86_400),
            10_000,
            (21_600_000_000_000, 1_667),
        );
        check(1, Duration::MAX, 7, (DEBT_MAX, 1));
        check(10, Duration::from_secs(60), 0, (1_500_000_000, 1));
    }

    #[test]
    fn every_take_after_the_last_tick_is_refused() {
        let rule = rule(10, Duration::from_secs(1), 10);
        assert_eq!(rule.take(BucketState::new(0, 3), LAST_TICK, 1), Err(0));
        assert!(
            rule.take(BucketState::new(0, 3), LAST_TICK - 10 * rule.interval, 10)
                .is_ok()
        );
    }

    #[test]
    fn a_take_is_not_given_back_once_the_bucket_was_full() {
        let rule = BucketRule {
            interval: 10,
            tolerance: 30,
            burst: 3,
        };
        let first = rule
            .take(BucketState::new(0, 0), 100, 1)
            .expect("the bucket is full");
        let second = rule.take(first, 105, 1).expect("two are left");
        let returned = rule
            .give_back(second, first.generation(), 1)
            .expect("it still lies under the second");
        assert_eq!(returned.debt(105), 5 + 10 - 10);

        let later = rule.take(second, 200, 2).expect("the bucket is full");
        assert_eq!(rule.give_back(later, first.generation(), 1), None);
    }

    #[test]
    fn an_instant_before_the_epoch_is_the_epoch() {
        #[expect(
            clippy::disallowed_methods,
            reason = "an Instant has no other beginning"
        )]
        let epoch = Instant::now() + Duration::from_secs(10);
        let clock = TickClock::new(epoch);
        assert_eq!(clock.ticks(epoch - Duration::from_secs(1)), 0);
        assert_eq!(
            clock.ticks(epoch + Duration::from_nanos(4_000_000_007)),
            1_000_000_001
        );
    }

    /// The textbook token bucket, with levels scaled by the interval so that they are in ticks.
    struct Reference {
        level: u64,
        refilled: u64,
    }

    impl Reference {
        fn take(&mut self, rule: BucketRule, now: u64, cost: u64) -> bool {
            self.level = (self.level + (now - self.refilled)).min(rule.tolerance);
            self.refilled = now;
            let wanted = cost * rule.interval;
            let granted = wanted <= self.level;
            self.level -= if granted { wanted } else { 0 };
            granted
        }
    }

    fn rates() -> impl Strategy<Value = (u64, u64, u64)> {
        (
            1..2_000_000u64,
            prop_oneof![Just(1u64), Just(60), Just(3_600)],
            1..500u64,
        )
    }

    proptest! {
        #[test]
        fn every_decision_is_that_of_a_token_bucket(
            (count, per, burst) in rates(),
            steps in prop::collection::vec((0..50u64, 0..8u64, 0..10u64), 1..200),
        ) {
            let rule = rule(count, Duration::from_secs(per), burst);
            let mut state = BucketState::new(0, 0);
            let mut reference = Reference {
                level: rule.tolerance,
                refilled: 0,
            };

            let mut now = 0;
            for (steps, eighths, cost) in steps {
                now += steps * rule.interval / 8 * eighths + eighths;
                let granted = rule.take(state, now, cost);
                prop_assert_eq!(granted.is_ok(), reference.take(rule, now, cost));

                state = granted.unwrap_or(state);
                prop_assert_eq!(rule.tolerance - state.debt(now), reference.level);
                prop_assert_eq!(
                    rule.remaining(state.debt(now)),
                    reference.level / rule.interval
                );
            }
        }

        /// Compares with the exact rate: rounding costs less than `rate × 4 ns`.
        #[test]
        fn a_saturated_bucket_grants_the_rate_within_the_rounding(
            (count, per, burst) in rates(),
            tokens in 1..100_000u64,
        ) {
            let rule = rule(count, Duration::from_secs(per), burst);
            let exact = per as f64 * 1e9 / count as f64 / TICK_NANOS as f64;
            let elapsed = tokens * rule.interval;
            let granted = (elapsed / rule.interval + burst) as f64;
            prop_assert!(granted <= elapsed as f64 / exact + burst as f64 + 1e-6);
            prop_assert!(
                granted >= elapsed as f64 / exact * (1.0 - 1.0 / exact) + burst as f64 - 1.0
            );
        }

        #[test]
        fn any_span_of_time_grants_at_most_the_rate_and_one_burst(
            (count, per, burst) in rates(),
            takes in prop::collection::vec((0..400_000_000u64, 1..6u64), 1..120),
        ) {
            let rule = rule(count, Duration::from_secs(per), burst);
            let (mut state, mut now, mut granted) = (BucketState::new(0, 0), 0u64, Vec::new());
            for (step, cost) in takes {
                now += step % (rule.interval * 3);
                if let Ok(next) = rule.take(state, now, cost) {
                    state = next;
                    granted.push((now, cost));
                }
            }

            for from in 0..granted.len() {
                let mut sum = 0u128;
                for to in from..granted.len() {
                    sum += u128::from(granted[to].1);
                    let nanos =
                        u128::from(granted[to].0 - granted[from].0) * u128::from(TICK_NANOS);

                    // sum <= rate × window + burst, without a division.
                    let per_nanos = u128::from(per) * 1_000_000_000;
                    prop_assert!(
                        sum * per_nanos
                            <= nanos * u128::from(count) + u128::from(burst) * per_nanos
                    );
                }
            }
        }

        #[test]
        fn the_wait_is_exact_to_a_tick(
            (count, per, burst) in rates(),
            spent in 0..500u64,
            cost in 1..500u64,
        ) {
            let rule = rule(count, Duration::from_secs(per), burst);
            let state = rule
                .take(BucketState::new(0, 0), 0, spent.min(burst))
                .expect("the bucket is full");
            match rule.wait(state.debt(0), cost) {
                None => prop_assert!(cost > burst),
                Some(0) => prop_assert!(rule.take(state, 0, cost).is_ok()),
                Some(wait) => {
                    prop_assert!(rule.take(state, wait - 1, cost).is_err());
                    prop_assert!(rule.take(state, wait, cost).is_ok());
                }
            }
        }
    }
}
