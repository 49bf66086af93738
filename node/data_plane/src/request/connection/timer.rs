//! Records what a connection is doing and since when. The code that serves the connection writes
//! it; the driver reads it when its timer fires and decides whether a timeout has expired. The
//! driver is in `listener/connection_driver.rs`.

mod waiting;

pub(crate) use waiting::CallerWait;

use super::open_streams::OpenStreams;
use cluster::{World, lock};
use config::ListenerBounds;
use protocol::{incoming_body::TrailerCheck, message_splitter::BodyLength};
use std::{
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::Context,
    time::{Duration, Instant},
};
use telemetry::metrics::ConnectionEnd;
use tokio::{task::coop::unconstrained, time::Sleep};

/// An HTTP/2 response may make no progress for this many times `write_stall` while others on its
/// connection do, because people pause videos. After that, the connection is shut down gracefully,
/// because the response occupies memory.
const PAUSED_RESPONSE_FACTOR: u32 = 5;

/// Values of [`ConnectionTimer::body`] for a chunked body and for a tunnel. A known length is
/// stored plus one, because 0 means "not set".
const CHUNKED: u64 = u64::MAX;
const TUNNEL: u64 = u64::MAX - 1;

/// How long an HTTP/1.1 connection is idle before the codec's memory is freed. A shorter time would
/// slow down callers that send one request after another.
const SUSPEND_AFTER: Duration = Duration::from_millis(250);

/// The list of watched responses is cleaned up when it has this many entries, and later when it has
/// twice as many as after the last time.
const WATCHED_RESPONSES_MIN: usize = 128;

/// The state from which a connection's deadlines are computed. An instant is stored in an atomic as
/// nanoseconds since `began`. Where 0 means "not set", an instant is stored as at least 1.
pub(crate) struct ConnectionTimer {
    world: Arc<dyn World>,
    began: Instant,
    /// The number of requests without a complete response.
    active: AtomicUsize,
    /// Whether a request head has begun to arrive: bytes were received while no request was in
    /// progress.
    in_head: AtomicBool,
    /// When the connection became idle or a head began, in nanoseconds since `began`.
    since: AtomicU64,
    /// The number of requests with a complete response.
    completed_requests: AtomicU64,
    /// The body length of the request whose head hyper has read, until `guarded_stream.rs` takes
    /// it. 0 if there is none; see [`CHUNKED`].
    body: AtomicU64,
    /// The request target as the caller sent it, if hyper was given a rewritten one.
    target: Mutex<Vec<u8>>,
    /// Whether hyper was given a rewritten request target, whose original is in `target`.
    target_changed: AtomicBool,
    /// When a write was first blocked, in nanoseconds since `began`; 0 while writes make progress.
    write_blocked_since: AtomicU64,
    /// A route's override of the listener's `write_stall` timeout, in nanoseconds; 0 until a
    /// `transparent` route has been used.
    write_stall: AtomicU64,
    /// The deadline for an endpoint's response, in nanoseconds since `began`; 0 if none is
    /// expected.
    response_due: AtomicU64,
    /// Whether the driver has found that `response_due` has passed.
    response_late: AtomicBool,
    /// When the caller was found to have closed its sending side, or was last sent something after
    /// that, in nanoseconds since `began`; 0 while that side is open.
    half_closed: AtomicU64,
    /// The number of HTTP/2 responses with data that cannot be sent until the caller reads more.
    held_responses: AtomicUsize,
    /// The number of HTTP/2 response pieces that had to wait for the caller and were then sent. An
    /// increase shows progress.
    released_pieces: AtomicU64,
    watched_responses: Mutex<WatchedResponses>,
    /// The open streams of an HTTP/2 connection.
    streams: Mutex<OpenStreams>,
    /// Whether the driver should shut the connection down gracefully.
    shutdown_requested: AtomicBool,
    /// Whether the codec's memory may be freed while the connection is idle.
    may_suspend: AtomicBool,
    /// Whether the HTTP codec is being dropped to free its memory while the connection is idle. The
    /// caller's connection stays open.
    suspended: AtomicBool,
    /// Whether the connection closes after the current response. The caller may still be sending
    /// then.
    closes_after_response: AtomicBool,
    /// The [`Sequel`] of what the codec has still to write of the current response.
    sequel: AtomicU8,
    /// Whether the connection is closing: everything is sent, and only the caller's remaining bytes
    /// are read, under a separate time limit.
    ending: AtomicBool,
    /// Whether the listener has closed, and waits for its connections to end.
    awaited: AtomicBool,
    /// Whether the connection is closed because the caller floods it.
    flooded: AtomicBool,
    /// When bytes of an incomplete body of HTTP/1 were last read, in nanoseconds since `began`; 0
    /// if there is no such body.
    upload_read: AtomicU64,
    /// Whether the connection is ended because the node is out of memory.
    cut_off: AtomicBool,
    /// The [`ConnectionTimeout`] that has expired, plus one; 0 until one has.
    expired: AtomicU8,
}

impl ConnectionTimer {
    pub(crate) fn new(world: Arc<dyn World>) -> Self {
        let began = world.now();
        Self {
            world,
            began,
            active: AtomicUsize::new(0),
            in_head: AtomicBool::new(false),
            since: AtomicU64::new(0),
            completed_requests: AtomicU64::new(0),
            body: AtomicU64::new(0),
            target: Mutex::default(),
            target_changed: AtomicBool::new(false),
            write_blocked_since: AtomicU64::new(0),
            write_stall: AtomicU64::new(0),
            response_due: AtomicU64::new(0),
            response_late: AtomicBool::new(false),
            half_closed: AtomicU64::new(0),
            held_responses: AtomicUsize::new(0),
            released_pieces: AtomicU64::new(0),
            watched_responses: Mutex::new(WatchedResponses {
                responses: Vec::new(),
                clean_up_at: WATCHED_RESPONSES_MIN,
            }),
            streams: Mutex::default(),
            shutdown_requested: AtomicBool::new(false),
            may_suspend: AtomicBool::new(false),
            suspended: AtomicBool::new(false),
            closes_after_response: AtomicBool::new(false),
            sequel: AtomicU8::new(Sequel::Unknown as u8),
            ending: AtomicBool::new(false),
            awaited: AtomicBool::new(false),
            flooded: AtomicBool::new(false),
            upload_read: AtomicU64::new(0),
            cut_off: AtomicBool::new(false),
            expired: AtomicU8::new(0),
        }
    }

    pub(crate) fn request_started(&self) {
        self.active.fetch_add(1, Relaxed);
        self.in_head.store(false, Relaxed);
    }

    pub(crate) fn request_ended(&self, now: Instant) {
        self.completed_requests.fetch_add(1, Relaxed);
        if self.active.fetch_sub(1, Relaxed) == 1 {
            self.since.store(self.nanos(now), Relaxed);
        }
    }

    pub(crate) fn has_active_request(&self) -> bool {
        self.active.load(Relaxed) > 0
    }

    /// Stores the body length of the request whose head hyper has just read.
    pub(crate) fn set_body_length(&self, length: BodyLength) {
        let stored = match length {
            BodyLength::Known(length) => length.saturating_add(1).min(TUNNEL - 1),
            BodyLength::Chunked => CHUNKED,
            BodyLength::Tunnel => TUNNEL,
        };
        self.body.store(stored, Relaxed);
    }

    /// Takes the request body length that `set_body_length` has stored.
    pub(crate) fn take_body_length(&self) -> Option<BodyLength> {
        let stored = self.body.load(Relaxed);
        if stored == 0 {
            return None;
        }

        self.body.store(0, Relaxed);
        Some(match stored {
            CHUNKED => BodyLength::Chunked,
            TUNNEL => BodyLength::Tunnel,
            stored => BodyLength::Known(stored - 1),
        })
    }

    /// Stores the request target as the caller sent it, because hyper is given a rewritten one to
    /// parse.
    pub(crate) fn set_sent_target(&self, target: Vec<u8>) {
        *lock(&self.target) = target;
        self.target_changed.store(true, Relaxed);
    }

    /// Takes the original request target that `set_sent_target` has stored.
    pub(crate) fn take_sent_target(&self) -> Option<Vec<u8>> {
        if !self.target_changed.load(Relaxed) {
            return None;
        }
        self.target_changed.store(false, Relaxed);
        Some(std::mem::take(&mut *lock(&self.target)))
    }

    pub(crate) fn completed_requests(&self) -> u64 {
        self.completed_requests.load(Relaxed)
    }

    pub(crate) fn now(&self) -> Instant {
        self.world.now()
    }

    /// Called when bytes have arrived that belong to a head, or can only belong to one.
    pub(crate) fn head_received(&self) {
        if self.active.load(Relaxed) == 0 && !self.in_head.swap(true, Relaxed) {
            self.since.store(self.nanos(self.world.now()), Relaxed);
        }
    }

    pub(crate) fn write_progressed(&self) {
        if self.write_blocked_since.load(Relaxed) != 0 {
            self.write_blocked_since.store(0, Relaxed);
            self.bytes_sent();
        }
    }

    /// Records that response bytes were sent, which restarts the timeout of a connection whose
    /// caller has closed its sending side.
    pub(crate) fn bytes_sent(&self) {
        if self.is_half_closed() {
            self.set_half_closed();
        }
    }

    pub(crate) fn write_blocked(&self) {
        if self.write_blocked_since.load(Relaxed) == 0 {
            self.write_blocked_since
                .store(self.nanos(self.world.now()).max(1), Relaxed);
        }
    }

    /// Sets the deadline for the response to the current request of an HTTP/1.1 connection. This
    /// costs two atomic stores, where a timer for each request would cost more than all other
    /// timeouts together.
    pub(crate) fn expect_response(&self, due: Instant) {
        self.response_late.store(false, Relaxed);
        self.response_due.store(self.nanos(due).max(1), Relaxed);
    }

    /// Removes the deadline for the response.
    pub(crate) fn stop_expecting_response(&self) {
        self.response_due.store(0, Relaxed);
    }

    /// Called by the driver when the deadline of `expect_response` has passed. The request finds
    /// out through `is_response_late`.
    pub(crate) fn set_response_late(&self) {
        self.response_due.store(0, Relaxed);
        self.response_late.store(true, Relaxed);
    }

    /// The caller has closed its sending side. It may be waiting for its response, or be gone.
    pub(crate) fn set_half_closed(&self) {
        self.half_closed
            .store(self.nanos(self.world.now()).max(1), Relaxed);
    }

    /// When the caller has closed its sending side, or when it was last sent something after that.
    pub(crate) fn half_closed_at(&self) -> Instant {
        self.at(self.half_closed.load(Relaxed))
    }

    pub(crate) fn is_half_closed(&self) -> bool {
        self.half_closed.load(Relaxed) != 0
    }

    pub(crate) fn is_response_late(&self) -> bool {
        self.response_late.load(Relaxed)
    }

    /// Records that a piece of an HTTP/2 response waits for the caller. On HTTP/1.1 a full socket
    /// shows that; on HTTP/2 a flow-control window may be closed while the socket has room.
    pub(crate) fn response_held(&self) {
        self.held_responses.fetch_add(1, Relaxed);
    }

    /// Records that a piece which `response_held` has counted no longer waits.
    pub(crate) fn response_released(&self) {
        self.held_responses.fetch_sub(1, Relaxed);
        self.released_pieces.fetch_add(1, Relaxed);
    }

    /// Registers a response for the check that releases its endpoint if the caller stops reading.
    pub(crate) fn watch_response(&self, response: Weak<dyn StalledResponse>) {
        let mut watched = lock(&self.watched_responses);
        if watched.responses.len() >= watched.clean_up_at {
            watched
                .responses
                .retain(|response| response.strong_count() > 0);
            watched.clean_up_at = WATCHED_RESPONSES_MIN.max(2 * watched.responses.len());
        }

        watched.responses.push(response);
    }

    pub(crate) fn streams(&self) -> MutexGuard<'_, OpenStreams> {
        lock(&self.streams)
    }

    /// The number of HTTP/2 requests that the codec has refused since the last call.
    pub(crate) fn take_refused_streams(&self) -> usize {
        self.streams().take_refused()
    }

    /// Releases the endpoints of the responses that the caller has not read for `stall_max`.
    /// Returns whether any of them still occupies the connection.
    fn release_stalled_responses(&self, now: Instant, stall_max: Duration) -> bool {
        let watched = lock(&self.watched_responses);
        let mut is_any_stuck = false;
        for response in watched.responses.iter().filter_map(Weak::upgrade) {
            is_any_stuck |= response.release_if_stalled(now, stall_max);
        }

        is_any_stuck
    }

    /// Whether a complete response has waited for the caller's HTTP/2 flow-control window for
    /// `stall_max`. Each active request may account for one stalled stream, because it may be
    /// waiting for an endpoint. Any further stalled stream has a complete response.
    fn has_stuck_complete_response(&self, now: Instant, stall_max: Duration) -> bool {
        self.streams().count_stalled(now, stall_max) > self.active.load(Relaxed)
    }

    pub(crate) fn request_shutdown(&self) {
        self.shutdown_requested.store(true, Relaxed);
    }

    pub(crate) fn is_shutdown_requested(&self) -> bool {
        self.shutdown_requested.load(Relaxed)
    }

    /// Closes the connection after the current response, whatever the caller still sends.
    pub(crate) fn close_after_response(&self) {
        self.closes_after_response.store(true, Relaxed);
    }

    pub(crate) fn closes_after_response(&self) -> bool {
        self.closes_after_response.load(Relaxed)
    }

    pub(crate) fn set_sequel(&self, sequel: Sequel) {
        self.sequel.store(sequel as u8, Relaxed);
    }

    #[inline(always)]
    pub(crate) fn is_sequel(&self, sequel: Sequel) -> bool {
        self.sequel.load(Relaxed) == sequel as u8
    }

    /// Records that everything is sent. The timeouts for a head and for an idle connection no
    /// longer apply.
    pub(crate) fn set_ending(&self) {
        self.ending.store(true, Relaxed);
    }

    pub(crate) fn set_end_awaited(&self) {
        self.awaited.store(true, Relaxed);
    }

    pub(crate) fn is_end_awaited(&self) -> bool {
        self.awaited.load(Relaxed)
    }

    /// Whether the caller may be in the middle of sending something.
    pub(crate) fn may_still_receive(&self) -> bool {
        self.closes_after_response() || self.in_head.load(Relaxed)
    }

    pub(crate) fn set_flooded(&self) {
        self.flooded.store(true, Relaxed);
    }

    pub(crate) fn is_flooded(&self) -> bool {
        self.flooded.load(Relaxed)
    }

    /// Whether the connection waits for its first request, or for the rest of a head that has
    /// begun.
    pub(crate) fn awaits_head(&self) -> bool {
        self.active.load(Relaxed) == 0
            && (self.in_head.load(Relaxed) || self.completed_requests() == 0)
    }

    /// Whether the caller has sent nothing yet.
    pub(crate) fn awaits_first_byte(&self) -> bool {
        self.awaits_head() && !self.in_head.load(Relaxed)
    }

    /// Records that a timeout has expired on this connection. Returns true if it is the timeout of
    /// a partly received request head, in which case the caller is told why the connection ends.
    pub(crate) fn expire(&self, timeout: ConnectionTimeout) -> bool {
        self.expired.store(timeout as u8 + 1, Relaxed);
        timeout == ConnectionTimeout::Head && self.in_head.load(Relaxed)
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.expired.load(Relaxed) != 0
    }

    pub(crate) fn has_write_stalled(&self) -> bool {
        self.expired.load(Relaxed) == ConnectionTimeout::Write as u8 + 1
    }

    /// Overrides the listener's `write_stall` for the rest of the connection, because its responses
    /// share one socket.
    pub(crate) fn set_write_stall(&self, timeout: Duration) {
        let nanos = u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX);
        self.write_stall.store(nanos, Relaxed);
    }

    pub(crate) fn write_stall(&self, bounds: &ListenerBounds) -> Duration {
        match self.write_stall.load(Relaxed) {
            0 => bounds.write_stall,
            nanos => Duration::from_nanos(nanos),
        }
    }

    pub(crate) fn allow_suspend(&self) {
        self.may_suspend.store(true, Relaxed);
    }

    pub(crate) fn set_suspended(&self, is_suspended: bool) {
        self.suspended.store(is_suspended, Relaxed);
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.suspended.load(Relaxed)
    }

    /// Returns the time at which the connection is closed if it stays idle.
    pub(crate) fn idle_until(&self, bounds: &ListenerBounds) -> Instant {
        self.at(self.since.load(Relaxed)) + bounds.keep_alive
    }

    /// Whether a request head has begun to arrive and is still incomplete.
    pub(crate) fn is_in_head(&self) -> bool {
        self.in_head.load(Relaxed)
    }

    /// Restarts the connection's timer, even if it has expired, so that there is time to send an
    /// error response.
    pub(crate) fn restart_for_rejection(&self) {
        self.expired.store(0, Relaxed);
        self.since.store(self.nanos(self.world.now()), Relaxed);
    }

    /// Checks the connection's timeouts. Returns the one that has expired, or else the time at
    /// which to check again.
    pub(crate) fn check(&self, bounds: &ListenerBounds, stall: &mut ResponseStall) -> TimerCheck {
        let now = self.world.now();
        let pause_max = PAUSED_RESPONSE_FACTOR * self.write_stall(bounds);
        if self.release_stalled_responses(now, pause_max)
            || self.has_stuck_complete_response(now, pause_max)
        {
            self.request_shutdown();
        }

        match self.next_deadline(bounds) {
            None if self.is_stalled(now, bounds, stall) => {
                TimerCheck::Expired(ConnectionTimeout::Write)
            }
            // Active and not blocked: check again after the shortest timeout.
            None => {
                let shortest = bounds
                    .head_timeout
                    .min(bounds.write_stall)
                    .min(bounds.keep_alive);
                TimerCheck::Until(now + shortest)
            }
            Some((deadline, timeout)) if deadline <= now => TimerCheck::Expired(timeout),
            Some((deadline, _)) => TimerCheck::Until(deadline),
        }
    }

    /// Whether all responses on the connection wait for the caller to read, and none has made
    /// progress for the `write_stall` timeout.
    fn is_stalled(&self, now: Instant, bounds: &ListenerBounds, stall: &mut ResponseStall) -> bool {
        let released_pieces = self.released_pieces.load(Relaxed);
        let held = self.held_responses.load(Relaxed);
        let are_all_held = held != 0 && held >= self.active.load(Relaxed);
        if !are_all_held || released_pieces != stall.released_pieces {
            *stall = ResponseStall {
                released_pieces,
                since: None,
            };
        }

        let since = *stall.since.get_or_insert(now);
        now.saturating_duration_since(since) >= self.write_stall(bounds)
    }

    /// Returns the connection's next deadline if it is before `armed`, the one that its timer is
    /// set to.
    pub(crate) fn earlier_deadline(
        &self,
        bounds: &ListenerBounds,
        armed: Instant,
    ) -> Option<Instant> {
        self.next_deadline(bounds)
            .map(|(deadline, _)| deadline)
            .filter(|deadline| *deadline < armed)
    }

    /// Returns the deadline that applies to what the connection is doing, and the timeout that
    /// expires then. `None` if it is closing, or if its requests in progress have no deadline here.
    fn next_deadline(&self, bounds: &ListenerBounds) -> Option<(Instant, ConnectionTimeout)> {
        let blocked = self.write_blocked_since.load(Relaxed);
        if blocked != 0 {
            return Some((
                self.at(blocked) + self.write_stall(bounds),
                ConnectionTimeout::Write,
            ));
        }

        if self.active.load(Relaxed) > 0 {
            return self.response_deadline(bounds);
        }
        if self.ending.load(Relaxed) {
            return None;
        }

        let since = self.at(self.since.load(Relaxed));
        // Before its first request, a connection has only the time for a head, not the longer
        // keep-alive time.
        if self.in_head.load(Relaxed) || self.completed_requests() == 0 {
            return Some((since + bounds.head_timeout, ConnectionTimeout::Head));
        }
        if SUSPEND_AFTER < bounds.keep_alive && self.may_suspend.load(Relaxed) {
            return Some((since + SUSPEND_AFTER, ConnectionTimeout::Suspend));
        }

        Some((since + bounds.keep_alive, ConnectionTimeout::Idle))
    }

    /// Returns the deadline of a connection with a request in progress: for the endpoint's response
    /// or for a half-closed caller, whichever is first.
    #[inline(always)]
    fn response_deadline(&self, bounds: &ListenerBounds) -> Option<(Instant, ConnectionTimeout)> {
        let due = self.response_due.load(Relaxed);
        let half_closed = self.half_closed.load(Relaxed);
        if half_closed != 0 {
            let deadline = self.at(half_closed) + bounds.half_closed;
            if due == 0 || deadline < self.at(due) {
                return Some((deadline, ConnectionTimeout::HalfClosed));
            }
        }

        (due != 0).then(|| (self.at(due), ConnectionTimeout::Response))
    }

    /// Converts an instant to the form in which the atomic fields store it.
    fn nanos(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.began).as_nanos()).unwrap_or(u64::MAX)
    }

    /// The inverse of [`Self::nanos`].
    fn at(&self, nanos: u64) -> Instant {
        self.began + Duration::from_nanos(nanos)
    }
}

impl TrailerCheck for ConnectionTimer {
    fn is_malformed(&self, stream: u32) -> bool {
        self.streams().is_malformed(stream)
    }
}

/// Tracks since when no response on a connection has made progress, as seen by the periodic checks
/// of its timeouts.
#[derive(Default)]
pub(crate) struct ResponseStall {
    /// The connection's count of released pieces at the last check.
    released_pieces: u64,
    since: Option<Instant>,
}

/// What follows at once when hyper has written its part of a response, and so can share a packet
/// with the last bytes.
#[derive(Clone, Copy)]
pub(crate) enum Sequel {
    Unknown,
    /// The file that is the body. hyper writes only the head.
    File,
    /// The end of the connection.
    Close,
}

/// The timeout that a connection has exceeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConnectionTimeout {
    /// The request head has not arrived within `head_timeout`.
    Head,
    /// Idle for [`SUSPEND_AFTER`]: the codec's memory is freed and the connection stays open.
    Suspend,
    /// No further request has begun within `keep_alive`.
    Idle,
    /// The caller has read nothing for `write_stall`.
    Write,
    /// An endpoint's response is late. The connection itself is fine.
    Response,
    /// The caller has closed its sending side, and its response does not begin or go on. Some
    /// callers do that and wait, but most have gone, and their requests would occupy an endpoint
    /// for nothing.
    HalfClosed,
}

impl From<ConnectionTimeout> for ConnectionEnd {
    fn from(timeout: ConnectionTimeout) -> Self {
        match timeout {
            ConnectionTimeout::Head => Self::HeadTimeout,
            ConnectionTimeout::Suspend | ConnectionTimeout::Idle => Self::Idle,
            ConnectionTimeout::Write => Self::WriteStall,
            ConnectionTimeout::Response | ConnectionTimeout::HalfClosed => Self::Broken,
        }
    }
}

pub(crate) enum TimerCheck {
    /// No timeout has expired. The driver checks again at this time.
    Until(Instant),
    Expired(ConnectionTimeout),
}

/// A response whose caller may have stopped reading while an endpoint waits to send more.
pub(crate) trait StalledResponse: Send + Sync {
    /// Releases the connection to the endpoint if the caller has read nothing for `stall_max`, or
    /// if the request's deadline has passed. Returns true if it is released and the caller has read
    /// nothing for that long.
    fn release_if_stalled(&self, now: Instant, stall_max: Duration) -> bool;
}

/// The responses that endpoints are still sending, watched in case the caller stops reading.
struct WatchedResponses {
    responses: Vec<Weak<dyn StalledResponse>>,
    /// The length at which ended responses are next removed from the list.
    clean_up_at: usize,
}

/// Whether a timer has fired. This works even if the task has used up its tokio budget: otherwise
/// tokio would report the timer only at the next poll, and a task that uses up its budget each time
/// would never see it.
pub(crate) fn has_fired(timer: Pin<&mut Sleep>, cx: &mut Context<'_>) -> bool {
    pin!(unconstrained(timer)).poll(cx).is_ready()
}
