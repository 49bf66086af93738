//! Connects usage accounting to the cluster: lists the members, and sends usage queries to them,
//! directly or through other members.

use super::{
    ClusterNode,
    peer_call::{Answer, Callee, Declined, PeerCall},
};
use api::NoAnswer;
use bytes::Bytes;
use cluster::{BoxFuture, gossip::Membership as _, member::MemberState, peers::AskRequest};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use usage::{UsageMember, UsagePeers};

/// The crate `usage` encodes the query and its reply.
pub(super) struct UsageQuery(String);

impl PeerCall for UsageQuery {
    const PATH: &'static str = "/usage";
    const TIMEOUT: Option<Duration> = None;

    type Reply = Bytes;

    fn query(&self) -> String {
        self.0.clone()
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        Some(Self(ask.query.clone()))
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let usage = at.environment()?.usage.upgrade();
        let usage = usage.ok_or(Declined::Stopping)?;
        usage.answer(&self.0).await.ok_or(Declined::Unknown)
    }
}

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
            .filter_map(|answer| Some((answer.member, answer.reply.err()?.to_string())))
            .collect()
    }

    fn ask<'a>(
        &'a self,
        member: &'a str,
        question: String,
    ) -> BoxFuture<'a, Result<Bytes, NoAnswer>> {
        Box::pin(async move { Ok(self.call(member, &UsageQuery(question)).await?) })
    }
}
