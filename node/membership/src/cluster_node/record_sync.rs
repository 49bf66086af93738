//! Keeps the replicated records (clients, API keys, certificates and so on) of this node and its
//! peers in sync.
//!
//! A node sends each changed record to all connected peers. A receiver forwards it to other
//! regions, unless it knew the record already. Each batch carries the sender's root hash over all
//! of its records. If that hash differs from this node's for longer than a batch is under way, this
//! node fetches what it lacks: the hashes of branches, then of the leaves that differ, the versions
//! in those leaves, and the records. The peer does the same, and then both have the same records.

mod comparison;
mod confirmation;
mod differing_peers;
mod pages;

pub use confirmation::Confirmations;
pub(super) use confirmation::RecordConfirmation;
pub(super) use pages::RecordQuery;

use super::ClusterNode;
use bytes::Bytes;
use cluster::{
    WorkQueue,
    gossip::Membership,
    lock,
    log::LogLevel,
    offload_in_order,
    peers::{BATCH_MAX, Frame, PeerInfo},
    replica::{Record, RecordId, batches, hour_of},
};
use differing_peers::{DifferingPeers, UNDER_WAY};
use records::{BatchResult, ReplicatedRecords};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use telemetry::problems::{FoundProblems, ProblemKind};
use tokio::sync::Notify;

/// The limit on record batches that wait to be merged. Records of a batch that is dropped are
/// fetched later.
const RECEIVED_MAX: usize = 256;

/// How often the root hash of this node's replicated records is sent to one peer, even if it has
/// not changed.
const ROOT_INTERVAL: Duration = Duration::from_secs(5);

/// Larger changes are not pushed to other regions, whose nodes fetch them at the pace of the line.
/// Gossip would wait behind them.
const PUSHED_FAR_MAX: usize = 32 << 10;

#[derive(Default)]
pub(super) struct RecordSync {
    /// The batches of replicated records that peers have sent and that are not merged yet.
    waiting: Mutex<VecDeque<ReceivedBatch>>,
    some: Notify,
    refused: AtomicU64,
    differing: Mutex<DifferingPeers>,
    root_received: Notify,
    /// Held during a comparison, so that no records are fetched twice.
    comparing: tokio::sync::Mutex<()>,
}

struct ReceivedBatch {
    from: Arc<str>,
    region: Arc<str>,
    root: u128,
    batch: Bytes,
}

impl RecordSync {
    fn differing(&self) -> MutexGuard<'_, DifferingPeers> {
        lock(&self.differing)
    }

    fn waiting(&self) -> MutexGuard<'_, VecDeque<ReceivedBatch>> {
        lock(&self.waiting)
    }
}

impl ClusterNode {
    /// Queues a peer's batch of replicated records for merging. Never waits, because the peer
    /// connection reads nothing else meanwhile.
    pub(super) fn receive_batch(&self, from: &PeerInfo, root: u128, batch: Bytes) {
        let mut waiting = self.record_sync.waiting();
        if waiting.len() < RECEIVED_MAX {
            waiting.push_back(ReceivedBatch {
                from: from.node.clone(),
                region: from.region.clone(),
                root,
                batch,
            });
        }

        drop(waiting);
        self.record_sync.some.notify_one();
    }

    /// Sends the root hash of this node's replicated records to a peer, which compares it with its
    /// own.
    pub(super) fn send_root(&self, to: &str) {
        if let Some(environment) = self.environment() {
            self.peers.send_to_node(
                to,
                Frame::Records {
                    root: environment.records.root(),
                    batch: Bytes::new(),
                },
            );
        }
    }

    /// Sends replicated records that were changed on this node to all connected peers.
    pub fn send_records(&self, changed: &[Record]) {
        self.send_records_to(changed, |_| true);
    }

    fn send_records_to(&self, sent: &[Record], to: impl Fn(&PeerInfo) -> bool) {
        if sent.is_empty() {
            return;
        }
        let Some(environment) = self.environment() else {
            return;
        };

        let root = environment.records.root();
        let batches = batches(sent, BATCH_MAX);
        let is_large = batches.iter().map(Bytes::len).sum::<usize>() > PUSHED_FAR_MAX;
        for link in self.peers.links().iter().filter(|link| to(&link.peer)) {
            if is_large && link.peer.region != *self.region() {
                self.send_root(&link.peer.node);
                continue;
            }

            for batch in &batches {
                // If the link has no room, the hashes differ and the peer fetches the records.
                self.peers.send_to_node(
                    &link.peer.node,
                    Frame::Records {
                        root,
                        batch: batch.clone(),
                    },
                );
            }
        }
    }

    /// Keeps this node's replicated records in sync with those of its peers, for as long as the
    /// node runs.
    pub(super) async fn sync_records(&self) -> String {
        let Some(environment) = self.environment() else {
            return "the node has not started".into();
        };
        let records = &environment.records;

        // Side by side, so that a revocation does not wait for a long comparison.
        match tokio::join!(
            self.merge_batches(records),
            self.compare_with_peers(records),
            self.report_roots(),
            self.seek_confirmation(records),
            self.keep_storing_record_age(),
            self.catch_up(environment)
        )
        .0 {}
    }

    async fn merge_batches(&self, records: &Arc<ReplicatedRecords>) -> ! {
        loop {
            let next = self.record_sync.waiting().pop_front();
            let Some(ReceivedBatch {
                from,
                region,
                root,
                batch,
            }) = next
            else {
                self.record_sync.some.notified().await;
                continue;
            };

            // A comparison fetches the clients first, and then these records.
            if !batch.is_empty() && self.missing_clients(records, &batch).await.is_empty() {
                self.merge_records(records, &from, &region, batch).await;
            }

            self.record_sync
                .differing()
                .update(from, records.root(), root, self.world.now());
            self.record_sync.root_received.notify_one();
        }
    }

    async fn compare_with_peers(&self, records: &Arc<ReplicatedRecords>) {
        loop {
            let due = self
                .record_sync
                .differing()
                .due(records.root(), self.world.now());
            let Some((peer, told)) = due else {
                let wait = if self.record_sync.differing().is_idle() {
                    ROOT_INTERVAL
                } else {
                    UNDER_WAY
                };
                let _ = tokio::time::timeout(wait, self.record_sync.root_received.notified()).await;
                continue;
            };

            let result = self.fetch_missing(records, &peer).await;
            if self.peers.linked_peer(&peer).is_none() {
                self.record_sync.differing().forget(&peer);
                continue;
            }

            if let Err(why) = &result {
                self.log_as(
                    LogLevel::Warn,
                    &format!("records {peer}"),
                    "",
                    &format!("failed to sync cluster data with {peer}: {why}; will retry"),
                );
            }

            // The peer may lack records of this node.
            self.send_root(&peer);
            self.record_sync
                .differing()
                .compared(peer, told, result, self.world.now());
        }
    }

    async fn report_roots(&self) {
        let mut hour = 0;
        loop {
            tokio::time::sleep(ROOT_INTERVAL).await;
            if let Some(peer) = self.random_linked_peer() {
                self.send_root(&peer);
            }

            let begun = hour_of(self.world.wall_time());
            if begun != std::mem::replace(&mut hour, begun) {
                self.record_sync.differing().begin_hour();
            }
        }
    }

    /// Whether no peer is known to have records that this node has yet to fetch.
    pub(super) fn is_in_sync(&self) -> bool {
        self.record_sync.differing().is_idle()
    }

    pub(super) fn has_records_of_all_peers(&self) -> bool {
        self.record_sync.differing().is_settled(self.world.now())
    }

    pub(super) fn report_differing_records(&self, found: &mut FoundProblems) {
        let me = self.node_name();
        for (peer, why) in self.record_sync.differing().lacking(self.world.now()) {
            let subject = format!("{} and {}", me.min(peer), me.max(peer));
            found.add(
                ProblemKind::RecordsDiffer,
                subject,
                format_args!("{me} is missing cluster data (such as API keys) from {peer}: {why}"),
            );
        }
    }

    async fn missing_clients(
        &self,
        records: &Arc<ReplicatedRecords>,
        batch: &Bytes,
    ) -> Vec<RecordId> {
        let (records, batch) = (records.clone(), batch.clone());
        let find = move || records.missing_clients(&batch);
        offload_in_order(&*self.world, WorkQueue::Records, find).await
    }

    /// Merges replicated records from a peer, forwards those that are new, and sends the peer those
    /// that it lacks.
    async fn merge_records(
        &self,
        records: &Arc<ReplicatedRecords>,
        from: &Arc<str>,
        region: &str,
        batch: Bytes,
    ) -> BatchResult {
        let result = offload_in_order(&*self.world, WorkQueue::Records, {
            let records = records.clone();
            move || records.merge_batch(&batch)
        })
        .await;

        if result.refused > 0 {
            self.record_sync
                .refused
                .fetch_add(result.refused as u64, Relaxed);

            let why = result
                .why
                .map_or_else(|| "malformed record".into(), |why| why.to_string());
            let line = format!(
                "rejected {} cluster data updates from {from} (last error: {why})",
                result.refused
            );
            self.log_as(
                LogLevel::Warn,
                &format!("refused records {from}"),
                "",
                &line,
            );
        }

        self.send_records_to(&result.missing_at_sender, |peer| peer.node == *from);

        // What a new node fetches is not new to the others.
        if !result.changed.is_empty() && !records.is_incomplete() {
            self.forward_records(&result.changed, from, region);
        }

        result
    }

    /// Sends records to the peers that may not have got them from their sender, which has sent them
    /// on all its links inside its region.
    fn forward_records(&self, changed: &[Record], from: &str, region: &str) {
        let view = self.gossip.view();
        let is_unreached = |peer: &PeerInfo| {
            view.rows
                .get(from)
                .is_some_and(|row| row.lacks_link_to(&peer.node))
        };

        self.send_records_to(changed, |peer| {
            *peer.node != *from && (*peer.region != *region || is_unreached(peer))
        });

        // The links within another region are not known here.
        if *region != *view.region {
            for link in self
                .peers
                .links()
                .iter()
                .filter(|link| *link.peer.region == *region && *link.peer.node != *from)
            {
                self.send_root(&link.peer.node);
            }
        }
    }

    pub(super) fn records_json(&self) -> Value {
        let held = self
            .environment()
            .map(|environment| environment.records.root());
        let differing = self.record_sync.differing();
        json!({
            "lacking": differing.lacking(self.world.now()).collect::<BTreeMap<_, _>>(),
            "root": held.map(|root| format!("{root:032x}")),
            "parcels": self.record_sync.waiting().len(),
            "refused": self.record_sync.refused.load(Relaxed),
        })
    }

    /// The number of replicated records from peers that this node has refused to merge.
    pub(crate) fn refused_records(&self) -> u64 {
        self.record_sync.refused.load(Relaxed)
    }
}
