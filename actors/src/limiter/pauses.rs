//! Notices when the limiter's actors have not run for a while, as in a stalled process.
//!
//! Messages carry no time. Those that have waited during a pause would pass for new ones, and their
//! old usage and levels would empty buckets that have refilled since.

use super::Limiter;
use cluster::lock;
use std::time::{Duration, Instant};

/// The shards' actors take turns to sweep every 50 ms, so a longer gap is a pause.
const PAUSE_MIN: Duration = Duration::from_millis(80);

/// The messages that have waited during a pause are worked off within this time.
const BACKLOG_LASTS: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct PauseWatch {
    last_run: Option<Instant>,
    /// The length of the longest recent pause, and when it ended.
    pause: Option<(Duration, Instant)>,
}

impl PauseWatch {
    fn observe(&mut self, now: Instant) -> Duration {
        let last_run = self.last_run.unwrap_or(now);
        self.last_run = Some(now.max(last_run));
        self.pause = self.pause.filter(|(_, ended)| now < *ended + BACKLOG_LASTS);

        // Pauses do not add up, or a throttled process would never believe a message again.
        let gap = now.saturating_duration_since(last_run);
        if gap >= PAUSE_MIN && self.pause.is_none_or(|(length, _)| gap > length) {
            self.pause = Some((gap, now));
        }

        self.pause.map_or(Duration::ZERO, |(length, _)| length)
    }
}

impl Limiter {
    /// Notes that an actor of the limiter runs at `now`. Returns how long the messages that it gets
    /// may have waited because of a pause.
    pub fn recent_pause(&self, now: Instant) -> Duration {
        lock(&self.pauses).observe(now)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    /// Runs an actor at each of these milliseconds, and returns the pauses in milliseconds.
    fn pauses(runs: &[u64]) -> Vec<u128> {
        let start = Instant::now();
        let mut watch = PauseWatch::default();
        runs.iter()
            .map(|millis| {
                watch
                    .observe(start + Duration::from_millis(*millis))
                    .as_millis()
            })
            .collect()
    }

    #[test]
    fn regular_sweeps_are_no_pause() {
        assert_eq!(pauses(&[9_000, 9_050, 9_110, 9_150]), [0; 4]);
    }

    #[test]
    fn a_pause_counts_until_its_backlog_is_worked_off() {
        let runs = [0, 2_000, 2_060, 2_120, 2_180, 2_240, 2_300];
        assert_eq!(pauses(&runs), [0, 2_000, 2_000, 2_000, 2_000, 2_000, 0]);
    }

    #[test]
    fn the_pauses_of_a_throttled_process_do_not_add_up() {
        assert_eq!(
            pauses(&[0, 100, 200, 300, 400, 500]),
            [0, 100, 100, 100, 100, 100]
        );
    }
}
