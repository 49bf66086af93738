//! Limits how fast one operator may make changes.
//!
//! All nodes store a record of each change. Without a limit, a stolen token or a broken script
//! could fill the disks of the whole cluster.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// The number of admin API changes that an operator may make in a burst. After that, one per
/// [`INTERVAL`] is allowed.
const BURST: u32 = 1_000;
const INTERVAL: Duration = Duration::from_millis(10);

/// The rate limiter for changes through the admin API. For each operator, it holds the time until
/// which earlier changes count against the limit. Operators without recent changes are removed.
#[derive(Debug, Default)]
pub(super) struct OperatorThrottle(BTreeMap<Arc<str>, Instant>);

impl OperatorThrottle {
    /// Counts one admin API change against the operator's rate limit, or returns how long to wait
    /// if the limit is reached.
    pub(super) fn take(&mut self, who: &Arc<str>, now: Instant) -> Option<Duration> {
        self.0.retain(|_, until| *until > now);
        let until = self.0.get(who).copied().unwrap_or(now) + INTERVAL;
        let wait = until
            .saturating_duration_since(now)
            .saturating_sub(BURST * INTERVAL);
        if wait.is_zero() {
            self.0.insert(who.clone(), until);
            return None;
        }

        Some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn a_thousand_changes_may_come_at_once_and_then_a_hundred_a_second() {
        let (start, mut limit, ana) = (
            Instant::now(),
            OperatorThrottle::default(),
            Arc::from("ana"),
        );
        for _ in 0..1_000 {
            assert_eq!(limit.take(&ana, start), None);
        }

        assert_eq!(limit.take(&ana, start), Some(INTERVAL));
        assert_eq!(
            limit.take(&"ben".into(), start),
            None,
            "each operator has a limit of its own"
        );

        let later = start + Duration::from_secs(1);
        let done = (0..200)
            .filter(|_| limit.take(&ana, later).is_none())
            .count();
        assert_eq!(
            (done, limit.0.len()),
            (100, 1),
            "operators without recent changes are removed"
        );
    }
}
