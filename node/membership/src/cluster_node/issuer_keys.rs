//! Shares the signing keys of JWT issuers between cluster members, so that an issuer is asked by
//! one node and not by all of them.

use super::{
    ClusterNode,
    peer_call::{Answer, Callee, Declined, Json, PeerCall},
};
use cluster::{BoxFuture, gossip::Membership as _, limits::placement, peers::AskRequest};
use live::auth::{FetchedKeys, FetchingMember, serve_to_peer};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// How long a member may take to send an issuer's keys. It may have to fetch the keys first.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
pub(super) struct KeysQuery {
    source: String,
    ids: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum KeysReply {
    Keys { set: String, lifetime_s: u64 },
    Error(String),
}

impl PeerCall for KeysQuery {
    const PATH: &'static str = "/issuer-keys";
    const TIMEOUT: Option<Duration> = Some(REPLY_TIMEOUT);

    type Reply = Json<KeysReply>;

    fn query(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        serde_json::from_str(&ask.query).ok()
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let snapshot = &at.environment()?.snapshot;
        let served = serve_to_peer(snapshot, &*at.node.world, &self.source, &self.ids).await;

        Ok(Json(match served.ok_or(Declined::Unknown)? {
            Ok(fetched) => KeysReply::Keys {
                set: String::from_utf8(fetched.source).or(Err(Declined::Unknown))?,
                lifetime_s: fetched.lifetime.map_or(0, |lifetime| lifetime.as_secs()),
            },
            Err(error) => KeysReply::Error(error.to_string()),
        }))
    }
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
        let query = KeysQuery {
            source: source.into(),
            ids: ids.to_vec(),
        };

        let Json(reply) = self.call(&fetching, &query).await.ok()?;
        match reply {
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
