//! Waits until other members have stored a change of a replicated record, and learns from them
//! which nodes will never get it.

use super::{super::peer_handler::HOPS, ClusterNode};
use bytes::Bytes;
use cluster::{
    hybrid_clock::Hlc,
    member::MemberLiveness,
    peers::{AskReply, AskRequest},
    replica::RecordId,
};
use records::ReplicatedRecords;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// The reply at this path is a byte that says whether the member has stored a record, and a line
/// for each node that it refuses.
pub(crate) const CONFIRMATION_PATH: &str = "/record-confirmation";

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
            let ask = AskRequest {
                to: member.to_string(),
                path: CONFIRMATION_PATH.into(),
                query: format!("{id}{:016x}", stamp.to_bits()),
                hops_left: HOPS,
            };
            if let Ok(AskReply {
                status: 200, body, ..
            }) = self.forward_ask(None, ask).await
                && let [1, refused @ ..] = &body[..]
            {
                return String::from_utf8_lossy(refused)
                    .lines()
                    .map(|name| name.escape_debug().to_string())
                    .collect();
            }

            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    pub(crate) async fn confirmation_page(
        &self,
        records: &Arc<ReplicatedRecords>,
        query: &str,
    ) -> Option<Bytes> {
        let is_stored = super::page(records, &*self.world, "keeps", query).await?;
        Some(
            [&is_stored[..], self.refused_names().join("\n").as_bytes()]
                .concat()
                .into(),
        )
    }
}
