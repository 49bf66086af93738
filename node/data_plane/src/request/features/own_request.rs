//! Sends a request that the node originates, as a gRPC call where its service needs one.

use super::grpc_call;
use crate::request::{
    environment::RequestEnvironment,
    rejection::Rejection,
    send::{
        forward::{self, ForwardContext},
        outgoing::OwnRequest,
    },
    state::{
        prepared::Outgoing,
        response_body::{ResponseBody, translated_body::CallContext},
        upstream_request::UpstreamRequest,
    },
};
use api::outcomes::Reason;
use http::{Extensions, Response, StatusCode, uri::PathAndQuery};
use live::snapshot::Snapshot;
use telemetry::{
    outcomes::{Outcome, Unserved},
    request_id::RequestId,
};

impl Outgoing<'_> {
    /// Sends a request of the node's own. A service with `grpc` gets it as a gRPC call, whose
    /// response is translated back.
    pub(crate) async fn send(
        &self,
        own: OwnRequest<'_>,
        of_request: (&Snapshot, &RequestId),
        context: ForwardContext<'_>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        self.send_built(self.build(own), of_request, context).await
    }

    /// Like [`Self::send`], for the result of [`Self::build`].
    pub(crate) async fn send_built(
        &self,
        mut request: UpstreamRequest,
        (snapshot, request_id): (&Snapshot, &RequestId),
        mut context: ForwardContext<'_>,
    ) -> Result<Response<ResponseBody>, Rejection> {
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

    /// Counts the outcome of such a request in the service's statistics. `what` names the request
    /// for operators.
    pub(crate) fn count_outcome(
        &self,
        what: &str,
        path: &PathAndQuery,
        answer: Result<StatusCode, &Rejection>,
        environment: &RequestEnvironment,
    ) {
        let counter = self.service().counter(&environment.telemetry.outcomes);
        let status = answer.unwrap_or_else(Rejection::status).as_u16();
        let reason = || Reason {
            status: Some(status),
            code: answer.err().map(|rejection| rejection.code().to_string()),
            text: match answer {
                Ok(_) => format!("the endpoint responded to {what} with status {status}"),
                Err(rejection) => rejection.title().into(),
            },
            ..Reason::default()
        };

        match Outcome::from_status(status) {
            Outcome::Served => counter.count_success(|| path.path()),
            other => {
                _ = counter.count(Unserved {
                    path: Some(path.path()),
                    route: Some(self.route.route.id.as_str()),
                    ..Unserved::new(other, &reason)
                })
            }
        }
    }
}
