//! The state of one service that its actor maintains outside the request path.
//!
//! A [`ServiceState`] belongs to the node and is kept across reloads and restarts of the actor.
//! Endpoint health is in the [`EndpointState`]s and the traffic shares of the failover levels are
//! in the [`Balancer`]. The service state itself holds the list of endpoints, the last errors of
//! probes, the results of name lookups, and counters.

use super::{
    EndpointVerdict, ServiceReport,
    balancer::Balancer,
    breaker::Breaker,
    discovery::{DiscoveryState, KnownRecords},
    endpoint_list::{EndpointList, LocatedEndpoint},
    endpoint_state::EndpointState,
    health_probes::ProbeError,
    verdict::{LastError, VerdictReason},
};
use arc_swap::ArcSwap;
use cluster::{BoxFuture, lock};
use config::{HealthPolicy, ServiceConfig};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};
use strum::{EnumCount, VariantArray};

/// The endpoints of a service in one revision of the configuration, with the service's settings and
/// its balancer.
pub struct EndpointSet {
    pub service: Arc<ServiceConfig>,
    pub located: Arc<[LocatedEndpoint]>,
    pub balancer: Arc<Balancer>,
    /// The state of each endpoint, in the order of `located`.
    pub endpoints: Vec<ServiceEndpoint>,
}

/// One endpoint of an [`EndpointSet`].
#[derive(Clone)]
pub struct ServiceEndpoint {
    /// The endpoint's address as operators see it; unique within the service.
    pub endpoint: Arc<str>,
    /// Whether the configuration drains the endpoint. Then it does not count towards the share that
    /// must stay in rotation.
    pub drain: bool,
    pub load: Arc<EndpointState>,
    pub prober: Arc<dyn Prober>,
}

impl EndpointSet {
    /// Endpoints that get requests by weight: those with a weight above 0, or all if none has one.
    pub(super) fn weighted(&self) -> impl Iterator<Item = &ServiceEndpoint> {
        let weightless = self
            .located
            .iter()
            .all(|located| located.endpoint.weight == 0);
        let gets_requests =
            move |located: &LocatedEndpoint| weightless || located.endpoint.weight > 0;
        self.located
            .iter()
            .zip(&self.endpoints)
            .filter(move |(located, _)| gets_requests(located))
            .map(|(_, target)| target)
    }
}

impl ServiceEndpoint {
    /// Whether the configuration or an operator drains the endpoint.
    pub fn is_draining(&self) -> bool {
        self.drain || self.load.is_draining()
    }
}

/// Sends health probes to one endpoint.
pub trait Prober: Send + Sync + 'static {
    /// Sends one probe over a connection of its own, and returns within the policy's timeout.
    fn probe(&self, policy: &HealthPolicy) -> BoxFuture<'static, Result<(), ProbeError>>;
}

/// For each probed endpoint, the error of its last failed probe and its time; `None` if no probe
/// has failed.
type ProbeErrors = BTreeMap<Arc<str>, Option<(Arc<str>, Instant)>>;

/// The state of one service.
pub struct ServiceState {
    breaker: Arc<Breaker>,
    endpoint_set: ArcSwap<EndpointSet>,
    /// Held while the list of endpoints is replaced or a drain command is carried out, so that no
    /// command is lost in between.
    update_lock: Mutex<()>,
    /// The last probe error of each probed endpoint in the current set.
    probe_errors: Mutex<ProbeErrors>,
    /// The endpoints that other members have reported as failing, until the actor next looks.
    requested_probes: Mutex<Vec<Arc<str>>>,
    resolution: ArcSwap<NameResolution>,
    passed: AtomicU64,
    failed: AtomicU64,
    ejections: [AtomicU64; VerdictReason::COUNT],
    /// Whether no actor has monitored the service since all its endpoints were last in rotation. If
    /// so, the next actor to start has to count the ejections that it finds.
    is_unwatched: AtomicBool,
}

/// The DNS records and discovery state of the host names of a service's endpoints.
#[derive(Default)]
pub struct NameResolution {
    /// DNS records with which a restarted actor or another revision of the service continues.
    pub known: KnownRecords,
    /// The discovery state of each name, in the order of the configuration.
    pub states: Vec<(Arc<str>, DiscoveryState)>,
}

/// Counters of a service since it was added.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServiceCounters {
    pub probes_passed: u64,
    pub probes_failed: u64,
    /// Ejections by reason.
    pub ejections: Vec<(VerdictReason, u64)>,
}

impl ServiceState {
    /// Creates a service's state. `breaker` must be the one that all its endpoints refer to.
    pub fn new(breaker: Arc<Breaker>, endpoint_set: EndpointSet) -> Arc<Self> {
        let state = Self {
            breaker,
            endpoint_set: ArcSwap::from_pointee(endpoint_set),
            update_lock: Mutex::default(),
            probe_errors: Mutex::default(),
            requested_probes: Mutex::default(),
            resolution: ArcSwap::default(),
            passed: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            ejections: Default::default(),
            is_unwatched: AtomicBool::new(true),
        };
        let endpoint_set = state.endpoint_set();
        for target in &endpoint_set.endpoints {
            target.load.set_withdrawn(target.drain);
        }

        state.update_breaker(&endpoint_set);
        Arc::new(state)
    }

    /// Has one of the endpoints probed as soon as a single node would, if the service has probes.
    pub fn request_probe(&self, endpoint: Arc<str>) {
        let mut requested = lock(&self.requested_probes);
        if self.endpoint_set().service.health.is_some() && !requested.contains(&endpoint) {
            requested.push(endpoint);
        }
    }

    pub(super) fn take_requested_probes(&self) -> Vec<Arc<str>> {
        std::mem::take(&mut lock(&self.requested_probes))
    }

    /// Replaces the list of endpoints. Removed endpoints no longer count as out of rotation, and an
    /// endpoint that comes back counts as new. An operator's drain command stays with the endpoint
    /// even if its `EndpointState` is replaced. The caller should then wake the service's actor.
    pub fn set_endpoints(&self, endpoint_set: EndpointSet, now: Instant) {
        let _lock = self.lock_updates();
        let before = self.endpoint_set.load_full();
        let drained = before
            .endpoints
            .iter()
            .filter(|target| target.load.is_draining());
        let drained_by_operator: BTreeSet<&Arc<str>> =
            drained.map(|target| &target.endpoint).collect();

        for target in &endpoint_set.endpoints {
            if target.load.is_retired() {
                target.load.mark_new(now);
            }

            target.load.set_withdrawn(target.drain);
            target
                .load
                .set_draining(drained_by_operator.contains(&target.endpoint), now);
        }

        self.update_breaker(&endpoint_set);
        self.probe_errors().retain(|endpoint, _| {
            endpoint_set
                .endpoints
                .iter()
                .any(|target| target.endpoint == *endpoint)
        });

        let endpoint_set = Arc::new(endpoint_set);
        self.endpoint_set.store(Arc::clone(&endpoint_set));

        let is_kept = |load: &Arc<EndpointState>| {
            endpoint_set
                .endpoints
                .iter()
                .any(|target| Arc::ptr_eq(&target.load, load))
        };

        for target in before
            .endpoints
            .iter()
            .filter(|target| !is_kept(&target.load))
        {
            target.load.retire();
        }
    }

    pub(super) fn update_breaker(&self, endpoint_set: &EndpointSet) {
        let service = &endpoint_set.service;
        self.breaker
            .reconfigure(&service.breaker, service.outlier.as_ref());

        let remaining = endpoint_set
            .weighted()
            .filter(|target| !target.is_draining())
            .count();
        self.breaker
            .set_endpoints(remaining, service.spread.panic_threshold);
    }

    /// Sets whether the service runs without an actor, so that the next one to start has to count
    /// the ejections that have happened meanwhile. Returns the previous value.
    pub fn set_unwatched(&self, is_unwatched: bool) -> bool {
        self.is_unwatched.swap(is_unwatched, Relaxed)
    }

    pub fn breaker(&self) -> &Arc<Breaker> {
        &self.breaker
    }

    pub fn endpoint_set(&self) -> Arc<EndpointSet> {
        self.endpoint_set.load_full()
    }

    /// Returns the status of each endpoint, such as healthy, ejected or draining. Works without the
    /// service's actor.
    pub fn report(&self, now: Instant) -> ServiceReport {
        let endpoint_set = self.endpoint_set.load();
        let loads = endpoint_set
            .endpoints
            .iter()
            .map(|target| (&target.endpoint, &*target.load));
        let mut service_report = ServiceReport::read(&self.breaker, loads, now);

        let drained: BTreeSet<&Arc<str>> = endpoint_set
            .endpoints
            .iter()
            .filter(|target| target.drain)
            .map(|target| &target.endpoint)
            .collect();

        // Their probes have neither passed, nor failed often enough to make them unhealthy.
        let undecided: BTreeSet<&Arc<str>> = endpoint_set
            .endpoints
            .iter()
            .filter(|target| target.load.is_unproven() && target.load.is_healthy())
            .map(|target| &target.endpoint)
            .collect();

        let probe_errors = self.probe_errors();
        for report in &mut service_report.endpoints {
            // Takes precedence, because the endpoint gets no new requests whatever else is known of
            // it.
            if drained.contains(&report.endpoint) {
                (report.verdict, report.why) =
                    (EndpointVerdict::Draining, Some(VerdictReason::Drain));
            }

            let probed = if endpoint_set.service.health.is_some() {
                probe_errors.get(&report.endpoint)
            } else {
                None
            };

            report.checked |= probed.is_some() && !undecided.contains(&report.endpoint);
            let error = probed.and_then(Option::as_ref);
            report.last_probe_error = error.map(|(what, at)| LastError {
                what: Arc::clone(what),
                age: now.saturating_duration_since(*at),
            });
        }

        service_report
    }

    /// Returns the DNS records and discovery state of the service's host names. Works without the
    /// service's actor.
    pub fn resolved(&self) -> Arc<NameResolution> {
        self.resolution.load_full()
    }

    pub(super) fn set_resolution(&self, resolver: &EndpointList) {
        let states = resolver
            .states()
            .map(|(name, state)| (Arc::clone(name), state))
            .collect();
        self.resolution.store(Arc::new(NameResolution {
            known: resolver.known(),
            states,
        }));
    }

    pub fn counters(&self) -> ServiceCounters {
        let ejections = VerdictReason::VARIANTS
            .iter()
            .copied()
            .zip(&self.ejections)
            .map(|(reason, count)| (reason, count.load(Relaxed)));

        ServiceCounters {
            probes_passed: self.passed.load(Relaxed),
            probes_failed: self.failed.load(Relaxed),
            ejections: ejections
                .filter(|(reason, _)| reason.is_ejection())
                .collect(),
        }
    }

    pub(super) fn record_probe(
        &self,
        endpoint: &Arc<str>,
        outcome: &Result<(), ProbeError>,
        now: Instant,
    ) {
        match outcome {
            Ok(()) => {
                self.passed.fetch_add(1, Relaxed);
                self.probe_errors().entry(Arc::clone(endpoint)).or_default();
            }
            Err(error) => {
                self.failed.fetch_add(1, Relaxed);
                self.probe_errors()
                    .insert(Arc::clone(endpoint), Some((error.to_string().into(), now)));
            }
        }
    }

    pub(super) fn record_ejection(&self, reason: VerdictReason) {
        self.ejections[reason as usize - 1].fetch_add(1, Relaxed);
    }

    pub(super) fn lock_updates(&self) -> MutexGuard<'_, ()> {
        lock(&self.update_lock)
    }

    fn probe_errors(&self) -> MutexGuard<'_, ProbeErrors> {
        lock(&self.probe_errors)
    }
}
