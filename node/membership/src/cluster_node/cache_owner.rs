//! Answers a peer's lookup of a cache key that this node owns. The answer is the cached response,
//! or permission for the peer to fetch it for the region.
//!
//! The peer fetches the response itself and sends this node a copy, so no part of its caller's
//! request reaches this node. Peers wait for a fetch in progress in the same way as local requests.

use super::{
    ClusterNode,
    cache_tier::{receive, reply},
};
use cache::{
    fetches::{FetchFailure, FetchKey, FetchLead, Turn},
    reuse::ResponseAge,
    store::Item,
    tier::{SharedItem, micros, read_key},
};
use cluster::peers::Exchange;
use config::RegionTier;
use prost::Message as _;
use proto::cache::{CacheQuestion, CacheReply, HEAD_BYTES_MAX, QUESTION_BYTES_MAX, ReplyKind};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// How often the owner of a cache key checks its link to the peer that is fetching the response.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// The time limit for answering one request of a peer for a cached response. The peer ends the
/// exchange sooner if its own request stops waiting.
const EXCHANGE_TIME_MAX: Duration = Duration::from_secs(300);

impl ClusterNode {
    pub(super) async fn answer_cache_question(
        self: Arc<Self>,
        peer: Arc<str>,
        mut exchange: Exchange,
    ) {
        if self.environment().is_some_and(|environment| {
            environment.snapshot.load().gateway.cache.region == RegionTier::Peers
        }) {
            let _ = timeout(EXCHANGE_TIME_MAX, self.answer(&peer, &mut exchange)).await;
        }
    }

    /// Answers a peer's request for a cached response. Returns `None` if the exchange has ended
    /// early.
    async fn answer(&self, peer: &str, exchange: &mut Exchange) -> Option<()> {
        let question = CacheQuestion::decode(exchange.receive(QUESTION_BYTES_MAX).await?).ok()?;
        let Some(key) = read_key(&question.key) else {
            return send(exchange, reply(ReplyKind::Nothing)).await;
        };

        let key = FetchKey {
            key,
            needs_public: question.needs_public,
            unknown_headers: None,
            is_per_caller: false,
        };
        let asked = self.world.now();
        let newer_than = asked.checked_sub(Duration::from_micros(question.fetched_within))?;

        // A peer waits for one fetch of another, and looks once more for a response that has come
        // just before its turn.
        let mut has_waited = false;
        for _ in 0..3 {
            if let Some(found) = self.find_shared(key, newer_than, asked) {
                if found.response.len() as u64
                    > question.body_max.saturating_add(HEAD_BYTES_MAX as u64 / 2)
                {
                    break;
                }

                // A large response may take longer than the peer waits for the first reply.
                send(exchange, reply(ReplyKind::Wait)).await?;
                return send(exchange, found).await;
            }

            let now = self.world.now();
            match self.cache.fetches.last_failure(key, now) {
                Some(FetchFailure::Unstorable(_)) => {
                    return send(exchange, reply(ReplyKind::Unstorable)).await;
                }
                Some(FetchFailure::Outage | FetchFailure::Error | FetchFailure::TimedOut) => break,
                None => {}
            }

            match self.cache.fetches.join(key, newer_than, now) {
                // A fetch may have ended since the lookup.
                Turn::Fetch(_) if self.find_shared(key, newer_than, asked).is_some() => {}
                Turn::Fetch(lead) => return self.let_fetch(peer, exchange, key, lead).await,
                Turn::Wait(_) if has_waited => break,
                Turn::Wait(mut fetch) => {
                    send(exchange, reply(ReplyKind::Wait)).await?;
                    while !fetch.next().await.is_ended {}
                    has_waited = true;
                }
            }
        }

        send(exchange, reply(ReplyKind::Nothing)).await
    }

    /// Looks up a cached response for a peer. Only fresh responses are shared.
    fn find_shared(
        &self,
        key: FetchKey,
        newer_than: Instant,
        asked: Instant,
    ) -> Option<CacheReply> {
        let now = self.world.now();
        let (item, began) = match self.cache.store.get(key.key)? {
            Item::Varies(names) => (SharedItem::Varies(names), asked),
            Item::Response(response)
                if response.began >= newer_than
                    && (response.freshness.is_public || !key.needs_public) =>
            {
                let usable = self
                    .cache
                    .check(response, now)
                    .filter(|usable| ResponseAge::from_usable(usable, now).stale_for.is_none())?;
                let began = usable.response.began;
                (SharedItem::Response(usable.response), began)
            }
            Item::Response(_) | Item::Compressed(..) | Item::LookedUp(..) => return None,
        };

        let fetched_after = began.saturating_duration_since(asked).as_micros() as u64;
        let fetched_ago = micros(asked.saturating_duration_since(began));
        Some(CacheReply {
            response: item.encode(),
            fetched_ago,
            fetched_after,
            ..reply(ReplyKind::Response)
        })
    }

    async fn let_fetch(
        &self,
        peer: &str,
        exchange: &mut Exchange,
        key: FetchKey,
        lead: FetchLead,
    ) -> Option<()> {
        send(exchange, reply(ReplyKind::Fetch)).await?;
        let silent = async {
            while self.peers.is_peer_alive(peer) {
                sleep(LOOK_INTERVAL).await;
            }
        };

        let result = tokio::select! {
            biased;
            result = receive(exchange, self.shared_bytes_max()) => result?,
            () = silent => return None,
        };

        let now = self.world.now();
        let failure = match result.kind() {
            ReplyKind::Response => {
                // The peer began after it was told to, however long the messages took.
                self.cache.insert_shared(
                    SharedItem::decode(result.response, lead.began, &self.cache)?,
                    key.key,
                );
                None
            }
            ReplyKind::Unstorable => Some(FetchFailure::Unstorable(None)),
            ReplyKind::Nothing | ReplyKind::Wait | ReplyKind::Fetch => Some(FetchFailure::Error),
        };

        self.cache.fetches.end(key, Some(lead), failure, now);
        Some(())
    }
}

async fn send(exchange: &mut Exchange, reply: CacheReply) -> Option<()> {
    exchange.send(&reply.encode_to_vec()).await.then_some(())
}
