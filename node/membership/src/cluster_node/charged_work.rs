//! Tells the other cluster members how many tokens were charged for an AI model's background job.
//! The caller may fetch the job's result through any member, which would otherwise charge for it
//! again.

use super::{
    ClusterNode,
    peer_call::{Answer, Callee, Delivery, PeerCall},
};
use cluster::peers::AskRequest;
use futures_util::future::join_all;
use std::{sync::Arc, time::Duration};

pub(super) struct ChargedJob {
    id: u64,
    tokens: u64,
}

impl PeerCall for ChargedJob {
    const PATH: &'static str = "/cost/charged";
    const DELIVERY: Delivery = Delivery::Retried;
    const TIMEOUT: Option<Duration> = None;

    type Reply = ();

    fn query(&self) -> String {
        format!("{}&{}", self.id, self.tokens)
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        let (id, tokens) = ask.query.split_once('&')?;
        Some(Self {
            id: id.parse().ok()?,
            tokens: tokens.parse().ok()?,
        })
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        at.environment()?.charged_work.raise(self.id, self.tokens);
        Ok(())
    }
}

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

            let job = ChargedJob { id, tokens };
            join_all(others.map(|member| node.call(&member.name, &job))).await;
        });
    }
}
