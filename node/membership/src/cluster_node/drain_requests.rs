//! Passes an operator's order to drain an endpoint, or to end its drain, on to the other members.

use super::{
    ClusterNode,
    peer_call::{Answer, Callee, Declined, Json, PeerCall, escaped_json, parse_escaped_json},
};
use crate::member_api::{MemberAnswer, MemberDrainRequest};
use cluster::{offload, peers::AskRequest};
use serde_json::{Value, json};

impl PeerCall for MemberDrainRequest {
    const PATH: &'static str = "/upstreams/order";

    type Reply = Json<Value>;

    fn query(&self) -> String {
        escaped_json(self)
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        parse_escaped_json(ask)
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let drains = at.environment()?.drain_requests.upgrade();
        let drains = drains.ok_or(Declined::Unknown)?;
        let outcome = offload(&*at.node.world, move || drains.carry_out(&self)).await;
        Ok(Json(json!(outcome)))
    }
}

impl ClusterNode {
    /// Sends a command to begin or end an endpoint's drain to all other live members. The body of
    /// each answer is a `DrainOutcome`.
    pub async fn request_drain(&self, order: &MemberDrainRequest) -> Vec<MemberAnswer> {
        self.call_all(order).await
    }
}
