//! Where a request is sent. [`forward`](crate::request::send::forward::forward) takes nothing else,
//! and this needs one of the route's destinations.
//!
//! It also builds the requests that the node itself originates: cache fetches, deliveries, copies,
//! error pages and calls of processors.

use super::forward::{self, AttemptBody, ForwardContext, UpstreamRequest};
use crate::{
    live::snapshot::{LiveDestination, LiveRoute, LiveService, Snapshot},
    request::{
        Rejection, ResponseBody,
        features::grpc_call::{self, CallContext},
    },
    telemetry::request_id::RequestId,
};
use actors::service::choice::Affinity;
use bytes::Bytes;
use http::{Extensions, HeaderMap, Method, Response, uri::PathAndQuery};
use std::sync::Arc;

#[derive(Clone, Copy)]
pub(crate) struct Outgoing<'a> {
    /// The route, which has the deadlines and the retry policy where they differ from those of the
    /// service.
    pub(crate) route: &'a LiveRoute,
    pub(crate) destination: &'a LiveDestination,
    pub(crate) affinity: Affinity,
}

/// A request that the node originates.
pub(in crate::request) struct OwnRequest<'a> {
    pub(in crate::request) method: Method,
    pub(in crate::request) path: PathAndQuery,
    pub(in crate::request) raw_query: Option<Bytes>,
    pub(in crate::request) headers: HeaderMap,
    pub(in crate::request) body: AttemptBody,
    /// The service whose credentials are among the headers already.
    pub(in crate::request) made_for: Option<&'a LiveService>,
}

impl<'a> Outgoing<'a> {
    #[inline]
    pub(crate) fn service(&self) -> &'a Arc<LiveService> {
        &self.destination.service
    }

    /// Gives a request the credentials of this service, and of no other.
    pub(in crate::request) fn build(&self, own: OwnRequest<'_>) -> UpstreamRequest {
        let OwnRequest {
            method,
            path,
            raw_query: query,
            mut headers,
            body,
            made_for,
        } = own;

        if made_for.is_none_or(|other| other.service.name != self.service().service.name) {
            if let Some(credentials) = made_for.and_then(|other| other.credentials.as_ref()) {
                credentials.remove(&mut headers);
            }
            if let Some(credentials) = &self.service().credentials {
                credentials.replace(&mut headers);
            }
        }

        UpstreamRequest {
            is_idempotent: method == Method::GET,
            method,
            path,
            raw_path: None,
            query,
            headers,
            identity: None,
            body,
            upgrade: None,
        }
    }

    /// Sends a request of the node's own. A service with `grpc` gets it as a gRPC call, whose
    /// response is translated back.
    pub(in crate::request) async fn send(
        &self,
        own: OwnRequest<'_>,
        (snapshot, request_id): (&Snapshot, &RequestId),
        mut context: ForwardContext<'_>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let mut request = self.build(own);
        let call_context = CallContext {
            apis: &snapshot.gateway.apis,
            upload: None,
            request_id,
        };
        let call =
            grpc_call::begin_request(self, &mut request, call_context, &mut Extensions::new())
                .await?;
        let response = forward::forward(self, &mut request, &mut context).await?;

        match call {
            Some(call) => call.finish(response, call_context).await,
            None => Ok(response),
        }
    }
}
