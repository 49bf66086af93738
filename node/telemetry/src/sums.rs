//! Counters that requests can increment without contention between CPU cores.
//!
//! All threads share one set of counters until two threads write at the same moment. From then on,
//! each thread has its own set, and a reader adds them up. So only busy metric series take a cache
//! line for each worker.

use cluster::per_worker::PerWorker;
use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// `N` sums that many threads add to. They wrap around, so one thread may subtract what another has
/// added.
#[derive(Debug, Default)]
pub(super) struct Sums<const N: usize> {
    common: Row<N>,
    by_worker: OnceLock<Box<PerWorker<Row<N>>>>,
}

#[derive(Debug)]
struct Row<const N: usize>([AtomicU64; N]);

impl<const N: usize> Default for Row<N> {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; N])
    }
}

impl<const N: usize> Sums<N> {
    #[inline(always)]
    pub(super) fn add(&self, index: usize, count: u64) {
        let common = &self.common.0[index];
        let before = common.load(Relaxed);
        if self.by_worker.get().is_some()
            || common
                .compare_exchange(before, before.wrapping_add(count), Relaxed, Relaxed)
                .is_err()
        {
            self.add_to_own(index, count);
        }
    }

    #[inline(never)]
    fn add_to_own(&self, index: usize, count: u64) {
        self.by_worker.get_or_init(Box::default).own().0[index].fetch_add(count, Relaxed);
    }

    pub(super) fn get(&self, index: usize) -> u64 {
        self.common.0[index]
            .load(Relaxed)
            .wrapping_add(self.sum_over_workers(index))
    }

    pub(super) fn set(&self, index: usize, total: u64) {
        self.common.0[index].store(total.wrapping_sub(self.sum_over_workers(index)), Relaxed);
    }

    /// Raises a sum to at least `total`. Only for a sum from which nothing is subtracted.
    pub(super) fn raise_to(&self, index: usize, total: u64) {
        self.common.0[index].fetch_max(total.saturating_sub(self.sum_over_workers(index)), Relaxed);
    }

    fn sum_over_workers(&self, index: usize) -> u64 {
        self.by_worker.get().map_or(0, |rows| {
            rows.all()
                .map(|row| row.0[index].load(Relaxed))
                .fold(0, u64::wrapping_add)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_count_is_lost_among_more_threads_than_there_are_slots() {
        let sums = Sums::<2>::default();
        std::thread::scope(|scope| {
            for _ in 0..20 {
                scope.spawn(|| {
                    for number in 0..20_000 {
                        sums.add(number % 2, 3);
                    }
                });
            }
        });

        assert_eq!([sums.get(0), sums.get(1)], [600_000; 2]);
    }

    #[test]
    fn workers_get_their_own_numbers_only_after_a_collision_and_totals_include_them() {
        let sums = Sums::<1>::default();
        sums.add(0, 5);
        assert!(sums.by_worker.get().is_none());

        sums.add_to_own(0, 2);
        sums.add(0, 1);
        assert_eq!((sums.common.0[0].load(Relaxed), sums.get(0)), (5, 8));

        for (total, expected) in [(6, 8), (10, 10)] {
            sums.raise_to(0, total);
            assert_eq!(sums.get(0), expected);
        }

        sums.set(0, 1);
        sums.add(0, 1_u64.wrapping_neg());
        assert_eq!(sums.get(0), 0);
    }
}
