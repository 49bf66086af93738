//! Tests each invariant with a run that breaks it and with one that barely keeps it.

use super::{
    super::ledger::{Allowance, NO_RESPONSE, Problem, QuotaCount, Start},
    *,
};

#[track_caller]
fn check(ledger: Ledger, expected: Option<u32>) {
    assert_eq!(
        violations(&ledger)
            .iter()
            .map(|violation| violation.number)
            .collect::<Vec<_>>(),
        Vec::from_iter(expected)
    );
}

fn answer(node: &'static str, millis: u64, status: u16) -> Answer {
    Answer {
        at: Duration::from_millis(millis),
        node,
        status,
    }
}

#[test]
fn a_refusal_needs_an_allowance_for_its_node_time_and_status_and_none_covers_401() {
    for (answer, expected) in [
        (answer("b", 0, 200), None),
        (answer("a", 1_000, 429), None),
        (answer("a", 1_999, 429), None),
        (answer("a", 999, 429), Some(201)),
        (answer("a", 2_000, 429), Some(201)),
        (answer("b", 1_500, 429), Some(201)),
        (answer("a", 1_500, 503), Some(201)),
        (answer("a", 1_500, NO_RESPONSE), Some(201)),
        (answer("a", 1_500, 401), Some(200)),
    ] {
        let allowances = [429, 401].map(|status| Allowance {
            node: "a",
            status,
            during: Duration::from_secs(1)..Duration::from_secs(2),
        });
        check(
            Ledger {
                answers: vec![answer],
                allowances: allowances.into(),
                ..Ledger::default()
            },
            expected,
        );
    }
}

#[test]
fn a_key_has_one_id() {
    for (second, expected) in [("b", None), ("a", Some(218))] {
        let ids = [("a", "1"), (second, "2")].map(|(key, id)| (key.into(), id.into()));
        let ledger = Ledger {
            ids: ids.into(),
            ..Ledger::default()
        };
        check(ledger, expected);
    }
}

#[test]
fn a_record_has_to_be_at_every_node() {
    for (status, expected) in [(200, None), (401, Some(202)), (404, Some(202))] {
        let lookups = [answer("a", 0, 200), answer("b", 0, status)]
            .map(|answer| ("a key".to_owned(), answer));
        check(
            Ledger {
                lookups: lookups.into(),
                ..Ledger::default()
            },
            expected,
        );
    }
}

#[test]
fn a_quota_count_has_to_be_exact() {
    for (counted, expected) in [(51, Some(203)), (52, None), (53, Some(203))] {
        check(
            Ledger {
                counts: vec![QuotaCount {
                    tenant: 0,
                    node: "a",
                    used: 52,
                    counted,
                }],
                ..Ledger::default()
            },
            expected,
        );
    }
}

#[test]
fn a_revoked_key_may_work_only_before_its_deadline() {
    for (millis, status, expected) in [
        (999, 200, None),
        (1_000, 503, None),
        (1_000, 401, None),
        (1_000, 200, Some(204)),
    ] {
        check(
            Ledger {
                revoked: vec![(Duration::from_secs(1), answer("a", millis, status))],
                ..Ledger::default()
            },
            expected,
        );
    }
}

#[test]
fn a_problem_has_to_name_its_nodes_and_to_end() {
    let between = || Expected::Between("a", vec!["b", "c"]);
    for (expected, listed, broken) in [
        (between(), vec![("link_broken", "c a")], None),
        (
            between(),
            vec![("link_broken", "a"), ("link_broken", "b c")],
            Some(205),
        ),
        (between(), vec![], Some(205)),
        (
            Expected::Kind("keys_stale"),
            vec![("keys_stale", "a")],
            None,
        ),
        (
            Expected::Kind("keys_stale"),
            vec![("keys_stale", "b"), ("member_gone", "a")],
            Some(205),
        ),
        (Expected::Healed, vec![("member_gone", "b")], None),
        (
            Expected::Healed,
            vec![("member_gone", "b"), ("records_differ", "a b")],
            Some(206),
        ),
    ] {
        let problems = listed
            .into_iter()
            .map(|(kind, text)| Problem {
                kind: kind.into(),
                text: text.into(),
            })
            .collect();
        check(
            Ledger {
                statuses: vec![Status {
                    at: Duration::ZERO,
                    node: "a",
                    expected,
                    problems,
                }],
                ..Ledger::default()
            },
            broken,
        );
    }
}

#[test]
fn a_node_has_to_be_ready_in_time() {
    for (unready_for, expected) in [
        (READY_WITHIN, None),
        (READY_WITHIN + Duration::from_millis(1), Some(207)),
    ] {
        check(
            Ledger {
                starts: vec![Start {
                    node: "a",
                    unready_for,
                }],
                ..Ledger::default()
            },
            expected,
        );
    }
}

#[test]
fn no_command_may_fail() {
    check(Ledger::default(), None);
    check(
        Ledger {
            failures: vec!["refused".to_owned()],
            ..Ledger::default()
        },
        Some(208),
    );
}
