//! Starts a node. All validation happens before any address is bound, and all addresses are bound
//! before any connection is accepted.
//!
//! `rollout.rs` activates the configuration, as it does in a reload. This module sets up what is
//! needed only at startup: the node's persistent store, its cluster membership, its replicated
//! records, and the admin listener.

use crate::{
    assembly::{OpenedParts, assemble},
    catch_up,
    rollout::{self, HeldAddresses, Preparation},
    running_node::RunningNode,
    saved_configuration,
    switch::ConfigurationSwitch,
    tasks::NodeTasks,
};
use actors::{
    credentials::api_keys::ApiKeyRegistry,
    limiter::{self, Limiter},
};
use admin::{AdminState, Console, DemoControl, node::Node, server};
use cache::ResponseCache;
use cluster::{
    WorkQueue, World,
    documents::Library,
    keyring::{Keyring, SecretKey},
    log::{LogArea, LogLevel},
    offload, offload_in_order,
    store::{DocumentStore, NodeStore, StoreError},
};
use config::{GatewayConfig, Secret};
use documents::Composer;
use live::{
    snapshot::{SharedState, Snapshot},
    start_error::StartError,
};
use membership::cluster_node::{
    ClusterNode, ClusterStartError, JoinOptions, KubernetesSecret, needs_records,
};
use outbound::{
    Outbound,
    http_client::ProxySettings,
    key_vault::KeyVault,
    kubernetes::PodWatches,
    redis::{RedisPurpose, RedisStore},
    upstream::Upstreams,
};
use real_world::workers::WorkerSet;
use records::{ReplicatedRecords, clients::format_date};
use std::{collections::HashMap, sync::Arc, time::Duration};
use telemetry::{
    Telemetry,
    events::{Event, EventKind, EventLog},
    metrics::Metrics,
};
use tls::SystemRoots;

/// The most rate limit keys that have their own token bucket at the same time. That many take about
/// 90 MB.
const LIMIT_KEYS: usize = 1_000_000;

/// What a node is told besides its configuration: options of the command line, and the proxy from
/// the environment.
#[derive(Clone, Debug, Default)]
pub struct StartOptions {
    /// Whether peers connect without authentication. Only for loopback and simulations.
    pub insecure_dev: bool,
    /// Join token; takes precedence over the one in the configuration.
    pub token: Option<Secret>,
    /// The HTTP proxy for requests to issuers and token endpoints.
    pub proxy: ProxySettings,
    /// The environment variables that the cluster's configuration documents may refer to, as far as
    /// the node's local file allows it.
    pub environment: Arc<HashMap<String, String>>,
    /// The client that reads Key Vault secrets for the `World`, and has to keep them current.
    pub key_vault: Option<Arc<KeyVault>>,
    /// The handler for the web console's buttons that control `shoal demo`. `None` outside the
    /// demo.
    pub demo: Option<Arc<dyn DemoControl>>,
    /// The threads for callers' connections.
    pub workers: WorkerSet,
    /// Extra time that other members have to answer. Tests on a busy machine set it.
    pub extra_answer_time: Duration,
}

/// Starts a node. When this returns, every address is bound and answers.
pub async fn start(
    world: Arc<dyn World>,
    gateway: GatewayConfig,
) -> Result<RunningNode, StartError> {
    start_with_options(world, gateway, StartOptions::default()).await
}

/// Starts a node like [`start`], with options that are not part of a configuration.
pub async fn start_with_options(
    world: Arc<dyn World>,
    gateway: GatewayConfig,
    options: StartOptions,
) -> Result<RunningNode, StartError> {
    world.log().configure(gateway.telemetry.log);
    let gateway = Arc::new(gateway);
    let metrics = Arc::new(Metrics::new(gateway.telemetry.max_series));
    let limiter = Arc::new(Limiter::new(limiter::LimiterOptions {
        capacity: LIMIT_KEYS,
        seed: random_seed(&*world),
        epoch: world.now(),
    }));

    let events = Arc::new(EventLog::new(world.log().clone()));
    let outbound = Arc::new(Outbound {
        world: world.clone(),
        upstreams: Upstreams::new(events.clone()),
        pods: PodWatches::new(world.clone()),
        redis_store: RedisStore::new(RedisPurpose::Limits),
        redis_responses: RedisStore::new(RedisPurpose::Responses),
        redis_queues: RedisStore::new(RedisPurpose::Queues),
        key_vault: options.key_vault,
        system_roots: SystemRoots::default(),
        proxy: options.proxy,
    });

    let keys = Arc::new(ApiKeyRegistry::default());
    outbound.pods.begin(&gateway).await;
    let shared = SharedState::new(&outbound, &limiter, &metrics, &keys);
    let prepare = |gateway: &Arc<GatewayConfig>| {
        Preparation::new(gateway, &shared, &[], None)
            .into_rollout()?
            .require_admin_tls()
    };

    let mut rollout = prepare(&gateway)?;
    rollout.bind(&*world, &HeldAddresses::default()).await?;
    let admin_token = gateway
        .admin
        .token
        .clone()
        .unwrap_or_else(|| random_token(&*world));

    let admin_socket = match gateway.admin.bind {
        Some(address) => Some(rollout::bind(&*world, "[admin]".to_string(), address).await?),
        None => None,
    };

    let node_store = open_node_store(&world, &gateway).await?;
    let library = Library::open(
        DocumentStore::new(world.disk(), gateway.node.state_dir.as_deref()),
        world.now(),
    );
    let composer = Arc::new(Composer::new(
        library,
        saved_configuration::own_source(world.disk(), options.environment.clone()),
    ));

    // Only now, because the addresses and the folder are known to be this node's: a start that
    // fails at those is no crash.
    let (with_documents, serving) = composer.first(&gateway, &*world, prepare);
    if let Some(with_documents) = with_documents {
        rollout.snapshot = with_documents.snapshot;
        let gateway = rollout.snapshot.gateway.clone();
        if gateway.kubernetes.is_some() {
            // Once more, so that the first requests find the pods.
            outbound.pods.begin(&gateway).await;
            rollout.snapshot = prepare(&gateway).map_or(rollout.snapshot, |again| again.snapshot);
        }
    }

    let gateway = rollout.snapshot.gateway.clone();
    let join = JoinOptions {
        insecure_dev: options.insecure_dev,
        token: options.token,
        is_state_temporary: crate::assembly::is_state_temporary(&options.environment),
        region_secret: KubernetesSecret::for_pod(&options.environment),
        extra_answer_time: options.extra_answer_time,
    };
    outbound.configure_redis(&gateway);

    let cache = Arc::new(ResponseCache::new(
        &world,
        &gateway.cache,
        &metrics,
        gateway.cluster.is_some(),
    ));

    if !join.insecure_dev
        && let Some(store) = &node_store
    {
        refuse_own_clients(&world, &gateway, store).await?;
    }

    let cluster_node = ClusterNode::open(
        &world,
        &gateway,
        &join,
        node_store.as_ref(),
        &limiter,
        &keys,
        &cache,
    )
    .await;

    let cluster_node = cluster_node.map_err(|error| StartError::Cluster(Box::new(error)))?;
    let records = Arc::new(
        open_records(
            &world,
            &gateway,
            node_store.clone(),
            cluster_node.is_none(),
            keys,
        )
        .await,
    );

    require_readable(records.last_error(), &gateway)?;
    if let Some(cluster_node) = &cluster_node {
        cluster_node.begin_catching_up(&records, &gateway).await;
    }

    let telemetry = Arc::new(Telemetry::new(
        metrics,
        events,
        gateway
            .node
            .workers
            .unwrap_or(cluster::per_worker::WORKER_SLOTS),
        &*world,
    ));

    let node = assemble(
        OpenedParts {
            telemetry,
            outbound,
            records,
            limiter,
            cache,
            cluster_node,
            node_store,
            composer,
            serving,
            workers: options.workers,
            environment: options.environment,
        },
        rollout.snapshot.clone(),
    );

    let console = Console::new(
        world.clone(),
        &gateway.node.name,
        &gateway.node.region,
        gateway.admin.tls.is_some(),
        options.demo,
    );
    let admin_state = Arc::new(AdminState::new(node.clone(), console));
    restore_quotas(&node, &rollout.snapshot).await;
    if let Some(directory) = &node.state_dir {
        node.requests.bans.restore(&*world, directory).await;
    }

    record_run(&node, &gateway.node.name).await;
    if node.objects.is_some() {
        rollout.release_sockets();
    }
    rollout.commit(&node).await;
    crate::saved_revocations::save(&node).await;

    let admin = admin_socket.as_ref().map(|socket| socket.address());
    let admin_tls_settings = gateway.admin.tls.clone();
    let switch = Arc::new(ConfigurationSwitch {
        node: node.clone(),
        admin,
        admin_tls_settings,
        turn: Default::default(),
    });
    let mut tasks = NodeTasks::new(&node, &switch);
    node.documents
        .start(Arc::<ConfigurationSwitch>::downgrade(&switch))
        .await;

    if let Some(objects) = &node.objects {
        for watch in objects.watches() {
            tasks.add(watch);
        }

        if let Err(error) = crate::objects::serve_first(objects, &switch).await {
            tasks.stop().await;
            return Err(error);
        }

        node.cluster_node.as_ref().inspect(|cluster| {
            cluster.reconsider_catching_up(&node.records, &node.snapshot.load().gateway)
        });
    }

    // Operators find the queues as soon as the node answers them.
    for queue in gateway.queues.iter() {
        node.requests.queues.get_or_add(&queue.config.name);
    }

    node.requests.queues.add_stored().await;
    if let Some(socket) = admin_socket {
        tasks.add(server::accept(
            admin_state.clone(),
            admin_token.clone(),
            socket,
        ));
    }

    saved_configuration::save(&*world, node.node_store.as_ref(), &gateway).await;
    let root_watchdog = tasks.start_actors(&admin_state);
    tasks.add(catch_up::begin(&node));
    node.status.set_started();

    let text = format!(
        "{} started: shoal {}, revision {}",
        gateway.node.name,
        env!("CARGO_PKG_VERSION"),
        gateway.revision
    );
    node.telemetry.events.add(Event::new(
        EventKind::Node,
        "started",
        &*gateway.node.name,
        text,
        world.wall_time(),
    ));

    Ok(RunningNode {
        node,
        admin_state,
        switch,
        admin_token,
        tasks,
        root_watchdog,
    })
}

/// Opens the store of what the node remembers across restarts. `None` for a node that has neither a
/// `state_dir` nor a cluster.
async fn open_node_store(
    world: &Arc<dyn World>,
    gateway: &GatewayConfig,
) -> Result<Option<Arc<NodeStore>>, StartError> {
    if gateway.node.state_dir.is_none() && gateway.cluster.is_none() {
        return Ok(None);
    }

    let disk = world.disk();
    let directory = gateway.node.state_dir.clone();
    let opened = offload(&**world, move || {
        NodeStore::open(disk, directory.as_deref())
    })
    .await;
    let store = opened.map_err(StartError::Memory)?;
    require_readable(store.last_error(), gateway)?;

    Ok(Some(Arc::new(store)))
}

/// Refuses to start a node whose state is of a later release, or that needs its state and may not
/// read it: it would take itself for new, and refuse valid keys.
fn require_readable(
    failure: Option<StoreError>,
    gateway: &GatewayConfig,
) -> Result<(), StartError> {
    match failure {
        Some(error @ StoreError::NewerFormat { .. }) => Err(StartError::Memory(error)),
        Some(error @ StoreError::NotReadable { .. })
            if gateway.cluster.is_some() || needs_records(gateway) =>
        {
            Err(StartError::Memory(error))
        }
        _ => Ok(()),
    }
}

/// Refuses the first start in a cluster of a standalone node that has clients. The cluster has
/// another pepper and could not verify their keys, and its own clients of the same names would be
/// changed or revoked.
async fn refuse_own_clients(
    world: &Arc<dyn World>,
    gateway: &GatewayConfig,
    store: &NodeStore,
) -> Result<(), StartError> {
    let is_first_start = match &gateway.cluster {
        None => false,
        // With certificate files, the keyring is not stored.
        Some(cluster) if cluster.tls.is_some() => !store.has_run_in_cluster(),
        Some(_) => store.keyring().is_none(),
    };
    if !is_first_start || store.own_keyring().is_none() {
        return Ok(());
    }

    let records = open_records(world, gateway, None, false, Arc::default()).await;
    if records.keys.has_client_records() || !records.keys.is_empty() {
        return Err(StartError::Cluster(Box::new(ClusterStartError::OwnClients)));
    }
    Ok(())
}

/// Opens the node's replicated records. Without a cluster (`is_alone`), they are decrypted with
/// the node's own peppers.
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

/// Restores the quota counts that the node has saved. No request may be counted before this.
async fn restore_quotas(node: &Node, first: &Snapshot) {
    // Only quotas of active limits can be restored. The rollout activates them again, which changes
    // nothing.
    first.activate_limits(&node.limiter, &*node.world);

    if node.cluster_node.is_none() {
        let fresh = random_seed(&*node.world);
        let seed = match node.node_store.clone() {
            Some(store) => offload(&*node.world, move || store.quota_hash_seed(|| fresh)).await,
            None => fresh,
        };

        node.limiter.set_quota_seed(seed);
        node.cache
            .secret
            .rcu(|secret| secret.with_lasting_key(&seed));
    }

    node.quotas.resume();
}

/// Records on disk that the node is running, and logs an event if its previous run did not end
/// cleanly. It is called once the start can no longer fail.
async fn record_run(node: &Node, name: &str) {
    let Some(store) = node.node_store.clone() else {
        return;
    };

    let wall = node.world.wall_time();
    if let Some(began) = offload(&*node.world, move || store.begin_run(wall)).await {
        let causes = "the node was killed, crashed, lost power or could not write to disk";
        let text = format!(
            "previous run of {name} (started {}) did not shut down cleanly: {causes}",
            format_date(began)
        );
        node.telemetry.events.log(
            LogLevel::Warn,
            LogArea::Node,
            Event::new(EventKind::Node, "ended_uncleanly", name, text, wall),
        );
    }
}

/// Returns the keyring of a standalone node: the one stored when it was in a cluster, or else its
/// own. A cluster that is created from this node inherits its peppers.
fn own_keyring(store: Option<&NodeStore>, world: &dyn World) -> Keyring {
    let fresh = || {
        let words: [[u8; 8]; 4] = std::array::from_fn(|_| world.random_u64().to_le_bytes());
        SecretKey::new(std::array::from_fn(|at| words[at / 8][at % 8]))
    };

    store
        .and_then(NodeStore::standalone_keyring)
        .unwrap_or_else(|| {
            let keyring = Keyring::new([fresh(), fresh(), fresh()]);

            // If this fails, the store tries again with its next write.
            let _ = store.map(|store| store.keep_standalone_keyring(&keyring));
            keyring
        })
}

fn random_seed(world: &dyn World) -> [u8; 16] {
    (u128::from(world.random_u64()) << 64 | u128::from(world.random_u64())).to_le_bytes()
}

/// Generates an admin token: 256 random bits in hexadecimal.
fn random_token(world: &dyn World) -> Secret {
    let words: [u64; 4] = std::array::from_fn(|_| world.random_u64());
    Secret::new(words.map(|word| format!("{word:016x}")).concat())
}
