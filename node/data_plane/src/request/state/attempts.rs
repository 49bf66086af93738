//! Tracks the upstream attempts of one request, and the permits and in-flight counts that they hold
//! until the response has ended.

pub(crate) mod failure;
pub(crate) mod held_slots;

use self::{failure::EndpointFault, held_slots::HeldSlots};
use super::response_body::ResponseError;
use actors::service::{EndpointFailure, InFlightRequest, Permit};
use bodies::content_head::ContentHead;
use config::BodyFormat;
use http::HeaderMap;
use http::StatusCode;
use live::snapshot::LiveService;
use outbound::{request_body::UploadStatus, upstream::Upstream};
use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};
use telemetry::{
    access_log::{AttemptOutcome, AttemptRecord},
    metrics::RetryResult,
    otlp::GrpcStatus,
};

/// The attempts of one request, and what the request holds while they last.
#[derive(Default)]
pub(crate) struct Attempts {
    /// The status of the request body's upload. `None` if the request has no body, or if nothing
    /// reads it.
    pub(crate) upload: Option<Arc<UploadStatus>>,
    pub(crate) retries: u32,
    /// Whether the request is never retried.
    is_single: bool,
    /// Whether the request has failed at one service, and gone on to a fallback.
    pub(crate) has_left_service: bool,
    /// Whether the cache has made the attempts. It counts their outcome itself, because the caller
    /// may get a stale response.
    pub(crate) is_of_cache: bool,
    /// Whether the deadline is one that a gRPC caller has chosen. It may be too short for any
    /// endpoint.
    pub(crate) has_callers_deadline: bool,
    /// Whether the route converts the responses from XML.
    pub(crate) expects_xml: bool,
    /// Whether the last failed attempt was on a reused connection, which the endpoint has closed.
    pub(crate) has_lost_reused_connection: bool,
    /// Counts the request against the service's `max_requests`.
    pub(crate) permit: Option<Permit>,
    /// The slots that the request holds in its concurrency limits, also on a route that does not
    /// forward.
    pub(crate) slots: HeldSlots,
    /// The service that the request goes to. Also set if no endpoint was available.
    pub(crate) service: Option<Arc<LiveService>>,
    pub(crate) last: Option<EndpointAttempt>,
    /// The attempts before the last one. For most requests the list is empty and allocates nothing.
    pub(crate) earlier: Vec<EndpointAttempt>,
    /// How long the earlier attempts took, with the delays after them.
    earlier_duration: Duration,
    /// `Some` if the response body broke off. The inner option is the endpoint's failure, or `None`
    /// if the endpoint is not to blame.
    pub(crate) broken_off: Option<Option<EndpointFailure>>,
    /// An endpoint's fault that may explain to operators why the request has failed.
    pub(crate) fault: Option<EndpointFault>,
}

impl Attempts {
    /// Returns the state for a request that is never retried.
    pub(crate) fn single() -> Self {
        let mut attempts = Self::default();
        attempts.is_single = true;
        attempts
    }

    pub(crate) fn may_retry(&self, retries_max: u32) -> bool {
        self.retries < retries_max && !self.is_single
    }

    /// Records the start of an attempt at this endpoint, and ends the attempt before it.
    pub(crate) fn start(
        &mut self,
        upstream: &Arc<Upstream>,
        in_flight: InFlightRequest,
        now: Instant,
    ) {
        // If the previous attempt has not ended yet, it got neither a response nor a failure: it
        // met a closed connection, which does not count against the endpoint.
        let has_failed = false;
        self.end(now, has_failed, None);
        if let Some(previous) = &self.last {
            self.earlier_duration += now.saturating_duration_since(previous.started);
            if let Some(upload) = &self.upload {
                upload.forbid_pauses();
            }
        }

        if let Some(service) = &self.service {
            service.metrics.cells().active_requests.add(1);
        }

        let attempt = EndpointAttempt {
            upstream: upstream.clone(),
            started: now,
            time_to_head: None,
            in_flight: Some(in_flight),
            is_ended: false,
            outcome: None,
            grpc_status: None,
            duration: Duration::ZERO,
            is_retry: self.retries > 0,
        };
        self.earlier.extend(self.last.replace(attempt));
    }

    /// Records that the endpoint has sent a valid response head.
    pub(crate) fn head_received(&mut self, status: StatusCode, headers: &HeaderMap, now: Instant) {
        // SOAP sends every fault with 500, so any caller can provoke it. It counts as a bad request.
        let is_fault = status.as_u16() == 500
            && self.expects_xml
            && ContentHead::from_headers(headers).format == Some(BodyFormat::Xml);
        let counts_as = if is_fault { 400 } else { status.as_u16() };
        self.record_head(status, counts_as, now);
    }

    /// The same for a response that counts by its status alone.
    pub(crate) fn response_received(&mut self, status: StatusCode, now: Instant) {
        self.record_head(status, status.as_u16(), now);
    }

    fn record_head(&mut self, status: StatusCode, counts_as: u16, now: Instant) {
        // A caller that receives a response may pause its upload.
        if let Some(upload) = &self.upload {
            upload.allow_pauses();
        }

        if let Some(attempt) = &mut self.last {
            attempt.time_to_head = Some(now.saturating_duration_since(attempt.started));
            attempt.outcome = Some(AttemptOutcome::Answered(status.as_u16()));
            if let Some(in_flight) = &attempt.in_flight {
                in_flight.record_response(counts_as, now);
            }
        }
    }

    /// Records the response head of a gRPC call. The outcome of a call is known only from its body,
    /// so the attempt's count in the endpoint's load is handed over, for the body to record the
    /// outcome with.
    pub(crate) fn call_answered(
        &mut self,
        status: StatusCode,
        grpc_status: Arc<OnceLock<GrpcStatus>>,
        now: Instant,
    ) -> Option<InFlightRequest> {
        let attempt = self.last.as_mut()?;
        attempt.grpc_status = Some(grpc_status);
        let in_flight = attempt.in_flight.take();
        self.response_received(status, now);
        in_flight
    }

    /// Records that the attempt has failed. `failure` is `None` if the endpoint is not to blame, or
    /// if its response has been recorded. `outcome` is for the access log and replaces the
    /// response's status there.
    pub(crate) fn failed(
        &mut self,
        failure: Option<EndpointFailure>,
        outcome: Option<AttemptOutcome>,
        now: Instant,
    ) {
        if let Some(attempt) = &mut self.last {
            attempt.outcome = outcome.or(attempt.outcome);
        }
        let has_failed = true;
        self.end(now, has_failed, failure);
    }

    /// Ends the last attempt and resets the retries, because the request goes on to another
    /// service.
    pub(crate) fn leave_service(&mut self, now: Instant) {
        let has_failed = true;
        self.end(now, has_failed, None);
        self.retries = 0;
        self.permit = None;
        self.fault = None;
    }

    /// Hands over the request's in-flight counts, to be released before or after the request ends.
    pub(crate) fn take_in_flight(&mut self) -> InFlightGuard {
        InFlightGuard {
            _permit: self.permit.take(),
            _slots: std::mem::take(&mut self.slots),
            in_flight: self
                .last
                .as_mut()
                .and_then(|attempt| attempt.in_flight.take()),
        }
    }

    /// Gives the last attempt back its count in the endpoint's load, from the guard that
    /// `take_in_flight` has returned. The guard's other counts are released.
    pub(crate) fn restore_in_flight(&mut self, taken: InFlightGuard) {
        if let Some(attempt) = &mut self.last {
            attempt.in_flight = taken.in_flight;
        }
    }

    /// Ends the last attempt, and takes the request off the endpoint's load. `has_failed` is for
    /// the metrics of retries; `failure` counts against the endpoint's health.
    pub(crate) fn end(&mut self, now: Instant, has_failed: bool, failure: Option<EndpointFailure>) {
        let Some(attempt) = self.last.as_mut().filter(|attempt| !attempt.is_ended) else {
            return;
        };
        attempt.is_ended = true;
        attempt.duration = attempt.head_duration(now);

        if let Some(in_flight) = attempt.in_flight.take() {
            if let Some(failure) = failure {
                in_flight.record_failure(failure, now);
            } else if attempt.time_to_head.is_none() && !holds_up_endpoint(&self.upload) {
                in_flight.record_abandoned(now);
            }
        }

        let Some(service) = &self.service else { return };
        service.metrics.cells().active_requests.sub(1);
        service
            .metrics
            .cells()
            .request_duration
            .record(attempt.duration);

        if attempt.is_retry {
            service.metrics.count_retry(if has_failed {
                RetryResult::Failure
            } else {
                RetryResult::Success
            });
        }
    }

    /// Returns the attempts for the access log: all if there were several or the only one failed,
    /// otherwise none.
    pub(crate) fn to_log(&self, status: StatusCode) -> Vec<AttemptRecord> {
        let Some(last) = &self.last else {
            return Vec::new();
        };

        let outcome = self.outcome_as_last(last);
        let has_failed =
            status.is_server_error() || last.grpc_status().and_then(GrpcStatus::failure).is_some();
        if self.earlier.is_empty() && !has_failed && matches!(outcome, AttemptOutcome::Answered(_))
        {
            return Vec::new();
        }

        self.earlier
            .iter()
            .map(|attempt| attempt.to_log(attempt.outcome_as_earlier()))
            .chain([last.to_log(outcome)])
            .collect()
    }

    /// Returns the outcome that logs and spans show for the request's last attempt.
    #[inline(always)]
    pub(super) fn outcome_as_last(&self, last: &EndpointAttempt) -> AttemptOutcome {
        match last.outcome {
            Some(AttemptOutcome::Answered(status)) if self.body_failure().is_some() => {
                AttemptOutcome::BrokenOff(status)
            }
            outcome => outcome.unwrap_or(AttemptOutcome::Cancelled),
        }
    }

    /// Whether an endpoint may have got the request and has not answered, so that it may still act
    /// on it.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let is_last_in_doubt = self.last.as_ref().is_some_and(|last| {
            matches!(last.outcome, None | Some(AttemptOutcome::Closed)) || last.is_unanswered()
        });
        is_last_in_doubt || self.earlier.iter().any(EndpointAttempt::is_unanswered)
    }

    /// The status with which the last endpoint has ended a gRPC call, unless it is `OK`.
    #[inline]
    pub(crate) fn grpc_error(&self) -> Option<GrpcStatus> {
        self.last
            .as_ref()?
            .grpc_status()
            .filter(|status| *status != GrpcStatus::OK)
    }

    /// Whether the last endpoint has answered with a status below 400, even if the body broke off.
    pub(crate) fn has_succeeded(&self) -> bool {
        matches!(
            self.last.as_ref().and_then(|last| last.outcome),
            Some(AttemptOutcome::Answered(..400) | AttemptOutcome::BrokenOff(..400))
        )
    }

    /// How long endpoints were waited for until the head of the response, or until `now` if there
    /// is none.
    pub(crate) fn waited(&self, now: Instant) -> Duration {
        match &self.last {
            Some(last) => self.earlier_duration + last.head_duration(now),
            None => self.earlier_duration,
        }
    }

    /// Raises what [`Self::waited`] returns to `time`. The cache uses it for a request that has
    /// waited for the fetch of another request, and not only for attempts of its own.
    pub(crate) fn count_as_waited(&mut self, time: Duration, now: Instant) {
        self.earlier_duration += time.saturating_sub(self.waited(now));
    }

    /// The failure of the endpoint that has broken the response body off. `None` if the body is
    /// intact, or if the endpoint is not to blame.
    #[inline(always)]
    pub(super) fn body_failure(&self) -> Option<EndpointFailure> {
        self.broken_off.flatten()
    }

    /// Records that the response body has broken off, and that the endpoint is not to blame.
    pub(super) fn break_off_without_blame(&mut self) {
        self.broken_off = Some(None);
    }

    /// Records that the response body has ended with an error, and whether the endpoint is to
    /// blame.
    pub(crate) fn break_off(&mut self, error: &ResponseError) {
        let is_upload_failed = self
            .upload
            .as_ref()
            .is_some_and(|upload| upload.failure().is_some());
        let is_caller_waited_for = self
            .upload
            .as_ref()
            .is_some_and(|upload| upload.is_waiting_for_caller());

        self.broken_off = Some(match error {
            ResponseError::Broken(_) if !is_upload_failed => Some(EndpointFailure::Reset),
            ResponseError::Idle if !is_caller_waited_for => Some(EndpointFailure::Timeout),
            // The endpoint is not known to be the cause.
            ResponseError::Broken(_)
            | ResponseError::Idle
            | ResponseError::Deadline
            | ResponseError::CallerStalled
            | ResponseError::AccessEnded => None,
        });
    }
}

impl Drop for Attempts {
    fn drop(&mut self) {
        if let Some(service) = &self.service
            && self.last.as_ref().is_some_and(|attempt| !attempt.is_ended)
        {
            service.metrics.cells().active_requests.sub(1);
        }
    }
}

/// Whether the endpoint may be waiting for the caller's upload, so that it is not to blame for a
/// missing response.
#[inline(always)]
pub(super) fn holds_up_endpoint(upload: &Option<Arc<UploadStatus>>) -> bool {
    upload
        .as_ref()
        .is_some_and(|upload| upload.holds_up_endpoint())
}

/// The state of one attempt to send a request to an endpoint: its timing and its outcome.
pub(crate) struct EndpointAttempt {
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) started: Instant,
    pub(crate) time_to_head: Option<Duration>,
    /// Counts the attempt in the endpoint's load. `None` after the endpoint's load has recorded the
    /// result, and while an [`InFlightGuard`] or the body of a gRPC call holds it.
    in_flight: Option<InFlightRequest>,
    /// Whether the attempt's result has been recorded.
    is_ended: bool,
    /// The attempt's outcome for the access log. `None` until the attempt has failed or its
    /// response has begun.
    pub(crate) outcome: Option<AttemptOutcome>,
    /// The status of a gRPC call. `None` unless the endpoint has begun to answer a gRPC call. The
    /// body sets it when the call ends.
    grpc_status: Option<Arc<OnceLock<GrpcStatus>>>,
    /// The time until the head of the response, or until the attempt failed.
    pub(crate) duration: Duration,
    /// Whether this attempt is a retry, that is, not the request's first attempt.
    is_retry: bool,
}

impl EndpointAttempt {
    /// The time until the head of the response, or until `now` if there is none yet.
    fn head_duration(&self, now: Instant) -> Duration {
        self.time_to_head
            .unwrap_or_else(|| now.saturating_duration_since(self.started))
    }

    pub(crate) fn grpc_status(&self) -> Option<GrpcStatus> {
        self.grpc_status.as_ref()?.get().copied()
    }

    /// Whether the attempt has failed after the endpoint may have got the request.
    fn is_unanswered(&self) -> bool {
        use AttemptOutcome::{Cancelled, Invalid, Reset, Timeout};

        matches!(self.outcome, Some(Reset | Invalid | Timeout | Cancelled))
    }

    /// Returns the outcome that logs and spans show for an attempt that another has followed. If it
    /// has none, it met a connection that the endpoint was closing.
    pub(super) fn outcome_as_earlier(&self) -> AttemptOutcome {
        self.outcome.unwrap_or(AttemptOutcome::Closed)
    }

    /// Returns the attempt's record for the access log. A failed gRPC call is shown with the HTTP
    /// status that it counts as.
    fn to_log(&self, outcome: AttemptOutcome) -> AttemptRecord {
        let outcome = match (outcome, self.grpc_status().and_then(GrpcStatus::failure)) {
            (AttemptOutcome::Answered(_), Some(failure)) => {
                AttemptOutcome::Answered(failure.http_status())
            }
            _ => outcome,
        };

        AttemptRecord {
            upstream: self.upstream.target.endpoint_name(),
            outcome,
            duration: self.duration,
        }
    }
}

/// Counts a request as in flight at its limits, its service and its endpoint until it is dropped.
pub(crate) struct InFlightGuard {
    _permit: Option<Permit>,
    _slots: HeldSlots,
    in_flight: Option<InFlightRequest>,
}
