//! The invariants of the scenario `churn`. They read only the ledger, and use none of the product's
//! code.

#[cfg(test)]
mod tests;

use super::ledger::{Answer, Expected, Ledger, Status};
use crate::invariants::Violation;
use std::time::Duration;

/// The time in which a node that can reach the others becomes ready. It includes the pause between
/// two attempts to connect.
pub(super) const READY_WITHIN: Duration = Duration::from_secs(30);

/// The kinds of problems that have to end once the network works. `member_gone` rightly stays after
/// a death.
const PASSING_KINDS: [&str; 7] = [
    "waiting_for_records",
    "link_broken",
    "records_differ",
    "keys_stale",
    "node_refused",
    "views_disagree",
    "member_silent",
];

/// Returns the evidence if the invariant is broken.
type Check = fn(&Ledger) -> Option<String>;

const ALL: [(u32, &str, Check); 10] = [
    (200, "a valid, confirmed key never gets 401", unknown_key),
    (
        201,
        "a caller with a valid key who stays below its limit is served",
        refused_caller,
    ),
    (
        202,
        "a confirmed record or document reaches every connected node, and is not lost",
        missing_record,
    ),
    (203, "quota counts survive", wrong_count),
    (
        204,
        "a revoked key stops working, after `stale_ok` also on a side that is cut off",
        accepted_revoked_key,
    ),
    (
        205,
        "a lasting broken link and what stays out of sync are problems that name the nodes",
        unreported_problem,
    ),
    (
        206,
        "no problem with links or records remains after the network has healed",
        remaining_problem,
    ),
    (
        207,
        "a node that can reach the others becomes ready by itself",
        late_start,
    ),
    (
        208,
        "nodes start, meet and stop, and carry out the operator's commands",
        |ledger| ledger.failures.first().cloned(),
    ),
    (218, "an imported key has one id", second_id),
];

pub(super) fn violations(ledger: &Ledger) -> Vec<Violation> {
    ALL.into_iter()
        .filter_map(|(number, sentence, check)| {
            Some(Violation::new(number, sentence, check(ledger)?))
        })
        .collect()
}

fn describe<'a>(answers: impl Iterator<Item = &'a Answer>) -> Option<String> {
    let answers: Vec<_> = answers.collect();
    let (Answer { at, node, status }, last) = (answers.first()?, answers.last()?);
    Some(format!(
        "{node} answered {status} at {at:?}, the first of {} until {:?}",
        answers.len(),
        last.at
    ))
}

fn unknown_key(ledger: &Ledger) -> Option<String> {
    describe(ledger.answers.iter().filter(|answer| answer.status == 401))
}

fn refused_caller(ledger: &Ledger) -> Option<String> {
    let is_allowed = |answer: &Answer| {
        ledger.allowances.iter().any(|it| {
            it.node == answer.node && it.status == answer.status && it.during.contains(&answer.at)
        })
    };

    describe(
        ledger
            .answers
            .iter()
            .filter(|answer| ![200, 401].contains(&answer.status) && !is_allowed(answer)),
    )
}

fn missing_record(ledger: &Ledger) -> Option<String> {
    let (record, Answer { at, node, status }) = ledger
        .lookups
        .iter()
        .find(|(_, answer)| answer.status != 200)?;
    Some(format!(
        "{node} still answered {status} for {record} at {at:?}"
    ))
}

fn wrong_count(ledger: &Ledger) -> Option<String> {
    let wrong: Vec<_> = ledger
        .counts
        .iter()
        .filter(|count| count.counted != count.used)
        .collect();
    let first = wrong.first()?;
    let example = format!(
        "tenant {} has used {}, and {} counts {}",
        first.tenant, first.used, first.node, first.counted
    );

    Some(format!(
        "{} of {} counts are wrong: {example}",
        wrong.len(),
        ledger.counts.len()
    ))
}

fn accepted_revoked_key(ledger: &Ledger) -> Option<String> {
    describe(
        ledger
            .revoked
            .iter()
            .filter(|(from, answer)| answer.at >= *from && answer.status == 200)
            .map(|(_, answer)| answer),
    )
}

fn second_id(ledger: &Ledger) -> Option<String> {
    let mut neighbours = ledger.ids.iter().zip(ledger.ids.iter().skip(1));
    let ((key, one), (_, other)) = neighbours.find(|(one, other)| one.0 == other.0)?;
    Some(format!("{key} has the ids {one} and {other}"))
}

pub(super) fn is_as_expected(status: &Status) -> bool {
    let mut problems = status.problems.iter();
    match &status.expected {
        Expected::Between(one, others) => problems
            .any(|it| it.text.contains(one) && others.iter().any(|other| it.text.contains(other))),
        Expected::Kind(kind) => {
            problems.any(|it| it.kind == *kind && it.text.contains(status.node))
        }
        Expected::Healed => problems.all(|it| !PASSING_KINDS.contains(&it.kind.as_str())),
    }
}

fn unreported_problem(ledger: &Ledger) -> Option<String> {
    let Status {
        at,
        node,
        expected,
        problems,
    } = ledger
        .statuses
        .iter()
        .find(|it| !matches!(it.expected, Expected::Healed) && !is_as_expected(it))?;

    Some(format!(
        "at {at:?}, {node} lacks {expected:?} and lists {problems:?}"
    ))
}

fn remaining_problem(ledger: &Ledger) -> Option<String> {
    let Status {
        at, node, problems, ..
    } = ledger
        .statuses
        .iter()
        .find(|it| matches!(it.expected, Expected::Healed) && !is_as_expected(it))?;
    Some(format!("at {at:?}, {node} lists {problems:?}"))
}

fn late_start(ledger: &Ledger) -> Option<String> {
    let start = ledger
        .starts
        .iter()
        .find(|start| start.unready_for > READY_WITHIN)?;
    Some(format!(
        "{} was not ready for {:?}",
        start.node, start.unready_for
    ))
}
