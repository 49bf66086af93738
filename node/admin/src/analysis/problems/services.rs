//! Detects health problems of services and their endpoints. Services that have had no request and
//! have no probes are skipped.

use super::requests::Tallies;
use crate::node::Node;
use actors::service::{EndpointReport, EndpointVerdict, discovery::DiscoveryState};
use api::outcomes::SubjectKind;
use config::{BalancePolicy, format_duration};
use live::snapshot::{LiveService, Snapshot};
use std::time::{Duration, Instant};
use telemetry::{
    outcomes::RefusingEndpoint,
    problems::{FoundProblems, ProblemKind, requests::Symptom},
};

/// How long an endpoint's failure counts as a problem. Without probes, only a request shows that it
/// works again, so an older failure says nothing.
const FAILURE_COUNTS_FOR: Duration = Duration::from_secs(45);

/// An endpoint is reported as slow if it has had at least this many slow requests lately, and its
/// latency is at least `SLOWER_BY` times that of the fastest other endpoint of its service.
const SLOW_REQUESTS_MIN: u64 = 3;
const SLOWER_BY: u32 = 10;

/// How long an endpoint may be out before that is a problem, if no caller notices.
const RESTART_MAX: Duration = Duration::from_secs(120);

/// Callers notice from about five failures in 30 seconds on. Fewer are those that were in flight.
const FAILURES_PER_SECOND_MIN: f64 = 0.15;

/// The status of a request whose caller has not waited for the response.
const CALLER_GONE: u16 = 499;

enum Health {
    Works,
    Drained,
    Fails(String),
    Failed(String),
}

pub(super) fn report(
    node: &Node,
    snapshot: &Snapshot,
    tallies: &Tallies,
    found: &mut FoundProblems,
) {
    let now = node.world.now();
    for live in node.supervision.awake(snapshot) {
        let name = &live.service.name;
        for_endpoints(node, live, now, found);
        for_refusals(live, now, found);
        for_latency(live, tallies, now, found);

        for (host, state) in live.state.resolved().states.iter() {
            if let DiscoveryState::Stale { why, .. } | DiscoveryState::Empty { why, .. } = state {
                found.add(
                    ProblemKind::DiscoveryFailing,
                    format_args!("{host} of {name}"),
                    why,
                );
            }
        }

        if let Some(sentence) = crate::analysis::overload::told(live, now) {
            let is_overloaded = live
                .load
                .status()
                .decision
                .is_some_and(|decision| decision.limit.is_some());
            found.add(
                if is_overloaded {
                    ProblemKind::ServiceOverloaded
                } else {
                    ProblemKind::ServiceWasOverloaded
                },
                name,
                sentence,
            );
        }
    }

    for live in snapshot.services.iter() {
        if let Some(cause) = live
            .credentials
            .as_ref()
            .and_then(|credentials| credentials.failure())
        {
            found.add(ProblemKind::CredentialsFailing, &live.service.name, cause);
        }

        if let Some(refusals) = live.outcomes.refused_credentials.problem(now) {
            let help = "check that the service's `credentials` are valid and that the upstream \
                        account is not suspended or out of credit";
            let cause = format_args!(
                "{} consecutive requests were rejected with status {}; {help}",
                refusals.count, refusals.status
            );
            found.add(ProblemKind::CredentialsRefused, &live.service.name, cause);
        }

        if let Some(cause) = live
            .methods
            .as_ref()
            .and_then(|methods| methods.reflected()?.failure())
        {
            found.add(ProblemKind::MethodsUnknown, &live.service.name, cause);
        }
    }
}

fn for_endpoints(node: &Node, live: &LiveService, now: Instant, found: &mut FoundProblems) {
    let service = &live.service.name;
    let endpoints = live.endpoints.load();
    if endpoints.located.is_empty() {
        return found.add(
            ProblemKind::ServiceEmpty,
            service,
            "DNS returned no addresses, or no pod is ready",
        );
    }

    let report = live.state.report(now);
    let mut all = Vec::new();
    for (located, upstream) in endpoints.located.iter().zip(&endpoints.upstreams) {
        let name = located.name();
        let unconnected = upstream
            .outage
            .last_failure(now)
            .map(|(what, age)| (what.to_string(), age));
        all.push((health(report.endpoint(&name), unconnected), name));
    }

    let is_down = all
        .iter()
        .all(|(health, _)| matches!(health, Health::Fails(_) | Health::Drained));
    for (health, name) in &all {
        match health {
            Health::Fails(cause) if is_down => found.add(
                ProblemKind::ServiceDown,
                service,
                format_args!("{name}: {cause}"),
            ),
            Health::Fails(cause) => {
                let subject = format!("{name} of {service}");
                found.add(kind_of_failing(node, live, &subject, now), subject, cause);
            }
            Health::Failed(cause) => found.add(
                ProblemKind::EndpointUntried,
                format_args!("{name} of {service}"),
                cause,
            ),
            Health::Works | Health::Drained => {}
        }
    }

    if all
        .iter()
        .all(|(health, _)| matches!(health, Health::Drained))
    {
        found.add(
            ProblemKind::ServiceDrained,
            service,
            "all endpoints are drained",
        );
    }
}

/// Decides whether an endpoint that fails beside others is only a note, as during a deployment.
fn kind_of_failing(node: &Node, live: &LiveService, subject: &str, now: Instant) -> ProblemKind {
    let problems = &node.telemetry.problems;
    let is_problem_already = problems
        .age(ProblemKind::EndpointFailing, subject, now)
        .is_some();
    let has_lasted = problems
        .age(ProblemKind::EndpointOut, subject, now)
        .is_some_and(|age| age >= RESTART_MAX);

    let name = live.service.name.as_str();
    let rates = node
        .telemetry
        .outcomes
        .recent_rates(SubjectKind::Service, name, now);
    if is_problem_already || has_lasted || rates.failed >= FAILURES_PER_SECOND_MIN {
        ProblemKind::EndpointFailing
    } else {
        ProblemKind::EndpointOut
    }
}

/// Reports the endpoints that refuse all of their requests, while the others serve theirs.
fn for_refusals(live: &LiveService, now: Instant, found: &mut FoundProblems) {
    // These send each caller to one endpoint, so the caller may be the cause.
    if matches!(
        live.service.balance,
        BalancePolicy::Hash { .. } | BalancePolicy::Cookie { .. }
    ) {
        return;
    }

    let endpoints = live.endpoints.load();
    for (located, upstream) in endpoints.located.iter().zip(&endpoints.upstreams) {
        let Some(RefusingEndpoint { count, status }) =
            upstream.refusals.evidence(endpoints.upstreams.len(), now)
        else {
            continue;
        };

        let what = match status {
            CALLER_GONE => {
                format!("callers disconnected before the last {count} requests completed")
            }
            _ => format!("the last {count} requests returned status {status}"),
        };
        found.add(
            ProblemKind::EndpointRefusing,
            format_args!("{} of {}", located.name(), live.service.name),
            format_args!("{what}, while other endpoints respond normally"),
        );
    }
}

/// Judges an endpoint's health. `unconnected` is why the last connection failed, and how long ago.
fn health(report: Option<&EndpointReport>, unconnected: Option<(String, Duration)>) -> Health {
    let verdict = report.map_or(EndpointVerdict::Healthy, |report| report.verdict);
    let last_error = report
        .and_then(|report| report.last_error.as_ref())
        .map(|error| (error.what.to_string(), error.age));
    let failure = match verdict {
        EndpointVerdict::Draining => return Health::Drained,
        EndpointVerdict::Unhealthy => {
            let probe = report.and_then(|report| report.last_probe_error.as_ref());
            return Health::Fails(probe.map_or("health checks are failing".into(), |error| {
                format!("health checks are failing: {}", error.what)
            }));
        }
        EndpointVerdict::Healthy => unconnected,
        _ => unconnected.or(last_error).or(Some((
            format!("endpoint is {}", verdict.as_str()),
            Duration::ZERO,
        ))),
    };

    let is_out = matches!(verdict, EndpointVerdict::Ejected | EndpointVerdict::Open);
    match failure {
        Some((cause, age)) if is_out || age < FAILURE_COUNTS_FOR => Health::Fails(cause),
        Some((cause, _)) => Health::Failed(cause),
        None => Health::Works,
    }
}

fn for_latency(live: &LiveService, tallies: &Tallies, now: Instant, found: &mut FoundProblems) {
    let endpoints = live.endpoints.load();
    let slow = tallies.iter().filter(|(symptom, _, tally)| {
        *symptom == Symptom::SlowEndpoint && tally.recent() >= SLOW_REQUESTS_MIN
    });
    for (_, subject, tally) in slow {
        let Some((name, _)) = subject
            .rsplit_once(" of ")
            .filter(|(_, service)| *service == live.service.name.as_str())
        else {
            continue;
        };

        let latencies = endpoints.upstreams.iter().map(|upstream| {
            (
                upstream.target.short_name(),
                upstream.load.measured_latency(now),
            )
        });
        let (own, others): (Vec<_>, Vec<_>) = latencies.partition(|(own, _)| *own == Some(name));
        let fastest = others
            .iter()
            .map(|(_, latency)| *latency)
            .filter(|latency| !latency.is_zero())
            .min();

        if let (Some((_, own)), Some(fastest)) = (own.first(), fastest)
            && *own >= fastest * SLOWER_BY
        {
            let fastest = format_duration(Duration::from_millis(fastest.as_millis().max(1) as u64));
            found.add(
                ProblemKind::EndpointSlow,
                subject,
                format_args!(
                    "{}, while the fastest other endpoint responds in {fastest}",
                    tally.cause
                ),
            );
        }
    }
}
