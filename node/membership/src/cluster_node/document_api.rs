//! Calls another cluster member's internal API for configuration documents, directly or through
//! other members.

use super::{
    ClusterNode,
    peer_handler::{HOPS, reply_body},
};
use api::NoAnswer;
use bytes::Bytes;
use cluster::peers::AskRequest;
use std::time::Duration;

pub(super) const PAGE_PREFIX: &str = "/documents/";

impl ClusterNode {
    pub async fn document_page(
        &self,
        member: &str,
        page: &str,
        query: &str,
        within: Duration,
    ) -> Result<Bytes, NoAnswer> {
        let ask = AskRequest {
            to: member.into(),
            path: format!("{PAGE_PREFIX}{page}"),
            query: query.into(),
            hops_left: HOPS,
        };
        let within = within + self.extra_answer_time;

        match tokio::time::timeout(within, self.ask_with_retries(ask)).await {
            Ok(reply) => reply_body(reply),
            Err(_) => Err(format!("timed out after {}s", within.as_secs()).into()),
        }
    }
}
