//! Follows a subject from the moment at which it refuses more requests than it used to, while it
//! may still serve others.

use super::history::Totals;
use api::outcomes::Shift;
use std::time::{Duration, Instant};

/// The factor by which refusals have to exceed their usual rate.
const GROWTH: f64 = 1.5;

/// The requests of this time decide. Later the usual rates are too old to compare with.
const JUDGED_FOR: Duration = Duration::from_secs(120);

/// A subject without a past is watched for this long, in case it has got the callers of another.
/// After that its own requests are the measure.
const NEW_WATCHED_FOR: Duration = Duration::from_secs(30);

/// Refusals that go on for this long count as usual.
const LASTS_MAX: Duration = Duration::from_secs(3600);

/// A shift ends after a time without its refusals: `PAUSE_INTERVALS` of their intervals, within
/// these bounds in seconds.
const PAUSE_SECONDS: (f64, f64) = (15.0, 60.0);
const PAUSE_INTERVALS: f64 = 4.0;

/// Fewer refusals than this may be noise, and do not date a shift before a change.
const NOISE_MAX: f64 = 5.0;

/// Requests per second.
#[derive(Clone, Copy, Default)]
pub(super) struct Rates {
    pub(super) served: f64,
    pub(super) refused: f64,
    pub(super) refused_at_known_paths: f64,
}

pub(super) struct ShiftWatch {
    /// The end of its first step.
    pub(super) began: Instant,
    last_excess: Instant,
    before: Rates,
    /// Whether the subject had served nothing before.
    is_new: bool,
    /// The rate that other subjects have lost, and that this one may get in their place.
    moved_rate: f64,
    counted: Totals,
    seconds: f64,
    /// Whether it was judged a problem.
    pub(super) is_confirmed: bool,
}

impl Rates {
    /// Returns the refusals that these rates do not explain. Callers over their own limits move
    /// between the two counts after a change, so both have to have grown.
    fn more_refused(self, totals: Totals, seconds: f64) -> f64 {
        let excess = |count: u64, rate: f64| count as f64 - GROWTH * rate * seconds;
        excess(totals.refused_at_known_paths, self.refused_at_known_paths)
            .min(excess(totals.counts.refused, self.refused))
            .max(0.0)
    }

    fn are_exceeded(self, step: Totals, seconds: f64) -> bool {
        let noise = 2.0 * (self.refused_at_known_paths * seconds).sqrt();
        self.more_refused(step, seconds) > noise
    }
}

impl ShiftWatch {
    /// Begins with this step if it has more refusals than usual.
    pub(super) fn begin(before: Rates, step: Totals, seconds: f64, now: Instant) -> Option<Self> {
        before.are_exceeded(step, seconds).then_some(Self {
            began: now,
            last_excess: now,
            before,
            is_new: before.served == 0.0,
            moved_rate: 0.0,
            counted: step,
            seconds,
            is_confirmed: false,
        })
    }

    /// For refusals that begin after a pause: the callers of before have left, and miss nothing.
    pub(super) fn forget_successes(&mut self) {
        self.before.served = 0.0;
    }

    pub(super) fn add(&mut self, step: Totals, seconds: f64, now: Instant) {
        if self.before.are_exceeded(step, seconds) {
            self.last_excess = now;
        }

        if self.is_young(now) {
            self.counted.counts += step.counts;
            self.counted.refused_at_known_paths += step.refused_at_known_paths;
            self.seconds += seconds;
        }
    }

    pub(super) fn expect_moved(&mut self, rate: f64, now: Instant) {
        if self.is_young(now) {
            self.moved_rate = self.moved_rate.max(rate);
        }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        let interval = self.seconds / self.numbers().more_refused.max(1.0);
        let pause = (PAUSE_INTERVALS * interval).clamp(PAUSE_SECONDS.0, PAUSE_SECONDS.1);

        let has_no_measure = self.is_new && self.moved_rate == 0.0;
        now.saturating_duration_since(self.last_excess)
            .as_secs_f64()
            > pause
            || (has_no_measure && now >= self.began + NEW_WATCHED_FOR)
            || now >= self.began + LASTS_MAX
            || (!self.is_young(now) && !self.is_confirmed)
    }

    pub(super) fn is_noise(&self) -> bool {
        self.numbers().more_refused < NOISE_MAX
    }

    pub(super) fn numbers(&self) -> Shift {
        Shift {
            seconds: self.seconds,
            served: self.counted.counts.served,
            usually_served: (self.before.served + self.moved_rate) * self.seconds,
            more_refused: self.before.more_refused(self.counted, self.seconds),
            has_moved_traffic: self.moved_rate > 0.0,
        }
    }

    fn is_young(&self, now: Instant) -> bool {
        now < self.began + JUDGED_FOR
    }
}
