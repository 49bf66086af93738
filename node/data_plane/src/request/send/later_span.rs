//! The trace span of a call that may outlast the request that has caused it: a copy for a mirror,
//! or a delivery from a queue. The request's context may be gone by then, so the trace is read from
//! the headers of the call.

use crate::request::environment::RequestEnvironment;
use http::{HeaderMap, StatusCode};
use std::time::{Duration, Instant};
use telemetry::{
    otlp::{CallPurpose, CallSpan, SpanTime},
    traces::{
        SpanId, Trace,
        propagation::{caller_decision, write_parent},
    },
};

/// Spans are only begun for requests that are sampled.
const IS_SAMPLED: bool = true;

/// A span that is exported when it is dropped: as a failure, unless [`Self::end`] gave it a status.
pub(crate) struct LaterSpan<'a> {
    environment: &'a RequestEnvironment,
    /// The trace, with the id of this span's parent as its `span_id`.
    parent: Trace,
    pub(crate) id: SpanId,
    started: Instant,
    call: CallSpan,
}

impl<'a> LaterSpan<'a> {
    /// Makes the new span the parent in `headers`. `None` if the request was not sampled.
    pub(crate) fn begin(
        purpose: CallPurpose,
        callee: &str,
        headers: &mut HeaderMap,
        environment: &'a RequestEnvironment,
    ) -> Option<Self> {
        if environment.snapshot.load().reporting.otlp.traces.is_none()
            || caller_decision(headers) != Some(true)
        {
            return None;
        }

        let world = &environment.world;
        // Headers without a trace give no span, so the id for a new trace is never used.
        let unused_trace_id = [0, 0];
        let own = Trace::from_headers(headers, world.random_u64(), unused_trace_id);
        let parent = Trace {
            span_id: own.parent_id?,
            ..own
        };
        write_parent(headers, &parent, own.span_id, IS_SAMPLED);

        let time = SpanTime {
            begin: world.wall_time(),
            duration: Duration::ZERO,
        };
        let call = CallSpan {
            purpose,
            callee: callee.into(),
            time,
            // The call counts as failed until `end` says otherwise.
            result: Some(("no_response".into(), true)),
        };

        Some(Self {
            environment,
            parent,
            id: own.span_id,
            started: world.now(),
            call,
        })
    }

    /// Puts the span below another parent than the one that its headers named.
    pub(crate) fn under(mut self, parent: SpanId) -> Self {
        self.parent.span_id = parent;
        self
    }

    pub(crate) fn end(mut self, status: StatusCode) {
        let has_failed = status.as_u16() >= 400;
        self.call.result = Some((status.as_str().to_string().into(), has_failed));
    }
}

impl Drop for LaterSpan<'_> {
    fn drop(&mut self) {
        self.call.time.duration = self
            .environment
            .world
            .now()
            .saturating_duration_since(self.started);

        let mut encoded = Vec::new();
        self.call
            .encode(&self.parent, self.id, IS_SAMPLED, &mut encoded);
        self.environment
            .telemetry
            .spans
            .add(&encoded, 1, self.parent.sampling_bits() as usize);
    }
}
