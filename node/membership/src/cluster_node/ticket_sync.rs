//! Sends the keys of TLS session tickets to the region's other nodes, over direct links only.

use super::{
    ClusterNode,
    keyring_use::TICK,
    peer_call::{Answer, Callee, Declined, Delivery, PeerCall},
};
use cluster::peers::{AskRequest, PeerInfo};
use futures_util::future::join_all;
use std::{sync::Arc, time::Duration};

pub(super) struct TicketKeyOffer(String);

impl PeerCall for TicketKeyOffer {
    const PATH: &'static str = "/ticket-keys";
    const DELIVERY: Delivery = Delivery::Unaddressed;
    const TIMEOUT: Option<Duration> = None;

    type Reply = ();

    fn query(&self) -> String {
        self.0.clone()
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        Some(Self(ask.query.clone()))
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let peers = at.node.peers_of_region();
        if !peers.iter().any(|peer| *peer.node == *at.from) {
            return Err(Declined::Unknown);
        }

        at.environment()?
            .tickets
            .merge(&self.0)
            .ok_or(Declined::Unknown)
    }
}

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

                let offer = TicketKeyOffer(query);
                let calls = untold.iter().map(|peer| self.call(&peer.node, &offer));
                let replies = join_all(calls).await;

                for (peer, reply) in untold.into_iter().zip(replies) {
                    // A peer with another keyring is asked again.
                    if reply.is_ok() {
                        told.push(peer);
                    }
                }
            }

            tokio::select! {
                biased;
                () = environment.tickets.created.notified() => told.clear(),
                _ = changes.changed() => {}
                () = tokio::time::sleep(TICK) => {}
            }
        }
    }
}
