//! Tells the other cluster members how many tokens were charged for an AI model's background job.
//! The caller may fetch the job's result through any member, which would otherwise charge for it
//! again.

use super::{ClusterNode, peer_handler::HOPS};
use bodies::cost::background::ChargedWork;
use bytes::Bytes;
use cluster::peers::AskRequest;
use futures_util::future::join_all;
use std::sync::Arc;

pub(super) const PAGE_PATH: &str = "/cost/charged";

impl ClusterNode {
    /// Tells the other members how many tokens were charged for an LLM's background job. No request
    /// waits for that. A member that misses it may charge the job once more.
    pub fn tell_charged_work(self: &Arc<Self>, id: u64, tokens: u64) {
        // There is no runtime if the request ends because the process does.
        let (Ok(runtime), node) = (tokio::runtime::Handle::try_current(), self.clone()) else {
            return;
        };

        runtime.spawn(async move {
            let view = node.operator_view();
            let others = view
                .members
                .values()
                .filter(|member| member.name != view.me && member.is_alive());

            let ask = |name: &str| AskRequest {
                to: name.into(),
                path: PAGE_PATH.into(),
                query: format!("{id}&{tokens}"),
                hops_left: HOPS,
            };

            join_all(others.map(|member| node.ask_with_retries(ask(&member.name)))).await;
        });
    }
}

pub(super) fn page(charged: &ChargedWork, query: &str) -> Option<Bytes> {
    let (id, tokens) = query.split_once('&')?;
    charged.raise(id.parse().ok()?, tokens.parse().ok()?);
    Some(Bytes::new())
}
