//! Passes an operator's change of log levels on to the other members.

use super::ClusterNode;
use crate::{log_order::LogOrder, member_api::MemberAnswer};
use bytes::Bytes;
use cluster::log::NodeLog;
use serde_json::json;

/// The internal API path for changes of log levels. It is not below `/v1`, because operators can
/// request any such path of another member with a read.
pub(super) const PAGE_PATH: &str = "/log/order";

impl ClusterNode {
    /// Sends the order to all other live members. The body of each answer is a `LogLevelReport`.
    pub async fn order_log_levels(&self, order: &LogOrder) -> Vec<MemberAnswer> {
        let query = config::percent::encode(&json!(order.to_request()).to_string());
        self.ask_all_members(PAGE_PATH, &query).await
    }
}

/// Carries out a peer's order. `None` for an order that this release does not know.
pub(super) fn page(log: &NodeLog, query: &str) -> Option<Bytes> {
    let request = serde_json::from_slice(&config::percent::decode(query.as_bytes())).ok()?;
    let report = LogOrder::of(&request).ok()?.carry_out(log);
    Some(json!(report).to_string().into())
}
