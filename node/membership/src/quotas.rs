//! Starts each quota window when it is due, saves quota usage to disk, and fetches the other nodes'
//! counts at startup.

use crate::cluster_node::ClusterNode;
use actors::{limiter::Limiter, runtime::background_task::BackgroundTask};
use cluster::{
    BoxFuture, World,
    limits::QuotaRow,
    log, offload,
    store::{NodeStore, StoreError},
};
use serde_json::{Value, json};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// How often changed quota counts are saved to disk.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// The limit on quota keys in one periodic save: some megabytes, so that a million keys do not wear
/// out the disk.
const ROWS_MAX: usize = 50_000;

/// The longest time between two looks at the wall clock, which may have been corrected.
const WINDOW_CHECK_MAX: Duration = Duration::from_secs(5);

/// The shortest time between two reads of the wall clock. The monotonic clock may wake the task
/// some microseconds before the window begins by the wall clock.
const WINDOW_CHECK_MIN: Duration = Duration::from_millis(1);

/// How long a starting node waits to synchronise its quota counts with its peers. After that it is
/// ready without them.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct SaveProgress {
    last_shard: usize,
    /// The last error in saving quota counts to disk. It is kept so that it is logged once and not
    /// with each attempt.
    last_error: Option<StoreError>,
}

/// Maintains the quotas of a node.
pub struct QuotaTask {
    pub world: Arc<dyn World>,
    pub limiter: Arc<Limiter>,
    pub store: Option<Arc<NodeStore>>,
    pub cluster_node: Option<Arc<ClusterNode>>,
}

impl BackgroundTask for QuotaTask {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        // Side by side, so that a disk that hangs does not keep windows from opening.
        Box::pin(async move {
            let jumped = Notify::new();
            tokio::join!(
                self.open_windows(&jumped),
                self.ask_peers_after_jumps(&jumped),
                self.keep_saving(),
                self.ask_peers()
            )
            .0
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        json!({ "written": self.store.as_ref().is_some_and(|store| store.is_persistent()) })
    }
}

impl QuotaTask {
    /// Restores the saved quota counts. If there are peers that may have counted more, the node is
    /// ready once it counts together with them, or after `PEER_TIMEOUT`.
    pub fn resume(&self) {
        let (Some(store), now) = (&self.store, self.world.now()) else {
            return;
        };

        for rows in store
            .quotas()
            .iter()
            .filter_map(|bytes| QuotaRow::read_all(bytes))
        {
            self.limiter.restore_quotas(&rows, now);
        }

        if self
            .cluster_node
            .as_deref()
            .is_some_and(ClusterNode::expects_peers)
        {
            self.limiter.await_peer_quotas();
        }
    }

    /// Saves all changed quota counts, for instance before the node ends.
    pub async fn save_all(&self) {
        self.save(&mut SaveProgress::default(), usize::MAX).await;
    }

    async fn open_windows(&self, jumped: &Notify) -> String {
        loop {
            let next = self
                .limiter
                .open_quota_windows(self.world.wall_time(), self.world.now());
            if self.limiter.take_window_jump() {
                jumped.notify_one();
            }

            tokio::time::sleep(next.clamp(WINDOW_CHECK_MIN, WINDOW_CHECK_MAX)).await;
        }
    }

    /// Fetches what peers have counted while this node's clock showed another window. The node
    /// stays ready, because the clocks of all nodes may be corrected together.
    async fn ask_peers_after_jumps(&self, jumped: &Notify) {
        while let Some(cluster_node) = &self.cluster_node {
            jumped.notified().await;
            cluster_node.fetch_quotas_from_all().await;
        }
    }

    async fn keep_saving(&self) {
        let mut progress = SaveProgress::default();
        loop {
            self.save(&mut progress, ROWS_MAX).await;
            tokio::time::sleep(SAVE_INTERVAL).await;
        }
    }

    /// Fetches the peers' quota counts again, for the quotas of configuration documents that have
    /// arrived after the node's start.
    pub async fn ask_peers_again(&self) {
        self.limiter.await_peer_quotas();
        self.ask_peers().await;
    }

    async fn ask_peers(&self) {
        if let Some(cluster_node) = &self.cluster_node
            && self.limiter.is_awaiting_peer_quotas()
        {
            // Counts that are missing then are fetched when their key is used.
            let _ = tokio::time::timeout(PEER_TIMEOUT, cluster_node.join_quota_counting()).await;
        }

        self.limiter.finish_peer_quotas();
    }

    /// Saves up to `rows_max` quota counts that have changed since they were saved.
    async fn save(&self, progress: &mut SaveProgress, rows_max: usize) {
        let Some(store) = self.store.clone().filter(|store| store.is_persistent()) else {
            return;
        };

        let after = progress.last_shard;
        let (last_shard, saved) = offload(&*self.world, {
            let limiter = self.limiter.clone();
            move || {
                limiter.save_quotas(after, rows_max, |changed| {
                    let last = changed.last().map_or(after, |(shard, _)| *shard);
                    let rows = changed
                        .into_iter()
                        .map(|(shard, rows)| (shard, QuotaRow::write_all(&rows)));
                    (last, store.keep_quotas(rows.collect()))
                })
            }
        })
        .await;

        let last_error = saved.err();
        if let Some(error) = last_error
            .as_ref()
            .filter(|error| progress.last_error.as_ref() != Some(*error))
        {
            log!(
                self.world.log(),
                Error,
                Disk,
                "{error}; quota usage is still being counted, but counts will be lost if \
                 the node stops now"
            );
        }

        *progress = SaveProgress {
            last_shard,
            last_error,
        };
    }
}
