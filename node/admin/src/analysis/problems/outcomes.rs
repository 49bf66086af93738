//! Reports the listeners, providers, routes and services whose requests fail, whatever the cause,
//! and output that is dropped.

use super::changes::{self, Symptom};
use crate::{analysis::watch::rounded, node::Node};
use api::outcomes::{SubjectKind, SubjectOutcomes};
use config::unix_seconds;
use live::snapshot::Snapshot;
use std::{
    cmp::Reverse,
    collections::HashSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use strum::VariantArray;
use telemetry::{
    otlp::Signal,
    outcomes::{OWN_PAGES, verdict},
    problems::{FoundProblems, LastCheck, ProblemKind},
};

/// The most subjects whose numbers a node hands on for the sum over the cluster.
const SUMMED_MAX: usize = 100;

/// The most listeners and routes whose refusals are compared with the paths of all routes.
const REFUSING_MAX: usize = 8;

/// How long a change of the configuration counts as new.
const NEW_FOR: Duration = Duration::from_secs(120);

/// How long output counts as lost after the last dropped item.
const LOST_FOR: Duration = Duration::from_secs(45);

/// These problems of a service say already that its requests fail, and why.
const EXPLAINING: [ProblemKind; 4] = [
    ProblemKind::ServiceDown,
    ProblemKind::ServiceEmpty,
    ProblemKind::ServiceOverloaded,
    ProblemKind::CredentialsRefused,
];

pub(crate) fn current_minute(node: &Node) -> u64 {
    unix_seconds(node.world.wall_time()) / 60
}

/// Returns the subjects that may have a problem in the sum over all nodes.
pub(super) fn report(
    node: &Node,
    snapshot: &Snapshot,
    last: &mut LastCheck,
    found: &mut FoundProblems,
) -> Vec<SubjectOutcomes> {
    let (subjects, now) = (&node.telemetry.outcomes, node.world.now());
    let last_read = last.at.replace(now).unwrap_or(now);
    let has_changed = last.gateway.as_ptr() != Arc::as_ptr(&snapshot.gateway);
    if has_changed {
        subjects.note_change(now);
    }

    if subjects.has_new() || has_changed {
        last.gateway = Arc::downgrade(&snapshot.gateway);
        let names: Vec<_> = SubjectKind::VARIANTS
            .iter()
            .map(|&kind| configured(snapshot, kind))
            .collect();
        subjects.keep_only(
            |(kind, name)| names[*kind as usize].contains(&**name),
            last_read,
        );
    }

    let wall = node.world.wall_time();
    let last_change = node.telemetry.changes.newest_first().into_iter().next();
    let is_new = last_change.is_some_and(|change| change.at + NEW_FOR >= wall);
    subjects.is_configuration_new.store(is_new, Relaxed);

    let readings = subjects.read(now, current_minute(node));
    let mut troubled = readings.troubled;
    troubled.retain(|it| {
        it.kind != SubjectKind::Service || !EXPLAINING.iter().any(|kind| found.has(*kind, &it.name))
    });

    troubled.sort_by_key(|it| {
        Reverse((
            it.recent.failed + it.failed_in_a_row + it.interruption.unserved,
            it.recent.refused,
        ))
    });

    for it in troubled.iter_mut().take(SUMMED_MAX) {
        // Refusals that are only a note have no known beginning.
        let has_beginning = it.recent.failed + it.failed_in_a_row + it.interruption.unserved > 0
            || it.shift.seconds > 0.0;
        if has_beginning {
            it.possible_cause = Symptom::from_requests(it).possible_cause(node);
            it.change = it.possible_cause.as_ref().map(ToString::to_string);
        }
        subjects.confirm_shift(it, verdict::has_shifted(it));
    }

    for it in &troubled {
        if let Some((kind, cause)) = verdict::judge(it) {
            found.add(kind, &it.name, cause);
        }
    }

    let with_lost_paths = troubled.iter().filter(|it| verdict::has_lost_paths(it));
    for refusing in with_lost_paths.take(REFUSING_MAX) {
        report_deserted_routes(node, refusing, found);
    }

    for (route, count, reason) in readings.lately_failed {
        if !found.has(ProblemKind::ServerErrors, &route) {
            found.add_counted(ProblemKind::RecentServerError, &route, count, &reason);
        }
    }

    for (listener, time) in readings.silent {
        if !found.has(ProblemKind::ListenerFailing, &listener) {
            let help =
                "check that DNS, firewalls and load balancers still route traffic to this listener";
            found.add(
                ProblemKind::ListenerSilent,
                listener,
                format_args!("no requests received for {}; {help}", rounded(time)),
            );
        }
    }

    troubled.truncate(SUMMED_MAX);
    troubled
}

/// Reports the routes that a change has left without requests, which `refusing` now gets instead.
fn report_deserted_routes(node: &Node, refusing: &SubjectOutcomes, found: &mut FoundProblems) {
    let fate = match (refusing.kind, verdict::leading_reason(refusing)) {
        // Its own problem says this already.
        (SubjectKind::Route, _) if found.has(ProblemKind::RouteFailing, &refusing.name) => return,
        (SubjectKind::Route, Some(reason)) => {
            format!("now match route `{}` ({})", refusing.name, reason.reason)
        }
        _ => "now match no route".into(),
    };

    let (now, wall) = (node.world.now(), node.world.wall_time());
    for (route, silence) in node.telemetry.outcomes.deserted_routes(refusing, now) {
        // The last request is seen at the next check.
        let last_request = wall - silence.saturating_sub(super::INTERVAL);
        if let Some(change) = changes::for_routes(node, last_request, 2 * super::INTERVAL) {
            let cause = format_args!(
                "route stopped receiving traffic, and requests for its paths {fate}; preceding \
                 change: {change}"
            );
            found.add(ProblemKind::RouteUnreached, route, cause);
        }
    }
}

fn configured(snapshot: &Snapshot, kind: SubjectKind) -> HashSet<&str> {
    match kind {
        SubjectKind::Listener => snapshot
            .gateway
            .listeners
            .iter()
            .map(|listener| listener.name.as_str())
            .collect(),
        SubjectKind::Provider => snapshot
            .providers
            .iter()
            .map(|live| live.provider.name.as_str())
            .collect(),
        SubjectKind::Route => snapshot
            .all_routes()
            .map(|live| live.route.id.as_str())
            .chain([OWN_PAGES])
            .collect(),
        SubjectKind::Service => snapshot
            .services
            .iter()
            .map(|live| live.service.name.as_str())
            .collect(),
    }
}

pub(super) fn report_dropped(
    node: &Node,
    snapshot: &Snapshot,
    last: &mut LastCheck,
    found: &mut FoundProblems,
) {
    let (counters, now, otlp) = (
        &node.telemetry.stats.node,
        node.world.now(),
        snapshot.gateway.telemetry.otlp.as_ref(),
    );
    let outputs = [
        ("access log", &counters.access_log_dropped, true),
        (
            Signal::Traces.items(),
            &counters.traces_dropped,
            otlp.is_some_and(|otlp| otlp.traces.is_some()),
        ),
        (
            Signal::Logs.items(),
            &counters.logs_dropped,
            otlp.is_some_and(|otlp| otlp.logs.is_some()),
        ),
    ];

    for ((name, counter, is_wanted), (count, grew)) in outputs.into_iter().zip(&mut last.dropped) {
        if counter.get() > *count {
            (*count, *grew) = (counter.get(), Some(now));
        }

        if is_wanted && grew.is_some_and(|grew| now < grew + LOST_FOR) {
            found.add(
                ProblemKind::TelemetryLost,
                name,
                format_args!("{count} dropped because the destination could not keep up"),
            );
        }
    }
}
