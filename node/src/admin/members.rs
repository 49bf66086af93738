//! Pages for the cluster: its members, which member sees which, and the pages of every member through any node.
//!
//! The server fetches pages of other members, because handlers cannot wait. Other members fetch pages of this node through
//! [`handle_peer_request`]: they have authenticated with their certificate and may only read.

use super::{
    AdminApi, AdminBackend, AdminBody, AdminError, AdminReply, AdminRequest, AdminResult,
    page_match::AdminTarget,
    pages::{json_response_of, list_page},
    query::AdminQuery,
    roles::Operator,
    with_common_headers,
};
use crate::membership::member_pages::{ClusterBackend, ForgetRequest, MemberAnswer, MemberLocation, MemberPageReply, MemberPageRequest};
use bytes::Bytes;
use config::SeedAddress;
use http::{Request, Response, StatusCode, request::Parts};
use serde_json::{Value, json};
use std::time::Instant;

/// A page that every member is asked for.
pub struct MembersQuestion {
    pub path: String,
    pub query: String,
    /// Makes one response of all answers.
    pub merge: Box<dyn FnOnce(Vec<MemberAnswer>) -> Value + Send>,
}

/// Handles a request of another member, which may read what a viewer may.
pub(crate) fn handle_peer_request(path: &str, query: &str, look: &dyn AdminBackend, now: Instant, request_id: &str) -> AdminReply {
    let uri = if query.is_empty() { path.to_string() } else { format!("{path}?{query}") };
    let Ok(request) = Request::get(uri).body(()) else { return AdminReply::Response(AdminError::Encoding.response(request_id)) };
    let (head, ()) = request.into_parts();
    let (body, operator) = (AdminBody::Whole(Bytes::new()), Operator::reader());
    let question =
        AdminRequest { head: &head, body: &body, backend: look, query: AdminQuery::of(&head.uri), operator: operator.clone(), now };
    let answer = match AdminTarget::of(head.uri.path()) {
        Ok(target) if !target.page.is_open_to_members() => Err(AdminError::UnknownPage),
        Ok(target) => operator.authorize(target.page, &head.method).and_then(|()| question.dispatch(&target)),
        Err(refusal) => Err(refusal),
    };
    answer.unwrap_or_else(|refusal| AdminReply::Response(refusal.response(request_id)))
}

impl AdminApi {
    /// Completes a reply whose content had to be waited for.
    pub fn json_response(&self, head: &Parts, content: &Value, request_id: &str) -> Response<Bytes> {
        with_common_headers(json_response_of(content), head, request_id)
    }

    /// Completes [`AdminReply::AskMember`].
    pub fn member_response(&self, head: &Parts, asked: &MemberPageRequest, reply: MemberPageReply, request_id: &str) -> Response<Bytes> {
        let response = match reply {
            MemberPageReply::Page { status, content_type, body } => {
                let mut response = Response::new(body);
                *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
                if let Ok(content_type) = content_type.parse() {
                    response.headers_mut().insert(http::header::CONTENT_TYPE, content_type);
                }
                response
            }
            MemberPageReply::Unreachable { why, gone } => {
                AdminError::Unreachable { member: asked.member.clone(), why, gone }.response(request_id)
            }
        };
        with_common_headers(response, head, request_id)
    }
}

impl AdminRequest<'_> {
    pub(super) fn members(self) -> AdminResult {
        let page = self.query.page()?;
        let members = self.cluster()?.members(self.now);
        let behind = |member: &Value| page.after.as_deref().is_none_or(|after| member["name"].as_str() > Some(after));
        let mut items: Vec<Value> = members.into_iter().filter(behind).take(page.limit + 1).collect();
        let more = items.len() > page.limit;
        items.truncate(page.limit);
        let next = items.last().filter(|_| more).and_then(|member| member["name"].as_str()).map(String::from);
        let (list, link) = list_page(items, next.as_deref(), &format!("/v1/members?limit={}", page.limit));
        let mut response = json_response_of(&list);
        if let Some(link) = link {
            response.headers_mut().insert(http::header::LINK, link);
        }
        Ok(response.into())
    }

    pub(super) fn views(self) -> AdminResult {
        self.query.expect_empty()?;
        self.cluster()?;
        Ok(AdminReply::CollectViews)
    }

    pub(super) fn sees(self) -> AdminResult {
        self.query.expect_empty()?;
        Ok(json_response_of(&self.cluster()?.visible_members(self.now)).into())
    }

    pub(super) fn member(self, name: &str) -> AdminResult {
        let cluster = self.cluster()?;
        cluster.locate(name).ok_or_else(|| AdminError::NoMember { name: name.into() })?;
        self.query.expect_empty()?;
        let found = cluster.members(self.now).into_iter().find(|found| found["name"] == name);
        found.map(|found| json_response_of(&found).into()).ok_or_else(|| AdminError::NoMember { name: name.into() })
    }

    /// `page` is the path of a page of that member, without `/v1/`.
    pub(super) fn member_page(self, member: &str, page: &str) -> AdminResult {
        let place = self.cluster()?.locate(member).ok_or_else(|| AdminError::NoMember { name: member.into() })?;
        let path = format!("/v1/{page}");
        let target = AdminTarget::of(&path)?;
        self.operator.authorize(target.page, &self.head.method)?;
        if !target.page.is_open_to_members() {
            return Err(AdminError::UnknownPage);
        }
        match place {
            MemberLocation::Local => self.dispatch(&target),
            MemberLocation::Remote => {
                let query = self.head.uri.query().unwrap_or_default().to_string();
                Ok(AdminReply::AskMember(MemberPageRequest { member: member.into(), path, query }))
            }
        }
    }

    pub(super) fn join(self) -> AdminResult {
        self.query.expect_empty()?;
        let cluster = self.cluster()?;
        let question = self.json()?;
        let seed = question["address"].as_str().and_then(SeedAddress::parse);
        let detail =
            "`address` is the peer address of a node, such as \"192.0.2.7:7900\", \"node-1.example:7900\" or \"dns:nodes.example:7900\"";
        let seed = seed.ok_or_else(|| AdminError::InvalidBody { detail: detail.into() })?;
        let address = seed.to_string();
        cluster.join(seed);
        Ok(accepted(&json!({ "address": address })))
    }

    pub(super) fn forget(self) -> AdminResult {
        self.query.expect_empty()?;
        let cluster = self.cluster()?;
        let question = self.json()?;
        let word = |name: &str| question[name].as_str().map(String::from);
        let selected = match (word("name"), word("region")) {
            (Some(name), None) => ForgetRequest::Member(name),
            (None, Some(region)) => ForgetRequest::Region(region),
            _ => {
                return Err(AdminError::InvalidBody {
                    detail: "either `name` or `region` is needed: the members that will not come back".into(),
                });
            }
        };
        let known = cluster.members(self.now);
        let mut meant = known.iter().filter(|member| match &selected {
            ForgetRequest::Member(name) => member["name"] == name.as_str(),
            ForgetRequest::Region(region) => member["region"] == region.as_str(),
        });
        let alive: Vec<&str> =
            meant.clone().filter(|member| member["seen"] == "alive").filter_map(|member| member["name"].as_str()).collect();
        if meant.next().is_none() {
            return Err(match selected {
                ForgetRequest::Member(name) => AdminError::NoMember { name },
                ForgetRequest::Region(name) => AdminError::NoRegion { name },
            });
        }
        if !alive.is_empty() {
            return Err(AdminError::MemberAlive { names: alive.join(", ") });
        }
        Ok(accepted(&json!({ "forgotten": cluster.forget(&selected) })))
    }

    /// The body is `{"wait": true}` to leave as on SIGTERM, or `{"wait": false}` to leave as on SIGINT.
    pub(super) fn leave(self) -> AdminResult {
        self.query.expect_empty()?;
        let question = self.json()?;
        let wait = question["wait"].as_bool().ok_or_else(|| AdminError::InvalidBody {
            detail: "`wait` is true to give load balancers time to notice, or else false".into(),
        })?;
        let (name, within) = self.backend.leave(wait);
        Ok(accepted(&json!({ "name": name, "wait": wait, "within_ms": within.as_millis() as u64 })))
    }

    fn cluster(&self) -> Result<&dyn ClusterBackend, AdminError> {
        self.backend.cluster().ok_or(AdminError::NoCluster)
    }
}

fn accepted(answer: &Value) -> AdminReply {
    let mut response = json_response_of(answer);
    *response.status_mut() = StatusCode::ACCEPTED;
    response.into()
}
