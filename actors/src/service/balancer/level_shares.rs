//! The traffic shares of all failover levels in one 64-bit word. Each level has one byte, with its
//! share in percent and whether it is in panic mode, in which health is ignored.

use std::fmt;

/// The most failover levels of a balancer, one per byte of a 64-bit word. Enough for three
/// localities in two priorities, and two more.
pub const LEVELS_MAX: usize = 8;

const PANIC: u64 = 0x80;

/// The share of traffic that each failover level gets, small enough to be read atomically. A
/// balancer ignores levels that it does not have.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct LevelShares(pub(super) u64);

impl LevelShares {
    /// Packs each failover level's percentage of the traffic, and whether health is ignored in it.
    /// The percentages have to add up to 100.
    pub(super) fn new(levels: impl Iterator<Item = (u8, bool)>) -> Self {
        let byte =
            |(percent, panics): (u8, bool)| u64::from(percent) | if panics { PANIC } else { 0 };
        Self(
            levels
                .take(LEVELS_MAX)
                .enumerate()
                .fold(0, |word, (at, level)| word | byte(level) << (8 * at)),
        )
    }

    /// Returns the percentage of requests for which this failover level is tried first.
    pub fn percent(self, level: usize) -> u8 {
        (self.byte(level) & !PANIC) as u8
    }

    /// Whether health is ignored in the level, because too little of it is healthy and no other
    /// level can help.
    pub fn is_panicking(self, level: usize) -> bool {
        self.byte(level) & PANIC != 0
    }

    pub fn any_panicking(self) -> bool {
        (0..LEVELS_MAX).any(|level| self.is_panicking(level))
    }

    /// Returns the failover level that the uniformly distributed random number `drawn` selects by
    /// traffic share; `LEVELS_MAX` if the shares do not add up.
    pub(super) fn level(self, drawn: u64) -> usize {
        let mut point = ((u128::from(drawn) * 100) >> 64) as u64;
        for level in 0..LEVELS_MAX {
            let percent = u64::from(self.percent(level));
            if point < percent {
                return level;
            }
            point -= percent;
        }

        LEVELS_MAX
    }

    fn byte(self, level: usize) -> u64 {
        if level < LEVELS_MAX {
            self.0 >> (8 * level) & 0xff
        } else {
            0
        }
    }
}

/// Prints each failover level's percentage of the traffic, such as `70 30`, with `!` after a level
/// in panic mode, where health is ignored.
impl fmt::Debug for LevelShares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = (0..LEVELS_MAX)
            .rev()
            .find(|level| self.byte(*level) != 0)
            .unwrap_or(0);

        for level in 0..=last {
            let space = if level > 0 { " " } else { "" };
            write!(
                f,
                "{space}{}{}",
                self.percent(level),
                if self.is_panicking(level) { "!" } else { "" }
            )?;
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_returns_what_was_stored() {
        let shares = LevelShares::new([(70, false), (0, true), (30, true)].into_iter());
        assert_eq!(format!("{shares:?}"), "70 0! 30!");
        assert_eq!(
            (shares.percent(2), shares.percent(3), shares.percent(64)),
            (30, 0, 0)
        );
        assert!(
            shares.any_panicking() && !LevelShares::new([(100, false)].into_iter()).any_panicking()
        );
    }

    #[test]
    fn a_random_number_selects_levels_by_their_shares() {
        let shares = LevelShares::new([(70, false), (0, false), (30, false)].into_iter());
        let step = u64::MAX / 100 + 1;
        let counts = (0..100).fold([0; LEVELS_MAX], |mut counts, at| {
            counts[shares.level(at * step)] += 1;
            counts
        });
        assert_eq!(counts[..3], [70, 0, 30]);
        assert_eq!(LevelShares::default().level(u64::MAX), LEVELS_MAX);
    }
}
