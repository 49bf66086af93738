//! Asks all parts of the node for their health problems, and shows the list: in the admin API, as
//! events and as a metric.
//!
//! Each part raises its problems in its `report_problems`, and `merge.rs` combines the lists of all
//! members.

mod backups;
mod caches;
mod certificates;
mod changes;
pub(crate) mod client_trust;
mod limits;
pub(crate) mod merge;
pub(crate) mod outcomes;
mod queues;
mod requests;
mod services;

use self::changes::Symptom;
use super::watch::rounded;
use crate::node::Node;
use actors::runtime::inspect::ActorState;
use api::{outcomes::SubjectKind, problems::Severity};
use api::{outcomes::SubjectOutcomes, problems::NodeProblem};
use cluster::{lock, offload};
use config::GatewayConfig;
use records::clients::format_date;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};
use telemetry::{
    events::{Event, EventKind},
    metrics::PROBLEMS,
    problems::{CurrentProblem, FoundProblems, KindFacts, LastCheck, ProblemChange, ProblemKind},
};

/// The interval between checks for problems. Admin requests and scrapes run their own check, so
/// this only decides how soon there is an event.
const INTERVAL: Duration = Duration::from_secs(5);

/// A route counts as unreached at most this long after the change that has taken its requests.
const UNREACHED_WITHIN: Duration = Duration::from_secs(120);

/// The fill ratio at which the store of replicated records, such as API keys, counts as nearly
/// full. The alert `ShoalRecordsNearlyFull` uses the same.
const RECORDS_FILL_MAX: f64 = 0.8;

/// Checks the node for problems at intervals, until the future is dropped.
pub async fn keep_checking(node: Arc<Node>) {
    tokio::join!(biased; backups::keep_reading(&node), check_at_intervals(&node));
}

async fn check_at_intervals(node: &Arc<Node>) {
    lock(&node.telemetry.problems.last_check)
        .at
        .get_or_insert(node.world.now());
    loop {
        tokio::time::sleep(INTERVAL).await;
        let checked = node.clone();
        offload(&*node.world, move || check_problems(&checked)).await;
    }
}

pub fn update_metrics(node: &Node) {
    let mut counts = BTreeMap::<ProblemKind, u32>::new();
    for problem in check_problems(node).0 {
        *counts.entry(problem.kind).or_default() += 1;
    }

    let metrics = &node.telemetry.metrics;
    metrics.remove_series(&PROBLEMS, |labels| {
        counts.keys().all(|kind| *kind.facts().name != *labels[0])
    });
    for (kind, count) in counts {
        let KindFacts { name, severity, .. } = kind.facts();
        metrics
            .gauge(&PROBLEMS, &[name, severity.as_str()])
            .set(count.into());
    }
}

/// Updates and returns the node's current problems, and the numbers for the sum over the cluster.
/// Blocks.
pub(crate) fn check_problems(node: &Node) -> (Vec<CurrentProblem>, Vec<SubjectOutcomes>) {
    // One look after the other, so that an older one does not undo a newer one.
    let mut last = lock(&node.telemetry.problems.last_check);
    let snapshot = node.snapshot.load_full();
    let name = &snapshot.gateway.node.name;
    let now = node.world.now();
    let tallies = node.telemetry.problems.requests.all(now);

    let mut found = FoundProblems::default();
    add_process_problems(node, name, &mut last, &mut found);
    backups::report(node, name, &mut found);
    if let Some(cluster_node) = &node.cluster_node {
        cluster_node.report_problems(&mut found);
    }
    if let Some(objects) = &node.objects {
        objects.report_problems(&mut found);
    }

    node.documents.report_problems(name, &mut found);
    node.outbound.report_problems(&snapshot.gateway, &mut found);
    services::report(node, &snapshot, &tallies, &mut found);
    requests::report(&tallies, now, &mut found);
    limits::report(&snapshot, now, &mut found);
    caches::report(&snapshot, now, &mut found);
    let outcomes = outcomes::report(node, &snapshot, &mut last, &mut found);
    outcomes::report_dropped(node, &snapshot, &mut last, &mut found);
    certificates::report(node, &snapshot, &mut found);
    client_trust::report(node, &mut found);
    queues::report(node, &mut found);

    for change in node.telemetry.problems.update(found, now) {
        node.telemetry
            .events
            .add(event(change, node.world.wall_time()));
    }

    (node.telemetry.problems.current(now), outcomes)
}

/// Counting reads all keys, so the pause until the next count grows with the time that it takes.
fn unverifiable_keys(node: &Node, last: &mut LastCheck) -> usize {
    let began = node.world.now();
    let known = last
        .unverifiable_keys
        .filter(|(_, due)| began < *due)
        .unwrap_or_else(|| {
            let count = node.records.keys.count_unverifiable(node.world.wall_time());
            (
                count,
                began
                    + (node.world.now().saturating_duration_since(began) * 1_000).min(6 * INTERVAL),
            )
        });

    last.unverifiable_keys.insert(known).0
}

fn add_process_problems(node: &Node, name: &str, last: &mut LastCheck, found: &mut FoundProblems) {
    let is_changing = !node.status.is_started() || node.status.drain.is_announced();
    if let Some(obstacle) = node.status.obstacles().next() {
        found.add(
            if is_changing {
                ProblemKind::NodeChanging
            } else {
                ProblemKind::NodeNotReady
            },
            name,
            obstacle.to_string(),
        );
    }

    if !node.requests.pressure.load().is_calm() {
        found.add(
            ProblemKind::NodeOverloaded,
            name,
            "memory usage is near the limit, or workers are falling behind",
        );
    }

    if node
        .telemetry
        .stats
        .descriptor_shortage
        .is_current(node.world.now())
    {
        found.add(
            ProblemKind::OutOfDescriptors,
            name,
            "cannot accept new connections; raise the open file limit",
        );
    }

    let of_store = node
        .node_store
        .as_ref()
        .and_then(|store| store.last_error());
    let of_stores = node
        .records
        .last_error()
        .into_iter()
        .chain(of_store)
        .filter(|error| *error != cluster::store::StoreError::NoStateDir);

    for cause in of_stores
        .map(|error| error.to_string())
        .chain(node.usage.status().last_error)
    {
        found.add(ProblemKind::DiskFailing, name, cause);
    }

    if let Some(cause) = node.telemetry.access_log.failure() {
        found.add(ProblemKind::TelemetryLost, "access log", cause);
    }

    if let count @ 1.. = node.telemetry.metrics.merged_lines() {
        let cause = format_args!(
            "{count} series are merged into `_other` in /metrics; raise `max_series` in [telemetry]"
        );
        found.add(ProblemKind::SeriesMerged, name, cause);
    }

    if node.records.fill() > RECORDS_FILL_MAX {
        found.add(
            ProblemKind::RecordsFull,
            "clients and API keys",
            format_args!("{:.0}% of capacity used", node.records.fill() * 100.0),
        );
    }

    if node.records.is_audit_full() {
        found.add(
            ProblemKind::RecordsFull,
            "audit log",
            "no space left; admin commands are recorded only in the access log",
        );
    }

    if let count @ 1.. = unverifiable_keys(node, last) {
        found.add(
            ProblemKind::ApiKeysRefused,
            name,
            format_args!("API keys that cannot be verified (pepper not in the keyring): {count}"),
        );
    }

    // Listing the actors takes long with many services, and none is down unless one has been
    // restarted.
    let tree = node.supervision.tree();
    if tree.restarts().into_iter().any(|(.., count)| count > 0) {
        for status in tree
            .statuses()
            .into_iter()
            .filter(|status| status.state == ActorState::Down)
        {
            found.add(
                ProblemKind::ActorDown,
                &status.id,
                status
                    .failure
                    .map(|(_, why)| why.to_string())
                    .unwrap_or_default(),
            );
        }
    }
}

pub(crate) fn node_problem(
    CurrentProblem {
        kind,
        subject,
        cause,
        requests,
        lasts,
    }: CurrentProblem,
    node: &str,
    wall: SystemTime,
) -> NodeProblem {
    let KindFacts {
        name,
        severity,
        title,
        ..
    } = kind.facts();

    let since = format_date(wall - lasts);
    NodeProblem {
        kind: name.into(),
        severity,
        title: title.into(),
        next: kind.next_for(&subject),
        page: kind.page_for(&subject),
        subject,
        cause,
        nodes: vec![node.into()],
        since,
        for_s: lasts.as_secs(),
        requests,
        ..NodeProblem::default()
    }
}

/// Describes a problem of this node with what links it to others: its service, and the change that
/// could be its cause.
pub(crate) fn own_problem(problem: CurrentProblem, node: &Node) -> NodeProblem {
    let gateway = node.snapshot.load().gateway.clone();
    let (kind, subject) = (problem.kind, problem.subject.as_str());
    let service = service_of(kind, subject, &gateway).map(String::from);

    let wall = node.world.wall_time();
    let change = match (&service, kind.subject_kind()) {
        _ if kind.facts().severity == Severity::Note => None,
        (Some(service), _) => Symptom {
            is_outage: matches!(
                kind,
                ProblemKind::ServiceDown | ProblemKind::ServiceEmpty | ProblemKind::EndpointFailing
            ),
            ..Symptom::new(SubjectKind::Service, service, problem.lasts)
        }
        .possible_cause(node),
        (None, Some(_)) if kind == ProblemKind::RouteUnreached => {
            changes::for_routes(node, wall - problem.lasts, UNREACHED_WITHIN)
        }
        (None, Some(subject_kind)) => {
            Symptom::new(subject_kind, subject, problem.lasts).possible_cause(node)
        }
        (None, None) => None,
    };

    let cluster_node = node.cluster_node.as_ref();
    let lost_region = match kind {
        ProblemKind::MemberGone => cluster_node.and_then(|it| it.lost_region_of(subject)),
        _ => None,
    };

    NodeProblem {
        service,
        change,
        lost_region,
        ..node_problem(problem, &gateway.node.name, wall)
    }
}

fn service_of<'a>(
    kind: ProblemKind,
    subject: &'a str,
    gateway: &'a GatewayConfig,
) -> Option<&'a str> {
    match kind {
        ProblemKind::ProcessorFailing => {
            let processor = gateway
                .processors
                .iter()
                .find(|it| *it.config.name == *subject)?;
            Some(&processor.config.service)
        }
        ProblemKind::QueueFailing => {
            let queue = gateway
                .queues
                .iter()
                .find(|it| *it.config.name == *subject)?;
            Some(&queue.config.deliver.as_ref()?.service)
        }
        _ if kind.subject_kind() == Some(SubjectKind::Service) => Some(subject),
        _ => kind.service_in(subject),
    }
}

fn event(change: ProblemChange, wall: SystemTime) -> Event {
    let (ProblemChange::Began(problem) | ProblemChange::Ended(problem)) = &change;
    let CurrentProblem {
        kind,
        subject,
        cause,
        lasts,
        ..
    } = problem;
    let KindFacts { name, title, .. } = kind.facts();
    let about = format!("{name} {subject}");

    match change {
        ProblemChange::Began(_) => Event::new(
            EventKind::Problem,
            "began",
            about,
            format!("{title}: {subject}: {cause}"),
            wall - *lasts,
        ),
        ProblemChange::Ended(_) => Event::new(
            EventKind::Problem,
            "ended",
            about,
            format!("resolved after {}: {title}: {subject}", rounded(*lasts)),
            wall,
        ),
    }
}
