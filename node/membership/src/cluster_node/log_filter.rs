//! Limits repeated log lines about the cluster. Any program that can reach the port for peers can
//! cause errors as often as it connects, and must not fill the log.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};
use telemetry::log_throttle::LogThrottle;

/// The minimum time before an identical log line about the same subject is written again.
const INTERVAL: Duration = Duration::from_secs(60);

/// The limit on log lines in one interval. A node logs fewer, even if everything fails.
const LINES_MAX: usize = 100;

#[derive(Default)]
pub(super) struct LogFilter {
    /// The last log line about each subject, and when it was logged. Bounded by `LINES_MAX` for
    /// each interval.
    lines: BTreeMap<String, (String, Instant)>,
    throttle: LogThrottle<{ INTERVAL.as_secs() }, LINES_MAX>,
}

impl LogFilter {
    /// Returns `None` if the log line is to be suppressed. Otherwise returns how many lines were
    /// dropped since the last one because there were too many.
    pub(super) fn admit(&mut self, about: &str, line: &str, now: Instant) -> Option<u64> {
        if self.lines.get(about).is_some_and(|(before, at)| {
            before == line && now.saturating_duration_since(*at) < INTERVAL
        }) {
            return None;
        }

        let suppressed = self.throttle.admit(now)?;

        self.lines
            .retain(|_, (_, at)| now.saturating_duration_since(*at) < INTERVAL);
        self.lines
            .insert(about.to_string(), (line.to_string(), now));

        Some(suppressed)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn the_same_line_is_logged_once_a_minute() {
        let (mut filter, start) = (LogFilter::default(), Instant::now());
        let table = [
            (0, "a", "lost", Some(0)),
            (1, "a", "lost", None),
            (2, "b", "lost", Some(0)),
            (3, "a", "found", Some(0)),
            (4, "a", "lost", Some(0)),
            (62, "b", "lost", Some(0)),
            (63, "a", "lost", None),
            (64, "a", "lost", Some(0)),
        ];
        for (second, about, line, expected) in table {
            assert_eq!(
                filter.admit(about, line, start + Duration::from_secs(second)),
                expected,
                "{about} {line} at {second}"
            );
        }
    }

    #[test]
    fn at_most_a_hundred_lines_are_logged_in_a_minute() {
        let (mut filter, start) = (LogFilter::default(), Instant::now());
        let lines = (0..10_000).filter(|n| {
            filter
                .admit(
                    &format!("peer {n}"),
                    "no",
                    start + Duration::from_millis(*n),
                )
                .is_some()
        });

        assert_eq!(lines.count(), LINES_MAX);
        assert_eq!(filter.lines.len(), LINES_MAX);
        assert_eq!(filter.admit("disk", "full", start + INTERVAL), Some(9_900));
        assert_eq!(filter.admit("disk", "gone", start + INTERVAL), Some(0));
        assert!(
            filter.lines.len() <= LINES_MAX + 1,
            "{}",
            filter.lines.len()
        );
    }
}
