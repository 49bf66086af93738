//! Builds the trace spans of a request. That happens after the request has ended, so that failed
//! and slow requests get spans even if they were not sampled.

use super::{EndedRequest, RequestReport};
use crate::request::state::{
    attempts::{Attempts, EndpointAttempt},
    context::tracing::RequestTracing,
};
use config::{ErrorCode, LimitName};
use http::{StatusCode, header, uri::PathAndQuery};
use telemetry::{
    otlp::{AttemptSpan, CallPurpose, GrpcCall, GrpcStatus, RequestSpan, SpanTime, TraceSettings},
    outcomes::Outcome,
};

/// The initial size of the buffer for a request's encoded trace spans, in bytes: enough for two
/// spans.
const SPANS_SIZE: usize = 1536;

/// A value that shoal adds to the span of a request, by its name. It is left out if it is `None`.
type OwnAttribute<'a> = (&'static str, Option<&'a str>);

impl RequestReport {
    /// Passes the trace spans of a finished request to the exporter, if the request is sampled, has
    /// failed or was slow.
    #[inline(never)]
    pub(super) fn export_spans(
        &self,
        ended: &EndedRequest<'_>,
        status: StatusCode,
        outcome: Outcome,
        bytes_in: u64,
    ) {
        let (Some(tracing), Some(settings)) = (&self.tracing, &ended.settings.otlp.traces) else {
            return;
        };

        let attempts = ended.attempts;
        // The status that a gRPC caller has got, or else that of a call which shoal has translated.
        let grpc_status = if tracing.is_grpc {
            tracing.grpc_status
        } else {
            attempts.last.as_ref().and_then(|last| last.grpc_status())
        };

        let is_wanted =
            tracing.is_sampled || outcome == Outcome::Failed || self.is_notable(ended, grpc_status);
        if self.is_unread_request || !is_wanted || self.is_probe() {
            return;
        }

        let own_attributes = self.own_attributes(attempts);
        let attempt_records;
        let mut request = self.request_span(ended, tracing, settings, grpc_status, &own_attributes);

        // Operators can add fields of the access log to the span.
        let log_policy = &ended.settings.log;
        if log_policy.span_attributes.is_some() {
            attempt_records = attempts.to_log(status);
            let line = self.log_line(ended, status, bytes_in, &attempt_records);
            request.chosen = Some((log_policy, line));
        }

        let mut spans = Vec::with_capacity(SPANS_SIZE);
        request.encode(&mut spans);
        for (number, attempt) in attempts.earlier.iter().chain(&attempts.last).enumerate() {
            let span = self.attempt_span(ended, tracing, number, attempt);
            span.encode(&request, &mut spans);
        }
        self.encode_call_spans(ended, tracing, &mut spans);

        let attempt_count = attempts.earlier.len() + usize::from(attempts.last.is_some());
        let span_count = 1 + attempt_count + tracing.calls.len();
        let exporter = &ended.connection.environment.telemetry.spans;
        exporter.add(
            &spans,
            span_count as u64,
            self.trace.sampling_bits() as usize,
        );
    }

    /// Whether the response was cut short, has the gRPC status of a server error, or was slow.
    fn is_notable(&self, ended: &EndedRequest<'_>, grpc_status: Option<GrpcStatus>) -> bool {
        // `UNIMPLEMENTED` is the 404 of gRPC: any caller can ask for a method that does not exist.
        let has_grpc_error = grpc_status
            .is_some_and(|status| status.is_server_error() && status != GrpcStatus::UNIMPLEMENTED);

        ended.attempts.broken_off.is_some()
            || has_grpc_error
            || self.waited(ended) >= ended.settings.requests.slow
    }

    /// Whether the request looks like the probe of a load balancer, which is no part of a trace.
    fn is_probe(&self) -> bool {
        self.route.is_none() && self.trace.parent_id.is_none() && self.error_code.is_none()
    }

    fn own_attributes<'a>(&'a self, attempts: &'a Attempts) -> [OwnAttribute<'a>; 6] {
        [
            ("request_id", Some(self.request_id.as_str())),
            ("route", self.route_id()),
            ("service", service_name(attempts)),
            ("client", self.client_name()),
            ("limit", self.limit.as_ref().map(LimitName::as_str)),
            ("error_code", self.error_text()),
        ]
    }

    fn request_span<'a>(
        &'a self,
        ended: &EndedRequest<'_>,
        tracing: &'a RequestTracing,
        settings: &TraceSettings,
        grpc_status: Option<GrpcStatus>,
        own_attributes: &'a [OwnAttribute<'a>],
    ) -> RequestSpan<'a> {
        let authority = if settings.shows_host {
            self.authority_text()
        } else {
            None
        };
        let user_agent = if settings.shows_user_agent {
            tracing
                .user_agent
                .as_ref()
                .or_else(|| self.logged.get(header::USER_AGENT))
        } else {
            None
        };
        let broken_off = ended
            .attempts
            .broken_off
            .map(|_| self.error_code.map_or("broken_off", ErrorCode::as_str));

        RequestSpan {
            chosen: None,
            trace: &self.trace,
            is_sampled: tracing.is_sampled,
            time: SpanTime {
                begin: self.wall_time,
                duration: ended.duration,
            },
            method: &self.method,
            version: self.version,
            scheme: self.scheme.as_str(),
            authority,
            path: self.path(),
            template: self.route.as_ref().map(|live| live.metrics.template()),
            status: self.status.map(|status| status.as_u16()),
            broken_off,
            client_ip: self.client_ip,
            peer: ended.connection.peer,
            user_agent: user_agent.and_then(|user_agent| user_agent.to_str().ok()),
            grpc: self.grpc_call(ended.attempts, tracing, grpc_status),
            own: own_attributes,
        }
    }

    /// Returns the gRPC call that the caller has sent, or else the one that endpoints have got.
    fn grpc_call<'a>(
        &'a self,
        attempts: &Attempts,
        tracing: &'a RequestTracing,
        status: Option<GrpcStatus>,
    ) -> Option<GrpcCall<'a>> {
        let path = if tracing.is_grpc {
            self.path()
        } else if tracing.is_grpc_upstream {
            endpoint_path(tracing)
        } else {
            return None;
        };

        Some(GrpcCall {
            path,
            // Only the service can confirm that the method exists, so the call has to have reached
            // it.
            is_known: attempts.service.is_some() && status != Some(GrpcStatus::UNIMPLEMENTED),
            status,
        })
    }

    fn attempt_span<'a>(
        &'a self,
        ended: &EndedRequest<'a>,
        tracing: &'a RequestTracing,
        number: usize,
        attempt: &'a EndpointAttempt,
    ) -> AttemptSpan<'a> {
        let attempts = ended.attempts;
        let is_last = number == attempts.earlier.len();
        let outcome = if is_last {
            attempts.outcome_as_last(attempt)
        } else {
            attempt.outcome_as_earlier()
        };

        // The endpoint is at work until its response has ended.
        let duration = if is_last && outcome.status().is_some() {
            ended.now.saturating_duration_since(attempt.started)
        } else {
            attempt.duration
        };
        let begin = self.wall_time + attempt.started.saturating_duration_since(self.started);

        // The attempt may have gone to a service that the request then left for a fallback.
        let left_service = self
            .rules
            .iter()
            .flat_map(|rules| &rules.left_services)
            .find(|left| number < left.attempts);
        let path = match left_service.and_then(|left| left.path.as_ref()) {
            Some(path) => path.path(),
            None => endpoint_path(tracing),
        };
        let service = match left_service {
            Some(left) => Some(left.name.as_str()),
            None => service_name(attempts),
        };

        let target = &attempt.upstream.target;
        AttemptSpan {
            number,
            time: SpanTime { begin, duration },
            scheme: if target.tls { "https" } else { "http" },
            host: &target.host,
            port: target.port,
            path,
            service,
            outcome,
            grpc_status: attempt.grpc_status(),
        }
    }

    /// Appends the spans of the calls that were made besides the attempts, such as to a processor.
    fn encode_call_spans(
        &self,
        ended: &EndedRequest<'_>,
        tracing: &RequestTracing,
        spans: &mut Vec<u8>,
    ) {
        for (number, call) in tracing.calls.iter().enumerate() {
            // A call without a result has lasted until the request ended.
            let mut call = call.clone();
            if call.result.is_none() {
                let end = self.wall_time + ended.duration;
                call.time.duration = end.duration_since(call.time.begin).unwrap_or_default();
            }

            // A message in a queue is stored with the trace headers for a first attempt. The span
            // takes that id, so that it is the parent of the delivery.
            let id = if call.purpose == CallPurpose::Enqueue {
                self.trace.attempt_id(0)
            } else {
                self.trace.call_id(number)
            };
            call.encode(&self.trace, id, tracing.is_sampled, spans);
        }
    }
}

fn service_name(attempts: &Attempts) -> Option<&str> {
    attempts
        .service
        .as_ref()
        .map(|live| live.service.name.as_str())
}

fn endpoint_path(tracing: &RequestTracing) -> &str {
    tracing
        .endpoint_path
        .as_ref()
        .map_or("", PathAndQuery::path)
}
