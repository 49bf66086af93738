//! Exchanges bans and strikes (responses that count towards a ban) with peers. `cluster::bans` has
//! the logic.

use super::ClusterNode;
use cluster::{
    bans::{BanMessage, BanTime, Relay},
    gossip::Membership,
    log::LogLevel,
    member::MemberLiveness,
    peers::{Frame, PeerInfo},
};
use live::bans::Bans;
use std::{collections::BTreeSet, net::IpAddr};

impl ClusterNode {
    /// Sends new strikes and bans to the linked peers. Returns whether more is waiting to be sent.
    pub(crate) fn send_bans(&self, bans: &Bans, has_rules: bool) -> bool {
        let peers = self
            .peers
            .links()
            .iter()
            .map(|link| link.peer.node.clone())
            .collect::<Vec<_>>();

        let now = self.world.now();
        let (strikes, changes, is_behind) = {
            let mut keeper = bans.keeper();
            let table = bans.table();
            (
                keeper.take_strikes(has_rules, now),
                keeper.take_changes(&table, &peers, now),
                keeper.has_unsent_changes(&table),
            )
        };

        if let Some(bytes) = strikes.as_ref().map(BanMessage::encode) {
            for peer in peers.iter() {
                self.peers.send_to_node(peer, Frame::Bans(bytes.clone()));
            }
        }

        for (peer, message) in changes.iter() {
            self.peers.send_to_node(peer, Frame::Bans(message.encode()));
        }

        is_behind
    }

    pub(super) fn receive_bans(&self, from: &PeerInfo, bytes: &[u8]) {
        let Some(environment) = self.environment() else {
            return;
        };

        let Some(message) = BanMessage::decode(bytes) else {
            return self.log(
                LogLevel::Warn,
                &format!("bans of {}", from.node),
                &format!("received an invalid ban message from {}", from.node),
            );
        };

        let region = &self.node_config.region;
        let time = BanTime {
            now: self.world.now(),
            wall: self.world.wall_time(),
        };
        let received = environment.bans.receive(
            &environment.snapshot.load().reporting.bans,
            (&from.node, from.region != *region),
            message,
            time,
        );

        if let Some(reply) = received.reply {
            self.peers
                .send_to_node(&from.node, Frame::Bans(reply.encode()));
        }

        if let Some((to, message)) = received.relay {
            let bytes = message.encode();
            for link in self
                .peers
                .links()
                .iter()
                .filter(|link| (link.peer.region == *region) == (to == Relay::OwnRegion))
            {
                self.peers
                    .send_to_node(&link.peer.node, Frame::Bans(bytes.clone()));
            }
        }
    }

    pub(crate) fn member_addresses(&self) -> BTreeSet<IpAddr> {
        let view = self.gossip.view();
        let members = view
            .members
            .values()
            .filter(|member| member.liveness != MemberLiveness::Left);
        members
            .map(|member| member.info.address.ip().to_canonical())
            .collect()
    }
}
