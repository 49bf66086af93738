//! Keeps the replicated records (clients, API keys, certificates and so on) of this node and its peers in sync.
//!
//! A node sends each changed record to all connected peers. A receiver forwards it to other regions, unless it knew the record already.
//! Each batch carries the sender's root hash over all of its records. If that hash differs from this node's for longer than a batch is
//! under way, this node fetches what it lacks: the hashes of branches, then of the leaves that differ, the versions in those leaves, and
//! the records. The peer does the same, and then both have the same records.

use super::{CertificateSource, ClusterNode, peer_handler::HOPS};
use crate::records::{BatchResult, CatchUpReason, ReplicatedRecords};
use bytes::{BufMut, Bytes, BytesMut};
use cluster::{
    WorkQueue, World,
    gossip::Membership,
    hybrid_clock::Hlc,
    lock,
    member::MemberLiveness,
    offload_in_order,
    peers::{AskReply, AskRequest, BATCH_MAX, Frame, PeerInfo},
    planted,
    replica::{BRANCHES, Record, RecordId, batches, differing_leaves, hour_of},
};
use config::ColdCollect as _;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Write as _,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// Path prefix of the internal API by which peers compare and fetch replicated records.
pub(super) const PAGE_PREFIX: &str = "/records/";

/// The limit on record batches that wait to be merged. Records of a batch that is dropped are fetched later.
const RECEIVED_MAX: usize = 256;

/// How long the root hash of a peer's replicated records may differ from ours before they are compared. A batch may still be in transit.
const UNDER_WAY: Duration = Duration::from_millis(250);

/// Delay before a failed comparison of replicated records with a peer is repeated.
const COMPARE_AGAIN: Duration = Duration::from_secs(1);

/// How long after the first peer has reported the root hash of its replicated records all other peers are assumed to have done so.
const ALL_PEERS_REPORT: Duration = Duration::from_secs(1);

/// How long a node that has newly joined may take to fetch the cluster's replicated records. After that it starts with those that it has.
const JOINED_MAX: Duration = Duration::from_secs(30);

/// How long a restarted node may take to fetch the cluster's replicated records. It lacks only recent changes.
const RESTARTED_MAX: Duration = Duration::from_secs(5);

/// How long a cluster member that seems to be down has to confirm that it has a replicated record.
const GONE_WAIT_MAX: Duration = Duration::from_millis(500);

/// How often the root hash of this node's replicated records is sent to one peer, even if it has not changed.
const ROOT_INTERVAL: Duration = Duration::from_secs(5);

/// The largest reply to a peer with replicated records, in bytes. They take several times the space in memory.
const REPLY_MAX: usize = 512 << 10;

/// The largest reply to a peer that lists the versions of replicated records, in bytes.
const VERSIONS_MAX: usize = 2 << 20;

/// The limit on hash tree leaves or replicated records that one request asks a peer for.
const ASKED_MAX: usize = 256;

/// Interval at which a cluster member is asked whether it has received a replicated record.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// How many cluster members are asked at the same time whether they have received a replicated record.
const ASKED_AT_ONCE: usize = 64;

/// The queue of batches of replicated records that peers have sent and that are not merged yet.
#[derive(Default)]
pub(super) struct ReceivedBatches {
    waiting: Mutex<VecDeque<ReceivedBatch>>,
    some: Notify,
    refused: AtomicU64,
}

struct ReceivedBatch {
    from: Arc<str>,
    region: Arc<str>,
    root: u128,
    batch: Bytes,
}

impl ReceivedBatches {
    fn waiting(&self) -> MutexGuard<'_, VecDeque<ReceivedBatch>> {
        lock(&self.waiting)
    }
}

/// The peers whose replicated records differ from this node's, according to the root of their hash tree.
#[derive(Default)]
struct DifferingPeers {
    /// For each peer whose replicated records differ from this node's: their root hash, and since when it has differed.
    peers: BTreeMap<Arc<str>, (u128, Instant)>,
    /// The root hashes of this node's and the peer's replicated records after a comparison that brought no new ones. One node may have
    /// removed or refused a record that the other still has, and comparing again would change nothing.
    in_vain: BTreeMap<Arc<str>, (u128, u128)>,
    /// When the first peer reported the root hash of its replicated records.
    heard: Option<Instant>,
}

impl DifferingPeers {
    fn update(&mut self, from: Arc<str>, ours: u128, theirs: u128, now: Instant) {
        self.heard.get_or_insert(now);
        if ours == theirs || self.in_vain.get(&from) == Some(&(ours, theirs)) {
            self.peers.remove(&from);
        } else {
            self.peers.entry(from).or_insert((theirs, now)).0 = theirs;
        }
    }

    /// Removes and returns a peer whose root hash of the replicated records has differed from `ours` for at least `UNDER_WAY`, with that
    /// hash.
    fn due(&mut self, ours: u128, now: Instant) -> Option<(Arc<str>, u128)> {
        // The missing records may have come from another peer meanwhile.
        self.peers.retain(|_, (theirs, _)| *theirs != ours);
        let due = self.peers.iter().find(|(_, (_, since))| now.saturating_duration_since(*since) >= UNDER_WAY);
        let peer = due.map(|(peer, _)| peer.clone())?;
        self.peers.remove(&peer).map(|(theirs, _)| (peer, theirs))
    }

    /// Whether this node has the replicated records of all peers that have sent their root hash, and has waited long enough for the other
    /// peers to do so.
    fn is_settled(&self, now: Instant) -> bool {
        self.peers.is_empty() && self.heard.is_some_and(|heard| now.saturating_duration_since(heard) >= ALL_PEERS_REPORT)
    }
}

impl ClusterNode {
    /// Queues a peer's batch of replicated records for merging. Never waits, because the peer connection reads nothing else meanwhile.
    pub(super) fn receive_batch(&self, from: &PeerInfo, root: u128, batch: Bytes) {
        let mut waiting = self.received_batches.waiting();
        if waiting.len() < RECEIVED_MAX {
            waiting.push_back(ReceivedBatch { from: from.node.clone(), region: from.region.clone(), root, batch });
        }
        drop(waiting);
        self.received_batches.some.notify_one();
    }

    /// Sends the root hash of this node's replicated records to a peer, which compares it with its own.
    pub(super) fn send_root(&self, to: &str) {
        if let Some(environment) = self.environment() {
            self.peers.send_to_node(to, Frame::Records { root: environment.records.root(), batch: Bytes::new() });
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
        let Some(environment) = self.environment() else { return };
        let root = environment.records.root();
        let batches = batches(sent, BATCH_MAX);
        for link in self.peers.links().iter().filter(|link| to(&link.peer)) {
            for batch in &batches {
                // If the link has no room, the hashes differ and the peer fetches the records.
                self.peers.send_to_node(&link.peer.node, Frame::Records { root, batch: batch.clone() });
            }
        }
    }

    /// Keeps this node's replicated records in sync with those of its peers, for as long as the node runs.
    pub(super) async fn sync_records(&self) -> String {
        let mut differing = DifferingPeers::default();
        let mut reported = self.world.now();
        let mut hour = 0;
        loop {
            if let Some(environment) = self.environment() {
                let records = &environment.records;
                loop {
                    let Some(received) = self.received_batches.waiting().pop_front() else { break };
                    self.merge_batch(records, received, &mut differing).await;
                }
                let now = self.world.now();
                let ours = records.root();
                if let Some((peer, told)) = differing.due(ours, now) {
                    match self.fetch_missing(records, &peer).await {
                        Ok(theirs) if records.root() == ours => _ = differing.in_vain.insert(peer.clone(), (ours, theirs)),
                        Ok(_) => {}
                        Err(why) => {
                            let line = format!("records of {peer} could not be compared: {why}; this node tries again");
                            self.log_as(&format!("records {peer}"), "", &line);
                            if self.peers.links().iter().any(|link| link.peer.node == peer) {
                                differing.peers.entry(peer.clone()).or_insert((told, self.world.now() + COMPARE_AGAIN));
                            }
                        }
                    }
                    // The peer may lack records of this node.
                    self.send_root(&peer);
                }
                if let Some((reason, elapsed)) = records.catching_up() {
                    // A node that has not joined has no keys yet, and no peer to get them from.
                    let has_joined = !matches!(*self.certificate_source(), CertificateSource::Token(_));
                    let gives_up = match reason {
                        CatchUpReason::Joined => elapsed >= JOINED_MAX && (has_joined || !environment.needs_records()),
                        CatchUpReason::Restarted => elapsed >= RESTARTED_MAX,
                    };
                    if differing.is_settled(now) || gives_up {
                        records.finish_catching_up();
                    }
                }
                if now.saturating_duration_since(reported) >= ROOT_INTERVAL {
                    reported = now;
                    self.send_root_to_random_peer();
                    let begun = hour_of(self.world.wall_time());
                    if begun != std::mem::replace(&mut hour, begun) {
                        // Records that were refused may be accepted now. This also drops the entries of peers that have left.
                        differing.in_vain.clear();
                    }
                }
            }
            let catching_up = self.environment().is_some_and(|environment| environment.records.catching_up().is_some());
            let wait = if differing.peers.is_empty() && !catching_up { ROOT_INTERVAL } else { UNDER_WAY };
            // New batches and the end of the interval are handled alike.
            let _ = tokio::time::timeout(wait, self.received_batches.some.notified()).await;
        }
    }

    fn send_root_to_random_peer(&self) {
        let links = self.peers.links();
        let at = usize::try_from(self.world.random_u64() % links.len().max(1) as u64).unwrap_or_default();
        if let Some(link) = links.get(at) {
            self.send_root(&link.peer.node);
        }
    }

    async fn merge_batch(&self, records: &Arc<ReplicatedRecords>, received: ReceivedBatch, differing: &mut DifferingPeers) {
        let ReceivedBatch { from, region, root, batch } = received;
        if !batch.is_empty() {
            self.merge_records(records, &from, &region, batch).await;
        }
        differing.update(from, records.root(), root, self.world.now());
    }

    /// Merges replicated records from a peer, forwards those that are new, and sends the peer those that it lacks.
    async fn merge_records(&self, records: &Arc<ReplicatedRecords>, from: &Arc<str>, region: &str, batch: Bytes) -> BatchResult {
        let result = offload_in_order(&*self.world, WorkQueue::Records, {
            let records = records.clone();
            move || records.merge_batch(&batch)
        })
        .await;
        if result.refused > 0 {
            self.received_batches.refused.fetch_add(result.refused as u64, Relaxed);
            let why = result.why.map_or_else(|| "it is not a record".into(), |why| why.to_string());
            let line = format!("{} records of {from} are refused, the last one because {why}", result.refused);
            self.log_as(&format!("refused records {from}"), "", &line);
        }
        self.send_records_to(&result.missing_at_sender, |peer| peer.node == *from);
        // Inside a region the sender has sent them to all nodes itself.
        self.send_records_to(&result.changed, |peer| peer.node != *from && *peer.region != *region);
        result
    }

    /// Fetches all replicated records that a peer has and this node lacks. Returns the peer's root hash.
    async fn fetch_missing(&self, records: &Arc<ReplicatedRecords>, from: &Arc<str>) -> Result<u128, String> {
        if planted("nobody-compares") {
            return Ok(0);
        }
        let region = self.gossip.view().members.get(from).map(|member| member.info.region.clone()).unwrap_or_default();
        let theirs = decode_hashes(&self.fetch(from, "branches", "").await?);
        let root = theirs.iter().fold(0, |root: u128, sum| root.wrapping_add(*sum));
        let ours = self.read_replica(records, |replica| replica.branches()).await;
        let branches: Vec<u8> = (0..BRANCHES).filter(|at| theirs.get(*at) != ours.get(*at)).map(|at| at as u8).collect();
        let mut some = Vec::new();
        let mut none = BTreeMap::new();
        if !branches.is_empty() {
            let theirs = decode_hashes(&self.fetch(from, "leaves", &hex(&branches)).await?);
            for (branch, theirs) in branches.into_iter().zip(theirs.chunks(BRANCHES)) {
                let ours = self.read_replica(records, move |replica| replica.leaves(branch).to_vec()).await;
                for leaf in differing_leaves(branch, &ours, theirs) {
                    let at = usize::from(leaf) % BRANCHES;
                    if ours[at] == 0 { _ = none.insert(leaf, theirs[at]) } else { some.push(leaf) }
                }
            }
        }
        some.extend(self.fetch_leaves(records, from, &region, none).await?);
        for leaves in some.chunks(ASKED_MAX) {
            let versions = decode_versions(&self.fetch(from, "versions", &hex(&big_endian(leaves))).await?);
            let missing = self.read_replica(records, move |replica| replica.missing(&versions)).await;
            let mut missing = &missing[..];
            while !missing.is_empty() {
                let (asked, _) = missing.split_at(missing.len().min(ASKED_MAX));
                let ids: Vec<u8> = asked.iter().flat_map(|id| id.0).collect();
                let batch = self.fetch(from, "these", &hex(&ids)).await?;
                let last = self.merge_records(records, from, &region, batch).await.last;
                missing = &missing[count_answered(asked, last)..];
            }
        }
        Ok(root)
    }

    /// Fetches all records of the hash tree leaves in which this node has none: every leaf for a new node. Returns the leaves that still
    /// differ.
    async fn fetch_leaves(
        &self,
        records: &Arc<ReplicatedRecords>,
        from: &Arc<str>,
        region: &str,
        mut missing: BTreeMap<u16, u128>,
    ) -> Result<Vec<u16>, String> {
        let mut differing = Vec::new();
        while !missing.is_empty() {
            let asked: Vec<u16> = missing.keys().copied().take(ASKED_MAX).collect();
            let batch = self.fetch(from, "whole", &hex(&big_endian(&asked))).await?;
            let brought = !self.merge_records(records, from, region, batch).await.changed.is_empty();
            let still = self
                .read_replica(records, move |replica| {
                    missing.retain(|leaf, sum| {
                        let [branch, at] = [usize::from(*leaf) / BRANCHES, usize::from(*leaf) % BRANCHES];
                        replica.leaves(branch as u8).get(at) != Some(sum)
                    });
                    missing
                })
                .await;
            missing = still;
            if !brought {
                // These leaves have changed meanwhile, or contain records that this node has removed or refuses.
                differing.extend(asked.into_iter().filter(|leaf| missing.remove(leaf).is_some()));
            }
        }
        Ok(differing)
    }

    async fn read_replica<T: Send + 'static>(
        &self,
        records: &Arc<ReplicatedRecords>,
        look: impl FnOnce(&cluster::replica::Replica) -> T + Send + 'static,
    ) -> T {
        let records = records.clone();
        offload_in_order(&*self.world, WorkQueue::Records, move || records.with_replica(look)).await
    }

    async fn fetch(&self, from: &Arc<str>, page: &str, of: &str) -> Result<Bytes, String> {
        let ask = AskRequest { to: from.to_string(), path: format!("{PAGE_PREFIX}{page}"), query: of.into(), hops_left: 0 };
        match self.peers.ask(from, ask).await {
            Ok(AskReply { status: 200, body, .. }) => Ok(body),
            Ok(reply) => Err(format!("it responds with status {}", reply.status)),
            Err(unreachable) => Err(unreachable.to_string()),
        }
    }

    /// Waits until other members have a replicated record in its current version. Returns for each whether it has confirmed that.
    pub async fn wait_for_replication(&self, id: RecordId, stamp: Hlc, region: bool, within: Duration) -> Vec<(Arc<str>, bool)> {
        let view = self.operator_view();
        let others = view.members.values().filter(|member| member.name != view.me && member.liveness != MemberLiveness::Left);
        let others = others.filter(|member| !region || member.info.region == view.region);
        // A member that is gone for this node may still respond by way of another one, and then it does so quickly.
        let patience = |seen| if matches!(seen, MemberLiveness::Gone { .. }) { within.min(GONE_WAIT_MAX) } else { within };
        let names: Vec<(Arc<str>, Duration)> = others.map(|member| (member.name.clone(), patience(member.liveness))).collect();
        let begun = self.world.now();
        let mut confirmed = Vec::with_capacity(names.len());
        for some in names.chunks(ASKED_AT_ONCE) {
            let asking = some.iter().map(|(name, patience)| async move {
                let left = (begun + *patience).saturating_duration_since(self.world.now());
                (name.clone(), tokio::time::timeout(left, self.wait_until_member_holds(name, id, stamp)).await.is_ok())
            });
            confirmed.extend(futures_util::future::join_all(asking).await);
        }
        confirmed
    }

    async fn wait_until_member_holds(&self, member: &Arc<str>, id: RecordId, stamp: Hlc) {
        loop {
            let query = format!("{id}{:016x}", stamp.to_bits());
            let ask = AskRequest { to: member.to_string(), path: format!("{PAGE_PREFIX}keeps"), query, hops_left: HOPS };
            if self.forward_ask(None, ask).await.is_ok_and(|reply| reply.status == 200 && reply.body[..] == [1]) {
                return;
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    pub(super) fn records_json(&self) -> Value {
        let held = self.environment().map(|environment| environment.records.root());
        json!({
            "root": held.map(|root| format!("{root:032x}")),
            "parcels": self.received_batches.waiting().len(),
            "refused": self.received_batches.refused.load(Relaxed),
        })
    }

    /// The number of replicated records from peers that this node has refused to merge.
    pub(crate) fn refused_records(&self) -> u64 {
        self.received_batches.refused.load(Relaxed)
    }
}

/// Returns how many of the requested replicated records the peer has gone through, given the last one that it sent: a reply may be too
/// small for all. If it sent none, it has none of them.
fn count_answered(asked: &[RecordId], last: Option<RecordId>) -> usize {
    last.and_then(|last| asked.iter().rposition(|id| *id == last)).map_or(asked.len(), |at| at + 1)
}

/// Answers a peer's request to compare or fetch replicated records. `None` if the request is unknown or malformed.
pub(super) async fn page(records: &Arc<ReplicatedRecords>, world: &dyn World, page: &str, of: &str) -> Option<Bytes> {
    let records = records.clone();
    let page = page.to_string();
    let of = unhex(of)?;
    offload_in_order(world, WorkQueue::Records, move || answer(&records, &page, &of)).await
}

fn answer(records: &ReplicatedRecords, page: &str, of: &[u8]) -> Option<Bytes> {
    let leaves = || of.chunks_exact(2).take(ASKED_MAX).map(|leaf| u16::from_be_bytes([leaf[0], leaf[1]]));
    Some(match page {
        "branches" => records.with_replica(|replica| encode_hashes(&replica.branches())),
        "leaves" => records.with_replica(|replica| {
            let all: Vec<u128> = of.iter().take(BRANCHES).flat_map(|branch| replica.leaves(*branch).to_vec()).collect();
            encode_hashes(&all)
        }),
        "versions" => records.with_replica(|replica| {
            let mut into = BytesMut::new();
            let leaves: BTreeSet<u16> = leaves().cold_collect();
            for (id, version) in leaves.into_iter().flat_map(|leaf| replica.versions(leaf)).take(VERSIONS_MAX / VERSION_LENGTH) {
                into.put_slice(&id.0);
                into.put_u64_le(version);
            }
            into.freeze()
        }),
        "these" => {
            let ids = of.chunks_exact(16).take(ASKED_MAX).filter_map(|id| id.try_into().ok().map(RecordId));
            records.with_replica(|replica| replica.batch(ids, REPLY_MAX))
        }
        "whole" => records.with_replica(|replica| replica.encode_leaves(&leaves().cold_collect::<BTreeSet<_>>(), REPLY_MAX)),
        "keeps" => {
            let (id, stamp) = of.split_first_chunk::<16>()?;
            let stamp = Hlc::from_bits(u64::from_be_bytes(stamp.try_into().ok()?));
            Bytes::copy_from_slice(&[u8::from(records.is_durable(RecordId(*id), stamp))])
        }
        _ => return None,
    })
}

/// The bytes of one entry in a list of record versions: the record's id and the first eight bytes of its version.
const VERSION_LENGTH: usize = 24;

fn decode_versions(bytes: &[u8]) -> Vec<(RecordId, u64)> {
    let one = |bytes: &[u8]| {
        let (id, version) = bytes.split_first_chunk::<16>()?;
        Some((RecordId(*id), u64::from_le_bytes(version.try_into().ok()?)))
    };
    bytes.chunks_exact(VERSION_LENGTH).filter_map(one).collect()
}

fn encode_hashes(hashes: &[u128]) -> Bytes {
    hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect()
}

fn decode_hashes(bytes: &[u8]) -> Vec<u128> {
    bytes.chunks_exact(16).filter_map(|sum| sum.try_into().ok().map(u128::from_le_bytes)).collect()
}

fn big_endian(leaves: &[u16]) -> Vec<u8> {
    leaves.iter().flat_map(|leaf| leaf.to_be_bytes()).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string takes whatever is written");
        text
    })
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |digit: u8| char::from(digit).to_digit(16).map(|digit| digit as u8);
    let (pairs, rest) = text.as_bytes().as_chunks::<2>();
    rest.is_empty().then(|| pairs.iter().map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?)).collect()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::RealWorld;
    use cluster::World;
    use proptest::prelude::*;

    #[test]
    fn a_peer_is_compared_until_that_brings_no_more_records() {
        let mut differing = DifferingPeers::default();
        let begun = RealWorld::new().now();
        let at = |seconds: u64| begun + Duration::from_secs(seconds);
        let peer = || Arc::<str>::from("b");
        assert!(!differing.is_settled(at(9)), "no peer has reported");
        differing.update(peer(), 1, 2, at(0));
        assert_eq!(differing.due(1, begun + UNDER_WAY / 2), None, "a batch may be under way");
        assert!(!differing.is_settled(at(9)));
        differing.update(peer(), 1, 3, at(0));
        assert_eq!(differing.due(3, at(1)), None, "another peer has sent the same records");
        differing.update(peer(), 1, 2, at(1));
        assert_eq!((differing.due(1, at(2)), differing.due(1, at(2))), (Some((peer(), 2)), None));
        differing.in_vain.insert(peer(), (1, 2));
        differing.update(peer(), 1, 2, at(3));
        assert!(differing.due(1, at(9)).is_none() && differing.is_settled(at(9)));
        for (ours, theirs) in [(1, 3), (4, 2)] {
            differing.update(peer(), ours, theirs, at(10));
            assert_eq!(differing.due(ours, at(20)), Some((peer(), theirs)), "one of the hashes has changed");
        }
    }

    #[test]
    fn records_that_did_not_fit_into_a_reply_are_requested_again() {
        let ids = [1, 2, 3].map(|id| RecordId([id; 16]));
        assert_eq!([None, Some(ids[0]), Some(ids[2]), Some(RecordId([9; 16]))].map(|last| count_answered(&ids, last)), [3, 1, 3, 3]);
    }

    proptest! {
        #[test]
        fn hexadecimal_text_is_decoded_to_the_same_bytes(bytes: Vec<u8>, text in ".{0,40}") {
            prop_assert_eq!(unhex(&hex(&bytes)), Some(bytes));
            let _ = unhex(&text);
        }
    }
}
