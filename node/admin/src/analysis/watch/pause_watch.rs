//! Detects that this node was paused for a while. Its peers cannot distinguish that from a network
//! partition.
//!
//! A stopped process or a paused machine makes a timer late. The monotonic clock of a suspended
//! machine stands still, so only the wall clock shows the gap. Setting the wall clock looks the
//! same.

use std::time::{Duration, Instant, SystemTime};

/// The time between two checks for pauses of the node's process. A pause may have been up to this
/// much longer than reported.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);

/// The shortest pause of the node's process that is reported. A busy machine has shorter ones, and
/// they make no member count as gone.
const PAUSE_MIN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pause {
    NotRun(Duration),
    /// The wall clock has advanced this much more than the monotonic one.
    ClockJumped(Duration),
}

pub(super) struct PauseWatch {
    checked: (Instant, SystemTime),
}

impl PauseWatch {
    pub(super) fn new(now: Instant, wall: SystemTime) -> Self {
        Self {
            checked: (now, wall),
        }
    }

    /// Returns the pauses and clock jumps since the last call, which should be [`INTERVAL`] ago.
    pub(super) fn update(
        &mut self,
        now: Instant,
        wall: SystemTime,
    ) -> impl Iterator<Item = Pause> + use<> {
        let (before, wall_before) = std::mem::replace(&mut self.checked, (now, wall));
        let passed = now.saturating_duration_since(before);
        let late = passed.saturating_sub(INTERVAL);
        let jump = wall
            .duration_since(wall_before)
            .unwrap_or_default()
            .saturating_sub(passed);

        [
            (late >= PAUSE_MIN).then_some(Pause::NotRun(late)),
            (jump >= PAUSE_MIN).then_some(Pause::ClockJumped(jump)),
        ]
        .into_iter()
        .flatten()
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn a_gap_on_either_clock_is_reported_once() {
        let (start, millis) = (Instant::now(), Duration::from_millis);
        let mut watch = PauseWatch::new(start, SystemTime::UNIX_EPOCH);
        for (monotonic, wall, expected) in [
            (250, 250, None),
            (2_000, 2_000, None),
            (14_250, 14_250, Some(Pause::NotRun(millis(12_000)))),
            (14_500, 14_500, None),
            (14_750, 74_750, Some(Pause::ClockJumped(millis(60_000)))),
            (15_000, 75_000, None),
            (15_250, 1_000, None),
        ] {
            let pauses: Vec<Pause> = watch
                .update(
                    start + millis(monotonic),
                    SystemTime::UNIX_EPOCH + millis(wall),
                )
                .collect();
            assert_eq!(pauses, Vec::from_iter(expected), "after {monotonic} ms");
        }
    }
}
