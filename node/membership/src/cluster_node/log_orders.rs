//! Passes an operator's change of log levels on to the other members.

use super::{
    ClusterNode,
    peer_call::{Answer, Callee, Json, PeerCall, escaped_json, parse_escaped_json},
};
use crate::{log_order::LogOrder, member_api::MemberAnswer};
use cluster::peers::AskRequest;
use serde_json::{Value, json};

pub(super) struct LogLevelOrder(LogOrder);

impl PeerCall for LogLevelOrder {
    const PATH: &'static str = "/log/order";

    type Reply = Json<Value>;

    fn query(&self) -> String {
        escaped_json(&self.0.to_request())
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        LogOrder::from_request(&parse_escaped_json(ask)?)
            .ok()
            .map(Self)
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        Ok(Json(json!(self.0.carry_out(at.node.world.log()))))
    }
}

impl ClusterNode {
    /// Sends the order to all other live members. The body of each answer is a `LogLevelReport`.
    pub async fn order_log_levels(&self, order: &LogOrder) -> Vec<MemberAnswer> {
        self.call_all(&LogLevelOrder(*order)).await
    }
}
