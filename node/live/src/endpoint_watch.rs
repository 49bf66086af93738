//! Monitors endpoints while a node tries out a draft configuration. It detects two things that the
//! routes' response counts do not show: requests that get no response, and failures of requests
//! that began before the trial. It only reads existing request counters.

use crate::snapshot::Snapshot;
use actors::service::{EndpointState, RequestCounts};
use config::ServiceName;
use outbound::upstream::Upstreams;
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

/// The most endpoints with unanswered requests that are reported while a draft configuration is
/// tried out.
const WAITING_MAX: usize = 200;

pub struct EndpointWatch {
    /// The services that the configuration on trial changes, or whose routes it changes.
    services: BTreeSet<ServiceName>,
    /// The endpoints that got requests before the node began to try out the draft configuration,
    /// also under earlier revisions. The key is the memory address of the endpoint's state.
    known: HashMap<usize, KnownEndpoint>,
    /// For each of `services`, the histogram of its response times before the draft configuration
    /// was tried out. See [`WaitingEndpoint::usual`].
    durations: BTreeMap<ServiceName, [u64; 18]>,
}

struct KnownEndpoint {
    service: ServiceName,
    state: Arc<EndpointState>,
    before: Progress,
    /// Whether routes led to the endpoint right before the draft configuration was tried out. If
    /// not, its earlier requests came from an older configuration revision.
    was_used: bool,
    /// Requests that were in flight before the draft configuration was served.
    earlier_requests: u64,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    counts: RequestCounts,
    in_flight: u64,
}

/// An endpoint that has not answered all requests that were sent to it while a new configuration is
/// on trial.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WaitingEndpoint {
    pub service: String,
    pub endpoint: String,
    /// The number of requests sent to the endpoint since the node began to try out the draft
    /// configuration.
    pub sent: u64,
    /// The endpoint's responses and failures since the configuration's trial began. A request whose
    /// caller has given up is neither.
    pub ended: u64,
    /// Requests that were in flight at the endpoint when the node began to try out the draft
    /// configuration, if the endpoint was in use.
    pub in_flight_before: u64,
    /// Whether the endpoint gets requests only because of the draft configuration.
    pub is_new: bool,
    /// The service's response times before the draft configuration went on trial, as a cumulative
    /// histogram with the buckets used for request durations.
    pub usual: [u64; 18],
}

impl Progress {
    fn from_state(state: &EndpointState) -> Self {
        Self {
            counts: state.request_counts(),
            in_flight: state.in_flight().into(),
        }
    }
}

fn key(state: &Arc<EndpointState>) -> usize {
    Arc::as_ptr(state).addr()
}

fn has_endpoint(snapshot: &Snapshot, service: &ServiceName, state: &Arc<EndpointState>) -> bool {
    snapshot.service(service).is_some_and(|live| {
        live.endpoints
            .load()
            .upstreams
            .iter()
            .any(|upstream| Arc::ptr_eq(&upstream.load, state))
    })
}

impl EndpointWatch {
    /// Records the endpoints' counters. To be called right before a draft configuration is served.
    /// `used` has the services to which routes lead until then.
    pub fn begin(
        served: &Snapshot,
        upstreams: &Upstreams,
        used: &BTreeSet<ServiceName>,
        services: BTreeSet<ServiceName>,
    ) -> Self {
        let known = upstreams
            .states()
            .into_iter()
            .filter(|(_, state)| state.picks() > 0)
            .map(|(service, state)| {
                let before = Progress::from_state(&state);
                let was_used = used.contains(&service) && has_endpoint(served, &service, &state);
                (
                    key(&state),
                    KnownEndpoint {
                        service,
                        state,
                        before,
                        was_used,
                        earlier_requests: before.in_flight,
                    },
                )
            });

        let durations = services.iter().filter_map(|name| served.service(name));
        let durations = durations
            .map(|live| {
                (
                    live.service.name.clone(),
                    live.metrics.cells().request_duration.snapshot().cumulative,
                )
            })
            .collect();

        Self {
            services,
            known: known.collect(),
            durations,
        }
    }

    /// Counts the requests sent to endpoints since the call of `begin` as belonging to the previous
    /// configuration. To be called right after the node has switched to the draft configuration.
    pub fn switched(&mut self) {
        for it in self.known.values_mut() {
            it.earlier_requests += it.state.picks().saturating_sub(it.before.counts.picks);
        }
    }

    /// Returns the endpoints that have not answered all requests sent under the draft
    /// configuration, those with the most open requests first.
    pub fn waiting(&self, draft: &Snapshot) -> Vec<WaitingEndpoint> {
        let mut waiting = Vec::new();
        for live in self.services.iter().filter_map(|name| draft.service(name)) {
            for upstream in &live.endpoints.load().upstreams {
                let known = self.known.get(&key(&upstream.load));
                let now = upstream.load.request_counts();
                let before = known.map(|known| known.before).unwrap_or_default();
                let sent = now.picks.saturating_sub(before.counts.picks);
                let ended = now.outcomes().saturating_sub(before.counts.outcomes());
                let ended = ended.saturating_sub(known.map_or(0, |known| {
                    late_failures(before.counts, now).min(known.earlier_requests)
                }));
                let was_used = known.is_some_and(|known| known.was_used);
                let in_flight_before = if was_used { before.in_flight } else { 0 };

                // One that had requests then and has answered nothing since does not hang because
                // of the draft.
                let has_hung_before =
                    in_flight_before > 0 && now.successes <= before.counts.successes;
                if sent > ended && !has_hung_before {
                    waiting.push(WaitingEndpoint {
                        service: live.service.name.to_string(),
                        endpoint: upstream.target.endpoint_name(),
                        sent,
                        ended,
                        in_flight_before,
                        is_new: !was_used,
                        usual: self
                            .durations
                            .get(&live.service.name)
                            .copied()
                            .unwrap_or_default(),
                    });
                }
            }
        }

        waiting.sort_by_key(|it| Reverse(it.sent - it.ended));
        waiting.truncate(WAITING_MAX);
        waiting
    }

    /// Counts, by service, the failures during a configuration's trial that may belong to requests
    /// from before it. Zero counts are omitted.
    pub fn earlier_failures(&self, draft: &Snapshot) -> BTreeMap<ServiceName, u64> {
        let mut failures = BTreeMap::new();
        for known in self.known.values() {
            let now = Progress::from_state(&known.state);
            if now.counts.failures() == known.before.counts.failures()
                && known.earlier_requests == 0
            {
                continue;
            }

            let count = match has_endpoint(draft, &known.service, &known.state) {
                true => late_failures(known.before.counts, now.counts).min(known.earlier_requests),
                false => unsuccessful(known.before, now),
            };

            if count > 0 {
                *failures.entry(known.service.clone()).or_default() += count;
            }
        }

        failures
    }
}

/// Counts the new failures of the kinds that end a long wait, such as timeouts. An endpoint's other
/// failures are blamed on the draft configuration.
fn late_failures(before: RequestCounts, now: RequestCounts) -> u64 {
    let late = |it: RequestCounts| it.timeouts + it.resets + it.connects + it.gateway_failures;
    late(now).saturating_sub(late(before))
}

/// Counts the endpoint's requests that have ended without success between two readings of its
/// counters, including those ended by a deadline that does not count as the endpoint's failure.
fn unsuccessful(before: Progress, now: Progress) -> u64 {
    let ended =
        (before.in_flight + now.counts.picks).saturating_sub(before.counts.picks + now.in_flight);
    ended.saturating_sub(now.counts.successes.saturating_sub(before.counts.successes))
}
