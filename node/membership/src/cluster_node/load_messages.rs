//! Sends and receives messages about the load of services. They stay within a region, where every
//! member has a link to every other.

use super::ClusterNode;
use cluster::{
    gossip::Membership as _,
    load::LoadMessage,
    lock,
    log::LogLevel,
    member::Member,
    peers::{Frame, PeerInfo},
};
use std::sync::Arc;

impl ClusterNode {
    /// Returns this node and the members of its region whose links are alive, the longest-running
    /// first. The first one decides for the region which services are overloaded: it has received
    /// load reports for longest, so a node that has just started never decides without knowing the
    /// services.
    pub(crate) fn heard_in_region(&self) -> Vec<Arc<str>> {
        let view = self.gossip.view();
        let is_heard = |member: &&Member| {
            member.name == view.me || member.is_alive() && self.peers.is_peer_alive(&member.name)
        };

        let mut heard: Vec<_> = view.for_region(&view.region).filter(is_heard).collect();
        heard.sort_by_key(|member| (member.generation, &member.name));
        heard
            .into_iter()
            .map(|member| member.name.clone())
            .collect()
    }

    pub(crate) fn send_load(&self, to: &[Arc<str>], message: LoadMessage) {
        for bytes in message.encode() {
            // Without a link the message is lost, and the next one replaces it.
            for member in to.iter() {
                self.peers.send_to_node(member, Frame::Load(bytes.clone()));
            }
        }
    }

    pub(super) fn receive_load(&self, from: &PeerInfo, bytes: &[u8]) {
        if from.region != self.node_config.region {
            return;
        }
        let Some(environment) = self.environment() else {
            return;
        };

        match LoadMessage::decode(bytes) {
            Some(message) => lock(&environment.load).receive(&from.node, message, self.world.now()),
            None => self.log(
                LogLevel::Warn,
                &format!("load of {}", from.node),
                &format!("received an invalid load report from {}", from.node),
            ),
        }
    }
}
