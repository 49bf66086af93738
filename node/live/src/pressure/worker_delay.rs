//! Decides how much load the node sheds from the scheduling delay: how long a ready task waits for
//! a worker thread.
//!
//! Only sustained delay counts: a burst, a reload or a paused machine delays one measurement but
//! not the next. The shedding level rises step by step while the delay lasts and falls step by step
//! afterwards, so the load settles near the workers' capacity. Critical requests on open
//! connections are never refused because of this delay.

use super::PressureStep;
use std::time::{Duration, Instant};

/// The time between two measurements of the scheduling delay: how long a ready task waits for a
/// worker thread.
pub(super) const INTERVAL: Duration = Duration::from_millis(10);

/// The scheduling delay above which worker threads count as overloaded. A request waits for a
/// worker several times, so this delay already adds up to much of the latency that a caller
/// accepts.
const DELAY_MAX: Duration = Duration::from_millis(25);

/// How many measurements of the workers' scheduling delay in a row have to be too high before the
/// node sheds more load.
const LATE_LOOKS: u32 = 3;

/// How long the workers' scheduling delay has to stay acceptable before the load shedding level is
/// lowered by one.
const RELIEF_AFTER: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct WorkerDelay {
    step: PressureStep,
    late_looks: u32,
    timely_since: Option<Instant>,
}

impl WorkerDelay {
    pub(super) fn update(&mut self, delay: Duration, now: Instant) -> PressureStep {
        if delay > DELAY_MAX {
            (self.late_looks, self.timely_since) = (self.late_looks.saturating_add(1), None);
            if self.late_looks >= LATE_LOOKS {
                self.step = PressureStep(self.step.0 + 1).min(PressureStep::CONNECTIONS);
            }
        } else {
            self.late_looks = 0;
            if now.saturating_duration_since(*self.timely_since.get_or_insert(now)) >= RELIEF_AFTER
            {
                (self.step, self.timely_since) =
                    (PressureStep(self.step.0.saturating_sub(1)), Some(now));
            }
        }

        self.step
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    /// Feeds scheduling delays to `WorkerDelay`. Each of `runs` has a number of measurements, their
    /// delay in milliseconds, and the expected load shedding level after the last of them.
    fn check(runs: &[(u32, u64, PressureStep)]) {
        let (mut now, mut workers) = (Instant::now(), WorkerDelay::default());
        for (looks, delay, expected) in runs {
            let delay = Duration::from_millis(*delay);
            for _ in 0..*looks {
                now += INTERVAL + delay;
                workers.update(delay, now);
            }

            assert_eq!(
                workers.step, *expected,
                "after {looks} looks that were {delay:?} late"
            );
        }
    }

    #[test]
    fn a_pause_or_a_burst_refuses_nothing() {
        let none = PressureStep::NONE;
        check(&[
            (1, 60_000, none),
            (1, 1, none),
            (2, 200, none),
            (1, 1, none),
            (1_000, 20, none),
        ]);
    }

    #[test]
    fn a_standing_queue_refuses_more_and_more_but_never_critical_requests() {
        check(&[
            (3, 50, PressureStep::BACKGROUND),
            (1, 50, PressureStep::LOW),
            (1_000, 50, PressureStep::CONNECTIONS),
        ]);
    }

    #[test]
    fn refusals_end_step_by_step_within_two_seconds() {
        check(&[
            (100, 50, PressureStep::CONNECTIONS),
            (11, 0, PressureStep::NORMAL),
            (120, 0, PressureStep::NONE),
        ]);
    }
}
