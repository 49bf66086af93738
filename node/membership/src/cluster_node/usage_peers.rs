//! Connects usage accounting to the cluster: lists the members, and sends usage queries to them,
//! directly or through other members.

use super::{
    ClusterNode,
    peer_handler::{HOPS, reply_body},
};
use api::NoAnswer;
use bytes::Bytes;
use cluster::{BoxFuture, gossip::Membership as _, member::MemberState, peers::AskRequest};
use std::{collections::BTreeMap, sync::Arc};
use usage::{UsageMember, UsagePeers};

pub(super) const PAGE_PATH: &str = "/usage";

impl UsagePeers for ClusterNode {
    fn members(&self) -> Vec<UsageMember> {
        let view = self.gossip.view();
        let members = view.alive().map(|member| UsageMember {
            name: member.name.clone(),
            region: member.info.region.clone(),
            generation: member.generation,
            is_leaving: matches!(member.info.state, MemberState::Draining | MemberState::Left),
        });
        members.collect()
    }

    fn linked(&self) -> BTreeMap<Arc<str>, u64> {
        self.peers
            .links()
            .into_iter()
            .map(|link| (link.peer.node.clone(), link.peer.generation))
            .collect()
    }

    fn gone(&self) -> Vec<(Arc<str>, String)> {
        self.gone_members(self.world.now())
            .into_iter()
            .filter_map(|answer| Some((answer.member, answer.page.err()?.to_string())))
            .collect()
    }

    fn ask<'a>(
        &'a self,
        member: &'a str,
        question: String,
    ) -> BoxFuture<'a, Result<Bytes, NoAnswer>> {
        let ask = AskRequest {
            to: member.into(),
            path: PAGE_PATH.into(),
            query: question,
            hops_left: HOPS,
        };
        Box::pin(async move { reply_body(self.forward_ask(None, ask).await) })
    }
}
