//! Serves the admin requests of other members. They have authenticated with their certificate, and
//! may only read.

use crate::{
    exchange::{
        error::AdminError,
        operator::Operator,
        reply::ReplyContext,
        request::{AdminBody, AdminRequest},
        state::AdminState,
    },
    paths::target::AdminTarget,
};
use bytes::Bytes;
use cluster::{BoxFuture, offload};
use http::{Request, Response};
use membership::member_api::AdminApiForMembers;
use std::{sync::Arc, time::Instant};
use telemetry::request_id::RequestId;

impl AdminApiForMembers for AdminState {
    fn handle(
        self: Arc<Self>,
        path: String,
        query: String,
        request_id: RequestId,
    ) -> BoxFuture<'static, Response<Bytes>> {
        let context = ReplyContext {
            node: self.node.clone(),
            own_api: self.clone(),
            request_id: request_id.clone(),
        };

        Box::pin(async move {
            let response = offload(&*context.node.world, move || {
                handle_peer_request(
                    &path,
                    &query,
                    &self,
                    self.node.world.now(),
                    request_id.as_str(),
                )
            })
            .await;
            response.complete(&context).await
        })
    }
}

/// Handles an admin API request from another cluster member, which has the read permissions of the
/// `viewer` role.
pub fn handle_peer_request(
    path: &str,
    query: &str,
    state: &AdminState,
    now: Instant,
    request_id: &str,
) -> crate::exchange::reply::AdminResponse {
    let uri = if query.is_empty() {
        path.to_string()
    } else {
        format!("{path}?{query}")
    };

    let Ok(request) = Request::get(uri).body(()) else {
        return AdminError::Encoding.response(request_id).into();
    };

    let (head, ()) = request.into_parts();
    let (body, operator) = (AdminBody::Whole(Bytes::new()), Operator::reader());
    let request = AdminRequest::new(&head, &body, state, operator.clone(), now);
    let answer = match AdminTarget::from_path(head.uri.path()) {
        Ok(target) if !target.path.is_open_to_members() => Err(AdminError::UnknownPath),
        Ok(target) => target
            .path
            .authorize(&operator, &head.method)
            .and_then(|()| request.dispatch(&target)),
        Err(refusal) => Err(refusal),
    };

    answer.unwrap_or_else(|refusal| refusal.response(request_id).into())
}
