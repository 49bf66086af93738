//! Passes an operator's order to drain an endpoint, or to end its drain, on to the other members.

use super::ClusterNode;
use crate::member_api::{DrainRequests, MemberAnswer, MemberDrainRequest};
use bytes::Bytes;
use cluster::{World, offload};
use serde_json::json;
use std::sync::Weak;

/// The internal API path at which members receive commands to drain an endpoint. It is not below
/// `/v1`, because operators can request any such path of another member with a read.
pub(super) const PAGE_PATH: &str = "/upstreams/order";

impl ClusterNode {
    /// Sends a command to begin or end an endpoint's drain to all other live members. The body of
    /// each answer is a `DrainOutcome`.
    pub async fn request_drain(&self, order: &MemberDrainRequest) -> Vec<MemberAnswer> {
        let query = config::percent::encode(&json!(order).to_string());
        self.ask_all_members(PAGE_PATH, &query).await
    }
}

/// Carries out a peer's drain order and returns the outcome as JSON. `None` for an order that this
/// release does not know.
pub(super) async fn page(
    orders: &Weak<dyn DrainRequests>,
    world: &dyn World,
    query: &str,
) -> Option<Bytes> {
    let order: MemberDrainRequest =
        serde_json::from_slice(&config::percent::decode(query.as_bytes())).ok()?;
    let orders = orders.upgrade()?;
    let outcome = offload(world, move || orders.carry_out(&order)).await;
    Some(json!(outcome).to_string().into())
}
