//! Fetches quota usage from peers when a node starts, because its disk may be empty or outdated.
//! Then waits until the node and its peers report new usage to each other.

use super::{
    CertificateSource, ClusterNode,
    admin_backend::SEES_PATH,
    mutual_view,
    peer_call::{Answer, Callee, Delivery, PeerCall, ReplyBody},
};
use actors::limiter::SHARDS;
use bytes::Bytes;
use cluster::{
    gossip::Membership,
    limits::{KeyOwners, QuotaRow},
    offload,
    peers::AskRequest,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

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

pub(super) struct QuotaQuery {
    first_shard: usize,
}

pub(super) struct QuotaPage {
    /// The limiter shard at which the next page begins.
    next_shard: usize,
    /// Whether the node still waits for the usage of its own peers.
    is_starting: bool,
    /// Encoded, because that takes too long for a worker.
    rows: Bytes,
}

impl PeerCall for QuotaQuery {
    const PATH: &'static str = "/quotas";
    const DELIVERY: Delivery = Delivery::Direct;
    const TIMEOUT: Option<Duration> = None;

    type Reply = QuotaPage;

    fn query(&self) -> String {
        self.first_shard.to_string()
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        let first_shard = ask.query.parse().ok().filter(|shard| *shard < SHARDS)?;
        Some(Self { first_shard })
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let limiter = at.node.limiter.clone();
        let page = move || {
            let mut rows = Vec::new();
            let mut next_shard = self.first_shard;
            while next_shard < SHARDS && rows.len() < ROWS_ENOUGH {
                rows.extend(limiter.quota_rows_for_peer(next_shard));
                next_shard += 1;
            }

            rows.truncate(ROWS_MAX);
            QuotaPage {
                next_shard,
                is_starting: limiter.is_awaiting_peer_quotas(),
                rows: QuotaRow::write_all(&rows).into(),
            }
        };

        Ok(offload(&*at.node.world, page).await)
    }
}

impl ReplyBody for QuotaPage {
    fn encode(self) -> Bytes {
        let head = [self.next_shard as u8, self.is_starting.into()];
        [&head[..], &self.rows].concat().into()
    }

    fn decode(body: Bytes) -> Option<Self> {
        let [next_shard, is_starting] = *body.first_chunk()?;
        Some(Self {
            next_shard: next_shard.into(),
            is_starting: is_starting != 0,
            rows: body.slice(2..),
        })
    }
}

impl ClusterNode {
    /// Whether the cluster may have other nodes, from which a starting node should fetch how much
    /// of each quota is used.
    pub fn expects_peers(&self) -> bool {
        self.earlier_peers.count() > 0
            || !self.cluster_config.join.is_empty()
            || matches!(*self.identity.source(), CertificateSource::Token(_))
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
                    .reply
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
            if all && (knows || results.len() >= self.earlier_peers.count().max(1)) {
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
            let query = QuotaQuery { first_shard: next };
            let page = self.call(peer, &query).await.ok()?;
            if page.next_shard <= next {
                return None;
            }

            next = page.next_shard;
            if page.is_starting {
                result = PeerQuotas::StillStarting;
            }

            if let Some(rows) = QuotaRow::read_all(&page.rows) {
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
