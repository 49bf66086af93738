//! The return type of admin API handlers: an immediate or asynchronous reply, whose body has the
//! type that the OpenAPI document declares for the operation.

use super::{error::AdminError, json::json_response_of, query::PageRequest};
use crate::node::Node;
use api::Page;
use bytes::Bytes;
use cluster::BoxFuture;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use membership::member_api::{AdminApiForMembers, MemberAnswer};
use records::audit::AuditChanges;
use serde::Serialize;
use serde_json::Value;
use std::{marker::PhantomData, sync::Arc};
use telemetry::request_id::RequestId;

pub(crate) type AdminResult<T> = Result<Reply<T>, AdminError>;

pub(crate) struct Reply<T> {
    response: AdminResponse,
    content: PhantomData<fn() -> T>,
}

/// An admin API reply without its body's Rust type: an immediate response, and optionally async
/// work that replaces it.
pub struct AdminResponse {
    /// If deferred work replaces this response, only the audit log reads it.
    pub immediate: Response<Bytes>,
    pub deferred: Option<Box<DeferredWork>>,
}

type DeferredWork =
    dyn FnOnce(ReplyContext) -> BoxFuture<'static, Result<AdminResponse, AdminError>> + Send;

/// The context for the asynchronous part of an admin handler.
#[derive(Clone)]
pub struct ReplyContext {
    pub(crate) node: Arc<Node>,
    /// This node's admin API as other members see it, for replies that merge those of all members.
    pub(crate) own_api: Arc<dyn AdminApiForMembers>,
    pub(crate) request_id: RequestId,
}

impl<T: Serialize> Reply<T> {
    pub(crate) fn json(content: &T) -> Self {
        Self::prepared(json_response_of(content))
    }
}

impl<T: Serialize> Reply<Page<T>> {
    /// Replies with one page of a list. `last` is the id of the last item if there is a next page,
    /// and `path` the path of the list with its query.
    pub(crate) fn page(items: Vec<T>, last: Option<&str>, path: &str) -> Self {
        let (page, link) = page_and_link(items, last, path);
        link.into_iter().fold(Self::json(&page), |reply, link| {
            reply.header(header::LINK, link)
        })
    }
}

/// One page of a list, and the `Link` header to the next one.
pub(crate) fn page_and_link<T>(
    items: Vec<T>,
    last: Option<&str>,
    path: &str,
) -> (Page<T>, Option<HeaderValue>) {
    let next = last.map(PageRequest::encode_cursor);
    let link = next
        .as_ref()
        .map(|next| format!("<{path}&cursor={next}>; rel=\"next\""));
    let link = link.map(|link| {
        config::header_text(link).expect("a cursor is made of digits, and a query came as a header")
    });

    (
        Page {
            items,
            next,
            count: None,
        },
        link,
    )
}

impl<T> Reply<T> {
    /// Wraps a finished response whose body is not the JSON of `T`: text, a 304, or another
    /// member's response.
    pub(crate) fn prepared(immediate: Response<Bytes>) -> Self {
        Self {
            response: AdminResponse {
                immediate,
                deferred: None,
            },
            content: PhantomData,
        }
    }

    /// Creates a reply that `deferred` computes asynchronously. Use it in a handler that waits for
    /// an actor, the disk or other members. The handler may block before this call, but `deferred`
    /// must not block.
    pub(crate) fn after<F>(deferred: impl FnOnce(ReplyContext) -> F + Send + 'static) -> Self
    where
        F: Future<Output = AdminResult<T>> + Send + 'static,
    {
        Self::prepared(Response::default()).then(deferred)
    }

    /// Adds asynchronous work to the reply for a change that is already made. The audit log gets
    /// this reply, and the caller gets the one that `deferred` computes, as with `after`.
    pub(crate) fn then<F>(
        mut self,
        deferred: impl FnOnce(ReplyContext) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = AdminResult<T>> + Send + 'static,
    {
        self.response.deferred = Some(Box::new(|context| {
            Box::pin(async { deferred(context).await.map(Self::into_response) })
        }));
        self
    }

    /// Requests an admin API path from every cluster member, and merges the responses into one
    /// reply.
    pub(crate) fn for_all_members(
        path: impl Into<String>,
        query: String,
        merge: impl FnOnce(Vec<MemberAnswer>) -> T + Send + 'static,
    ) -> Self
    where
        T: Serialize,
    {
        let path = path.into();
        Self::after(async move |context| {
            Ok(Self::json(&merge(
                context.ask_all_members(&path, &query).await,
            )))
        })
    }

    pub(crate) fn status(mut self, status: StatusCode) -> Self {
        *self.response.immediate.status_mut() = status;
        self
    }

    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.response.immediate.headers_mut().insert(name, value);
        self
    }

    pub(crate) fn audited(mut self, changes: impl Into<Option<AuditChanges>>) -> Self {
        if let Some(changes) = changes.into() {
            self.response.immediate.extensions_mut().insert(changes);
        }
        self
    }

    pub(crate) fn into_response(self) -> AdminResponse {
        self.response
    }
}

/// Wraps a member's response, which may be of any type.
impl From<AdminResponse> for Reply<Value> {
    fn from(response: AdminResponse) -> Self {
        Self {
            response,
            content: PhantomData,
        }
    }
}

impl From<Response<Bytes>> for AdminResponse {
    fn from(immediate: Response<Bytes>) -> Self {
        Self {
            immediate,
            deferred: None,
        }
    }
}

impl AdminResponse {
    pub(crate) async fn complete(mut self, context: &ReplyContext) -> Response<Bytes> {
        while let Some(deferred) = self.deferred {
            self = deferred(context.clone())
                .await
                .unwrap_or_else(|error| error.response(context.request_id.as_str()).into());
        }
        self.immediate
    }
}

impl ReplyContext {
    /// Requests an admin API path from this node and then from all other members. Members that are
    /// gone get an error entry.
    pub(crate) async fn ask_all_members(&self, path: &str, query: &str) -> Vec<MemberAnswer> {
        let node = &self.node;
        let asked = node.world.wall_time();
        let own = self
            .own_api
            .clone()
            .handle(path.to_string(), query.to_string(), self.request_id.clone())
            .await;
        let name = node.snapshot.load().gateway.node.name.clone();
        let page = serde_json::from_slice(own.body()).map_err(|error| error.to_string());
        let mut answers = vec![MemberAnswer {
            member: name,
            reply: page.map_err(api::NoAnswer::Other),
            waited: asked..node.world.wall_time(),
        }];

        if let Some(part) = &node.cluster_node {
            answers.extend(part.ask_all_members(path, query).await);
            answers.extend(part.gone_members(node.world.now()));
        }

        answers
    }
}
