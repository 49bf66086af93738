//! Lets one cluster member refresh a login session on behalf of all nodes, because an issuer that
//! sees a refresh token twice ends the session.

use super::{
    ClusterNode, MemberEnvironment,
    peer_call::{Answer, CallError, Callee, Declined, PeerCall},
};
use bytes::Bytes;
use cluster::{BoxFuture, gossip::Membership as _, peers::AskRequest};
use live::auth::{LoginError, RefreshRequest, RefreshingMember};
use std::time::Duration;

/// How long a member may take to refresh a session. It may have to ask the issuer three times.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

impl PeerCall for RefreshRequest {
    const PATH: &'static str = "/refresh-session";
    const TIMEOUT: Option<Duration> = Some(REPLY_TIMEOUT);

    type Reply = Bytes;

    fn query(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    fn parse(ask: &AskRequest) -> Option<Self> {
        serde_json::from_str(&ask.query).ok()
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        refresh_for_peer(at.environment()?, self)
            .await
            .ok_or(Declined::Unknown)
    }
}

/// Returns the result as JSON. `None` if this node does not have the provider.
async fn refresh_for_peer(environment: &MemberEnvironment, order: RefreshRequest) -> Option<Bytes> {
    let snapshot = environment.snapshot.load_full();
    let login = snapshot
        .logins
        .as_ref()?
        .named(&order.provider)?
        .login
        .clone();
    drop(snapshot);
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

            match self.call(&owner, order).await {
                Ok(body) => Some(Ok(body)),
                Err(CallError::Unknown) => None,
                Err(_) => Some(Err(LoginError::MemberSilent { owner })),
            }
        })
    }
}
