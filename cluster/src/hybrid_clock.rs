//! A hybrid logical clock (Kulkarni et al., "Logical Physical Clocks", 2014), which orders changes
//! even if the clocks of nodes are wrong.
//!
//! A stamp is the wall clock time, or the stamp of the replaced change plus one if that is later. A
//! change is therefore always later than the one that it replaces. Wall clocks decide only between
//! changes made without knowledge of each other.

use config::unix_time;
use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// A timestamp of the hybrid logical clock: milliseconds since 1970 in the upper 48 bits, and a
/// counter below.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Hlc(u64);

/// How far ahead of the wall clock the timestamp of a change may be. A wrong time zone explains
/// hours. A timestamp much further in the future could not be replaced by a change with a correct
/// clock.
const AHEAD_MAX: Duration = Duration::from_secs(24 * 60 * 60);

const COUNTER: u32 = 16;

impl Hlc {
    /// Returns the hybrid clock timestamp of a change made at `wall` which replaces the change with
    /// the timestamp `before`, if there is one.
    pub fn after(before: Option<Self>, wall: SystemTime) -> Self {
        let now = Self::at(wall);
        before.map_or(now, |before| now.max(Self(before.0.saturating_add(1))))
    }

    pub fn at(wall: SystemTime) -> Self {
        let millis = unix_time(wall).as_millis();
        Self(
            u64::try_from(millis)
                .unwrap_or(u64::MAX)
                .min(u64::MAX >> COUNTER)
                << COUNTER,
        )
    }

    pub fn wall_time(self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0 >> COUNTER)
    }

    /// Whether this timestamp is more than a day in the future.
    pub fn is_ahead(self, wall: SystemTime) -> bool {
        self > Self::at(wall + AHEAD_MAX)
    }

    pub fn to_bits(self) -> u64 {
        self.0
    }

    pub fn from_bits(bits: u64) -> Self {
        Self(bits)
    }
}

impl fmt::Debug for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.0 >> COUNTER, self.0 & ((1 << COUNTER) - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wall(millis: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(millis)
    }

    #[test]
    fn a_change_is_later_than_the_one_it_replaces() {
        let first = Hlc::after(None, wall(5_000));
        assert_eq!(format!("{first:?}"), "5000+0");

        for (clock, expected) in [(6_000, "6000+0"), (5_000, "5000+1"), (1, "5000+1")] {
            let next = Hlc::after(Some(first), wall(clock));
            assert!(next > first);
            assert_eq!(format!("{next:?}"), expected, "with a clock at {clock}");
        }
    }

    #[test]
    fn only_stamps_more_than_a_day_in_the_future_are_ahead() {
        let day = 24 * 60 * 60 * 1_000;
        for (stamp, ahead) in [
            (0, false),
            (day, false),
            (day + 1, true),
            (u64::MAX >> COUNTER, true),
        ] {
            assert_eq!(Hlc::at(wall(stamp)).is_ahead(wall(0)), ahead, "{stamp}");
        }
    }
}
