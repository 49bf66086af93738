//! Records the reasons for a listener's recent TLS handshake failures, and decides which failures
//! are logged.
//!
//! Any caller can make a handshake fail, so both the memory and the number of log lines are
//! bounded.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    time::{Duration, Instant, SystemTime},
};
use telemetry::log_throttle::LogThrottle;

/// How many failed handshakes are kept, and how many different reasons are logged within
/// `LOG_INTERVAL`.
const FAILURES_MAX: usize = 8;

/// The minimum time between two log lines about TLS handshakes that failed for the same reason.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct FailedHandshake {
    pub at: SystemTime,
    pub caller: SocketAddr,
    pub reason: String,
}

#[derive(Default)]
pub struct FailedHandshakes {
    /// The most recent failed handshakes, the oldest first.
    recent: VecDeque<FailedHandshake>,
    /// The reasons of failed TLS handshakes that were logged last. A slot is free for any reason
    /// once its interval is over.
    logged: [(String, LogThrottle<{ LOG_INTERVAL.as_secs() }>); FAILURES_MAX],
}

impl FailedHandshakes {
    /// Stores a failed TLS handshake in the listener's list of recent ones. If the list is full,
    /// the oldest is dropped.
    pub fn keep(&mut self, failure: FailedHandshake) {
        if self.recent.len() == FAILURES_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(failure);
    }

    /// Returns whether a failure with this reason is logged now.
    pub fn may_log(&mut self, reason: &str, now: Instant) -> bool {
        if self
            .logged
            .iter()
            .any(|(logged, throttle)| logged == reason && throttle.is_exhausted(now))
        {
            return false;
        }

        for (logged, throttle) in &mut self.logged {
            if throttle.admit(now).is_some() {
                reason.clone_into(logged);
                return true;
            }
        }

        false
    }

    pub fn recent(&self) -> impl Iterator<Item = &FailedHandshake> {
        self.recent.iter()
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_logged_once_a_minute() {
        let mut failures = FailedHandshakes::default();
        let start = Instant::now();
        for (reason, second, expected) in [
            ("a", 0, true),
            ("a", 1, false),
            ("b", 2, true),
            ("a", 59, false),
            ("a", 60, true),
        ] {
            assert_eq!(
                failures.may_log(reason, start + Duration::from_secs(second)),
                expected,
                "{reason} at {second} s"
            );
        }
    }

    #[test]
    fn a_flood_of_different_failures_fills_neither_memory_nor_log() {
        let mut failures = FailedHandshakes::default();
        let now = Instant::now();
        let mut lines = 0;
        for number in 0..1_000 {
            let reason = number.to_string();
            lines += usize::from(failures.may_log(&reason, now));
            failures.keep(FailedHandshake {
                at: SystemTime::UNIX_EPOCH,
                caller: ([127, 0, 0, 1], 1).into(),
                reason,
            });
        }

        assert_eq!(lines, FAILURES_MAX);
        assert_eq!(failures.recent().count(), FAILURES_MAX);
        assert_eq!(
            failures.recent().last().map(|failure| &*failure.reason),
            Some("999")
        );
    }
}
