//! A revision of the configuration, prepared for the request path: each route has its services, limits and metrics at hand.
//!
//! A snapshot never changes, except for the endpoints that are found by name. A request uses one snapshot from beginning to end, so a reload does not
//! change its rules half-way.

use crate::{
    live::{
        auth::LiveAuthMethod,
        grpc_methods::GrpcMethods,
        loop_marks::LoopMarks,
        start_error::{StartError, StartProblem, prepare_part},
    },
    outbound::{
        Outbound,
        added_headers::added_names,
        kubernetes::PodWatches,
        upstream::{EndpointProber, Upstream, Upstreams},
        upstream_credentials::ServiceCredentials,
    },
    protocol::{
        field_values::{quoted_string, seconds_rounded_up},
        tls::{ReadFile, SystemRoots, UpstreamTls},
        transcoding::DefinitionError,
    },
    telemetry::{
        access_log,
        metrics::{Metrics, OverloadMetrics, ProviderMetrics, RouteMetrics, ServiceMetrics},
        otlp::OtlpSettings,
    },
};
use actors::{
    credentials::api_keys::ApiKeyRegistry,
    limiter::{LimitPolicy, Limiter},
    overload::{RouteLoad, ServiceLoad},
    service::{
        Balancer, BalancerTarget, Breaker, EndpointRank, EndpointSet, RetryBudget, ServiceEndpoint, ServiceState,
        endpoint_list::{EndpointList, LocatedEndpoint},
    },
};
use arc_swap::ArcSwap;
use cluster::World;
use config::{
    AuthMethod, AuthRule, DirectResponse, GatewayConfig, KeyPart, LimitMode, Locality, NodeConfig, RedirectAction, Route, RouteAction,
    RoutingTable, ServiceConfig, ServiceName,
};
use fnv::FnvHasher;
use http::HeaderValue;
use std::{
    collections::{HashMap, HashSet},
    hash::Hasher,
    net::IpAddr,
    sync::Arc,
    time::{Instant, SystemTime},
};

pub(crate) struct Snapshot {
    pub(crate) gateway: Arc<GatewayConfig>,
    /// By `Route::index`.
    pub(crate) routes: Vec<Arc<LiveRoute>>,
    pub(crate) providers: Vec<Arc<LiveProvider>>,
    pub(crate) services: Vec<Arc<LiveService>>,
    pub(crate) log: access_log::AccessLogPolicy,
    pub(crate) otlp: OtlpSettings,
    /// Whether a route matches by a header that shoal adds, which then has to be there before the route is known.
    pub(crate) routes_by_added_header: bool,
}

/// A route with everything that its requests need.
pub(crate) struct LiveRoute {
    pub(crate) route: Arc<Route>,
    pub(crate) action: LiveAction,
    /// The route as it is for each version of its API, in their order.
    pub(crate) versions: Vec<Arc<LiveRoute>>,
    /// The API and its version, if the route is for one.
    pub(crate) version: Option<(Arc<str>, Arc<str>)>,
    /// In the order in which they are asked. Empty for a public route.
    pub(crate) providers: Vec<Arc<LiveProvider>>,
    /// The headers in which other routes expect API keys.
    pub(crate) other_key_headers: Vec<http::HeaderName>,
    /// The query parameters in which other routes expect API keys.
    pub(crate) other_key_parameters: Vec<Arc<str>>,
    /// The cookies with credentials, which endpoints do not get. Browsers send them to every route of a host.
    pub(crate) credential_cookies: Vec<Arc<str>>,
    /// Headers that only an external service may set.
    pub(crate) service_headers: Vec<http::HeaderName>,
    pub(crate) limits: Vec<LiveLimit>,
    /// The limits on requests at once, which `limits` does not have.
    pub(crate) concurrent_limits: Vec<LiveLimit>,
    /// The value of `RateLimit-Policy`. `None` if no limit is enforced.
    pub(crate) limit_policies: Option<HeaderValue>,
    pub(crate) metrics: RouteMetrics,
    pub(crate) loop_marks: LoopMarks,
    /// Whether the headers that shoal adds to requests have to be among the caller's.
    pub(crate) names_added_header: bool,
}

/// A way to authenticate callers.
pub(crate) struct LiveProvider {
    /// Among the providers of the snapshot.
    pub(crate) index: u32,
    pub(crate) provider: Arc<config::AuthProvider>,
    pub(crate) method: LiveAuthMethod,
    /// The value of `WWW-Authenticate` for callers that are not authenticated.
    pub(crate) challenge: HeaderValue,
    pub(crate) metrics: ProviderMetrics,
}

#[derive(Clone)]
pub(crate) struct LiveLimit {
    pub(crate) limit: Arc<config::Limit>,
    pub(crate) policy: Arc<LimitPolicy>,
    /// The name as a structured field's string.
    pub(crate) quoted_name: String,
}

pub(crate) enum LiveAction {
    Forward(LiveForward),
    Redirect(RedirectAction),
    Respond(DirectResponse),
}

pub(crate) struct LiveForward {
    pub(crate) split: Vec<RouteService>,
    pub(crate) sticky: Option<KeyPart>,
}

/// One of the services of a route.
pub(crate) struct RouteService {
    /// The running total of weights, so that a number below the last total picks one.
    pub(crate) upto: u64,
    pub(crate) service: Arc<LiveService>,
    /// What the route's requests take there.
    pub(crate) load: Arc<RouteLoad>,
}

pub(crate) struct LiveService {
    pub(crate) service: Arc<ServiceConfig>,
    /// Changes with DNS. Each attempt of a request loads it once.
    pub(crate) endpoints: ArcSwap<Endpoints>,
    /// `None` if no endpoint speaks TLS.
    tls: Option<Arc<UpstreamTls>>,
    pub(crate) credentials: Option<ServiceCredentials>,
    /// `None` if the service is not called by callers with JSON.
    pub(crate) methods: Option<GrpcMethods>,
    /// The health of the endpoints. It is the same in all revisions that have the service.
    pub(crate) state: Arc<ServiceState>,
    pub(crate) budget: Arc<RetryBudget>,
    /// Whether it is overloaded. This, too, is the same in all revisions.
    pub(crate) load: Arc<ServiceLoad>,
    pub(crate) metrics: ServiceMetrics,
    /// `None` without `overload`.
    pub(crate) overload_metrics: Option<OverloadMetrics>,
}

/// The endpoints of a service at one time.
pub(crate) struct Endpoints {
    /// Their names are unique.
    pub(crate) located: Arc<[LocatedEndpoint]>,
    /// In the order of `located`.
    pub(crate) upstreams: Vec<Arc<Upstream>>,
    pub(crate) balancer: Arc<Balancer>,
}

/// The parts of a node that outlive a revision. The next snapshot takes its connections, counters and health from them.
pub(crate) struct SharedState<'a> {
    pub(crate) upstreams: &'a Upstreams,
    pub(crate) limiter: &'a Limiter,
    pub(crate) metrics: &'a Arc<Metrics>,
    pub(crate) roots: &'a SystemRoots,
    pub(crate) world: &'a Arc<dyn World>,
    /// What verifies the cluster's own tokens.
    pub(crate) keys: &'a Arc<ApiKeyRegistry>,
    pub(crate) pods: &'a PodWatches,
    pub(crate) now: Instant,
    pub(crate) previous: Option<&'a Snapshot>,
}

impl<'a> SharedState<'a> {
    /// For the first snapshot of a node.
    pub(crate) fn new(outbound: &'a Outbound, limiter: &'a Limiter, metrics: &'a Arc<Metrics>, keys: &'a Arc<ApiKeyRegistry>) -> Self {
        let Outbound { world, upstreams, pods, system_roots: roots, .. } = outbound;
        Self { upstreams, limiter, metrics, roots, world, keys, pods, now: world.now(), previous: None }
    }
}

impl Snapshot {
    /// Builds a snapshot without changing what serves. Blocks on files. Returns the problems of all services.
    pub(crate) fn prepare(
        gateway: Arc<GatewayConfig>,
        shared: &SharedState<'_>,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, Vec<StartProblem>> {
        let mut services = HashMap::<ServiceName, Arc<LiveService>>::new();
        let mut problems = Vec::new();
        for service in &gateway.services {
            match prepare_part(format_args!("[service.{}]", service.name), || LiveService::prepare(service, &gateway, shared, read, wall)) {
                Ok(live) => drop(services.insert(service.name.clone(), Arc::new(live))),
                Err(error) => {
                    let place = if let StartError::Definitions { place: Some(place), .. } = &error { place } else { &service.place };
                    problems.push(StartProblem { place: Some(place.clone()), error });
                }
            }
        }
        let mut providers = Vec::with_capacity(gateway.providers.len());
        for (index, provider) in (0..).zip(&gateway.providers) {
            let previous = shared.previous.and_then(|before| before.providers.iter().find(|live| live.provider.name == provider.name));
            let part = format!("[auth.{}]", provider.name);
            let prepare = || {
                let prepared = LiveAuthMethod::prepare(
                    provider,
                    previous.map(|previous| &**previous),
                    shared,
                    gateway.node.state_dir.as_deref(),
                    read,
                    wall,
                );
                prepared.map_err(|error| StartError::Auth { part: part.clone(), why: error.to_string() })
            };
            match prepare_part(&part, prepare) {
                Ok(method) => providers.push(LiveProvider::new(index, provider, method, shared.metrics)),
                Err(error) => problems.push(StartProblem { place: Some(provider.place.clone()), error }),
            }
        }
        let otlp = OtlpSettings::prepare(&gateway, shared.roots, read, wall).unwrap_or_else(|error| {
            let error = StartError::Tls { part: "[telemetry.otlp] tls".to_string(), error };
            problems.push(StartProblem { place: None, error });
            OtlpSettings::default()
        });
        if !problems.is_empty() {
            return Err(problems);
        }
        let node = shared.world.random_u64();
        let of_routes = route_providers(&providers);
        let marks = |route: &Route| LoopMarks::new(node, route, &gateway.listeners);
        let live = |route: &Arc<Route>| {
            let prepare = |route: &Arc<Route>| LiveRoute::prepare(route, &services, of_routes, marks(route), shared);
            let mut live = prepare(route);
            if let Some(versions) = &route.versions {
                let routes = versions.routes.iter().zip(&versions.api.versions).map(|(route, version)| {
                    let version = Some((versions.api.name.clone(), version.name.clone()));
                    Arc::new(LiveRoute {
                        version,
                        limits: live.limits.clone(),
                        concurrent_limits: live.concurrent_limits.clone(),
                        ..prepare(route)
                    })
                });
                live.versions = routes.collect();
            }
            Arc::new(live)
        };
        let routes = gateway.routes.iter().map(live).collect();
        let services = gateway.services.iter().map(|service| services[&service.name].clone()).collect();
        let log = access_log::AccessLogPolicy::new(&gateway.telemetry.access_log, &gateway.node, &gateway.revision, otlp.sends_logs());
        let routes_by_added_header =
            gateway.routes.iter().flat_map(|route| &route.matcher.headers).any(|(name, _)| added_names().contains(name));
        Ok(Self { routes_by_added_header, gateway, routes, services, providers, log, otlp })
    }

    /// Makes these the limits by which other nodes get replies, and opens the windows of new quotas. To be called right before the snapshot
    /// serves.
    pub(crate) fn activate_limits(&self, limiter: &Limiter, world: &dyn World) {
        self.limits().for_each(|live| limiter.adopt_policy(&live.limit, &live.policy));
        limiter.open_quota_windows(world.wall_time(), world.now());
    }

    /// Whether an address is that of a trusted proxy.
    pub(crate) fn is_trusted(&self, address: IpAddr) -> bool {
        self.gateway.node.trusted_proxies.iter().any(|network| network.contains(&address.to_canonical()))
    }

    /// The providers that callers of routes may use.
    pub(crate) fn route_providers(&self) -> &[Arc<LiveProvider>] {
        route_providers(&self.providers)
    }

    pub(crate) fn routing_table(&self) -> &RoutingTable {
        &self.gateway.routes
    }

    pub(crate) fn live_route(&self, route: &Route) -> &Arc<LiveRoute> {
        &self.routes[route.index]
    }

    /// All routes; in place of one with versions, those of its versions.
    pub(crate) fn served_routes(&self) -> impl Iterator<Item = &Arc<LiveRoute>> {
        self.routes.iter().flat_map(|live| if live.versions.is_empty() { std::slice::from_ref(live) } else { &live.versions })
    }

    /// Each limit once, named or inline.
    pub(crate) fn limits(&self) -> impl Iterator<Item = &LiveLimit> {
        let mut seen = HashSet::new();
        self.routes.iter().flat_map(|live| live.all_limits()).filter(move |limited| seen.insert(limited.limit.name.clone()))
    }

    pub(crate) fn service(&self, name: &ServiceName) -> Option<&Arc<LiveService>> {
        self.services.iter().find(|live| live.service.name == *name)
    }
}

/// Leaves out the providers that are only for operators, which come last.
fn route_providers(all: &[Arc<LiveProvider>]) -> &[Arc<LiveProvider>] {
    &all[..all.partition_point(|live| !live.provider.is_only_for_operators())]
}

impl LiveService {
    fn prepare(
        service: &Arc<ServiceConfig>,
        gateway: &GatewayConfig,
        shared: &SharedState<'_>,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, StartError> {
        let failed = |key: &'static str| move |error| StartError::Tls { part: format!("[service.{}] {key}", service.name), error };
        let tls = if speaks_tls(service) {
            let loaded = UpstreamTls::load(&service.tls, service.protocol, shared.roots, read, wall);
            Some(Arc::new(loaded.map_err(failed("tls"))?))
        } else {
            None
        };
        let before = shared.previous.and_then(|before| before.service(&service.name));
        let tokens_before = before.and_then(|before| before.credentials.as_ref());
        let prepare = |credentials| ServiceCredentials::prepare(credentials, tokens_before, shared.roots, read, wall, shared.now);
        let credentials = service.credentials.as_ref().map(prepare).transpose().map_err(failed("credentials"))?;
        let methods_before = before.and_then(|before| before.methods.as_ref());
        let prepare = |settings| GrpcMethods::prepare(settings, service, methods_before, gateway, &*shared.world.disk(), read);
        let methods = service.grpc.as_ref().map(prepare).transpose().map_err(|DefinitionError { place, message: why }| {
            let part = format!("[service.{}] grpc", service.name);
            StartError::Definitions { part, place, why }
        })?;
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
            Some(before) => EndpointList::resume(service, &before.state.resolved().known, shared.now),
            None => EndpointList::new(service, shared.now),
        };
        for pods in &service.pods {
            if let Some(known) = shared.pods.known(gateway, &pods.service) {
                names.observe_pods(&pods.service, &known, shared.now);
            }
        }
        let (upstreams, now) = (shared.upstreams, shared.now);
        let setup = EndpointSetup { service, tls: tls.as_ref(), breaker: &breaker, upstreams, node: &gateway.node, now };
        let was = before.map(|before| before.endpoints.load_full());
        let endpoints = Endpoints::new(names.endpoints().clone(), &setup, was.as_deref());
        let state = match before {
            Some(before) => before.state.clone(),
            None => ServiceState::new(breaker, endpoints.endpoint_set(service, shared.world)),
        };
        Ok(Self {
            service: service.clone(),
            endpoints: ArcSwap::from_pointee(endpoints),
            tls,
            credentials,
            methods,
            state,
            budget,
            load: before.map_or_else(|| ServiceLoad::new(service.name.as_str()), |before| before.load.clone()),
            overload_metrics: service.overload.map(|policy| OverloadMetrics::new(shared.metrics, service.name.as_str(), policy.mode)),
            metrics: ServiceMetrics::new(shared.metrics, service.name.as_str()),
        })
    }

    /// Replaces the endpoints. Those that stay keep their connections and their health.
    pub(crate) fn set_endpoints(&self, located: Arc<[LocatedEndpoint]>, upstreams: &Upstreams, node: &NodeConfig, now: Instant) {
        let setup = EndpointSetup { service: &self.service, tls: self.tls.as_ref(), breaker: self.state.breaker(), upstreams, node, now };
        let endpoints = Endpoints::new(located, &setup, Some(&self.endpoints.load()));
        self.endpoints.store(Arc::new(endpoints));
    }

    /// Has health checks and new connections use these endpoints and certificates. To be called when the revision serves, and when its
    /// endpoints have changed.
    pub(crate) fn activate(&self, world: &Arc<dyn World>) {
        self.credentials.iter().for_each(ServiceCredentials::activate);
        self.methods.iter().for_each(|methods| methods.activate(&self.service.name));
        self.endpoints
            .load()
            .upstreams
            .iter()
            .filter(|upstream| upstream.target.tls)
            .for_each(|upstream| upstream.renew_tls(self.tls.clone()));
        self.state.set_endpoints(self.endpoints.load().endpoint_set(&self.service, world), world.now());
    }
}

/// Whether an endpoint of the service speaks TLS, or will do so once one is found.
fn speaks_tls(service: &ServiceConfig) -> bool {
    service.endpoints.iter().any(|endpoint| endpoint.tls)
        || service.pods.iter().any(|pods| pods.tls)
        || service.discovery.srv.as_ref().is_some_and(|lookup| lookup.tls)
}

/// What [`Endpoints::new`] needs beside the addresses.
struct EndpointSetup<'a> {
    service: &'a ServiceConfig,
    tls: Option<&'a Arc<UpstreamTls>>,
    breaker: &'a Arc<Breaker>,
    upstreams: &'a Upstreams,
    node: &'a NodeConfig,
    now: Instant,
}

impl Endpoints {
    /// Endpoints that were in `before` keep their connections and balancing state.
    fn new(located: Arc<[LocatedEndpoint]>, setup: &EndpointSetup<'_>, before: Option<&Self>) -> Self {
        let EndpointSetup { service, tls, breaker, upstreams, node, now } = *setup;
        let adopt = |located: &LocatedEndpoint| {
            upstreams.find_or_create(service, located, tls.filter(|_| located.endpoint.tls).cloned(), breaker, now)
        };
        let rank = |located: &LocatedEndpoint| {
            let locality = located.endpoint.locality(node);
            let is_region_degraded =
                locality == Locality::Elsewhere && upstreams.is_region_unhealthy(service, located.endpoint.region.as_ref());
            EndpointRank { priority: located.endpoint.priority, locality, is_region_degraded }
        };
        let made: Vec<_> = located.iter().map(adopt).collect();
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
        Self { located, upstreams: made, balancer: Arc::new(balancer) }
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
            endpoints: self.located.iter().zip(&self.upstreams).map(watched).collect(),
        }
    }
}

impl LiveRoute {
    pub(crate) fn all_limits(&self) -> impl Iterator<Item = &LiveLimit> {
        self.limits.iter().chain(&self.concurrent_limits)
    }

    fn prepare(
        route: &Arc<Route>,
        services: &HashMap<ServiceName, Arc<LiveService>>,
        providers: &[Arc<LiveProvider>],
        loop_marks: LoopMarks,
        shared: &SharedState<'_>,
    ) -> Self {
        let action = match &route.action {
            RouteAction::Redirect(redirect) => LiveAction::Redirect(redirect.clone()),
            RouteAction::Respond(respond) => LiveAction::Respond(respond.clone()),
            RouteAction::Forward(forward) => {
                let mut total = 0;
                let mut split = Vec::with_capacity(forward.split.len());
                for (service, weight) in &forward.split {
                    total += u64::from(*weight);
                    let service = services[&service.name].clone();
                    split.push(RouteService { upto: total, load: service.load.route(route.id.as_str()), service });
                }
                LiveAction::Forward(LiveForward { split, sticky: forward.sticky.clone() })
            }
        };
        let (concurrent_limits, limits): (Vec<_>, Vec<_>) = route
            .limits
            .iter()
            .map(|limit| LiveLimit {
                limit: limit.clone(),
                policy: shared.limiter.prepare_policy(limit),
                quoted_name: quoted_string(limit.name.as_str()),
            })
            .partition(|live| live.limit.concurrent.is_some());
        let limit_policies = limit_policies(limits.iter());
        let named = |live: &&Arc<LiveProvider>| route.providers.iter().any(|provider| provider.name == live.provider.name);
        let enforces = |live: &&Arc<LiveProvider>| live.provider.mode == LimitMode::Enforce;
        let mut own: Vec<_> = providers.iter().filter(named).cloned().collect();
        if route.auth_rule == AuthRule::All {
            let written_at = |live: &LiveProvider| route.providers.iter().position(|provider| provider.name == live.provider.name);
            own.sort_by_key(|live| (matches!(live.method, LiveAuthMethod::External(_)), written_at(live)));
        }
        Self {
            route: route.clone(),
            action,
            versions: Vec::new(),
            version: None,
            providers: own,
            other_key_headers: providers
                .iter()
                .filter(|it| !named(it) && enforces(it) && it.provider.method.is_api_key())
                .map(|it| it.provider.header.clone())
                .collect(),
            other_key_parameters: providers
                .iter()
                .filter(|it| !named(it) && enforces(it))
                .filter_map(|it| it.provider.query.clone())
                .collect(),
            credential_cookies: providers
                .iter()
                .filter(|it| enforces(it) && (named(it) || !it.provider.forwards_token()))
                .filter_map(|it| it.provider.cookie.clone())
                .collect(),
            service_headers: route
                .providers
                .iter()
                .filter_map(|provider| match &provider.method {
                    AuthMethod::External(policy) => Some(policy.endpoint_headers.iter().cloned()),
                    _ => None,
                })
                .flatten()
                .collect(),
            limits,
            concurrent_limits,
            limit_policies,
            metrics: RouteMetrics::new(shared.metrics, route.id.as_str(), path_template(route)),
            loop_marks,
            names_added_header: names_added_header(route),
        }
    }
}

/// Whether the route, one of its versions or anything that they use may read or change a header that shoal adds.
fn names_added_header(route: &Route) -> bool {
    // An external service gets the headers of the request, and may change any of them.
    route.providers.iter().any(|provider| matches!(provider.method, AuthMethod::External(_)))
        || added_names().iter().any(|name| route.names_header(name))
        || route.versions.iter().flat_map(|versions| &versions.routes).any(|route| names_added_header(route))
}

/// The path of a match as it was written, without the host.
fn path_template(route: &Route) -> Arc<str> {
    let written = &route.matcher.match_text;
    written.find('/').map_or_else(|| written.clone(), |slash| written[slash..].into())
}

/// The value of `RateLimit-Policy`: `"name";q=BURST;w=SECONDS`, with the seconds that an empty bucket takes to fill.
pub(crate) fn limit_policies<'a>(limits: impl Iterator<Item = &'a LiveLimit>) -> Option<HeaderValue> {
    let enforced = limits.filter(|limited| limited.limit.mode == LimitMode::Enforce);
    let policies: Vec<_> = enforced
        .map(|limited| {
            let window = seconds_rounded_up(limited.policy.refill()).max(1);
            format!("{};q={};w={window}", limited.quoted_name, limited.policy.burst())
        })
        .collect();
    if policies.is_empty() { None } else { HeaderValue::try_from(policies.join(", ")).ok() }
}

impl LiveProvider {
    fn new(index: u32, provider: &Arc<config::AuthProvider>, method: LiveAuthMethod, metrics: &Arc<Metrics>) -> Arc<Self> {
        let challenge = match &provider.header {
            _ if matches!(provider.method, AuthMethod::Basic { .. }) => {
                HeaderValue::from_static("Basic realm=\"shoal\", charset=\"UTF-8\"")
            }
            name if *name == http::header::AUTHORIZATION => HeaderValue::from_static("Bearer realm=\"shoal\""),
            // No scheme is registered for API keys in a header of their own. This one names the header.
            name => HeaderValue::try_from(format!("ApiKey realm=\"shoal\", header=\"{name}\"")).expect("a name is a value"),
        };
        Arc::new(Self {
            index,
            provider: provider.clone(),
            method,
            challenge,
            metrics: ProviderMetrics::new(metrics, provider.name.as_str()),
        })
    }
}

impl LiveForward {
    /// Chooses a service by weight. `number` is random, or a hash of the caller's sticky key.
    pub(crate) fn choose_service(&self, number: u64) -> &RouteService {
        match self.split.as_slice() {
            [only] => only,
            split => {
                let total = split.last().map_or(1, |last| last.upto);
                // Multiply and shift distribute as evenly as a remainder, and need no division.
                let point = ((u128::from(number) * u128::from(total)) >> 64) as u64;
                let index = split.partition_point(|one| one.upto <= point);
                &split[index.min(split.len() - 1)]
            }
        }
    }
}

/// The hash after the finisher of MurmurHash3, so that every bit depends on the whole input. FNV's upper bits are poor, and a choice by
/// weight uses those. It is the same on every node and in every run, and no protection against chosen input.
pub(crate) fn finish_mixed(hash: &FnvHasher) -> u64 {
    let hash = hash.finish();
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

/// The id of an endpoint in a consistent hash.
fn endpoint_id(name: &str) -> u64 {
    let mut hash = FnvHasher::default();
    hash.write(name.as_bytes());
    hash.finish()
}
