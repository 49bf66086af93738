//! Metrics, logs and traces of a node.
//!
//! All of them belong to one node. There is no global recorder, so that one process can run many
//! nodes. Requests use metric handles that were created with their configuration revision, and only
//! update atomic values. Formatting, writing and locking happen elsewhere. Data that cannot be
//! stored in time is dropped and counted, and delays no request.
//!
//! It reads nothing from the node: other crates write to it. A line that may appear only so often
//! goes through a `LogThrottle`. `outcomes` judges requests whatever the cause, also in the sum
//! over all nodes.

pub mod access_log;
pub mod answer_counts;
pub mod changes;
pub(crate) mod descriptor_shortage;
pub mod events;
pub mod hints;
pub mod histogram;
pub mod log;
pub mod log_throttle;
pub mod metrics;
mod node_stats;
pub mod otlp;
pub mod outcomes;
pub mod problems;
pub mod recent_requests;
pub mod refused_callers;
pub mod request_id;
pub mod request_sample;
pub mod rule_notes;
mod sums;
pub mod traces;
pub mod unreadable_requests;
pub mod usage_counts;
pub mod version_calls;

use self::{
    access_log::AccessLog,
    events::EventLog,
    metrics::Metrics,
    node_stats::NodeStats,
    otlp::{ExportQueue, Signal},
    recent_requests::RecentRequests,
    request_sample::RequestSample,
    usage_counts::UsageCounts,
    version_calls::VersionCalls,
};
use cluster::World;
use std::sync::Arc;

/// The metrics, logs, traces and usage counts of a node.
pub struct Telemetry {
    pub metrics: Arc<Metrics>,
    pub stats: NodeStats,
    pub access_log: AccessLog,
    pub recent_requests: RecentRequests,
    pub request_sample: RequestSample,
    pub spans: Arc<ExportQueue>,
    pub events: Arc<EventLog>,
    pub problems: Arc<problems::ProblemList>,
    pub outcomes: outcomes::Subjects,
    pub changes: changes::ChangeLog,
    pub usage: UsageCounts,
    pub version_calls: VersionCalls,
}

impl Telemetry {
    /// Creates a node's telemetry. `workers` is the number of threads that write lines of the
    /// access log.
    pub fn new(
        metrics: Arc<Metrics>,
        events: Arc<EventLog>,
        workers: usize,
        world: &dyn World,
    ) -> Self {
        let stats = NodeStats::new(&metrics, world);
        let log_records = ExportQueue::new(Signal::Logs, stats.node.logs_dropped.clone());
        Self {
            access_log: AccessLog::new(workers, stats.node.access_log_dropped.clone(), log_records),
            recent_requests: RecentRequests::default(),
            request_sample: RequestSample::default(),
            spans: ExportQueue::new(Signal::Traces, stats.node.traces_dropped.clone()),
            problems: Arc::default(),
            outcomes: outcomes::Subjects::default(),
            changes: changes::ChangeLog::default(),
            usage: UsageCounts::default(),
            version_calls: VersionCalls::default(),
            metrics,
            stats,
            events,
        }
    }
}
