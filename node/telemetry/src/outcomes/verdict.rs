//! Judges the outcomes of one subject, at one node or summed over several.
//!
//! Failures are a problem by their share. Refusals are one only if they have taken the place of
//! successes, because anybody can cause them.

use crate::problems::ProblemKind;
use api::outcomes::{Interruption, OutcomeCounts, SubjectKind, SubjectOutcomes, WeightedReason};
use std::ops::RangeInclusive;

/// This many failures are a problem if they come in a row, or are one in `FAILED_ONE_IN` of the
/// recent requests.
const FAILURES_MIN: u64 = 5;
const FAILED_ONE_IN: u64 = 20;

/// A smaller share is enough if it goes on, unlike the requests that one restart breaks.
const LASTING_READINGS: u64 = 4;
const LASTING_FAILED_ONE_IN: u64 = 100;

/// This many recent refusals are a note if they are one in `REFUSED_ONE_IN` of the requests.
const REFUSALS_MIN: u64 = 10;
const REFUSED_ONE_IN: u64 = 5;

/// An interruption is an outage after this many seconds and this many missed successes, if as many
/// were seen before it.
const OUTAGE_SECONDS: f64 = 18.0;
const SUCCESSES_MIN: f64 = 8.0;

/// The factor by which refusals have to exceed their usual rate. Otherwise the successful callers
/// have merely left.
const REFUSALS_GROWTH: f64 = 1.5;

/// A change that was made at most this many seconds before refusals began is their likely cause.
const CHANGE_SECONDS: u64 = 35;

/// After a change, refusals count if they are this share of the usual successes.
const SHARE_AFTER_CHANGE: f64 = 0.02;

/// Without a change, this share of the usual successes has to be missing. There are then about as
/// many refusals as missing successes, or some more if callers retry.
const SHARE_MISSING: f64 = 0.2;
const REFUSED_FOR_MISSING: RangeInclusive<f64> = 0.6..=5.0;

pub(super) fn has_failing_share(counts: OutcomeCounts, failing_readings: u64) -> bool {
    let one_in = if failing_readings >= LASTING_READINGS {
        LASTING_FAILED_ONE_IN
    } else {
        FAILED_ONE_IN
    };

    // Refusals are left out, so that a flood hides no failures.
    counts.failed > 0 && counts.failed * one_in >= counts.failed + counts.served
}

pub(super) fn is_outage(it: &Interruption) -> bool {
    it.seconds >= OUTAGE_SECONDS
        && it.served_before.min(it.usually_served) >= SUCCESSES_MIN
        && it.unserved as f64 >= SUCCESSES_MIN + REFUSALS_GROWTH * it.usually_unserved
}

/// Whether refusals have taken the place of a part of the successes. A change just before them is
/// evidence, so fewer are enough then.
pub fn has_shifted(it: &SubjectOutcomes) -> bool {
    let shift = it.shift;
    if shift.seconds < OUTAGE_SECONDS
        || shift.more_refused < REFUSALS_MIN as f64
        || shift.usually_served < SUCCESSES_MIN
    {
        return false;
    }

    let missing = shift.usually_served - shift.served as f64;
    let noise = shift.usually_served.sqrt();
    let follows_change = it
        .possible_cause
        .as_ref()
        .is_some_and(|change| change.before_s <= CHANGE_SECONDS);
    let may_be_replaced = shift.more_refused >= SHARE_AFTER_CHANGE * shift.usually_served
        && missing + noise >= shift.more_refused / 2.0;
    let is_replaced = missing >= (3.0 * noise).max(SHARE_MISSING * shift.usually_served)
        && REFUSED_FOR_MISSING.contains(&(shift.more_refused / missing));

    is_replaced || (follows_change && may_be_replaced)
}

/// Whether a listener has no route for paths like those that it has served, which may be a small
/// share of its requests, or a route refuses most of its requests at paths that were served.
pub fn has_lost_paths(it: &SubjectOutcomes) -> bool {
    let least = match it.kind {
        SubjectKind::Listener => REFUSALS_MIN,
        SubjectKind::Route => REFUSALS_MIN.max(it.recent.served),
        SubjectKind::Provider | SubjectKind::Service => return false,
    };
    it.refused_at_known_paths >= least
}

/// Returns the subject's problem or note with its cause.
pub fn judge(it: &SubjectOutcomes) -> Option<(ProblemKind, String)> {
    use ProblemKind::*;

    let (for_failures, for_outage, for_refusals) = match it.kind {
        SubjectKind::Listener => (ListenerFailing, ListenerFailing, Some(ListenerRefusing)),
        SubjectKind::Provider => (ProviderFailing, ProviderFailing, Some(ProviderRefusing)),
        SubjectKind::Route => (ServerErrors, RouteFailing, Some(RouteRefusing)),
        SubjectKind::Service => (ServiceFailing, ServiceFailing, None),
    };

    let OutcomeCounts {
        served,
        refused,
        failed,
    } = it.recent;

    let failure = commonest(&it.failures);
    let refusal = commonest(&it.refusals);
    let mut change = it
        .change
        .as_ref()
        .map(|change| format!("; last change: {change}"))
        .unwrap_or_default();

    if let minutes @ 1.. = it.quiet_s / 60 {
        change +=
            &format!("; no requests for {minutes} min (clears on the next successful request)");
    }

    if has_many_failures(it) {
        return Some((
            for_failures,
            format!(
                "{}% of requests failed: {failure}{change}",
                failed * 100 / (failed + served)
            ),
        ));
    }

    if it.failed_in_a_row >= FAILURES_MIN {
        return Some((
            for_failures,
            format!(
                "{} requests failed since the last success: {failure}{change}",
                it.failed_in_a_row
            ),
        ));
    }

    if is_outage(&it.interruption) {
        let reason = if refusal.is_empty() { failure } else { refusal };
        return Some((
            for_outage,
            format!(
                "{} requests failed or were rejected in this outage: {reason}{change}",
                it.interruption.unserved
            ),
        ));
    }

    if has_shifted(it) {
        return Some((
            for_outage,
            format!(
                "{refused} of {} requests rejected in the last 30s, and successful requests \
                 are below normal: {refusal}{change}",
                it.recent.all()
            ),
        ));
    }

    let are_many = has_lost_paths(it)
        || refused >= REFUSALS_MIN && refused * REFUSED_ONE_IN >= it.recent.all();
    are_many.then_some((
        for_refusals?,
        format!(
            "{refused} of {} requests rejected in the last 30s: {refusal}{change}",
            it.recent.all()
        ),
    ))
}

fn has_many_failures(it: &SubjectOutcomes) -> bool {
    it.recent.failed >= FAILURES_MIN && has_failing_share(it.recent, it.failing_readings)
}

/// Returns the reason by which [`judge`] has decided.
pub fn leading_reason(it: &SubjectOutcomes) -> Option<&WeightedReason> {
    let failure = WeightedReason::leading(&it.failures);
    if has_many_failures(it) || it.failed_in_a_row >= FAILURES_MIN {
        failure
    } else {
        WeightedReason::leading(&it.refusals).or(failure)
    }
}

fn commonest(reasons: &[WeightedReason]) -> String {
    WeightedReason::leading(reasons)
        .map(ToString::to_string)
        .unwrap_or_default()
}
