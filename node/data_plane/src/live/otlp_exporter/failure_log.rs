//! Decides what the log and the events say about a collector: when trouble begins or becomes another, at most once in [`QUIET`], and when it ends.

use std::time::{Duration, Instant};

/// The minimum time between two reports of the same kind of failure of an OTLP collector.
const QUIET: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CollectorTrouble {
    /// The collector is unreachable, or asks for the items at a later time.
    Away,
    /// The collector answers that it will never take some items.
    Refuses,
}

#[derive(Debug, Default)]
pub(super) struct FailureLog {
    /// The trouble that was last reported to operators. `None` after a recovery was reported.
    reported: Option<CollectorTrouble>,
    /// When each kind of trouble was last reported.
    reported_at: [Option<Instant>; 2],
}

impl FailureLog {
    /// Records a failed export, and returns whether to report it.
    pub(super) fn failed(&mut self, trouble: CollectorTrouble, now: Instant) -> bool {
        let at = &mut self.reported_at[trouble as usize];
        let is_due = self.reported != Some(trouble) && at.is_none_or(|at| now.saturating_duration_since(at) >= QUIET);
        if is_due {
            (self.reported, *at) = (Some(trouble), Some(now));
        }
        is_due
    }

    /// Records a successful export, and returns whether to report the recovery.
    pub(super) fn succeeded(&mut self) -> bool {
        self.reported.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::{CollectorTrouble::*, *};
    use cluster::World as _;

    #[test]
    fn an_outage_is_one_line_and_its_end_another() {
        let (mut log, now) = (FailureLog::default(), crate::world::RealWorld::new().now());
        assert!(log.failed(Away, now) && !log.failed(Away, now + QUIET * 10));
        assert!(log.succeeded() && !log.succeeded());
        assert!(!log.failed(Away, now + QUIET / 2) && !log.succeeded(), "a collector that fails now and then does not fill the log");
        assert!(log.failed(Away, now + QUIET));
    }

    #[test]
    fn a_collector_that_refuses_items_is_still_reported_when_it_goes_away() {
        let (mut log, now) = (FailureLog::default(), crate::world::RealWorld::new().now());
        assert_eq!([Refuses, Away, Refuses, Away].map(|trouble| log.failed(trouble, now)), [true, true, false, false]);
    }
}
