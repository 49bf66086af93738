//! Turns the cluster's problems into incidents: one for each cause, with what fails, since when, why,
//! what suffers from it, and what to do.

mod acknowledgements;
mod grouping;
mod texts;

pub(crate) use acknowledgements::Acknowledgements;

use self::grouping::Member;
use api::{
    incidents::{Acknowledgement, Affected, Incident},
    outcomes::{Change, Reason, SubjectKind, SubjectOutcomes},
    problems::{NodeProblem, Severity},
};
use std::{cmp::Reverse, collections::BTreeSet, time::SystemTime};
use telemetry::problems::ProblemKind;

/// The most subjects, and the most nodes, that one line names.
pub(super) const NAMES_MAX: usize = 4;

const DETAILS_MAX: usize = 4;
const AFFECTED_MAX: usize = 20;

/// Returns the incidents, the oldest first and those that are acknowledged last, and marks each
/// problem with its own. `outcomes` are the sums over the `node_count` nodes that have reported.
pub(super) fn find(
    problems: &mut [NodeProblem],
    outcomes: &[SubjectOutcomes],
    acknowledgements: &[Acknowledgement],
    node_count: usize,
    wall: SystemTime,
) -> Vec<Incident> {
    let mut members = Vec::new();
    for (position, problem) in problems.iter().enumerate() {
        if problem.severity == Severity::Problem {
            members.push(Member::new(position, problem, outcomes));
        }
    }

    let mut found = Vec::new();
    for group in grouping::by_cause(members) {
        let mut incident = describe(&group, outcomes);
        if group[0].is_of_endpoints() && 2 * incident.nodes.len() <= node_count {
            texts::narrow_to_nodes(&mut incident, node_count);
        }

        let subjects: Vec<_> = causes(&group)
            .map(|it| it.problem.subject.as_str())
            .collect();
        incident.acknowledged =
            acknowledgements::covering(acknowledgements, &incident, &subjects, wall);

        let positions: Vec<_> = group.iter().map(|member| member.position).collect();
        found.push((incident, positions));
    }

    let mut incidents = Vec::new();
    for (incident, positions) in found {
        for position in positions {
            problems[position].incident = Some(incident.id.clone());
            problems[position].is_acknowledged = incident.acknowledged.is_some();
        }
        incidents.push(incident);
    }

    incidents.sort_by_key(|incident| (incident.acknowledged.is_some(), Reverse(incident.for_s)));
    incidents
}

/// Returns the problems of the kind that comes first in a group.
fn causes<'g, 'p>(group: &'g [Member<'p>]) -> impl Iterator<Item = &'g Member<'p>> {
    group
        .iter()
        .take_while(|member| member.problem.kind == group[0].problem.kind)
}

/// Returns the subjects of the problems that are an incident's cause.
fn causes_of(incident: &Incident, problems: &[NodeProblem]) -> Vec<String> {
    let own = problems
        .iter()
        .filter(|it| it.incident.as_ref() == Some(&incident.id));
    let causes = own.filter(|it| incident.kinds.first() == Some(&it.kind));
    causes.map(|it| it.subject.clone()).collect()
}

/// `group` begins with its cause.
fn describe(group: &[Member<'_>], outcomes: &[SubjectOutcomes]) -> Incident {
    let cause = &group[0];
    let oldest = group
        .iter()
        .map(|member| member.problem)
        .max_by_key(|problem| problem.for_s);
    let oldest = oldest.unwrap_or(cause.problem);
    let change = change_of(group);
    let reason = reason_of(group);
    let regions = lost_regions(group);

    let mut affects = affected(group, outcomes);
    let affects_count = affects.len();
    affects.truncate(AFFECTED_MAX);

    let mut kinds: Vec<_> = group
        .iter()
        .map(|member| member.problem.kind.clone())
        .collect();
    kinds.dedup();
    let nodes: BTreeSet<_> = group
        .iter()
        .flat_map(|member| &member.problem.nodes)
        .collect();

    let subjects: Vec<_> = causes(group).map(|it| it.problem.subject.clone()).collect();
    Incident {
        id: cause.key.clone(),
        title: texts::title(cause.problem, &subjects, &regions, cause.reason()),
        since: oldest.since.clone(),
        for_s: oldest.for_s,
        details: details(group),
        effects: texts::effects(cause.kind, !regions.is_empty()),
        advice: texts::advice(cause.kind, &reason, change.as_ref()),
        next: match change.as_ref().and_then(|change| change.document.as_ref()) {
            Some(document) => format!("history {document}"),
            None => cause.problem.next.clone(),
        },
        page: cause.problem.page.clone(),
        nodes: nodes.into_iter().cloned().collect(),
        acknowledged: None,
        reason,
        change,
        affects,
        affects_count,
        regions,
        kinds,
    }
}

/// A cause that is known by itself, such as an issuer's outage, does not take over the change of a
/// route that merely suffers from it.
fn change_of(group: &[Member<'_>]) -> Option<Change> {
    causes(group).find_map(|member| member.problem.change.clone())
}

/// Returns the cause's own reason, with the status and the code that callers get.
fn reason_of(group: &[Member<'_>]) -> Reason {
    if let Some(reason) = group[0].reason() {
        return reason.clone();
    }

    let of_callers = group.iter().find_map(Member::reason);
    Reason {
        status: of_callers.and_then(|reason| reason.status),
        code: of_callers.and_then(|reason| reason.code.clone()),
        ..Reason::from_text(group[0].problem.one_cause())
    }
}

/// Lists what the reason does not say: where requests fail, and the other problems of the group.
fn details(group: &[Member<'_>]) -> Vec<String> {
    let mut details = Vec::new();
    let cause = &group[0];
    if cause.is_service_wide(group) {
        details.push("seen at several endpoints".into());
    } else if let Some(place) = cause.leading.and_then(|leading| leading.place()) {
        details.push(format!("seen {place}"));
    }
    if let Some(quiet) = cause.outcomes.filter(|outcomes| outcomes.recent.all() == 0) {
        details.push(format!(
            "no requests for {} s; the next successful request resolves this incident",
            quiet.quiet_s
        ));
    }
    if cause.leading.is_none()
        && let Some(reason) = group.iter().find_map(Member::reason)
    {
        details.push(format!("callers see: {}", reason.text));
    }

    // What is judged by its requests is among the affected.
    for member in group[1..].iter().filter(|member| member.leading.is_none()) {
        let text = member.problem.one_cause();
        if text != cause.problem.one_cause() {
            details.push(format!("{}: {text}", member.problem.subject));
        }
    }

    details.truncate(DETAILS_MAX);
    details
}

fn lost_regions(group: &[Member<'_>]) -> Vec<String> {
    let regions: BTreeSet<_> = group
        .iter()
        .filter_map(|member| member.problem.lost_region.clone())
        .collect();
    regions.into_iter().collect()
}

fn affected(group: &[Member<'_>], outcomes: &[SubjectOutcomes]) -> Vec<Affected> {
    let mut all = Vec::new();
    for member in group {
        let is_in_title = member.position == group[0].position && group.len() > 1;
        let kind = match member.kind.and_then(ProblemKind::subject_kind) {
            Some(SubjectKind::Route) => "route",
            _ if texts::is_about_node(member.kind) => "node",
            _ if is_in_title => continue,
            Some(kind) => kind.as_str(),
            None if member
                .problem
                .page
                .first()
                .is_some_and(|page| page == "queues") =>
            {
                "queue"
            }
            None => continue,
        };

        all.push(Affected {
            kind: kind.into(),
            name: member.problem.subject.clone(),
            page: member.problem.page.clone(),
            unserved_percent: member.outcomes.and_then(unserved_percent),
        });
    }

    // These may have too few unserved requests for a problem of their own.
    for route in outcomes.iter().filter(|it| it.kind == SubjectKind::Route) {
        if grouping::key_of_reason(route).is_some_and(|key| key == group[0].key)
            && route.recent.failed + route.refused_at_known_paths > 0
        {
            all.push(Affected {
                kind: "route".into(),
                name: route.name.clone(),
                page: ProblemKind::RouteFailing.page_for(&route.name),
                unserved_percent: unserved_percent(route),
            });
        }
    }

    let mut seen = BTreeSet::new();
    all.retain(|it| seen.insert((it.kind.clone(), it.name.clone())));
    all.sort_by_key(|it| (it.kind != "route", Reverse(it.unserved_percent)));
    all
}

fn unserved_percent(outcomes: &SubjectOutcomes) -> Option<u64> {
    let recent = outcomes.recent;
    let unserved = (recent.refused + recent.failed) * 100;
    (recent.all() > 0).then(|| unserved.div_ceil(recent.all()))
}

pub fn few<'n>(names: impl ExactSizeIterator<Item = &'n String>) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    let first = names
        .take(NAMES_MAX)
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(", ");

    if more == 0 {
        first
    } else {
        format!("{first} and {more} more")
    }
}
