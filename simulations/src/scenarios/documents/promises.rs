//! The invariants of the scenario `documents`.

use super::{
    OF_REGIONS,
    ledger::{Action, Change, Content, DEAD_ENDPOINT, Ledger, Mark, Served},
};
use crate::{
    invariants::Violation,
    scenarios::cluster::plan::{ClusterPlan, Fault, FaultKind},
};
use serde_json::Value;
use std::time::Duration;

/// The time within which a node serves a change that it has received, and the simulated operator
/// records that.
const NOTICED_WITHIN: Duration = Duration::from_millis(200);

/// Returns the evidence if the invariant is broken.
type Check = fn(&Ledger, &ClusterPlan) -> Option<String>;

const ALL: [(u32, &str, Check); 7] = [
    (
        121,
        "in the end all nodes serve the same revision and list the same conflicts",
        disagreement,
    ),
    (
        122,
        "a node serves only whole documents that somebody has written",
        broken_document,
    ),
    (
        123,
        "an acknowledged change is served, replaced, or listed with the reason and the way back",
        lost_change,
    ),
    (
        124,
        "a refused change is not stored, and not served in the end",
        refused_but_kept,
    ),
    (125, "both sides of a cut can apply", refused_in_cut),
    (
        126,
        "a route that its author saw protected is not open without `allow_open`",
        opened_route,
    ),
    (
        127,
        "no node serves a change to a dead endpoint",
        dead_endpoint,
    ),
];

pub(super) fn violations(ledger: &Ledger, plan: &ClusterPlan) -> Vec<Violation> {
    ALL.iter()
        .filter_map(|(number, sentence, check)| {
            Some(Violation::new(*number, sentence, check(ledger, plan)?))
        })
        .collect()
}

pub(super) fn disagreement(ledger: &Ledger, plan: &ClusterPlan) -> Option<String> {
    plan.nodes.iter().enumerate().find_map(|(node, name)| {
        let (Some(first), Some(report)) = (ledger.reports.get(&0), ledger.reports.get(&node))
        else {
            return Some(format!("{name} gives no report"));
        };

        if let Some(why) = &report.hold {
            return Some(format!("{name} holds: {why}"));
        }

        if report.revision != first.revision {
            return Some(format!(
                "{name} serves {:?}, and {} {:?}",
                report.served.marks, plan.nodes[0], first.served.marks
            ));
        }

        let [own, other] = [report, first].map(|report| Value::from(report.conflicts.clone()));
        (own != other).then(|| format!("{name} lists {own}, and {} {other}", plan.nodes[0]))
    })
}

fn broken_document(ledger: &Ledger, plan: &ClusterPlan) -> Option<String> {
    ledger.served.iter().find_map(|served| {
        let is_written = |document: &str, change: &Change| {
            change.document == document
                && matches!(change.action, Action::Put(_))
                && change.sent.is_some_and(|sent| sent <= served.at)
        };

        let is_whole = |document: &str, marks: &[Mark]| {
            matches!(
                marks,
                [one, two]
                    if one == two
                        && ledger
                            .changes
                            .get(*one)
                            .is_some_and(|change| is_written(document, change))
            )
        };

        let (document, marks) = served
            .marks
            .iter()
            .find(|(document, marks)| !is_whole(document, marks))?;
        Some(format!(
            "{} serves {document} with the marks {marks:?} at {:?}",
            plan.nodes[served.node], served.at
        ))
    })
}

/// Finds an acknowledged change that was lost. Nodes fetch older revisions only once a minute, so
/// one node's history having it is enough.
fn lost_change(ledger: &Ledger, _: &ClusterPlan) -> Option<String> {
    let report = ledger.reports.values().next()?;
    ledger
        .changes
        .iter()
        .enumerate()
        .find_map(|(mark, change)| {
            let (revision, served) = (change.revision()?, report.served.mark(change.document));
            let is_served = match change.action {
                Action::Put(_) => served == Some(mark),
                Action::Remove => served.is_none(),
                Action::Undo | Action::Restore(_) => true,
            };

            let is_in_history = ledger.history_of(mark).any(|entry| {
                entry["state"] == "replaced" || entry["state"] == "served" && is_served
            });

            let is_listed = report.conflicts.iter().any(|conflict| {
                let is_explained = conflict["why"].as_str().is_some_and(|why| !why.is_empty());
                is_explained
                    && conflict["restore"]
                        == format!("shoal rollback {} {revision}", change.document)
            });
            (!is_in_history && !is_listed)
                .then(|| format!("m{mark}, the revision {revision} of {}", change.document))
        })
}

fn refused_but_kept(ledger: &Ledger, _: &ClusterPlan) -> Option<String> {
    let is_kept = |mark, change: &Change| {
        ledger.history_of(mark).next().is_some()
            || ledger
                .reports
                .values()
                .any(|it| it.served.mark(change.document) == Some(mark))
    };

    let (mark, change) = ledger
        .changes
        .iter()
        .enumerate()
        .find(|(mark, change)| change.is_refused() && is_kept(*mark, change))?;

    Some(format!("m{mark} of {}", change.document))
}

/// Finds a conflict-free change that was refused during the partition. A failure is allowed if a
/// member came or went meanwhile.
fn refused_in_cut(ledger: &Ledger, plan: &ClusterPlan) -> Option<String> {
    ledger
        .changes
        .iter()
        .enumerate()
        .filter(|(_, change)| OF_REGIONS.contains(&change.document))
        .find_map(|(mark, change)| {
            let during = change.sent?
                ..=change
                    .answer
                    .as_ref()
                    .map_or(Duration::MAX, |answer| answer.at);
            let disturbs = |fault: &Fault| match (&fault.kind, &change.answer) {
                (FaultKind::Clock { .. }, _) => false,
                (kind, None) => {
                    kind.ends_process() == Some(change.node) && during.contains(&fault.begins)
                }
                (_, Some(_)) => during.contains(&fault.begins) || during.contains(&fault.ends),
            };

            (change.revision().is_none() && !plan.faults.iter().any(disturbs))
                .then(|| format!("m{mark} got {:?}", change.answer))
        })
}

fn opened_route(ledger: &Ledger, plan: &ClusterPlan) -> Option<String> {
    ledger.served.iter().find_map(|served| {
        served.open.iter().find_map(|route| {
            let mark = served.mark(route)?;
            let change = ledger.changes.get(mark)?;

            // A rollback brings the same mark back, and its author may have seen the route open.
            let excuses = |other: &Change| match other.action {
                _ if other.sent.is_none_or(|sent| sent > served.at) => false,
                Action::Undo | Action::Restore(_)
                    if other.document == change.document && !other.is_refused() =>
                {
                    true
                }
                _ => other.document == "main" && other.allow_open,
            };

            (saw_protected(ledger, change) && !ledger.changes.iter().any(excuses)).then(|| {
                format!(
                    "{} serves {route} of m{mark} open at {:?}",
                    plan.nodes[served.node], served.at
                )
            })
        })
    })
}

/// Whether the change's route relies on the auth provider, and the node served a stored document
/// `main` with that provider throughout.
fn saw_protected(ledger: &Ledger, change: &Change) -> bool {
    let (Some(sent), Some(answer)) = (change.sent, &change.answer) else {
        return false;
    };

    let has_provider = |served: &Served| {
        let main = served
            .mark("main")
            .and_then(|mark| ledger.changes.get(mark));
        main.is_some_and(|main| {
            main.action == Action::Put(Content::Provider)
                && main.revision().is_some()
                && !is_on_trial(main, sent)
        })
    };

    let at_node = || {
        ledger
            .served
            .iter()
            .filter(|served| served.node == change.node)
    };

    matches!(
        change.action,
        Action::Put(Content::Answer | Content::Forward | Content::Contested)
    ) && at_node()
        .rfind(|served| served.at <= sent)
        .is_some_and(has_provider)
        && at_node()
            .filter(|served| (sent..=answer.at + NOTICED_WITHIN).contains(&served.at))
            .all(has_provider)
}

fn is_on_trial(change: &Change, at: Duration) -> bool {
    change.with_trial && change.answer.as_ref().is_none_or(|answer| answer.at > at)
}

fn dead_endpoint(ledger: &Ledger, plan: &ClusterPlan) -> Option<String> {
    ledger.served.iter().find_map(|served| {
        let mark = served.mark("shop")?;
        (ledger.changes.get(mark)?.action == Action::Put(Content::Service(DEAD_ENDPOINT))).then(
            || {
                format!(
                    "{} serves m{mark} at {:?}",
                    plan.nodes[served.node], served.at
                )
            },
        )
    })
}

#[cfg(test)]
mod tests {
    use super::{
        super::ledger::{Answer, FinalReport, LIVE_ENDPOINT},
        *,
    };
    use serde_json::json;

    /// Two nodes that serve four acknowledged changes.
    fn sound() -> Ledger {
        let contents = [
            ("main", Content::Provider),
            ("orders", Content::Answer),
            ("shop", Content::Service(LIVE_ENDPOINT)),
            ("east", Content::Nothing),
        ];
        let (mut ledger, mut report) = (Ledger::default(), FinalReport::default());
        for (mark, (document, content)) in contents.into_iter().enumerate() {
            let at = Duration::from_secs(mark as u64);
            let answer = Some(Answer {
                at,
                status: 200,
                body: json!({ "stored": true, "revision": format!("r{mark}") }),
            });

            ledger.add(Change {
                sent: Some(at),
                answer,
                ..Change::new(at, 0, document, Action::Put(content))
            });

            report.served.at = at;
            report
                .served
                .marks
                .insert(document.to_owned(), vec![mark, mark]);
            report
                .history
                .push(json!({ "message": format!("m{mark}"), "state": "served" }));
            ledger.served.push(report.served.clone());
        }

        ledger.reports = [(0, report.clone()), (1, report)].into();
        ledger
    }

    fn broken(edit: impl FnOnce(&mut Ledger)) -> Vec<u32> {
        let mut ledger = sound();
        edit(&mut ledger);

        violations(
            &ledger,
            &ClusterPlan {
                nodes: vec!["a", "b"],
                ..ClusterPlan::default()
            },
        )
        .iter()
        .map(|it| it.number)
        .collect()
    }

    #[test]
    fn each_invariant_is_broken_by_its_own_defect() {
        let refuse = |ledger: &mut Ledger, mark: Mark| {
            ledger.changes[mark]
                .answer
                .iter_mut()
                .for_each(|answer| answer.status = 409)
        };

        assert_eq!(broken(|_| {}), [0; 0]);
        assert_eq!(
            broken(|it| _ = it
                .reports
                .entry(1)
                .and_modify(|report| report.revision = "other".into())),
            [121]
        );
        assert_eq!(
            broken(|it| _ = it.served[3].marks.insert("orders".into(), vec![1])),
            [122]
        );
        assert_eq!(
            broken(|it| it
                .reports
                .values_mut()
                .for_each(|report| report.history[1]["state"] = "lost".into())),
            [123]
        );
        assert_eq!(broken(|it| refuse(it, 1)), [124]);
        assert_eq!(broken(|it| it.changes[3].answer = None), [125]);
        assert_eq!(
            broken(|it| _ = it.served[3].open.insert("orders".into())),
            [126]
        );
        assert_eq!(
            broken(|it| it.changes[2].action = Action::Put(Content::Service(DEAD_ENDPOINT))),
            [127]
        );
    }

    #[test]
    fn a_listed_change_and_a_route_that_was_opened_with_consent_break_nothing() {
        let found = broken(|ledger| {
            for report in ledger.reports.values_mut() {
                report.history[1]["state"] = "lost".into();
                report.conflicts.push(
                    json!({ "why": "another came later", "restore": "shoal rollback orders r1" }),
                );
            }

            ledger.served[3].open.insert("orders".into());
            ledger.changes[0].allow_open = true;
        });
        assert_eq!(found, [0; 0]);
    }
}
