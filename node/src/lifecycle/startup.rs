//! Starts a node: everything that can be wrong is found before an address is bound, and everything is bound before a connection is accepted.
//!
//! The configuration is made live by `rollout.rs`, as in a reload. Here is what only a start does: the store of what the node remembers, its
//! cluster, its records, the admin listener, and the actors and tasks that run for as long as the node does.

use crate::{
    admin::{Console, server},
    lifecycle::{
        rollout::{self, HeldAddresses, Preparation},
        running_node::RunningNode,
        saved_configuration,
        startup::StartOptions,
    },
    live::{
        drain::DrainState,
        snapshot::{SharedState, Snapshot},
        start_error::StartError,
        supervision::{self, Supervision},
    },
    membership::{cluster_node::ClusterNode, quotas},
    node::{Node, NodeStats},
    outbound::{
        kubernetes::PodWatches,
        redis::{RedisDialer, RedisStore},
        upstream::Upstreams,
    },
    protocol::tls::SystemRoots,
    records::{ReplicatedRecords, clients::format_date},
    telemetry::{
        access_log::AccessLog,
        events::{Event, EventKind, EventLog},
        log,
        metrics::Metrics,
        otlp::{OtlpExporter, Signal},
    },
};
use actors::{
    api_keys::ApiKeyRegistry,
    limiter::{self, Limiter},
};
use arc_swap::ArcSwap;
use cluster::{
    WorkQueue, World,
    keyring::{Keyring, SecretKey},
    offload, offload_in_order,
    store::NodeStore,
};
use config::{GatewayConfig, Secret, StartupSettings};
use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};
use tokio::{sync::watch, task::JoinHandle};

/// How many keys of limits have a bucket of their own at the same time: about 90 MB if all of them are used.
const LIMIT_KEYS: usize = 1_000_000;

/// Starts a node. When this returns, every address is bound and answers.
pub async fn start(world: Arc<dyn World>, gateway: GatewayConfig) -> Result<RunningNode, StartError> {
    start_with_options(world, gateway, StartOptions::default()).await
}

/// As [`start`], with what is not written into a configuration.
pub async fn start_with_options(world: Arc<dyn World>, gateway: GatewayConfig, options: StartOptions) -> Result<RunningNode, StartError> {
    let gateway = Arc::new(gateway);
    let metrics = Arc::new(Metrics::new(gateway.telemetry.max_series));
    let limiter = Arc::new(Limiter::new(limiter::LimiterOptions { capacity: LIMIT_KEYS, seed: random_seed(&*world), epoch: world.now() }));
    let events = Arc::<EventLog>::default();
    let (upstreams, system_roots) = (Upstreams::new(events.clone()), SystemRoots::default());
    let keys = Arc::new(ApiKeyRegistry::default());
    let pods = PodWatches::new(world.clone());
    pods.begin(&gateway).await;
    let shared = SharedState {
        upstreams: &upstreams,
        limiter: &limiter,
        metrics: &metrics,
        roots: &system_roots,
        world: &world,
        keys: &keys,
        pods: &pods,
        now: world.now(),
        previous: None,
    };
    let mut rollout = Preparation::new(&gateway, &shared, &[]).into_rollout()?.require_admin_tls()?;
    rollout.bind(&*world, &HeldAddresses::default()).await?;
    let admin_token = gateway.admin.token.clone().unwrap_or_else(|| random_token(&*world));
    let admin_socket = match gateway.admin.bind {
        Some(address) => Some(rollout::bind(&*world, "[admin]".to_string(), address).await?),
        None => None,
    };

    let node_store = open_node_store(&world, &gateway).await?;
    let cluster_node =
        ClusterNode::open(&world, &gateway, &options, node_store.as_ref(), &limiter, &keys).await.map_err(StartError::Cluster)?;
    let records = open_records(&world, &gateway, node_store.clone(), cluster_node.is_none(), keys).await;
    let stats = NodeStats::new(&metrics, &*world);
    let log_exporter = OtlpExporter::new(Signal::Logs, stats.node.logs_dropped.clone(), stats.node.log_transfers_failed.clone());
    let node = Arc::new(Node {
        access_log: AccessLog::new(gateway.node.workers.unwrap_or(8), stats.node.access_log_dropped.clone(), log_exporter),
        recent_requests: Default::default(),
        span_exporter: OtlpExporter::new(Signal::Traces, stats.node.traces_dropped.clone(), stats.node.trace_transfers_failed.clone()),
        events,
        version_calls: Default::default(),
        stats,
        world: world.clone(),
        snapshot: ArcSwap::new(rollout.snapshot.clone()),
        upstreams,
        supervision: Supervision::new(world.clone(), &limiter, cluster_node.as_ref()),
        limiter,
        records: Arc::new(records),
        redis_store: RedisStore::new(gateway.redis.as_ref()),
        pods,
        system_roots,
        proxy: options.proxy,
        revisions: watch::Sender::new(()),
        admin_tls: Arc::default(),
        metrics,
        connection_counts: Arc::default(),
        listeners: Default::default(),
        drain: DrainState::default(),
        started: AtomicBool::new(false),
        shutdown_requested: watch::Sender::new(None),
        startup_settings: StartupSettings::new(&gateway),
        reload_requests: OnceLock::new(),
        limit_status_cache: Default::default(),
        compression_memory: Default::default(),
        used_assertions: Default::default(),
        login_throttle: Default::default(),
        passwords: Default::default(),
        console: Console::new(world.clone(), &gateway.node.name, &gateway.node.region, gateway.admin.tls.is_some(), options.demo),
        cluster_node,
        node_store,
    });
    restore_quotas(&node, &rollout.snapshot).await;
    record_run(&node, &gateway.node.name).await;
    rollout.commit(&node).await;

    let admin = admin_socket.as_ref().map(|socket| socket.address());
    let mut tasks = start_tasks(&node);
    if let Some(socket) = admin_socket {
        tasks.push(tokio::spawn(server::accept(node.clone(), admin_token.clone(), node.admin_tls.clone(), socket)));
    }
    saved_configuration::save(&*world, node.node_store.as_ref(), &gateway).await;
    supervision::log_unsupervised(&node.supervision.start_quotas(&node));
    supervision::log_unsupervised(&node.supervision.start_issuer_keys(&node));
    supervision::log_unsupervised(&node.supervision.start_record_writer(&node));
    if let Some(cluster_node) = &node.cluster_node {
        supervision::log_unsupervised(&node.supervision.start_cluster(&node, cluster_node));
    }
    let root_watchdog = node.supervision.start();
    node.started.store(true, SeqCst);
    let text = format!("{} has started: shoal {}, revision {}", gateway.node.name, env!("CARGO_PKG_VERSION"), gateway.revision);
    node.events.add(Event::new(EventKind::Node, "started", &*gateway.node.name, text, world.wall_time()));
    let admin_tls_settings = gateway.admin.tls.clone();
    Ok(RunningNode { node, admin, admin_token, admin_tls_settings, tasks, root_watchdog, reload_lock: Default::default() })
}

/// Starts what runs beside the requests until the node ends.
fn start_tasks(node: &Arc<Node>) -> Vec<JoinHandle<()>> {
    let [ticks, log, lines, spans, unread, redis, watched] = std::array::from_fn(|_| node.clone());
    vec![
        tokio::spawn(async move { ticks.upstreams.count_ticks().await }),
        tokio::spawn(async move { log.access_log.run(&*log.world, report_access_log_error).await }),
        tokio::spawn(async move { lines.access_log.exporter.run(&lines).await }),
        tokio::spawn(async move { spans.span_exporter.run(&spans).await }),
        tokio::spawn(async move { unread.stats.unread_requests.run(|| unread.log_unread_counts(false)).await }),
        tokio::spawn(async move {
            let dialer = RedisDialer { world: &*redis.world, roots: &redis.system_roots, upstreams: &redis.upstreams, proxy: &redis.proxy };
            redis.redis_store.maintain_connection(dialer).await;
        }),
        tokio::spawn(crate::admin::watch::run(watched)),
    ]
}

/// `None` for a node that has neither a `state_dir` nor a cluster.
async fn open_node_store(world: &Arc<dyn World>, gateway: &GatewayConfig) -> Result<Option<Arc<NodeStore>>, StartError> {
    if gateway.node.state_dir.is_none() && gateway.cluster.is_none() {
        return Ok(None);
    }
    let (disk, folder) = (world.disk(), gateway.node.state_dir.clone());
    let opened = offload(&**world, move || NodeStore::open(disk, folder.as_deref())).await;
    opened.map(|store| Some(Arc::new(store))).map_err(StartError::Memory)
}

/// Without a cluster (`is_alone`) API keys are checked with a pepper of the node's own.
async fn open_records(
    world: &Arc<dyn World>,
    gateway: &GatewayConfig,
    node_store: Option<Arc<NodeStore>>,
    is_alone: bool,
    keys: Arc<ApiKeyRegistry>,
) -> ReplicatedRecords {
    let node_config = gateway.node.clone();
    offload_in_order(&**world, WorkQueue::Records, {
        let world = world.clone();
        move || {
            if is_alone {
                keys.set_peppers(&own_keyring(node_store.as_deref(), &*world));
            }
            ReplicatedRecords::open(world, &node_config, keys)
        }
    })
    .await
}

/// Goes on with the quotas as the node has written them down. Requests must not be counted before.
async fn restore_quotas(node: &Node, first: &Snapshot) {
    // Only quotas of active limits can be restored. The rollout activates them again, which changes nothing.
    first.activate_limits(&node.limiter, &*node.world);
    if node.cluster_node.is_none() {
        let fresh = random_seed(&*node.world);
        let seed = match node.node_store.clone() {
            Some(store) => offload(&*node.world, move || store.quota_hash_seed(|| fresh)).await,
            None => fresh,
        };
        node.limiter.set_quota_seed(seed);
    }
    if let Some(store) = &node.node_store {
        quotas::resume(&node.limiter, &first.gateway.node.name, node.cluster_node.as_deref(), store, node.world.now());
    }
}

/// Stores that the node runs, and reports a previous run whose end was not stored. No start fails after this.
async fn record_run(node: &Node, name: &str) {
    let Some(store) = node.node_store.clone() else { return };
    let wall = node.world.wall_time();
    if let Some(began) = offload(&*node.world, move || store.begin_run(wall)).await {
        let causes = "it was killed, crashed, lost power or could not write to its disk";
        let text = format!("the last run of {name}, which began at {}, ended uncleanly: {causes}", format_date(began));
        node.events.log("node", Event::new(EventKind::Node, "ended_uncleanly", name, text, wall));
    }
}

/// The secrets of a node that is in no cluster: those that it had in one, or its own. Only the pepper is ever used. A cluster that begins
/// with this node takes it over.
fn own_keyring(store: Option<&NodeStore>, world: &dyn World) -> Keyring {
    let fresh = || {
        let words: [[u8; 8]; 4] = std::array::from_fn(|_| world.random_u64().to_le_bytes());
        SecretKey::new(std::array::from_fn(|at| words[at / 8][at % 8]))
    };
    if let Some(keyring) = store.and_then(NodeStore::keyring) {
        return keyring;
    }
    let pepper = store.and_then(NodeStore::pepper).unwrap_or_else(|| {
        let pepper = fresh();
        // If this fails, the store tries again with its next write.
        let _ = store.map(|store| store.keep_pepper(&pepper));
        pepper
    });
    Keyring::new([fresh(), pepper, fresh()])
}

fn random_seed(world: &dyn World) -> [u8; 16] {
    (u128::from(world.random_u64()) << 64 | u128::from(world.random_u64())).to_le_bytes()
}

/// 256 random bits in hexadecimal.
fn random_token(world: &dyn World) -> Secret {
    let words: [u64; 4] = std::array::from_fn(|_| world.random_u64());
    Secret::new(words.map(|word| format!("{word:016x}")).concat())
}

/// Standard error, because the access log cannot report its own errors.
fn report_access_log_error(error: &io::Error) {
    log::write_line(format_args!("access log: {error}; lines are dropped and counted until it can be written again"));
}
