//! Decides when to report that a limit has started or stopped refusing requests. A burst of
//! refusals produces two events, regardless of how many requests were refused.

use config::LimitName;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A burst of refusals is over after this time without one. A limit of a few requests per minute
/// refuses during only part of each minute.
const QUIET: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct RefusalWatch {
    limits: BTreeMap<LimitName, Refusals>,
    round: u64,
}

#[derive(Default)]
struct Refusals {
    counted: u64,
    burst: Option<RefusalBurst>,
    /// The number of the last periodic check in which the limit was still configured.
    round: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RefusalBurst {
    pub(super) first: Instant,
    pub(super) last: Instant,
    pub(super) refused: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RefusalChange {
    Began,
    Ended(RefusalBurst),
}

impl RefusalWatch {
    /// Returns whether a burst of refusals has begun or ended. `counted` is how many requests the
    /// limit has refused since it was first seen.
    pub(super) fn update(
        &mut self,
        limit: &LimitName,
        counted: u64,
        now: Instant,
    ) -> Option<RefusalChange> {
        let refusals = match self.limits.get_mut(limit.as_str()) {
            Some(refusals) => refusals,
            None => self.limits.entry(limit.clone()).or_default(),
        };
        refusals.round = self.round;

        // Fewer than before were counted by a new limit with the same name.
        let refused = counted.checked_sub(refusals.counted).unwrap_or(counted);
        refusals.counted = counted;

        match &mut refusals.burst {
            None if refused == 0 => None,
            None => {
                refusals.burst = Some(RefusalBurst {
                    first: now,
                    last: now,
                    refused,
                });
                Some(RefusalChange::Began)
            }
            Some(burst) if refused > 0 => {
                (burst.last, burst.refused) = (now, burst.refused + refused);
                None
            }
            Some(burst) if now.saturating_duration_since(burst.last) < QUIET => None,
            Some(_) => refusals.burst.take().map(RefusalChange::Ended),
        }
    }

    /// Ends a round of checks for refusals; call it after `update` for all limits. It forgets the
    /// limits that were not updated, which the configuration no longer has.
    pub(super) fn end_round(&mut self) {
        let round = self.round;
        self.limits.retain(|_, refusals| refusals.round == round);
        self.round += 1;
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_refusals_is_two_events() {
        let (mut watch, start, limit) = (
            RefusalWatch::default(),
            Instant::now(),
            LimitName::new("per-client"),
        );
        let at = |second| start + Duration::from_secs(second);

        // Seconds, what was counted until then, and what is reported.
        for (second, counted, expected) in [
            (0, 0, None),
            (1, 7, Some(RefusalChange::Began)),
            (2, 900, None),
            // Less than a minute without a refusal is a pause.
            (61, 900, None),
            (61, 901, None),
            (120, 901, None),
            (
                121,
                901,
                Some(RefusalChange::Ended(RefusalBurst {
                    first: at(1),
                    last: at(61),
                    refused: 901,
                })),
            ),
            (122, 901, None),
            (123, 902, Some(RefusalChange::Began)),
        ] {
            assert_eq!(
                watch.update(&limit, counted, at(second)),
                expected,
                "after {second} s"
            );
            watch.end_round();
        }

        // It was removed, and has come back with new counters.
        watch.end_round();
        assert_eq!(watch.update(&limit, 3, at(200)), Some(RefusalChange::Began));
    }
}
