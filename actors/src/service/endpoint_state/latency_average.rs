//! The moving average of an endpoint's latency, packed into one 64-bit word.

use std::time::Duration;

/// The time constant of an endpoint's average latency: in this time the weight of earlier samples
/// falls to 1/e.
const DECAY: Duration = Duration::from_secs(10);

/// How many milliseconds a request's timestamp may lie before that of the latency average's last
/// sample. A larger difference means that the timestamp has wrapped around.
const LAG_MAX: u32 = 60_000;

/// An endpoint's moving average latency in nanoseconds, and the time of its last sample in
/// milliseconds, packed into one word. The time counts from a fixed instant and wraps around after
/// 49 days; an old average may then be used once more.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct LatencyAverage {
    pub(super) nanos: f32,
    stamp: u32,
}

impl LatencyAverage {
    pub(super) fn unpack(word: u64) -> Self {
        Self {
            nanos: f32::from_bits((word >> 32) as u32),
            stamp: word as u32,
        }
    }

    pub(super) fn pack(self) -> u64 {
        u64::from(self.nanos.to_bits()) << 32 | u64::from(self.stamp)
    }

    /// Creates a latency average from a single sample of `nanos` nanoseconds, taken at the
    /// millisecond timestamp `stamp`.
    pub(super) fn new(nanos: f32, stamp: u32) -> Self {
        Self { nanos, stamp }
    }

    /// Returns the milliseconds from the last latency sample to the timestamp `stamp`; `None`
    /// unless `stamp` is later than that sample.
    fn passed(self, stamp: u32) -> Option<u32> {
        let passed = stamp.wrapping_sub(self.stamp);
        (1..=u32::MAX - LAG_MAX).contains(&passed).then_some(passed)
    }

    /// Returns the decayed weight of the earlier latency samples at the timestamp `stamp`: 1 if
    /// `stamp` is older than the last sample.
    fn weight(self, stamp: u32) -> f32 {
        self.passed(stamp).map_or(1.0, |passed| {
            (-(passed as f32) / DECAY.as_millis() as f32).exp()
        })
    }

    pub(super) fn at(self, stamp: u32) -> f32 {
        self.nanos * self.weight(stamp)
    }

    pub(super) fn observe(self, sample: f32, stamp: u32) -> Self {
        let weight = self.weight(stamp);
        let nanos = if sample > self.nanos {
            sample
        } else {
            self.nanos * weight + sample * (1.0 - weight)
        };

        let stamp = if self.passed(stamp).is_some() {
            stamp
        } else {
            self.stamp
        };

        Self { nanos, stamp }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_weeks_without_requests_earlier_samples_are_forgotten() {
        const DAY: u32 = 86_400_000;

        for quiet in [1, 24, 25, 30, 49].map(|days| days * DAY) {
            let slow = LatencyAverage::new(5e9, 7).observe(2e7, quiet + 7);
            assert_eq!(slow.nanos, 2e7, "after {quiet} ms");
            assert_eq!(slow.stamp, quiet + 7);
        }
    }

    #[test]
    fn a_request_with_an_older_time_does_not_set_the_time_back() {
        let average = LatencyAverage::new(5e9, 10_000).observe(1e9, 9_000);
        assert_eq!((average.nanos, average.stamp), (5e9, 10_000));
    }
}
