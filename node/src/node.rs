//! The state that all connections and requests of one node share.

use crate::{
    admin::Console,
    live::{
        connection_counts::{ConnectionCountLimits, ConnectionCounts},
        drain::{DrainStage, DrainState, ShutdownMode},
        listeners::{ListenerSettings, LiveListener},
        reload_request::ReloadRequest,
        snapshot::{LiveService, SharedState, Snapshot},
        supervision::Supervision,
    },
    membership::cluster_node::ClusterNode,
    outbound::{http_client::ProxySettings, kubernetes::PodWatches, redis::RedisStore, upstream::Upstreams},
    protocol::tls::{ServerTls, SystemRoots},
    records::{ReplicatedRecords, passwords::PasswordChecks},
    request::{CompressionMemory, HealthProbe, LimitStatusCache, token_service::UsedAssertions},
    telemetry::{
        access_log::{AccessLog, UnreadableLine},
        descriptor_shortage::DescriptorShortage,
        events::EventLog,
        metrics::{
            API_KEYS, API_KEYS_UNPROVABLE, AUDIT_FULL, ConfigObject, LimitMetrics, Metrics, NodeMetrics, ProcessMetrics,
            RATELIMIT_DECISIONS, RATELIMIT_STORE, RECORDS_FILL, RECORDS_TROUBLE, UnroutedMetrics,
        },
        otlp::OtlpExporter,
        recent_requests::RecentRequests,
        refused_callers::RefusedCallers,
        unreadable_requests::{UnreadableCause, UnreadableRequests},
        version_calls::VersionCalls,
    },
};
use actors::{
    inspect::ActorStatus,
    limiter::Limiter,
    login_throttle::LoginThrottle,
    service::{EndpointVerdict, LEVELS_MAX, ServiceCounters},
};
use arc_swap::{ArcSwap, ArcSwapOption};
use cluster::{
    World,
    store::{NodeStore, StoreError},
};
use config::{Limit, LimitBackend, LimitScope, ListenerName, StartupSettings};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::SystemTime,
};
use tokio::sync::{mpsc, watch};

/// The classes of actors, as metrics name them.
const CLASSES: [&str; 5] = ["duty", "pool", "service", "shard", "supervisor"];

/// One shoal process, or one of several in a simulation.
pub(crate) struct Node {
    pub(crate) world: Arc<dyn World>,
    /// The revision that is served.
    pub(crate) snapshot: ArcSwap<Snapshot>,
    pub(crate) upstreams: Upstreams,
    pub(crate) limiter: Arc<Limiter>,
    /// The records that all nodes of the cluster hold, such as API keys.
    pub(crate) records: Arc<ReplicatedRecords>,
    /// Counts the limits with `backend = "redis"`.
    pub(crate) redis_store: Arc<RedisStore>,
    /// The pods that are endpoints.
    pub(crate) pods: PodWatches,
    pub(crate) supervision: Arc<Supervision>,
    pub(crate) system_roots: SystemRoots,
    /// For [`fetch`](crate::outbound::http_client::fetch).
    pub(crate) proxy: ProxySettings,
    /// Changes when another revision serves.
    pub(crate) revisions: watch::Sender<()>,
    /// What the admin listener shows, if it speaks TLS.
    pub(crate) admin_tls: Arc<ArcSwapOption<ServerTls>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) stats: NodeStats,
    pub(crate) access_log: AccessLog,
    pub(crate) recent_requests: RecentRequests,
    pub(crate) span_exporter: OtlpExporter,
    pub(crate) events: Arc<EventLog>,
    pub(crate) version_calls: VersionCalls,
    pub(crate) connection_counts: Arc<ConnectionCounts>,
    pub(crate) listeners: Mutex<ListenerMap>,
    pub(crate) drain: DrainState,
    pub(crate) started: AtomicBool,
    /// Set when an operator has ended the node on the admin API. The caller of [`start`](crate::start) then drains it.
    pub(crate) shutdown_requested: watch::Sender<Option<ShutdownMode>>,
    /// `None` without a `[cluster]`.
    pub(crate) cluster_node: Option<Arc<ClusterNode>>,
    /// Settings that only change at the next start.
    pub(crate) startup_settings: StartupSettings,
    /// Unset if the configuration does not come from files.
    pub(crate) reload_requests: OnceLock<mpsc::Sender<ReloadRequest>>,
    pub(crate) limit_status_cache: LimitStatusCache,
    pub(crate) compression_memory: CompressionMemory,
    pub(crate) used_assertions: UsedAssertions,
    /// Wrong secrets and passwords of all kinds.
    pub(crate) login_throttle: Arc<LoginThrottle>,
    pub(crate) passwords: PasswordChecks,
    /// The page for browsers.
    pub(crate) console: Console,
    /// What the node keeps on its disk. `None` without a `state_dir` and a `[cluster]`.
    pub(crate) node_store: Option<Arc<NodeStore>>,
}

/// Counters that do not belong to a revision.
pub(crate) struct NodeStats {
    pub(crate) node: NodeMetrics,
    /// Requests for which there is no route.
    pub(crate) unrouted: UnroutedMetrics,
    pub(crate) refused_callers: RefusedCallers,
    pub(crate) unread_requests: UnreadableRequests,
    pub(crate) descriptor_shortage: DescriptorShortage,
    pub(crate) process: ProcessMetrics,
    /// Names of the certificates that have a metric.
    certificates: Mutex<HashSet<String>>,
}

impl NodeStats {
    pub(crate) fn new(metrics: &Arc<Metrics>, world: &dyn World) -> Self {
        Self {
            node: NodeMetrics::new(metrics),
            unrouted: UnroutedMetrics::new(metrics),
            refused_callers: RefusedCallers::default(),
            unread_requests: UnreadableRequests::default(),
            descriptor_shortage: DescriptorShortage::default(),
            process: ProcessMetrics::new(metrics, world.wall_time()),
            certificates: Mutex::default(),
        }
    }

    /// Sets the metrics of the revision that serves and of the end of its certificates.
    pub(crate) fn set_revision<'a>(&self, revision: &config::Revision, tls: impl Iterator<Item = &'a ServerTls>) {
        self.node.set_config(env!("CARGO_PKG_VERSION"), &revision.0);
        // Files in different folders may have the same name: the metric has the one that ends first.
        let mut ends: BTreeMap<String, SystemTime> = BTreeMap::new();
        for (file, not_after) in tls.flat_map(ServerTls::not_after) {
            let name = file.file_name().unwrap_or(file.as_os_str()).to_string_lossy().into_owned();
            let first = ends.entry(name).or_insert(not_after);
            *first = not_after.min(*first);
        }
        ends.iter().for_each(|(name, not_after)| self.node.set_certificate_expiry(name, *not_after));
        *self.certificates.lock().unwrap_or_else(|poisoned| poisoned.into_inner()) = ends.into_keys().collect();
    }

    fn certificates(&self) -> HashSet<String> {
        self.certificates.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).clone()
    }
}

impl Node {
    pub(crate) fn connection_limits(&self) -> ConnectionCountLimits {
        let node = &self.snapshot.load().gateway.node;
        ConnectionCountLimits { total: node.max_connections, per_address: node.max_connections_per_address }
    }

    pub(crate) fn is_trusted(&self, address: IpAddr) -> bool {
        self.snapshot.load().is_trusted(address)
    }

    /// Counts a request that was refused before it could be read, and logs it unless there were many like it.
    pub(crate) fn log_unread(&self, client_ip: IpAddr, cause: UnreadableCause, request_id: Option<&str>) {
        let snapshot = self.snapshot.load();
        if snapshot.log.wants_errors() && self.stats.unread_requests.count(client_ip, cause, self.world.now()) {
            let line = UnreadableLine { wall: self.world.wall_time(), request_id, client_ip: Some(client_ip), cause, count: 1 };
            self.access_log.write_unreadable(&snapshot.log, &line);
        }
    }

    /// Logs how many there were since, for those whose interval is over or for all.
    pub(crate) fn log_unread_counts(&self, all: bool) {
        let snapshot = self.snapshot.load();
        for (client_ip, cause, count) in self.stats.unread_requests.take(self.world.now(), all) {
            self.access_log.write_unreadable(
                &snapshot.log,
                &UnreadableLine { wall: self.world.wall_time(), request_id: None, client_ip, cause, count },
            );
        }
    }

    /// Whether load balancers should send new connections to this node.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_started() && !self.drain.is_announced() && self.records.catching_up().is_none() && !self.limiter.is_awaiting_peer_quotas()
    }

    pub(crate) fn passes_probe(&self, probe: HealthProbe) -> bool {
        match probe {
            HealthProbe::Live => true,
            HealthProbe::Ready => self.is_ready(),
            HealthProbe::Started => self.is_started(),
        }
    }

    pub(crate) fn is_started(&self) -> bool {
        self.started.load(SeqCst)
    }

    pub(crate) fn listeners(&self) -> MutexGuard<'_, ListenerMap> {
        self.listeners.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Updates the metrics whose values are counted elsewhere. Reads files.
    pub(crate) fn update_metrics(&self) {
        self.stats.process.observe(&*self.world.disk());
        let snapshot = self.snapshot.load();
        for live in &snapshot.services {
            self.update_service_metrics(live, &snapshot.gateway.node.region);
        }
        self.update_actor_metrics();
        self.metrics.gauge(&API_KEYS, &[]).set(self.records.keys.len() as f64);
        self.metrics.gauge(&API_KEYS_UNPROVABLE, &[]).set(self.records.keys.count_unverifiable(self.world.wall_time()) as f64);
        self.metrics
            .gauge(&RECORDS_TROUBLE, &[])
            .set(f64::from(u8::from(self.records.last_error().is_some_and(|trouble| trouble != StoreError::NoStateDir))));
        self.metrics.gauge(&RECORDS_FILL, &[]).set(self.records.fill());
        self.metrics.gauge(&AUDIT_FULL, &[]).set(f64::from(u8::from(self.records.is_audit_full())));
        if let Some(cluster_node) = &self.cluster_node {
            cluster_node.update_metrics(&self.metrics);
        }
        if snapshot.gateway.redis.is_some() {
            self.metrics.gauge(&RATELIMIT_STORE, &[]).set(f64::from(u8::from(self.redis_store.is_connected())));
        } else {
            self.metrics.remove_series(&RATELIMIT_STORE, |_| true);
        }
        for limited in snapshot.limits() {
            let counts = limited.policy.counts();
            let metrics = LimitMetrics::new(&self.metrics, limited.limit.name.as_str(), basis(&limited.limit));
            metrics.allow.raise_to(counts.granted);
            metrics.deny.raise_to(counts.refused);
            metrics.shadow_deny.raise_to(counts.shadow_refused);
            metrics.overflowed.raise_to(counts.overflowed);
            metrics.returned.raise_to(counts.returned);
        }
    }

    fn update_service_metrics(&self, live: &LiveService, region: &Arc<str>) {
        let endpoints = live.endpoints.load();
        let open: usize = endpoints.upstreams.iter().map(|upstream| upstream.open_connections()).sum();
        live.metrics.open_connections.set(open as f64);
        let verdicts = live.state.report(self.world.now());
        let mut counts = BTreeMap::new();
        for located in endpoints.located.iter() {
            let (name, region) = (located.name(), located.endpoint.region.as_ref().unwrap_or(region));
            let report = verdicts.endpoint(&name);
            for verdict in EndpointVerdict::ALL {
                let count: &mut usize = counts.entry((region.clone(), verdict.as_str())).or_default();
                *count += usize::from(report.is_some_and(|report| report.verdict == verdict));
            }
        }
        live.metrics.set_endpoints(&counts);
        let shares = endpoints.balancer.shares();
        let panicking = (0..LEVELS_MAX).filter(|level| shares.is_panicking(*level)).count();
        let open = verdicts.endpoints.iter().filter(|report| report.verdict == EndpointVerdict::Open).count();
        live.metrics.set_health(panicking, open);
        let ServiceCounters { probes_passed, probes_failed, ejections } = live.state.counters();
        if live.service.health.is_some() {
            live.metrics.set_probes(probes_passed, probes_failed);
        }
        for (why, count) in ejections {
            live.metrics.set_ejections(why.as_str(), count);
        }
    }

    fn update_actor_metrics(&self) {
        let tree = self.supervision.tree();
        // A class without actors is reported with empty mailboxes.
        let mut classes: BTreeMap<&'static str, (u64, f64)> = CLASSES.into_iter().map(|class| (class, (0, 0.0))).collect();
        for ActorStatus { kind, depth, bound, .. } in tree.statuses() {
            let (waiting, fullest) = classes.entry(kind).or_default();
            *waiting += depth;
            if bound > 0 {
                *fullest = fullest.max(depth as f64 / bound as f64);
            }
        }
        for (class, (depth, fill)) in classes {
            self.stats.node.set_mailboxes(class, depth, fill);
        }
        for (class, reason, count) in tree.restarts() {
            self.stats.node.set_restarts(class, reason, count);
        }
    }

    /// Removes the series of routes, services, limits, listeners, providers and certificates that the revision does not have.
    pub(crate) fn remove_stale_series(&self) {
        let snapshot = self.snapshot.load_full();
        let gateway = &snapshot.gateway;
        let limits: HashMap<&str, &str> = snapshot.limits().map(|live| (live.limit.name.as_str(), basis(&live.limit))).collect();
        let services: HashSet<&str> = gateway.services.iter().map(|service| service.name.as_str()).collect();
        let listeners: HashSet<&str> = gateway.listeners.iter().map(|listener| listener.name.as_str()).collect();
        let routes: HashSet<&str> = snapshot.served_routes().map(|live| live.route.id.as_str()).collect();
        let certificates = self.stats.certificates();
        self.metrics.remove_objects(|noun, name| match noun {
            ConfigObject::Route => !routes.contains(name),
            ConfigObject::Service => !services.contains(name),
            ConfigObject::Limit => !limits.contains_key(name),
            ConfigObject::Listener => !listeners.contains(name),
            ConfigObject::Provider => !gateway.providers.iter().any(|provider| provider.name.as_str() == name),
            ConfigObject::Certificate => !certificates.contains(name),
        });
        // A limit whose decisions have another basis than before must not be in two series.
        self.metrics.remove_series(&RATELIMIT_DECISIONS, |labels| match labels {
            [limit, _, before] => limits.get(&**limit).is_some_and(|basis| *basis != &**before),
            _ => false,
        });
    }

    /// What the next snapshot takes over.
    pub(crate) fn shared_state<'a>(&'a self, previous: &'a Snapshot) -> SharedState<'a> {
        SharedState {
            upstreams: &self.upstreams,
            limiter: &self.limiter,
            metrics: &self.metrics,
            roots: &self.system_roots,
            world: &self.world,
            keys: &self.records.keys,
            pods: &self.pods,
            now: self.world.now(),
            previous: Some(previous),
        }
    }

    pub(crate) fn listener_settings(&self) -> Vec<Arc<ListenerSettings>> {
        self.listeners().values().map(|live| live.borrow().settings.load_full()).collect()
    }

    /// Moves the node and all its listeners to a stage of the drain.
    pub(crate) fn advance_drain(&self, stage: DrainStage) {
        self.drain.advance(stage);
        for live in self.listeners().values() {
            live.borrow().drain.advance(stage);
        }
    }
}

/// Where a limit is counted, as metrics name it.
fn basis(limit: &Limit) -> &'static str {
    match (limit.backend, limit.scope) {
        (LimitBackend::Redis, _) => "redis",
        (LimitBackend::Memory, LimitScope::Cluster) => "cluster",
        (LimitBackend::Memory, LimitScope::Node) => "local_only",
    }
}
