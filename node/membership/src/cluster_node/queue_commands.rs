//! Forwards an operator's queue command to the other cluster members, and publishes this node's
//! queue backlog to them.

use super::ClusterNode;
use crate::member_api::{MemberAnswer, QueueCommands};
use bytes::Bytes;
use cluster::{gossip::Membership as _, offload};
use queues::QueueCommand;
use records::{RecordWriteError, ReplicatedRecords, backlogs::NodeBacklog};
use std::sync::{Arc, Weak};

pub(super) const PAGE_PATH: &str = "/queues/order";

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
        self.ask_all_members(PAGE_PATH, &query_of(command)).await
    }

    pub async fn command_queue_at(&self, member: Arc<str>, command: &QueueCommand) -> MemberAnswer {
        self.ask_member(member, PAGE_PATH, &query_of(command)).await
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

fn query_of(command: &QueueCommand) -> String {
    config::percent::encode(&serde_json::json!(command).to_string()).to_string()
}

/// Carries out an operator's queue command that a peer has forwarded, and returns the result as
/// JSON. `None` for a command that this release does not know.
pub(super) async fn page(queues: &Weak<dyn QueueCommands>, query: &str) -> Option<Bytes> {
    let command = serde_json::from_slice(&config::percent::decode(query.as_bytes())).ok()?;
    Some(
        queues
            .upgrade()?
            .carry_out(command)
            .await
            .to_string()
            .into(),
    )
}
