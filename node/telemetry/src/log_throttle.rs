//! Limits how often a recurring log line is written. The owner of a throttle locks it, reads the
//! clock and writes the line.

use std::time::{Duration, Instant};

/// Admits `LINES_MAX` log lines in an interval of `SECONDS`, and counts the others. An interval
/// begins with its first line.
#[derive(Clone, Default, Debug)]
pub struct LogThrottle<const SECONDS: u64, const LINES_MAX: usize = 1> {
    interval_end: Option<Instant>,
    /// The lines that were admitted in the current interval.
    admitted: usize,
    /// The lines that were suppressed since the last admitted one.
    suppressed: u64,
}

impl<const SECONDS: u64, const LINES_MAX: usize> LogThrottle<SECONDS, LINES_MAX> {
    /// Returns `None` if a line is suppressed now. Otherwise returns how many were suppressed since
    /// the last admitted one.
    pub fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.is_exhausted(now) {
            self.suppressed += 1;
            return None;
        }

        if !self.is_in_interval(now) {
            self.interval_end = Some(now + Duration::from_secs(SECONDS));
            self.admitted = 0;
        }

        self.admitted += 1;
        Some(std::mem::take(&mut self.suppressed))
    }

    /// Whether a line would be suppressed now.
    pub fn is_exhausted(&self, now: Instant) -> bool {
        self.is_in_interval(now) && self.admitted == LINES_MAX
    }

    fn is_in_interval(&self, now: Instant) -> bool {
        self.interval_end.is_some_and(|end| now < end)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    /// Offers a line at each of these seconds to a throttle with an interval of a minute.
    fn offer<const LINES_MAX: usize>(seconds: &[u64]) -> Vec<Option<u64>> {
        let mut throttle = LogThrottle::<60, LINES_MAX>::default();
        let start = Instant::now();
        seconds
            .iter()
            .map(|second| throttle.admit(start + Duration::from_secs(*second)))
            .collect()
    }

    #[test]
    fn one_line_a_minute_counts_the_others() {
        assert_eq!(
            offer::<1>(&[0, 1, 59, 60, 61, 500, 900]),
            [Some(0), None, None, Some(2), None, Some(1), Some(0)]
        );
    }

    #[test]
    fn several_lines_share_the_interval_of_the_first() {
        assert_eq!(
            offer::<2>(&[0, 50, 59, 60, 61, 119]),
            [Some(0), Some(0), None, Some(1), Some(0), None]
        );
    }

    #[test]
    fn a_time_that_was_read_before_the_last_line_is_within_its_interval() {
        assert_eq!(offer::<1>(&[100, 0, 160]), [Some(0), None, Some(1)]);
    }
}
