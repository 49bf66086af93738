//! Random numbers that a seed determines.
//!
//! Each part of a simulation has its own [`SeededRng`], named after the part. If one part draws
//! more numbers than before, the numbers of the other parts stay the same.

use crate::trace::content_hash;
use std::{ops::RangeInclusive, time::Duration};

/// SplitMix64: one addition and one mix for each number. All seeds are equally good.
#[derive(Clone, Debug)]
pub(crate) struct SeededRng(u64);

impl SeededRng {
    pub(crate) fn named(seed: u64, name: &str) -> Self {
        Self(content_hash(
            &[&seed.to_le_bytes(), name.as_bytes()].concat(),
        ))
    }

    /// Continues from the `position` of another generator.
    pub(crate) fn resume(position: u64) -> Self {
        Self(position)
    }

    pub(crate) fn position(&self) -> u64 {
        self.0
    }

    pub(crate) fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random number in `range`. The bias towards small numbers is below 2^-40 for every
    /// range that is used here.
    pub(crate) fn between(&mut self, range: RangeInclusive<u64>) -> u64 {
        range.start() + self.draw() % (range.end() - range.start() + 1)
    }

    pub(crate) fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.between(range))
    }

    /// An index below `n`.
    pub(crate) fn below(&mut self, n: usize) -> usize {
        (self.draw() % n as u64) as usize
    }

    pub(crate) fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len())]
    }

    /// A number from 0 to 1, without 1.
    pub(crate) fn fraction(&mut self) -> f64 {
        (self.draw() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// The time until the next event of a Poisson process with one event per unit of time on
    /// average.
    pub(crate) fn pause(&mut self) -> f64 {
        -(1.0 - self.fraction()).ln()
    }

    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.draw().is_multiple_of(n)
    }
}
