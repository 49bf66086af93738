//! Fetches quota usage from peers when a node starts, because its disk may be empty or outdated.
//! Then waits until the node and its peers report new usage to each other.

use super::{CertificateSource, ClusterNode, admin_backend::SEES_PATH, mutual_view};
use actors::limiter::SHARDS;
use bytes::{BufMut, Bytes, BytesMut};
use cluster::{
    gossip::Membership,
    limits::{KeyOwners, QuotaRow},
    offload,
    peers::{AskReply, AskRequest},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The path at which only peers can fetch the usage of quotas. Its query is the first shard that is
/// requested.
pub(super) const PAGE_PATH: &str = "/quotas";

/// A reply with quota usage ends after the limiter shard with which it reaches this many rows, of
/// 48 bytes each.
const ROWS_ENOUGH: usize = 5_000;

/// The limit on rows in one reply with quota usage. Usage of keys that are left out is requested
/// when the keys are used.
const ROWS_MAX: usize = 40_000;

/// The interval at which a starting node again requests quota usage from peers that have not
/// replied yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The interval at which a starting node looks again at seeds that name no other node.
const SEED_INTERVAL: Duration = Duration::from_millis(250);

/// The pause between two rounds in which a starting node asks members which members they see. It is
/// multiplied by the number asked, so that a large cluster gets no more requests than a small one.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(20);

/// The result of asking a peer for its usage of quotas.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PeerQuotas {
    Received,
    /// The peer has just started as well, and waits for the quota usage of its own peers.
    StillStarting,
}

/// Returns one page of quota usage for a peer: the limiter shard at which the next page begins,
/// whether this node still waits for its own peers' usage, and the usage rows.
pub(super) async fn page(cluster_node: &ClusterNode, from: &str) -> Option<Bytes> {
    let from: usize = from.parse().ok().filter(|from| *from < SHARDS)?;
    let limiter = cluster_node.limiter.clone();

    let page = move || {
        let mut rows = Vec::new();
        let mut next = from;
        while next < SHARDS && rows.len() < ROWS_ENOUGH {
            rows.extend(limiter.quota_rows_for_peer(next));
            next += 1;
        }

        rows.truncate(ROWS_MAX);
        let mut page = BytesMut::new();
        page.put_u8(next as u8);
        page.put_u8(limiter.is_awaiting_peer_quotas().into());
        page.put_slice(&QuotaRow::write_all(&rows));
        page.freeze()
    };

    Some(offload(&*cluster_node.world, page).await)
}

impl ClusterNode {
    /// Whether the cluster may have other nodes, from which a starting node should fetch how much
    /// of each quota is used.
    pub fn expects_peers(&self) -> bool {
        self.known_at_start.0 > 0
            || !self.cluster_config.join.is_empty()
            || matches!(*self.certificate_source(), CertificateSource::Token(_))
    }

    /// Returns once this node knows what its peers have used of quotas and of slow rates, and both
    /// sides report to each other what they use from now on.
    pub(crate) async fn join_quota_counting(&self) {
        while self.seed_addresses().await.is_empty() {
            if !self.first_sync.is_pending() {
                // This is the first node of its cluster.
                return;
            }
            tokio::time::sleep(SEED_INTERVAL).await;
        }

        // First, because the caller may stop waiting before the views agree.
        self.fetch_quotas().await;
        let join = async {
            self.wait_for_mutual_view().await;
            self.limiter
                .count_with(&self.gossip.view(), self.world.now());

            // Peers have not reported to this node what they admitted meanwhile.
            self.fetch_quotas_from_all().await;
        };

        tokio::join!(biased; join, self.fetch_rates_from_all());
        self.fetch_rates_from_all().await;
    }

    pub(crate) async fn fetch_quotas_from_all(&self) {
        for peer in self.linked_peers() {
            self.fetch_quotas_from(&peer).await;
        }
    }

    async fn wait_for_mutual_view(&self) {
        loop {
            let linked = self
                .peers
                .links()
                .into_iter()
                .map(|link| (link.peer.node.clone(), link.peer.generation))
                .collect();

            let view = self.gossip.view();
            if !mutual_view::matches_links(&view, &linked) {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }

            let answers = self.ask_all_members(SEES_PATH, "").await;
            if answers.iter().all(|answer| {
                answer
                    .page
                    .as_ref()
                    .is_ok_and(|page| mutual_view::matches_page(&view, page))
            }) {
                return;
            }

            tokio::time::sleep(RETRY_INTERVAL.max(INTERVAL_PER_MEMBER * answers.len() as u32))
                .await;
        }
    }

    /// Fetches the usage of quotas from connected peers. Returns once all of them have replied, and
    /// either one of them knew the usage, or as many peers as this node knew before its start have
    /// replied that they have just started too.
    async fn fetch_quotas(&self) {
        let mut results: BTreeMap<Arc<str>, PeerQuotas> = BTreeMap::new();
        loop {
            let linked = self.linked_peers();
            for peer in &linked {
                if results.get(peer) != Some(&PeerQuotas::Received)
                    && let Some(result) = self.fetch_quotas_from(peer).await
                {
                    results.insert(peer.clone(), result);
                }
            }

            let knows = results
                .values()
                .any(|result| *result == PeerQuotas::Received);
            let all = !linked.is_empty() && linked.iter().all(|peer| results.contains_key(peer));
            if all && (knows || results.len() >= self.known_at_start.0.max(1)) {
                return;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Fetches the usage of quotas from one peer. Returns `None` if the peer does not send it.
    async fn fetch_quotas_from(&self, peer: &Arc<str>) -> Option<PeerQuotas> {
        let mut next = 0;
        let mut result = PeerQuotas::Received;
        while next < SHARDS {
            let ask = AskRequest {
                to: peer.to_string(),
                path: PAGE_PATH.into(),
                query: next.to_string(),
                hops_left: 0,
            };
            let AskReply { status, body, .. } = self.peers.ask(peer, ask).await.ok()?;
            let (Some(([then, is_starting], rows)), 200) = (body.split_first_chunk(), status)
            else {
                return None;
            };

            if usize::from(*then) <= next {
                return None;
            }

            next = usize::from(*then);
            if *is_starting != 0 {
                result = PeerQuotas::StillStarting;
            }

            if let Some(rows) = QuotaRow::read_all(rows) {
                let limiter = self.limiter.clone();
                let world = self.world.clone();
                let mut owners = KeyOwners::new(self.node_name().clone(), self.region().clone());
                owners.apply_view(&self.gossip.view(), world.now());
                offload(&*self.world, move || {
                    limiter.merge_peer_quotas(&mut owners, &rows, world.now())
                })
                .await;
            }
        }

        Some(result)
    }
}
