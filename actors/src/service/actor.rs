//! The actor of a service. It resolves the service's DNS names, watches its Kubernetes pods, sends
//! health probes, compares the success rates of endpoints, and decides what share of the traffic
//! each failover level gets.
//!
//! The actor reads and writes shared state, so a service keeps working while its actor is busy or
//! restarting: requests eject and test endpoints themselves, and failover levels keep their traffic
//! shares. A restarted actor continues with the published health states and addresses. It loses
//! only the counts of consecutive probes that had not yet changed an endpoint's health, and at most
//! one interval of outlier detection.

use super::{
    ServiceReport,
    balancer::LevelAllocator,
    discovery::{DnsQuery, DnsResponse},
    endpoint_list::{EndpointList, EndpointListEffect, LocatedEndpoint},
    endpoint_state::EndpointState,
    health_probes::{self, EndpointHealth, ProbeError},
    outlier::OutlierDetector,
    pods::ServicePods,
    service_state::{EndpointSet, ServiceEndpoint, ServiceState},
    verdict::{EndpointFailure, EndpointReport, EndpointVerdict},
};
use crate::runtime::{
    ActorContext, ActorLogic,
    mailbox::{ActorMessage, Mailbox, MailboxSender, OverflowPolicy},
    supervisor::{Child, SupervisorHandle},
};
use cluster::BoxFuture;
use config::{HealthPolicy, KubernetesService, ServiceConfig};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};
use strum::IntoStaticStr;

/// How often a service's actor checks for ejections that requests have caused, and updates the
/// traffic shares of the failover levels. If a level fails in between, the balancer avoids it by
/// itself.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// After this long without a request, and with all endpoints in rotation, a service's actor checks
/// its endpoints only once per `RESTING_INTERVAL`. The node sends it
/// [`ServiceCommand::EndpointsChanged`] when requests come again.
pub const REST_AFTER: Duration = Duration::from_secs(5);
const RESTING_INTERVAL: Duration = Duration::from_secs(60);

/// What the actor of a service needs from the node.
pub trait ServiceEnvironment: Send + Sync + 'static {
    /// Sends a query to the configured DNS servers.
    fn lookup(&self, query: DnsQuery) -> BoxFuture<'static, DnsResponse>;

    /// Returns what is known of the pods of a Kubernetes Service; `None` before the API server's
    /// first response.
    fn known_pods(&self, service: &KubernetesService) -> Option<Arc<ServicePods>>;

    /// Waits until a Kubernetes Service's pods differ from `known`. Returns `None` if the node does
    /// not watch this Service.
    fn next_pods(
        &self,
        service: &KubernetesService,
        known: Option<Arc<ServicePods>>,
    ) -> BoxFuture<'static, Option<Arc<ServicePods>>>;

    /// Replaces the endpoints of the service for requests and in its [`ServiceState`]. Does nothing
    /// if another revision of the service is in use by then; the actor is told of that separately.
    fn publish(
        &self,
        service: Arc<ServiceConfig>,
        endpoints: Arc<[LocatedEndpoint]>,
    ) -> BoxFuture<'static, ()>;

    /// Among how many nodes this one shares its probes of a service, including itself: 1 for the
    /// node that probes at the configured interval.
    fn node_count(&self, service: &str) -> u32;

    /// Warns operators that a name has more addresses than are used.
    fn warn_too_many_addresses(&self, name: &str, found: usize, used: usize);
}

/// The actor of a service, to be added below the service's supervisor, and a sender for commands.
pub fn child(
    service: &SupervisorHandle,
    state: &Arc<ServiceState>,
    environment: Arc<dyn ServiceEnvironment>,
) -> (Child, MailboxSender<ServiceCommand>) {
    let mailbox = Mailbox::new(service.id().child("service"), "service");
    let sender = mailbox.open_queue(OverflowPolicy::KeepLatest);
    let state = Arc::clone(state);
    let child = Child::actor(&mailbox, move |context| {
        ServiceActor::new(Arc::clone(&state), Arc::clone(&environment), context)
    });
    (child, sender)
}

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ServiceCommand {
    /// The endpoints or the configuration of the service have changed.
    #[strum(serialize = "look")]
    EndpointsChanged,
    Probed(ProbeResult),
    Answered(DnsLookupResult),
    #[strum(serialize = "pods")]
    PodsChanged(PodsChange),
    /// [`ServiceEnvironment::publish`] has finished.
    Published,
}

/// The result of a DNS query.
#[derive(Debug)]
pub struct DnsLookupResult {
    query: DnsQuery,
    response: DnsResponse,
}

/// The result of [`ServiceEnvironment::next_pods`].
#[derive(Debug)]
pub struct PodsChange {
    service: KubernetesService,
    pods: Option<Arc<ServicePods>>,
}

/// The result of a probe.
#[derive(Debug)]
pub struct ProbeResult {
    endpoint: Arc<str>,
    number: u64,
    outcome: Result<(), ProbeError>,
}

impl ActorMessage for ServiceCommand {
    fn kind(&self) -> &'static str {
        self.into()
    }
}

struct ServiceActor {
    state: Arc<ServiceState>,
    environment: Arc<dyn ServiceEnvironment>,
    endpoint_set: Arc<EndpointSet>,
    resolver: EndpointList,
    /// The Kubernetes Services for which a task waits for a change of their pods.
    awaited_pods: BTreeSet<KubernetesService>,
    /// Whether a task is publishing a new list of endpoints. Only one runs at a time, so that an
    /// older list never arrives last.
    is_publishing: bool,
    /// The list of endpoints that this actor last handed to the node for use by requests.
    last_published: Option<Arc<[LocatedEndpoint]>>,
    /// The probe state of each endpoint; empty if the service has no health probes.
    healths: BTreeMap<Arc<str>, EndpointHealth>,
    /// Endpoints to which the last probe could not connect, or which did not respond to it, and
    /// when that was.
    unreachable: BTreeMap<Arc<str>, Instant>,
    outlier: OutlierDetector,
    levels: LevelAllocator,
    verdicts: ServiceReport,
    next_check: Instant,
    last_check: Instant,
    /// The total number of requests at the last check. `busy_at` is when the service was last
    /// active enough to need periodic checks.
    picks: u64,
    busy_at: Instant,
}

impl ServiceActor {
    fn new(
        state: Arc<ServiceState>,
        environment: Arc<dyn ServiceEnvironment>,
        context: &ActorContext<'_, ServiceCommand>,
    ) -> Self {
        let now = context.now();
        let endpoint_set = state.endpoint_set();
        let levels = LevelAllocator::resume(
            endpoint_set.service.spread,
            &endpoint_set.balancer.capacities(now),
            endpoint_set.balancer.shares(),
            now,
        );

        let mut actor = Self {
            resolver: EndpointList::resume(&endpoint_set.service, &state.resolved().known, now),
            awaited_pods: BTreeSet::new(),
            is_publishing: false,
            last_published: None,
            healths: BTreeMap::new(),
            unreachable: BTreeMap::new(),
            outlier: OutlierDetector::new(
                endpoint_set.service.outlier.as_ref(),
                Arc::clone(state.breaker()),
                now,
            ),
            levels,
            verdicts: if state.set_unwatched(false) {
                ServiceReport::default()
            } else {
                state.report(now)
            },
            next_check: now + CHECK_INTERVAL,
            last_check: now,
            picks: 0,
            busy_at: now,
            state,
            environment,
            endpoint_set,
        };
        actor.take_endpoints(context);
        actor.take_known_pods(now);
        actor
    }

    /// Applies the Kubernetes pods that the node already knows, so that no endpoint is missing
    /// until the next change.
    fn take_known_pods(&mut self, now: Instant) {
        let services: Vec<KubernetesService> = self
            .resolver
            .pod_services()
            .map(|(service, _)| service.clone())
            .collect();
        for service in services {
            if let Some(pods) = self.environment.known_pods(&service) {
                self.resolver.observe_pods(&service, &pods, now);
                self.state.set_resolution(&self.resolver);
            }
        }
    }

    /// Starts a task that waits for pod changes for each Kubernetes Service that has none.
    fn await_pods(&mut self, context: &mut ActorContext<'_, ServiceCommand>) {
        for (service, known) in self.resolver.pod_services() {
            if self.awaited_pods.contains(service) {
                continue;
            }

            let change = self.environment.next_pods(service, known.cloned());
            let service = service.clone();
            let awaited = service.clone();

            // If there are too many tasks, the next check tries again.
            if context
                .spawn(Box::pin(async move {
                    ServiceCommand::PodsChanged(PodsChange {
                        service,
                        pods: change.await,
                    })
                }))
                .is_ok()
            {
                self.awaited_pods.insert(awaited);
            }
        }
    }

    /// Applies a change of the endpoints or the configuration.
    fn apply_changes(&mut self, context: &mut ActorContext<'_, ServiceCommand>) {
        let now = context.now();
        let previous = std::mem::replace(&mut self.endpoint_set, self.state.endpoint_set());
        let was = &previous.service;
        let is = &self.endpoint_set.service;
        if was.outlier != is.outlier {
            self.outlier.reconfigure(is.outlier.as_ref(), now);
        }

        if let Some(policy) = &is.health
            && was.health != is.health
        {
            for health in self.healths.values_mut() {
                health.reconfigure(HealthPolicy::clone(policy), context.random_u64(), now);
            }
        }

        self.take_endpoints(context);
        self.levels
            .reconfigure(self.endpoint_set.service.spread, now);
        self.levels
            .observe(&self.endpoint_set.balancer.capacities(now), now);

        // A new balancer has started with shares of its own.
        self.endpoint_set.balancer.set_shares(self.levels.shares());
        if !Arc::ptr_eq(&previous.service, &self.endpoint_set.service) {
            self.resolver.reconfigure(&self.endpoint_set.service, now);
            self.take_known_pods(now);
            self.resolve(context);
        }
    }

    /// Starts the pending DNS queries and pod watches of endpoint discovery, and publishes the
    /// resulting endpoints.
    fn resolve(&mut self, context: &mut ActorContext<'_, ServiceCommand>) {
        for effect in self.resolver.take_effects() {
            match effect {
                EndpointListEffect::Lookup(query) => {
                    let pending = self.environment.lookup(query.clone());

                    // If there are too many tasks, the query counts as failed and is repeated.
                    let _ = context.spawn(Box::pin(async move {
                        ServiceCommand::Answered(DnsLookupResult {
                            query,
                            response: pending.await,
                        })
                    }));
                }
                EndpointListEffect::TooMany { name, found, used } => {
                    self.environment.warn_too_many_addresses(&name, found, used)
                }
                // `publish` compares the complete list.
                EndpointListEffect::Endpoints(_) => {}
            }
        }

        self.await_pods(context);
        self.state.set_resolution(&self.resolver);
        self.publish(context);
    }

    /// Hands the discovered endpoints to the node for use by requests, if they differ from those in
    /// use. If that has no effect, the next periodic check repeats it.
    fn publish(&mut self, context: &mut ActorContext<'_, ServiceCommand>) {
        let endpoints = self.resolver.endpoints();
        if self.is_publishing || *endpoints == self.endpoint_set.located {
            return;
        }

        let publication = self.environment.publish(
            Arc::clone(&self.endpoint_set.service),
            Arc::clone(endpoints),
        );
        let begun = context.spawn(Box::pin(async move {
            publication.await;
            ServiceCommand::Published
        }));
        self.is_publishing = begun.is_ok();
        self.last_published = Some(Arc::clone(endpoints));
    }

    /// Repeats the queries for hosts that cannot be reached at any of their addresses, neither by
    /// the last requests nor by probes. Draining endpoints get neither and are ignored.
    fn recheck_unreachable_hosts(&mut self, now: Instant) {
        struct HostFailures {
            all_failed: bool,
            any_failed_recently: bool,
        }

        let since = now.saturating_duration_since(self.last_check);
        let mut hosts: BTreeMap<&Arc<str>, HostFailures> = BTreeMap::new();
        for (located, target) in self
            .endpoint_set
            .located
            .iter()
            .zip(&self.endpoint_set.endpoints)
        {
            if located.address.is_none()
                || located.endpoint.address().is_some()
                || target.is_draining()
            {
                continue;
            }

            let probed = self
                .unreachable
                .get(&target.endpoint)
                .map(|at| now.saturating_duration_since(*at));
            let failed = unreachable_for(&target.load, now)
                .into_iter()
                .chain(probed)
                .min();

            let failures = hosts.entry(&located.endpoint.host).or_insert(HostFailures {
                all_failed: true,
                any_failed_recently: false,
            });
            failures.all_failed &= failed.is_some();
            failures.any_failed_recently |= failed.is_some_and(|age| age <= since);
        }

        for (host, failures) in hosts {
            if failures.all_failed && failures.any_failed_recently {
                self.resolver.refresh_host_soon(host, now);
            }
        }
    }

    fn take_endpoints(&mut self, context: &ActorContext<'_, ServiceCommand>) {
        let now = context.now();
        let mut previous = std::mem::take(&mut self.healths);
        for target in &self.endpoint_set.endpoints {
            match &self.endpoint_set.service.health {
                Some(policy) => {
                    let load = &target.load;
                    let known = previous.remove(&target.endpoint).filter(|health| {
                        health.is_healthy() == load.is_healthy()
                            && health.is_unproven() == load.is_unproven()
                    });
                    let health = known.unwrap_or_else(|| {
                        let health = EndpointHealth::new(
                            HealthPolicy::clone(policy),
                            load.is_healthy(),
                            context.random_u64(),
                            now,
                        );
                        if load.is_unproven() {
                            health.unproven(now)
                        } else {
                            health
                        }
                    });
                    self.healths.insert(Arc::clone(&target.endpoint), health);
                }
                // Without probes an unhealthy endpoint would never become healthy again.
                None => {
                    target.load.set_healthy(true, now);
                    target.load.mark_proven(now);
                }
            }
        }

        self.share_probes();
        self.unreachable
            .retain(|endpoint, _| self.healths.contains_key(endpoint));

        let loads = self
            .endpoint_set
            .endpoints
            .iter()
            .map(|target| (Arc::clone(&target.endpoint), Arc::clone(&target.load)));
        self.outlier.set_endpoints(loads, now);
    }

    fn share_probes(&mut self) {
        let nodes = if self.healths.is_empty() {
            1
        } else {
            self.environment
                .node_count(self.endpoint_set.service.name.as_str())
        };

        for health in self.healths.values_mut() {
            health.set_nodes(nodes);
        }
    }

    fn probe(&mut self, context: &mut ActorContext<'_, ServiceCommand>) {
        let (Some(policy), now) = (&self.endpoint_set.service.health, context.now()) else {
            return;
        };

        for endpoint in self.state.take_requested_probes() {
            self.healths
                .entry(endpoint)
                .and_modify(|health| health.probe_soon(now));
        }

        for target in &self.endpoint_set.endpoints {
            let Some(health) = self.healths.get_mut(&target.endpoint) else {
                continue;
            };
            health.expire(now);
            let Some(health_probes::DueProbe { number, .. }) = health.take_due_probe() else {
                continue;
            };

            let endpoint = Arc::clone(&target.endpoint);
            let pending = target.prober.probe(policy);

            // If there are too many tasks, the probe counts as lost and is repeated.
            let _ = context.spawn(Box::pin(async move {
                ServiceCommand::Probed(ProbeResult {
                    endpoint,
                    number,
                    outcome: pending.await,
                })
            }));
        }
    }

    fn observe(&mut self, probed: ProbeResult, context: &ActorContext<'_, ServiceCommand>) {
        let ProbeResult {
            endpoint,
            number,
            outcome,
        } = probed;

        let now = context.now();
        let Some(policy) = &self.endpoint_set.service.health else {
            return;
        };

        let Some(target) = self
            .endpoint_set
            .endpoints
            .iter()
            .find(|target| target.endpoint == endpoint)
        else {
            return;
        };

        let Some(health) = self.healths.get_mut(&endpoint) else {
            return;
        };

        self.state.record_probe(&endpoint, &outcome, now);
        match outcome {
            Err(ProbeError::Connect(_) | ProbeError::Timeout) => {
                self.unreachable.insert(Arc::clone(&endpoint), now);
            }
            Ok(()) | Err(_) => drop(self.unreachable.remove(&endpoint)),
        }

        let passed = outcome.is_ok();
        match health.observe(number, outcome, context.random_u64(), now) {
            Some(health_probes::HealthChange::BecameUnhealthy) => {
                target.load.set_healthy(false, now)
            }
            Some(health_probes::HealthChange::BecameHealthy) => target.load.set_healthy(true, now),
            None => {}
        }

        if !health.is_unproven() {
            target.load.mark_proven(now);
        }

        self.outlier
            .record_probe(&endpoint, passed, policy.healthy, now);
        self.check(now);
    }

    /// Whether the service is idle and healthy, so that periodic checks could find nothing new
    /// until a request or a message comes.
    fn is_quiet(&self, picks: u64) -> bool {
        let is_calm = |target: &ServiceEndpoint| target.load.in_flight() == 0;
        picks == self.picks
            && self.healths.is_empty()
            && self.endpoint_set.endpoints.iter().all(is_calm)
            && self
                .verdicts
                .endpoints
                .iter()
                .all(|report| report.verdict == EndpointVerdict::Healthy)
            && *self.resolver.endpoints() == self.endpoint_set.located
            && self
                .resolver
                .pod_services()
                .all(|(service, _)| self.awaited_pods.contains(service))
    }

    fn is_resting(&self) -> bool {
        self.last_check >= self.busy_at + REST_AFTER
    }

    /// Counts new ejections of endpoints, whatever caused them, and updates the traffic shares of
    /// the failover levels.
    fn check(&mut self, now: Instant) {
        let verdicts = self.state.report(now);
        let is_out = |report: &EndpointReport| {
            matches!(
                report.verdict,
                EndpointVerdict::Ejected | EndpointVerdict::Open
            )
        };

        for report in verdicts.endpoints.iter().filter(|report| is_out(report)) {
            let previous = self.verdicts.endpoint(&report.endpoint);

            // A failed test counts as another ejection, even if the half-open state was never
            // observed.
            let is_new = previous
                .is_none_or(|previous| !is_out(previous) || report.times_out > previous.times_out);
            if let (true, Some(reason)) = (is_new, report.why) {
                self.state.record_ejection(reason);
            }
        }

        self.verdicts = verdicts;
        if let Some(shares) = self
            .levels
            .observe(&self.endpoint_set.balancer.capacities(now), now)
        {
            self.endpoint_set.balancer.set_shares(shares);
        }
    }
}

/// Returns how long ago the last request to the endpoint failed to connect; `None` if that request
/// had any other outcome.
fn unreachable_for(load: &EndpointState, now: Instant) -> Option<Duration> {
    let (failure, age) = load.last_failure(now)?;
    (load.is_failing() && failure == EndpointFailure::Connect).then_some(age)
}

impl ActorLogic for ServiceActor {
    type Message = ServiceCommand;

    /// The most concurrent tasks of a service's actor: enough for one probe per endpoint and one
    /// DNS query per name in most services.
    const TASKS_MAX: usize = 512;

    fn handle(&mut self, command: ServiceCommand, context: &mut ActorContext<'_, ServiceCommand>) {
        (self.busy_at, self.next_check) = (
            context.now(),
            self.next_check.min(context.now() + CHECK_INTERVAL),
        );

        match command {
            ServiceCommand::EndpointsChanged => self.apply_changes(context),
            ServiceCommand::Probed(probed) => self.observe(probed, context),
            ServiceCommand::Answered(DnsLookupResult { query, response }) => {
                self.resolver
                    .observe(&query, &response, context.now(), context.random_u64());
                self.resolve(context);
            }
            ServiceCommand::PodsChanged(PodsChange { service, pods }) => {
                self.awaited_pods.remove(&service);

                // Otherwise the next check asks again.
                if let Some(pods) = pods {
                    self.resolver.observe_pods(&service, &pods, context.now());
                    self.resolve(context);
                }
            }
            ServiceCommand::Published => {
                self.is_publishing = false;
                self.apply_changes(context);

                // Endpoints found during the publication are published at once. A publication
                // without effect is repeated at the next check.
                if self.last_published.as_ref() != Some(self.resolver.endpoints()) {
                    self.publish(context);
                }
            }
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let probes = self.healths.values().filter_map(EndpointHealth::deadline);
        let outlier = if self.is_resting() {
            None
        } else {
            self.outlier.deadline()
        };

        probes
            .chain(self.resolver.deadline())
            .chain(outlier)
            .chain(self.levels.deadline())
            .chain([self.next_check])
            .min()
    }

    fn expire(&mut self, context: &mut ActorContext<'_, ServiceCommand>) {
        let now = context.now();
        self.probe(context);
        self.outlier.expire(context.random_u64(), now);
        if let Some(shares) = self.levels.expire(now) {
            self.endpoint_set.balancer.set_shares(shares);
        }

        if self.resolver.deadline().is_some_and(|due| due <= now) {
            self.resolver.expire(now, context.random_u64());
            self.resolve(context);
        }

        if now >= self.next_check {
            self.check(now);
            self.recheck_unreachable_hosts(now);
            self.share_probes();
            self.await_pods(context);
            self.publish(context);

            let picks = self
                .endpoint_set
                .endpoints
                .iter()
                .map(|target| target.load.picks())
                .sum();
            if !self.is_quiet(picks) {
                self.busy_at = now;
            }

            (self.picks, self.last_check) = (picks, now);
            self.next_check = now
                + if self.is_resting() {
                    RESTING_INTERVAL
                } else {
                    CHECK_INTERVAL
                };
        }
    }

    fn inspect(&self, now: Instant) -> Value {
        let left = |until: Option<Instant>| {
            until.map(|until| until.saturating_duration_since(now).as_millis() as u64)
        };

        let probes: Vec<Value> = self
            .healths
            .iter()
            .map(|(endpoint, health)| {
                json!({
                    "endpoint": endpoint,
                    "healthy": health.is_healthy(),
                    "for_ms": now.saturating_duration_since(health.since()).as_millis() as u64,
                    "needed": health.passes_needed(),
                    "next_in_ms": left(health.deadline()),
                    "last_error": health.last_error(now),
                })
            })
            .collect();

        json!({
            "endpoints": self.state.report(now),
            "names": self
                .resolver
                .states()
                .map(|(name, state)| state.to_json(name, now))
                .collect::<Vec<_>>(),
            "probes": probes,
            "outliers_compared_in_ms": left(self.outlier.deadline()),
            "levels": format!("{:?}", self.levels.shares()),
            "levels_change_in_ms": left(self.levels.deadline()),
        })
    }
}

#[cfg(test)]
mod tests;
