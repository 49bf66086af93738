//! Manages the configuration documents (named configuration files) stored in the cluster: tracks
//! their changes, serves them, and tests and applies operators' changes.
//!
//! `cluster::documents` decides what is served. Every node tracks the changes and accepts new ones,
//! even if it serves its local files, so that a cluster can get its documents before the first node
//! switches to them.
//!
//! It checks documents with `config_reader`, calls other members through `membership`, and has
//! `lifecycle` switch to the result.

mod apply;
mod change;
mod change_report;
mod composer;
mod draft;
mod follower;
mod jobs;
mod left_behind;
mod member_side;
mod members;
mod problems;
mod queue_owners;
mod reports;
mod route_tests;
mod serving;
pub mod spec;
mod transfer;
mod trial;
mod trial_endpoints;
mod trial_watch;
mod unified_diff;
mod upgrade;
mod verdict;

pub use change::{ChangeError, ChangeRequest, DocumentEdit, Expectation};
pub use change_report::compare_documents;
pub use composer::{Composer, OwnSource, Unusable};
pub use follower::Follower;
pub use reports::{draft_problems, hold_sentence};
pub use serving::{Serving, held_sentence};

use api::impact_report::ImpactReport;
use cluster::{
    BoxFuture, World,
    documents::Library,
    lock,
    log::{LogArea, LogLevel},
    offload,
};
use config::{ConfigDiff, ConfigOrigin, DocumentContent, GatewayConfig, RouteTest, TestResult};
use live::{
    connection_counts::ConnectionCounts, current_snapshot::CurrentSnapshot,
    start_error::StartError, status::NodeStatus, supervision::Supervision,
};
use membership::cluster_node::ClusterNode;
use outbound::Outbound;
use queues::Queues;
use records::ReplicatedRecords;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, Weak},
};
use telemetry::{
    Telemetry,
    events::{Event, EventKind},
};

/// The node's operations on a whole configuration: serving it, preparing it, and predicting its
/// effect. `Err` says why it cannot be served.
pub trait ConfigurationHost: Send + Sync {
    fn serve(
        &self,
        gateway: Arc<GatewayConfig>,
        is_trial: bool,
    ) -> BoxFuture<'_, Result<ConfigDiff, StartError>>;

    /// Runs all steps that can fail in serving this configuration, and changes nothing.
    fn prepare(&self, gateway: Arc<GatewayConfig>) -> BoxFuture<'_, Result<(), StartError>>;

    /// Runs tests on a configuration, apart from all that the node serves. Blocks.
    fn run_tests(
        &self,
        gateway: &GatewayConfig,
        tests: &[RouteTest],
    ) -> Result<Vec<TestResult>, StartError>;

    /// Reports what this configuration would do with the recent requests of this node.
    fn impact(&self, gateway: Arc<GatewayConfig>) -> BoxFuture<'_, Result<ImpactReport, String>>;
}

/// The parts of the node that [`Documents`] uses.
pub struct DocumentEnvironment {
    pub records: Arc<ReplicatedRecords>,
    pub cluster_node: Option<Arc<ClusterNode>>,
    pub snapshot: Arc<CurrentSnapshot>,
    pub status: Arc<NodeStatus>,
    /// The node's supervision tree of background tasks. Weak, because the tree holds the
    /// [`Follower`].
    pub supervision: Weak<Supervision>,
    pub connections: Arc<ConnectionCounts>,
    pub outbound: Arc<Outbound>,
    pub queues: Arc<Queues>,
    pub telemetry: Arc<Telemetry>,
}

pub struct Documents {
    world: Arc<dyn World>,
    /// The name of this node.
    name: Arc<str>,
    node: DocumentEnvironment,
    /// This node's store of the documents' revisions and contents.
    library: Arc<Library>,
    composer: Arc<Composer>,
    serving: Serving,
    /// Whether the node was started with `[[admin.operators]]`.
    has_operator_rules: bool,
    jobs: jobs::Jobs,
    partial_blobs: Mutex<transfer::PartialBlobs>,
    /// The configuration documents that operators are changing through this node, each with its new
    /// content, or `None` if it is being removed.
    changing: Mutex<BTreeMap<Arc<str>, Option<Arc<DocumentContent>>>>,
    /// Signals that documents have left `changing`.
    change_ended: tokio::sync::Notify,
    /// A lock held while a change is stored: changes through this node are tried concurrently, but
    /// stored one after the other.
    commit_turn: tokio::sync::Mutex<()>,
    /// Whether the node leaves callers to members of earlier releases. Locked while they are asked.
    yield_turn: tokio::sync::Mutex<bool>,
    /// Prepares and serves configurations. Weak, because it holds the node. Unset until the node
    /// has started.
    host: OnceLock<Weak<dyn ConfigurationHost>>,
}

impl Documents {
    pub fn new(node: DocumentEnvironment, composer: Arc<Composer>, serving: Serving) -> Arc<Self> {
        let documents = Arc::new(Self {
            world: node.outbound.world.clone(),
            name: node.records.origin.clone(),
            has_operator_rules: !node.snapshot.load().gateway.admin.operators.is_empty(),
            node,
            library: composer.library.clone(),
            composer,
            serving,
            jobs: jobs::Jobs::default(),
            partial_blobs: Mutex::default(),
            changing: Mutex::default(),
            change_ended: tokio::sync::Notify::new(),
            commit_turn: tokio::sync::Mutex::default(),
            yield_turn: tokio::sync::Mutex::default(),
            host: OnceLock::new(),
        });

        let protection = documents.serving.state().first_protection.take();
        documents.node.snapshot.load().closed.set_newer(protection);
        documents.publish_readiness();
        documents
    }

    pub fn library(&self) -> &Library {
        &self.library
    }

    fn host(&self) -> Result<Arc<dyn ConfigurationHost>, String> {
        self.host
            .get()
            .and_then(Weak::upgrade)
            .ok_or_else(|| "the node is starting up or shutting down".into())
    }

    /// Returns the served configuration, without the parts that come from Kubernetes objects.
    fn gateway(&self) -> Arc<GatewayConfig> {
        self.node.snapshot.load().gateway.without_objects().clone()
    }

    /// Whether the node serves the cluster's configuration documents, and not its local files.
    pub fn is_source(&self) -> bool {
        self.node.snapshot.load().gateway.config.source == ConfigOrigin::Cluster
    }

    /// Runs work that takes too long for a thread that serves requests.
    async fn offload<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let documents = self.clone();
        offload(&*self.world, move || work(&documents)).await
    }

    fn log(&self, level: LogLevel, what: &'static str, about: impl Into<String>, text: String) {
        let event = Event::new(EventKind::Config, what, about, text, self.world.wall_time());
        self.node
            .telemetry
            .events
            .log(level, LogArea::Config, event);
    }
}
