//! Hands the buckets of slow rate limits over in a rollout. A node that starts fetches them from
//! its peers, and one that leaves asks its peers to fetch them.

use super::{
    ClusterNode,
    peer_call::{Answer, CallError, Callee, Declined, Delivery, PeerCall, ReplyBody},
};
use actors::limiter::{RateReceiver, SHARDS};
use bytes::Bytes;
use cluster::{
    gossip::Membership as _, limits::RateRow, member::MemberState, offload, peers::AskRequest,
};
use futures_util::future::join_all;
use std::{cmp::Reverse, sync::Arc, time::Duration};
use tokio::time::timeout;

/// A page ends after the limiter shard with which it reaches this many rows.
const ROWS_ENOUGH: usize = 5_000;

/// How long a node that leaves waits for its peers to fetch the buckets.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct RateQuery {
    first_shard: usize,
}

pub(super) struct RatePage {
    /// The limiter shard at which the next page begins.
    next_shard: usize,
    /// Encoded, because that takes too long for a worker.
    rows: Bytes,
}

/// Asks a peer to fetch the buckets of a node that leaves.
pub(super) struct RateOffer {
    leaving: Arc<str>,
    is_for_good: bool,
}

impl PeerCall for RateQuery {
    const PATH: &'static str = "/rates";
    const DELIVERY: Delivery = Delivery::Direct;
    const TIMEOUT: Option<Duration> = None;

    type Reply = RatePage;

    fn query(&self) -> String {
        self.first_shard.to_string()
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        let first_shard = ask.query.parse().ok().filter(|shard| *shard < SHARDS)?;
        Some(Self { first_shard })
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let (limiter, world) = (at.node.limiter.clone(), at.node.world.clone());
        let page = move || {
            let mut rows = Vec::new();
            let mut next_shard = self.first_shard;
            while next_shard < SHARDS && rows.len() < ROWS_ENOUGH {
                rows.extend(limiter.rate_rows(next_shard, world.now()));
                next_shard += 1;
            }

            RatePage {
                next_shard,
                rows: RateRow::write_all(&rows).into(),
            }
        };

        Ok(offload(&*at.node.world, page).await)
    }
}

impl ReplyBody for RatePage {
    fn encode(self) -> Bytes {
        [&[self.next_shard as u8], &self.rows[..]].concat().into()
    }

    fn decode(body: Bytes) -> Option<Self> {
        Some(Self {
            next_shard: usize::from(*body.first()?),
            rows: body.slice(1..),
        })
    }
}

impl PeerCall for RateOffer {
    const PATH: &'static str = "/rates-offered";
    const DELIVERY: Delivery = Delivery::Direct;
    const TIMEOUT: Option<Duration> = None;

    type Reply = ();

    fn query(&self) -> String {
        let role = if self.is_for_good { "heir" } else { "staying" };
        format!("{role} {}", self.leaving)
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        let (role, leaving) = ask.query.split_once(' ')?;
        matches!(role, "heir" | "staying").then(|| Self {
            leaving: leaving.into(),
            is_for_good: role == "heir",
        })
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let receiver = if !self.is_for_good {
            RateReceiver::Staying
        } else if at.node.state() != MemberState::Draining {
            RateReceiver::Heir
        } else {
            return Err(Declined::Unknown);
        };

        at.node.fetch_rates_from(&self.leaving, receiver).await;
        Ok(())
    }
}

impl ClusterNode {
    /// Gives the levels of this node's buckets to the members that take its keys over when it
    /// begins to drain.
    pub async fn share_rates(&self) {
        let successors = self.rate_successors();
        let offer = RateOffer {
            leaving: self.node_name().clone(),
            is_for_good: false,
        };
        let offers = successors.iter().map(|peer| self.call(peer, &offer));
        let _ = timeout(OFFER_TIMEOUT, join_all(offers)).await;
    }

    /// Hands the buckets over for good. Call it once, after the last request.
    pub async fn hand_over_rates(&self) {
        // A peer that does not answer may have taken the tokens, so no further one is asked.
        let bequeath = async {
            let offer = RateOffer {
                leaving: self.node_name().clone(),
                is_for_good: true,
            };
            for peer in self.rate_successors() {
                if let Ok(()) | Err(CallError::Link(_)) = self.call(&peer, &offer).await {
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
            && let Ok(page) = self.call(peer, &RateQuery { first_shard: shard }).await
            && page.next_shard > shard
            && let Some(rows) = RateRow::read_all(&page.rows)
        {
            let (limiter, world) = (self.limiter.clone(), self.world.clone());
            let merge = move || limiter.merge_rate_rows(&rows, receiver, world.now());
            offload(&*self.world, merge).await;
            shard = page.next_shard;
        }
    }
}
