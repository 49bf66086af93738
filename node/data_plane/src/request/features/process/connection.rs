//! Sends a request to an external processor's service. Failures count against the health of that
//! service, never of the route's service.

use super::{Stop, error::ProcessorError};
use crate::request::{
    send::{
        forward::{self, ForwardContext},
        outgoing::OwnRequest,
    },
    state::{
        attempts::Attempts, context::RequestContext, prepared::Outgoing,
        response_body::ResponseBody, upstream_request::AttemptBody,
    },
};
use actors::service::{EndpointFailure, choice::Affinity};
use cluster::World;
use http::{HeaderMap, Method, Response, uri::PathAndQuery};
use live::snapshot::LiveProcessor;
use std::{sync::Arc, time::Duration};
use telemetry::otlp::CallPurpose;
use tokio::time::{Instant, timeout_at};

/// A request to an external processor's service. It counts as in flight at the endpoint until it is
/// dropped.
pub(super) struct Connection {
    pub(super) processor: Arc<LiveProcessor>,
    pub(super) world: Arc<dyn World>,
    /// The headers that pass the request's trace on to the processor.
    trace: HeaderMap,
    attempts: Attempts,
    /// The deadline for the processor's next answer.
    deadline: Instant,
    /// The timeout from which `deadline` follows, for the error message.
    timeout: Duration,
}

impl Connection {
    /// `request_headers` are those of the request being processed, whose trace the call continues.
    pub(super) fn new(
        processor: &Arc<LiveProcessor>,
        request_headers: &HeaderMap,
        context: &mut RequestContext,
    ) -> Self {
        let trace = context.begin_call(
            CallPurpose::Process,
            &processor.config.name,
            request_headers,
        );
        let world = context.world();
        Self {
            trace,
            processor: processor.clone(),
            world: world.clone(),
            attempts: Attempts::default(),
            deadline: world.now().into(),
            timeout: Duration::ZERO,
        }
    }

    /// Gives the processor its configured timeout, from now, for its next answer.
    pub(super) fn restart_timeout(&mut self) {
        self.timeout = self.processor.config.timeout;
        self.deadline = (self.world.now() + self.timeout).into();
    }

    /// Applies the timeout that a processor asks for, if it is within its `timeout_max`. Returns
    /// whether it is.
    pub(super) fn override_timeout(&mut self, timeout: Duration) -> bool {
        let is_granted =
            (Duration::from_millis(1)..=self.processor.config.timeout_max).contains(&timeout);
        if is_granted {
            self.timeout = timeout;
            self.deadline = (self.world.now() + timeout).into();
        }

        is_granted
    }

    /// Sends a request to the external processor. The request is treated as idempotent, so it is
    /// retried at another endpoint like a GET.
    pub(super) async fn send(
        &mut self,
        method: Method,
        path: PathAndQuery,
        mut headers: HeaderMap,
        body: AttemptBody,
    ) -> Result<Response<ResponseBody>, Stop> {
        headers.extend(self.trace.clone());
        let to = Outgoing {
            route: &self.processor.route,
            destination: self.processor.service(),
            affinity: Affinity::None,
        };
        let mut request = to.build(OwnRequest {
            method,
            path,
            raw_query: None,
            headers,
            body,
            made_for: None,
        });
        request.is_idempotent = true;

        let mut context = ForwardContext::own(&self.world, &mut self.attempts);
        let sending = forward::forward(&to, &mut request, &mut context);
        match timeout_at(self.deadline, sending).await {
            Ok(Ok(response)) => {
                to.service().metrics.count_response(response.status());
                Ok(response)
            }
            Ok(Err(why)) => Err(Stop::Failed(ProcessorError::Forward {
                rejection: Box::new(why),
            })),
            Err(_) => Err(self.timed_out()),
        }
    }

    /// Runs `work`, and fails if the deadline for the next answer passes first.
    pub(super) async fn in_time<T>(
        &mut self,
        work: impl Future<Output = Result<T, Stop>>,
    ) -> Result<T, Stop> {
        timeout_at(self.deadline, work)
            .await
            .unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Counts a timeout against the health of the processor's endpoint, and returns the error.
    fn timed_out(&mut self) -> Stop {
        self.attempts
            .end(self.world.now(), true, Some(EndpointFailure::Timeout));
        Stop::Failed(ProcessorError::TimedOut {
            timeout: self.timeout,
        })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.attempts.end(self.world.now(), false, None);
    }
}
