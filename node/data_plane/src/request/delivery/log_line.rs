//! Records a delivery attempt of a queued message in the access log and the recent requests. It
//! does not count as usage, because the request that enqueued the message already did.

use super::attempt::Delivery;
use crate::request::state::attempts::Attempts;
use config::ErrorCode;
use http::{HeaderName, StatusCode, header};
use protocol::caller_address::Scheme;
use queues::Message;
use std::{net::Ipv4Addr, time::Duration};
use telemetry::{
    access_log::{AccessLogLine, LoggedDelivery, RequestRecord},
    outcomes::Outcome,
    recent_requests::{RequestKind, RequestOutcome},
    request_id::X_REQUEST_ID,
    traces::{SpanId, Trace},
};

/// What the log line says about how an attempt has ended.
pub(super) struct LogFields {
    /// The status of the service's response to the queued message, or else that of the error that
    /// shoal would have sent a caller.
    pub(super) status: StatusCode,
    pub(super) error_code: Option<ErrorCode>,
    pub(super) bytes_out: u64,
    pub(super) duration: Duration,
    pub(super) attempts: Attempts,
    pub(super) span_id: Option<SpanId>,
}

impl Delivery {
    pub(super) fn log(&self, message: &Message, attempt: u32, result: &str, ended: &LogFields) {
        let environment = &self.environment;
        let settings = &self.snapshot.reporting;
        let &LogFields {
            status,
            error_code,
            bytes_out,
            duration,
            ref attempts,
            span_id,
        } = ended;

        let trace = self.trace_of(message, span_id);
        let has_error = !status.is_success();
        let outcome = RequestOutcome {
            status: status.as_u16(),
            has_error,
            result: Outcome::from_status(status.as_u16()),
            is_retried: attempt > 1,
            waited: duration,
        };
        let is_logged = settings.log.wants(status, has_error, trace.sampling_bits());

        // `None` if the attempt is not kept among the recent requests.
        let kind = RequestKind::new(&outcome, &settings.requests, trace.sampling_bits());
        if !is_logged && kind.is_none() {
            return;
        }

        let id = message.envelope.id.to_string();
        let last = attempts.last.as_ref();
        let logged_attempts = attempts.to_log(status);
        let line = AccessLogLine {
            wall: environment.world.wall_time(),
            request_id: header_text(message, &X_REQUEST_ID).unwrap_or(&id),
            trace: Some(&trace),
            method: message.method.as_str(),
            host: header_text(message, &header::HOST),
            path: message.target.path(),
            // The query includes what the route has added, which may be a secret.
            query: None,
            route: Some(self.live.route.route.id.as_str()),
            status,
            error_code: error_code.map(ErrorCode::as_str),
            bytes_in: message.body.len() as u64,
            bytes_out,
            duration,
            upstream_duration: last.and_then(|last| last.time_to_head),
            service: Some(self.live.service().service.service.name.as_str()),
            upstream: last.and_then(|last| last.upstream.target.authority.to_str().ok()),
            retries: attempts.retries,
            attempts: &logged_attempts,
            cache: None,
            body_problem: None,
            rules: None,
            cost: None,
            limit: None,
            client: header_text(message, &HeaderName::from_static("x-shoal-client")),
            key: None,
            // A delivery has no caller and no listener, so these are placeholders.
            peer_ip: Ipv4Addr::UNSPECIFIED.into(),
            client_ip: Ipv4Addr::UNSPECIFIED.into(),
            tls: None,
            proto: "HTTP/1.1",
            scheme: Scheme::Http,
            listener: "",
            sni: None,
            headers: &settings.log.select_headers(&message.headers),
            identity: None,
            delivery: Some(&LoggedDelivery {
                queue: &self.queue.name,
                message_id: &id,
                attempt,
                result,
            }),
        };

        if is_logged {
            environment.telemetry.access_log.write(&settings.log, &line);
        }

        if let Some(kind) = kind {
            let record = RequestRecord {
                kind: kind.name(),
                waited: duration,
                route: Some(&self.live.config.place),
                remaining: None,
                provider: None,
                cause: None,
            };
            environment.telemetry.recent_requests.add(
                kind,
                &settings.log.pack_record(&line, &record),
                &settings.requests,
            );
        }
    }

    /// Returns the trace in a message's headers, with the span of this attempt if it has one.
    fn trace_of(&self, message: &Message, span_id: Option<SpanId>) -> Trace {
        let [high, low, span] = self.environment.world.random_triple();
        let mut trace = Trace::from_headers(&message.headers, span, [high, low]);
        if let Some(span_id) = span_id {
            trace.span_id = span_id;
        }
        trace
    }
}

fn header_text<'a>(message: &'a Message, name: &HeaderName) -> Option<&'a str> {
    message.headers.get(name)?.to_str().ok()
}
