//! Forwards a request to an endpoint of its service, and to another one if the first attempt fails
//! and a retry is safe.
//!
//! A retry is safe if no endpoint can have acted on the request, or if its method is idempotent and
//! its body is still kept. Each attempt after the first is paid for from the service's retry
//! budget, with one exception: a connection that was open already and that the endpoint closed
//! before it looked at the request is replaced for free.

mod attempt;
mod credentials;
mod deadlines;
mod grpc_timeout;
mod load_sample;
mod resend;
mod retries;
pub(crate) mod tunnel;

use self::{
    attempt::Attempt,
    deadlines::AttemptDeadlines,
    load_sample::LoadSample,
    retries::{AfterFailure, Retries},
};
use crate::request::{
    connection::ConnectionContext,
    rejection::Rejection,
    state::{
        attempts::Attempts,
        caller_tokens::CallerTokens,
        context::{RequestContext, RequestReport, added_headers, is_grpc},
        head::CheckedRequest,
        open_access::Acceptance,
        prepared::{Outgoing, PreparedForward},
        response_body::ResponseBody,
        upstream_request::UpstreamRequest,
    },
    step::boxed_step,
};
use actors::service::EndpointFailure;
use cluster::World;
use http::{Method, Response, Version};
use live::snapshot::LiveService;
use outbound::{added_headers::AddedHeaders, upstream_credentials::TOKEN_WAIT};
use protocol::incoming_body::InterimResponses;
use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use telemetry::{access_log::AttemptOutcome, traces::Trace};

/// What forwarding needs to know of a request in addition to its content.
pub(crate) struct ForwardContext<'a> {
    pub(crate) world: &'a Arc<dyn World>,
    /// When the request began. Deadlines count from this instant.
    pub(crate) started: Instant,
    /// The headers that shoal adds for the endpoint. `None` if they are among the request's headers
    /// already.
    pub(crate) added: Option<AddedHeaders<'a>>,
    /// The trace that is propagated to endpoints, if any.
    pub(crate) trace: Option<&'a Trace>,
    /// The caller that waits for the response. `None` for a request that the node sends on its own.
    pub(crate) caller: Option<Caller<'a>>,
    /// Where interim responses go, if a caller accepts any.
    pub(crate) interims: Option<&'a Arc<InterimResponses>>,
    /// The caller's tokens, for a service that needs one of them exchanged for its own.
    pub(crate) caller_tokens: Option<&'a Arc<CallerTokens>>,
    /// The record of the request's attempts. It must be kept until the body of the response has
    /// ended.
    pub(crate) attempts: &'a mut Attempts,
}

/// The caller that waits for the response.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) connection: &'a Arc<ConnectionContext>,
    pub(crate) version: Version,
    pub(crate) method: &'a Method,
    /// The caller's IP address. Behind a trusted proxy it is not the address of the connection.
    pub(crate) client_ip: &'a IpAddr,
    pub(crate) report: &'a RequestReport,
    pub(crate) accepted: Acceptance<'a>,
}

impl<'a> ForwardContext<'a> {
    /// Creates the context for a request that the node sends on its own. Its deadlines count from
    /// now.
    pub(crate) fn own(world: &'a Arc<dyn World>, attempts: &'a mut Attempts) -> Self {
        Self {
            world,
            started: world.now(),
            added: None,
            trace: None,
            caller: None,
            interims: None,
            caller_tokens: None,
            attempts,
        }
    }

    fn interims(&self) -> Option<Arc<InterimResponses>> {
        self.interims.cloned()
    }

    /// Ends the current attempt, see [`Attempts::failed`]. A timeout does not count against the
    /// endpoint if the caller has probably gone.
    fn attempt_failed(
        &mut self,
        failure: Option<EndpointFailure>,
        outcome: Option<AttemptOutcome>,
    ) {
        let failure = failure.filter(|failure| {
            self.caller
                .is_none_or(|caller| !caller.connection.excuses(*failure))
        });
        self.attempts.failed(failure, outcome, self.world.now());
    }
}

/// Whether endpoints get the request as a gRPC call. gRPC needs HTTP/2, so the request of an HTTP/1
/// caller is a call only if shoal has translated it into one. That takes a service with gRPC method
/// definitions.
pub(crate) fn is_call(service: &LiveService, request: &UpstreamRequest, is_from_h1: bool) -> bool {
    (service.methods.is_some() || !is_from_h1)
        && is_grpc(Version::HTTP_2, &request.method, &request.headers)
}

/// Forwards a request, with retries. Returns the head of the endpoint's response; its body is still
/// to come.
pub(crate) async fn forward(
    to: &Outgoing<'_>,
    request: &mut UpstreamRequest,
    context: &mut ForwardContext<'_>,
) -> Result<Response<ResponseBody>, Rejection> {
    let live = to.route;
    let service = to.service();
    // An HTTP/1 connection carries one request at a time, so its timer can keep the deadline for
    // the response.
    let h1_timer = context
        .caller
        .filter(|caller| caller.version != Version::HTTP_2)
        .map(|caller| &*caller.connection.timer);
    let mut deadlines = AttemptDeadlines::new(
        live.route.deadlines_at(&service.service),
        context.started,
        h1_timer,
        context.world,
    );

    let is_from_h1 = h1_timer.is_some();
    let is_call = is_call(service, request, is_from_h1);
    if is_call && let Some(timeout) = grpc_timeout::read(&request.headers) {
        let total = live.route.deadlines_at(&service.service).total;
        context.attempts.has_callers_deadline = total.is_none_or(|total| timeout < total);
        deadlines.set_grpc_timeout(timeout, context.started, service.methods.is_some());
    }

    if service.service.base_path.is_some() && !is_call {
        request.put_below_base(&service.service)?;
    }

    context.attempts.service = Some(service.clone());
    context.attempts.expects_xml =
        matches!(live.route.response.body[..], [config::BodyStep::Xml(_), ..]);
    service.budget.deposit(context.started);
    context.attempts.permit = Some(service.state.breaker().acquire_request()?);

    if let Some(credentials) = &service.credentials
        && !credentials::attach_at_once(credentials, &mut request.headers, &**context.world)
    {
        let within = deadlines.at_most(TOKEN_WAIT);
        let caller_tokens = context.caller_tokens;
        let (headers, world) = (&mut request.headers, &**context.world);
        boxed_step(|| credentials::wait_and_attach(service, caller_tokens, headers, world, within))
            .await?;
    }

    let mut sample = LoadSample::begin(to, context);
    let mut retries = Retries::new(to);
    loop {
        let mut attempt = Attempt::start(
            request,
            service,
            &deadlines,
            &to.affinity,
            retries.tried,
            context,
        )?;

        if is_call {
            attempt.expect_grpc(retries.may_retry_after_status(attempt.endpoint, context));
        }

        let mut failure = match attempt.run(retries.takes_new_connection(), context).await {
            Ok(response) => {
                let status = attempt.failure_status.unwrap_or(response.status().as_u16());
                if let Some(delay) = retries.after_status(status, &attempt, &deadlines, context) {
                    boxed_step(|| wait_before_retry(delay, context)).await;
                    continue;
                }

                if service.credentials.is_some() {
                    let sent = &request.headers;
                    credentials::note_response(service, response.status(), sent, context);
                }

                sample.answered(status, context.attempts);
                request.finish();
                return Ok(response);
            }
            Err(failure) => deadlines.excuse(failure),
        };

        // If the caller's upload has failed, that is the cause, and no retry can help.
        if let Some(upload) = &context.attempts.upload
            && let Some(rejection) = Rejection::for_upload(upload)
        {
            return Err(rejection);
        }

        match retries.after_failure(&mut failure, &mut attempt, &deadlines, context) {
            AfterFailure::ResendAtOnce => {}
            AfterFailure::RetryAfter(delay) => {
                boxed_step(|| wait_before_retry(delay, context)).await;
            }
            AfterFailure::GiveUp => {
                context.attempts.fault = context.attempts.fault.or(failure.fault());
                return Err(failure.into());
            }
        }
    }
}

async fn wait_before_retry(delay: Duration, context: &mut ForwardContext<'_>) {
    context.attempts.retries += 1;
    tokio::time::sleep(delay).await;
}

impl RequestContext {
    /// Lends out the parts of the context that [`tunnel::connect`] needs.
    pub(crate) fn for_tunnel(&mut self) -> ForwardContext<'_> {
        let (connection, report) = (&self.connection, &self.report);
        ForwardContext {
            started: report.started,
            caller: Some(Caller {
                connection,
                version: report.version,
                method: &report.method,
                client_ip: &report.client_ip,
                report,
                accepted: Acceptance {
                    last: self.accepted_by,
                    all: &self.accepted_callers,
                },
            }),
            ..ForwardContext::own(&connection.environment.world, &mut self.attempts)
        }
    }

    /// Lends out the parts of the context that [`forward`] needs, and notes a gRPC call for the
    /// trace.
    #[inline]
    pub(crate) fn for_forwarding(
        &mut self,
        prepared: &PreparedForward<'_>,
        checked: &CheckedRequest<'_>,
    ) -> ForwardContext<'_> {
        if self.report.tracing.is_some()
            && is_call(prepared.to.service(), &prepared.request, self.is_h1())
        {
            self.report.trace_call(&prepared.request.path);
        }

        let Self {
            connection,
            report,
            attempts,
            interims,
            caller_tokens,
            accepted_by,
            accepted_callers,
            ..
        } = self;

        ForwardContext {
            world: &connection.environment.world,
            started: report.started,
            // If the route reads or edits one of these headers, they are in the header map already.
            added: (!prepared.to.route.names_added_header)
                .then(|| added_headers(report, connection, checked)),
            trace: report.propagated_trace(),
            caller: Some(Caller {
                connection,
                version: report.version,
                method: &report.method,
                client_ip: &report.client_ip,
                report,
                accepted: Acceptance {
                    last: *accepted_by,
                    all: accepted_callers,
                },
            }),
            interims: interims.as_ref(),
            caller_tokens: caller_tokens.as_ref(),
            attempts,
        }
    }
}

#[cfg(test)]
mod tests;
