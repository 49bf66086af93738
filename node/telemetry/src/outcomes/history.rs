//! The past of one subject: its usual rates, its last 30 seconds, its last hour, and whether its
//! successes have stopped.

use super::{
    shift::{Rates, ShiftWatch},
    verdict,
};
use api::outcomes::{Interruption, OutcomeCounts, OutcomeRates, SubjectOutcomes};
use std::{
    collections::VecDeque,
    ops::Range,
    time::{Duration, Instant},
};

/// The shortest step. Counters are read at least every five seconds.
const STEP: Duration = Duration::from_secs(4);
const RECENT: Duration = Duration::from_secs(30);
pub(super) const MINUTES: usize = 60;

/// The usual rates are those of about this many seconds, or of the last `USUAL_SUCCESSES` if these
/// took longer.
const USUAL_SECONDS: f64 = 120.0;
const USUAL_SUCCESSES: f64 = 30.0;

/// Successes have stopped below this share of their usual rate. Some remain in most outages, such
/// as of cached tokens.
const REMAINING_SHARE: f64 = 0.1;

/// The usual callers have left after a pause of this many seconds, and of this many usual
/// intervals. Later refusals may be anybody's.
const PAUSE_SECONDS: f64 = 12.0;
const PAUSE_INTERVALS: f64 = 6.0;

/// A silence of this length is unusual if `MISSED_MIN` requests used to be served in its first
/// part.
const SILENCE: Range<Duration> = RECENT..Duration::from_secs(15 * 60);
const MISSED_MIN: f64 = 60.0;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Totals {
    pub(super) counts: OutcomeCounts,
    pub(super) refused_at_known_paths: u64,
}

pub(super) struct History {
    totals: Totals,
    /// When the current step began, and the totals of that time.
    step: (Instant, Totals),
    /// The time of each recent step with requests, and the totals at its beginning.
    recent: VecDeque<(Range<Instant>, Totals)>,
    /// The minutes with requests: their number since 1970, and the served, refused and failed
    /// requests.
    minutes: VecDeque<[u32; 4]>,
    usual: Usual,
    interruption: Option<Interruption>,
    /// The end of the last step that has added to `usual` or to `interruption`.
    counted_until: Instant,
    last_request: Instant,
    last_success: Option<Instant>,
    /// The end of the first step of the current failures or interruption.
    failing_since: Option<Instant>,
    pub(super) shift: Option<Box<ShiftWatch>>,
    /// The end of the last step with requests.
    stepped_until: Instant,
    began: Instant,
}

#[derive(Default)]
struct Usual {
    served: f64,
    unserved: f64,
    /// Those of the last step. They count only after the next one, because an outage may have begun
    /// in it.
    last_unserved: u64,
    refused: f64,
    refused_at_known_paths: f64,
    seconds: f64,
}

impl Totals {
    fn since(self, earlier: Self) -> Self {
        let (now, then) = (self.counts, earlier.counts);
        Self {
            counts: OutcomeCounts {
                served: now.served - then.served,
                refused: now.refused - then.refused,
                failed: now.failed - then.failed,
            },
            refused_at_known_paths: self.refused_at_known_paths - earlier.refused_at_known_paths,
        }
    }
}

impl Usual {
    fn add(&mut self, served: u64, unserved: u64, seconds: f64) {
        let kept = (USUAL_SECONDS / self.seconds)
            .max(USUAL_SUCCESSES / self.served)
            .min(1.0);
        self.served = self.served * kept + served as f64;
        self.unserved =
            self.unserved * kept + std::mem::replace(&mut self.last_unserved, unserved) as f64;
        self.refused *= kept;
        self.refused_at_known_paths *= kept;
        self.seconds = self.seconds * kept + seconds;
    }

    fn rates(&self) -> Rates {
        let seconds = self.seconds.max(1.0);
        Rates {
            served: self.served / seconds,
            refused: self.refused / seconds,
            refused_at_known_paths: self.refused_at_known_paths / seconds,
        }
    }

    fn served_in(&self, seconds: f64) -> f64 {
        self.served * seconds / self.seconds.max(1.0)
    }
}

impl History {
    pub(super) fn new(start: Instant) -> Self {
        Self {
            totals: Totals::default(),
            step: (start, Totals::default()),
            recent: VecDeque::new(),
            minutes: VecDeque::new(),
            usual: Usual::default(),
            interruption: None,
            counted_until: start,
            last_request: start,
            last_success: None,
            failing_since: None,
            shift: None,
            stepped_until: start,
            began: start,
        }
    }

    /// Takes a reading of the counter. Returns whether that ends a step with requests.
    pub(super) fn advance(
        &mut self,
        totals: Totals,
        longest_wait: Duration,
        now: Instant,
        minute: u64,
    ) -> bool {
        if totals != self.totals {
            let added = totals.since(self.totals).counts;
            self.add_to_minute(added, minute as u32);
            (self.totals, self.last_request) = (totals, now);
            if added.served > 0 {
                self.last_success = Some(now);
            }
        }

        self.shift.take_if(|shift| shift.is_over(now));

        let (began, before) = self.step;
        if now < began + STEP {
            return false;
        }

        self.step = (now, totals);
        if totals != before {
            self.recent.retain(|(time, _)| now < time.end + RECENT);
            self.recent.push_back((began..now, before));
            self.end_step(totals.since(before), began..now, longest_wait);
        }

        totals != before
    }

    fn end_step(&mut self, step: Totals, time: Range<Instant>, longest_wait: Duration) {
        let (served, unserved) = (
            step.counts.served,
            step.counts.failed + step.refused_at_known_paths,
        );
        let [pause, seconds] = [time.start, time.end].map(|it| {
            it.saturating_duration_since(self.counted_until)
                .as_secs_f64()
        });

        // Callers that wait for an answer have not left.
        let pause = if served == 0 {
            (pause - longest_wait.as_secs_f64()).max(0.0)
        } else {
            pause
        };

        let have_callers_left = self.usual.served == 0.0
            || pause > PAUSE_SECONDS && self.usual.served_in(pause) > PAUSE_INTERVALS;
        self.follow_shift(step, &time, have_callers_left);

        let is_enough = served >= unserved
            || served as f64 >= REMAINING_SHARE * self.usual.served_in(seconds - pause);
        let is_outage = self.interruption.as_ref().is_some_and(verdict::is_outage);
        if served > 0 && (is_enough || have_callers_left && !is_outage) {
            // An outage must not become the measure for the next one.
            let brief = self
                .interruption
                .take()
                .filter(|it| !verdict::is_outage(it))
                .unwrap_or_default();

            if is_outage {
                self.usual.last_unserved = 0;
            }

            let seconds = if self.usual.served == 0.0 {
                seconds - pause
            } else {
                seconds
            };

            self.usual.last_unserved += brief.unserved;
            self.usual.add(
                served,
                if is_outage { 0 } else { unserved },
                seconds + brief.seconds,
            );
            if !is_outage && !self.shift.as_ref().is_some_and(|shift| shift.is_confirmed) {
                self.usual.refused += step.counts.refused as f64;
                self.usual.refused_at_known_paths += step.refused_at_known_paths as f64;
            }
            self.counted_until = time.end;
        } else if unserved > 0 && (is_outage || !have_callers_left) {
            let it = self.interruption.get_or_insert_default();
            it.unserved += unserved;

            // Only a success ends an outage, also if callers give up.
            if !is_outage {
                it.seconds += if it.seconds == 0.0 {
                    seconds - pause
                } else {
                    seconds
                };

                it.served_before = self.usual.served;
                it.usually_served = self.usual.served_in(it.seconds);
                it.usually_unserved = self.usual.unserved * it.seconds / self.usual.seconds;
            }

            self.counted_until = time.end;
        }

        let (recent, failing) = (self.recent(time.end), self.failing_steps(time.end));
        let is_failing =
            self.interruption.is_some() || verdict::has_failing_share(recent.counts, failing);
        self.failing_since = is_failing.then(|| self.failing_since.unwrap_or(time.end));
    }

    fn follow_shift(&mut self, step: Totals, time: &Range<Instant>, have_callers_left: bool) {
        let since = std::mem::replace(&mut self.stepped_until, time.end);
        if let Some(shift) = &mut self.shift {
            let seconds = time.end.saturating_duration_since(since).as_secs_f64();
            shift.add(step, seconds, time.end);
            return;
        }

        // A subject that has served nothing is watched too: it may have got the callers of another.
        let seconds = (time.end - time.start).as_secs_f64();
        self.shift = ShiftWatch::begin(self.usual.rates(), step, seconds, time.end).map(Box::new);
        if have_callers_left && let Some(shift) = &mut self.shift {
            shift.forget_successes();
        }
    }

    /// The successes per second, as they used to be.
    pub(super) fn usual_rate(&self) -> f64 {
        self.usual.rates().served
    }

    /// Returns the rates of the last 30 seconds, or since the first request if that is less.
    pub(super) fn recent_rates(&self, now: Instant) -> OutcomeRates {
        let counted_since = self
            .first_recent(now)
            .map_or(self.step.0, |(time, _)| time.start);
        let window = RECENT.min(now.saturating_duration_since(self.began));
        let seconds = now
            .saturating_duration_since(counted_since)
            .max(window)
            .as_secs_f64()
            .max(1.0);

        let counts = self.recent(now).counts;
        OutcomeRates {
            served: counts.served as f64 / seconds,
            refused: counts.refused as f64 / seconds,
            failed: counts.failed as f64 / seconds,
        }
    }

    pub(super) fn end_interruption(&mut self, now: Instant) {
        if self.interruption.take().is_some() {
            self.counted_until = now;
        }
    }

    fn add_to_minute(&mut self, added: OutcomeCounts, minute: u32) {
        if self.minutes.back().is_none_or(|last| last[0] != minute) {
            self.minutes
                .retain(|earlier| (1..MINUTES as u32).contains(&minute.wrapping_sub(earlier[0])));
            self.minutes.push_back([minute, 0, 0, 0]);
        }

        let sums = self.minutes.back_mut().into_iter().flatten().skip(1);
        for (sum, more) in sums.zip([added.served, added.refused, added.failed]) {
            *sum = sum.saturating_add(more.try_into().unwrap_or(u32::MAX));
        }
    }

    /// Returns the minutes of the last hour that had requests, each with how many minutes ago it
    /// was.
    pub(super) fn minutes(&self, current: u64) -> impl Iterator<Item = (usize, OutcomeCounts)> {
        self.minutes.iter().filter_map(move |numbers| {
            let [minute, served, refused, failed] = numbers.map(u64::from);
            let ago = current
                .checked_sub(minute)
                .filter(|ago| *ago < MINUTES as u64)?;
            Some((
                ago as usize,
                OutcomeCounts {
                    served,
                    refused,
                    failed,
                },
            ))
        })
    }

    fn first_recent(&self, now: Instant) -> Option<&(Range<Instant>, Totals)> {
        self.recent.iter().find(|(time, _)| now < time.end + RECENT)
    }

    fn recent(&self, now: Instant) -> Totals {
        let first = self.first_recent(now);
        self.totals
            .since(first.map_or(self.step.1, |(_, totals)| *totals))
    }

    /// Counts the recent steps in which a request has failed.
    fn failing_steps(&self, now: Instant) -> u64 {
        let mut failed_at_end = self.step.1.counts.failed;
        let mut failing = 0;
        for (time, at_start) in self.recent.iter().rev() {
            if now < time.end + RECENT && at_start.counts.failed < failed_at_end {
                failing += 1;
            }
            failed_at_end = at_start.counts.failed;
        }
        failing
    }

    /// Returns the numbers for a verdict, or `None` if there is nothing to judge.
    pub(super) fn numbers(&self, failed_in_a_row: u64, now: Instant) -> Option<SubjectOutcomes> {
        let Totals {
            counts: recent,
            refused_at_known_paths,
        } = self.recent(now);

        let is_calm = recent.all() == recent.served
            && failed_in_a_row == 0
            && self.interruption.is_none()
            && self.shift.is_none();
        if is_calm {
            return None;
        }

        let seconds_since = |time| now.saturating_duration_since(time).as_secs();
        let shifted_since = self.shift.as_ref().map(|shift| shift.began);
        Some(SubjectOutcomes {
            recent,
            refused_at_known_paths,
            failed_in_a_row,
            failing_readings: self.failing_steps(now),
            interruption: self.interruption.unwrap_or_default(),
            shift: self
                .shift
                .as_ref()
                .map(|shift| shift.numbers())
                .unwrap_or_default(),
            quiet_s: seconds_since(self.last_request),
            for_s: self
                .failing_since
                .or(shifted_since)
                .map_or(0, seconds_since),
            served_s_ago: self.last_success.map(seconds_since),
            ..SubjectOutcomes::default()
        })
    }

    pub(super) fn unusual_silence(&self, now: Instant) -> Option<Duration> {
        let was_steady = self.usual.seconds >= PAUSE_SECONDS
            && self.usual.served_in(SILENCE.start.as_secs_f64()) >= MISSED_MIN;
        Some(now.saturating_duration_since(self.last_success?))
            .filter(|time| was_steady && SILENCE.contains(time))
    }

    /// Returns the time since the last request, if so many are missing that refusals in their place
    /// would be an outage.
    pub(super) fn lost_callers(&self, now: Instant) -> Option<Duration> {
        let silence = now.saturating_duration_since(self.last_request);
        let (seconds, served_before) = (silence.as_secs_f64(), self.usual.served);
        let usually_served = self.usual.served_in(seconds.min(USUAL_SECONDS));
        verdict::is_outage(&Interruption {
            seconds,
            unserved: u64::MAX,
            usually_served,
            usually_unserved: 0.0,
            served_before,
        })
        .then_some(silence)
    }

    pub(super) fn has_had_failures(&self) -> bool {
        self.totals.counts.all() > self.totals.counts.served
    }

    pub(super) fn last_request(&self) -> Instant {
        self.last_request
    }

    pub(super) fn has_served_after(&self, time: Instant) -> bool {
        self.last_success.is_some_and(|last| last > time)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    /// Each phase is a number of steps of five seconds, with the served and the refused requests in
    /// each of them.
    fn after(phases: &[(u32, u64, u64)]) -> SubjectOutcomes {
        let (mut now, mut totals) = (Instant::now(), Totals::default());
        let mut history = History::new(now);
        for (steps, served, refused) in phases.iter().copied() {
            for _ in 0..steps {
                now += Duration::from_secs(5);
                totals.counts += OutcomeCounts {
                    served,
                    refused,
                    failed: 0,
                };

                totals.refused_at_known_paths += refused;
                history.advance(totals, Duration::ZERO, now, 0);
            }
        }

        history.numbers(0, now).unwrap_or_default()
    }

    #[test]
    fn refusals_that_take_the_place_of_successes_are_an_outage_until_the_next_success() {
        for phases in [
            &[(4, 50, 0), (4, 0, 50)][..],
            &[(1, 30, 0), (4, 0, 20)],
            &[(1, 30, 30), (6, 0, 50)],
            &[(20, 1, 0), (11, 0, 1)],
            &[(50, 5_000, 100), (4, 20, 5_000)],
            &[(4, 50, 5), (4, 0, 55), (1_000, 0, 5), (10_000, 0, 0)],
            &[(4, 50, 0), (500, 0, 50), (1, 50, 0), (4, 0, 50)],
        ] {
            assert!(
                verdict::is_outage(&after(phases).interruption),
                "{phases:?}"
            );
            assert_eq!(
                after(&[phases, &[(1, 1, 0)]].concat()).interruption,
                Interruption::default(),
                "{phases:?}"
            );
        }
    }

    #[test]
    fn refusals_beside_or_without_the_usual_callers_are_no_outage() {
        for phases in [
            &[(4, 5, 0), (100, 5, 5_000)][..],
            &[(20, 50, 20), (1_000, 0, 20)],
            &[(20, 50, 0), (6, 0, 0), (1_000, 0, 50)],
            &[(20, 50, 0), (2, 0, 50), (1_000, 0, 0)],
            &[(1, 3, 0), (100, 0, 50)],
            &[(100, 0, 50)],
        ] {
            assert!(
                !verdict::is_outage(&after(phases).interruption),
                "{phases:?}"
            );
        }
    }

    #[test]
    fn too_few_requests_at_each_node_are_an_outage_in_their_sum() {
        let mut sum = after(&[(4, 1, 0), (4, 0, 1)]);
        assert!(!verdict::is_outage(&sum.interruption));
        sum += after(&[(4, 2, 0), (4, 0, 2)]);
        assert!(verdict::is_outage(&sum.interruption));
    }

    #[test]
    fn refusals_in_place_of_some_successes_are_a_problem_and_of_a_few_only_after_a_change() {
        for (phases, by_itself, after_a_change) in [
            (&[(20, 50, 0), (5, 25, 25)][..], true, true),
            (&[(20, 50, 5), (5, 25, 30)], true, true),
            (&[(20, 50, 0), (5, 45, 5)], false, true),
            (&[(20, 50, 0), (5, 50, 25)], false, false),
            (&[(20, 50, 0), (5, 35, 5_000)], false, false),
            (&[(20, 50, 10), (5, 20, 10)], false, false),
            (&[(20, 50, 0), (5, 25, 25), (4, 50, 0)], false, false),
            (&[(20, 50, 0), (6, 0, 0), (5, 25, 25)], false, false),
        ] {
            let mut numbers = after(phases);
            assert_eq!(verdict::has_shifted(&numbers), by_itself, "{phases:?}");
            numbers.possible_cause = Some(Default::default());
            assert_eq!(verdict::has_shifted(&numbers), after_a_change, "{phases:?}");
        }
    }
}
