//! Builds a node from its components, and passes each component its dependencies.

use crate::saved_configuration::node_source;
use acme::Acme;
use actors::limiter::Limiter;
use admin::{analysis::node_metrics::update_metrics, node::Node};
use cache::ResponseCache;
use cluster::store::NodeStore;
use config_reader::StartupSettings;
use data_plane::request::{
    ListenerPaths,
    environment::{RequestEnvironment, page_resources::TokenService},
};
use documents::{Composer, DocumentEnvironment, Documents, Serving};
use kubernetes::{NodeObjectHost, ObjectEnvironment, Objects};
use live::{
    bans::Bans, current_snapshot::CurrentSnapshot, listeners::Listeners, snapshot::Snapshot,
    status::NodeStatus, supervision::Supervision,
};
use membership::{cluster_node::ClusterNode, limit_usage::LimitUsage, quotas::QuotaTask};
use outbound::Outbound;
use queues::Queues;
use real_world::workers::WorkerSet;
use records::{ReplicatedRecords, passwords::Logins};
use std::{
    collections::HashMap,
    sync::{Arc, OnceLock, Weak},
};
use telemetry::Telemetry;
use tls::TicketKeys;
use tokio::sync::watch;
use usage::{Usage, UsageEnvironment, UsageSettings};

/// The components of a node that its start creates before assembling it, because opening them can
/// fail or wait.
pub(super) struct OpenedParts {
    pub(super) telemetry: Arc<Telemetry>,
    pub(super) outbound: Arc<Outbound>,
    pub(super) records: Arc<ReplicatedRecords>,
    pub(super) limiter: Arc<Limiter>,
    pub(super) cache: Arc<ResponseCache>,
    pub(super) cluster_node: Option<Arc<ClusterNode>>,
    pub(super) node_store: Option<Arc<NodeStore>>,
    pub(super) composer: Arc<Composer>,
    pub(super) serving: Serving,
    pub(super) workers: WorkerSet,
    /// The environment variables of the process.
    pub(super) environment: Arc<HashMap<String, String>>,
}

/// Builds a node from the components that its start has opened and its first configuration
/// snapshot, without starting anything.
pub(super) fn assemble(opened: OpenedParts, first: Arc<Snapshot>) -> Arc<Node> {
    let OpenedParts {
        telemetry,
        outbound,
        records,
        limiter,
        cache,
        cluster_node,
        node_store,
        composer,
        serving,
        workers,
        environment: variables,
    } = opened;

    let world = outbound.world.clone();
    let startup_settings = StartupSettings::new(&first.gateway);
    let state_dir = first.gateway.node.state_dir.clone();
    let is_state_temporary = is_state_temporary(&variables);
    let queues = Arc::new(Queues::new(
        world.clone(),
        telemetry.clone(),
        state_dir.as_deref(),
    ));

    let snapshot = Arc::new(CurrentSnapshot::new(first));
    let listeners = Arc::<Listeners>::default();
    let logins = Arc::<Logins>::default();
    let status = Arc::new(NodeStatus::new(records.clone(), limiter.clone()));
    let supervision = Supervision::new(
        snapshot.clone(),
        outbound.clone(),
        &limiter,
        cluster_node.clone().map(|member| member as _),
    );

    let environment = DocumentEnvironment {
        records: records.clone(),
        cluster_node: cluster_node.clone(),
        snapshot: snapshot.clone(),
        status: status.clone(),
        supervision: Arc::downgrade(&supervision),
        connections: listeners.connections.clone(),
        outbound: outbound.clone(),
        queues: queues.clone(),
        telemetry: telemetry.clone(),
    };

    let acme = Arc::new(Acme {
        snapshot: snapshot.clone(),
        outbound: outbound.clone(),
        records: records.clone(),
        status: status.clone(),
        events: telemetry.events.clone(),
        member: cluster_node.clone().map(|member| member as _),
        issued: Arc::default(),
        state: Default::default(),
    });

    let documents = Documents::new(environment, composer, serving);
    let environment = ObjectEnvironment {
        outbound: outbound.clone(),
        host: NodeObjectHost::new(world.clone(), node_source(world.disk(), variables), true),
        status: status.clone(),
        telemetry: telemetry.clone(),
        cluster_node: cluster_node.clone(),
    };
    let objects = Objects::new(&snapshot.load().gateway, environment);

    let quotas = Arc::new(QuotaTask {
        world: world.clone(),
        limiter: limiter.clone(),
        store: node_store.clone(),
        cluster_node: cluster_node.clone(),
    });

    let limit_usage = Arc::new(LimitUsage {
        limiter: limiter.clone(),
        supervision: supervision.clone(),
        cluster_node: cluster_node.clone(),
    });

    let usage = usage(&snapshot, &telemetry, &records, &outbound, &cluster_node);
    let token_service = TokenService {
        world: world.clone(),
        records: records.clone(),
        logins: logins.clone(),
        metrics: telemetry.metrics.clone(),
        cluster_node: cluster_node.clone(),
        used_assertions: Default::default(),
    };

    Arc::new_cyclic(|node: &Weak<Node>| {
        let node = node.clone();
        let refresh_metrics = move || {
            if let Some(node) = node.upgrade() {
                update_metrics(&node);
            }
        };

        let requests = RequestEnvironment {
            world: world.clone(),
            workers,
            snapshot: snapshot.clone(),
            status: status.clone(),
            telemetry: telemetry.clone(),
            connections: listeners.connections.clone(),
            tickets: Arc::new(TicketKeys::new(world.clone())),
            pressure: Arc::default(),
            copies: Default::default(),
            bans: Arc::new(Bans::new(world.random_u64(), world.now())),
            windows: outbound.upstreams.windows.clone(),
            compression_memory: Default::default(),
            bodies: Default::default(),
            keys: records.keys.clone(),
            login_throttle: logins.throttle.clone(),
            limiter: limiter.clone(),
            redis_store: outbound.redis_store.clone(),
            cache: cache.clone(),
            queues,
            redis_queues: outbound.redis_queues.clone(),
            redis_responses: outbound.redis_responses.clone(),
            cluster_node: cluster_node.clone(),
            pages: ListenerPaths::new(
                token_service,
                outbound.clone(),
                limit_usage.clone(),
                usage.clone(),
                refresh_metrics,
            ),
        };

        Node {
            world,
            telemetry,
            outbound,
            records,
            logins,
            state_dir,
            is_state_temporary,
            backup_report: Default::default(),
            limiter,
            cache,
            snapshot,
            listeners,
            acme,
            status,
            supervision,
            cluster_node,
            documents,
            objects,
            quotas,
            limit_usage,
            usage,
            requests: Arc::new(requests),
            node_store,
            startup_settings,
            reload_requests: OnceLock::new(),
            shutdown_requested: watch::Sender::new(None),
        }
    })
}

pub(super) fn is_state_temporary(variables: &HashMap<String, String>) -> bool {
    variables
        .get("SHOAL_STATE_IS_TEMPORARY")
        .is_some_and(|value| value == "true")
}

fn usage(
    snapshot: &Arc<CurrentSnapshot>,
    telemetry: &Arc<Telemetry>,
    records: &ReplicatedRecords,
    outbound: &Outbound,
    cluster_node: &Option<Arc<ClusterNode>>,
) -> Arc<Usage> {
    let node = snapshot.load().gateway.node.clone();
    let snapshot = snapshot.clone();
    let environment = UsageEnvironment {
        world: outbound.world.clone(),
        telemetry: telemetry.clone(),
        keys: records.keys.clone(),
        peers: cluster_node.clone().map(|member| member as _),
        node: node.name,
        settings: Box::new(move || {
            let telemetry = &snapshot.load().gateway.telemetry;
            UsageSettings {
                size_max: telemetry.usage_size.0,
                is_on: telemetry.usage,
            }
        }),
    };

    Usage::new(environment, node.state_dir.as_deref())
}
