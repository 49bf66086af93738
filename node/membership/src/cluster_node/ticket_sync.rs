//! Sends the keys of TLS session tickets to the region's other nodes, over direct links only.

use super::{ClusterNode, keyring_use::TICK};
use bytes::Bytes;
use cluster::peers::{AskRequest, PeerInfo};
use futures_util::future::join_all;
use std::sync::Arc;

pub(super) const PAGE_PATH: &str = "/ticket-keys";

impl ClusterNode {
    fn peers_of_region(&self) -> Vec<Arc<PeerInfo>> {
        self.peers
            .links()
            .into_iter()
            .map(|link| link.peer)
            .filter(|peer| peer.region == *self.region())
            .collect()
    }

    /// Sends all keys to each new peer, and to all peers when this node has made one.
    pub(super) async fn share_ticket_keys(&self) -> ! {
        let Some(environment) = self.environment() else {
            std::future::pending::<!>().await
        };

        let mut changes = self.peers.changes();
        let mut told: Vec<Arc<PeerInfo>> = Vec::new();
        loop {
            if let Some(query) = environment.tickets.reveal() {
                let is_told = |peer: &Arc<PeerInfo>| {
                    told.iter()
                        .any(|it| it.node == peer.node && it.generation == peer.generation)
                };

                let untold: Vec<_>;
                (told, untold) = self.peers_of_region().into_iter().partition(is_told);

                let ask = AskRequest {
                    path: PAGE_PATH.into(),
                    query,
                    ..AskRequest::default()
                };
                let replies = join_all(
                    untold
                        .iter()
                        .map(|peer| self.peers.ask(&peer.node, ask.clone())),
                )
                .await;

                for (peer, reply) in untold.into_iter().zip(replies) {
                    // A peer with another keyring is asked again.
                    if reply.is_ok_and(|reply| reply.status == 200) {
                        told.push(peer);
                    }
                }
            }

            tokio::select! {
                biased;
                () = environment.tickets.made.notified() => told.clear(),
                _ = changes.changed() => {}
                () = tokio::time::sleep(TICK) => {}
            }
        }
    }

    pub(super) fn take_ticket_keys(&self, from: &str, message: &str) -> Option<Bytes> {
        self.peers_of_region()
            .iter()
            .find(|peer| *peer.node == *from)?;
        self.environment()?
            .tickets
            .merge(message)
            .map(|()| Bytes::new())
    }
}
