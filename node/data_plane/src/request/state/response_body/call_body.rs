//! Observes an endpoint's gRPC response before any transcoding, and records the outcome for the
//! endpoint's health.
//!
//! Response headers alone do not count as a success, because the trailers may report a failure. The
//! first message counts as a success, until the final status says otherwise.

use super::{
    PolledFrame, ResponseError,
    call_verdict::{CallDeadline, CallEvent, CallVerdict, judge},
    upstream_body::UpstreamBody,
};
use crate::request::{
    connection::{ConnectionContext, timer::has_fired},
    state::attempts::holds_up_endpoint,
};
use actors::service::{EndpointFailure, InFlightRequest};
use cluster::World;
use http_body::{Body, SizeHint};
use outbound::request_body::UploadStatus;
use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::{Duration, Instant},
};
use telemetry::otlp::GrpcStatus;
use tokio::time::Sleep;

/// A gRPC call that has neither a message nor a status this long after its response head counts as
/// a working stream. Otherwise the head of a quiet stream would never reach the caller, and the
/// call would keep one of the few slots for trial requests to a recovering endpoint.
const QUIET_STREAM_AFTER: Duration = Duration::from_millis(500);

/// The response body of a gRPC call, which passes unchanged.
pub(crate) struct CallBody {
    pub(crate) source: UpstreamBody,
    /// The first frame of the body, if it was read ahead while the response head was held back from
    /// the caller.
    pub(crate) first: Option<PolledFrame>,
    pub(crate) stage: CallStage,
    /// Counts the call in the endpoint's load, and records its outcome.
    pub(crate) in_flight: Option<InFlightRequest>,
    /// When the response head has arrived.
    pub(crate) head_at: Instant,
    pub(crate) deadline: Option<CallDeadline>,
    /// The call's gRPC status. It is shared with the request's context, for spans and the access
    /// log.
    pub(crate) status: Arc<OnceLock<GrpcStatus>>,
    pub(crate) upload: Option<Arc<UploadStatus>>,
    pub(crate) caller: Option<Arc<ConnectionContext>>,
    pub(crate) world: Arc<dyn World>,
}

pub(crate) enum CallStage {
    /// Only the response head of the gRPC call has come. Holds the timer after which a silent
    /// stream counts as working, which is created when the body is first found not to be ready.
    Head(Option<Pin<Box<Sleep>>>),
    Running,
    Ended,
}

impl CallBody {
    /// The HTTP status that the gRPC call counts as, if it has failed already.
    pub(crate) fn failure_status(&self) -> Option<u16> {
        Some(self.status.get()?.failure()?.http_status())
    }

    /// Waits until the gRPC call counts as running or has ended, so that one which fails without a
    /// message can still be sent to another endpoint.
    pub(crate) fn poll_begun(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if matches!(self.stage, CallStage::Head(_))
            && let Poll::Ready(frame) = self.poll_frame(cx)
        {
            self.first = Some(frame);
        }

        if matches!(self.stage, CallStage::Head(_)) {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.source.is_end_stream()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        if self.first.is_none() {
            self.source.size_hint()
        } else {
            SizeHint::default()
        }
    }

    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(first);
        }

        let Poll::Ready(frame) = Pin::new(&mut self.source).poll_frame(cx) else {
            self.poll_quiet(cx);
            return Poll::Pending;
        };

        match &frame {
            Some(Ok(frame)) => match frame.trailers_ref() {
                Some(trailers) => self.count(
                    GrpcStatus::from_fields(trailers)
                        .map_or(CallEvent::Broken, CallEvent::StatusInTrailers),
                ),
                // The body ends without trailers, so the call has no status.
                None if self.source.is_end_stream() => self.count(CallEvent::Broken),
                None if matches!(self.stage, CallStage::Head(_)) => self.count(CallEvent::Running),
                None => {}
            },
            Some(Err(_)) | None => self.count(CallEvent::Broken),
        }

        Poll::Ready(frame)
    }

    /// Records, for the endpoint's health, an error that has ended the gRPC response and that the
    /// code reading this body has detected, such as an idle timeout.
    pub(crate) fn broken_off(&mut self, error: &ResponseError) {
        let is_caller_waited_for = self
            .upload
            .as_ref()
            .is_some_and(|upload| upload.is_waiting_for_caller());

        match error {
            ResponseError::Broken(_) => self.count(CallEvent::Broken),
            ResponseError::Idle if !is_caller_waited_for => self.count(CallEvent::Idle),
            _ => {}
        }
    }

    /// Counts a call that stays silent after its head as running, see [`QUIET_STREAM_AFTER`].
    fn poll_quiet(&mut self, cx: &mut Context<'_>) {
        let CallStage::Head(timer) = &mut self.stage else {
            return;
        };

        let quiet_at = self.head_at + QUIET_STREAM_AFTER;
        let due = self
            .deadline
            .map_or(quiet_at, |deadline| deadline.at.min(quiet_at));
        let timer = timer.get_or_insert_with(|| {
            let left = due.saturating_duration_since(self.world.now());
            Box::pin(tokio::time::sleep(left))
        });

        if has_fired(timer.as_mut(), cx) {
            self.count(CallEvent::Running);
        }
    }

    /// Advances the call's stage, and records what the event means for the endpoint's health.
    pub(crate) fn count(&mut self, event: CallEvent) {
        if matches!(self.stage, CallStage::Ended) {
            return;
        }

        let is_first_event = matches!(self.stage, CallStage::Head(_));
        self.stage = if event == CallEvent::Running {
            CallStage::Running
        } else {
            CallStage::Ended
        };

        if let CallEvent::StatusInHead(status) | CallEvent::StatusInTrailers(status) = event {
            self.status.get_or_init(|| status);
        }
        let Some(in_flight) = &self.in_flight else {
            return;
        };

        let now = self.world.now();
        match judge(event, self.deadline, now) {
            CallVerdict::Success if is_first_event => {
                // A status that blames the caller, such as `NOT_FOUND`, counts like a 4xx.
                let is_refusal = self
                    .status
                    .get()
                    .is_some_and(|status| *status != GrpcStatus::OK);
                in_flight.record_response(if is_refusal { 400 } else { 200 }, self.head_at);
            }
            CallVerdict::Failure(failure) if !self.is_callers_fault(failure) => {
                in_flight.record_failure(failure, now)
            }
            CallVerdict::Neither if is_first_event && !holds_up_endpoint(&self.upload) => {
                in_flight.record_abandoned(now);
            }
            _ => {}
        }
    }

    /// Whether the caller is to blame for a failure: its upload has broken off, which makes
    /// endpoints fail the call, or it has probably gone.
    fn is_callers_fault(&self, failure: EndpointFailure) -> bool {
        self.upload
            .as_ref()
            .is_some_and(|upload| upload.failure().is_some())
            || self
                .caller
                .as_ref()
                .is_some_and(|caller| caller.excuses(failure))
    }
}
