//! Reports on services and their endpoints: their health and load.

use super::overload::overload_report;
use actors::service::{
    EndpointReport, EndpointVerdict, LastError, LevelCapacity, RequestCounts,
    discovery::DiscoveryState, endpoint_list::LocatedEndpoint,
};
use api::upstreams::{
    EndpointOutcomes, ProbeCounts, UpstreamEndpoint, UpstreamFailure, UpstreamLevel, UpstreamName,
    UpstreamReport,
};
use config::NodeConfig;
use live::snapshot::LiveService;
use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

/// The endpoints of a service, as this node sees them.
pub(crate) struct EndpointCounts {
    pub(crate) all: usize,
    /// The number of endpoints that are out of service, or whose last connection failed.
    pub(crate) failing: usize,
    /// The number of endpoints that neither a request nor a probe has tried.
    pub(crate) untried: usize,
}

impl EndpointCounts {
    pub(crate) fn new(live: &LiveService, now: Instant) -> Self {
        let (endpoints, report) = (live.endpoints.load(), live.state.report(now));
        let with_upstreams = endpoints.located.iter().zip(&endpoints.upstreams);
        let unconnected: HashSet<_> = with_upstreams
            .filter(|(_, upstream)| upstream.outage.last_failure(now).is_some())
            .map(|(located, _)| located.name())
            .collect();
        let is_failing = |judged: &&EndpointReport| {
            judged.verdict != EndpointVerdict::Healthy || unconnected.contains(&*judged.endpoint)
        };

        Self {
            all: endpoints.located.len(),
            failing: report.endpoints.iter().filter(is_failing).count(),
            untried: report
                .endpoints
                .iter()
                .filter(|judged| !judged.checked && !is_failing(judged))
                .count(),
        }
    }
}

pub(crate) fn upstream_report(
    live: &LiveService,
    node: &NodeConfig,
    now: Instant,
) -> UpstreamReport {
    let endpoints = live.endpoints.load();
    let balancer = &endpoints.balancer;
    let shares = balancer.shares();
    let verdicts = live.state.report(now);

    let level = |(level, capacity): (usize, &LevelCapacity)| UpstreamLevel {
        level: level + 1,
        priority: capacity.rank.priority,
        locality: capacity.rank.locality.as_str().into(),
        doubted: capacity.rank.is_region_degraded,
        share_percent: shares.percent(level),
        panic: shares.is_panicking(level),
        weight: capacity.total,
        healthy_weight: capacity.healthy,
    };

    let endpoint = |(at, located): (usize, &LocatedEndpoint)| {
        let name = located.name();
        let endpoint = &located.endpoint;
        let upstream = &endpoints.upstreams[at];
        let health = verdicts
            .endpoint(&name)
            .map(health_fields)
            .unwrap_or_default();

        UpstreamEndpoint {
            endpoint: name,
            host: endpoint.host.to_string(),
            address: located.address.map(|address| address.to_string()),
            other_address: located.fallback_address.map(|address| address.to_string()),
            tls: endpoint.tls,
            weight: endpoint.weight,
            region: endpoint.region.as_ref().unwrap_or(&node.region).to_string(),
            zone: endpoint.zone.as_ref().unwrap_or(&node.zone).to_string(),
            level: balancer.level_of(at).map(|level| level + 1),
            connections: upstream.open_connections(),
            active_requests: upstream.load.in_flight(),
            latency_ms: upstream.load.measured_latency(now).as_secs_f64() * 1e3,
            connect_error: upstream
                .outage
                .last_failure(now)
                .map(|(what, age)| failure(&LastError { what, age })),
            slow_start_percent: (balancer.slow_start_factor(at, now) * 100.0).round(),
            ..health
        }
    };

    let breaker = live.state.breaker();
    let counted = live.state.counters();
    UpstreamReport {
        service: live.service.name.to_string(),
        region: node.region.to_string(),
        panic: shares.any_panicking(),
        out: verdicts.out,
        out_max: verdicts.out_max,
        active_requests_bounded: breaker.in_flight(),
        waiting_requests_bounded: breaker.waiting(),
        probes: live.service.health.is_some().then_some(ProbeCounts {
            passed: counted.probes_passed,
            failed: counted.probes_failed,
        }),
        credentials: live
            .credentials
            .as_ref()
            .map(|credentials| credentials.describe(now)),
        overload: overload_report(live, now),
        levels: balancer
            .capacities(now)
            .iter()
            .enumerate()
            .map(level)
            .collect(),
        names: live
            .state
            .resolved()
            .states
            .iter()
            .map(|(name, state)| name_report(name, state, now))
            .collect(),
        endpoints: endpoints.located.iter().enumerate().map(endpoint).collect(),
    }
}

/// Converts an endpoint's health report to its admin API form. All other fields keep their
/// defaults.
fn health_fields(judged: &EndpointReport) -> UpstreamEndpoint {
    let RequestCounts {
        picks,
        successes,
        server_errors,
        gateway_failures,
        connects,
        timeouts,
        resets,
    } = judged.requests;

    UpstreamEndpoint {
        verdict: Some(judged.verdict.as_str().into()),
        checked: Some(judged.checked),
        for_ms: judged.unchanged_for.map(millis),
        why: judged.why.map(|why| why.as_str().into()),
        tried_in_ms: judged.out_for.map(millis),
        times_out: Some(judged.times_out),
        last_error: judged.last_error.as_ref().map(failure),
        last_probe_error: judged.last_probe_error.as_ref().map(failure),
        requests: Some(EndpointOutcomes {
            picks,
            successes,
            server_errors,
            gateway_failures,
            connects,
            timeouts,
            resets,
        }),
        ..UpstreamEndpoint::default()
    }
}

fn name_report(name: &str, state: &DiscoveryState, now: Instant) -> UpstreamName {
    let (state, problem) = match state {
        DiscoveryState::Unknown => ("unknown", None),
        DiscoveryState::Fresh => ("fresh", None),
        DiscoveryState::Stale { since, why } => ("stale", Some((since, why))),
        DiscoveryState::Empty { since, why } => ("empty", Some((since, why))),
    };

    UpstreamName {
        name: name.into(),
        state: state.into(),
        for_ms: problem.map(|(since, _)| millis(now.saturating_duration_since(*since))),
        why: problem.map(|(_, why)| why.to_string()),
    }
}

fn failure(error: &LastError) -> UpstreamFailure {
    UpstreamFailure {
        what: error.what.to_string(),
        age_ms: millis(error.age),
    }
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis() as u64
}
