//! Asks the member of the region that owns a cache key for the cached response, and keeps the
//! connections for that. `cache_owner.rs` answers.
//!
//! The owner is found by rendezvous hashing among this node and the peers that have answered a
//! probe in time. A node asks only members that rank above itself, so two nodes never wait for each
//! other, even if their views of the membership differ.

use super::ClusterNode;
use cache::{
    fetches::FetchFailure,
    stored_response::StoredResponse,
    tier::{SharedItem, TierAnswer, TierLease, TierQuestion, key_bytes, micros},
};
use cluster::{
    BoxFuture,
    limits::placement::{hash_slot, owner},
    lock,
    peers::{Exchange, ExchangeConnection},
};
use config::RegionTier;
use prost::Message as _;
use proto::cache::{CacheQuestion, CacheReply, HEAD_BYTES_MAX, ReplyKind};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{
    sync::Notify,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};

/// How often the connections for sharing cached responses are updated to match the peers of the
/// region.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// How often a cache peer is probed. Probes also keep its connection open.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The minimum time for which a peer is not asked for cached responses after it has failed.
const SKIPPED_FOR: Duration = Duration::from_secs(1);

/// How long a response may take from one node to another.
pub(super) const TRANSFER_TIME: Duration = Duration::from_secs(1);

/// The peers that may be asked for cached responses.
#[derive(Default)]
pub(super) struct TierPeers(Mutex<BTreeMap<Arc<str>, Arc<TierPeer>>>);

struct TierPeer {
    connection: ExchangeConnection,
    failed: Notify,
}

struct PeerLease {
    exchange: Exchange,
    transfer_time: Duration,
}

impl TierPeers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Arc<TierPeer>>> {
        lock(&self.0)
    }
}

impl ClusterNode {
    /// Returns the number of peers with which this node currently shares cached responses.
    pub fn cache_peer_count(&self) -> usize {
        self.tier_peers.lock().len()
    }

    /// Asks the member that owns a cache key for its response. Returns `None` if this node owns the
    /// key itself.
    pub async fn ask_cache_owner(&self, question: TierQuestion) -> Option<TierAnswer> {
        let (name, peer) = {
            let peers = self.tier_peers.lock();
            let names = peers.keys().chain([self.node_name()]).map(|name| &**name);
            let (name, peer) = peers
                .iter()
                .nth(owner(hash_slot((question.url_key >> 64) as u64), names)?)?;
            (name.clone(), peer.clone())
        };

        let failed = Arc::downgrade(&peer);
        Some(self.converse(peer, question).await.unwrap_or_else(|| {
            self.tier_peers.lock().remove(&name);
            if let Some(peer) = failed.upgrade() {
                peer.failed.notify_one();
            }
            TierAnswer::Failed
        }))
    }

    /// Asks the peer that owns a cache key for its cached response, and waits for the result.
    /// Returns `None` if that peer has failed.
    async fn converse(&self, peer: Arc<TierPeer>, question: TierQuestion) -> Option<TierAnswer> {
        let asked = self.world.now();
        let bytes_max = self.shared_bytes_max();
        let fetched_within = micros(asked.saturating_duration_since(question.newer_than));
        let key = key_bytes(question.key.key);
        let body_max = self.cache.store.body_max() as u64;
        let message = CacheQuestion {
            key,
            needs_public: question.key.needs_public,
            fetched_within,
            body_max,
        };

        // The peer is let go with this block, so that its connection closes, and the exchange ends,
        // once its link is silent.
        let begin = async move {
            let mut exchange = peer.connection.open(&message.encode_to_vec()).await?;
            Some((receive(&mut exchange, bytes_max).await?, exchange))
        };

        let (mut reply, mut exchange) = timeout(question.wait, begin).await.ok()??;
        let rest = async {
            while reply.kind() == ReplyKind::Wait {
                reply = receive(&mut exchange, bytes_max).await?;
            }
            Some(())
        };

        // A fetch that takes long is no failure of the owner.
        let Ok(rest) = timeout(question.fetch_time, rest).await else {
            return Some(TierAnswer::Nothing);
        };
        rest?;

        Some(match reply.kind() {
            ReplyKind::Nothing | ReplyKind::Wait => TierAnswer::Nothing,
            ReplyKind::Unstorable => TierAnswer::Unstorable,
            ReplyKind::Fetch => TierAnswer::Fetch(Box::new(PeerLease {
                exchange,
                transfer_time: TRANSFER_TIME + self.extra_answer_time,
            })),
            ReplyKind::Response => {
                let began = asked.checked_sub(Duration::from_micros(reply.fetched_ago))?
                    + Duration::from_micros(reply.fetched_after);
                TierAnswer::Found(SharedItem::decode(
                    reply.response,
                    began.min(self.world.now()),
                    &self.cache,
                )?)
            }
        })
    }

    /// Returns the size limit of a peer's message with a cached response: the largest body that
    /// this node would cache, plus the head.
    pub(super) fn shared_bytes_max(&self) -> usize {
        self.cache.store.body_max() + HEAD_BYTES_MAX
    }

    /// Keeps a connection to each peer of the region whose link is not silent, while a route has a
    /// cache.
    pub(super) async fn connect_cache_peers(self: &Arc<Self>) -> ! {
        let mut tasks = JoinSet::new();
        let mut running = BTreeMap::<Arc<str>, AbortHandle>::new();
        loop {
            let snapshot = self
                .environment()
                .map(|environment| environment.snapshot.load_full());
            let is_used = snapshot
                .is_some_and(|it| it.uses_cache && it.gateway.cache.region == RegionTier::Peers);
            let mut wanted = if is_used {
                self.heard_in_region()
            } else {
                Vec::new()
            };

            wanted.retain(|name| name != self.node_name());
            running.retain(|name, task| {
                wanted.contains(name) && !task.is_finished() || (task.abort(), false).1
            });
            self.tier_peers
                .lock()
                .retain(|name, _| running.contains_key(name));

            for name in wanted {
                running
                    .entry(name.clone())
                    .or_insert_with(|| tasks.spawn(self.clone().keep_connected(name)));
            }

            while tasks.try_join_next().is_some() {}
            sleep(LOOK_INTERVAL).await;
        }
    }

    async fn keep_connected(self: Arc<Self>, name: Arc<str>) {
        if let Ok(connection) = self.peers.connect_for_exchanges(&name).await {
            let peer = Arc::new(TierPeer {
                connection,
                failed: Notify::new(),
            });

            while let Some(took) = self.probe(&peer).await {
                if self.environment().is_some_and(|environment| {
                    took <= environment.snapshot.load().gateway.cache.wait
                }) {
                    self.tier_peers.lock().insert(name.clone(), peer.clone());
                    if timeout(PROBE_INTERVAL, peer.failed.notified())
                        .await
                        .is_err()
                    {
                        continue;
                    }
                }

                self.tier_peers.lock().remove(&name);
                sleep(SKIPPED_FOR).await;
            }

            self.tier_peers.lock().remove(&name);
        }

        // The peer may share no responses.
        sleep(PROBE_INTERVAL).await;
    }

    /// Probes a cache peer, and returns how long it has taken to answer.
    async fn probe(&self, peer: &TierPeer) -> Option<Duration> {
        let began = self.world.now();
        let probe = async { receive(&mut peer.connection.open(&[]).await?, HEAD_BYTES_MAX).await };
        timeout(PROBE_INTERVAL, probe)
            .await
            .ok()?
            .map(|_| self.world.now() - began)
    }
}

impl TierLease for PeerLease {
    fn end(
        self: Box<Self>,
        result: Result<Arc<StoredResponse>, FetchFailure>,
    ) -> BoxFuture<'static, ()> {
        let reply = match result {
            Ok(response) => CacheReply {
                response: SharedItem::Response(response).encode(),
                ..reply(ReplyKind::Response)
            },
            Err(FetchFailure::Unstorable(_)) => reply(ReplyKind::Unstorable),
            Err(FetchFailure::Outage | FetchFailure::Error | FetchFailure::TimedOut) => {
                reply(ReplyKind::Nothing)
            }
        };

        let Self {
            mut exchange,
            transfer_time,
        } = *self;
        let hand_over = async move {
            exchange.send(&reply.encode_to_vec()).await;
            exchange.finish().await;
        };

        Box::pin(async move { _ = timeout(transfer_time, hand_over).await })
    }
}

pub(super) fn reply(kind: ReplyKind) -> CacheReply {
    CacheReply {
        kind: kind.into(),
        ..CacheReply::default()
    }
}

pub(super) async fn receive(exchange: &mut Exchange, bytes_max: usize) -> Option<CacheReply> {
    CacheReply::decode(exchange.receive(bytes_max).await?).ok()
}
