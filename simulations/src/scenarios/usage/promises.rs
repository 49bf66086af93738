//! The invariants that compare the nodes' usage reports with the responses that callers received.

use super::{
    ledger::{Answered, Ledger, Report, Sums, add},
    run::NODES,
};
use crate::invariants::Violation;
use std::time::Duration;

/// The longest period of usage counts that a killed node may lose, according to the manual.
const LOST_MAX: Duration = Duration::from_secs(6);

/// Returns what is wrong with a report.
type Check = fn(&Ledger, &Report) -> Option<String>;

const CHECKS: [(u32, &str, Check); 5] = [
    (170, "no report has more than was answered", exceeds),
    (171, "all nodes report the same sums", differs),
    (
        172,
        "after cuts and orderly stops, reports are exact and say that nothing is missing",
        is_inexact,
    ),
    (
        173,
        "a kill takes at most the last 6 s of the killed node",
        loses_more,
    ),
    (
        174,
        "a report that lacks something says so, and names a killed node",
        conceals,
    ),
];

pub(super) fn violations(ledger: &Ledger) -> Vec<Violation> {
    let first_broken = |(number, sentence, check): (u32, _, Check)| {
        let (Report { node, step, at, .. }, wrong) = ledger
            .reports
            .iter()
            .find_map(|report| Some((report, check(ledger, report)?)))?;
        Some(Violation::new(
            number,
            sentence,
            format!(
                "the report by {step} of {} at {at:?}: {wrong}",
                NODES[*node]
            ),
        ))
    };

    CHECKS.into_iter().filter_map(first_broken).collect()
}

pub(super) fn summary(ledger: &Ledger) -> String {
    let reported = ledger.reports.last().map_or(0, |report| {
        report.sums.values().map(|counts| counts[0]).sum::<u64>()
    });
    format!(
        "{}, of which {reported} are in the last of {} reports",
        ledger.answered.len(),
        ledger.reports.len()
    )
}

fn exceeds(ledger: &Ledger, report: &Report) -> Option<String> {
    first_greater(
        &report.sums,
        &sums(ledger, report, |answered| answered.sent <= report.at),
    )
}

fn differs(ledger: &Ledger, report: &Report) -> Option<String> {
    let first = ledger.reports.iter().find(|other| {
        other.after.is_some() && (other.after, other.step) == (report.after, report.step)
    })?;
    let wrong = first_greater(&report.sums, &first.sums)
        .or_else(|| first_greater(&first.sums, &report.sums))?;
    Some(format!("beside that of {}, {wrong}", NODES[first.node]))
}

fn is_inexact(ledger: &Ledger, report: &Report) -> Option<String> {
    let event = report
        .after
        .filter(|_| killed_before(ledger, report).is_none())?;
    let doubt = || {
        (report.has_silent || !report.missing.is_empty())
            .then(|| format!("it has silent members or misses {:?}", report.missing))
    };

    Some(format!(
        "after {event}, {}",
        lacks(ledger, report, |_| true).or_else(doubt)?
    ))
}

fn loses_more(ledger: &Ledger, report: &Report) -> Option<String> {
    let (node, at) = report.after.and(killed_before(ledger, report))?;
    lacks(ledger, report, |answered| {
        answered.node != node || answered.at + LOST_MAX < at || answered.sent > at
    })
}

fn conceals(ledger: &Ledger, report: &Report) -> Option<String> {
    let says_so = match killed_before(ledger, report) {
        Some((node, _)) => report
            .missing
            .contains(&("unfinished".into(), NODES[node].into())),
        None => !report.missing.is_empty(),
    };

    lacks(ledger, report, |_| true).filter(|_| !says_so && !report.has_silent)
}

fn killed_before(ledger: &Ledger, report: &Report) -> Option<(usize, Duration)> {
    ledger.kill.filter(|(_, at)| *at <= report.asked)
}

/// Describes what the report lacks, if anything, of the requests that satisfy `is_due` and were
/// answered before it was requested.
fn lacks(ledger: &Ledger, report: &Report, is_due: impl Fn(&Answered) -> bool) -> Option<String> {
    first_greater(
        &sums(ledger, report, |answered| {
            answered.at < report.asked && is_due(answered)
        }),
        &report.sums,
    )
}

/// Sums up the answered requests that satisfy `is_meant`, grouped in the same way as the report.
fn sums(ledger: &Ledger, report: &Report, is_meant: impl Fn(&Answered) -> bool) -> Sums {
    let mut sums = Sums::new();
    for answered in ledger.answered.iter().filter(|answered| is_meant(answered)) {
        add(
            &mut sums,
            if report.step == "minute" {
                ""
            } else {
                answered.client
            },
            answered.route,
            answered.counts,
        );
    }

    sums
}

fn first_greater(sums: &Sums, bounds: &Sums) -> Option<String> {
    sums.iter().find_map(|(row, counts)| {
        let bound = bounds.get(row).copied().unwrap_or_default();
        counts
            .iter()
            .zip(bound)
            .any(|(count, bound)| *count > bound)
            .then(|| format!("{row:?} has {counts:?} against {bound:?}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node `a` has answered a request at 3 s and at 5 s, and may be killed at 10 s. Two nodes
    /// report these numbers at 20 s.
    fn broken(is_killed: bool, reported: [u64; 2], unfinished: Option<&str>) -> Vec<u32> {
        let seconds = Duration::from_secs;
        let answered = |at| Answered {
            node: 0,
            sent: seconds(at),
            at: seconds(at),
            client: "acme",
            route: "items",
            counts: [1, 0, 0, 1],
        };

        let report = |node: usize| Report {
            node,
            step: "day",
            asked: seconds(20),
            at: seconds(21),
            sums: [(
                ("acme".into(), "items".into()),
                [reported[node], 0, 0, reported[node]],
            )]
            .into(),
            has_silent: false,
            missing: unfinished
                .map(|node| ("unfinished".into(), node.into()))
                .into_iter()
                .collect(),
            after: Some("it"),
        };

        let (answered, reports, kill) = (
            [3, 5].map(answered).into(),
            [0, 1].map(report).into(),
            is_killed.then_some((0, seconds(10))),
        );

        violations(&Ledger {
            answered,
            reports,
            kill,
            ..Ledger::default()
        })
        .iter()
        .map(|violation| violation.number)
        .collect()
    }

    #[test]
    fn a_report_that_is_off_by_one_request_breaks_its_invariant() {
        assert_eq!(broken(false, [2, 2], None), [0; 0]);
        assert_eq!(broken(false, [3, 3], None), [170]);
        assert_eq!(broken(false, [1, 1], None), [172, 174]);
        assert_eq!(broken(false, [2, 2], Some("a")), [172]);
        assert_eq!(broken(true, [1, 1], Some("a")), [0; 0]);
        assert_eq!(broken(true, [1, 2], Some("a")), [171]);
        assert_eq!(broken(true, [0, 0], Some("a")), [173]);
        assert_eq!(broken(true, [1, 1], Some("b")), [174]);
    }
}
