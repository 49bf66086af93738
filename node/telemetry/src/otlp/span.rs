//! The spans of a request: one for the request itself, one for each attempt at an endpoint, and one
//! for each other call.
//!
//! Names and attributes are those of OpenTelemetry's conventions for HTTP and gRPC. No value is
//! longer than 1 KiB. There is no query string and no header except `User-Agent`, unless the
//! operator has chosen them.

use super::{
    ITEMS,
    attributes::{Attributes, known_method, limited},
    grpc_call::{GrpcCall, GrpcStatus},
    log_record::chosen_attribute,
    nanos,
    protobuf::{bytes, fixed32, fixed64, message, number},
};
use crate::{
    access_log::{AccessLogLine, AccessLogPolicy, AttemptOutcome, Logged},
    traces::{SpanId, Trace},
};
use http::{Method, Version};
use std::{
    borrow::Cow,
    net::{IpAddr, SocketAddr},
    time::{Duration, SystemTime},
};

/// The field of `Span` that has the attributes.
const ATTRIBUTES: u8 = 9;

/// Numbers of `Span.SpanKind` and `Status.StatusCode`.
const SERVER: u64 = 2;
const CLIENT: u64 = 3;
const PRODUCER: u64 = 4;
const ERROR: u64 = 2;

/// Bits of `Span.flags`. `SAMPLED` means that the trace is recorded, `IS_REMOTE` that the parent
/// span is remote, and `HAS_IS_REMOTE` that the `IS_REMOTE` bit is valid.
const SAMPLED: u32 = 1;
const HAS_IS_REMOTE: u32 = 1 << 8;
const IS_REMOTE: u32 = 1 << 9;

/// When a span began and how long it took.
#[derive(Clone, Copy)]
pub struct SpanTime {
    pub begin: SystemTime,
    pub duration: Duration,
}

/// The data of a completed request for its server span.
pub struct RequestSpan<'a> {
    pub trace: &'a Trace,
    pub is_sampled: bool,
    pub time: SpanTime,
    pub method: &'a Method,
    pub version: Version,
    pub scheme: &'a str,
    /// The host as the caller has named it, with the port if one was given.
    pub authority: Option<&'a str>,
    pub path: &'a str,
    /// The path of the route's `match`.
    pub template: Option<&'a str>,
    /// The response status. `None` if the caller went away before there was a response.
    pub status: Option<u16>,
    /// Why a response that had begun was not completed.
    pub broken_off: Option<&'a str>,
    pub client_ip: IpAddr,
    pub peer: SocketAddr,
    pub user_agent: Option<&'a str>,
    /// The gRPC call. `None` if the request is no gRPC call, and is not made into one.
    pub grpc: Option<GrpcCall<'a>>,
    /// The attributes of shoal's own, by their names without the prefix `shoal.`.
    pub own: &'a [(&'a str, Option<&'a str>)],
    /// The request's log line, if the operator has chosen attributes from it.
    pub chosen: Option<(&'a AccessLogPolicy, AccessLogLine<'a>)>,
}

/// A call that a request causes beside its attempts at endpoints.
#[derive(Clone)]
pub struct CallSpan {
    pub purpose: CallPurpose,
    /// The name of the provider, processor, service or queue.
    pub callee: String,
    pub time: SpanTime,
    /// One word for how it has ended, and whether that is a failure. `None` if the request ended
    /// first.
    pub result: Option<(Cow<'static, str>, bool)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CallPurpose {
    Authorize,
    Process,
    Lookup,
    ErrorPage,
    Mirror,
    Enqueue,
    Deliver,
}

impl CallSpan {
    /// Appends the span, as a child of that of `parent`.
    pub fn encode(&self, parent: &Trace, id: SpanId, is_sampled: bool, out: &mut Vec<u8>) {
        let (verb, attribute, kind) = match self.purpose {
            CallPurpose::Authorize => ("authorize", "provider", CLIENT),
            CallPurpose::Process => ("process", "processor", CLIENT),
            CallPurpose::Lookup => ("lookup", "lookup", CLIENT),
            CallPurpose::ErrorPage => ("error_page", "service", CLIENT),
            CallPurpose::Mirror => ("mirror", "service", CLIENT),
            CallPurpose::Enqueue => ("enqueue", "queue", PRODUCER),
            CallPurpose::Deliver => ("deliver", "queue", CLIENT),
        };

        let name = &format!("{verb} {}", self.callee);
        let span = SpanHead {
            trace: parent,
            id,
            parent: Some(parent.span_id),
            name,
            kind,
            time: self.time,
            flags: sampled(is_sampled),
        };
        span.encode(out, |to| {
            let (result, has_failed) = self
                .result
                .as_ref()
                .map_or(("cancelled", false), |(word, has_failed)| {
                    (word, *has_failed)
                });

            to.own(attribute, Some(&self.callee));
            to.own("result", Some(result));
            to.text("error.type", has_failed.then_some(result));
            has_failed
        });
    }
}

/// The data for the trace span of one attempt to send a request to an endpoint.
pub struct AttemptSpan<'a> {
    pub number: usize,
    pub time: SpanTime,
    pub scheme: &'a str,
    pub host: &'a str,
    pub port: u16,
    pub path: &'a str,
    pub service: Option<&'a str>,
    pub outcome: AttemptOutcome,
    /// The status with which the endpoint has ended a gRPC call.
    pub grpc_status: Option<GrpcStatus>,
}

impl RequestSpan<'_> {
    /// Appends the span as a field of `ScopeSpans`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let flags = HAS_IS_REMOTE
            | if self.trace.parent_id.is_some() {
                IS_REMOTE
            } else {
                0
            };

        let method = method_in_name(self.method);
        let name = self
            .template
            .map(|template| format!("{method} {}", limited(template)));
        let span = SpanHead {
            trace: self.trace,
            id: self.trace.span_id,
            parent: self.trace.parent_id,
            name: self
                .grpc
                .and_then(|call| call.method())
                .or(name.as_deref())
                .unwrap_or(method),
            kind: SERVER,
            time: self.time,
            flags: flags | sampled(self.is_sampled),
        };

        span.encode(out, |to| {
            to.method(self.method.as_str());
            to.text("url.scheme", Some(self.scheme));
            to.text("url.path", Some(self.path));
            to.text("http.route", self.template);
            to.server(self.authority);
            to.caller(self.client_ip, self.peer.ip());
            to.number("network.peer.port", self.peer.port());
            to.text("network.protocol.version", Some(version(self.version)));
            to.text("user_agent.original", self.user_agent);

            if let Some(status) = self.status {
                to.number("http.response.status_code", status);
            }
            if let Some(call) = &self.grpc {
                call.encode(to);
            }

            for (name, value) in self.own {
                to.own(name, *value);
            }

            if let Some((policy, line)) = &self.chosen
                && let Some(fields) = &policy.span_attributes
            {
                fields.each_field(policy, Logged::Request(line), |name, value| {
                    chosen_attribute(name, &value, to)
                });
            }

            // A caller's mistake is no error of the server.
            let failed = self
                .status
                .filter(|status| *status >= 500)
                .map(|status| status.to_string());
            let error = self
                .broken_off
                .or(self.grpc.and_then(|call| call.server_error()))
                .or(failed.as_deref());
            to.text("error.type", error);
            error.is_some()
        });
    }
}

impl AttemptSpan<'_> {
    /// Appends the span as a field of `ScopeSpans`.
    pub fn encode(&self, request: &RequestSpan<'_>, out: &mut Vec<u8>) {
        let grpc = request.grpc.map(|call| GrpcCall {
            path: self.path,
            status: self.grpc_status,
            ..call
        });
        let span = SpanHead {
            trace: request.trace,
            id: request.trace.attempt_id(self.number),
            parent: Some(request.trace.span_id),
            name: grpc
                .and_then(|call| call.method())
                .unwrap_or_else(|| method_in_name(request.method)),
            kind: CLIENT,
            time: self.time,
            flags: HAS_IS_REMOTE | sampled(request.is_sampled),
        };

        span.encode(out, |to| {
            to.method(if grpc.is_some() {
                "POST"
            } else {
                request.method.as_str()
            });

            let host = if self.host.contains(':') {
                format!("[{}]", self.host)
            } else {
                self.host.to_string()
            };

            to.text(
                "url.full",
                Some(&format!(
                    "{}://{host}:{}{}",
                    self.scheme, self.port, self.path
                )),
            );
            to.text("server.address", Some(self.host));
            to.number("server.port", self.port);
            if self.number > 0 {
                to.number("http.request.resend_count", self.number as u64);
            }

            to.own("service", self.service);
            if let Some(status) = self.outcome.status() {
                to.number("http.response.status_code", status);
            }
            if let Some(call) = &grpc {
                call.encode(to);
            }

            let failed = self
                .outcome
                .status()
                .filter(|status| *status >= 400)
                .map(|status| status.to_string());
            let error = match self.outcome {
                AttemptOutcome::Answered(_) => failed
                    .as_deref()
                    .or(grpc.and_then(|call| call.client_error())),
                _ => Some(self.outcome.as_str()),
            };

            to.text("error.type", error);

            // A caller that has gone away says nothing of the endpoint.
            error.is_some() && self.outcome != AttemptOutcome::Cancelled
        });
    }
}

/// The fields that every OTLP span has: its ids, name, kind, times and flags.
struct SpanHead<'a> {
    trace: &'a Trace,
    id: SpanId,
    parent: Option<SpanId>,
    name: &'a str,
    kind: u64,
    time: SpanTime,
    flags: u32,
}

impl SpanHead<'_> {
    /// Appends a span. `details` writes the attributes and returns whether the span has failed.
    fn encode(&self, out: &mut Vec<u8>, details: impl FnOnce(&mut Attributes<'_>) -> bool) {
        let begin = nanos(self.time.begin);
        message(out, ITEMS, |out| {
            bytes(out, 1, self.trace.trace_id.bytes());
            bytes(out, 2, self.id.bytes());
            if let Some(parent) = &self.parent {
                bytes(out, 4, parent.bytes());
            }

            bytes(out, 5, self.name.as_bytes());
            number(out, 6, self.kind);
            fixed64(out, 7, begin);
            fixed64(
                out,
                8,
                begin.saturating_add(
                    u64::try_from(self.time.duration.as_nanos()).unwrap_or(u64::MAX),
                ),
            );

            if details(&mut Attributes {
                out,
                field: ATTRIBUTES,
            }) {
                message(out, 15, |out| number(out, 3, ERROR));
            }

            fixed32(out, 16, self.flags);
        });
    }
}

fn sampled(is_sampled: bool) -> u32 {
    if is_sampled { SAMPLED } else { 0 }
}

fn method_in_name(method: &Method) -> &str {
    known_method(method.as_str()).unwrap_or("HTTP")
}

fn version(version: Version) -> &'static str {
    match version {
        Version::HTTP_2 => "2",
        Version::HTTP_10 => "1.0",
        _ => "1.1",
    }
}
