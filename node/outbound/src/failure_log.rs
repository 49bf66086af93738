//! Decides which failures of an endpoint, an authorisation service or an OTLP collector are logged.
//!
//! An outage is logged when it begins or changes its kind, at most once a minute for each kind, and
//! when it ends.

use std::time::{Duration, Instant};
use telemetry::log_throttle::LogThrottle;

/// The minimum time between two log lines about the same kind of failure of one server.
const QUIET: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureKind {
    /// The server is unreachable, or asks for the request to be retried later.
    Unavailable,
    /// The server has refused the request permanently, so a retry would not help.
    Refuses,
}

#[derive(Debug, Default)]
pub struct FailureLog {
    /// The failure that was last reported to operators. `None` after a recovery was reported.
    reported: Option<FailureKind>,
    /// Indexed by `FailureKind`.
    throttles: [LogThrottle<{ QUIET.as_secs() }>; 2],
}

impl FailureLog {
    /// Records a failed request to a server, and returns whether to log it. It is logged only if
    /// its kind differs from that of the outage being reported, and at most once per `QUIET` for
    /// each kind.
    pub fn failed(&mut self, kind: FailureKind, now: Instant) -> bool {
        let is_due =
            self.reported != Some(kind) && self.throttles[kind as usize].admit(now).is_some();
        if is_due {
            self.reported = Some(kind);
        }
        is_due
    }

    /// Records a success, and returns whether to report the recovery.
    pub fn succeeded(&mut self) -> bool {
        self.reported.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::{FailureKind::*, *};
    use cluster::World as _;

    #[test]
    fn an_outage_is_one_line_and_its_end_another() {
        let (mut log, now) = (FailureLog::default(), real_world::RealWorld::new().now());
        assert!(log.failed(Unavailable, now) && !log.failed(Unavailable, now + QUIET * 10));
        assert!(log.succeeded() && !log.succeeded());
        assert!(
            !log.failed(Unavailable, now + QUIET / 2) && !log.succeeded(),
            "a collector that fails now and then does not fill the log"
        );
        assert!(log.failed(Unavailable, now + QUIET));
    }

    #[test]
    fn a_collector_that_refuses_items_is_still_reported_when_it_goes_away() {
        let (mut log, now) = (FailureLog::default(), real_world::RealWorld::new().now());
        assert_eq!(
            [Refuses, Unavailable, Refuses, Unavailable].map(|kind| log.failed(kind, now)),
            [true, true, false, false]
        );
    }
}
