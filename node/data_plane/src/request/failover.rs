//! Sends a request to the route's next fallback if the current service is unreachable, or answers
//! with one of the fallback's statuses. If the last one fails too, the first service that was
//! skipped for seeming down is asked after all. As with retries, a write that a service may have
//! carried out is not sent again, unless the fallback lists the status.
//!
//! Each attempt is rebuilt from the request as it was after the access checks and external
//! processors, so no service gets what was added for another. Limits are charged once, and no
//! response headers are sent to the caller before the last attempt.

use crate::request::{
    admit::{
        action::{self, ReceivedTarget},
        choice::{self, Chosen, Failed, SkippedServices},
        overload,
    },
    features::{
        bodies,
        process::ProcessedPath,
        stream_usage,
        whole_response::{self, Awaited},
    },
    prepare,
    rejection::Rejection,
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        context::RequestContext,
        head::Arrival,
        prepared::{Outgoing, PreparedAction, PreparedForward},
        response_body::{Answer, ResponseBody},
    },
};
use actors::service::choice::Obstacle;
use api::outcomes::Reason;
use bytes::Bytes;
use config::KEY_HEADERS;
use http::{HeaderMap, Method, Response, StatusCode, header, request::Parts};
use live::snapshot::{LiveDestination, LiveRoute, LiveService};
use protocol::incoming_body::IncomingBody;
use std::{sync::Arc, time::Duration};
use telemetry::{
    access_log::AttemptOutcome,
    metrics::FALLBACKS,
    outcomes::{Outcome, Unserved},
    rule_notes::LeftService,
};

/// The longest time for which a service is skipped in favour of its fallback after a 429 with
/// `Retry-After`.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A saved copy of a request's headers and body, from which it can be built again.
pub(crate) struct Spare {
    headers: HeaderMap,
    body: Bytes,
}

impl Spare {
    fn body(&self) -> IncomingBody {
        if self.body.is_empty() {
            IncomingBody::Empty
        } else {
            IncomingBody::Whole(self.body.clone())
        }
    }
}

/// How far a request has got among the services of its route.
struct Progress<'a> {
    /// How the latest attempt has failed. It decides which fallbacks take the request.
    failed: Failed,
    /// Whether the present service has failed or refused the request.
    has_to_leave: bool,
    /// Whether load shedding and the checks of the body have run for the present service.
    is_checked: bool,
    last_resort: LastResort<'a>,
}

/// What happens to a request next.
enum Step<'a> {
    /// It is built again, for another service.
    SwitchTo(Chosen<'a>),
    /// It meets the load shedding and the body checks of the present service.
    Check,
    /// It is sent to the present service.
    Send,
}

/// The first service that was skipped for seeming down. Its probe may be wrong, so it gets the
/// request when all others have failed.
#[derive(Clone, Copy)]
enum LastResort<'a> {
    None,
    /// Other services are still being tried.
    Skipped(Chosen<'a>),
    /// It gets the next attempt.
    Due(Chosen<'a>),
    /// It has the request.
    Taken,
}

/// Saves a copy of the request in `spare`, if it may be sent more than once.
pub(crate) async fn begin(
    spare: &mut Option<Box<Spare>>,
    admitted: &AdmittedRequest<'_>,
    parts: &mut Parts,
    body: &mut IncomingBody,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let live = admitted.live_route;
    let ResolvedAction::Forward(target) = &admitted.action else {
        return Ok(());
    };

    let is_needed = live.fallback.is_some()
        || live.is_fallback
        || stream_usage::wants_body(live, target, &parts.method, body);
    if is_needed && choice::may_fail_over(&admitted.checked, parts) {
        let body = bodies::read_in_place(body, live, context).await?;

        // Reading the body has answered `Expect: 100-continue`.
        parts.headers.remove(header::EXPECT);
        *spare = Some(Box::new(Spare {
            headers: parts.headers.clone(),
            body,
        }));
    }

    Ok(())
}

/// Forwards a request, and on failure tries the route's fallbacks in turn. `action` is replaced for
/// each further service. If the checks or the last attempt end in a rejection, `parts` gets back
/// the headers that were saved in `spare`.
pub(crate) async fn forward<'a>(
    spare: Box<Spare>,
    action: &mut PreparedAction<'a>,
    awaited: &mut Option<Box<Awaited>>,
    admitted: &mut AdmittedRequest<'a>,
    parts: &mut Parts,
    context: &mut RequestContext,
) -> Answer {
    let mut progress = Progress {
        failed: Failed::WithoutResponse,
        has_to_leave: false,
        is_checked: !choice::defers_checks(admitted.live_route),
        last_resort: LastResort::None,
    };

    loop {
        let PreparedAction::Forward(prepared) = action else {
            unreachable!("only a request that is forwarded has a fallback")
        };

        match progress.next_step(&prepared.to, admitted, parts, context) {
            Step::SwitchTo(next) => {
                parts.headers = spare.headers.clone();
                switch_to(next, admitted, parts, context)?;
                *action = prepare::forward(admitted, parts, spare.body(), context);
                if whole_response::takes(admitted.live_route) {
                    whole_response::ask(awaited, action, admitted, parts, context);
                }
            }
            Step::Check => {
                let to = prepared.to.destination;
                match check_for_service(to, &progress, &spare, action, admitted, parts, context)
                    .await
                {
                    Ok(has_to_leave) => progress.has_to_leave = has_to_leave,
                    Err(rejection) => {
                        parts.headers = spare.headers.clone();
                        return Err(rejection);
                    }
                }
            }
            Step::Send => {
                let Some(answer) = send(prepared, &mut progress, &spare, admitted, context).await
                else {
                    continue;
                };
                if answer.is_err() {
                    parts.headers = spare.headers;
                }
                return answer;
            }
        }
    }
}

/// Sends the request to the present service, and returns the answer for the caller. `None` if the
/// request has failed there and goes on to another service.
async fn send(
    prepared: &mut PreparedForward<'_>,
    progress: &mut Progress<'_>,
    spare: &Spare,
    admitted: &AdmittedRequest<'_>,
    context: &mut RequestContext,
) -> Option<Answer> {
    let is_last = progress.is_last(admitted.live_route);
    if is_last {
        context.snapshot.keep_only_for_report();
    }

    let has_callers_key = has_callers_key(prepared, &spare.headers);
    let answer = stream_usage::forward(prepared, &admitted.checked, context).await;

    if !is_last {
        let failed = failure(&answer, progress.failed, prepared, context);
        let reason = reason_to_leave(&answer, failed, prepared.to.route)
            .or_else(|| progress.turn_to_last_resort(&answer, failed, admitted.primary_route));
        if let Some(reason) = reason {
            record_failure(&answer, reason, prepared, has_callers_key, context);
            progress.has_to_leave = true;
            progress.failed = failed;
            return None;
        }

        if prepared.to.route.fallback.is_some() && answer.is_ok() {
            prepared.to.service().outcomes.count(None);
        }
    }

    context.snapshot.keep_only_for_report();
    Some(answer)
}

impl<'a> Progress<'a> {
    /// Decides the next step for a request that is prepared for `present`, and counts the services
    /// that it skips. The service is chosen again before every step, even the first, because the
    /// upload or a processor may have taken long.
    fn next_step(
        &mut self,
        present: &Outgoing<'a>,
        admitted: &AdmittedRequest<'a>,
        parts: &mut Parts,
        context: &RequestContext,
    ) -> Step<'a> {
        let next = self.choose_next(present, parts, context);
        if let Some(first_down) = count_skipped(admitted, parts, context) {
            self.offer_last_resort(&first_down, admitted.primary_route);
        }

        if let Some(next) = next {
            self.is_checked = false;
            Step::SwitchTo(next)
        } else if !self.is_checked {
            self.is_checked = true;
            Step::Check
        } else {
            Step::Send
        }
    }

    /// Returns the service that gets the request instead of `present`. `None` if the request stays.
    fn choose_next(
        &mut self,
        present: &Outgoing<'a>,
        parts: &mut Parts,
        context: &RequestContext,
    ) -> Option<Chosen<'a>> {
        match self.last_resort {
            LastResort::Due(skipped) => {
                self.last_resort = LastResort::Taken;
                Some(skipped)
            }
            LastResort::Taken => None,
            LastResort::None | LastResort::Skipped(_) => {
                let present = Chosen {
                    route: present.route,
                    destination: present.destination,
                };
                let has_to_leave = std::mem::take(&mut self.has_to_leave);
                choice::next(present, self.failed, has_to_leave, parts, context)
            }
        }
    }

    /// Makes a skipped service the last resort, unless there is one already.
    fn offer_last_resort(&mut self, service: &Arc<LiveService>, primary_route: &'a LiveRoute) {
        if let LastResort::None = self.last_resort
            && let Some(skipped) = choice::destination_of(primary_route, service)
        {
            self.last_resort = LastResort::Skipped(skipped);
        }
    }

    /// Whether no service is left after that of `live`.
    fn is_last(&self, live: &LiveRoute) -> bool {
        match self.last_resort {
            LastResort::None => live.fallback.is_none(),
            LastResort::Skipped(_) | LastResort::Due(_) => false,
            LastResort::Taken => true,
        }
    }

    /// Turns to the last resort after an answer that no fallback follows. Returns why the request
    /// goes on. `None` if the caller gets this answer.
    fn turn_to_last_resort(
        &mut self,
        answer: &Answer,
        failed: Failed,
        primary_route: &LiveRoute,
    ) -> Option<&'static str> {
        let LastResort::Skipped(skipped) = self.last_resort else {
            return None;
        };

        // A refusal such as 429, or a time to try again, tells the caller more than a service that
        // seems down will.
        if let Ok(response) = answer
            && (!response.status().is_server_error()
                || response.headers().contains_key(header::RETRY_AFTER))
        {
            return None;
        }

        self.last_resort = LastResort::Due(skipped);
        reason_to_leave(answer, failed, primary_route)
    }
}

/// Applies a fallback's `overload` and the checks of the request. Returns whether the request goes
/// on to a later fallback, because only this service refuses it.
async fn check_for_service<'a>(
    to: &LiveDestination,
    progress: &Progress<'_>,
    spare: &Spare,
    action: &mut PreparedAction<'a>,
    admitted: &AdmittedRequest<'a>,
    parts: &mut Parts,
    context: &mut RequestContext,
) -> Result<bool, Rejection> {
    let live = admitted.live_route;
    let identity = admitted.identity.as_deref();
    let keys = admitted
        .checked
        .key_inputs(&spare.headers, &live.route, identity);

    let mut checked = overload::check_fallback(to, &keys, context);
    let is_shed = checked.is_err();
    if !is_shed && bodies::takes(live, action, context) {
        checked = bodies::check_request(action, admitted, parts, context).await;
    }
    let Err(rejection) = checked else {
        return Ok(false);
    };

    // Another service may accept what this one sheds, or what its own OpenAPI document forbids.
    let is_specific_to_service = is_shed || to.service.service.openapi.is_some();
    let goes_on = is_specific_to_service
        && !matches!(progress.last_resort, LastResort::Taken)
        && live
            .fallbacks()
            .any(|later| progress.failed.leads_to(&later.config));
    if !goes_on {
        return Err(rejection);
    }

    count_fallback(live, "refused", context);
    Ok(true)
}

/// Makes a fallback the request's destination, if the request passes the checks that it would meet
/// on a route to that service.
fn switch_to<'a>(
    next: Chosen<'a>,
    admitted: &mut AdmittedRequest<'a>,
    parts: &Parts,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let live = next.route;
    context.attempts.has_left_service = true;
    context.attempts.service = Some(next.destination.service.clone());

    let checked = &mut admitted.checked;
    let identity = admitted.identity.as_deref();
    let arrival = Arrival {
        uri: &parts.uri,
        declared_length: None,
        connection: context.connection.info(),
        snapshot: &context.snapshot,
    };
    choice::recheck_for_fallback(live, checked, identity, parts, &arrival, context)?;

    let sent = ReceivedTarget {
        uri: &parts.uri,
        declared_length: None,
    };
    let mut target = action::forward_target(
        live,
        next.destination,
        checked,
        identity,
        parts,
        sent,
        context,
    )?;
    if let Some(path) = parts.extensions.get::<ProcessedPath>() {
        target.path = path.for_endpoint(live, checked, identity, parts, context)?;
    }

    admitted.live_route = live;
    admitted.action = ResolvedAction::Forward(target);
    Ok(())
}

/// Records that a request has failed at a service, and goes on to another.
fn record_failure(
    answer: &Answer,
    reason: &'static str,
    prepared: &PreparedForward<'_>,
    has_callers_key: bool,
    context: &mut RequestContext,
) {
    let live = prepared.to.route;
    let service = prepared.to.service();
    let now = context.world().now();
    let status = match answer {
        Ok(response) => response.status(),
        Err(rejection) => rejection.status(),
    };

    // A refusal of one caller's own key says nothing about the service.
    let is_of_caller = has_callers_key && status.is_client_error();
    if is_of_caller {
        service.outcomes.count(None);
    } else {
        service.outcomes.count(Some(status.as_u16()));
        count_if_fault(answer, status, &prepared.to, context);
    }

    let left = LeftService {
        name: service.service.name.clone(),
        attempts: context.attempts.earlier.len() + usize::from(context.attempts.last.is_some()),
        path: context.report.traced_path(),
    };
    let notes = context.report.rules.get_or_insert_default();
    notes.left_services.push(left);

    if let Ok(response) = answer {
        service.metrics.count_response(status);
        if !is_of_caller && let Some(pause) = pause(response) {
            prepared.to.destination.pause_until(now + pause);
        }
    }

    count_fallback(live, reason, context);
    context.attempts.leave_service(now);
}

/// Counts a failed outcome for the service if the status shows a fault. Not every status does: it
/// is the purpose of some fallbacks to take what exceeds a quota, or what the service does not
/// have.
fn count_if_fault(
    answer: &Answer,
    status: StatusCode,
    to: &Outgoing<'_>,
    context: &RequestContext,
) {
    let is_fault = matches!(status.as_u16(), 401..=403)
        || Outcome::from_status(status.as_u16()) == Outcome::Failed;
    if !is_fault {
        return;
    }

    let reason = || {
        let cause = match answer {
            Ok(_) => status.as_str(),
            Err(rejection) => rejection.title(),
        };
        Reason::from_text(format!("{cause} (request sent to a fallback)"))
    };
    let unserved = Unserved {
        route: Some(to.route.route.id.as_str()),
        ..Unserved::new(Outcome::Failed, &reason)
    };

    let outcomes = &context.environment().telemetry.outcomes;
    to.service().counter(outcomes).count(unserved);
}

/// Counts the services that were skipped, and returns the first that seems down.
fn count_skipped(
    admitted: &AdmittedRequest<'_>,
    parts: &mut Parts,
    context: &RequestContext,
) -> Option<Arc<LiveService>> {
    let SkippedServices(skipped) = parts.extensions.remove()?;

    let mut first_down = None;
    for (service, obstacle) in skipped {
        let reason = match obstacle {
            Obstacle::Paused => "paused",
            Obstacle::Drained => "drained",
            Obstacle::Down => {
                service.outcomes.count_as_down();
                first_down.get_or_insert(service);
                "down"
            }
        };
        count_fallback(admitted.live_route, reason, context);
    }

    first_down
}

fn count_fallback(live: &LiveRoute, reason: &str, context: &RequestContext) {
    let metrics = &context.environment().telemetry.metrics;
    metrics
        .counter(&FALLBACKS, &[live.route.id.as_str(), reason])
        .add(1);
}

/// Whether the service gets a key from the caller and none from shoal, or a token that is only this
/// caller's.
fn has_callers_key(prepared: &PreparedForward<'_>, sent: &HeaderMap) -> bool {
    let service = prepared.to.service();
    if service.service.token_exchange().is_some() {
        return true;
    }
    if service.credentials.is_some() {
        return false;
    }

    let mut has_key = false;
    for name in KEY_HEADERS {
        if let Some(key) = prepared.request.headers.get(name) {
            if sent.get(name) != Some(key) {
                return false;
            }
            has_key = true;
        }
    }

    has_key
}

/// Describes an answer as a failure, for the choice of a fallback. `earlier` has led to this
/// service.
fn failure(
    answer: &Answer,
    earlier: Failed,
    prepared: &PreparedForward<'_>,
    context: &RequestContext,
) -> Failed {
    let request = &prepared.request;
    let only_reads = prepared.to.route.route.read_only_post && request.method == Method::POST;
    let is_write = !request.tolerates_repeats() && !only_reads;
    let last = context.attempts.last.as_ref();
    let is_unread = last.is_some_and(|attempt| attempt.outcome == Some(AttemptOutcome::Closed));

    let failed = match answer {
        Ok(response) if is_write => Failed::Write(response.status().as_u16()),
        Ok(response) => Failed::Status(response.status().as_u16()),
        Err(Rejection::FirstByteTimeout) => Failed::Timeout,
        Err(rejection @ (Rejection::BadGateway | Rejection::ResponseHeadTooLarge))
            if is_write && !is_unread =>
        {
            Failed::Write(rejection.status().as_u16())
        }
        Err(_) => Failed::WithoutResponse,
    };

    // A service that does not take a write cannot undo what an earlier one may have done with it.
    let is_untouched = |failed| matches!(failed, Failed::WithoutResponse | Failed::Write(429));
    if is_write && is_untouched(failed) && !is_untouched(earlier) {
        earlier
    } else {
        failed
    }
}

/// Returns why the request goes on to a fallback. `None` if the caller gets this answer.
fn reason_to_leave(answer: &Answer, failed: Failed, live: &LiveRoute) -> Option<&'static str> {
    use Rejection::*;

    match answer.as_ref().map(|response| response.status().as_u16()) {
        _ if !live.fallbacks().any(|later| failed.leads_to(&later.config)) => None,
        Ok(429) => Some("throttled"),
        Ok(..500) => Some("refused"),
        Ok(_) | Err(BadGateway | ResponseHeadTooLarge) => Some("failed"),
        Err(
            Unreachable | ConnectionsBusy | ServiceFull | WaitingFull | BreakersOpen | NoEndpoint
            | NoCredentials,
        ) => Some("unreachable"),
        Err(FirstByteTimeout) if live.fallback.as_ref()?.config.after_timeout => Some("timeout"),
        Err(_) => None,
    }
}

/// Returns how long to skip a service after a 429: the seconds in its `Retry-After`, up to
/// `PAUSE_MAX`. `None` for other responses.
fn pause(response: &Response<ResponseBody>) -> Option<Duration> {
    if response.status() != StatusCode::TOO_MANY_REQUESTS {
        return None;
    }

    let retry_after = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?;
    let seconds = retry_after.trim().parse().ok()?;
    Some(Duration::from_secs(seconds).min(PAUSE_MAX))
}
