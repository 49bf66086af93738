//! Decides whether a gRPC call counts as a success or a failure of its endpoint. The HTTP status
//! cannot tell: it is 200 for failed calls too.

use actors::service::EndpointFailure;
use std::time::{Duration, Instant};
use telemetry::otlp::GrpcStatus;

/// A gRPC deadline counts as reached this much early. An endpoint may give up before shoal does,
/// because it is told whole milliseconds and has a clock of its own.
const DEADLINE_SLACK: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallVerdict {
    Success,
    Failure(EndpointFailure),
    /// The gRPC call counts neither as a success nor as a failure for the endpoint's health.
    Neither,
}

/// What has happened to a gRPC call after its endpoint has sent the response head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallEvent {
    /// A trailers-only response: the head itself has the gRPC status, and nothing follows it.
    StatusInHead(GrpcStatus),
    StatusInTrailers(GrpcStatus),
    /// A gRPC response message has come, or the endpoint keeps the call open without one.
    Running,
    /// The call's stream was reset, or has ended without a gRPC status.
    Broken,
    /// Neither side has sent anything for `deadlines.idle`.
    Idle,
}

/// The deadline that is sent to the endpoint of a gRPC call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallDeadline {
    pub(crate) at: Instant,
    /// Whether the caller has chosen the deadline. Otherwise it is `deadlines.total`.
    pub(crate) is_callers: bool,
}

impl CallDeadline {
    pub(crate) fn is_reached(&self, now: Instant) -> bool {
        now + DEADLINE_SLACK >= self.at
    }
}

/// Decides whether an event of a gRPC call counts for or against the endpoint's health. The
/// deadline is checked before an error status, because servers react to it in many ways: with
/// `DEADLINE_EXCEEDED`, with another error, or with a reset. `deadlines.total` counts against an
/// endpoint only before the response head, as for any request.
pub(crate) fn judge(event: CallEvent, deadline: Option<CallDeadline>, now: Instant) -> CallVerdict {
    use CallEvent::{Broken, Idle, Running, StatusInHead, StatusInTrailers};

    if let StatusInHead(GrpcStatus::OK) | StatusInTrailers(GrpcStatus::OK) = event {
        return CallVerdict::Success;
    }

    if let Some(deadline) = deadline
        && deadline.is_reached(now)
    {
        return match event {
            StatusInHead(_) if !deadline.is_callers => {
                CallVerdict::Failure(EndpointFailure::Timeout)
            }
            _ => CallVerdict::Neither,
        };
    }

    match event {
        StatusInHead(status) | StatusInTrailers(status) => match status.failure() {
            Some(failure) => CallVerdict::Failure(EndpointFailure::Grpc(failure)),
            // A server may give up early on a call that has too little time left.
            None if status == GrpcStatus::DEADLINE_EXCEEDED => CallVerdict::Neither,
            None => CallVerdict::Success,
        },
        Running => CallVerdict::Success,
        Broken => CallVerdict::Failure(EndpointFailure::Reset),
        Idle => CallVerdict::Failure(EndpointFailure::Timeout),
    }
}
