//! Waits until other members have stored a change of a replicated record.

use super::{super::peer_handler::HOPS, ClusterNode, PAGE_PREFIX};
use cluster::{hybrid_clock::Hlc, member::MemberLiveness, peers::AskRequest, replica::RecordId};
use std::{sync::Arc, time::Duration};

/// How long a cluster member that seems to be down has to confirm that it has a replicated record.
const GONE_WAIT_MAX: Duration = Duration::from_millis(500);

/// Interval at which a cluster member is asked whether it has received a replicated record.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// How many cluster members are asked at the same time whether they have received a replicated record.
const ASKED_AT_ONCE: usize = 64;

impl ClusterNode {
    /// Waits until other members have a replicated record in its current version. Returns for each whether it has confirmed that.
    pub async fn wait_for_replication(&self, id: RecordId, stamp: Hlc, region: bool, within: Duration) -> Vec<(Arc<str>, bool)> {
        let view = self.operator_view();
        let others = view.members.values().filter(|member| member.name != view.me && member.liveness != MemberLiveness::Left);
        let others = others.filter(|member| !region || member.info.region == view.region);
        // A member that is gone for this node may still respond by way of another one, and then it does so quickly.
        let patience = |seen| if matches!(seen, MemberLiveness::Gone { .. }) { within.min(GONE_WAIT_MAX) } else { within };
        let names: Vec<(Arc<str>, Duration)> = others.map(|member| (member.name.clone(), patience(member.liveness))).collect();
        let begun = self.world.now();
        let mut confirmed = Vec::with_capacity(names.len());
        for some in names.chunks(ASKED_AT_ONCE) {
            let asking = some.iter().map(|(name, patience)| async move {
                let left = (begun + *patience).saturating_duration_since(self.world.now());
                (name.clone(), tokio::time::timeout(left, self.wait_until_member_holds(name, id, stamp)).await.is_ok())
            });
            confirmed.extend(futures_util::future::join_all(asking).await);
        }
        confirmed
    }

    async fn wait_until_member_holds(&self, member: &Arc<str>, id: RecordId, stamp: Hlc) {
        loop {
            let query = format!("{id}{:016x}", stamp.to_bits());
            let ask = AskRequest { to: member.to_string(), path: format!("{PAGE_PREFIX}keeps"), query, hops_left: HOPS };
            if self.forward_ask(None, ask).await.is_ok_and(|reply| reply.status == 200 && reply.body[..] == [1]) {
                return;
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }
}
