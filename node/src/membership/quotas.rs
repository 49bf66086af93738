//! Opens the windows of quotas when they begin, saves to the disk what was used, and asks other nodes at the start what they have counted.

use crate::{membership::cluster_node::ClusterNode, node::Node, telemetry::log};
use actors::{background_task::BackgroundTask, limiter::Limiter};
use cluster::{
    BoxFuture,
    limits::QuotaRow,
    offload,
    store::{NodeStore, StoreError},
};
use serde_json::{Value, json};
use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

/// How often changed counts are saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// How many keys are saved at a time: some megabytes, so that a million keys do not wear out the disk.
const ROWS_MAX: usize = 50_000;

/// The longest time between two looks at the wall clock, which may have been corrected.
const WINDOW_CHECK_MAX: Duration = Duration::from_secs(5);

/// The shortest one. The monotonic clock may wake the task some microseconds before the window begins by the wall clock.
const WINDOW_CHECK_MIN: Duration = Duration::from_millis(1);

/// How long a node that starts waits until it counts together with its peers. After that it is ready without them.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct SaveProgress {
    last_shard: usize,
    /// The last error, which is logged once and not with each attempt.
    last_error: Option<StoreError>,
}

pub(crate) struct QuotaTask(pub(crate) Weak<Node>);

impl BackgroundTask for QuotaTask {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let opening = async {
                while let Some(node) = self.0.upgrade() {
                    let next = node.limiter.open_quota_windows(node.world.wall_time(), node.world.now());
                    drop(node);
                    tokio::time::sleep(next.clamp(WINDOW_CHECK_MIN, WINDOW_CHECK_MAX)).await;
                }
            };
            let saving = async {
                let mut progress = SaveProgress::default();
                while let Some(node) = self.0.upgrade() {
                    save(&node, &mut progress, ROWS_MAX).await;
                    drop(node);
                    tokio::time::sleep(SAVE_INTERVAL).await;
                }
            };
            let asking_peers = async {
                let cluster_node =
                    self.0.upgrade().filter(|node| node.limiter.is_awaiting_peer_quotas()).and_then(|node| node.cluster_node.clone());
                if let Some(cluster_node) = cluster_node {
                    // Counts that are missing then are fetched when their key is used.
                    let _ = tokio::time::timeout(PEER_TIMEOUT, cluster_node.join_quota_counting()).await;
                }
                self.0.upgrade().inspect(|node| node.limiter.finish_peer_quotas());
            };
            // Side by side, so that a disk that hangs does not keep windows from opening.
            tokio::join!(opening, saving, asking_peers);
            "the node ends".into()
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        let written = self.0.upgrade().and_then(|node| node.node_store.as_ref().map(|store| store.is_persistent()));
        json!({ "written": written.unwrap_or_default() })
    }
}

/// Saves everything before the node ends.
pub(crate) async fn write_all(node: &Arc<Node>) {
    save(node, &mut SaveProgress::default(), usize::MAX).await;
}

/// Saves up to `rows_max` counts that have changed since they were saved.
async fn save(node: &Arc<Node>, progress: &mut SaveProgress, rows_max: usize) {
    let Some(store) = node.node_store.clone().filter(|store| store.is_persistent()) else { return };
    let after = progress.last_shard;
    let (last_shard, saved) = offload(&*node.world, {
        let node = node.clone();
        move || {
            node.limiter.save_quotas(after, rows_max, |changed| {
                let last = changed.last().map_or(after, |(shard, _)| *shard);
                let rows = changed.into_iter().map(|(shard, rows)| (shard, QuotaRow::write_all(&rows)));
                (last, store.keep_quotas(rows.collect()))
            })
        }
    })
    .await;
    let last_error = saved.err();
    if let Some(error) = last_error.as_ref().filter(|error| progress.last_error.as_ref() != Some(*error)) {
        log::write_line(format_args!("memory: {error}; quotas are still counted, and their counts would be lost if the node ended"));
    }
    *progress = SaveProgress { last_shard, last_error };
}

/// Goes on with the saved counts. If there are peers that may have counted more, the node is ready once it counts together with them,
/// or after [`PEER_TIMEOUT`].
pub(crate) fn resume(limiter: &Limiter, me: &str, cluster_node: Option<&ClusterNode>, store: &NodeStore, now: Instant) {
    store.quotas().iter().filter_map(|bytes| QuotaRow::read_all(bytes)).for_each(|rows| limiter.restore_quotas(me, &rows, now));
    if cluster_node.is_some_and(ClusterNode::expects_peers) {
        limiter.await_peer_quotas();
    }
}
