//! Decides from memory usage how much load the node sheds, and when to measure again.
//!
//! Shedding load frees only memory that requests hold. Memory that stays in use while the node is
//! nearly idle, such as API keys or pages that the allocator cannot release, is called the base,
//! and the shedding thresholds are moved above it. Otherwise an idle node could refuse requests for
//! ever.

use super::PressureStep;
use std::time::{Duration, Instant};

/// The share of the memory limit at which each load shedding level begins.
const STEPS: [(f64, PressureStep); 5] = [
    (0.75, PressureStep::BACKGROUND),
    (0.79, PressureStep::LOW),
    (0.83, PressureStep::NORMAL),
    (0.87, PressureStep::CONNECTIONS),
    (0.90, PressureStep::EVERYTHING),
];

/// How far memory use has to fall below the threshold of a load shedding level to end it, so that
/// the level does not change with every reading.
const HYSTERESIS: f64 = 0.02;

/// If the base (the memory in use without requests) exceeds this share of the memory limit, the
/// load shedding thresholds move up: the room above the base is divided like the room above this
/// share.
const BASE_MIN: f64 = 0.70;
const BASE_MAX: f64 = 0.90;

/// How long memory has to stay in use without requests to count as the node's base usage. Stalled
/// connections are closed well within this time.
const BASE_AFTER: Duration = Duration::from_secs(10);

/// The assumed buffer memory of one request in progress, in bytes. The node counts as nearly idle
/// while all its requests together are assumed to hold at most `QUIET_SHARE` of the memory limit.
const REQUEST_BYTES: f64 = 256.0 * 1024.0;
const QUIET_SHARE: f64 = 0.05;

/// The fastest expected growth of memory usage, in bytes per second. The next measurement is
/// scheduled before usage can reach the highest load shedding threshold at this rate.
const GROWTH_MAX: f64 = 4.0 * 1024.0 * 1024.0 * 1024.0;
const LOOK_INTERVAL_MIN: Duration = Duration::from_millis(2);
pub(super) const LOOK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The memory in use and its limit, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct MemoryReading {
    pub(super) used: u64,
    pub(super) bound: u64,
}

#[derive(Default)]
pub(super) struct MemorySteps {
    step: PressureStep,
    /// The memory that stays in use without requests. It is in bytes, so that it keeps its meaning
    /// if the limit changes.
    base: u64,
    /// Since when the node has shed load with hardly any request in progress, and the lowest memory
    /// use since then, in bytes.
    quiet: Option<(Instant, u64)>,
}

impl MemorySteps {
    /// Returns the pressure step for a new memory reading. `requests` is the number of requests in
    /// progress.
    pub(super) fn update(
        &mut self,
        reading: MemoryReading,
        requests: usize,
        now: Instant,
    ) -> PressureStep {
        self.update_base(reading, requests, now);
        let begun = |(share, step): &&(f64, PressureStep)| {
            reading.used as f64
                >= self.bytes_at(
                    if *step <= self.step {
                        share - HYSTERESIS
                    } else {
                        *share
                    },
                    reading.bound,
                )
        };

        self.step = STEPS
            .iter()
            .rfind(begun)
            .map_or(PressureStep::NONE, |(_, step)| *step);

        self.step
    }

    pub(super) fn next_look_in(&self, reading: MemoryReading) -> Duration {
        let room = self.bytes_at(STEPS[STEPS.len() - 1].0, reading.bound) - reading.used as f64;
        Duration::from_secs_f64((room / GROWTH_MAX).clamp(0.0, LOOK_INTERVAL_MAX.as_secs_f64()))
            .max(LOOK_INTERVAL_MIN)
    }

    fn update_base(
        &mut self,
        MemoryReading { used, bound }: MemoryReading,
        requests: usize,
        now: Instant,
    ) {
        self.base = self.base.min(used);
        let is_quiet = self.step > PressureStep::NONE
            && requests as f64 * REQUEST_BYTES <= QUIET_SHARE * bound as f64;
        self.quiet = is_quiet.then(|| {
            self.quiet
                .map_or((now, used), |(since, least)| (since, least.min(used)))
        });

        if let Some((_, least)) = self
            .quiet
            .take_if(|(since, _)| now.saturating_duration_since(*since) >= BASE_AFTER)
        {
            self.base = least;
        }
    }

    /// Converts a load shedding threshold from a share of the memory limit to bytes, allowing for
    /// the memory that stays in use without requests.
    fn bytes_at(&self, share: f64, bound: u64) -> f64 {
        let bound = bound as f64;
        let base = (self.base as f64).clamp(BASE_MIN * bound, BASE_MAX * bound);
        base + (bound - base) * (share - BASE_MIN) / (1.0 - BASE_MIN)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::{super::PressureStep as Step, *};

    const MIB: u64 = 1024 * 1024;

    /// Feeds memory readings to `MemorySteps`. Each of `looks` has the time in seconds, the MiB in
    /// use out of 1,000, and the expected load shedding level.
    fn check(requests: usize, looks: &[(u64, u64, Step)]) {
        let (start, mut steps) = (Instant::now(), MemorySteps::default());
        for (second, used, expected) in looks {
            let step = steps.update(
                MemoryReading {
                    used: used * MIB,
                    bound: 1_000 * MIB,
                },
                requests,
                start + Duration::from_secs(*second),
            );
            assert_eq!(step, *expected, "{used} MiB at second {second}");
        }
    }

    #[test]
    fn more_is_refused_the_nearer_the_bound_is() {
        check(
            0,
            &[
                (0, 749, Step::NONE),
                (1, 751, Step::BACKGROUND),
                (2, 791, Step::LOW),
                (3, 831, Step::NORMAL),
            ],
        );

        check(
            0,
            &[
                (0, 871, Step::CONNECTIONS),
                (1, 901, Step::EVERYTHING),
                (2, 5_000, Step::EVERYTHING),
                (3, 10, Step::NONE),
            ],
        );
    }

    #[test]
    fn memory_that_wavers_at_a_step_does_not_change_it() {
        check(
            0,
            &[
                (0, 831, Step::NORMAL),
                (1, 820, Step::NORMAL),
                (2, 809, Step::LOW),
                (3, 820, Step::LOW),
            ],
        );
    }

    #[test]
    fn an_idle_node_serves_again_although_its_memory_stays_in_use() {
        check(
            3,
            &[
                (0, 905, Step::EVERYTHING),
                (1, 905, Step::EVERYTHING),
                (10, 905, Step::EVERYTHING),
                (11, 905, Step::NONE),
            ],
        );
    }

    #[test]
    fn a_node_with_a_high_base_still_refuses_before_its_bound_and_forgets_the_base_with_the_memory()
    {
        let settled = [
            (0, 880, Step::CONNECTIONS),
            (1, 880, Step::CONNECTIONS),
            (11, 880, Step::NONE),
        ];
        check(
            0,
            &[
                &settled[..],
                &[
                    (12, 935, Step::NORMAL),
                    (13, 961, Step::EVERYTHING),
                    (14, 100, Step::NONE),
                    (15, 831, Step::NORMAL),
                ],
            ]
            .concat(),
        );

        check(
            0,
            &[
                (0, 980, Step::EVERYTHING),
                (1, 980, Step::EVERYTHING),
                (60, 980, Step::EVERYTHING),
                (600, 980, Step::EVERYTHING),
            ],
        );
    }

    #[test]
    fn memory_that_requests_hold_never_becomes_the_base() {
        check(
            2_000,
            &[
                (0, 840, Step::NORMAL),
                (1, 840, Step::NORMAL),
                (60, 840, Step::NORMAL),
                (600, 840, Step::NORMAL),
            ],
        );
    }

    #[test]
    fn looks_come_sooner_the_less_room_is_left() {
        let after = |used, bound| {
            MemorySteps::default()
                .next_look_in(MemoryReading { used, bound })
                .as_millis()
        };

        assert_eq!(
            [
                after(20 * MIB, 256 * MIB),
                after(200 * MIB, 256 * MIB),
                after(300 * MIB, 256 * MIB)
            ],
            [51, 7, 2]
        );
        assert_eq!([after(0, u64::MAX), after(1, 0)], [1_000, 2]);
    }
}
