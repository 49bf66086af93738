//! Merges keyrings with peers, and tells them which certificate and which CAs this node has.
//!
//! The messages are addressed to no member, so no node can forward one for a node that is locked
//! out. They need a certificate and no link, so a node that has missed a rotation gets the new keys
//! too.

use super::{ClusterNode, keyring_use::TICK};
use crate::tls::authority_id;
use bytes::Bytes;
use cluster::{
    gossip::Membership as _,
    keyring::Keyring,
    lock,
    peers::{AskReply, AskRequest, PeerCallError, Reason},
    store::NodeRole,
};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

pub(super) const PAGE_PATH: &str = "/keyring";

/// Above this number, the roles of nodes that are no members are forgotten.
const ROLES_KEPT: usize = 256;

#[derive(Serialize, Deserialize)]
struct KeyringMessage {
    /// An external CA may also sign for another cluster.
    cluster: Arc<str>,
    history: u64,
    role: NodeRole,
    /// Only once the other node is known to have another history.
    keyring: Option<serde_json::Value>,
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
            certificate: self.tls()?.certificate(),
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
            let ask = AskRequest {
                path: PAGE_PATH.into(),
                query: self.keyring_message(theirs)?,
                ..AskRequest::default()
            };
            let (name, reply) = self.ask_partner(partner, ask).await.ok()?;
            let message: KeyringMessage = serde_json::from_slice(&reply.body).ok()?;
            has_differed |= message.keyring.is_some();
            theirs = Some(self.take_keyring_message(&name, message)?);
            if theirs == Some(self.keyring()?.history_digest()) {
                return Some(has_differed);
            }
        }

        None
    }

    async fn ask_partner(
        &self,
        partner: &Partner,
        ask: AskRequest,
    ) -> Result<(Arc<str>, AskReply), PeerCallError> {
        match partner {
            Partner::Linked(name, _) => Ok((name.clone(), self.peers.ask(name, ask).await?)),
            Partner::At(address) => self.peers.ask_at(*address, ask).await,
        }
    }

    pub(super) fn answer_keyring_message(&self, from: &str, message: &str) -> Option<Bytes> {
        let theirs = self.take_keyring_message(from, serde_json::from_str(message).ok()?)?;
        self.keyring_message(Some(theirs)).map(Bytes::from)
    }

    fn keyring_message(&self, their_history: Option<u64>) -> Option<String> {
        let ours = self.keyring()?;
        let history = ours.history_digest();
        let differs = their_history.is_some_and(|theirs| theirs != history);
        let keyring = if differs {
            serde_json::from_str(ours.reveal().reveal()).ok()
        } else {
            None
        };

        Some(
            json!(KeyringMessage {
                cluster: self.cluster_config.name.clone(),
                history,
                role: self.own_role()?,
                keyring
            })
            .to_string(),
        )
    }

    /// Returns the sender's history.
    fn take_keyring_message(&self, from: &str, message: KeyringMessage) -> Option<u64> {
        // Without certificates, no node is believed.
        self.tls()?;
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
