//! The internal API by which peers compare and fetch this node's replicated records, and its
//! encodings.

use crate::cluster_node::peer_call::{Answer, Callee, Declined, Delivery, PeerCall};
use bytes::{BufMut, Bytes, BytesMut};
use cluster::{
    WorkQueue, offload_in_order,
    peers::AskRequest,
    replica::{BRANCHES, RecordId},
    transfer_pace::TransferPace,
};
use records::ReplicatedRecords;
use std::{collections::BTreeSet, time::Duration};

/// The largest reply to a peer that lists the versions of replicated records, in bytes.
const VERSIONS_MAX: usize = 2 << 20;

/// The limit on hash tree leaves or replicated records that one request asks a peer for.
pub(super) const ASKED_MAX: usize = 256;

/// Asks for a part of a peer's hash tree, or for records.
pub(crate) struct RecordQuery {
    /// The kind of part, with the size that the reply may have.
    pub(super) part: String,
    /// The branches, leaves or ids that are asked for.
    pub(super) items: Vec<u8>,
}

impl PeerCall for RecordQuery {
    const PATH: &'static str = "/records/";
    const DELIVERY: Delivery = Delivery::Direct;
    const TIMEOUT: Option<Duration> = None;

    type Reply = Bytes;

    fn path(&self) -> String {
        format!("{}{}", Self::PATH, self.part)
    }

    fn query(&self) -> String {
        hex::encode(&self.items)
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        Some(Self {
            part: ask.path.strip_prefix(Self::PATH)?.into(),
            items: hex::decode(&ask.query).ok()?,
        })
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let records = at.environment()?.records.clone();
        let read = move || answer(&records, &self.part, &self.items);
        let reply = offload_in_order(&*at.node.world, WorkQueue::Records, read).await;
        reply.ok_or(Declined::Unknown)
    }
}

fn answer(records: &ReplicatedRecords, page: &str, of: &[u8]) -> Option<Bytes> {
    let (page, reply_max) = TransferPace::read_path(page)?;
    let leaves = || {
        let (leaves, _) = of.as_chunks();
        leaves
            .iter()
            .take(ASKED_MAX)
            .copied()
            .map(u16::from_be_bytes)
    };

    Some(match page {
        "branches" => records.with_replica(|replica| encode_hashes(&replica.branches())),
        "leaves" => records.with_replica(|replica| {
            let all: Vec<u128> = of
                .iter()
                .take(BRANCHES)
                .flat_map(|branch| replica.leaves(*branch).to_vec())
                .collect();
            encode_hashes(&all)
        }),
        "versions" => records.with_replica(|replica| {
            let mut into = BytesMut::new();
            let leaves: BTreeSet<u16> = leaves().collect();
            for (id, version) in leaves
                .into_iter()
                .flat_map(|leaf| replica.versions(leaf))
                .take(VERSIONS_MAX / VERSION_LENGTH)
            {
                into.put_slice(&id.0);
                into.put_u64_le(version);
            }

            into.freeze()
        }),
        "these" => {
            let (ids, _) = of.as_chunks();
            let ids = ids.iter().take(ASKED_MAX).copied().map(RecordId);
            records.with_replica(|replica| replica.batch(ids, reply_max))
        }
        "whole" => records.with_replica(|replica| {
            replica.encode_leaves(&leaves().collect::<BTreeSet<_>>(), reply_max)
        }),
        _ => return None,
    })
}

/// The bytes of one entry in a list of record versions: the record's id and the first eight bytes
/// of its version.
const VERSION_LENGTH: usize = 24;

pub(super) fn decode_versions(bytes: &[u8]) -> Vec<(RecordId, u64)> {
    let one = |bytes: &[u8; VERSION_LENGTH]| {
        let (id, version) = bytes.split_first_chunk::<16>()?;
        Some((RecordId(*id), u64::from_le_bytes(version.try_into().ok()?)))
    };
    bytes.as_chunks().0.iter().filter_map(one).collect()
}

fn encode_hashes(hashes: &[u128]) -> Bytes {
    hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect()
}

pub(super) fn decode_hashes(bytes: &[u8]) -> Vec<u128> {
    let (hashes, _) = bytes.as_chunks();
    hashes.iter().copied().map(u128::from_le_bytes).collect()
}

pub(super) fn big_endian(leaves: &[u16]) -> Vec<u8> {
    leaves.iter().flat_map(|leaf| leaf.to_be_bytes()).collect()
}
