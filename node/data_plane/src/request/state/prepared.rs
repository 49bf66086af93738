//! The action of a route, ready to be carried out for one request.

use super::{grpc_web::WebForm, response_body::ResponseBody, upstream_request::UpstreamRequest};
use actors::service::choice::Affinity;
use bytes::Bytes;
use config::{AccountPolicy, DirectResponse};
use http::{HeaderMap, HeaderValue, Response};
use live::snapshot::{LiveDestination, LiveRoute, LiveService};
use protocol::incoming_body::IncomingBody;
use std::sync::Arc;
use transcoding::{ConnectCall, GrpcCall, StreamForm};

/// What is done with a request that has been admitted.
pub(crate) enum PreparedAction<'a> {
    Respond(&'a DirectResponse),
    /// The status and the `Location`.
    Redirect(u16, HeaderValue),
    Files,
    Account(&'a Arc<AccountPolicy>, IncomingBody),
    Forward(PreparedForward<'a>),
    /// The request is stored in the route's queue as its endpoint will get it.
    Enqueue(PreparedForward<'a>),
    /// The response gives the status of a request that was stored in a queue.
    QueueStatus,
    /// The request is not forwarded after all, because the cache or a static file has provided this
    /// response. It is an `Option` so that the response can be taken out.
    Answered(Option<Response<ResponseBody>>),
}

pub(crate) struct PreparedForward<'a> {
    pub(crate) to: Outgoing<'a>,
    pub(crate) request: UpstreamRequest,
    /// The pending gRPC call, once the request has been translated into one. The caller gets its
    /// response in another form.
    pub(crate) call: Option<Box<PendingCall>>,
    /// A copy of the request as the caller sent it. `None` as long as nothing that later steps read
    /// has been changed in `request`.
    pub(crate) sent: Option<Box<SentRequest>>,
}

/// Where a forwarded request goes.
#[derive(Clone, Copy)]
pub(crate) struct Outgoing<'a> {
    /// The route, which has the deadlines and the retry policy where they differ from those of the
    /// service.
    pub(crate) route: &'a LiveRoute,
    pub(crate) destination: &'a LiveDestination,
    pub(crate) affinity: Affinity,
}

impl<'a> Outgoing<'a> {
    #[inline]
    pub(crate) fn service(&self) -> &'a Arc<LiveService> {
        &self.destination.service
    }
}

/// The headers, query and body as the caller sent them; `replaced` has the last two. Each is `None`
/// as long as the upstream request still has it unchanged.
#[derive(Default)]
pub(crate) struct SentRequest {
    pub(crate) headers: Option<HeaderMap>,
    pub(crate) replaced: Replaced,
}

/// The original query and body that an external processor has replaced. Kept in the request's
/// extensions until the request is prepared.
#[derive(Clone, Default)]
pub(crate) struct Replaced {
    pub(crate) query: Option<String>,
    pub(crate) body: Option<Bytes>,
}

/// A translated gRPC call whose response is still to come.
pub(crate) enum PendingCall {
    Json(JsonCall),
    Connect(ConnectCall),
    /// A gRPC-Web call from a web page, which cannot read trailers.
    Web(WebForm),
}

/// A gRPC call that was translated from a JSON request.
pub(crate) struct JsonCall {
    pub(crate) call: GrpcCall,
    /// The form in which the caller gets a stream of messages. `None` if the method sends one
    /// message.
    pub(crate) stream: Option<StreamForm>,
    /// Whether the caller's method is `HEAD`.
    pub(crate) is_head: bool,
}
