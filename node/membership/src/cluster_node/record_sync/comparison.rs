//! One comparison of replicated records with a peer: it fetches what the peer has and this node
//! lacks.
//!
//! It goes through the hash tree a few branches at a time, and merges each reply at once. So a
//! comparison that follows a failed one skips what has arrived.

use super::{
    ClusterNode, RecordQuery,
    differing_peers::Compared,
    pages::{ASKED_MAX, big_endian, decode_hashes, decode_versions},
};
use bytes::Bytes;
use cluster::{
    WorkQueue, offload_in_order,
    peers::PeerInfo,
    replica::{BRANCHES, RecordId, RecordRefusal, Replica, differing_leaves},
    transfer_pace::TransferPace,
};
use records::{BatchResult, ReplicatedRecords};
use std::{collections::BTreeMap, sync::Arc};

/// The hashes of the leaves of this many branches fit into the smallest reply.
const BRANCHES_AT_ONCE: usize = 16;

/// The bytes that the versions of one leaf are assumed to take, before a reply has shown more.
const LEAF_VERSIONS_FIRST: usize = 1_024;

struct Comparison<'a> {
    node: &'a ClusterNode,
    records: &'a Arc<ReplicatedRecords>,
    peer: Arc<PeerInfo>,
    pace: TransferPace,
    /// The bytes per leaf in the last list of versions.
    leaf_versions: usize,
    refusal: Option<RecordRefusal>,
}

impl ClusterNode {
    /// Fetches all replicated records that a linked peer has and this node lacks.
    pub(crate) async fn fetch_missing(
        &self,
        records: &Arc<ReplicatedRecords>,
        from: &str,
    ) -> Result<Compared, String> {
        let _turn = self.record_sync.comparing.lock().await;
        let ours = records.root();
        let peer = self
            .peers
            .linked_peer(from)
            .ok_or("not connected to the peer")?;

        let pace = TransferPace::default();
        let mut comparison = Comparison {
            node: self,
            records,
            peer,
            pace,
            leaf_versions: LEAF_VERSIONS_FIRST,
            refusal: None,
        };
        let theirs = comparison.run().await?;
        Ok(Compared {
            in_vain: (records.root() == ours).then_some((ours, theirs)),
            refusal: comparison.refusal,
        })
    }
}

impl Comparison<'_> {
    /// Returns the peer's root hash.
    async fn run(&mut self) -> Result<u128, String> {
        let theirs = decode_hashes(&self.fetch("branches", &[]).await?);
        let ours = self.read_replica(Replica::branches).await;
        let branches: Vec<u8> = (0..BRANCHES)
            .filter(|at| theirs.get(*at) != ours.get(*at))
            .map(|at| at as u8)
            .collect();
        for branches in branches.chunks(BRANCHES_AT_ONCE) {
            self.compare_branches(branches).await?;
        }

        Ok(theirs
            .iter()
            .fold(0, |root: u128, sum| root.wrapping_add(*sum)))
    }

    async fn compare_branches(&mut self, branches: &[u8]) -> Result<(), String> {
        let mut differing = Vec::new();
        let mut empty = BTreeMap::new();
        let theirs = decode_hashes(&self.fetch("leaves", branches).await?);
        let (theirs, _) = theirs.as_chunks::<BRANCHES>();
        for (branch, theirs) in branches.iter().copied().zip(theirs) {
            let ours = self
                .read_replica(move |replica| replica.leaves(branch).to_vec())
                .await;
            for leaf in differing_leaves(branch, &ours, theirs) {
                let at = usize::from(leaf) % BRANCHES;
                match (ours[at], theirs[at]) {
                    (_, 0) => {}
                    (0, sum) => _ = empty.insert(leaf, sum),
                    _ => differing.push(leaf),
                }
            }
        }

        differing.extend(self.fetch_leaves(empty).await?);
        let mut rest = &differing[..];
        while !rest.is_empty() {
            let (leaves, later) = rest.split_at(
                (self.pace.bytes() / self.leaf_versions)
                    .clamp(1, ASKED_MAX)
                    .min(rest.len()),
            );
            self.compare_leaves(leaves).await?;
            rest = later;
        }

        Ok(())
    }

    async fn compare_leaves(&mut self, leaves: &[u16]) -> Result<(), String> {
        let versions = self.fetch("versions", &big_endian(leaves)).await?;
        self.leaf_versions = (versions.len() / leaves.len()).max(1);

        let missing = self
            .read_replica(move |replica| replica.missing(&decode_versions(&versions)))
            .await;
        let mut missing = &missing[..];
        while !missing.is_empty() {
            let (asked, batch) = self.fetch_first(missing).await?;
            self.fetch_clients_of(&batch).await?;
            missing = &missing[count_answered(asked, self.merge(batch).await.last)..];
        }

        Ok(())
    }

    /// Fetches the clients that the keys of a batch need, which may be in any leaf.
    async fn fetch_clients_of(&mut self, keys: &Bytes) -> Result<(), String> {
        let missing = self.node.missing_clients(self.records, keys).await;
        let mut missing = &missing[..];
        while !missing.is_empty() {
            let (asked, batch) = self.fetch_first(missing).await?;
            missing = &missing[count_answered(asked, self.merge(batch).await.last)..];
        }

        Ok(())
    }

    /// Asks for the first of these records. Returns their ids, and the reply.
    async fn fetch_first<'i>(
        &mut self,
        ids: &'i [RecordId],
    ) -> Result<(&'i [RecordId], Bytes), String> {
        let asked = &ids[..ids.len().min(ASKED_MAX)];
        let items: Vec<u8> = asked.iter().flat_map(|id| id.0).collect();
        Ok((asked, self.fetch("these", &items).await?))
    }

    /// Fetches all records of the hash tree leaves in which this node has none: every leaf for a
    /// new node. Returns the leaves that still differ.
    async fn fetch_leaves(&mut self, mut missing: BTreeMap<u16, u128>) -> Result<Vec<u16>, String> {
        let mut differing = Vec::new();
        while !missing.is_empty() {
            let asked: Vec<u16> = missing.keys().copied().take(ASKED_MAX).collect();
            let batch = self.fetch("whole", &big_endian(&asked)).await?;
            let brought = !self.merge(batch).await.changed.is_empty();

            let still = self
                .read_replica(move |replica| {
                    missing.retain(|leaf, sum| {
                        let [branch, at] =
                            [usize::from(*leaf) / BRANCHES, usize::from(*leaf) % BRANCHES];
                        replica.leaves(branch as u8).get(at) != Some(sum)
                    });
                    missing
                })
                .await;
            missing = still;

            if !brought {
                // These leaves have changed meanwhile, or contain records that this node has
                // removed or refuses.
                differing.extend(
                    asked
                        .into_iter()
                        .filter(|leaf| missing.remove(leaf).is_some()),
                );
            }
        }

        Ok(differing)
    }

    async fn merge(&mut self, batch: Bytes) -> BatchResult {
        let result = self
            .node
            .merge_records(self.records, &self.peer.node, &self.peer.region, batch)
            .await;
        self.refusal = self.refusal.or(result.why_serious);
        result
    }

    async fn read_replica<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Replica) -> T + Send + 'static,
    ) -> T {
        let records = self.records.clone();
        offload_in_order(&*self.node.world, WorkQueue::Records, move || {
            records.with_replica(look)
        })
        .await
    }

    async fn fetch(&mut self, page: &str, of: &[u8]) -> Result<Bytes, String> {
        let query = RecordQuery {
            part: self.pace.path(page),
            items: of.to_vec(),
        };

        let asked = self.node.world.now();
        let reply = self.node.call(&self.peer.node, &query).await;
        let body = reply.map_err(|error| error.to_string())?;
        let waited = self.node.world.now().saturating_duration_since(asked);
        self.pace.received(body.len(), waited);

        Ok(body)
    }
}

/// Returns how many of the requested replicated records the peer has gone through, given the last
/// one that it sent: a reply may be too small for all. If it sent none, it has none of them.
fn count_answered(asked: &[RecordId], last: Option<RecordId>) -> usize {
    last.and_then(|last| asked.iter().rposition(|id| *id == last))
        .map_or(asked.len(), |at| at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_did_not_fit_into_a_reply_are_requested_again() {
        let ids = [1, 2, 3].map(|id| RecordId([id; 16]));
        assert_eq!(
            [None, Some(ids[0]), Some(ids[2]), Some(RecordId([9; 16]))]
                .map(|last| count_answered(&ids, last)),
            [3, 1, 3, 3]
        );
    }
}
