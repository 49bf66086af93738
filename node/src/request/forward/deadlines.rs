//! How long an endpoint may take: to be connected to, to begin its response, and over the whole request.

use super::{attempt_failure::AttemptFailure, grpc_timeout};
use crate::{
    listener::{ConnectionTimer, has_fired},
    request::UploadStatus,
    upstream::ExchangeError,
};
use cluster::World;
use config::Deadlines;
use http::{HeaderMap, Response};
use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::time::Sleep;

/// The deadlines of one request, which all its attempts share.
pub(super) struct AttemptDeadlines<'a> {
    deadlines: Deadlines,
    /// When the whole request has to be over.
    total: Option<Instant>,
    /// Whether the caller of a gRPC call has said how long it waits.
    has_grpc_timeout: bool,
    /// The timer of a connection that carries one request at a time. It serves for the response, too, and saves the request one of its own.
    connection_timer: Option<&'a ConnectionTimer>,
    pub(super) world: &'a Arc<dyn World>,
}

/// Fires when a response is late.
enum ResponseTimer<'a> {
    Connection(&'a ConnectionTimer),
    /// The sleep is made when the timer is first polled.
    Own {
        due: Instant,
        sleep: Option<Pin<Box<Sleep>>>,
    },
}

impl<'a> ResponseTimer<'a> {
    fn set(deadlines: &AttemptDeadlines<'a>, since: Instant) -> Self {
        let due = deadlines.due(since);
        match deadlines.connection_timer {
            Some(timer) => {
                timer.expect_response(due);
                Self::Connection(timer)
            }
            None => Self::Own { due, sleep: None },
        }
    }

    fn poll_late(&mut self, cx: &mut Context<'_>, world: &dyn World) -> bool {
        match self {
            Self::Connection(timer) => timer.is_response_late(),
            Self::Own { due, sleep } => {
                let rest = due.saturating_duration_since(world.now());
                has_fired(sleep.get_or_insert_with(|| Box::pin(tokio::time::sleep(rest))).as_mut(), cx)
            }
        }
    }
}

impl<'a> AttemptDeadlines<'a> {
    pub(super) fn new(
        deadlines: Deadlines,
        grpc_timeout: Option<Duration>,
        request_started: Instant,
        connection_timer: Option<&'a ConnectionTimer>,
        world: &'a Arc<dyn World>,
    ) -> Self {
        let total = deadlines.total.into_iter().chain(grpc_timeout).min();
        Self {
            deadlines,
            total: total.map(|total| request_started + total),
            has_grpc_timeout: grpc_timeout.is_some(),
            connection_timer,
            world,
        }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.total.is_some_and(|total| now >= total)
    }

    /// Tells the endpoint of a gRPC call how much time is left, if the caller has said how long it waits.
    pub(super) fn write_grpc_timeout(&self, headers: &mut HeaderMap) {
        if let Some(total) = self.total.filter(|_| self.has_grpc_timeout) {
            grpc_timeout::write(headers, total.saturating_duration_since(self.world.now()));
        }
    }

    /// How long a response may pause.
    pub(super) fn idle(&self) -> Duration {
        self.deadlines.idle
    }

    pub(super) fn connect_timeout(&self) -> Duration {
        self.at_most(self.deadlines.connect)
    }

    /// Returns `bound`, or what is left of the whole request's time if that is less.
    pub(super) fn at_most(&self, bound: Duration) -> Duration {
        let rest = self.total.map(|total| total.saturating_duration_since(self.world.now()));
        rest.map_or(bound, |rest| rest.min(bound))
    }

    /// Fires when the whole request has to be over.
    pub(super) fn timer(&self) -> Option<Pin<Box<Sleep>>> {
        self.total.map(|total| Box::pin(tokio::time::sleep(total.saturating_duration_since(self.world.now()))))
    }

    /// Waits for the head of the response to a request that was sent at `since`: for `first_byte` at most, and never beyond the total.
    /// The endpoint is not late while the body is still moving, or while the caller is waited for.
    pub(super) async fn wait_for_head<B>(
        &self,
        mut poll_head: impl FnMut(&mut Context<'_>) -> Poll<Result<Response<B>, ExchangeError>>,
        since: Instant,
        upload: Option<&UploadStatus>,
    ) -> Result<Response<B>, AttemptFailure> {
        let mut timer = ResponseTimer::set(self, since);
        let (mut sent, mut moved_at, mut has_all) = (0, since, false);
        let head = poll_fn(|cx| {
            if let Poll::Ready(head) = poll_head(cx) {
                return Poll::Ready(head.map_err(AttemptFailure::Exchange));
            }
            while timer.poll_late(cx, &**self.world) {
                let now = self.world.now();
                let caller_waited_for = upload.filter(|upload| upload.is_waiting_for_caller());
                if self.is_over(now) {
                    caller_waited_for.inspect(|upload| upload.deadline_passed());
                    return Poll::Ready(Err(AttemptFailure::Deadline { endpoint: caller_waited_for.is_none() }));
                }
                let sent_now = upload.map_or(0, UploadStatus::bytes);
                let has_moved = sent_now != sent;
                if has_moved {
                    (sent, moved_at) = (sent_now, now);
                }
                let completed_at = upload.and_then(UploadStatus::completed_at).map(|at| at.max(since));
                let from = match completed_at {
                    // The endpoint's time begins when the whole request has come from the caller.
                    Some(completed_at) if !has_all && self.due(completed_at) > now => {
                        has_all = true;
                        completed_at
                    }
                    Some(_) => return Poll::Ready(Err(AttemptFailure::FirstByte)),
                    None if has_moved => now,
                    None if caller_waited_for.is_none() => return Poll::Ready(Err(AttemptFailure::FirstByte)),
                    None if now.saturating_duration_since(moved_at) >= self.deadlines.idle => {
                        return Poll::Ready(Err(AttemptFailure::Deadline { endpoint: false }));
                    }
                    None => now,
                };
                timer = ResponseTimer::set(self, from);
                if let ResponseTimer::Connection(_) = timer {
                    // The connection's timer wakes this task; one of its own has to be polled once before it does.
                    break;
                }
            }
            Poll::Pending
        })
        .await;
        if let Some(timer) = self.connection_timer {
            timer.stop_expecting_response();
        }
        head
    }

    /// When the response to a request that was sent at `since` is late.
    fn due(&self, since: Instant) -> Instant {
        let due = since + self.deadlines.first_byte;
        self.total.map_or(due, |total| due.min(total))
    }
}
