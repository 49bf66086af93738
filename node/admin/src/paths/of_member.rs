//! The handler of `/v1/members/{name}/…`, which gives access to every member's admin API through
//! any node. It is not in `handlers`, because it looks its request up in the table of paths.

use super::target::AdminTarget;
use crate::exchange::{
    error::AdminError,
    reply::{AdminResult, Reply},
    request::AdminRequest,
};
use bytes::Bytes;
use http::{Response, StatusCode};
use membership::member_api::{
    ClusterBackend as _, MemberApiReply, MemberApiRequest, MemberLocation,
};
use serde_json::Value;

pub fn member_response(
    asked: &MemberApiRequest,
    reply: MemberApiReply,
) -> Result<Response<Bytes>, AdminError> {
    match reply {
        MemberApiReply::Response {
            status,
            content_type,
            body,
        } => {
            let mut response = Response::new(body);
            *response.status_mut() =
                StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
            if let Ok(content_type) = content_type.parse() {
                response
                    .headers_mut()
                    .insert(http::header::CONTENT_TYPE, content_type);
            }

            Ok(response)
        }
        MemberApiReply::Unreachable { why, gone } => Err(AdminError::Unreachable {
            member: asked.member.clone(),
            why,
            gone,
        }),
    }
}

impl AdminRequest<'_> {
    /// Returns the admin API response of the named member. `subpath` is the path without `/v1/`.
    pub(crate) fn for_member(self, member: &str, subpath: &str) -> AdminResult<Value> {
        let place = self
            .cluster()?
            .locate(member)
            .ok_or_else(|| AdminError::NoMember {
                name: member.into(),
            })?;

        let path = format!("/v1/{subpath}");
        let target = AdminTarget::from_path(&path)?;
        target.path.authorize(&self.operator, &self.head.method)?;
        if !target.path.is_open_to_members() {
            return Err(AdminError::UnknownPath);
        }

        match place {
            MemberLocation::Local => self.dispatch(&target).map(Reply::from),
            MemberLocation::Remote => {
                let query = self.head.uri.query().unwrap_or_default().to_string();
                let asked = MemberApiRequest {
                    member: member.into(),
                    path,
                    query,
                };
                Ok(Reply::after(async move |context| {
                    let part = context
                        .node
                        .cluster_node
                        .as_ref()
                        .ok_or(AdminError::NoCluster)?;
                    member_response(&asked, part.request_from_member(&asked).await)
                        .map(Reply::prepared)
                }))
            }
        }
    }
}
