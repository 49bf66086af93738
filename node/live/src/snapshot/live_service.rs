//! A service of the active configuration, with its endpoints, connections and health.

use super::{
    SharedState,
    files_read::{FileLog, FilesRead},
};
use crate::{
    grpc_methods::GrpcMethods, service_outcomes::ServiceOutcomes, start_error::StartError,
};
use actors::{
    overload::ServiceLoad,
    service::{
        Balancer, BalancerTarget, Breaker, EndpointRank, EndpointSet, RetryBudget, ServiceEndpoint,
        ServiceState, TriedEndpoints,
        choice::Affinity,
        endpoint_list::{EndpointList, LocatedEndpoint},
    },
};
use api::outcomes::SubjectKind;
use arc_swap::ArcSwap;
use cluster::World;
use config::{GatewayConfig, Locality, NodeConfig, ServiceConfig};
use fnv::FnvHasher;
use outbound::{
    upstream::{EndpointProber, Upstream, Upstreams},
    upstream_credentials::ServiceCredentials,
};
use std::{
    collections::HashMap,
    hash::Hasher,
    sync::{Arc, atomic::AtomicU64},
    time::{Instant, SystemTime},
};
use telemetry::{
    metrics::{OverloadMetrics, ServiceMetrics},
    outcomes::{OutcomeCounter, Subjects},
};
use tls::{ReadFile, UpstreamTls};
use transcoding::DefinitionError;

pub struct LiveService {
    /// The service's configuration. It is never the same `Arc` as in the previous `LiveService`: a
    /// new pointer tells the service's actor to publish its endpoints again.
    pub service: Arc<ServiceConfig>,
    /// The service as the configuration has it.
    original: Arc<ServiceConfig>,
    pub(super) files: FilesRead,
    /// The current endpoints, which change with DNS. Each attempt of a request loads them once.
    pub endpoints: ArcSwap<Endpoints>,
    /// The TLS settings for connections to endpoints. `None` if no endpoint speaks TLS.
    tls: Option<Arc<UpstreamTls>>,
    pub credentials: Option<ServiceCredentials>,
    /// The gRPC methods for transcoding. `None` if the service is not called with JSON.
    pub methods: Option<GrpcMethods>,
    /// The health of the endpoints. It is the same in all revisions that have the service.
    pub state: Arc<ServiceState>,
    pub budget: Arc<RetryBudget>,
    /// The load of the service, which says whether it is overloaded. All revisions share it.
    pub load: Arc<ServiceLoad>,
    pub outcomes: ServiceOutcomes,
    pub metrics: ServiceMetrics,
    /// The metrics of overload protection. `None` without `overload`.
    pub overload_metrics: Option<OverloadMetrics>,
    /// A value that is mixed into the cache keys of the service's responses. It is random while the
    /// node tries out a draft configuration that changes the service, so that no response cached
    /// meanwhile is used afterwards, and otherwise 0.
    pub(crate) trial: AtomicU64,
}

/// The endpoints of a service at one time.
pub struct Endpoints {
    /// The endpoints with their addresses. Their names are unique.
    pub located: Arc<[LocatedEndpoint]>,
    /// The connection pool of each endpoint, in the order of `located`.
    pub upstreams: Vec<Arc<Upstream>>,
    pub balancer: Arc<Balancer>,
    /// The endpoints' ids in the balancer. A cookie or the id of an MCP session names an endpoint
    /// by its id.
    pub ids: Box<[u64]>,
}

impl LiveService {
    /// Whether this service was prepared from that very configuration, so that it can be reused as
    /// long as its files do not change.
    pub(super) fn is_of(&self, service: &Arc<ServiceConfig>) -> bool {
        Arc::ptr_eq(&self.original, service)
    }

    pub(super) fn prepare(
        original: &Arc<ServiceConfig>,
        gateway: &GatewayConfig,
        shared: &SharedState<'_>,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, StartError> {
        let before = shared
            .previous
            .and_then(|before| before.service(&original.name));
        let is_taken = before.is_some_and(|before| Arc::ptr_eq(&before.service, original));
        let service = &if is_taken {
            Arc::new(ServiceConfig::clone(original))
        } else {
            original.clone()
        };

        let files = FileLog::new(read);
        let read: ReadFile<'_> = &|path| files.read(path);
        let failed = |key: &'static str| {
            move |error| StartError::Tls {
                part: format!("[service.{}] {key}", service.name),
                error,
            }
        };

        let tls = if speaks_tls(service) {
            let loaded =
                UpstreamTls::load(&service.tls, service.protocol, shared.roots, read, wall);
            Some(Arc::new(loaded.map_err(failed("tls"))?))
        } else {
            None
        };

        let tokens_before = before.and_then(|before| before.credentials.as_ref());
        let prepare = |credentials| {
            ServiceCredentials::prepare(
                credentials,
                tokens_before,
                shared.roots,
                read,
                wall,
                shared.now,
            )
        };

        let credentials = service
            .credentials
            .as_deref()
            .map(prepare)
            .transpose()
            .map_err(failed("credentials"))?;

        let methods_before = before.and_then(|before| before.methods.as_ref());
        let prepare = |settings| {
            GrpcMethods::prepare(
                settings,
                service,
                methods_before,
                gateway,
                &**shared.world,
                read,
            )
        };

        let methods = service.grpc.as_deref().map(prepare).transpose().map_err(
            |DefinitionError {
                 place,
                 message: why,
             }| {
                let part = format!("[service.{}] grpc", service.name);
                StartError::Definitions { part, place, why }
            },
        )?;

        let breaker = match before {
            Some(before) => before.state.breaker().clone(),
            None => Arc::new(Breaker::new(&service.breaker, service.outlier.as_ref())),
        };

        let budget = match before {
            Some(before) if before.service.retry == service.retry => before.budget.clone(),
            _ => Arc::new(RetryBudget::new(&service.retry, shared.now)),
        };

        // The new revision starts with the addresses that DNS lookups have found so far.
        let mut names = match before {
            Some(before) => {
                EndpointList::resume(service, &before.state.resolved().known, shared.now)
            }
            None => EndpointList::new(service, shared.now),
        };

        for pods in &service.pods {
            if let Some(known) = shared.pods.known(gateway, &pods.service) {
                names.observe_pods(&pods.service, &known, shared.now);
            }
        }

        let upstreams = shared.upstreams;
        let now = shared.now;
        let setup = EndpointSetup {
            service,
            tls: tls.as_ref(),
            breaker: &breaker,
            upstreams,
            node: &gateway.node,
            now,
        };

        let was = before.map(|before| before.endpoints.load_full());
        let endpoints = Endpoints::new(names.endpoints().clone(), &setup, was.as_deref());
        let state = match before {
            Some(before) => before.state.clone(),
            None => ServiceState::new(breaker, endpoints.endpoint_set(service, shared.world)),
        };

        Ok(Self {
            trial: AtomicU64::new(0),
            service: service.clone(),
            original: original.clone(),
            files: files.finish(),
            endpoints: ArcSwap::from_pointee(endpoints),
            tls,
            credentials,
            methods,
            state,
            budget,
            outcomes: before
                .map(|before| before.outcomes.for_next_revision())
                .unwrap_or_default(),
            load: before.map_or_else(
                || ServiceLoad::new(service.name.as_str()),
                |before| before.load.clone(),
            ),
            overload_metrics: service.overload.map(|policy| {
                OverloadMetrics::new(shared.metrics, service.name.as_str(), policy.mode)
            }),
            metrics: ServiceMetrics::new(shared.metrics, service.name.as_str()),
        })
    }

    #[inline(always)]
    pub fn counter(&self, subjects: &Subjects) -> &Arc<OutcomeCounter> {
        self.outcomes
            .counter
            .get(subjects, SubjectKind::Service, || {
                self.service.name.as_str()
            })
    }

    /// Replaces the endpoints. Those that stay keep their connections and their health.
    pub(crate) fn set_endpoints(
        &self,
        located: Arc<[LocatedEndpoint]>,
        upstreams: &Upstreams,
        node: &NodeConfig,
        now: Instant,
    ) {
        let setup = EndpointSetup {
            service: &self.service,
            tls: self.tls.as_ref(),
            breaker: self.state.breaker(),
            upstreams,
            node,
            now,
        };
        let endpoints = Endpoints::new(located, &setup, Some(&self.endpoints.load()));
        self.endpoints.store(Arc::new(endpoints));
    }

    /// Switches health checks and new connections to this service's current endpoints and
    /// certificates. Call it when the configuration revision goes live, and whenever the endpoints
    /// change.
    pub fn activate(&self, world: &Arc<dyn World>) {
        if let Some(credentials) = &self.credentials {
            credentials.activate();
        }
        if let Some(methods) = &self.methods {
            methods.activate(&self.service.name, world.log());
        }

        for upstream in self
            .endpoints
            .load()
            .upstreams
            .iter()
            .filter(|upstream| upstream.target.tls)
        {
            upstream.renew_tls(self.tls.clone());
        }

        self.state.set_endpoints(
            self.endpoints.load().endpoint_set(&self.service, world),
            world.now(),
        );
    }
}

/// Whether an endpoint of the service speaks TLS, or will do so once one is found.
fn speaks_tls(service: &ServiceConfig) -> bool {
    service.endpoints.iter().any(|endpoint| endpoint.tls)
        || service.pods.iter().any(|pods| pods.tls)
        || service
            .discovery
            .srv
            .as_ref()
            .is_some_and(|lookup| lookup.tls)
}

/// What [`Endpoints::new`] needs in addition to the addresses.
struct EndpointSetup<'a> {
    service: &'a ServiceConfig,
    tls: Option<&'a Arc<UpstreamTls>>,
    breaker: &'a Arc<Breaker>,
    upstreams: &'a Upstreams,
    node: &'a NodeConfig,
    now: Instant,
}

impl Endpoints {
    /// Builds the upstreams and the balancer. Endpoints that were in `before` keep their
    /// connections and balancing state.
    fn new(
        located: Arc<[LocatedEndpoint]>,
        setup: &EndpointSetup<'_>,
        before: Option<&Self>,
    ) -> Self {
        let EndpointSetup {
            service,
            tls,
            breaker,
            upstreams,
            node,
            now,
        } = *setup;

        let adopt = |located: &LocatedEndpoint| {
            let tls = if located.endpoint.tls {
                tls.cloned()
            } else {
                None
            };
            upstreams.find_or_create(service, located, tls, breaker, now)
        };

        let rank = |located: &LocatedEndpoint| {
            let locality = match located.endpoint.locality(node) {
                Locality::Region if service.spread.ignores_zones => Locality::Zone,
                locality => locality,
            };

            let is_region_degraded = locality == Locality::Elsewhere
                && upstreams.is_region_unhealthy(service, located.endpoint.region.as_ref());
            EndpointRank {
                priority: located.endpoint.priority,
                locality,
                is_region_degraded,
            }
        };

        let made: Vec<_> = located.iter().map(adopt).collect();
        if let Some(before) = before
            && service.health.is_some()
        {
            before.hold_back_added(&located, &made);
        }

        let target = |(located, upstream): (&LocatedEndpoint, &Arc<Upstream>)| BalancerTarget {
            weight: located.endpoint.weight,
            id: endpoint_id(&located.name()),
            rank: rank(located),
            drain: located.endpoint.drain,
            load: upstream.load.clone(),
        };

        let targets = located.iter().zip(&made).map(target).collect();
        let balancer = Balancer::new(&service.balance, &service.spread, targets, now);
        if let Some(before) = before {
            balancer.inherit_from(&before.balancer, now);
        }

        let ids = located
            .iter()
            .map(|located| endpoint_id(&located.name()))
            .collect();

        Self {
            located,
            upstreams: made,
            balancer: Arc::new(balancer),
            ids,
        }
    }

    /// Makes the endpoints that these ones lack wait for their first passed probe. A service's first
    /// endpoints do not wait, or whichever passes first would get the requests of all.
    fn hold_back_added(&self, located: &[LocatedEndpoint], upstreams: &[Arc<Upstream>]) {
        if self.upstreams.is_empty() {
            return;
        }

        let known: HashMap<&u64, &Arc<Upstream>> = self.ids.iter().zip(&self.upstreams).collect();
        let mut unresolved = HashMap::new();
        for (located, upstream) in self.located.iter().zip(&self.upstreams) {
            if located.address.is_none() {
                unresolved.insert((&located.endpoint.host, located.endpoint.port), upstream);
            }
        }

        for (located, upstream) in located.iter().zip(upstreams) {
            // The first addresses of a name take its place. Other settings for its connections also
            // give an endpoint a new upstream.
            let before = known
                .get(&endpoint_id(&located.name()))
                .or_else(|| unresolved.get(&(&located.endpoint.host, located.endpoint.port)));
            let has_to_wait = before
                .is_none_or(|before| !Arc::ptr_eq(before, upstream) && before.load.is_unproven());
            if has_to_wait {
                upstream.load.await_probe();
            }
        }
    }

    /// Returns the endpoint to which a request is bound, or else what `balance` picks.
    pub fn for_affinity(
        &self,
        affinity: Affinity,
        tried: TriedEndpoints,
        now: Instant,
        balance: impl FnOnce() -> Option<usize>,
    ) -> Option<usize> {
        let is_unreachable = |upstream: &Upstream| {
            !upstream.load.is_eligible(now) && upstream.outage.last_failure(now).is_some()
        };

        affinity.endpoint(
            &self.ids,
            tried,
            |at| self.balancer.is_draining(at) || is_unreachable(&self.upstreams[at]),
            balance,
        )
    }

    fn endpoint_set(&self, service: &Arc<ServiceConfig>, world: &Arc<dyn World>) -> EndpointSet {
        let watched = |(located, upstream): (&LocatedEndpoint, &Arc<Upstream>)| ServiceEndpoint {
            endpoint: located.name().into(),
            drain: located.endpoint.drain,
            load: upstream.load.clone(),
            prober: Arc::new(EndpointProber::new(upstream, world)),
        };

        EndpointSet {
            service: service.clone(),
            located: self.located.clone(),
            balancer: self.balancer.clone(),
            endpoints: self
                .located
                .iter()
                .zip(&self.upstreams)
                .map(watched)
                .collect(),
        }
    }
}

/// The id of an endpoint in a consistent hash.
fn endpoint_id(name: &str) -> u64 {
    let mut hash = FnvHasher::default();
    hash.write(name.as_bytes());
    hash.finish()
}
