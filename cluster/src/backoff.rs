//! How long to wait before a retry. Every delay that doubles is computed here.
//!
//! [`backoff`] is for code that counts its attempts, and [`Backoff`] is for retry loops that do
//! not.

use std::time::Duration;

/// The time before retry number `attempt`, which counts from 1: random between `min` and
/// `min × 2^attempt`, at most `max`. So callers that failed together do not retry together.
pub fn backoff(attempt: u32, random_bits: u64, min: Duration, max: Duration) -> Duration {
    let max = max.max(min);
    let ceiling = doubled(min, attempt, max);

    // An `f64` holds 53 bits.
    min + (ceiling - min).mul_f64((random_bits >> 11) as f64 / (1u64 << 53) as f64)
}

/// `first × 2^times`, at most `max`.
pub fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    first
        .saturating_mul(1u32.checked_shl(times).unwrap_or(u32::MAX))
        .min(max)
}

/// A delay that doubles each time it is used, from `first` up to `max`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    doublings: u32,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self {
            first,
            max,
            doublings: 0,
        }
    }

    pub fn next_delay(&mut self) -> Duration {
        let delay = doubled(self.first, self.doublings, self.max);
        self.doublings = self.doublings.saturating_add(1);
        delay
    }

    /// Returns between half of the delay and all of it, so that nodes that failed together do not
    /// all return at once.
    pub fn next_delay_with_jitter(&mut self, random_bits: u64) -> Duration {
        let half = self.next_delay() / 2;
        half + Duration::from_nanos(random_bits % (half.as_nanos() as u64 + 1))
    }

    /// Begins again with the first delay.
    pub fn reset(&mut self) {
        self.doublings = 0;
    }

    /// Skips the remaining doublings, so that the following delays are the maximum.
    pub fn skip_to_max(&mut self) {
        self.doublings = u32::MAX;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(attempt: u32, random_bits: u64, expected: u64) {
        let (min, max) = (Duration::from_millis(25), Duration::from_millis(250));
        assert_eq!(
            backoff(attempt, random_bits, min, max).as_millis() as u64,
            expected,
            "attempt {attempt}, chance {random_bits:x}"
        );
    }

    #[test]
    fn the_range_doubles_up_to_its_maximum() {
        const HALF: u64 = 1 << 63;

        check(0, u64::MAX, 25);
        check(1, 0, 25);
        check(1, HALF, 37);
        check(1, u64::MAX, 50);
        check(2, u64::MAX, 100);
        check(3, u64::MAX, 200);
        check(4, HALF, 137);
        check(4, u64::MAX, 250);
        check(u32::MAX, u64::MAX, 250);
    }

    const DELAYS: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

    #[test]
    fn a_delay_doubles_up_to_its_maximum_until_it_is_reset() {
        let mut delays = DELAYS;
        let millis: Vec<u128> = (0..9).map(|_| delays.next_delay().as_millis()).collect();
        assert_eq!(
            millis,
            [100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]
        );

        delays.reset();
        assert_eq!(delays.next_delay().as_millis(), 100);

        delays.skip_to_max();
        assert_eq!(
            [
                delays.next_delay().as_millis(),
                delays.next_delay().as_millis()
            ],
            [10_000; 2]
        );
    }

    proptest! {
        #[test]
        fn jitter_leaves_between_half_of_the_delay_and_all_of_it(
            chances in prop::collection::vec(any::<u64>(), 1..20),
        ) {
            let (mut plain, mut random) = (DELAYS, DELAYS);
            for random_bits in chances {
                let (due, wait) = (plain.next_delay(), random.next_delay_with_jitter(random_bits));
                prop_assert!(
                    due / 2 <= wait && wait <= due,
                    "{wait:?} where {due:?} is due"
                );
            }
        }

        #[test]
        fn the_wait_stays_between_its_bounds(
            attempt: u32,
            random_bits: u64,
            min in 0..10_000u64,
            max in 0..10_000u64,
        ) {
            let (min, max) = (Duration::from_millis(min), Duration::from_millis(max));
            let wait = backoff(attempt, random_bits, min, max);
            prop_assert!(wait >= min && wait <= max.max(min));
        }
    }
}
