//! Implements the gRPC service that Envoy's rate limit filter calls: reads each request with limits
//! on its size and duration, answers it, and records it. `envoy_decision.rs` makes the decision.

use super::envoy_decision::{EnvoyDecision, HITS_MAX, MatchedDescriptor};
use crate::request::{
    environment::RequestEnvironment,
    features::small_body::read_whole,
    rejection::{LimitRejection, Rejection},
    state::{context::RequestContext, response_body::ResponseBody},
};
use bytes::Bytes;
use http::{HeaderValue, Response, header};
use proto::{
    envoy_limits::{Code, RateLimitRequest, RateLimitResponse},
    unary,
};
use protocol::incoming_body::IncomingBody;
use std::time::{Duration, Instant};
use telemetry::{
    metrics::Unrouted,
    usage_counts::{UsageOutcome, UsedRequest},
};
use transcoding::CallRefusal;

/// The size limit of a rate limit call, in bytes. Envoy accepts 60 KiB of headers by default, and
/// may put each into several descriptors.
const CALL_MAX: usize = 256 * 1024;
const DESCRIPTORS_MAX: usize = 256;

/// The longest name of a client in usage reports, in bytes.
const CLIENT_MAX: usize = 256;

pub(super) async fn respond(
    environment: &RequestEnvironment,
    body: IncomingBody,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let started = environment.world.now();
    context.has_unread_body = true;
    if !context.is_grpc {
        return Err(Rejection::Call(CallRefusal::MediaType(
            "expected a gRPC call (POST over HTTP/2 with Content-Type application/grpc)",
        )));
    }

    let idle_timeout = context.connection.settings.listener.bounds.body_idle;
    let Some(body) = read_whole(body, CALL_MAX, idle_timeout).await? else {
        return Ok(too_large_response());
    };

    context.has_unread_body = false;
    let call =
        read_call(body).map_err(|why| Rejection::Call(CallRefusal::Content(why.to_string())))?;
    let snapshot = context.snapshot.clone();
    let now = environment.world.now();
    let decision = EnvoyDecision::new(&call, &snapshot.envoy, &environment.limiter, now);
    record(environment, &decision, started, now);

    // `record` has counted each descriptor as usage. Marking the call as monitoring keeps it from
    // being counted as well.
    context.report.unrouted = Unrouted::Monitoring;

    if let Some(matched) = decision.refusing().next() {
        // The log and `shoal requests` show it like a request that a route's limit has refused.
        let policy = matched.limit.live.limit.name.clone();
        let refusal = Rejection::Limited(LimitRejection {
            policy,
            retry_after: Duration::ZERO,
            fields: None,
            is_concurrent: false,
        });
        context
            .report
            .set_rejection(&refusal, &context.connection.settings.listener);
    }

    Ok(response(&decision.response()))
}

/// Why the body of a rate limit call is refused.
#[derive(Debug, thiserror::Error)]
enum LimitCallError {
    #[error("the body must be a single uncompressed RateLimitRequest")]
    Malformed,
    #[error("`domain` must not be empty")]
    NoDomain,
    #[error("expected 1 to {DESCRIPTORS_MAX} descriptors, got {count}")]
    DescriptorCount { count: usize },
}

fn read_call(body: Bytes) -> Result<RateLimitRequest, LimitCallError> {
    let call: RateLimitRequest = unary::decode(body).ok_or(LimitCallError::Malformed)?;
    if call.domain.is_empty() {
        return Err(LimitCallError::NoDomain);
    }

    match call.descriptors.len() {
        1..=DESCRIPTORS_MAX => Ok(call),
        count => Err(LimitCallError::DescriptorCount { count }),
    }
}

/// Refuses a call as over its limit. After an error Envoy would let the request pass, so a caller
/// could evade its limits with long headers.
fn too_large_response() -> Response<ResponseBody> {
    let raw_body = Bytes::from_static(
        b"the request's descriptors exceed the rate limit service's maximum of 256 KiB\n",
    );
    response(&RateLimitResponse {
        overall_code: Code::OverLimit.into(),
        raw_body,
        ..RateLimitResponse::default()
    })
}

fn response(answer: &RateLimitResponse) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::message(unary::encode(answer)));
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
    response
}

/// Counts the refusals of a call, and records each of its descriptors as usage.
fn record(
    environment: &RequestEnvironment,
    decision: &EnvoyDecision<'_>,
    started: Instant,
    now: Instant,
) {
    let telemetry = &environment.telemetry;
    let mut outcome = UsageOutcome::Served;
    for matched in decision.refusing() {
        outcome = UsageOutcome::Refused;
        telemetry.stats.refused_callers.count(
            &matched.limit.live.limit.name,
            || matched.displayed_key(),
            now,
        );
    }

    for matched in decision.matched() {
        let cost = if outcome == UsageOutcome::Served || matched.limit.envoy.reported {
            matched.hits.min(HITS_MAX)
        } else {
            0
        };

        let used = UsedRequest {
            outcome,
            bytes_in: 0,
            bytes_out: 0,
            cost,
            latency: now.saturating_duration_since(started),
        };

        match client(matched) {
            Some(client) => telemetry
                .usage
                .record_named(&client, &matched.limit.route, &used),
            None => telemetry
                .usage
                .record(None, Some(&matched.limit.route), &used),
        }
    }
}

/// Returns the client name under which usage statistics count a descriptor of Envoy's rate limit
/// request. `None` if the limit has no key, and so one bucket for all.
fn client(matched: &MatchedDescriptor<'_>) -> Option<String> {
    let name = matched.displayed_key().join(" ");
    match name.len() {
        0 => None,
        1..=CLIENT_MAX => Some(name),
        // A name that is too long is replaced by its hash.
        _ => Some(format!("#{:016x}", matched.key().bits())),
    }
}
