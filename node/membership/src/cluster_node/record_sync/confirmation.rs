//! Waits until other members have stored a change of a replicated record, and learns from them
//! which nodes will never get it.

use super::ClusterNode;
use crate::cluster_node::peer_call::{Answer, Callee, PeerCall, ReplyBody};
use bytes::Bytes;
use cluster::{hybrid_clock::Hlc, member::MemberLiveness, peers::AskRequest, replica::RecordId};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How long a cluster member that seems to be down has to confirm that it has a replicated record.
const GONE_WAIT_MAX: Duration = Duration::from_millis(500);

/// Interval at which a cluster member is asked whether it has received a replicated record.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// How many cluster members are asked at the same time whether they have received a replicated
/// record.
const ASKED_AT_ONCE: usize = 64;

pub struct Confirmations {
    /// The other members, and whether each has confirmed the change.
    pub members: Vec<(Arc<str>, bool)>,
    /// The nodes that run, but that the cluster refuses.
    pub refused: BTreeSet<String>,
}

/// Asks whether a member has stored a version of a record.
pub(crate) struct RecordConfirmation {
    id: RecordId,
    stamp: Hlc,
}

pub(crate) struct Confirmation {
    is_stored: bool,
    /// The nodes that the member refuses.
    refused: Vec<String>,
}

impl PeerCall for RecordConfirmation {
    const PATH: &'static str = "/record-confirmation";
    const TIMEOUT: Option<Duration> = None;

    type Reply = Confirmation;

    fn query(&self) -> String {
        format!("{}{:016x}", self.id, self.stamp.to_bits())
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        let bytes = hex::decode(&ask.query).ok()?;
        let (id, stamp) = bytes.split_first_chunk()?;
        Some(Self {
            id: RecordId(*id),
            stamp: Hlc::from_bits(u64::from_be_bytes(stamp.try_into().ok()?)),
        })
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let records = at.environment()?.records.clone();
        let is_stored = move || records.is_durable(self.id, self.stamp);
        Ok(Confirmation {
            is_stored: cluster::offload_in_order(
                &*at.node.world,
                cluster::WorkQueue::Records,
                is_stored,
            )
            .await,
            refused: at.node.refused_names(),
        })
    }
}

impl ReplyBody for Confirmation {
    fn encode(self) -> Bytes {
        let refused = self.refused.join("\n");
        [&[self.is_stored.into()], refused.as_bytes()]
            .concat()
            .into()
    }

    fn decode(body: Bytes) -> Option<Self> {
        let (is_stored, refused) = body.split_first()?;
        let refused = String::from_utf8_lossy(refused);
        Some(Self {
            is_stored: *is_stored == 1,
            refused: refused
                .lines()
                .map(|name| name.escape_debug().to_string())
                .collect(),
        })
    }
}

impl ClusterNode {
    /// Waits until other members have a replicated record in its current version.
    pub async fn wait_for_replication(
        &self,
        id: RecordId,
        stamp: Hlc,
        region: bool,
        within: Duration,
    ) -> Confirmations {
        let view = self.operator_view();
        let others = view
            .members
            .values()
            .filter(|member| member.name != view.me && member.liveness != MemberLiveness::Left);
        let others = others.filter(|member| !region || member.info.region == view.region);

        // A member that is gone for this node may still respond by way of another one, and then it
        // does so quickly.
        let patience = |seen| {
            if matches!(seen, MemberLiveness::Gone { .. }) {
                within.min(GONE_WAIT_MAX)
            } else {
                within
            }
        };

        let names: Vec<(Arc<str>, Duration)> = others
            .map(|member| (member.name.clone(), patience(member.liveness)))
            .collect();
        let begun = self.world.now();
        let mut confirmed = Confirmations {
            members: Vec::with_capacity(names.len()),
            refused: BTreeSet::new(),
        };
        confirmed.refused.extend(self.refused_names());

        for some in names.chunks(ASKED_AT_ONCE) {
            let asking = some.iter().map(|(name, patience)| async move {
                let left = (begun + *patience).saturating_duration_since(self.world.now());
                (
                    name.clone(),
                    tokio::time::timeout(left, self.wait_until_member_holds(name, id, stamp))
                        .await
                        .ok(),
                )
            });

            for (name, refused) in futures_util::future::join_all(asking).await {
                confirmed.members.push((name, refused.is_some()));
                confirmed.refused.extend(refused.into_iter().flatten());
            }
        }

        confirmed
    }

    /// Returns the nodes that the member refuses.
    async fn wait_until_member_holds(
        &self,
        member: &Arc<str>,
        id: RecordId,
        stamp: Hlc,
    ) -> Vec<String> {
        loop {
            if let Ok(reply) = self.call(member, &RecordConfirmation { id, stamp }).await
                && reply.is_stored
            {
                return reply.refused;
            }

            tokio::time::sleep(ASK_AGAIN).await;
        }
    }
}
