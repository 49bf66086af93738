//! Whether an endpoint is in rotation, packed into one 64-bit word that requests read and any
//! thread may replace.
//!
//! An endpoint that is out of rotation has a time at which it comes back. From that instant the
//! same word means half-open, without any action: a limited number of requests may test the
//! endpoint, and each of them reserves a slot in the word. The time also identifies the round of
//! tests, so that late outcomes of an earlier round change nothing. Flags are set and cleared
//! separately: drained by an operator, unhealthy by probes, withdrawn by the configuration, removed
//! from the service, and waiting for the first passed probe.
//!
//! All functions here calculate the next word from the current one;
//! [`EndpointState`](super::EndpointState) stores it.

use crate::service::verdict::VerdictReason;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct RotationState(pub(super) u64);

/// How an endpoint is out of rotation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OutOfRotation {
    /// The endpoint is ejected: it gets requests only if there is no better endpoint.
    Ejected = 1,
    /// The breaker is open: the endpoint gets no requests, even if there is no other.
    Open = 2,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RotationPhase {
    In,
    Out(OutOfRotation),
    HalfOpen(OutOfRotation),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RotationFlag {
    Draining,
    Unhealthy,
    Withdrawn,
    Retired,
    Unproven,
}

/// The longest that an endpoint is taken out of rotation, in milliseconds. Timestamps wrap around
/// after 49 days, so one further ahead than this is in the past.
const OUT_MAX: u32 = 4_000_000;

/// The most ejections in a row that are counted.
const TIMES_MAX: u64 = 127;

#[derive(Clone, Copy)]
struct BitField {
    shift: u32,
    bits: u32,
}

impl BitField {
    const fn mask(self) -> u64 {
        ((1 << self.bits) - 1) << self.shift
    }

    const fn read(self, word: u64) -> u32 {
        ((word & self.mask()) >> self.shift) as u32
    }

    const fn put(self, word: u64, value: u64) -> u64 {
        (word & !self.mask()) | ((value << self.shift) & self.mask())
    }
}

const DRAINING: BitField = BitField { shift: 0, bits: 1 };
const UNHEALTHY: BitField = BitField { shift: 1, bits: 1 };
const RETIRED: BitField = BitField { shift: 2, bits: 1 };
const OUT: BitField = BitField { shift: 3, bits: 2 };
/// The bits that count the trial requests admitted to a half-open endpoint in this round.
const ADMITTED: BitField = BitField { shift: 5, bits: 6 };
/// The bits that count the successful trial requests to a half-open endpoint in this round.
const PASSED: BitField = BitField { shift: 11, bits: 6 };
/// The bits that count the endpoint's consecutive ejections, as of the time in `STAMP`.
const TIMES: BitField = BitField { shift: 17, bits: 7 };
const WHY: BitField = BitField { shift: 24, bits: 4 };
const WITHDRAWN: BitField = BitField { shift: 28, bits: 1 };
const UNPROVEN: BitField = BitField { shift: 29, bits: 1 };
/// The bits that hold when the endpoint's time out of rotation ends or, if it is in rotation, when
/// it came back. In milliseconds since the epoch.
const STAMP: BitField = BitField {
    shift: 32,
    bits: 32,
};

const NOT_FREE: u64 = DRAINING.mask() | UNHEALTHY.mask() | OUT.mask();

impl RotationState {
    /// Whether the endpoint is in rotation without any restriction, as nearly always.
    pub(super) fn is_free(self) -> bool {
        self.0 & NOT_FREE == 0
    }

    /// Whether the endpoint counts against the maximum number of endpoints out of rotation.
    /// Draining and removed endpoints do not, because that maximum is calculated without them.
    pub(super) fn is_counted(self) -> bool {
        self.0 & (UNHEALTHY.mask() | OUT.mask()) != 0
            && self.0 & (DRAINING.mask() | WITHDRAWN.mask() | RETIRED.mask()) == 0
    }

    pub(super) fn has(self, flag: RotationFlag) -> bool {
        flag.field().read(self.0) == 1
    }

    pub(super) fn phase(self, now: u32) -> RotationPhase {
        let out = match OUT.read(self.0) {
            0 => return RotationPhase::In,
            1 => OutOfRotation::Ejected,
            _ => OutOfRotation::Open,
        };

        if (1..=OUT_MAX).contains(&self.stamp().wrapping_sub(now)) {
            RotationPhase::Out(out)
        } else {
            RotationPhase::HalfOpen(out)
        }
    }

    /// Whether the balancer prefers the endpoint: it is in rotation, or half-open with room for
    /// another of its `half_open` trial requests.
    pub(super) fn is_eligible(self, now: u32, half_open: u32) -> bool {
        self.is_serving(now) && (self.phase(now) == RotationPhase::In || self.has_room(half_open))
    }

    /// Whether the endpoint is neither draining, unhealthy nor out of rotation. A half-open one
    /// counts, even without room for a trial request.
    pub(super) fn is_serving(self, now: u32) -> bool {
        !self.has(RotationFlag::Draining)
            && !self.has(RotationFlag::Unhealthy)
            && !matches!(self.phase(now), RotationPhase::Out(_))
    }

    pub(super) fn why(self) -> Option<VerdictReason> {
        VerdictReason::from_number(WHY.read(self.0))
    }

    pub(super) fn stamp(self) -> u32 {
        STAMP.read(self.0)
    }

    /// Returns the endpoint's number of consecutive ejections. It falls by one for every `forget`
    /// milliseconds back in rotation.
    pub(super) fn times(self, now: u32, forget: u32) -> u32 {
        let times = TIMES.read(self.0);
        if OUT.read(self.0) != 0 {
            return times;
        }
        times.saturating_sub(now.wrapping_sub(self.stamp()) / forget.max(1))
    }

    /// Takes the endpoint out of rotation. `length` maps its ejections in a row to milliseconds.
    /// `None` if it is already out.
    pub(super) fn taken_out(
        self,
        out: OutOfRotation,
        why: VerdictReason,
        now: u32,
        forget: u32,
        length: impl Fn(u32) -> u32,
    ) -> Option<Self> {
        if OUT.read(self.0) != 0 {
            return None;
        }
        let times = self.times(now, forget) + 1;
        let word = WHY.put(OUT.put(self.0, out as u64), why as u64);
        Some(Self(word).out_until(now, times, length(times)))
    }

    fn out_until(self, now: u32, times: u32, length: u32) -> Self {
        let word = TIMES.put(self.0, u64::from(times).min(TIMES_MAX));
        Self(ADMITTED.put(PASSED.put(word, 0), 0)).with_stamp(now.wrapping_add(length.min(OUT_MAX)))
    }

    /// Sets the state's timestamp, to at least 1. The timestamp also identifies a round of
    /// half-open trial requests, where zero means none.
    fn with_stamp(self, stamp: u32) -> Self {
        Self(STAMP.put(self.0, u64::from(stamp.max(1))))
    }

    /// Returns the state with one more trial request admitted; `None` unless the endpoint is
    /// half-open and has room for one.
    pub(super) fn with_trial(self, now: u32, half_open: u32) -> Option<Self> {
        let room =
            matches!(self.phase(now), RotationPhase::HalfOpen(_)) && self.has_room(half_open);
        room.then(|| Self(ADMITTED.put(self.0, u64::from(ADMITTED.read(self.0)) + 1)))
    }

    /// Whether a half-open endpoint may admit another trial request, of at most `half_open`. It
    /// also may if all admitted ones have succeeded: a reload has then lowered `half_open`
    /// meanwhile, and the next success brings the endpoint back.
    fn has_room(self, half_open: u32) -> bool {
        let admitted = ADMITTED.read(self.0);
        admitted < half_open || admitted == PASSED.read(self.0)
    }

    /// Counts a successful trial request to a half-open endpoint in `round`. The last one needed
    /// puts the endpoint back into rotation.
    pub(super) fn passed(self, round: u32, half_open: u32, now: u32) -> Option<Self> {
        let passed = PASSED.read(self.0) + 1;
        let next = if passed >= half_open {
            self.restored(now)?
        } else {
            Self(PASSED.put(self.0, u64::from(passed)))
        };
        self.is_round(round, now).then_some(next)
    }

    /// Counts a failed trial request to a half-open endpoint in `round`, which takes the endpoint
    /// out of rotation again.
    pub(super) fn failed(
        self,
        round: u32,
        now: u32,
        length: impl Fn(OutOfRotation, u32) -> u32,
    ) -> Option<Self> {
        let RotationPhase::HalfOpen(out) = self.phase(now) else {
            return None;
        };
        let times = (TIMES.read(self.0) + 1).min(TIMES_MAX as u32);
        self.is_round(round, now)
            .then(|| self.out_until(now, times, length(out, times)))
    }

    /// Frees the slot of a trial request to a half-open endpoint that ended without an outcome.
    pub(super) fn abandoned(self, round: u32, now: u32) -> Option<Self> {
        let admitted = ADMITTED.read(self.0).checked_sub(1)?;
        self.is_round(round, now)
            .then(|| Self(ADMITTED.put(self.0, u64::from(admitted))))
    }

    fn is_round(self, round: u32, now: u32) -> bool {
        matches!(self.phase(now), RotationPhase::HalfOpen(_)) && self.stamp() == round
    }

    /// Ends an ejection early: the endpoint is half-open from now on.
    pub(super) fn half_opened(self, now: u32) -> Option<Self> {
        (self.phase(now) == RotationPhase::Out(OutOfRotation::Ejected))
            .then(|| self.with_stamp(now))
    }

    pub(super) fn restored(self, now: u32) -> Option<Self> {
        let word = STAMP.put(OUT.put(self.0, 0), u64::from(now));
        (OUT.read(self.0) != 0).then(|| Self(WHY.put(ADMITTED.put(PASSED.put(word, 0), 0), 0)))
    }

    pub(super) fn flagged(self, flag: RotationFlag, is_set: bool) -> Option<Self> {
        let next = Self(flag.field().put(self.0, u64::from(is_set)));
        (next != self).then_some(next)
    }
}

impl RotationFlag {
    const fn field(self) -> BitField {
        match self {
            Self::Draining => DRAINING,
            Self::Unhealthy => UNHEALTHY,
            Self::Withdrawn => WITHDRAWN,
            Self::Retired => RETIRED,
            Self::Unproven => UNPROVEN,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF_OPEN: u32 = 2;

    /// Applies events to one state. Each is `at event`: `e` ejects, `t` starts a test, `p`, `f` and
    /// `g` are a success, a failure and a missing outcome in the current round, `r` ends the
    /// ejection early, `look` does nothing. Expected after each: `in`, `out END`, `half TESTS`, or
    /// `-` if nothing changed.
    fn check(events: &str, expected: &str) {
        let mut state = RotationState::default();
        let shown: Vec<String> = events
            .split(", ")
            .map(|event| {
                let (at, what) = event.split_once(' ').expect("an event has a time");
                let now: u32 = at.parse().expect("milliseconds");
                let length = |times: u32| times * 100;
                let next = match what {
                    "e" => state.taken_out(
                        OutOfRotation::Ejected,
                        VerdictReason::Consecutive5xx,
                        now,
                        1_000,
                        length,
                    ),
                    "t" => state.with_trial(now, HALF_OPEN),
                    "p" => state.passed(state.stamp(), HALF_OPEN, now),
                    "late" => state.passed(state.stamp() - 1, HALF_OPEN, now),
                    "f" => state.failed(state.stamp(), now, |_, times| length(times)),
                    "g" => state.abandoned(state.stamp(), now),
                    "r" => state.half_opened(now),
                    "look" => Some(state),
                    other => panic!("{other}"),
                };

                let Some(next) = next else {
                    return "-".to_string();
                };

                state = next;
                match state.phase(now) {
                    RotationPhase::In => "in".to_string(),
                    RotationPhase::Out(_) => format!("out {}", state.stamp()),
                    RotationPhase::HalfOpen(_) => format!("half {}", ADMITTED.read(state.0)),
                }
            })
            .collect();
        assert_eq!(shown.join(", "), expected, "{events}");
    }

    #[test]
    fn an_endpoint_becomes_half_open_by_time_alone() {
        check(
            "0 e, 99 look, 99 t, 100 look, 100 t, 101 t, 101 t",
            "out 100, out 100, -, half 0, half 1, half 2, -",
        );
    }

    #[test]
    fn all_tests_of_a_round_must_succeed() {
        check(
            "0 e, 100 t, 100 t, 110 p, 110 look, 120 p",
            "out 100, half 1, half 2, half 2, half 2, in",
        );
        check(
            "0 e, 100 t, 100 t, 110 p, 120 f, 321 look",
            "out 100, half 1, half 2, half 2, out 320, half 0",
        );
    }

    #[test]
    fn late_outcomes_change_nothing() {
        check(
            "0 e, 50 p, 50 f, 100 t, 110 late",
            "out 100, -, -, half 1, -",
        );
        check("0 e, 10 e, 100 e", "out 100, -, -");
    }

    #[test]
    fn the_place_of_an_abandoned_test_is_free_again() {
        check(
            "0 e, 100 t, 100 t, 110 g, 110 t, 110 t",
            "out 100, half 1, half 2, half 1, half 2, -",
        );
        check("0 e, 100 g", "out 100, -");
    }

    #[test]
    fn each_ejection_in_a_row_is_longer_until_they_are_forgotten() {
        check(
            "0 e, 100 t, 100 f, 300 t, 300 f, 600 t, 600 t, 600 p, 600 p",
            "out 100, half 1, out 300, half 1, out 600, half 1, half 2, half 2, in",
        );
        check(
            "0 e, 100 t, 100 t, 100 p, 100 p, 200 e",
            "out 100, half 1, half 2, half 2, in, out 400",
        );
        check(
            "0 e, 100 t, 100 t, 100 p, 100 p, 1100 e",
            "out 100, half 1, half 2, half 2, in, out 1200",
        );
    }

    #[test]
    fn an_ejection_that_ends_early_leads_to_a_test() {
        check(
            "0 e, 10 r, 10 look, 10 t, 11 r",
            "out 100, half 0, half 0, half 1, -",
        );
    }

    #[test]
    fn a_time_that_wraps_around_keeps_no_endpoint_out() {
        let out = RotationState::default()
            .taken_out(
                OutOfRotation::Open,
                VerdictReason::ErrorRatio,
                u32::MAX - 10,
                1,
                |_| 100,
            )
            .expect("it was in");
        assert_eq!(out.phase(u32::MAX), RotationPhase::Out(OutOfRotation::Open));
        assert_eq!(out.phase(80), RotationPhase::Out(OutOfRotation::Open));
        assert_eq!(out.phase(90), RotationPhase::HalfOpen(OutOfRotation::Open));

        // A month later, when the difference exceeds half the range.
        assert_eq!(
            out.phase(90 + (1 << 31) + 1),
            RotationPhase::HalfOpen(OutOfRotation::Open)
        );
    }

    #[test]
    fn flags_and_ejections_are_independent() {
        let out = RotationState::default()
            .taken_out(
                OutOfRotation::Ejected,
                VerdictReason::SuccessRate,
                0,
                1,
                |_| 10,
            )
            .expect("it was in");

        let both = out
            .flagged(RotationFlag::Unhealthy, true)
            .expect("it was not raised");
        assert_eq!(both.flagged(RotationFlag::Unhealthy, true), None);
        assert!(!both.is_eligible(20, HALF_OPEN) && out.is_eligible(20, HALF_OPEN));

        let back = both.restored(20).expect("it was out");
        assert!(!back.is_free() && back.has(RotationFlag::Unhealthy));
        assert!(
            back.flagged(RotationFlag::Unhealthy, false)
                .expect("it was raised")
                .is_free()
        );

        let retired = out
            .flagged(RotationFlag::Retired, true)
            .expect("it was a member");
        assert!(out.is_counted() && !retired.is_counted());
    }
}
