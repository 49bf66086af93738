//! Sends and receives cache purges, and asks members to confirm that they have applied a purge.
//! `cluster::purges` has the logic.

use super::{
    ClusterNode,
    peer_call::{Answer, Callee, Delivery, PeerCall},
};
use bytes::Bytes;
use cluster::{
    lock,
    log::LogLevel,
    peers::{AskRequest, Frame, PeerInfo},
    purges::{OtherCaches, PurgeMessage, PurgePosition},
};
use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The minimum time between two pushes of cache purges to peers. Purges are batched meanwhile.
const PUSH_INTERVAL: Duration = Duration::from_millis(10);

/// How often this node sends peers its positions in the logs of cache purges.
const POSITIONS_INTERVAL: Duration = Duration::from_secs(1);

/// How long a member waits for a purge before it says that it lacks it. A lost frame is sent again
/// within this time.
const CONFIRM_WAIT: Duration = Duration::from_millis(2500);

/// Asks whether a member has applied all purges before a position. An empty reply says that it has,
/// and any other is the reason.
pub(super) struct PurgeConfirmation(PurgePosition);

impl PeerCall for PurgeConfirmation {
    const PATH: &'static str = "/purges/reached";
    const DELIVERY: Delivery = Delivery::Retried;
    const TIMEOUT: Option<Duration> = Some(CONFIRM_WAIT.saturating_add(Duration::from_millis(500)));

    type Reply = Bytes;

    fn query(&self) -> String {
        format!("{}&{}", self.0.log, self.0.next)
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        let (log, next) = ask.query.split_once('&')?;
        Some(Self(PurgePosition {
            log: log.parse().ok()?,
            next: next.parse().ok()?,
        }))
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        Ok(
            match timeout(CONFIRM_WAIT, at.node.cache.reach(self.0)).await {
                Ok(_) => Bytes::new(),
                Err(_) => Bytes::from_static(b"the purge has not reached the member yet"),
            },
        )
    }
}

/// What this node knows of the caches of others.
#[derive(Default)]
pub(super) struct PeerCaches {
    /// Whether any peer has ever sent a message about purges.
    is_any_known: AtomicBool,
    digests: Mutex<OtherCaches>,
}

impl ClusterNode {
    pub(super) async fn spread_purges(&self) -> ! {
        let mut tell_at = self.world.now();
        let mut told = Vec::new();
        loop {
            let grown = self.cache.logs_grown.notified();
            let revisions = self
                .environment()
                .map(|environment| environment.snapshot.changes());
            self.push_purges();

            // Peers hear of a new cache at once: their writes have to purge it.
            let caches = self.known_caches();
            if self.world.now() >= tell_at || caches != told {
                self.peer_caches
                    .is_any_known
                    .fetch_or(!caches.is_empty(), Relaxed);
                self.tell_purge_positions(self.linked_peers().iter().map(|peer| &**peer));
                (tell_at, told) = (self.world.now() + POSITIONS_INTERVAL, caches);
            }

            let paused = async {
                sleep(PUSH_INTERVAL).await;
                let _ = timeout(tell_at.saturating_duration_since(self.world.now()), grown).await;
            };

            tokio::select! {
                biased;
                Some(()) = async { revisions?.changed().await.ok() } => {}
                () = paused => {}
            }
        }
    }

    /// Returns the digests of the cached routes of this node and of other nodes, as pairs of hop
    /// count and digest, for sending to peers.
    fn known_caches(&self) -> Vec<(u64, u64)> {
        let mut others = lock(&self.peer_caches.digests);
        others.forget_silent(self.world.now());
        self.cache.other_caches.store(others.summary(), Relaxed);
        others.told(
            self.environment()
                .map_or(0, |environment| environment.snapshot.load().cached_routes),
        )
    }

    pub(super) fn push_purges(&self) {
        let Some(pushed) = self
            .cache
            .logs()
            .map(|mut logs| logs.take_pushed(self.world.now()))
        else {
            return;
        };

        if pushed.to_region.is_empty() && pushed.to_other_regions.is_empty() {
            return;
        }

        let [to_region, to_others] = [pushed.to_region, pushed.to_other_regions]
            .map(|it| it.iter().map(PurgeMessage::encode).collect::<Vec<_>>());
        for link in self.peers.links() {
            let messages = if link.peer.region == self.node_config.region {
                &to_region
            } else {
                &to_others
            };

            // What is lost is sent again when the peer tells its positions.
            for bytes in messages.iter() {
                self.peers
                    .send_to_node(&link.peer.node, Frame::Purges(bytes.clone()));
            }
        }
    }

    /// Sends peers this node's positions in the purge logs. A cluster without a cache sends
    /// nothing. A node without one still passes on the purges of others.
    pub(super) fn tell_purge_positions<'a>(&self, peers: impl IntoIterator<Item = &'a str>) {
        let is_concerned = self.peer_caches.is_any_known.load(Relaxed)
            || self
                .environment()
                .is_some_and(|it| it.snapshot.load().uses_cache);
        if !is_concerned {
            return;
        }

        let Some(mut message) = self
            .cache
            .logs()
            .map(|mut logs| logs.positions(self.world.now()))
        else {
            return;
        };

        if let PurgeMessage::Positions(positions) = &mut message {
            OtherCaches::add_to(positions, &self.known_caches());
        }

        let bytes = message.encode();
        for peer in peers {
            self.peers.send_to_node(peer, Frame::Purges(bytes.clone()));
        }
    }

    pub(super) fn receive_purges(&self, from: &PeerInfo, bytes: &[u8]) {
        let Some(message) = PurgeMessage::decode(bytes) else {
            return self.log(
                LogLevel::Warn,
                &format!("purges of {}", from.node),
                &format!("received an invalid cache purge message from {}", from.node),
            );
        };

        self.peer_caches.is_any_known.store(true, Relaxed);
        if let PurgeMessage::Positions(positions) = &message {
            let mut others = lock(&self.peer_caches.digests);
            others.hear(&from.node, positions, self.world.now());
            if self.cache.other_caches.swap(others.summary(), Relaxed) != others.summary() {
                self.cache.logs_grown.notify_waiters();
            }
        }

        for reply in self
            .cache
            .receive_purges(message, from.region != self.node_config.region)
        {
            self.peers
                .send_to_node(&from.node, Frame::Purges(reply.encode()));
        }
    }

    /// Waits until a member has applied all cache purges before `position`. The error says why that
    /// could not be confirmed.
    pub async fn confirm_purge(&self, member: &str, position: PurgePosition) -> Result<(), String> {
        match self.call(member, &PurgeConfirmation(position)).await {
            Ok(why) if why.is_empty() => Ok(()),
            Ok(why) => Err(String::from_utf8_lossy(&why).into()),
            Err(error) => Err(error.to_string()),
        }
    }
}
