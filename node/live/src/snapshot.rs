//! A snapshot is one configuration revision, prepared for request handling: each route has direct
//! references to its services, limits and metrics.
//!
//! A snapshot is immutable, except for endpoints that are discovered by name. A request uses the
//! same snapshot from start to finish, so a reload does not affect the rules for requests in
//! flight.
//!
//! Parts that a new configuration shares with the previous one are reused from the previous
//! snapshot, unless their files have changed.

mod closed_routes;
mod credential_places;
mod files_read;
mod live_bodies;
mod live_cache;
mod live_destination;
mod live_envoy;
mod live_files;
mod live_logins;
mod live_lookup;
mod live_mirror;
mod live_processor;
mod live_provider;
mod live_queue;
mod live_route;
mod live_service;
mod purge_scopes;
mod services_by_name;
mod transparent_routes;
mod unchanged_routes;

pub use live_bodies::{BodyResult, LiveBodies};
pub use live_cache::LiveCache;
pub use live_destination::LiveDestination;
pub use live_envoy::EnvoyLimit;
pub use live_envoy::EnvoyLimits;
pub use live_files::{CheckedFile, LiveFiles, PartCopy};
pub use live_logins::{LiveLogins, UsedLogin};
pub use live_lookup::LiveLookup;
pub use live_mirror::{LiveMirror, LiveMirrors};
pub use live_processor::LiveProcessor;
pub use live_provider::LiveProvider;
pub use live_queue::LiveQueue;
pub use live_route::*;
pub use live_service::*;
pub use purge_scopes::Confinements;
pub use transparent_routes::TransparentRoutes;

use crate::{
    bans::BanSettings,
    start_error::{StartError, StartProblem, prepare_part},
};
use actors::{credentials::api_keys::ApiKeyRegistry, limiter::Limiter};
use closed_routes::ClosedRoutes;
use cluster::World;
use config::{
    GatewayConfig, IdentityHeaders, QueueWithRoute, RecentRequestsConfig, Route, RoutingTable,
    ServiceName,
};
use fnv::FnvHasher;
use live_lookup::LiveLookups;
use outbound::{Outbound, added_headers::added_names, kubernetes::PodWatches, upstream::Upstreams};
use purge_scopes::PurgeScopes;
use services_by_name::ServicesByName;
use std::{
    collections::HashSet,
    hash::Hasher,
    net::IpAddr,
    path::Path,
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    time::{Instant, SystemTime},
};
use telemetry::{access_log, metrics::Metrics, otlp::OtlpSettings};
use tls::{ReadFile, SystemRoots};

pub struct Snapshot {
    pub gateway: Arc<GatewayConfig>,
    /// The prepared routes, in the order of the routing table.
    pub routes: Vec<Arc<LiveRoute>>,
    pub providers: Vec<Arc<LiveProvider>>,
    pub services: Arc<[Arc<LiveService>]>,
    services_by_name: ServicesByName,
    pub queues: Vec<Arc<LiveQueue>>,
    processors: Vec<Arc<LiveProcessor>>,
    lookups: LiveLookups,
    pub logins: Option<LiveLogins>,
    pub transparent: Option<TransparentRoutes>,
    pub envoy: EnvoyLimits,
    pub files: Arc<LiveFiles>,
    pub closed: ClosedRoutes,
    pub purge_scopes: PurgeScopes,
    pub reporting: Arc<ReportSettings>,
    /// Whether a route matches by a header that shoal adds, which then has to be there before the
    /// route is known.
    pub routes_by_added_header: bool,
    /// Whether any route of the configuration has `cache` or `purge`.
    pub uses_cache: bool,
    /// A digest of the hosts and paths of the routes with `cache`, or 0 if there is none.
    pub cached_routes: u64,
    /// Whether any route of the configuration validates or transforms bodies.
    pub uses_bodies: bool,
    pub uses_mcp: bool,
    pub has_tunnels: bool,
    /// Whether a service exchanges callers' tokens, so that requests have to keep them.
    pub exchanges_tokens: bool,
    /// Whether any route has a restriction or a limit, which another spelling of its path could evade.
    pub has_guarded_routes: bool,
    pub identity_headers: IdentityHeaders,
    /// Whether any route of the configuration has a limit, such as a rate limit.
    uses_limits: bool,
    /// Made when an operator first lists the limits.
    sorted_limits: OnceLock<Vec<LiveLimit>>,
}

/// How requests are logged, traced and counted for bans. A streamed response keeps only this of its
/// configuration snapshot, so it must not hold references to other routes.
pub struct ReportSettings {
    pub log: access_log::AccessLogPolicy,
    pub otlp: OtlpSettings,
    pub requests: RecentRequestsConfig,
    /// Whether usage reports list the callers of API versions by IP address if they are not
    /// identified as a client.
    pub keeps_addresses: bool,
    pub bans: BanSettings,
}

/// The parts of a node that outlive a revision. The next snapshot takes its connections, counters
/// and health from them.
pub struct SharedState<'a> {
    pub upstreams: &'a Upstreams,
    pub limiter: &'a Limiter,
    pub metrics: &'a Arc<Metrics>,
    pub roots: &'a SystemRoots,
    pub world: &'a Arc<dyn World>,
    /// The key registry, which verifies the cluster's own tokens.
    pub keys: &'a Arc<ApiKeyRegistry>,
    pub pods: &'a PodWatches,
    pub now: Instant,
    pub previous: Option<&'a Snapshot>,
}

impl<'a> SharedState<'a> {
    /// Creates the shared state for a node's first snapshot, which has no previous one.
    pub fn new(
        outbound: &'a Outbound,
        limiter: &'a Limiter,
        metrics: &'a Arc<Metrics>,
        keys: &'a Arc<ApiKeyRegistry>,
    ) -> Self {
        let Outbound {
            world,
            upstreams,
            pods,
            system_roots: roots,
            ..
        } = outbound;

        Self {
            upstreams,
            limiter,
            metrics,
            roots,
            world,
            keys,
            pods,
            now: world.now(),
            previous: None,
        }
    }
}

impl Snapshot {
    /// Builds a configuration snapshot without affecting the one being served. Blocks on files.
    /// Returns the problems of all services.
    pub fn prepare(
        gateway: Arc<GatewayConfig>,
        shared: &SharedState<'_>,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, Vec<StartProblem>> {
        Self::prepare_beside(shared.previous, gateway, shared, read, wall)
    }

    /// Builds a configuration snapshot that shares its unchanged routes, services and providers
    /// with `other`. The rest inherits state only from [`SharedState::previous`].
    pub fn prepare_beside(
        other: Option<&Self>,
        gateway: Arc<GatewayConfig>,
        shared: &SharedState<'_>,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, Vec<StartProblem>> {
        // Services and providers also depend on these sections.
        let previous = other.filter(|it| {
            it.gateway.node == gateway.node && it.gateway.kubernetes == gateway.kubernetes
        });
        let mut services = Vec::with_capacity(gateway.services.len());
        let mut problems = Vec::new();

        // Whether a service may be new to routes that have not changed.
        let mut has_renewed = false;
        for service in gateway.services.iter().chain(
            gateway
                .queues
                .iter()
                .filter_map(|queue| queue.unserved.as_ref()),
        ) {
            let in_same_place = previous
                .and_then(|it| it.services.get(services.len()))
                .filter(|live| live.is_of(service));
            let before = in_same_place
                .or_else(|| previous?.service(&service.name))
                .filter(|live| live.is_of(service));
            let read = &|path: &Path| {
                gateway
                    .kept_file(&service.place, path)
                    .unwrap_or_else(|| read(path))
            };

            let prepare = || match before.filter(|live| live.files.are_unchanged(read)) {
                Some(live) => Ok(live.clone()),
                None => {
                    // Routes stay as they are when only the files of a service change, and those of
                    // objects also when their pods do.
                    has_renewed |= before.is_some()
                        || gateway.objects.is_some()
                            && previous.is_some_and(|it| it.service(&service.name).is_some());
                    LiveService::prepare(service, &gateway, shared, read, wall).map(Arc::new)
                }
            };

            match prepare_part(format_args!("[service.{}]", service.name), prepare) {
                Ok(live) => services.push(live),
                Err(error) => {
                    let place = if let StartError::Definitions {
                        place: Some(place), ..
                    } = &error
                    {
                        place
                    } else {
                        &service.place
                    };

                    problems.push(StartProblem {
                        place: Some(place.clone()),
                        error: error.at(&service.place),
                    });
                }
            }
        }

        let mut providers = Vec::with_capacity(gateway.providers.len());
        for (index, provider) in (0..).zip(&gateway.providers) {
            let read = &|path: &Path| {
                gateway
                    .kept_file(&provider.place, path)
                    .unwrap_or_else(|| read(path))
            };
            let prepare = || match previous
                .and_then(|it| it.providers.get(index as usize))
                .filter(|live| live.is_current(provider, read))
            {
                Some(live) => Ok(live.clone()),
                None => LiveProvider::prepare(index, provider, &gateway, shared, read, wall)
                    .map(Arc::new),
            };

            match prepare_part(format_args!("[auth.{}]", provider.name), prepare) {
                Ok(live) => providers.push(live),
                Err(error) => problems.push(StartProblem {
                    place: Some(provider.place.clone()),
                    error: error.at(&provider.place),
                }),
            }
        }

        let otlp =
            OtlpSettings::prepare(&gateway, shared.roots, read, wall).unwrap_or_else(|error| {
                let error = StartError::Tls {
                    part: "[telemetry.otlp] tls".to_string(),
                    error,
                };
                problems.push(StartProblem { place: None, error });
                OtlpSettings::default()
            });

        if !problems.is_empty() {
            return Err(problems);
        }

        let services = ServicesByName::new(
            services,
            gateway.services.len(),
            previous.map(|it| &it.services_by_name),
        );
        let setup = RouteSetup {
            services: &services,
            providers: route_providers(&providers),
            node: shared.world.random_u64(),
            shared,
            metrics_of_lists: &Default::default(),
            places: &Default::default(),
        };

        // Each route knows of all providers, whose credentials it removes. Those of objects count
        // only where they are named.
        let of_all = |all: &[Arc<LiveProvider>]| {
            all.iter()
                .filter(|live| !live.is_of_object)
                .map(Arc::as_ptr)
                .collect::<Vec<_>>()
        };

        let previous =
            previous.filter(|it| of_all(it.route_providers()) == of_all(setup.providers));
        let is_current = |live: &Arc<LiveProvider>| {
            providers
                .get(live.index as usize)
                .is_some_and(|current| Arc::ptr_eq(current, live))
        };

        let live = |route: &Arc<Route>| match previous
            .and_then(|it| it.original_of(route))
            .filter(|it| it.providers.iter().all(is_current))
        {
            Some(original) if !has_renewed && Arc::ptr_eq(&original.route, route) => {
                original.clone()
            }
            Some(original) => LiveRoute::take_over(original, route, &services),
            None => Arc::new(LiveRoute::prepare(route, &setup)),
        };

        let has_same_providers = |it: &Self| {
            it.providers
                .iter()
                .map(Arc::as_ptr)
                .eq(providers.iter().map(Arc::as_ptr))
        };

        let has_current_seed = |it: &Self| {
            it.limits()
                .next()
                .is_none_or(|live| live.policy.has_current_seed())
        };

        let unaffected =
            previous.filter(|it| !has_renewed && has_same_providers(it) && has_current_seed(it));
        let (routes, others) = unchanged_routes::take_over(unaffected, &gateway.routes, live);

        // If no route had something, only those can have it that are not the same as before.
        let any = |had: fn(&Self) -> bool, has: fn(&LiveRoute) -> bool| {
            let candidates = if unaffected.is_none_or(had) {
                &routes
            } else {
                &others
            };

            candidates
                .iter()
                .flat_map(LiveRoute::with_inner)
                .any(|live| has(live))
        };

        let queue = |it: &QueueWithRoute| {
            Arc::new(LiveQueue {
                config: it.config.clone(),
                route: LiveRoute::prepare(&it.route, &setup),
            })
        };

        let queues = gateway.queues.iter().map(queue).collect();
        let processors = gateway
            .processors
            .iter()
            .map(|it| Arc::new(LiveProcessor::prepare(it, &setup)))
            .collect();

        let lookups = LiveLookup::prepare_all(&gateway.lookups, &setup);

        let collector = gateway.telemetry.otlp.as_ref();
        let log = access_log::AccessLogPolicy::new(
            &gateway.telemetry.access_log,
            &gateway.node,
            &gateway.revision,
            collector,
        );

        let has_added_header = |live: &LiveRoute| {
            live.route
                .matcher
                .headers
                .iter()
                .any(|(name, _)| added_names().contains(name))
        };

        let routes_by_added_header = any(|it| it.routes_by_added_header, has_added_header);
        let uses_cache = any(
            |it| it.uses_cache,
            |live| live.route.cache.is_some() || !live.route.purge.is_empty(),
        ) || gateway.lookups.iter().any(|it| it.route.has_cache());

        let exchanges_tokens = gateway
            .services
            .iter()
            .any(|service| service.token_exchange().is_some());

        let uses_mcp = any(|it| it.uses_mcp, |live| live.is_mcp);
        let has_guarded_routes = any(
            |it| it.has_guarded_routes,
            |live| live.route.protection().has_guards() || live.all_limits().next().is_some(),
        );
        let fills_identity_headers = any(
            |it| !it.identity_headers.is_empty(),
            |live| live.route.identity_headers().next().is_some(),
        );

        let uses_limits = any(
            |it| it.uses_limits,
            |live| live.all_limits().next().is_some(),
        );

        let uses_files = any(|it| it.files.are_used(), |live| live.route.files.is_some());
        let is_any_transparent = any(|it| it.transparent.is_some(), |live| live.route.transparent);
        let uses_bodies = any(
            |it| it.uses_bodies,
            |live| live.bodies.is_some() || live.fallback.is_some() || live.has_body_operations,
        ) || !lookups.is_empty()
            || gateway
                .processors
                .iter()
                .any(|processor| processor.config.protocol == config::ProcessorProtocol::ExtProc);

        let files = Arc::new(LiveFiles::prepare(
            &gateway,
            uses_files,
            shared.previous.map(|it| &*it.files),
            || shared.world.disk(),
        ));
        let bans = BanSettings::new(&gateway);

        // Objects of Kubernetes may change during a trial.
        bans.trial.store(
            shared
                .previous
                .and_then(|it| it.reporting.bans.trial.load_full()),
        );

        Ok(Self {
            logins: LiveLogins::prepare(&gateway, route_providers(&providers)),
            transparent: is_any_transparent
                .then(|| TransparentRoutes::from_gateway(&gateway))
                .flatten(),
            envoy: EnvoyLimits::prepare(&gateway, shared.limiter),
            files,
            purge_scopes: PurgeScopes::prepare(
                &gateway,
                uses_cache,
                shared.previous.map(|it| &it.purge_scopes),
            ),
            closed: ClosedRoutes::prepare(
                &gateway,
                shared.previous.map(|it| &it.closed),
                shared.limiter,
            ),
            reporting: Arc::new(ReportSettings {
                log,
                otlp,
                requests: gateway.telemetry.requests,
                keeps_addresses: gateway.telemetry.usage_addresses,
                bans,
            }),
            routes_by_added_header,
            uses_cache,
            cached_routes: if uses_cache {
                live_cache::digest_of_places(&gateway)
            } else {
                0
            },
            uses_bodies,
            has_tunnels: gateway.routes.has_tunnels(),
            uses_mcp,
            exchanges_tokens,
            has_guarded_routes,
            identity_headers: if fills_identity_headers {
                IdentityHeaders::new(gateway.routes.iter(), &gateway.services)
            } else {
                IdentityHeaders::default()
            },
            uses_limits,
            sorted_limits: OnceLock::new(),
            gateway,
            routes,
            queues,
            processors,
            lookups,
            services: services.configured.clone(),
            services_by_name: services,
            providers,
        })
    }

    /// Finds the prepared route of which `copy`, a route of the next configuration, is a copy.
    /// `None` if there is none that can be reused.
    fn original_of(&self, copy: &Route) -> Option<&Arc<LiveRoute>> {
        let is_original = |live: &&Arc<LiveRoute>| live.route.is_copy_of(copy);
        let by_id = || {
            self.gateway
                .routes
                .with_id(copy.id.as_str())
                .iter()
                .map(|route| self.live_route(route))
                .find(is_original)
        };

        // A limit that was prepared before the cluster agreed on its seed costs each request more.
        self.gateway
            .routes
            .position_of_slot(copy)
            .and_then(|position| self.routes.get(position))
            .filter(is_original)
            .or_else(by_id)
            .filter(|live| {
                live.with_inner()
                    .flat_map(|live| live.all_limits())
                    .all(|it| it.policy.has_current_seed())
            })
    }

    /// Makes the rate limiter use this configuration's limits when it answers other nodes, and
    /// starts the time windows of new quotas. To be called right before the configuration goes
    /// live.
    pub fn activate_limits(&self, limiter: &Limiter, world: &dyn World) {
        for live in self.limits() {
            limiter.adopt_policy(&live.limit, &live.policy);
        }
        limiter.open_quota_windows(world.wall_time(), world.now());
    }

    /// Randomises the cache keys of the services and routes that differ from those of `served`, so
    /// that responses are cached separately while this draft configuration is tried out. To be
    /// called before it goes live.
    pub fn begin_trial(&self, served: &Self, random: u64) {
        for live in differing(&served.services, &self.services).1 {
            live.trial.store(random | 1, Relaxed);
        }

        for live in self.routes.iter().filter(|live| live.route.has_cache()) {
            let mut before = served.gateway.routes.with_id(live.route.id.as_str()).iter();
            if !before.any(|before| {
                before.is_copy_of(&live.route) || before.eq_ignoring_place(&live.route)
            }) {
                for cache in live.with_inner().flat_map(|live| &live.cache) {
                    cache.trial.store(random | 1, Relaxed);
                }
            }
        }
    }

    /// Ends the trial run of a draft configuration: its bans become ordinary ones, and its cache
    /// keys are no longer randomised. To be called when all of the served configuration is stored
    /// in the cluster.
    pub fn end_trials(&self, world: &dyn World) {
        let Some(bans) = self.reporting.bans.trial.swap(None) else {
            return;
        };
        bans.keep(cluster::bans::BanTime {
            now: world.now(),
            wall: world.wall_time(),
        });

        for live in self.services.iter() {
            live.trial.store(0, Relaxed);
        }

        for cache in self.all_routes().flat_map(|live| &live.cache) {
            cache.trial.store(0, Relaxed);
        }
    }

    pub fn is_on_trial(&self) -> bool {
        self.reporting.bans.trial.load().is_some()
    }

    /// Whether an address is that of a trusted proxy.
    #[inline]
    pub fn is_trusted(&self, address: IpAddr) -> bool {
        self.gateway
            .node
            .trusted_proxies
            .iter()
            .any(|network| network.contains(&address.to_canonical()))
    }

    /// Returns the authentication providers that routes may use, that is, all except those only for
    /// operators of the admin API.
    #[inline]
    pub fn route_providers(&self) -> &[Arc<LiveProvider>] {
        route_providers(&self.providers)
    }

    #[inline]
    pub fn routing_table(&self) -> &RoutingTable {
        &self.gateway.routes
    }

    #[inline]
    pub fn live_route(&self, route: &Route) -> &Arc<LiveRoute> {
        &self.routes[self.gateway.routes.position(route)]
    }

    /// Returns all prepared routes, including the routes for their API versions and API operations.
    pub fn all_routes(&self) -> impl Iterator<Item = &Arc<LiveRoute>> {
        self.routes.iter().flat_map(LiveRoute::with_inner)
    }

    /// Returns all prepared routes, including those for API versions and operations. A route that
    /// has API versions is left out, because their routes serve its requests.
    pub fn served_routes(&self) -> impl Iterator<Item = &Arc<LiveRoute>> {
        self.all_routes().filter(|live| live.versions.is_empty())
    }

    pub fn limits_by_name(&self) -> &[LiveLimit] {
        self.sorted_limits.get_or_init(|| {
            let mut all: Vec<_> = self.limits().cloned().collect();
            all.sort_by(|a, b| a.limit.name.as_str().cmp(b.limit.name.as_str()));
            all
        })
    }

    /// Returns each limit once: named and inline ones, and those of queues and for Envoy.
    pub fn limits(&self) -> impl Iterator<Item = &LiveLimit> {
        let mut seen = HashSet::new();
        let with_limits = self.all_routes().take_while(|_| self.uses_limits);
        let routes = with_limits
            .map(|live| &**live)
            .chain(self.queues.iter().map(|queue| &queue.route));
        let of_routes = routes
            .flat_map(LiveRoute::all_limits)
            .chain(&self.closed.quotas)
            .filter(move |limited| seen.insert(limited.limit.name.clone()));
        of_routes.chain(self.envoy.limits.iter().map(|limit| &limit.live))
    }

    pub fn queue(&self, name: &str) -> Option<&Arc<LiveQueue>> {
        self.queues.iter().find(|queue| *queue.config.name == *name)
    }

    pub fn processor(&self, name: &str) -> Option<&Arc<LiveProcessor>> {
        self.processors
            .iter()
            .find(|processor| *processor.config.name == *name)
    }

    pub fn routes_of_lookups(&self) -> impl Iterator<Item = &Arc<LiveRoute>> {
        self.lookups.values().map(|lookup| &lookup.route)
    }

    pub fn lookup(&self, name: &str) -> Option<&Arc<LiveLookup>> {
        self.lookups.get(name)
    }

    pub fn service(&self, name: &ServiceName) -> Option<&Arc<LiveService>> {
        self.services_by_name.get(name)
    }
}

/// Returns the items that only `old` has and those that only `new` has, compared by pointer. The
/// cost grows with the distance between the first and the last difference.
pub fn differing<'a, T>(
    old: &'a [Arc<T>],
    new: &'a [Arc<T>],
) -> (Vec<&'a Arc<T>>, Vec<&'a Arc<T>>) {
    let (old, new) = config::without_common_ends((old, new), Arc::ptr_eq);
    let only = |own: &'a [Arc<T>], other: &[Arc<T>]| {
        let other: HashSet<*const T> = other.iter().map(Arc::as_ptr).collect();
        own.iter()
            .filter(|it| !other.contains(&Arc::as_ptr(it)))
            .collect()
    };

    (only(old, new), only(new, old))
}

/// Returns the authentication providers without those that are only for operators of the admin API,
/// which come last in `all`.
#[inline]
fn route_providers(all: &[Arc<LiveProvider>]) -> &[Arc<LiveProvider>] {
    &all[..all.partition_point(|live| !live.provider.is_only_for_operators())]
}

/// Returns the FNV hash mixed by the MurmurHash3 finalizer, so that every bit depends on the whole
/// input. FNV's upper bits are poorly distributed, and weighted selection uses those bits. The
/// result is the same on every node and in every run, and does not resist crafted input.
pub fn finish_mixed(hash: &FnvHasher) -> u64 {
    let hash = hash.finish();
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}
