//! Calls another cluster member's internal API for configuration documents, directly or through
//! other members.

use super::{
    ClusterNode,
    peer_call::{Answer, CallError, Callee, Declined, Delivery, PeerCall},
};
use api::NoAnswer;
use bytes::Bytes;
use cluster::peers::AskRequest;
use std::time::Duration;

/// The crate `documents` names the operations, and encodes their queries and replies.
pub(super) struct DocumentCall {
    operation: String,
    query: String,
}

impl PeerCall for DocumentCall {
    const PATH: &'static str = "/documents/";
    const DELIVERY: Delivery = Delivery::Retried;

    type Reply = Bytes;

    fn path(&self) -> String {
        format!("{}{}", Self::PATH, self.operation)
    }

    fn query(&self) -> String {
        self.query.clone()
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        Some(Self {
            operation: ask.path.strip_prefix(Self::PATH)?.into(),
            query: ask.query.clone(),
        })
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let documents = at.environment()?.document_api.upgrade();
        let documents = documents.ok_or(Declined::Stopping)?;
        let reply = documents.handle(self.operation, self.query).await;
        reply.ok_or(Declined::Unknown)
    }
}

impl ClusterNode {
    pub async fn call_documents(
        &self,
        member: &str,
        page: &str,
        query: &str,
        within: Duration,
    ) -> Result<Bytes, NoAnswer> {
        let call = DocumentCall {
            operation: page.into(),
            query: query.into(),
        };
        let reply = self
            .call_by(member, &call, DocumentCall::DELIVERY, Some(within))
            .await;
        reply.map_err(|error| match error {
            CallError::TimedOut => format!(
                "timed out after {}s",
                (within + self.extra_answer_time).as_secs()
            )
            .into(),
            other => other.into(),
        })
    }
}
