//! Statistics of one service's requests around a load spike, and the invariants for a service with
//! `overload`. A request is counted at the time when it was sent.

use super::{CAPACITY, SETTLING, SpikeOutcome, SpikeRequest, SpikeTimes};
use crate::invariants::Violation;
use config::Importance;
use std::{fmt, ops::Range, time::Duration};

/// The resolution with which the recovery time after a spike is measured. The recovery must last at
/// least `WELL_FOR`.
const STEP: Duration = Duration::from_millis(100);
const WELL_FOR: Duration = Duration::from_secs(1);

/// The shares of requests that were served in time. Requests that a limit has refused are not
/// counted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpikeFigures {
    /// The share of requests served in time before the spike. `None` if there were no requests.
    pub(crate) before: Option<f64>,
    /// The requests served in time during the evaluated part of the spike, as a share of the
    /// service's capacity, or of all requests if limits have let fewer through.
    pub(crate) used: f64,
    /// The share of critical requests served in time during the evaluated part of the spike. `None`
    /// if there are no critical requests, or no others to shed instead.
    pub(crate) critical: Option<f64>,
    /// The time from the end of the spike until 99 % of requests are served in time. `None` if that
    /// never happens.
    pub(crate) well_after: Option<Duration>,
}

impl SpikeFigures {
    /// The spike is judged from `judged_from` to its end.
    pub(crate) fn new(asked: &[SpikeRequest], times: &SpikeTimes, judged_from: Duration) -> Self {
        let during = |span: Range<Duration>| {
            asked.iter().filter(move |asked| {
                span.contains(&asked.at) && asked.outcome != SpikeOutcome::OverLimit
            })
        };

        let spike = || during(judged_from..times.ends);
        let possible = (CAPACITY * times.ends.saturating_sub(judged_from).as_secs_f64())
            .min(spike().count() as f64);
        let is_critical = |asked: &&SpikeRequest| asked.importance == Importance::Critical;
        let mut steps = (0..)
            .map(|step| STEP * step)
            .take_while(|after| times.ends + *after + WELL_FOR <= times.last);

        Self {
            before: share_in_time(during(times.first..times.begins)),
            used: spike()
                .filter(|asked| asked.outcome == SpikeOutcome::InTime)
                .count() as f64
                / possible.max(1.0),
            critical: share_in_time(spike().filter(is_critical))
                .filter(|_| !spike().all(|asked| is_critical(&asked))),
            well_after: steps.find(|after| {
                share_in_time(during(times.ends + *after..times.last))
                    .is_some_and(|share| share >= 0.99)
            }),
        }
    }

    /// The invariants of a spike without faults.
    pub(crate) fn violations(&self, service: &str) -> Vec<Violation> {
        let checks = [
            (
                60,
                "before a spike 99.9 % of requests are served in time",
                self.before.is_none_or(|share| share >= 0.999),
            ),
            (
                61,
                "in a spike 90 % of the capacity is served in time",
                self.used >= 0.9,
            ),
            (
                62,
                "in a spike 99 % of critical requests are served in time",
                self.critical.is_none_or(|share| share >= 0.99),
            ),
            (
                63,
                "two seconds after a spike all is well",
                self.well_after.is_some_and(|after| after <= SETTLING),
            ),
        ];

        let broken = checks.into_iter().filter(|(.., holds)| !holds);
        broken
            .map(|(number, sentence, _)| {
                Violation::new(number, sentence, format!("{service}: {self}"))
            })
            .collect()
    }

    /// The invariant of a spike in which nodes are cut off, crash or start.
    pub(crate) fn violations_with_fault(&self, service: &str) -> Vec<Violation> {
        let sentence =
            "five seconds after a fault in a spike 70 % of the capacity is served in time";
        (self.used < 0.7)
            .then(|| Violation::new(64, sentence, format!("{service}: {self}")))
            .into_iter()
            .collect()
    }
}

fn share_in_time<'a>(asked: impl Iterator<Item = &'a SpikeRequest>) -> Option<f64> {
    let (all, in_time) = asked.fold((0, 0), |(all, in_time), asked| {
        (
            all + 1,
            in_time + u32::from(asked.outcome == SpikeOutcome::InTime),
        )
    });
    (all > 0).then(|| f64::from(in_time) / f64::from(all))
}

/// Formats a share as a percentage. It is rounded down, so that a share that misses its threshold
/// does not appear to meet it.
pub(crate) fn percent(share: f64) -> String {
    format!("{} %", (share * 1_000.0).floor() / 10.0)
}

impl fmt::Display for SpikeFigures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(before) = self.before {
            write!(f, "{} in time before; ", percent(before))?;
        }

        write!(f, "{} of the capacity", percent(self.used))?;
        if let Some(critical) = self.critical {
            write!(f, " and {} of critical requests", percent(critical))?;
        }

        match self.well_after {
            Some(after) => write!(
                f,
                " in the spike; all well {:.1} s after it",
                after.as_secs_f64()
            ),
            None => write!(f, " in the spike; not well again"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use SpikeOutcome::{InTime, Lost, OverLimit, Refused};

    /// A request each millisecond. The spike is from 1 s to 4 s, and is judged in its last second,
    /// where the first 100 requests are critical, 300 more are in time and the others are refused.
    /// `changes` gives some milliseconds another outcome.
    fn figures(changes: &[(Range<u64>, SpikeOutcome)]) -> SpikeFigures {
        let request = |millis| {
            let usual = if (3_400..4_000).contains(&millis) {
                Refused
            } else {
                InTime
            };

            SpikeRequest {
                at: Duration::from_millis(millis),
                importance: if (3_000..3_100).contains(&millis) {
                    Importance::Critical
                } else {
                    Importance::Normal
                },
                outcome: changes
                    .iter()
                    .find(|(span, _)| span.contains(&millis))
                    .map_or(usual, |(_, outcome)| *outcome),
            }
        };

        let [first, begins, ends, last] = [0, 1, 4, 8].map(Duration::from_secs);
        SpikeFigures::new(
            &(0..8_000).map(request).collect::<Vec<_>>(),
            &SpikeTimes {
                first,
                begins,
                ends,
                last,
            },
            begins + SETTLING,
        )
    }

    fn numbers(violations: &[Violation]) -> Vec<u32> {
        violations
            .iter()
            .map(|violation| violation.number)
            .collect()
    }

    #[test]
    fn a_run_just_beyond_a_bound_breaks_its_invariant() {
        for (kept, broken, number) in [
            (0..1, 0..2, 60),
            (3_100..3_140, 3_100..3_141, 61),
            (3_000..3_001, 3_000..3_002, 62),
            (4_000..6_020, 4_000..6_021, 63),
        ] {
            assert_eq!(
                numbers(&figures(&[(kept, Lost)]).violations("shop")),
                [0; 0]
            );
            assert_eq!(
                numbers(&figures(&[(broken, Lost)]).violations("shop")),
                [number]
            );
        }

        assert_eq!(
            numbers(&figures(&[(3_000..3_120, Lost)]).violations_with_fault("shop")),
            [0; 0]
        );
        assert_eq!(
            numbers(&figures(&[(3_000..3_121, Lost)]).violations_with_fault("shop")),
            [64]
        );
    }

    #[test]
    fn what_a_limit_refuses_is_not_held_against_the_service() {
        assert_eq!(
            numbers(
                &figures(&[
                    (0..500, OverLimit),
                    (3_050..3_950, OverLimit),
                    (3_950..4_000, InTime)
                ])
                .violations("shop")
            ),
            [0; 0]
        );
    }
}
