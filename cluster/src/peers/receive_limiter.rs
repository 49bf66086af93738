//! Limits the frames and bytes per second that are read from one peer, with a burst of one second.
//!
//! Frames above the rate are not dropped but read later. The connection's buffers fill up, and the
//! peer sends less, because newer state replaces older state in its send queue. A peer that sends
//! too fast therefore slows down only itself.

use std::time::{Duration, Instant};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReceiveRates {
    /// How many frames, and how many bytes, are read from one peer per second.
    pub frames: u32,
    pub bytes: u32,
}

#[derive(Clone, Debug)]
pub(super) struct ReceiveLimiter {
    frames: RateBucket,
    bytes: RateBucket,
}

impl ReceiveLimiter {
    pub(super) fn new(rates: ReceiveRates, now: Instant) -> Self {
        Self {
            frames: RateBucket::new(rates.frames, now),
            bytes: RateBucket::new(rates.bytes, now),
        }
    }

    /// Notes a received frame. Returns how long to wait before reading the next one.
    pub(super) fn take(&mut self, bytes: usize, now: Instant) -> Duration {
        self.frames
            .take(1, now)
            .max(self.bytes.take(bytes as u64, now))
    }
}

/// A rate limiter that stores the time until which its rate is used up. That time may be ahead of
/// the clock by [`BURST`] before anything has to wait.
#[derive(Clone, Debug)]
struct RateBucket {
    each: Duration,
    paid_until: Instant,
}

/// The burst that a peer may send at once: as many frames and bytes as the receive limits allow in
/// this time.
const BURST: Duration = Duration::from_secs(1);

impl RateBucket {
    fn new(rate: u32, now: Instant) -> Self {
        Self {
            each: BURST / rate.max(1),
            paid_until: now,
        }
    }

    fn take(&mut self, n: u64, now: Instant) -> Duration {
        let price = Duration::from_nanos((self.each.as_nanos() as u64).saturating_mul(n));
        self.paid_until = self.paid_until.max(now) + price;
        self.paid_until.saturating_duration_since(now + BURST)
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "a test makes up its clock, which has to begin somewhere"
)]
mod tests {
    use super::*;
    use proptest::{prelude::any, prop_assert, proptest};

    const RATES: ReceiveRates = ReceiveRates {
        frames: 10,
        bytes: 1000,
    };

    #[test]
    fn a_burst_is_free_and_what_follows_waits() {
        let start = Instant::now();
        for (frames, bytes, last_wait) in [
            (10, 1, 0),
            (11, 1, 100),
            (13, 1, 300),
            (2, 500, 0),
            (2, 1000, 1000),
            (1, 1000, 0),
        ] {
            let mut bound = ReceiveLimiter::new(RATES, start);
            let waits: Vec<Duration> = (0..frames).map(|_| bound.take(bytes, start)).collect();
            assert_eq!(
                waits.last(),
                Some(&Duration::from_millis(last_wait)),
                "{frames} frames of {bytes} bytes"
            );
        }
    }

    proptest! {
        #[test]
        fn with_the_returned_delays_the_rate_is_never_exceeded(
            sizes in proptest::collection::vec(0..2000_usize, 1..200),
            pause in any::<bool>(),
        ) {
            let start = Instant::now();
            let (mut now, mut bytes) = (start, 0);
            let mut bound = ReceiveLimiter::new(RATES, now);
            for (frames, size) in sizes.into_iter().enumerate() {
                let elapsed = now.duration_since(start).as_secs_f64();
                prop_assert!(
                    frames as f64 <= 10.0 * (elapsed + 1.0) + 1e-3,
                    "{frames} frames in {elapsed} s"
                );
                prop_assert!(
                    bytes as f64 <= 1000.0 * (elapsed + 1.0) + 1e-3,
                    "{bytes} bytes in {elapsed} s"
                );

                now += bound.take(size, now)
                    + if pause {
                        Duration::from_millis(7)
                    } else {
                        Duration::ZERO
                    };

                bytes += size;
            }
        }
    }
}
