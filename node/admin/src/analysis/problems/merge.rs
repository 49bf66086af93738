//! Merges the health problems of all members into one list, and summarizes it for `shoal status`
//! and the console.

use super::{client_trust, node_problem};
use crate::analysis::{
    incidents::{self, NAMES_MAX, few},
    member_answers::read_answers,
    watch::rounded,
};
use api::{
    NoAnswer, SilentMember,
    outcomes::{OutcomeHistories, OutcomeHistory, SubjectKind, SubjectOutcomes},
    problems::{ClusterProblems, Finding, NodeProblem, NodeProblems, Severity},
};
use membership::member_api::MemberAnswer;
use records::clients::format_date;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::{Duration, SystemTime},
};
use telemetry::{
    outcomes::verdict,
    problems::{CurrentProblem, ProblemKind, counted_cause},
};

/// The most nodes whose differing causes are listed when their reports of one problem are merged.
const CAUSES_MAX: usize = 3;

/// The most problems of one kind that the cluster's report lists, however large the cluster is.
const ITEMS_MAX: usize = 100;

const INCIDENTS_MAX: usize = 50;

/// Merges the problems that the members report. The first answer is from this node.
pub(crate) fn merge(answers: Vec<MemberAnswer>, wall: SystemTime) -> ClusterProblems {
    let own_name = answers
        .first()
        .map(|own| own.member.to_string())
        .unwrap_or_default();

    let (mut replies, silent) = read_answers::<NodeProblems>(answers);
    let node_count = replies.len();
    let sums = sum_outcomes(&mut replies);
    let of_sums: Vec<_> = sums
        .iter()
        .filter_map(|(sum, nodes)| judge_sum(sum, nodes, wall))
        .collect();
    let acknowledgements: Vec<_> = replies
        .iter_mut()
        .flat_map(|(_, reply)| reply.acknowledgements.drain(..))
        .collect();
    let of_revocations = compare_revocations(&replies, wall);
    let reported = replies.iter().flat_map(|(_, reply)| &reply.items);
    let gone: BTreeSet<String> = reported
        .filter(|it| it.kind == ProblemKind::MemberGone.facts().name)
        .map(|it| it.subject.clone())
        .collect();

    let of_silent = silent
        .iter()
        .filter(|member| !gone.contains(&member.name))
        .map(|SilentMember { name, why }| {
            let kind = if *why == NoAnswer::OlderRelease {
                ProblemKind::NodeOlder
            } else {
                ProblemKind::MemberSilent
            };

            node_problem(
                CurrentProblem {
                    kind,
                    subject: name.clone(),
                    cause: why.to_string(),
                    requests: None,
                    lasts: Duration::ZERO,
                },
                &own_name,
                wall,
            )
        });

    let mut all = BTreeMap::new();
    for problem in replies
        .into_iter()
        .flat_map(|(_, reply)| reply.items)
        .chain(of_silent)
        .chain(of_revocations)
    {
        match all.entry(order(&problem)) {
            Entry::Vacant(place) => _ = place.insert(problem),
            Entry::Occupied(mut place) => join(place.get_mut(), problem),
        }
    }

    for mut problem in of_sums {
        if known_kind(&problem) == Some(ProblemKind::ServerErrors) {
            let kind = ProblemKind::RecentServerError.facts().name.into();
            all.remove(&order(&NodeProblem {
                kind,
                severity: Severity::Note,
                ..problem.clone()
            }));
        }

        if let Some(known) = all.remove(&order(&problem)) {
            join(
                &mut problem,
                NodeProblem {
                    cause: String::new(),
                    change: None,
                    ..known
                },
            );
        }

        all.insert(order(&problem), problem);
    }

    let mut all: Vec<NodeProblem> = all.into_values().collect();
    for problem in &mut all {
        // The clock of the node that reports it may be the problem.
        problem.since = format_date(
            wall.checked_sub(Duration::from_secs(problem.for_s))
                .unwrap_or(wall),
        );
    }

    let outcomes: Vec<_> = sums.into_iter().map(|(sum, _)| sum).collect();
    let mut incidents = incidents::find(&mut all, &outcomes, &acknowledgements, node_count, wall);
    let incident_count = incidents.len();
    let is_well = incidents
        .iter()
        .all(|incident| incident.acknowledged.is_some());
    incidents.truncate(INCIDENTS_MAX);

    let by_kind = || all.chunk_by(|a, b| a.kind == b.kind);
    ClusterProblems {
        is_well,
        incidents,
        incident_count,
        findings: by_kind().map(finding).collect(),
        items: by_kind()
            .flat_map(|problems| problems.iter().take(ITEMS_MAX))
            .cloned()
            .collect(),
        silent,
    }
}

fn order(problem: &NodeProblem) -> (Reverse<Severity>, usize, String, String) {
    // The kinds of a later release come after those of this one.
    let rank = known_kind(problem).map_or(usize::MAX, |kind| kind as usize);
    (
        Reverse(problem.severity),
        rank,
        problem.kind.clone(),
        problem.subject.clone(),
    )
}

fn known_kind(problem: &NodeProblem) -> Option<ProblemKind> {
    ProblemKind::named(&problem.kind)
}

/// Adds up the numbers of each subject over the nodes at which it has had trouble. Each of them may
/// have too few requests for a verdict.
fn sum_outcomes(
    replies: &mut [(Arc<str>, NodeProblems)],
) -> Vec<(SubjectOutcomes, BTreeSet<String>)> {
    let mut sums = BTreeMap::<_, (SubjectOutcomes, BTreeSet<String>)>::new();
    for (member, reply) in replies {
        for outcomes in reply.outcomes.drain(..) {
            match sums.entry((outcomes.kind, outcomes.name.clone())) {
                Entry::Vacant(place) => _ = place.insert((outcomes, [member.to_string()].into())),
                Entry::Occupied(mut place) => {
                    place.get_mut().0 += outcomes;
                    place.get_mut().1.insert(member.to_string());
                }
            }
        }
    }

    sums.into_values().collect()
}

fn judge_sum(
    sum: &SubjectOutcomes,
    nodes: &BTreeSet<String>,
    wall: SystemTime,
) -> Option<NodeProblem> {
    let (kind, cause) = verdict::judge(sum)?;
    let problem = CurrentProblem {
        kind,
        subject: sum.name.clone(),
        cause,
        requests: None,
        lasts: Duration::from_secs(sum.for_s),
    };

    Some(NodeProblem {
        nodes: nodes.iter().cloned().collect(),
        service: (sum.kind == SubjectKind::Service).then(|| sum.name.clone()),
        change: sum.possible_cause.clone(),
        ..node_problem(problem, "", wall)
    })
}

/// Reports the nodes whose revocation lists are older than those of others.
fn compare_revocations(replies: &[(Arc<str>, NodeProblems)], wall: SystemTime) -> Vec<NodeProblem> {
    let mut of_nodes = Vec::new();
    for (member, reply) in replies {
        of_nodes.extend(reply.revocations.iter().map(|lists| (&**member, lists)));
    }

    let mut problems = Vec::new();
    for lagging in client_trust::lagging_nodes(&of_nodes) {
        let problem = CurrentProblem {
            kind: ProblemKind::RevocationsOutdated,
            subject: lagging.listener.into(),
            cause: lagging.cause,
            requests: None,
            lasts: Duration::ZERO,
        };
        problems.push(node_problem(problem, lagging.node, wall));
    }
    problems
}

/// Adds up the last hours of a subject, by the clock of this node.
pub(crate) fn sum_histories(answers: Vec<MemberAnswer>) -> OutcomeHistory {
    let (replies, silent) = read_answers::<OutcomeHistory>(answers);
    let mut replies = replies.into_iter().map(|(_, reply)| reply);
    let mut sum = OutcomeHistory {
        silent,
        ..replies.next().unwrap_or_default()
    };

    for reply in replies {
        for (sum, more) in sum.minutes.iter_mut().zip(reply.minutes) {
            *sum += more;
        }
    }

    sum
}

/// Adds up the recent requests of several subjects, by the clock of this node.
pub(crate) fn sum_recent(answers: Vec<MemberAnswer>) -> OutcomeHistories {
    let (replies, silent) = read_answers::<OutcomeHistories>(answers);
    let mut replies = replies.into_iter().map(|(_, reply)| reply);
    let mut sums = OutcomeHistories {
        silent,
        ..replies.next().unwrap_or_default()
    };

    for (name, more) in replies.flat_map(|reply| reply.items) {
        let sum = sums.items.entry(name).or_default();
        sum.per_second += more.per_second;
        sum.minutes.resize(more.minutes.len(), Default::default());
        for (sum, more) in sum.minutes.iter_mut().zip(more.minutes) {
            *sum += more;
        }
    }

    sums
}

fn join(known: &mut NodeProblem, other: NodeProblem) {
    known.service = known.service.take().or(other.service);
    known.change = known.change.take().or(other.change);
    known.for_s = known.for_s.max(other.for_s);
    if let (Some(own), Some(more)) = (known.requests, other.requests) {
        let leading = if more > own {
            &other.cause
        } else {
            &known.cause
        };
        known.cause = counted_cause(own + more, leading.split_once(": ").unwrap_or_default().1);
        known.requests = Some(own + more);
    } else if known.nodes.len() < CAUSES_MAX && !known.cause.contains(&other.cause) {
        known.first_cause.get_or_insert_with(|| known.cause.clone());
        known.cause += &format!("; on {}: {}", other.nodes.join(", "), other.cause);
    }

    for node in other.nodes {
        if let Err(place) = known.nodes.binary_search(&node) {
            known.nodes.insert(place, node);
        }
    }
}

/// Summarizes health problems of one kind as one entry for `shoal status` and the console.
/// `problems` must not be empty.
fn finding(problems: &[NodeProblem]) -> Finding {
    let detail = |NodeProblem {
                      subject,
                      cause,
                      nodes,
                      for_s,
                      ..
                  }: &NodeProblem| {
        let place = if *nodes == [subject.as_str()] {
            String::new()
        } else {
            format!(" on {}", few(nodes.iter()))
        };

        let time = if *for_s == 0 {
            String::new()
        } else {
            format!(", for {}", rounded(Duration::from_secs(*for_s)))
        };

        format!("{subject}{place}{time}: {cause}")
    };

    let first = &problems[0];
    Finding {
        level: first.severity,
        text: format!(
            "{}: {}",
            first.title,
            few(problems.iter().map(|problem| &problem.subject))
        ),
        details: problems.iter().take(NAMES_MAX).map(detail).collect(),
        // Only the command for one listener shows failed connections.
        next: match known_kind(first) {
            Some(kind)
                if problems.len() > 1 && kind.subject_kind() != Some(SubjectKind::Listener) =>
            {
                kind.facts().next.into()
            }
            _ => first.next.clone(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    fn answer(member: &str, page: Result<&[(ProblemKind, &str, u64)], &str>) -> MemberAnswer {
        let problem = |(kind, subject, seconds): &(ProblemKind, &str, u64)| {
            let lasts = Duration::from_secs(*seconds);
            node_problem(
                CurrentProblem {
                    kind: *kind,
                    subject: subject.to_string(),
                    cause: "why".into(),
                    requests: None,
                    lasts,
                },
                member,
                UNIX_EPOCH + lasts,
            )
        };

        let page = page
            .map(|all| {
                serde_json::json!(api::List {
                    items: all.iter().map(problem).collect()
                })
            })
            .map_err(String::from);

        MemberAnswer {
            member: member.into(),
            reply: page.map_err(NoAnswer::from),
            waited: UNIX_EPOCH..UNIX_EPOCH,
        }
    }

    fn lines(answers: Vec<MemberAnswer>) -> (bool, Vec<String>) {
        let merged = merge(answers, UNIX_EPOCH + Duration::from_secs(1_000));
        (
            merged.is_well,
            merged
                .findings
                .into_iter()
                .flat_map(|finding| [finding.text].into_iter().chain(finding.details))
                .collect(),
        )
    }

    #[test]
    fn what_several_nodes_report_is_one_problem_and_problems_come_before_notes() {
        let of_b = [
            (ProblemKind::DeadLetters, "jobs", 0),
            (ProblemKind::ServiceDown, "shop", 7),
        ];
        let answers = vec![
            answer("b", Ok(&of_b)),
            answer("a", Ok(&[(ProblemKind::ServiceDown, "shop", 180)])),
            answer("c", Err("no link")),
        ];

        let expected = [
            "nodes that did not report their status in time: c",
            "c on b: no link",
            "services with no healthy endpoints: shop",
            "shop on a, b, for 3 min: why",
            "queues with dead letters: jobs",
            "jobs on b: why",
        ];
        assert_eq!(lines(answers), (false, expected.map(String::from).into()));
    }

    #[test]
    fn a_member_of_an_earlier_release_is_a_note_and_a_severity_of_a_later_one_a_problem() {
        let (is_well, said) = lines(vec![
            answer("a", Ok(&[])),
            answer("b", Err(&NoAnswer::OlderRelease.to_string())),
        ]);
        assert_eq!(
            (is_well, &*said[0]),
            (
                true,
                "nodes running a version too old to report problems: b"
            )
        );

        let page = Ok(serde_json::json!({
            "items": [
                { "kind": "new", "severity": "fatal", "title": "new things", "subject": "x" },
            ],
        }));
        let (is_well, said) = lines(vec![MemberAnswer {
            reply: page,
            ..answer("a", Ok(&[]))
        }]);
        assert_eq!((is_well, &*said[0]), (false, "new things: x"));
    }
}
