//! The task that follows the cluster's configuration changes: fetches the contents that replicated
//! records refer to, makes the node serve the result, and stores it.

use crate::{ConfigurationHost, Documents, composer::ASSEMBLED_FRESH, transfer::Fetch};
use actors::runtime::background_task::BackgroundTask;
use cluster::{
    BoxFuture, WorkQueue,
    backoff::Backoff,
    documents::{BlobId, ChangeRecord, CrashGuard, HISTORY_KEPT},
    log::LogLevel,
    offload_in_order,
    store::StoreError,
};
use serde_json::Value;
use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

const TIDY_INTERVAL: Duration = Duration::from_secs(60);

/// The shortest wait until configuration blobs that no peer had are requested again.
const FETCH_AGAIN_MIN: Duration = Duration::from_millis(100);
/// The longest wait until configuration blobs that no peer had are requested again.
const FETCH_AGAIN_MAX: Duration = Duration::from_secs(5);

/// How many of the latest configuration changes are tried when fetching the list of configuration
/// documents, in case no peer has the newest list.
const LISTS_TRIED: usize = 3;

pub struct Follower(pub Arc<Documents>);

impl BackgroundTask for Follower {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        // The loops run side by side, so that a peer or a disk that hangs in one of them does not
        // keep another from ending a canary trial.
        Box::pin(async move {
            let documents = &self.0;
            let (why_ended, ..) = tokio::join!(
                documents.follow_records(),
                documents.keep_serving(),
                documents.keep_stored(),
                documents.keep_tidy(),
                documents.keep_yielding(),
                documents.free_after_changes()
            );
            why_ended
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        serde_json::json!(self.0.member_status())
    }
}

impl Documents {
    /// Connects the document store to the running node, and logs it if the node has started with an
    /// older configuration than the cluster's. Call it once the node serves its first
    /// configuration.
    pub async fn start(self: &Arc<Self>, host: Weak<dyn ConfigurationHost>) {
        let _ = self.host.set(host);
        let (hold, served) = {
            let state = self.serving.state();
            (state.hold.clone(), state.served.clone())
        };
        let Some(hold) = hold else { return };
        self.update_crash_guard(CrashGuard::suspend).await;

        // If the earlier version that the node has fallen back to has the same contents as the
        // current one, the node is up to date and the hold ends.
        if served.is_none_or(|served| served.contents != self.current().contents) {
            self.log_hold(&hold.why);
        } else {
            self.serving.state().hold = None;
        }
    }

    /// Fetches each change as soon as a replicated record announces it. Never returns.
    async fn follow_records(self: &Arc<Self>) -> String {
        let mut backoff = Backoff::new(FETCH_AGAIN_MIN, FETCH_AGAIN_MAX);
        loop {
            let mut pending = self.pending_changes();
            if !pending.is_empty() {
                pending.sort_by_key(|change| std::cmp::Reverse(change.stamp));
                self.fetch_changes(&pending).await;
            }

            let changed = self.node.records.document_changed.notified();
            if self.pending_changes().is_empty() {
                backoff.reset();
                changed.await;
            } else {
                let _ = timeout(backoff.next_delay(), changed).await;
            }
        }
    }

    /// Returns the replicated records of configuration changes that this node has not yet added to
    /// its library of documents.
    pub(super) fn pending_changes(&self) -> Vec<ChangeRecord> {
        self.node.records.unfollowed_changes(|change| {
            self.library
                .with_heads(|heads| heads.has(&change.document, &change.node, change.stamp))
        })
    }

    /// Fetches the contents of configuration changes from peers, and adds the changes to the node's
    /// document store. `pending` has the latest first.
    async fn fetch_changes(self: &Arc<Self>, pending: &[ChangeRecord]) {
        let ids: Vec<BlobId> = pending.iter().map(|change| change.revision).collect();
        let latest = self
            .library
            .with_heads(|heads| heads.latest().map(|latest| latest.revision.stamp));

        // Each change refers to a list of all documents that it was validated with. Merging needs
        // only that of the latest change, so the first list that a peer can supply is enough.
        for change in pending.iter().take(LISTS_TRIED) {
            let has_later_change = Some(change.stamp) < latest;
            if has_later_change {
                continue;
            }
            let fetched = self
                .fetch_revisions(&[change.revision], Fetch::WithList, &change.node)
                .await;
            if fetched.is_ok() {
                break;
            }
        }

        // A change that cannot be fetched stays pending, and `follow_records` tries again.
        let _ = self
            .fetch_revisions(&ids, Fetch::WithoutList, &pending[0].node)
            .await;
        let admitted = self
            .offload(move |documents| documents.library.admit(&ids))
            .await;
        if !admitted.is_empty() {
            self.serving.work_available.notify_one();
        }
    }

    /// Updates the served configuration whenever there is new work, or a deadline has come.
    async fn keep_serving(self: &Arc<Self>) {
        loop {
            self.refresh().await;

            let woken = self.serving.work_available.notified();
            let deadlines = [
                self.serving.deadline(),
                self.library.guard(|guard| guard.deadline()),
            ];
            if let Some(deadline) = deadlines.into_iter().flatten().min() {
                let left = deadline.saturating_duration_since(self.world.now());
                let _ = timeout(left.max(FETCH_AGAIN_MIN), woken).await;
            } else {
                woken.await;
            }

            self.library.guard(|guard| guard.advance(self.world.now()));
        }
    }

    /// Writes the store of documents to the disk after each attempt to serve them.
    async fn keep_stored(self: &Arc<Self>) {
        let mut attempts = self.serving.attempts.subscribe();
        loop {
            if self.store().await.is_ok() {
                // The sender lives as long as this task.
                let _ = attempts.changed().await;
            } else {
                sleep(FETCH_AGAIN_MAX).await;
            }
        }
    }

    /// Writes the unsaved parts of the node's store of configuration documents to the disk.
    pub(super) async fn store(self: &Arc<Self>) -> Result<(), StoreError> {
        let library = self.library.clone();
        let known_error = self.library.last_error();
        let write = move || library.write();
        let stored = offload_in_order(&*self.world, WorkQueue::Documents, write).await;

        if let Err(error) = &stored
            && *error != StoreError::NoStateDir
            && known_error.as_ref() != Some(error)
        {
            self.log(
                LogLevel::Error,
                "not_stored",
                &*self.name,
                format!(
                    "{error}; apply configuration changes through another node, and this node will \
                     still serve them"
                ),
            );
        }

        stored
    }

    /// Frees the cached configurations that were built for configuration changes once they are
    /// stale, because each has a routing table of its own.
    async fn free_after_changes(&self) {
        let mut attempts = self.serving.attempts.subscribe();
        while attempts.changed().await.is_ok() {
            sleep(ASSEMBLED_FRESH).await;
            self.composer.forget_stale(self.world.now());
        }
    }

    /// Frees what is no longer needed, and fetches the history of the documents, at intervals.
    async fn keep_tidy(self: &Arc<Self>) {
        let mut attempts = self.serving.attempts.subscribe();
        loop {
            // A new node fetches the history as soon as it has its first change.
            if !self.has_changes() {
                let first_change = attempts.wait_for(|()| self.library.generation() > 0);
                let _ = timeout(TIDY_INTERVAL, first_change).await;
            }

            self.composer.forget_assembled();
            self.jobs.forget_unclaimed(self.world.now());
            crate::lock(&self.partial_blobs).forget_old(self.world.now());
            self.announce_own_changes().await;

            // Tidying would drop the blobs that a long transfer has brought so far.
            if self.is_transferring() {
                sleep(FETCH_AGAIN_MAX).await;
                continue;
            }

            self.tidy_and_fetch_history().await;

            // An error is logged, and the next write tries again.
            let _ = self.store().await;
            if self.has_changes() {
                let is_catching_up = self.node.records.catching_up().is_some();
                let pause = if is_catching_up {
                    FETCH_AGAIN_MAX
                } else {
                    TIDY_INTERVAL
                };
                sleep(pause).await;
            }
        }
    }

    fn has_changes(&self) -> bool {
        self.library.with_heads(|heads| heads.latest().is_some())
    }

    async fn tidy_and_fetch_history(self: &Arc<Self>) {
        // Each round goes one revision further back in the history.
        for _ in 0..=HISTORY_KEPT {
            let now = self.world.now();
            let missing = self
                .offload(move |documents| documents.library.tidy(now))
                .await;
            if missing.is_empty() || self.fetch_blobs(&missing, None).await == 0 {
                break;
            }

            // A change of several documents may have waited for one of these blobs.
            self.serving.work_available.notify_one();
        }
    }

    /// Rewrites the replicated records that announce the configuration changes made through this
    /// node, if those records are missing because the file that stores them was lost.
    async fn announce_own_changes(self: &Arc<Self>) {
        let own = self.library.with_heads(|heads| {
            heads
                .iter()
                .filter(|head| head.revision.node == self.name)
                .cloned()
                .collect::<Vec<_>>()
        });

        for head in own {
            let record = head.record();
            let is_missing = self.node.records.with_document_records(|records| {
                records
                    .get(&record.id())
                    .is_none_or(|held| held.stamp < record.stamp)
            });
            if is_missing {
                // If this fails, it is tried again in the next round.
                let _ = self.write_records(&[head]).await;
            }
        }
    }
}
