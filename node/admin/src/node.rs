//! Holds all components of a node, for the code that starts it, reconfigures it, or reports on it.
//! Requests and background tasks get only the components that they use.

use crate::backup_report::BackupReport;
use acme::Acme;
use actors::limiter::Limiter;
use cache::ResponseCache;
use cluster::{World, replica::Record, store::NodeStore};
use config_reader::StartupSettings;
use data_plane::request::environment::RequestEnvironment;
use documents::Documents;
use kubernetes::Objects;
use live::{
    current_snapshot::CurrentSnapshot,
    drain::{DrainStage, ShutdownMode},
    listeners::Listeners,
    reload_request::ReloadRequest,
    snapshot::{SharedState, Snapshot},
    status::NodeStatus,
    supervision::Supervision,
};
use membership::{cluster_node::ClusterNode, limit_usage::LimitUsage, quotas::QuotaTask};
use outbound::Outbound;
use records::{
    ReplicatedRecords,
    audit::{self, AuditEvent},
    passwords::Logins,
};
use std::sync::{Arc, Mutex, OnceLock};
use telemetry::Telemetry;
use tokio::sync::{mpsc, watch};
use usage::Usage;

/// One shoal process, or one of several in a simulation.
pub struct Node {
    pub world: Arc<dyn World>,
    pub telemetry: Arc<Telemetry>,
    pub outbound: Arc<Outbound>,
    /// The records that all nodes of the cluster hold, such as API keys.
    pub records: Arc<ReplicatedRecords>,
    pub logins: Arc<Logins>,
    /// The `state_dir` that was configured when the node started.
    pub state_dir: Option<std::path::PathBuf>,
    /// Whether the `state_dir` ends with the node, as that of a pod without a volume does.
    pub is_state_temporary: bool,
    /// What `shoal backup` has last reported, if anything.
    pub backup_report: Mutex<Option<BackupReport>>,
    pub limiter: Arc<Limiter>,
    pub cache: Arc<ResponseCache>,
    pub snapshot: Arc<CurrentSnapshot>,
    pub listeners: Arc<Listeners>,
    /// The certificates that the cluster obtains through ACME.
    pub acme: Arc<Acme>,
    pub status: Arc<NodeStatus>,
    pub supervision: Arc<Supervision>,
    /// The node's cluster side: links, gossip and shared data. `None` without a `[cluster]`.
    pub cluster_node: Option<Arc<ClusterNode>>,
    /// The configuration that the cluster holds.
    pub documents: Arc<Documents>,
    /// Follows the Kubernetes objects. `None` unless the node has started with
    /// `[kubernetes.gateway]` or `[kubernetes.ingress]`.
    pub objects: Option<Arc<Objects>>,
    pub quotas: Arc<QuotaTask>,
    pub limit_usage: Arc<LimitUsage>,
    pub usage: Arc<Usage>,
    pub requests: Arc<RequestEnvironment>,
    /// The node's persistent store. `None` if the node has neither a `state_dir` nor a `[cluster]`.
    pub node_store: Option<Arc<NodeStore>>,
    /// Settings that only change at the next start.
    pub startup_settings: StartupSettings,
    /// The channel for reload requests. Unset if the configuration does not come from files.
    pub reload_requests: OnceLock<mpsc::Sender<ReloadRequest>>,
    /// Set when an operator has ended the node on the admin API. The caller of
    /// [`start`](lifecycle::startup::start) then drains it.
    pub shutdown_requested: watch::Sender<Option<ShutdownMode>>,
}

impl Node {
    /// Returns what a new configuration snapshot can reuse: the `previous` snapshot, and the node's
    /// connection pools, limiter, metrics and API keys.
    pub fn shared_state<'a>(&'a self, previous: &'a Snapshot) -> SharedState<'a> {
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
    pub fn advance_drain(&self, stage: DrainStage) {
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
    pub fn record_audit(&self, event: AuditEvent) {
        self.replicate(&audit::record_event(
            &self.records,
            &self.telemetry.access_log,
            event,
        ));
    }
}
