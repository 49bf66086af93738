//! Lets one cluster member refresh a login session on behalf of all nodes, because an issuer that
//! sees a refresh token twice ends the session.

use super::{ClusterNode, MemberEnvironment};
use bytes::Bytes;
use cluster::{
    BoxFuture,
    gossip::Membership as _,
    peers::{AskReply, AskRequest},
};
use live::auth::{LoginError, RefreshRequest, RefreshingMember};
use std::time::Duration;

/// The path at which peers ask this node to refresh a session. It is served to peers only.
pub(super) const PAGE_PATH: &str = "/refresh-session";

/// How long a member may take to refresh a session. It may have to ask the issuer three times.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Refreshes a session for a peer and returns the result as JSON. `None` if this node does not have
/// the provider.
pub(super) async fn page(environment: &MemberEnvironment, query: &str) -> Option<Bytes> {
    let order: RefreshRequest = serde_json::from_str(query).ok()?;
    let login = environment
        .snapshot
        .load()
        .logins
        .as_ref()?
        .named(&order.provider)?
        .login
        .clone();

    if *login.policy.issuer != order.issuer {
        return None;
    }

    login
        .refresh(order, &environment.outbound, None)
        .json()
        .await
}

impl RefreshingMember for ClusterNode {
    fn refresh<'a>(
        &'a self,
        order: &'a RefreshRequest,
    ) -> BoxFuture<'a, Option<Result<Bytes, LoginError>>> {
        Box::pin(async move {
            let owner = self
                .chosen_member(&format!("session {}", order.session))
                .filter(|member| *member != self.gossip.view().me)?;
            let query = serde_json::to_string(order).ok()?;
            let ask = AskRequest {
                to: owner.to_string(),
                path: PAGE_PATH.into(),
                query,
                hops_left: super::peer_handler::HOPS,
            };

            match tokio::time::timeout(REPLY_TIMEOUT, self.forward_ask(None, ask)).await {
                Ok(Ok(AskReply {
                    status: 200, body, ..
                })) => Some(Ok(body)),
                Ok(Ok(AskReply { status: 404, .. })) => None,
                _ => Some(Err(LoginError::MemberSilent { owner })),
            }
        })
    }
}
