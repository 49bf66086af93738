//! Merges keyrings with peers, and tells them which certificate and which CAs this node has.
//!
//! The messages are addressed to no member, so no node can forward one for a node that is locked
//! out. They need a certificate and no link, so a node that has missed a rotation gets the new keys
//! too.

use super::{
    ClusterNode,
    keyring_use::TICK,
    peer_call::{
        Answer, CallError, Callee, Declined, Delivery, Json, PeerCall, read_reply, request,
    },
};
use crate::tls::authority_id;
use cluster::{
    gossip::Membership as _,
    keyring::Keyring,
    lock,
    peers::{AskRequest, Reason},
    store::NodeRole,
};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

/// Above this number, the roles of nodes that are no members are forgotten.
const ROLES_KEPT: usize = 256;

#[derive(Serialize, Deserialize)]
pub(super) struct KeyringMessage {
    /// An external CA may also sign for another cluster.
    cluster: Arc<str>,
    history: u64,
    role: NodeRole,
    /// Only once the other node is known to have another history.
    keyring: Option<serde_json::Value>,
}

impl PeerCall for KeyringMessage {
    const PATH: &'static str = "/keyring";
    const DELIVERY: Delivery = Delivery::Unaddressed;
    const TIMEOUT: Option<Duration> = None;

    type Reply = Json<Self>;

    fn query(&self) -> String {
        json!(self).to_string()
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        serde_json::from_str(&ask.query).ok()
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let theirs = at.node.take_keyring_message(at.from, self);
        let ours = theirs.and_then(|theirs| at.node.keyring_message(Some(theirs)));
        ours.map(Json).ok_or(Declined::Unknown)
    }
}

enum Partner {
    /// A linked peer with its generation.
    Linked(Arc<str>, u64),
    /// A node that has other secrets.
    At(SocketAddr),
}

impl ClusterNode {
    pub(super) fn own_role(&self) -> Option<NodeRole> {
        let signs = self
            .authorities()
            .iter()
            .map(|authority| (authority.region.clone(), authority_id(authority)))
            .collect();
        Some(NodeRole {
            certificate: self.identity.tls()?.certificate(),
            signs,
            signed: BTreeMap::new(),
        })
    }

    pub(super) async fn sync_keyring(&self) -> ! {
        let mut changes = self.peers.changes();
        let (mut own, mut told, mut attempts) = (None, BTreeSet::new(), BTreeMap::new());
        loop {
            let state = self
                .keyring()
                .map(|keyring| keyring.history_digest())
                .zip(self.own_role());
            if std::mem::replace(&mut own, state) != own {
                told.clear();
            }

            let links = self.peers.links();
            let linked: BTreeSet<_> = links
                .iter()
                .map(|link| (link.peer.node.clone(), link.peer.generation))
                .collect();
            told.retain(|peer| linked.contains(peer));

            let mut partners: Vec<_> = linked
                .difference(&told)
                .map(|(name, generation)| Partner::Linked(name.clone(), *generation))
                .collect();

            let refused = self
                .peers
                .failed_links()
                .into_iter()
                .filter(|link| link.refused == Some(Reason::Secrets));
            let before = std::mem::replace(
                &mut attempts,
                refused.map(|link| (link.address, link.attempts)).collect(),
            );

            partners.extend(
                attempts
                    .iter()
                    .filter(|(at, count)| before.get(at) != Some(count))
                    .map(|(at, _)| Partner::At(*at)),
            );

            let results = join_all(
                partners
                    .iter()
                    .map(|partner| self.exchange_keyrings(partner)),
            )
            .await;

            for (partner, result) in partners.into_iter().zip(results) {
                match (partner, result) {
                    (Partner::Linked(name, generation), Some(_)) => {
                        _ = told.insert((name, generation))
                    }
                    (Partner::At(_), Some(true)) => self.peers.dial_again(),
                    _ => {}
                }
            }

            tokio::select! {
                biased;
                () = self.secrets.unsent.notified() => {}
                _ = changes.changed() => {}
                () = tokio::time::sleep(TICK) => {}
            }
        }
    }

    /// Returns whether the histories have differed, or `None` if they still may.
    async fn exchange_keyrings(&self, partner: &Partner) -> Option<bool> {
        let mut theirs = None;
        let mut has_differed = false;
        for _ in 0..2 {
            let ours = self.keyring_message(theirs)?;
            let (name, Json(message)) = self.call_partner(partner, &ours).await.ok()?;
            has_differed |= message.keyring.is_some();
            theirs = Some(self.take_keyring_message(&name, message)?);
            if theirs == Some(self.keyring()?.history_digest()) {
                return Some(has_differed);
            }
        }

        None
    }

    async fn call_partner(
        &self,
        partner: &Partner,
        message: &KeyringMessage,
    ) -> Result<(Arc<str>, Json<KeyringMessage>), CallError> {
        match partner {
            Partner::Linked(name, _) => Ok((name.clone(), self.call(name, message).await?)),
            Partner::At(address) => {
                let ask = request(
                    "",
                    message.path(),
                    message.query(),
                    KeyringMessage::DELIVERY,
                );
                let (name, reply) = self.peers.ask_at(*address, ask).await?;
                Ok((name, read_reply(reply)?))
            }
        }
    }

    fn keyring_message(&self, their_history: Option<u64>) -> Option<KeyringMessage> {
        let ours = self.keyring()?;
        let history = ours.history_digest();
        let differs = their_history.is_some_and(|theirs| theirs != history);
        let keyring = if differs {
            serde_json::from_str(ours.reveal().reveal()).ok()
        } else {
            None
        };

        Some(KeyringMessage {
            cluster: self.cluster_config.name.clone(),
            history,
            role: self.own_role()?,
            keyring,
        })
    }

    /// Returns the sender's history.
    fn take_keyring_message(&self, from: &str, message: KeyringMessage) -> Option<u64> {
        // Without certificates, no node is believed.
        self.identity.tls()?;
        if message.cluster != self.cluster_config.name {
            return None;
        }

        self.remember_role(from, message.role);
        if let Some(theirs) = message
            .keyring
            .and_then(|keyring| keyring.to_string().parse::<Keyring>().ok())
        {
            self.replace_keyring(|ours| Some(ours?.merged(&theirs)));
        }

        Some(message.history)
    }

    pub(super) fn remember_role(&self, name: &str, mut role: NodeRole) {
        let view = self.gossip.view();
        let mut roles = lock(&self.secrets.roles);
        role.signed = roles
            .get(name)
            .map(|earlier| earlier.signed.clone())
            .unwrap_or_default();
        role.signed.extend(role.signs.clone());

        if *role.certificate.node == *name && roles.get(name) != Some(&role) {
            if roles.len() >= view.members.len() + ROLES_KEPT {
                roles.retain(|name, _| view.members.contains_key(name));
            }
            roles.insert(name.into(), role);
            self.secrets.unstored.notify_one();
        }
    }
}
