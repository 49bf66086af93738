//! Serves a connection that speaks HTTP/2. Each stream is answered by a task of its own.

use super::{
    connection_driver::{DrivenConnection, drive},
    guarded_stream::GuardedStream,
    linger::{self, Linger},
};
use crate::request::{self, connection::ConnectionContext};
use bytes::Bytes;
use config::{ErrorCode, unix_seconds};
use h2::{
    Reason, RecvStream,
    server::{Connection, Handshake, SendResponse},
};
use http::{HeaderValue, Request, Response, header, request::Parts};
use http_body::Body as _;
use protocol::{
    head_checks::ExtendedConnect,
    http2::{
        self, BodyReceiver, BodySender, FlowControlWindows, GatheredWrites, ReceivedBody,
        declared_length,
    },
    incoming_body::{IncomingBody, InterimResponses, TrailerCheck as _},
};
use std::{
    cell::RefCell,
    future::{Future, poll_fn},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use telemetry::{
    metrics::ConnectionEnd, request_id::X_REQUEST_ID, unreadable_requests::UnreadableCause,
};

/// The initial flow-control window of an HTTP/2 stream, in bytes.
const STREAM_WINDOW: u32 = 64 * 1024;
/// The initial flow-control window of an HTTP/2 connection, in bytes.
const CONNECTION_WINDOW: u32 = 1024 * 1024;

/// The bytes that the HTTP/2 codec may spend on bookkeeping for small DATA frames before they are
/// joined: enough for a full flow-control window in frames of 16 bytes.
const FRAMES_BUDGET: usize = 16 * 1024 * 1024;

/// When HTTP/2 flow-control windows grow for an upload, the connection's window is made large
/// enough for this many full stream windows.
const UPLOADS: u32 = 2;

/// The log entry for a request that the HTTP/2 codec refuses: its head is malformed, or too many
/// streams are open.
const REFUSED: UnreadableCause = UnreadableCause {
    status: None,
    code: ErrorCode::MalformedRequest,
    reason: "malformed request headers, or too many concurrent streams on the connection",
    proto: "HTTP/2",
};

pub(super) async fn serve(
    mut io: GuardedStream,
    caller: Arc<ConnectionContext>,
) -> Result<(), ConnectionEnd> {
    let bounds = caller.settings.listener.bounds;
    io.guard_frames(bounds.h2_control_frames);
    let (io, writes) = io.gather_writes();
    let mut builder = h2::server::Builder::new();
    builder
        .max_concurrent_streams(bounds.h2_streams)
        .max_header_list_size(u32::try_from(caller.head_size_max()).unwrap_or(u32::MAX))
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .data_frame_budget(FRAMES_BUDGET)
        .max_send_buffer_size(64 * 1024);

    let connection = DownstreamH2 {
        state: DownstreamH2State::Handshaking(builder.handshake(io)),
        bodies: BodyReceiver::new(caller.environment.world.clone(), STREAM_WINDOW),
        windows: FlowControlWindows::new(
            STREAM_WINDOW,
            CONNECTION_WINDOW,
            caller.environment.windows.clone(),
        ),
        writes,
        shutdown_requested: false,
        caller: caller.clone(),
    };

    drive(connection, &caller).await
}

struct DownstreamH2 {
    state: DownstreamH2State,
    bodies: Arc<BodyReceiver>,
    windows: FlowControlWindows,
    writes: GatheredWrites,
    /// Whether a shutdown was requested during the handshake.
    shutdown_requested: bool,
    caller: Arc<ConnectionContext>,
}

enum DownstreamH2State {
    Handshaking(Handshake<GuardedStream, Bytes>),
    Serving(Connection<GuardedStream, Bytes>),
}

impl DrivenConnection for DownstreamH2 {
    const ANNOUNCES_SHUTDOWN: bool = true;
    const IS_MULTIPLEXED: bool = true;

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionEnd>> {
        let ended = self.poll_streams(cx);
        for _ in 0..self.caller.timer.take_refused_streams() {
            self.caller
                .environment
                .log_unread(self.caller.address.ip(), REFUSED, None);
        }

        // Also after an error, for its GOAWAY.
        match self.writes.poll_send(cx) {
            Poll::Pending => self.caller.timer.write_blocked(),
            Poll::Ready(Err(_)) if ended.is_pending() => {
                return Poll::Ready(Err(ConnectionEnd::Broken));
            }
            Poll::Ready(_) => {}
        }

        ended.map_err(|error| match error {
            _ if self.caller.timer.is_flooded() => ConnectionEnd::Flood,
            error if error.is_library() => ConnectionEnd::Malformed,
            _ => ConnectionEnd::Broken,
        })
    }

    fn begin_shutdown(&mut self) {
        match &mut self.state {
            DownstreamH2State::Handshaking(_) => self.shutdown_requested = true,
            DownstreamH2State::Serving(connection) => connection.graceful_shutdown(),
        }
    }
}

impl DownstreamH2 {
    fn poll_streams(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        if let DownstreamH2State::Handshaking(handshake) = &mut self.state {
            let mut connection = ready!(Pin::new(handshake).poll(cx))?;
            if self.shutdown_requested {
                connection.graceful_shutdown();
            }
            self.state = DownstreamH2State::Serving(connection);
        }

        let DownstreamH2State::Serving(connection) = &mut self.state else {
            return Poll::Pending;
        };

        loop {
            while let Poll::Ready(accepted) = connection.poll_accept(cx) {
                let Some(accepted) = accepted else {
                    return Poll::Ready(Ok(()));
                };
                let (request, respond) = accepted?;
                start_request(&self.caller, &self.bodies, request, respond);
            }

            if !self.bodies.take_window_limited() || !self.windows.grow(UPLOADS) {
                break;
            }

            // This fails while the caller has not acknowledged the last change. It is tried again
            // when a stream next fills its window.
            if connection
                .set_initial_window_size(self.windows.stream)
                .is_ok()
            {
                self.bodies.set_window(self.windows.stream);
            }

            // The new windows are sent by the next poll.
            connection.set_target_window_size(self.windows.connection);
        }

        self.bodies.buffer_received();
        Poll::Pending
    }
}

fn start_request(
    caller: &Arc<ConnectionContext>,
    bodies: &Arc<BodyReceiver>,
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) {
    let interims = Arc::new(InterimResponses::default());
    let (mut parts, stream) = request.into_parts();
    if let Some(protocol) = parts.extensions.remove::<h2::ext::Protocol>() {
        parts.extensions.insert(ExtendedConnect(protocol));
    }

    let (body, rest) = if stream.is_end_stream() {
        (IncomingBody::Empty, None)
    } else {
        let received = bodies.receive(stream, declared_length(&parts.headers));
        let waits = parts
            .headers
            .get(header::EXPECT)
            .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));

        let (rest, stream) = (received.second_reader(), respond.stream_id().as_u32());
        let expects = waits.then(|| interims.clone());
        (
            IncomingBody::H2 {
                body: received,
                expects,
                stream,
                trailers: caller.timer.clone(),
            },
            Some(rest),
        )
    };

    let caller = caller.clone();

    // Boxed, because tokio copies a task's future several times, and this one has some KiB.
    tokio::spawn(request::boxed(|| async move {
        answer(&caller, &mut parts, body, interims, &mut respond, rest).await
    }));
}

/// Serves the request of one HTTP/2 stream. An error resets that stream and does not affect the
/// others.
async fn answer(
    caller: &Arc<ConnectionContext>,
    parts: &mut Parts,
    body: IncomingBody,
    interims: Arc<InterimResponses>,
    respond: &mut SendResponse<Bytes>,
    rest: Option<ReceivedBody>,
) {
    // Counted here and not when the stream begins, so that the response is sent before GOAWAY.
    if caller.count_request() {
        caller.timer.request_shutdown();
    }

    let response = {
        let for_request = Some(interims.clone());

        // Boxed, because a task is copied several times when it is spawned, and a response may go
        // on long after its head.
        let mut serving = request::boxed(|| request::serve(caller, parts, body, for_request));
        let mut is_registered = false;
        poll_fn(|cx| {
            let served = serving.as_mut().poll(cx);

            // A task keeps its waker, so once is enough.
            if !std::mem::replace(&mut is_registered, true) {
                interims.register(cx);
            }

            for interim in interims.take(cx) {
                // An interim response that cannot be sent is dropped.
                let _ = respond.send_informational(interim);
            }

            match served {
                Poll::Ready(response) => Poll::Ready(Some(response)),
                // If the caller resets the stream, its request is cancelled.
                Poll::Pending => respond.poll_reset(cx).map(|_| None),
            }
        })
        .await
    };

    let Some(response) = response else { return };
    if rest.is_some() && caller.timer.is_malformed(respond.stream_id().as_u32()) {
        respond.send_reset(Reason::PROTOCOL_ERROR);
        return;
    }

    let (mut head, body) = response.into_parts();
    http2::remove_connection_headers(&mut head.headers);
    if !head.headers.contains_key(header::DATE) {
        head.headers
            .insert(header::DATE, date(caller.environment.world.wall_time()));
    }

    http2::keep_out_of_table(head.headers.get_mut(&X_REQUEST_ID));
    if body.is_end_stream() {
        if respond
            .send_response(Response::from_parts(head, ()), true)
            .is_err()
        {
            return;
        }
    } else {
        if let Some(length) = body.size_hint().exact() {
            head.headers
                .entry(header::CONTENT_LENGTH)
                .or_insert_with(|| length.into());
        }

        let Ok(stream) = respond.send_response(Response::from_parts(head, ()), false) else {
            return;
        };

        let mut sender = BodySender::for_response(body, stream);
        let is_sent = poll_fn(|cx| {
            match sender.poll_send(cx, || caller.environment.pressure.load().is_out_of_memory()) {
                Poll::Pending if sender.reset_if_waiting(|body| body.end_if_late(cx)) => {
                    Poll::Ready(false)
                }
                sent => sent.map(|sent| sent.is_ok()),
            }
        });

        if !is_sent.await {
            return;
        }
    }

    if let Some(rest) = rest {
        discard_rest(rest, caller).await;
    }
}

/// Reads and discards the rest of a body, within the limits.
async fn discard_rest(mut rest: ReceivedBody, caller: &ConnectionContext) {
    let mut linger = Linger::new(linger::PAUSE_MAX);
    let mut discard = |cx: &mut Context<'_>| {
        let frame = ready!(Pin::new(&mut rest).poll_frame(cx));
        Poll::Ready(matches!(frame, Some(Ok(_))))
    };

    poll_fn(|cx| linger.poll(cx, caller.timer.is_end_awaited(), &mut discard)).await;
}

/// The `Date` field, formatted once a second on each thread.
fn date(now: SystemTime) -> HeaderValue {
    thread_local! {
        static WRITTEN: RefCell<(u64, HeaderValue)> =
            const { RefCell::new((u64::MAX, HeaderValue::from_static(""))) };
    }

    let second = unix_seconds(now);
    WRITTEN.with_borrow_mut(|(at, value)| {
        if *at != second {
            let text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(second));
            (*at, *value) = (
                second,
                HeaderValue::try_from(text).expect("a date is visible ASCII"),
            );
        }

        value.clone()
    })
}
