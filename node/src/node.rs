//! Holds all components of a node, for the code that starts it, reconfigures it, or reports on it.
//! Requests and background tasks get only the components that they use.

use crate::{backup_report::BackupReport, documents::Documents, objects::Objects};
use actors::limiter::Limiter;
use cluster::{World, replica::Record, store::NodeStore};
use config::StartupSettings;
use data_plane::{
    cache::ResponseCache,
    live::{
        acme::Acme,
        current_snapshot::CurrentSnapshot,
        drain::{DrainStage, ShutdownMode},
        listeners::Listeners,
        reload_request::ReloadRequest,
        snapshot::{SharedState, Snapshot},
        status::NodeStatus,
        supervision::Supervision,
    },
    membership::{cluster_node::ClusterNode, limit_usage::LimitUsage, quotas::QuotaTask},
    outbound::Outbound,
    records::{
        ReplicatedRecords,
        audit::{self, AuditEvent},
        passwords::Logins,
    },
    request::environment::RequestEnvironment,
    telemetry::Telemetry,
    usage::Usage,
};
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::{mpsc, watch};

/// One shoal process, or one of several in a simulation.
pub(crate) struct Node {
    pub(crate) world: Arc<dyn World>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) outbound: Arc<Outbound>,
    /// The records that all nodes of the cluster hold, such as API keys.
    pub(crate) records: Arc<ReplicatedRecords>,
    pub(crate) logins: Arc<Logins>,
    /// The `state_dir` that was configured when the node started.
    pub(crate) state_dir: Option<std::path::PathBuf>,
    /// Whether the `state_dir` ends with the node, as that of a pod without a volume does.
    pub(crate) is_state_temporary: bool,
    /// What `shoal backup` has last reported, if anything.
    pub(crate) backup_report: Mutex<Option<BackupReport>>,
    pub(crate) limiter: Arc<Limiter>,
    pub(crate) cache: Arc<ResponseCache>,
    pub(crate) snapshot: Arc<CurrentSnapshot>,
    pub(crate) listeners: Arc<Listeners>,
    /// The certificates that the cluster obtains through ACME.
    pub(crate) acme: Arc<Acme>,
    pub(crate) status: Arc<NodeStatus>,
    pub(crate) supervision: Arc<Supervision>,
    /// The node's cluster side: links, gossip and shared data. `None` without a `[cluster]`.
    pub(crate) cluster_node: Option<Arc<ClusterNode>>,
    /// The configuration that the cluster holds.
    pub(crate) documents: Arc<Documents>,
    /// Follows the Kubernetes objects. `None` unless the node has started with
    /// `[kubernetes.gateway]` or `[kubernetes.ingress]`.
    pub(crate) objects: Option<Arc<Objects>>,
    pub(crate) quotas: Arc<QuotaTask>,
    pub(crate) limit_usage: Arc<LimitUsage>,
    pub(crate) usage: Arc<Usage>,
    pub(crate) requests: Arc<RequestEnvironment>,
    /// The node's persistent store. `None` if the node has neither a `state_dir` nor a `[cluster]`.
    pub(crate) node_store: Option<Arc<NodeStore>>,
    /// Settings that only change at the next start.
    pub(crate) startup_settings: StartupSettings,
    /// The channel for reload requests. Unset if the configuration does not come from files.
    pub(crate) reload_requests: OnceLock<mpsc::Sender<ReloadRequest>>,
    /// Set when an operator has ended the node on the admin API. The caller of
    /// [`start`](crate::start) then drains it.
    pub(crate) shutdown_requested: watch::Sender<Option<ShutdownMode>>,
}

impl Node {
    /// Returns what a new configuration snapshot can reuse: the `previous` snapshot, and the node's
    /// connection pools, limiter, metrics and API keys.
    pub(crate) fn shared_state<'a>(&'a self, previous: &'a Snapshot) -> SharedState<'a> {
        SharedState {
            previous: Some(previous),
            ..SharedState::new(
                &self.outbound,
                &self.limiter,
                &self.telemetry.metrics,
                &self.records.keys,
            )
        }
    }

    /// Moves the node and all its listeners to a stage of the drain.
    pub(crate) fn advance_drain(&self, stage: DrainStage) {
        self.status.drain.advance(stage);
        self.listeners.advance_drain(stage);
    }

    /// Sends changed records to the other members.
    pub(crate) fn replicate(&self, changed: &[Record]) {
        if let Some(cluster_node) = &self.cluster_node
            && !changed.is_empty()
        {
            cluster_node.send_records(changed);
        }
    }

    /// Adds an entry to the audit log of the cluster. Blocks.
    pub(crate) fn record_audit(&self, event: AuditEvent) {
        self.replicate(&audit::record_event(
            &self.records,
            &self.telemetry.access_log,
            event,
        ));
    }
}
