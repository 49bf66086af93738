//! Admin API handlers that show the message queues of this node and of all members.

mod commands;

use crate::{
    analysis::{
        member_answers::read_answers,
        queues::{reports, stranded},
    },
    exchange::{
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
};
use api::queues::{ClusterQueues, NodeQueues};
use membership::member_api::MemberAnswer;

impl AdminRequest<'_> {
    pub(crate) fn queues(self) -> AdminResult<NodeQueues> {
        self.query.expect_empty()?;
        let node = self.node;
        Ok(Reply::json(&NodeQueues {
            items: reports(node),
            stranded: stranded(node),
        }))
    }

    pub(crate) fn cluster_queues(self) -> AdminResult<ClusterQueues> {
        self.query.expect_empty()?;
        Ok(Reply::for_all_members("/v1/queues", String::new(), merge))
    }
}

/// The reports of all members, by queue and then by node.
fn merge(answers: Vec<MemberAnswer>) -> ClusterQueues {
    // The first answer is that of this node. Every member knows what is stranded, so the others
    // would only repeat it.
    let own_name = answers.first().map(|answer| answer.member.clone());
    let (replies, silent) = read_answers::<NodeQueues>(answers);

    let mut items = Vec::new();
    let mut stranded = Vec::new();
    for (member, reply) in replies {
        items.extend(reply.items);
        if Some(member) == own_name {
            stranded = reply.stranded;
        }
    }

    items.extend(stranded);
    items.sort_by(|a, b| (&a.queue, &a.node).cmp(&(&b.queue, &b.node)));

    ClusterQueues { items, silent }
}
