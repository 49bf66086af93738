//! The node's lifecycle status: whether it has started, is ready, or is draining.

use crate::drain::DrainState;
use actors::limiter::Limiter;
use api::members::ReadinessObstacle;
use records::ReplicatedRecords;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

pub struct NodeStatus {
    is_started: AtomicBool,
    /// Whether the node takes its configuration from the cluster's documents, and has none yet that
    /// it can serve.
    awaits_configuration: AtomicBool,
    /// Whether the node may still lack changes to the cluster's configuration documents that were
    /// made before its start.
    is_behind: AtomicBool,
    /// Whether the node leaves callers to members of an earlier release, which serve a document
    /// that it cannot.
    yields: AtomicBool,
    /// Whether the node is to serve Kubernetes objects, and does not know them all yet.
    awaits_objects: AtomicBool,
    pub drain: DrainState,
    records: Arc<ReplicatedRecords>,
    limiter: Arc<Limiter>,
}

impl NodeStatus {
    pub fn new(records: Arc<ReplicatedRecords>, limiter: Arc<Limiter>) -> Self {
        Self {
            is_started: AtomicBool::new(false),
            awaits_configuration: AtomicBool::new(false),
            is_behind: AtomicBool::new(false),
            yields: AtomicBool::new(false),
            awaits_objects: AtomicBool::new(false),
            drain: DrainState::default(),
            records,
            limiter,
        }
    }

    pub fn set_started(&self) {
        self.is_started.store(true, SeqCst);
    }

    pub fn awaits_configuration(&self) -> bool {
        self.awaits_configuration.load(SeqCst)
    }

    pub fn set_awaits_configuration(&self, awaits: bool) {
        self.awaits_configuration.store(awaits, SeqCst);
    }

    pub fn set_yields(&self, yields: bool) {
        self.yields.store(yields, SeqCst);
    }

    pub fn set_awaits_objects(&self, awaits: bool) {
        self.awaits_objects.store(awaits, SeqCst);
    }

    pub fn awaits_objects(&self) -> bool {
        self.awaits_objects.load(SeqCst)
    }

    pub fn set_behind(&self, is_behind: bool) {
        self.is_behind.store(is_behind, SeqCst);
    }

    pub fn set_refused(&self, is_refused: bool) {
        self.records.keys.is_refused.store(is_refused, SeqCst);
    }

    pub fn is_refused(&self) -> bool {
        self.records.keys.is_refused.load(SeqCst)
    }

    pub fn is_behind(&self) -> bool {
        self.is_behind.load(SeqCst)
    }

    pub fn is_started(&self) -> bool {
        self.is_started.load(SeqCst)
    }

    /// Whether load balancers should send new connections to this node.
    pub fn is_ready(&self) -> bool {
        self.obstacles().next().is_none()
    }

    /// Returns the reasons why the node is not ready.
    pub fn obstacles(&self) -> impl Iterator<Item = ReadinessObstacle> {
        let awaits_configuration = self.awaits_configuration();
        let is_behind = self.is_behind() && !awaits_configuration;
        let is_catching_up = self.records.catching_up().is_some();
        let all = [
            (!self.is_started(), ReadinessObstacle::Starting),
            (self.drain.is_announced(), ReadinessObstacle::Draining),
            (self.is_refused(), ReadinessObstacle::Rejected),
            (is_catching_up || is_behind, ReadinessObstacle::CatchingUp),
            (
                is_catching_up && self.records.is_incomplete(),
                ReadinessObstacle::AwaitsRecords,
            ),
            (awaits_configuration, ReadinessObstacle::AwaitsConfiguration),
            (self.yields.load(SeqCst), ReadinessObstacle::ServesLess),
            (self.awaits_objects(), ReadinessObstacle::AwaitsObjects),
            (
                self.limiter.is_awaiting_peer_quotas(),
                ReadinessObstacle::AwaitsQuotas,
            ),
        ];

        all.into_iter()
            .filter_map(|(holds, obstacle)| holds.then_some(obstacle))
    }
}
