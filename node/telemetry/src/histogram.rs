//! Histograms of durations with fixed buckets.
//!
//! Recording a duration takes a search among 17 bucket bounds and two relaxed atomic additions,
//! without a lock. The total count is not stored: it is the sum of the buckets, and therefore
//! always agrees with them.

use crate::sums::Sums;
use std::time::Duration;

/// Upper bounds of the buckets in nanoseconds, inclusive and ascending. Another bucket counts all
/// longer durations.
pub type BucketBounds = [u64; 17];

const MS: u64 = 1_000_000;
const US: u64 = 1_000;

/// Bucket bounds from 1 ms to 10 s: the buckets that OpenTelemetry recommends for HTTP, and also 1,
/// 2 and 200 ms.
pub const REQUEST_BOUNDS: BucketBounds = [
    MS,
    2 * MS,
    5 * MS,
    10 * MS,
    25 * MS,
    50 * MS,
    75 * MS,
    100 * MS,
    200 * MS,
    250 * MS,
    500 * MS,
    750 * MS,
    1_000 * MS,
    2_500 * MS,
    5_000 * MS,
    7_500 * MS,
    10_000 * MS,
];

/// Bucket bounds from 10 µs to 100 ms, for the time that a node adds to a request. With
/// [`REQUEST_BOUNDS`] nearly all of it would be in the first bucket.
pub const OVERHEAD_BOUNDS: BucketBounds = [
    10 * US,
    20 * US,
    30 * US,
    50 * US,
    75 * US,
    100 * US,
    150 * US,
    200 * US,
    300 * US,
    500 * US,
    MS,
    2 * MS,
    5 * MS,
    10 * MS,
    25 * MS,
    50 * MS,
    100 * MS,
];

#[derive(Debug)]
pub struct Histogram {
    bounds: &'static BucketBounds,
    /// The count of each bucket, followed by the sum of all durations at [`SUM`].
    sums: Sums<{ SUM + 1 }>,
}

/// The index of the sum of all durations, which is in nanoseconds. It overflows after a total of
/// 584 years, which looks like a restart of the counter.
const SUM: usize = 18;

/// A histogram as it was at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistogramSnapshot {
    pub bounds: &'static BucketBounds,
    /// The number of durations up to the bucket bound with the same index. The last element is the
    /// total count.
    pub cumulative: [u64; 18],
    /// The sum of all durations, in nanoseconds.
    pub sum: u64,
}

impl Histogram {
    pub fn new(bounds: &'static BucketBounds) -> Self {
        Self {
            bounds,
            sums: Sums::default(),
        }
    }

    #[inline]
    pub fn record(&self, duration: Duration) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let bucket = self.bounds.partition_point(|bound| *bound < nanos);
        self.sums.add(bucket, 1);
        self.sums.add(SUM, nanos);
    }

    /// Adds all that another histogram with the same bounds has recorded.
    pub(super) fn add(&self, other: &Self) {
        for index in 0..=SUM {
            self.sums.add(index, other.sums.get(index));
        }
    }

    /// Returns an independent histogram with the same values.
    pub(super) fn detached_copy(&self) -> Self {
        let copy = Self::new(self.bounds);
        copy.add(self);
        copy
    }

    /// Returns the current values. A duration that is recorded concurrently may be in the buckets
    /// and not in the sum.
    pub fn snapshot(&self) -> HistogramSnapshot {
        let mut total = 0;
        let cumulative = std::array::from_fn(|bucket| {
            total += self.sums.get(bucket);
            total
        });
        HistogramSnapshot {
            bounds: self.bounds,
            cumulative,
            sum: self.sums.get(SUM),
        }
    }
}

impl HistogramSnapshot {
    pub fn count(&self) -> u64 {
        self.cumulative[17]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Records one duration and checks which bucket it is in.
    fn check(bounds: &'static BucketBounds, duration: Duration, bucket: usize) {
        let histogram = Histogram::new(bounds);
        histogram.record(duration);
        let snapshot = histogram.snapshot();
        let expected = std::array::from_fn(|index| u64::from(index >= bucket));
        assert_eq!(snapshot.cumulative, expected, "{duration:?}");
    }

    #[test]
    fn a_bound_belongs_to_its_own_bucket() {
        check(&REQUEST_BOUNDS, Duration::ZERO, 0);
        check(&REQUEST_BOUNDS, Duration::from_millis(1), 0);
        check(&REQUEST_BOUNDS, Duration::from_nanos(1_000_001), 1);
        check(&REQUEST_BOUNDS, Duration::from_millis(200), 8);
        check(&REQUEST_BOUNDS, Duration::from_nanos(200_000_001), 9);
        check(&REQUEST_BOUNDS, Duration::from_secs(10), 16);
        check(&REQUEST_BOUNDS, Duration::from_secs(11), 17);
        check(&REQUEST_BOUNDS, Duration::MAX, 17);
        check(&OVERHEAD_BOUNDS, Duration::from_micros(40), 3);
    }

    #[test]
    fn bounds_are_ascending() {
        assert!(
            REQUEST_BOUNDS.is_sorted_by(|a, b| a < b) && OVERHEAD_BOUNDS.is_sorted_by(|a, b| a < b)
        );
    }

    proptest! {
        #[test]
        fn every_record_is_in_its_bucket(
            nanos in prop::collection::vec(0u64..20_000_000_000, 0..200),
        ) {
            let histogram = Histogram::new(&REQUEST_BOUNDS);
            for nanos in &nanos {
                histogram.record(Duration::from_nanos(*nanos));
            }

            let snapshot = histogram.snapshot();
            prop_assert_eq!(snapshot.count(), nanos.len() as u64);
            prop_assert_eq!(snapshot.sum, nanos.iter().sum::<u64>());

            for (index, bound) in REQUEST_BOUNDS.iter().enumerate() {
                prop_assert_eq!(
                    snapshot.cumulative[index],
                    nanos.iter().filter(|n| *n <= bound).count() as u64
                );
            }
        }
    }
}
