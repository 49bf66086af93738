//! The upstream timeouts of a request: for connecting to an endpoint, for the start of its
//! response, and for the whole request.

use super::grpc_timeout;
use crate::request::{
    connection::timer::{ConnectionTimer, has_fired},
    state::{attempts::failure::AttemptFailure, response_body::call_verdict::CallDeadline},
};
use cluster::World;
use config::Deadlines;
use http::{HeaderMap, Response};
use outbound::{request_body::UploadStatus, upstream::ExchangeError};
use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::time::Sleep;

/// How long shoal keeps waiting after the deadline of a gRPC call whose caller uses HTTP/1. Such a
/// caller has sent JSON or gRPC-Web, and learns more from the endpoint's `DEADLINE_EXCEEDED` than
/// from a 504.
const TRANSLATED_GRACE: Duration = Duration::from_millis(250);

/// The deadlines of one request, which all its attempts share.
pub(super) struct AttemptDeadlines<'a> {
    deadlines: Deadlines,
    /// The deadline for the whole request, including all attempts. `None` if there is none.
    total: Option<Instant>,
    /// The deadline that is sent to the endpoint. `None` unless the request is a gRPC call with
    /// `grpc-timeout`.
    call_deadline: Option<CallDeadline>,
    /// The timer of a connection that carries one request at a time. It also enforces the response
    /// deadline, so the request needs no timer of its own.
    connection_timer: Option<&'a ConnectionTimer>,
    pub(super) world: &'a Arc<dyn World>,
}

impl<'a> AttemptDeadlines<'a> {
    pub(super) fn new(
        deadlines: Deadlines,
        request_started: Instant,
        connection_timer: Option<&'a ConnectionTimer>,
        world: &'a Arc<dyn World>,
    ) -> Self {
        let total = deadlines.total.map(|total| request_started + total);
        Self {
            deadlines,
            total,
            call_deadline: None,
            connection_timer,
            world,
        }
    }

    /// Applies the `grpc-timeout` of a call to the request's deadlines. `translates` says that
    /// shoal translates requests to gRPC for this service. It may then have written that header
    /// itself, from `deadlines.total`.
    pub(super) fn set_grpc_timeout(
        &mut self,
        timeout: Duration,
        request_started: Instant,
        translates: bool,
    ) {
        let asked = request_started + timeout;
        let is_written_by_shoal = translates && self.total == Some(asked);

        // gRPC servers send their head with their first message, so waiting for it is a pause like
        // any other within the call, and may last for `idle`. A `first_byte` that the configuration
        // sets explicitly still applies.
        if !is_written_by_shoal && !self.deadlines.is_first_byte_written {
            self.deadlines.first_byte = self.deadlines.first_byte.max(self.deadlines.idle);
        }

        let total = self.total;
        let within_total = |at: Instant| total.map_or(at, |total| total.min(at));
        self.call_deadline = Some(CallDeadline {
            at: within_total(asked),
            is_callers: total.is_none_or(|total| asked < total),
        });

        let is_from_h1 = self.connection_timer.is_some();
        let wait_until = if is_from_h1 {
            asked + TRANSLATED_GRACE
        } else {
            asked
        };
        self.total = Some(within_total(wait_until));
    }

    pub(super) fn call_deadline(&self) -> Option<CallDeadline> {
        self.call_deadline
    }

    /// Turns any failure at a deadline that the caller has chosen into `CallerDeadline`, so that
    /// the endpoint is not blamed. It need not look like a timeout: some servers reset the stream
    /// at the deadline.
    pub(super) fn excuse(&self, failure: AttemptFailure) -> AttemptFailure {
        let is_reached = self
            .call_deadline
            .is_some_and(|deadline| deadline.is_callers && deadline.is_reached(self.world.now()));
        if is_reached && failure.endpoint_failure().is_some() {
            AttemptFailure::CallerDeadline
        } else {
            failure
        }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.total.is_some_and(|total| now >= total)
    }

    /// Tells the endpoint of a gRPC call how much time is left, if the caller has said how long it
    /// waits.
    pub(super) fn write_grpc_timeout(&self, headers: &mut HeaderMap) {
        if let Some(deadline) = self.call_deadline {
            grpc_timeout::write(
                headers,
                deadline.at.saturating_duration_since(self.world.now()),
            );
        }
    }

    /// Returns the idle timeout: how long a response body may pause.
    pub(super) fn idle(&self) -> Duration {
        self.deadlines.idle
    }

    pub(super) fn connect_timeout(&self) -> Duration {
        self.at_most(self.deadlines.connect)
    }

    /// Returns `bound`, or what is left of the whole request's time if that is less.
    pub(super) fn at_most(&self, bound: Duration) -> Duration {
        let rest = self
            .total
            .map(|total| total.saturating_duration_since(self.world.now()));
        rest.map_or(bound, |rest| rest.min(bound))
    }

    /// Returns a timer that fires at the request's total deadline, if it has one.
    pub(super) fn timer(&self) -> Option<Pin<Box<Sleep>>> {
        self.total.map(|total| {
            Box::pin(tokio::time::sleep(
                total.saturating_duration_since(self.world.now()),
            ))
        })
    }

    /// Waits for the response head to a request that was sent at `since`: for the `first_byte`
    /// timeout at most, and never beyond the total deadline. The endpoint is not late while the
    /// request body is still being uploaded, or while shoal waits for the caller to send more.
    pub(super) async fn wait_for_head<B>(
        &self,
        mut poll_head: impl FnMut(&mut Context<'_>) -> Poll<Result<Response<B>, ExchangeError>>,
        since: Instant,
        upload: Option<&UploadStatus>,
    ) -> Result<Response<B>, AttemptFailure> {
        let mut timer = ResponseTimer::set(self, since);
        let mut progress = UploadProgress {
            bytes: 0,
            moved_at: since,
            is_complete: false,
        };
        let head = poll_fn(|cx| {
            if let Poll::Ready(head) = poll_head(cx) {
                return Poll::Ready(head.map_err(AttemptFailure::Exchange));
            }

            while timer.poll_late(cx) {
                let from = match self.extend_wait(since, upload, &mut progress) {
                    Ok(from) => from,
                    Err(failure) => return Poll::Ready(Err(failure)),
                };

                timer = ResponseTimer::set(self, from);
                if let ResponseTimer::Connection(_) = timer {
                    // The connection's driver wakes this task at the new deadline. A timer of the
                    // request's own does so only once it has been polled, which the next round of
                    // the loop does.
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

    /// Decides what happens when the timer for the response head has fired. Returns the instant
    /// from which it runs again, or the failure of the attempt.
    #[inline(always)]
    fn extend_wait(
        &self,
        since: Instant,
        upload: Option<&UploadStatus>,
        progress: &mut UploadProgress,
    ) -> Result<Instant, AttemptFailure> {
        let now = self.world.now();
        let is_waiting_for_caller = upload.is_some_and(UploadStatus::is_waiting_for_caller);
        if self.is_over(now) {
            if is_waiting_for_caller && let Some(upload) = upload {
                upload.deadline_passed();
            }
            return Err(AttemptFailure::Deadline {
                endpoint: !is_waiting_for_caller,
            });
        }

        let bytes = upload.map_or(0, UploadStatus::bytes);
        let has_moved = bytes != progress.bytes;
        if has_moved {
            progress.bytes = bytes;
            progress.moved_at = now;
        }

        // The endpoint's time begins when the whole request has come from the caller.
        if let Some(completed_at) = upload.and_then(UploadStatus::completed_at) {
            let from = completed_at.max(since);
            if progress.is_complete || self.due(from) <= now {
                return Err(AttemptFailure::FirstByte);
            }
            progress.is_complete = true;
            return Ok(from);
        }

        if has_moved {
            // The upload is still going on.
            Ok(now)
        } else if !is_waiting_for_caller {
            // There is no upload, or the endpoint has stopped reading it.
            Err(AttemptFailure::FirstByte)
        } else if now.saturating_duration_since(progress.moved_at) >= self.deadlines.idle {
            // The caller has paused its upload for too long.
            Err(AttemptFailure::Deadline { endpoint: false })
        } else {
            Ok(now)
        }
    }

    /// Returns the deadline for the response head of a request that was sent at `since`.
    fn due(&self, since: Instant) -> Instant {
        let due = since + self.deadlines.first_byte;
        self.total.map_or(due, |total| due.min(total))
    }
}

/// How far the request body had come when the timer for the response head last fired.
struct UploadProgress {
    bytes: u64,
    moved_at: Instant,
    /// Whether the timer has been restarted from the end of the upload, which happens only once.
    is_complete: bool,
}

/// The timer for the deadline of an endpoint's response head: that of the caller's connection, or
/// one for this request alone.
enum ResponseTimer<'a> {
    Connection(&'a ConnectionTimer),
    /// A response timeout timer for this request alone, rather than that of its connection. The
    /// sleep is made when the timer is first polled.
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

    fn poll_late(&mut self, cx: &mut Context<'_>) -> bool {
        match self {
            Self::Connection(timer) => timer.is_response_late(),
            Self::Own { due, sleep } => {
                let sleep =
                    sleep.get_or_insert_with(|| Box::pin(tokio::time::sleep_until((*due).into())));
                has_fired(sleep.as_mut(), cx)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::OsSource;
    use real_world::RealWorld;
    use std::path::Path;

    /// Checks for how many seconds the head of the answer to a call with this `grpc-timeout` is
    /// waited for.
    #[track_caller]
    fn check(of_service: &str, of_route: &str, timeout: u64, expected: u64) {
        let text = format!(
            "[listen.main]\nbind = \"127.0.0.1:1\"\n[service.up]\n\
             endpoints = [\"http://127.0.0.1:2\"]\n{of_service}\n\
             [[route]]\nmatch = \"/**\"\nservice = \"up\"\n{of_route}\n"
        );
        let gateway = config_reader::load_text(Path::new("test.toml"), &text, &OsSource::new([]))
            .gateway
            .expect("it is valid");

        let world: Arc<dyn World> = Arc::new(RealWorld::new());
        let route = gateway.routes.iter().next().expect("a route");
        let (written, now) = (route.deadlines_at(&gateway.services[0]), world.now());
        let mut deadlines = AttemptDeadlines::new(written, now, None, &world);
        deadlines.set_grpc_timeout(Duration::from_secs(timeout), now, true);
        assert_eq!(
            deadlines.due(now) - now,
            Duration::from_secs(expected),
            "{text}"
        );
    }

    #[test]
    fn the_callers_deadline_holds_for_a_late_first_message_unless_first_byte_is_written() {
        check("", "", 120, 120);
        check("", "", 5, 5);
        check("", "", 3_600, 300);
        check("deadlines = { idle = \"1s\" }", "", 120, 30);
        check("", "deadlines = { total = \"60s\" }", 120, 60);
        check("deadlines = { first_byte = \"30s\" }", "", 120, 30);
        check(
            "deadlines = { first_byte = \"30s\" }",
            "deadlines = { connect = \"1s\" }",
            120,
            30,
        );
        check("", "deadlines = { first_byte = \"30s\" }", 120, 30);
    }

    #[test]
    fn the_deadline_that_shoal_writes_for_json_does_not_lift_first_byte() {
        check("deadlines = { total = \"60s\" }", "", 60, 30);
    }
}
