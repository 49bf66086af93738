//! The cache invariants: a caller gets only responses that are meant for it, and that are not older
//! than purges allow.

use super::ledger::{Answer, Confirmation, Ledger, Page, Read};
use crate::{
    invariants::Violation,
    scenarios::cluster::plan::{ClusterPlan, FaultKind},
};
use std::time::Duration;

/// The time within which a purge must reach all nodes, provided that no node is partitioned or down
/// meanwhile.
pub(super) const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(5);

/// How long requests may still fail after a node or an endpoint is back.
const SERVING_WITHIN: Duration = Duration::from_secs(1);

/// The `Cache-Status` marker of a local cache hit. The next two mark a response from the region's
/// cache, and one purged during its fetch.
const HIT: &str = "; hit";
const FROM_REGION: &str = "detail=region";
const PURGED: &str = "detail=purged";

type Check = fn(&Ledger, &ClusterPlan) -> Option<String>;

const ALL: [(u32, &str, Check); 5] = [
    (
        141,
        "no caller gets a body that is meant for another caller, language or URL",
        foreign_body,
    ),
    (
        142,
        "a node that has confirmed a purge serves no older version to a later request",
        old_after_confirmation,
    ),
    (
        143,
        "five seconds after the last cut, no node serves what a running node has purged",
        old_after_repair,
    ),
    (
        144,
        "purges are confirmed, and responses come from the nodes' own caches and from their \
         regions",
        missing_events,
    ),
    (
        145,
        "a request fails only if its node or its endpoint does",
        unexcused_failure,
    ),
];

pub(super) fn violations(ledger: &Ledger, plan: &ClusterPlan) -> Vec<Violation> {
    check_all(&ALL, ledger, plan)
}

/// Checks only the first two cache invariants, which apply even if a run has no cache hits and its
/// faults never end.
pub(super) fn content_violations(ledger: &Ledger, plan: &ClusterPlan) -> Vec<Violation> {
    check_all(&ALL[..2], ledger, plan)
}

fn check_all(
    invariants: &[(u32, &'static str, Check)],
    ledger: &Ledger,
    plan: &ClusterPlan,
) -> Vec<Violation> {
    invariants
        .iter()
        .filter_map(|(number, sentence, check)| {
            Some(Violation::new(*number, sentence, check(ledger, plan)?))
        })
        .collect()
}

pub(super) fn summary(ledger: &Ledger, plan: &ClusterPlan) -> String {
    let after_repair = late_reads(ledger, plan)
        .map(|(.., late)| late)
        .max()
        .unwrap_or_default();

    format!(
        "200: {}, other: {}; hits: {}, from the region: {}, stale: {}, fetches: {}, purged while \
         fetched: {}; purges: {}, the last old body {after_repair:.1?} after a repair began",
        answered(ledger).count(),
        ledger.reads.len() - answered(ledger).count(),
        count(ledger, HIT),
        count(ledger, FROM_REGION),
        count(ledger, "detail=stale"),
        ledger.fetches.len(),
        count(ledger, PURGED),
        ledger.confirmations.len(),
    )
}

fn answered(ledger: &Ledger) -> impl Iterator<Item = (&Read, &Answer)> {
    ledger
        .reads
        .iter()
        .filter_map(|read| Some((read, read.answer.as_ref()?)))
}

fn count(ledger: &Ledger, words: &str) -> usize {
    answered(ledger)
        .filter(|(_, answer)| answer.cache_status.contains(words))
        .count()
}

fn foreign_body(ledger: &Ledger, plan: &ClusterPlan) -> Option<String> {
    answered(ledger).find_map(|(read, answer)| {
        let asked = read
            .question
            .resource
            .label(&ledger.keys[read.question.key].id, read.question.language);
        (answer.label != asked).then(|| {
            format!(
                "{} was asked for {asked} at {:?}, and sent {}",
                plan.nodes[read.node], read.began, answer.label
            )
        })
    })
}

/// Each request that has got a version whose purge had been confirmed, by any node, before it
/// began.
fn old_reads(ledger: &Ledger) -> impl Iterator<Item = (&Read, &Confirmation)> {
    answered(ledger).flat_map(|(read, answer)| {
        let is_newer = |purge: &&Confirmation| {
            purge.scope.covers(read.question.resource) && purge.version > answer.version
        };
        ledger.confirmations[..read.confirmations]
            .iter()
            .filter(is_newer)
            .map(move |purge| (read, purge))
    })
}

fn old_after_confirmation(ledger: &Ledger, plan: &ClusterPlan) -> Option<String> {
    old_reads(ledger)
        .find(|(read, purge)| purge.nodes.contains(&read.node))
        .map(|(read, purge)| describe(read, purge, plan))
}

/// Returns the reads of purged versions whose purge must reach all nodes, each with the time since
/// the purge could begin to spread.
fn late_reads<'a>(
    ledger: &'a Ledger,
    plan: &'a ClusterPlan,
) -> impl Iterator<Item = (&'a Read, &'a Confirmation, Duration)> {
    old_reads(ledger).filter_map(|(read, purge)| {
        Some((
            read,
            purge,
            read.began.checked_sub(repair_begins(purge, plan)?)?,
        ))
    })
}

fn old_after_repair(ledger: &Ledger, plan: &ClusterPlan) -> Option<String> {
    late_reads(ledger, plan)
        .find(|(.., late)| *late > CAUGHT_UP_WITHIN)
        .map(|(read, purge, _)| describe(read, purge, plan))
}

/// Returns the start of the first period of `CAUGHT_UP_WITHIN` without message loss after a purge.
/// `None` if all nodes that have confirmed the purge stop before then, because purges are kept only
/// in memory.
fn repair_begins(purge: &Confirmation, plan: &ClusterPlan) -> Option<Duration> {
    let ends = plan
        .faults
        .iter()
        .map(|fault| fault.ends)
        .filter(|ends| *ends > purge.answered);

    let is_calm = |from: &Duration| {
        plan.during(*from, *from + CAUGHT_UP_WITHIN)
            .all(|it| it.ends == *from || !it.kind.may_lose_messages())
    };

    let begins = ends.chain([purge.answered]).filter(is_calm).min()?;
    let keeps_running = |node: &usize| {
        plan.during(purge.sent, begins)
            .all(|fault| fault.kind.ends_process() != Some(*node))
    };

    purge.nodes.iter().any(keeps_running).then_some(begins)
}

fn missing_events(ledger: &Ledger, plan: &ClusterPlan) -> Option<String> {
    let from_region = count(ledger, FROM_REGION);
    let is_spread = ledger
        .confirmations
        .iter()
        .any(|purge| purge.nodes.len() > 1);
    (!is_spread || from_region == 0 || count(ledger, HIT) <= from_region)
        .then(|| summary(ledger, plan))
}

fn unexcused_failure(ledger: &Ledger, plan: &ClusterPlan) -> Option<String> {
    let is_excused = |read: &Read| {
        let loss = FaultKind::Loss {
            region: plan.places[read.node].region,
        };
        let mut faults = plan.during(
            read.began.saturating_sub(SERVING_WITHIN),
            read.began + read.took,
        );
        read.question.resource.page == Page::Brief
            || faults
                .any(|fault| fault.kind == loss || fault.kind.ends_process() == Some(read.node))
    };

    let read = ledger
        .reads
        .iter()
        .find(|read| read.answer.is_none() && !is_excused(read))?;

    Some(format!(
        "{} was asked for {} at {:?}, and failed after {:?}",
        plan.nodes[read.node], read.question.resource, read.began, read.took
    ))
}

fn describe(read: &Read, purge: &Confirmation, plan: &ClusterPlan) -> String {
    let (
        node,
        resource,
        Confirmation {
            version, answered, ..
        },
    ) = (plan.nodes[read.node], read.question.resource, purge);
    format!(
        "{node} was asked for {resource} at {:?}, and sent a version before v{version}, \
         whose purge was confirmed at {answered:?}",
        read.began
    )
}

#[cfg(test)]
mod tests {
    use super::{
        super::ledger::{ApiKey, Question, Resource, Scope},
        *,
    };
    use crate::scenarios::cluster::plan::{Fault, NodePlace};

    const RESOURCE: Resource = Resource {
        page: Page::Own,
        item: 1,
    };
    const QUESTION: Question = Question {
        resource: RESOURCE,
        key: 0,
        language: "en",
    };
    const HEALED: Duration = Duration::from_secs(10);

    /// `a` and `b` confirm version 2 while `c` is cut off. The run has hits of both kinds, and then
    /// the given read.
    fn broken(
        node: usize,
        began: Duration,
        (key, version): (&str, usize),
        killed: &[usize],
    ) -> Vec<u32> {
        let at = Duration::from_secs;
        let mut faults = vec![Fault {
            kind: FaultKind::cut("around c", &["c"], &["a", "b"], false),
            begins: at(1),
            ends: HEALED,
        }];

        faults.extend(killed.iter().map(|node| Fault {
            kind: FaultKind::Restart { node: *node },
            begins: at(4),
            ends: at(5),
        }));

        let read = |node, began, key, version, cache_status: &str| Read {
            node,
            question: QUESTION,
            began,
            took: Duration::ZERO,
            confirmations: usize::from(began > at(3)),
            answer: Some(Answer {
                label: RESOURCE.label(key, "en"),
                version,
                cache_status: cache_status.to_owned(),
            }),
        };

        let scope = Scope {
            page: None,
            item: Some(RESOURCE.item),
        };
        let ledger = Ledger {
            keys: vec![ApiKey {
                id: "k1".into(),
                secret: String::new(),
            }],
            confirmations: vec![Confirmation {
                scope,
                version: 2,
                nodes: vec![0, 1],
                sent: at(2),
                answered: at(3),
            }],
            reads: vec![
                read(0, at(0), "k1", 1, "shoal; hit; detail=region"),
                read(node, began, key, version, "shoal; hit"),
            ],
            ..Ledger::default()
        };

        let plan = ClusterPlan {
            nodes: vec!["a", "b", "c"],
            faults,
            ..ClusterPlan::default()
        };
        violations(&ledger, &plan)
            .iter()
            .map(|violation| violation.number)
            .collect()
    }

    #[test]
    fn the_body_of_another_key_is_foreign() {
        assert_eq!(broken(0, HEALED, ("k2", 2), &[]), [141]);
    }

    #[test]
    fn a_confirmation_binds_later_requests_also_after_a_restart() {
        assert!(broken(1, Duration::from_secs(3), ("k1", 1), &[]).is_empty());
        assert!(broken(1, HEALED, ("k1", 2), &[]).is_empty());
        assert_eq!(broken(1, HEALED, ("k1", 1), &[0, 1]), [142]);
    }

    #[test]
    fn a_node_that_was_cut_off_has_to_catch_up_unless_the_purge_is_lost() {
        let (in_time, late) = (
            HEALED + CAUGHT_UP_WITHIN,
            HEALED + CAUGHT_UP_WITHIN + Duration::from_millis(1),
        );
        assert!(broken(2, in_time, ("k1", 1), &[]).is_empty());
        assert_eq!(broken(2, late, ("k1", 1), &[0]), [143]);
        assert!(broken(2, late, ("k1", 1), &[0, 1]).is_empty());
    }

    #[test]
    fn a_failure_is_excused_only_by_the_own_node_and_not_for_long() {
        let plan = ClusterPlan {
            nodes: vec!["a", "b"],
            places: vec![
                NodePlace {
                    region: 0,
                    zone: 1,
                    starts: Duration::ZERO
                };
                2
            ],
            faults: vec![Fault {
                kind: FaultKind::Restart { node: 0 },
                begins: Duration::ZERO,
                ends: HEALED,
            }],
            ..ClusterPlan::default()
        };

        for (node, after, is_excused) in [
            (0, SERVING_WITHIN, true),
            (0, 2 * SERVING_WITHIN, false),
            (1, Duration::ZERO, false),
        ] {
            let read = Read {
                node,
                question: QUESTION,
                began: HEALED + after,
                took: Duration::ZERO,
                confirmations: 0,
                answer: None,
            };
            assert_eq!(
                unexcused_failure(
                    &Ledger {
                        reads: vec![read],
                        ..Ledger::default()
                    },
                    &plan
                )
                .is_none(),
                is_excused
            );
        }
    }

    #[test]
    fn a_run_without_hits_does_not_pass() {
        assert_eq!(
            violations(&Ledger::default(), &ClusterPlan::default())
                .iter()
                .map(|it| it.number)
                .collect::<Vec<_>>(),
            [144]
        );
    }
}
