//! Shares the signing keys of JWT issuers between cluster members, so that an issuer is asked by
//! one node and not by all of them.

use super::ClusterNode;
use bytes::Bytes;
use cluster::{
    BoxFuture, World,
    gossip::Membership as _,
    limits::placement,
    peers::{AskReply, AskRequest},
};
use live::{
    auth::{FetchedKeys, FetchingMember, serve_to_peer},
    current_snapshot::CurrentSnapshot,
};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// The path at which peers ask this node for an issuer's keys. It is served to peers only.
pub(super) const PAGE_PATH: &str = "/issuer-keys";

/// How long a member may take to send an issuer's keys. It may have to fetch the keys first.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
struct KeysQuery {
    source: String,
    ids: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum KeysReply {
    Keys { set: String, lifetime_s: u64 },
    Error(String),
}

/// Answers a peer's request for an issuer's keys. Returns `None` if this node does not know the
/// issuer.
pub(super) async fn page(
    snapshot: &CurrentSnapshot,
    world: &dyn World,
    query: &str,
) -> Option<Bytes> {
    let KeysQuery { source, ids } = serde_json::from_str(query).ok()?;
    let reply = match serve_to_peer(snapshot, world, &source, &ids).await? {
        Ok(fetched) => KeysReply::Keys {
            set: String::from_utf8(fetched.source).ok()?,
            lifetime_s: fetched.lifetime.map_or(0, |lifetime| lifetime.as_secs()),
        },
        Err(error) => KeysReply::Error(error.to_string()),
    };

    serde_json::to_vec(&reply).ok().map(Bytes::from)
}

impl ClusterNode {
    /// Returns the live member that runs `task` for the whole cluster. Members that see each other
    /// choose the same one.
    pub(super) fn chosen_member(&self, task: &str) -> Option<Arc<str>> {
        let view = self.gossip.view();
        let members: Vec<&Arc<str>> = view
            .members
            .iter()
            .filter(|(_, member)| member.is_alive())
            .map(|(name, _)| name)
            .collect();
        let slot = placement::hash_slot(placement::member_id(task));
        Some(members[placement::owner(slot, members.iter().map(|name| &***name))?].clone())
    }

    /// Whether this node is the member that runs `task` for the whole cluster.
    pub fn is_chosen_for(&self, task: &str) -> bool {
        self.chosen_member(task)
            .is_some_and(|member| member == self.gossip.view().me)
    }

    async fn ask_fetching_member(&self, source: &str, ids: &[String]) -> Option<FetchedKeys> {
        let fetching = self
            .chosen_member(source)
            .filter(|member| *member != self.gossip.view().me)?;
        let query = serde_json::to_string(&KeysQuery {
            source: source.to_string(),
            ids: ids.to_vec(),
        })
        .ok()?;

        let ask = AskRequest {
            to: fetching.to_string(),
            path: PAGE_PATH.into(),
            query,
            hops_left: super::peer_handler::HOPS,
        };
        let within = REPLY_TIMEOUT + self.extra_answer_time;
        let AskReply {
            status: 200, body, ..
        } = tokio::time::timeout(within, self.forward_ask(None, ask))
            .await
            .ok()?
            .ok()?
        else {
            return None;
        };

        match serde_json::from_slice(&body).ok()? {
            KeysReply::Keys { set, lifetime_s } => Some(FetchedKeys {
                source: set.into_bytes(),
                lifetime: Some(Duration::from_secs(lifetime_s)),
                by: Some(fetching.clone()),
            }),
            KeysReply::Error(_) => None,
        }
    }
}

impl FetchingMember for ClusterNode {
    fn issuer_keys<'a>(
        &'a self,
        source: &'a str,
        ids: &'a [String],
    ) -> BoxFuture<'a, Option<FetchedKeys>> {
        Box::pin(self.ask_fetching_member(source, ids))
    }
}
