//! Forwards a request to an endpoint of its service, and to another one if the first attempt fails and a retry is safe.
//!
//! A retry is safe if no endpoint can have acted on the request, or if its method is idempotent and its body is still kept.
//! Each attempt after the first is paid for from the service's retry budget, with one exception: a connection that was open
//! already and that the endpoint closed before it looked at the request is replaced for free.

mod attempt;
mod attempt_failure;
mod call_body;
mod call_verdict;
mod deadlines;
mod grpc_timeout;
mod resend;
mod upstream_request;

pub(crate) use call_body::CallBody;
pub(crate) use upstream_request::{AttemptBody, UpstreamRequest};

use crate::{
    live::snapshot::{LiveRoute, LiveService},
    outbound::upstream_credentials::{ServiceCredentials, TOKEN_WAIT},
    request::{RequestContext, ResponseBody, connection::ConnectionContext, context::is_grpc, rejection::Rejection},
    telemetry::metrics::RetryResult,
};
use actors::service::TriedEndpoints;
use attempt::{Attempt, Resend};
use cluster::{World, backoff::backoff};
use config::RetryPolicy;
use deadlines::AttemptDeadlines;
use http::{Response, Version};
use std::{sync::Arc, time::Duration};

/// Returns the head of the endpoint's response; its body is still to come. `affinity` is what a hashing balancer goes by.
pub(crate) async fn forward(
    connection: &ConnectionContext,
    live: &LiveRoute,
    service: &Arc<LiveService>,
    request: &mut UpstreamRequest,
    affinity: Option<u64>,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let mut deadlines = AttemptDeadlines::new(
        live.route.deadlines.unwrap_or(service.service.deadlines),
        context.started,
        context.is_h1().then_some(&*connection.timer),
        &connection.environment.world,
    );
    // A service with methods gets calls of gRPC also for callers that have sent another form, over any version of HTTP.
    let translates = service.methods.is_some();
    let is_call = (translates || !context.is_h1()) && is_grpc(Version::HTTP_2, &request.method, &request.headers);
    if is_call {
        context.trace_call(&request.path);
        if let Some(timeout) = grpc_timeout::read(&request.headers) {
            deadlines.set_grpc_timeout(timeout, context.started, translates);
        }
    }
    context.set_service(service);
    service.budget.deposit(context.started);
    context.permit = Some(service.state.breaker().acquire_request()?);
    let tokens = service.credentials.as_ref().and_then(ServiceCredentials::tokens);
    if let Some(tokens) = tokens
        && !tokens.attach(&mut request.headers, context.world().now())
        // Boxed, so that the future of a request has no room for what happens once.
        && !Box::pin(tokens.wait_and_attach(&mut request.headers, &**context.world(), deadlines.at_most(TOKEN_WAIT))).await
    {
        return Err(Rejection::NoCredentials);
    }

    let policy = live.route.retry.as_ref().unwrap_or(&service.service.retry);
    let mut retries = Retries { policy, service, tried: TriedEndpoints::default() };
    // Whether a closed connection to this endpoint was replaced already, and whether the next attempt has to open a new one.
    let (mut has_replaced, mut needs_new) = (false, false);
    loop {
        let mut attempt = Attempt::start(request, service, &deadlines, affinity, retries.tried, context)?;
        if is_call {
            attempt.expect_grpc(retries.may_follow_status(attempt.endpoint, context));
        }
        let mut failure = match attempt.run(std::mem::take(&mut needs_new), context).await {
            Ok(response) => {
                retries.tried = retries.tried.with(attempt.endpoint);
                if policy.statuses.contains(&attempt.failure_status.unwrap_or(response.status().as_u16()))
                    && attempt.is_repeatable()
                    && let Some(delay) = retries.next_delay(&attempt, false, &deadlines, context)
                {
                    // The endpoint's load has counted the status as a failure where it is one.
                    context.attempt_failed(None, None);
                    Box::pin(wait_before_retry(delay, context)).await;
                    continue;
                }
                if let Some(tokens) = tokens {
                    tokens.response_received(response.status(), &request.headers, &**context.world());
                }
                return Ok(response);
            }
            Err(failure) => deadlines.excuse(failure),
        };
        if let Some(rejection) = context.upload.as_deref().and_then(Rejection::of_upload) {
            return Err(rejection);
        }
        let resend = attempt.resend_after(&mut failure);
        if !has_replaced && matches!(resend, Resend::OnNewConnection | Resend::Unprocessed) {
            (has_replaced, needs_new) = (true, resend == Resend::OnNewConnection);
            continue;
        }
        // An endpoint that has not looked at the request may receive it again.
        let may_repeat_endpoint = resend == Resend::Unprocessed;
        if !may_repeat_endpoint {
            retries.tried = retries.tried.with(attempt.endpoint);
            has_replaced = false;
        }
        context.attempt_failed(failure.endpoint_failure(), Some(failure.outcome()));
        if resend != Resend::Never
            && let Some(delay) = retries.next_delay(&attempt, may_repeat_endpoint, &deadlines, context)
        {
            Box::pin(wait_before_retry(delay, context)).await;
            continue;
        }
        return Err(failure.into());
    }
}

/// Decides whether a request gets another attempt.
struct Retries<'a> {
    policy: &'a RetryPolicy,
    service: &'a LiveService,
    tried: TriedEndpoints,
}

impl Retries<'_> {
    /// How long to wait before the next attempt, which this pays for from the retry budget. `None` where there is to be none: no time, no
    /// endpoint, no retry or no budget is left.
    fn next_delay(
        &self,
        attempt: &Attempt<'_>,
        may_repeat_endpoint: bool,
        deadlines: &AttemptDeadlines<'_>,
        context: &RequestContext,
    ) -> Option<Duration> {
        let world = context.world();
        let delay = backoff(context.retries + 1, world.random_u64(), self.policy.backoff_min, self.policy.backoff_max);
        let is_allowed = !deadlines.is_over(world.now() + delay)
            && (may_repeat_endpoint || self.has_endpoint_besides(self.tried))
            && context.retries < self.policy.max
            // A request that tries an endpoint which failed others does so on behalf of all, and does not pay for its next attempt.
            && (attempt.is_trial || self.withdraw(&**world));
        is_allowed.then_some(delay)
    }

    /// Whether the policy would have the request sent elsewhere if this endpoint answered it with a failure.
    fn may_follow_status(&self, endpoint: usize, context: &RequestContext) -> bool {
        context.retries < self.policy.max && !self.policy.statuses.is_empty() && self.has_endpoint_besides(self.tried.with(endpoint))
    }

    fn has_endpoint_besides(&self, tried: TriedEndpoints) -> bool {
        (0..self.service.endpoints.load().upstreams.len()).any(|endpoint| !tried.contains(endpoint))
    }

    fn withdraw(&self, world: &dyn World) -> bool {
        let is_affordable = self.service.budget.withdraw(world.now());
        if !is_affordable {
            self.service.metrics.count_retry(RetryResult::OverBudget);
        }
        is_affordable
    }
}

async fn wait_before_retry(delay: Duration, context: &mut RequestContext) {
    context.retries += 1;
    tokio::time::sleep(delay).await;
}
