//! Distributed tracing for one request, active only with `[telemetry.otlp]`: propagates the trace
//! context to endpoints, and collects what `report/spans.rs` needs when the request has ended.

use super::{RequestContext, report::RequestReport};
use cluster::World;
use http::{HeaderMap, HeaderValue, header, uri::PathAndQuery};
use live::snapshot::Snapshot;
use std::time::{Duration, Instant, SystemTime};
use telemetry::{
    otlp::{CallPurpose, CallSpan, GrpcStatus, SpanTime},
    traces::{
        Trace,
        propagation::{caller_decision, is_sampled, trace_headers, write_parent},
    },
};

/// The tracing state of a request. Every request has it while traces are on, and most get no span,
/// so it holds only what would be gone when the request ends.
pub(crate) struct RequestTracing {
    /// Whether the request was chosen to be traced, however it ends.
    pub(super) is_sampled: bool,
    /// Whether the trace is propagated to endpoints. Otherwise they get what the caller has sent,
    /// or nothing.
    is_propagated: bool,
    /// Whether the caller has sent a gRPC call. `grpc_status` is the status that it has got.
    pub(super) is_grpc: bool,
    pub(super) grpc_status: Option<GrpcStatus>,
    /// Whether endpoints get a gRPC call, whatever the caller speaks.
    pub(super) is_grpc_upstream: bool,
    /// The caller's `User-Agent`. Also `None` if it is among the headers for the access log.
    pub(super) user_agent: Option<HeaderValue>,
    /// The path that endpoints get.
    pub(super) endpoint_path: Option<PathAndQuery>,
    /// The calls that were made for the request besides its attempts, such as to a processor.
    pub(super) calls: Box<[CallSpan]>,
}

impl RequestTracing {
    /// Starts tracing a request. Returns `None` if no traces are sent. `logged` are the headers
    /// that are kept for the access log.
    pub(super) fn begin(
        snapshot: &Snapshot,
        headers: &HeaderMap,
        logged: &HeaderMap,
        trace: &Trace,
        is_trusted: bool,
    ) -> Option<Self> {
        let settings = snapshot.reporting.otlp.traces.as_ref()?;
        let caller_samples = if trace.has_headers {
            caller_decision(headers)
        } else {
            None
        };

        let is_sampled = is_sampled(
            caller_samples,
            is_trusted || settings.trust_callers,
            settings.sample,
            trace.sampling_bits(),
        );

        Some(Self {
            is_sampled,
            // If the caller asks for sampling and shoal declines, endpoints have to be told so.
            // Otherwise they would get the caller's headers, and record the trace.
            is_propagated: is_sampled || caller_samples == Some(true),
            is_grpc: false,
            grpc_status: None,
            is_grpc_upstream: false,
            // If the access log keeps any headers, it keeps `User-Agent` too.
            user_agent: if logged.is_empty() {
                headers.get(header::USER_AGENT).cloned()
            } else {
                None
            },
            endpoint_path: None,
            calls: Box::default(),
        })
    }
}

impl RequestContext {
    /// Begins the span of a call that is made for the request, such as to a processor, and returns
    /// the trace headers to send with it. `sent` are the caller's headers.
    pub(crate) fn begin_call(
        &mut self,
        purpose: CallPurpose,
        callee: &str,
        sent: &HeaderMap,
    ) -> HeaderMap {
        let RequestReport {
            tracing: Some(tracing),
            trace,
            wall_time,
            started,
            ..
        } = &mut self.report
        else {
            return HeaderMap::new();
        };

        let mut headers = trace_headers(sent);
        if tracing.is_propagated {
            write_parent(
                &mut headers,
                trace,
                trace.call_id(tracing.calls.len()),
                tracing.is_sampled,
            );
        }

        let begin = span_clock(&*self.connection.environment.world, *wall_time, *started);
        let call = CallSpan {
            purpose,
            callee: callee.into(),
            time: SpanTime {
                begin,
                duration: Duration::ZERO,
            },
            result: None,
        };
        // `calls` is a boxed slice, which is smaller than a `Vec` and has no `push`.
        tracing.calls = std::mem::take(&mut tracing.calls)
            .into_iter()
            .chain([call])
            .collect();

        headers
    }

    /// Ends the span of the latest call to `callee` that has no result yet.
    pub(crate) fn end_call(&mut self, callee: &str, result: &'static str, has_failed: bool) {
        let RequestReport {
            tracing: Some(tracing),
            wall_time,
            started,
            ..
        } = &mut self.report
        else {
            return;
        };

        let end = span_clock(&*self.connection.environment.world, *wall_time, *started);
        let open_call = tracing
            .calls
            .iter_mut()
            .rfind(|call| call.callee == callee && call.result.is_none());
        if let Some(call) = open_call {
            call.time.duration = end.duration_since(call.time.begin).unwrap_or_default();
            call.result = Some((result.into(), has_failed));
        }
    }
}

/// Returns the current time for a span: the wall time at which the request `arrived`, plus the
/// monotonic time since it `started`. A step of the wall clock then does not distort its spans.
fn span_clock(world: &dyn World, arrived: SystemTime, started: Instant) -> SystemTime {
    arrived + world.now().saturating_duration_since(started)
}

impl RequestReport {
    /// The path that endpoints get, if the request is traced.
    pub(crate) fn traced_path(&self) -> Option<PathAndQuery> {
        self.tracing.as_ref()?.endpoint_path.clone()
    }

    /// Marks the request as a gRPC call, and records the `grpc-status` in `fields`, if any.
    pub(crate) fn read_grpc_status(&mut self, fields: &HeaderMap) {
        if let Some(tracing) = &mut self.tracing {
            tracing.is_grpc = true;
            tracing.grpc_status = fields
                .get("grpc-status")
                .and_then(|status| GrpcStatus::parse(status.as_bytes()));
        }
    }

    /// Records the `grpc-status` in the response trailers of a gRPC call.
    pub(crate) fn read_trailers(&mut self, trailers: &HeaderMap) {
        if self.tracing.as_ref().is_some_and(|tracing| tracing.is_grpc) {
            self.read_grpc_status(trailers);
        }
    }

    /// Notes the upstream path for the trace and, if the trace is propagated, sets `traceparent` to
    /// the span of the first attempt.
    pub(crate) fn trace_upstream_request(&mut self, headers: &mut HeaderMap, path: &PathAndQuery) {
        if let Some(tracing) = &mut self.tracing {
            tracing.endpoint_path = Some(path.clone());
            if tracing.is_propagated {
                write_parent(
                    headers,
                    &self.trace,
                    self.trace.attempt_id(0),
                    tracing.is_sampled,
                );
            }
        }
    }

    /// Records that endpoints get a gRPC call of the method at this path.
    pub(crate) fn trace_call(&mut self, path: &PathAndQuery) {
        if let Some(tracing) = &mut self.tracing {
            tracing.is_grpc_upstream = true;
            tracing.endpoint_path = Some(path.clone());
        }
    }

    /// Returns the request's trace, or `None` if it is not propagated to endpoints.
    pub(crate) fn propagated_trace(&self) -> Option<&Trace> {
        self.tracing
            .as_ref()
            .is_some_and(|tracing| tracing.is_propagated)
            .then_some(&self.trace)
    }
}
