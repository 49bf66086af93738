//! Forwards an operator's queue command to the other cluster members, and publishes this node's
//! queue backlog to them.

use super::{
    ClusterNode,
    peer_call::{Answer, Callee, Declined, Json, PeerCall, escaped_json, parse_escaped_json},
};
use crate::member_api::MemberAnswer;
use cluster::{gossip::Membership as _, offload, peers::AskRequest};
use queues::QueueCommand;
use records::{RecordWriteError, ReplicatedRecords, backlogs::NodeBacklog};
use serde_json::Value;
use std::sync::Arc;

impl PeerCall for QueueCommand {
    const PATH: &'static str = "/queues/order";

    type Reply = Json<Value>;

    fn query(&self) -> String {
        escaped_json(self)
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        parse_escaped_json(ask)
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let queues = at.environment()?.queue_commands.upgrade();
        let queues = queues.ok_or(Declined::Unknown)?;
        Ok(Json(queues.carry_out(self).await))
    }
}

impl ClusterNode {
    /// Whether another member has a name that `is_named` accepts, also one that is gone or has
    /// left.
    pub fn knows_other(&self, is_named: impl Fn(&str) -> bool) -> bool {
        let view = self.gossip.view();
        view.members
            .values()
            .any(|member| member.name != view.me && is_named(&member.name))
    }

    pub async fn command_queue(&self, command: &QueueCommand) -> Vec<MemberAnswer> {
        self.call_all(command).await
    }

    pub async fn command_queue_at(&self, member: Arc<str>, command: &QueueCommand) -> MemberAnswer {
        self.call_for_operator(member, command).await
    }

    pub async fn publish_backlog(
        &self,
        records: &Arc<ReplicatedRecords>,
        backlog: NodeBacklog,
    ) -> Result<(), RecordWriteError> {
        if backlog == records.backlog_of(&backlog.node) {
            return Ok(());
        }

        let records = records.clone();
        offload(&*self.world, move || records.write_backlog(backlog))
            .await
            .map(|changed| self.send_records(&changed))
    }

    pub fn is_alive(&self, name: &str) -> bool {
        self.gossip
            .view()
            .alive()
            .any(|member| *member.name == *name)
    }
}
