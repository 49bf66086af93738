//! What a member records when it begins a canary trial, so that it can tell what the configuration
//! change has caused from what was under way before.

use crate::{
    trial_endpoints::{address, is_active, used_services},
    verdict::SERVICE_PREFIX,
};
use config::{ConfigDiff, Endpoint, GatewayConfig, Route, ServiceConfig, ServiceName};
use live::{
    endpoint_watch::{EndpointWatch, WaitingEndpoint},
    snapshot::Snapshot,
};
use outbound::upstream::Upstreams;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use telemetry::answer_counts::AnswerCounts;

/// The most changed routes that a member reports for a trial. With more, all routes count as
/// changed.
const CHANGED_ROUTES_MAX: usize = 1_000;

pub(super) struct TrialWatch {
    /// The configuration from before the trial.
    served: Arc<GatewayConfig>,
    /// The services that routes used before the configuration change on trial.
    used: BTreeSet<ServiceName>,
    /// The routes that the proposed configuration adds or changes, or whose service it adds or
    /// changes.
    changed_routes: BTreeSet<String>,
    /// Queues that are new or changed, or whose service is changed.
    changed_queues: BTreeSet<String>,
    /// The services of the changed routes.
    services: BTreeSet<ServiceName>,
    pub(super) endpoints: EndpointWatch,
}

impl TrialWatch {
    /// Records what a proposed configuration changes, and the state of its endpoints. Call it right
    /// before it is served as a canary. Blocks.
    pub(super) fn begin(served: &Snapshot, draft: &GatewayConfig, upstreams: &Upstreams) -> Self {
        let diff = config_reader::diff(served.gateway.without_objects(), draft);
        let changed = diff.affected_routes(draft);
        let used = service_names(served.gateway.routes.iter());
        let watched = used_services(draft, changed.iter().copied())
            .into_keys()
            .cloned()
            .collect();

        Self {
            changed_routes: changed.iter().map(|route| route.id.to_string()).collect(),
            changed_queues: changed_queues(&diff, draft),
            services: service_names(changed),
            endpoints: EndpointWatch::begin(served, upstreams, &used, watched),
            served: served.gateway.clone(),
            used,
        }
    }

    /// Whether the proposed configuration changes this message queue. A canary trial judges only
    /// such queues: each node has its own messages, so another queue may well begin to fail on this
    /// node alone.
    pub(super) fn changes_queue(&self, name: &str) -> bool {
        self.changed_queues.contains(name)
    }

    /// Whether a changed route uses this service. The trial then also judges those of the service's
    /// failures that a fallback has hidden from callers.
    pub(super) fn concerns(&self, service: &ServiceName) -> bool {
        self.services.contains(service)
    }

    /// Returns the ids of the routes that the configuration in the canary trial changes. Empty if
    /// there are none, or more than `CHANGED_ROUTES_MAX`.
    pub(super) fn changed_routes(&self) -> BTreeSet<String> {
        if self.changed_routes.len() > CHANGED_ROUTES_MAX {
            BTreeSet::new()
        } else {
            self.changed_routes.clone()
        }
    }

    pub(super) fn waiting(&self, draft: &Snapshot) -> Vec<WaitingEndpoint> {
        self.endpoints.waiting(draft)
    }

    /// Returns an endpoint that the change adds, and that gets no requests because it has yet to
    /// pass a probe. The trial has seen nothing of it.
    pub(super) fn unproven_endpoint(&self, draft: &Snapshot) -> Option<String> {
        for live in self.services.iter().filter_map(|name| draft.service(name)) {
            let name = &live.service.name;
            let before = self.service_used_before(name);
            let endpoints = live.endpoints.load();

            for (located, upstream) in endpoints.located.iter().zip(&endpoints.upstreams) {
                let endpoint = &located.endpoint;
                let is_added = lists_endpoint(&live.service, endpoint)
                    && !before.is_some_and(|before| lists_endpoint(before, endpoint));
                if is_added && is_active(endpoint) && upstream.load.is_unproven() {
                    return Some(format!("endpoint {} of service `{name}`", located.name()));
                }
            }
        }

        None
    }

    fn service_used_before(&self, name: &ServiceName) -> Option<&Arc<ServiceConfig>> {
        if !self.used.contains(name) {
            return None;
        }
        self.served
            .services
            .iter()
            .find(|service| service.name == *name)
    }

    /// Returns, by route, how many 5xx responses may belong to requests that began before the
    /// trial, and so must not be blamed on the change.
    ///
    /// Such failures are known only by service, so this is an upper bound. Each route gets all
    /// failures of its services. It also gets those of services that no route used when the trial
    /// began, because it is not known which route sent their requests.
    pub(super) fn earlier_failures(
        &self,
        draft: &Snapshot,
        answers: &AnswerCounts,
    ) -> BTreeMap<String, u64> {
        let failures = self.endpoints.earlier_failures(draft);
        if failures.is_empty() {
            return BTreeMap::new();
        }

        let of_unknown_routes: u64 = failures
            .iter()
            .filter(|(service, _)| !self.used.contains(*service))
            .map(|(_, count)| count)
            .sum();

        let mut by_route = BTreeMap::new();
        for (id, _) in answers.iter().filter(|(_, answers)| answers.failed > 0) {
            let count = match id.strip_prefix(SERVICE_PREFIX) {
                Some(service) => failures
                    .get(&ServiceName::new(service))
                    .copied()
                    .unwrap_or(0),
                None => of_unknown_routes + self.failures_of_route(id, &failures),
            };
            if count > 0 {
                by_route.insert(id.clone(), count);
            }
        }

        by_route
    }

    /// Adds up the failures of the services that a route used before the trial.
    fn failures_of_route(&self, id: &str, failures: &BTreeMap<ServiceName, u64>) -> u64 {
        let routes = &self.served.routes;
        let route = routes.get(id).or_else(|| routes.get(without_version(id)));
        service_names(route)
            .iter()
            .filter_map(|name| failures.get(name))
            .sum()
    }
}

fn service_names<'g>(routes: impl IntoIterator<Item = &'g Arc<Route>>) -> BTreeSet<ServiceName> {
    routes
        .into_iter()
        .flat_map(|route| route.services())
        .map(|service| service.name.clone())
        .collect()
}

fn changed_queues(diff: &ConfigDiff, draft: &GatewayConfig) -> BTreeSet<String> {
    let mut queues: BTreeSet<String> = diff
        .queues
        .added
        .iter()
        .chain(&diff.queues.changed)
        .map(ToString::to_string)
        .collect();

    let changed_services: BTreeSet<&str> = diff.services.changed.iter().map(Arc::as_ref).collect();
    for queue in &draft.queues {
        let services = queue.route.services();
        if services
            .iter()
            .any(|service| changed_services.contains(service.name.as_str()))
        {
            queues.insert(queue.config.name.to_string());
        }
    }

    queues
}

fn lists_endpoint(service: &ServiceConfig, endpoint: &Endpoint) -> bool {
    service
        .endpoints
        .iter()
        .any(|listed| address(listed) == address(endpoint))
}

/// Strips `@VERSION` from a route id. A route with versions counts its responses under such ids.
pub(super) fn without_version(id: &str) -> &str {
    id.rsplit_once('@').map_or(id, |(route, _)| route)
}
