//! Hands the buckets of slow rate limits over in a rollout. A node that starts fetches them from
//! its peers, and one that leaves asks its peers to fetch them.

use super::ClusterNode;
use actors::limiter::{RateReceiver, SHARDS};
use bytes::{BufMut, Bytes, BytesMut};
use cluster::{
    gossip::Membership as _,
    limits::RateRow,
    member::MemberState,
    offload,
    peers::{AskReply, AskRequest},
};
use futures_util::future::join_all;
use std::{cmp::Reverse, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The path at which only peers can fetch the buckets. Its query is the first shard that is
/// requested.
pub(super) const PAGE_PATH: &str = "/rates";

/// The path at which a node that leaves asks a peer to fetch them. Its query is one of the two
/// words below, a space, and the name of that node.
pub(super) const OFFER_PATH: &str = "/rates-offered";
const AS_STAYING: &str = "staying";
const AS_HEIR: &str = "heir";

/// A page ends after the limiter shard with which it reaches this many rows.
const ROWS_ENOUGH: usize = 5_000;

/// How long a node that leaves waits for its peers to fetch the buckets.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns one page of buckets: the shard at which the next page begins, and the rows.
pub(super) async fn page(cluster_node: &ClusterNode, from: &str) -> Option<Bytes> {
    let from: usize = from.parse().ok().filter(|from| *from < SHARDS)?;
    let (limiter, world) = (cluster_node.limiter.clone(), cluster_node.world.clone());
    let page = move || {
        let mut rows = Vec::new();
        let mut next = from;
        while next < SHARDS && rows.len() < ROWS_ENOUGH {
            rows.extend(limiter.rate_rows(next, world.now()));
            next += 1;
        }

        let mut page = BytesMut::new();
        page.put_u8(next as u8);
        page.put_slice(&RateRow::write_all(&rows));
        page.freeze()
    };

    Some(offload(&*cluster_node.world, page).await)
}

impl ClusterNode {
    /// Gives the levels of this node's buckets to the members that take its keys over when it
    /// begins to drain.
    pub async fn share_rates(&self) {
        let successors = self.rate_successors();
        let offers = successors
            .iter()
            .map(|peer| self.offer_rates(peer, AS_STAYING));
        let _ = timeout(OFFER_TIMEOUT, join_all(offers)).await;
    }

    /// Hands the buckets over for good. Call it once, after the last request.
    pub async fn hand_over_rates(&self) {
        // A peer that does not answer may have taken the tokens, so no further one is asked.
        let bequeath = async {
            for peer in self.rate_successors() {
                if self.offer_rates(&peer, AS_HEIR).await != Some(false) {
                    return;
                }
            }
        };

        let _ = tokio::join!(biased; timeout(OFFER_TIMEOUT, bequeath), self.share_rates());
    }

    /// Returns the linked peers that stay, those of this region if there are any. The one that has
    /// started last comes first, because a rollout has replaced it already.
    fn rate_successors(&self) -> Vec<Arc<str>> {
        if !self.limiter.has_slow_rates() {
            return Vec::new();
        }

        let view = self.gossip.view();
        let mut staying: Vec<_> = view
            .alive()
            .filter(|member| member.info.state != MemberState::Draining)
            .filter(|member| self.peers.is_peer_alive(&member.name))
            .collect();
        if staying.iter().any(|it| it.info.region == view.region) {
            staying.retain(|member| member.info.region == view.region);
        }

        staying.sort_by_key(|member| Reverse(member.generation));
        staying.iter().map(|member| member.name.clone()).collect()
    }

    /// Returns whether the peer has accepted, or `None` if it has not answered.
    async fn offer_rates(&self, peer: &Arc<str>, role: &str) -> Option<bool> {
        let ask = AskRequest {
            to: peer.to_string(),
            path: OFFER_PATH.into(),
            query: format!("{role} {}", self.node_name()),
            hops_left: 0,
        };
        let reply = self.peers.ask(peer, ask).await.ok()?;
        Some(reply.status == 200)
    }

    pub(super) async fn accept_rate_offer(&self, query: &str) -> Option<Bytes> {
        let (receiver, peer) = match query.split_once(' ')? {
            (AS_STAYING, peer) => (RateReceiver::Staying, peer),
            (AS_HEIR, peer) if self.state() != MemberState::Draining => (RateReceiver::Heir, peer),
            _ => return None,
        };

        self.fetch_rates_from(peer, receiver).await;
        Some(Bytes::new())
    }

    pub(super) async fn fetch_rates_from_all(&self) {
        if self.limiter.has_slow_rates() {
            let peers = self.linked_peers();
            let fetches = peers
                .iter()
                .map(|peer| self.fetch_rates_from(peer, RateReceiver::Starting));
            join_all(fetches).await;
        }
    }

    /// Merges a peer's pages for as long as it sends valid ones.
    async fn fetch_rates_from(&self, peer: &str, receiver: RateReceiver) {
        let mut shard = 0;
        while shard < SHARDS
            && let Some((next, rows)) = self.fetch_rate_page(peer, shard).await
        {
            let (limiter, world) = (self.limiter.clone(), self.world.clone());
            let merge = move || limiter.merge_rate_rows(&rows, receiver, world.now());
            offload(&*self.world, merge).await;
            shard = next;
        }
    }

    /// Returns the shard at which the next page begins, and the rows.
    async fn fetch_rate_page(&self, peer: &str, shard: usize) -> Option<(usize, Vec<RateRow>)> {
        let ask = AskRequest {
            to: peer.into(),
            path: PAGE_PATH.into(),
            query: shard.to_string(),
            hops_left: 0,
        };
        let AskReply { status, body, .. } = self.peers.ask(peer, ask).await.ok()?;

        let (next, rows) = body.split_first()?;
        let next = usize::from(*next);
        if status != 200 || next <= shard {
            return None;
        }
        Some((next, RateRow::read_all(rows)?))
    }
}
