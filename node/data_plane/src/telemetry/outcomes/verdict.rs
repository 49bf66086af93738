//! Judges the outcomes of one subject, at one node or summed over several.
//!
//! Failures are a problem by their share. Refusals are one only if they have taken the place of
//! successes, because anybody can cause them.

use crate::telemetry::problems::ProblemKind;
use api::outcomes::{Interruption, OutcomeCounts, SubjectKind, SubjectOutcomes};
use std::collections::BTreeMap;

/// This many failures are a problem if they come in a row, or are one in `FAILED_ONE_IN` of the
/// recent requests.
const FAILURES_MIN: u64 = 5;
const FAILED_ONE_IN: u64 = 20;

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

pub(super) fn has_failing_share(counts: OutcomeCounts) -> bool {
    // Refusals are left out, so that a flood hides no failures.
    counts.failed > 0 && counts.failed * FAILED_ONE_IN >= counts.failed + counts.served
}

pub(super) fn is_outage(it: &Interruption) -> bool {
    it.seconds >= OUTAGE_SECONDS
        && it.served_before.min(it.usually_served) >= SUCCESSES_MIN
        && it.unserved as f64 >= SUCCESSES_MIN + REFUSALS_GROWTH * it.usually_unserved
}

/// Whether a listener has no route for paths like those that it has served. They may be a small
/// share of its requests.
pub fn has_lost_paths(it: &SubjectOutcomes) -> bool {
    it.kind == SubjectKind::Listener && it.refused_at_known_paths >= REFUSALS_MIN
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

    let (failure, refusal) = (
        commonest(&it.failure_reasons),
        commonest(&it.refusal_reasons),
    );
    let mut change = it
        .change
        .as_ref()
        .map(|change| format!("; the last change before it: {change}"))
        .unwrap_or_default();

    if let minutes @ 1.. = it.quiet_s / 60 {
        change +=
            &format!("; it has had no request for {minutes} min, and one that succeeds ends this");
    }

    if failed >= FAILURES_MIN && has_failing_share(it.recent) {
        return Some((
            for_failures,
            format!(
                "{} % of its responses: {failure}{change}",
                failed * 100 / (failed + served)
            ),
        ));
    }

    if it.failed_in_a_row >= FAILURES_MIN {
        return Some((
            for_failures,
            format!(
                "{} requests since its last success: {failure}{change}",
                it.failed_in_a_row
            ),
        ));
    }

    if is_outage(&it.interruption) {
        let reason = if refusal.is_empty() { failure } else { refusal };
        return Some((
            for_outage,
            format!(
                "{} refused since its successes have stopped: {reason}{change}",
                it.interruption.unserved
            ),
        ));
    }

    let are_many = has_lost_paths(it)
        || refused >= REFUSALS_MIN && refused * REFUSED_ONE_IN >= it.recent.all();
    are_many.then_some((
        for_refusals?,
        format!(
            "{refused} of {} in 30 s: {refusal}{change}",
            it.recent.all()
        ),
    ))
}

pub(super) fn commonest(reasons: &BTreeMap<String, u64>) -> &str {
    reasons
        .iter()
        .max_by_key(|(_, weight)| **weight)
        .map_or("", |(text, _)| text)
}
