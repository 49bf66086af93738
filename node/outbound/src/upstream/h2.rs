//! An HTTP/2 connection to an endpoint. Many requests share it, and a task of its own polls it.

mod silence;
mod silence_watch;
#[cfg(test)]
mod tests;

use super::{
    RESPONSE_FIELDS_MAX, RESPONSE_HEAD_MAX, ResponseHeadError,
    connect::{ConnectError, is_certificate_alert},
    h1::ExchangeError,
    permit::{PoolState, UpstreamPermit},
};
use crate::request_body::UploadBody;
use bytes::Bytes;
use cluster::{BoxStream, World};
use futures_util::task::AtomicWaker;
use h2::{
    Reason,
    client::{Connection, ResponseFuture, SendRequest},
};
use http::{Method, Request, Response, header};
use http_body::Body as _;
use protocol::http2::{
    self, BodyReceiver, BodySender, FlowControlWindows, ReadBrake, ReceivedBody, SendError,
    WindowBudget, declared_length,
    frame_reader::{END_STREAM, FrameReader, FrameType},
};
pub(super) use silence_watch::SilenceWatch;
use std::{
    future::{Future, poll_fn},
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::JoinHandle,
};

/// The maximum number of streams on one connection; then another is opened.
pub(super) const STREAMS_MAX: usize = 100;

/// The initial flow-control window of a stream, in bytes.
const STREAM_WINDOW: u32 = 256 * 1024;

/// The initial window of a connection, in bytes. It has room for all streams, so that callers which
/// do not read block no others.
const CONNECTION_WINDOW: u32 = STREAM_WINDOW * STREAMS_MAX as u32;

/// The bytes that the HTTP/2 codec may spend on keeping track of small DATA frames, until shoal
/// takes them and joins their data.
const FRAMES_BUDGET: usize = 64 * 1024 * 1024;

/// An HTTP/2 connection gets no new streams once its codec has seen this many empty DATA frames.
/// The codec closes the connection after twice as many.
const EMPTY_FRAMES_MAX: usize = 50;

/// An unassigned HTTP/2 frame type, which the codec ignores (RFC 9113, section 4.1). Empty DATA
/// frames are rewritten to it.
const UNKNOWN_TYPE: u8 = 0xfe;

/// The offset of the type byte in an HTTP/2 frame header, in bytes before the header's end.
const TYPE_FROM_END: usize = 6;

/// An open connection, on which streams can be started.
pub(super) struct UpstreamH2 {
    sender: SendRequest<Bytes>,
    state: Arc<UpstreamH2State>,
}

struct UpstreamH2State {
    bodies: Arc<BodyReceiver>,
    streams: AtomicUsize,
    /// The maximum number of concurrent streams.
    allowed: AtomicUsize,
    /// Whether new streams are refused.
    closing: AtomicBool,
    /// The number of reads from the connection. If it has not changed since an earlier check, the
    /// endpoint has sent nothing in between.
    reads: AtomicUsize,
    /// The value of `reads` when the last request was sent.
    reads_at_request: AtomicUsize,
    /// Whether new streams are refused until the endpoint sends something.
    is_silent: AtomicBool,
    /// Whether another member has just reported the endpoint as silent, and (next field) the task
    /// that has to check it.
    is_suspected: AtomicBool,
    task: AtomicWaker,
    counts: Arc<PoolState>,
}

/// A stream for one request on a shared connection.
pub struct UpstreamStream {
    sender: SendRequest<Bytes>,
    state: Arc<UpstreamH2State>,
    reads: usize,
}

impl Drop for UpstreamStream {
    fn drop(&mut self) {
        self.state.streams.fetch_sub(1, Relaxed);
        self.state.counts.notify_freed();
    }
}

impl UpstreamH2 {
    /// Does the HTTP/2 handshake and spawns the task that polls the connection.
    pub(super) async fn open(
        stream: BoxStream,
        permit: UpstreamPermit,
        counts: &Arc<PoolState>,
        world: &Arc<dyn World>,
        budget: &Arc<WindowBudget>,
        silence: SilenceWatch,
    ) -> Result<Self, ConnectError> {
        let bodies = BodyReceiver::new(world.clone(), STREAM_WINDOW);
        let state = Arc::new(UpstreamH2State {
            bodies,
            streams: AtomicUsize::new(0),
            // Requests do not wait for the endpoint's settings. The number of streams that it
            // allowed on an earlier connection is assumed.
            allowed: AtomicUsize::new(match counts.streams.load(Relaxed) {
                0 => STREAMS_MAX,
                known => known.min(STREAMS_MAX),
            }),
            closing: AtomicBool::new(false),
            reads: AtomicUsize::new(0),
            reads_at_request: AtomicUsize::new(usize::MAX),
            is_silent: AtomicBool::new(false),
            is_suspected: AtomicBool::new(false),
            task: AtomicWaker::new(),
            counts: counts.clone(),
        });

        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .data_frame_budget(FRAMES_BUDGET)
            // Far above the limit that is checked later, because the codec reports a larger head
            // only as malformed.
            .max_header_list_size(4 * RESPONSE_HEAD_MAX as u32)
            .max_send_buffer_size(1024 * 1024)
            .enable_push(false);

        let io = ReadCountingStream {
            io: stream,
            state: state.clone(),
            brake: ReadBrake::new(budget.clone()),
            frames: FrameReader::default(),
            empty_frames: 0,
        };
        let handshake = builder.handshake::<_, Bytes>(io).await;
        let (sender, connection) =
            handshake.map_err(|error| ConnectError::Refused(io::Error::other(error)))?;
        let windows = FlowControlWindows::new(STREAM_WINDOW, CONNECTION_WINDOW, budget.clone());
        tokio::spawn(drive(connection, state.clone(), windows, silence, permit));

        Ok(Self { sender, state })
    }

    /// Whether new streams can be started. The endpoint may have sent GOAWAY.
    pub(super) fn is_open(&mut self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        let is_useless = self.state.is_silent.load(Relaxed) && self.streams() == 0;
        !self.state.closing.load(Relaxed)
            && !is_useless
            && !matches!(self.sender.poll_ready(&mut cx), Poll::Ready(Err(_)))
    }

    pub(super) fn streams(&self) -> usize {
        self.state.streams.load(Relaxed)
    }

    /// Checks whether the endpoint still responds.
    pub(super) fn suspect(&self) {
        self.state.is_suspected.store(true, Relaxed);
        self.state.task.wake();
    }

    /// Reserves a stream for a request, if the connection has room for one.
    pub(super) fn open_stream(&self) -> Option<UpstreamStream> {
        let allowed = if self.state.is_silent.load(Relaxed) {
            0
        } else {
            self.state.allowed.load(Relaxed)
        };

        self.state
            .streams
            .try_update(Relaxed, Relaxed, |streams| {
                (streams < allowed).then_some(streams + 1)
            })
            .ok()?;

        Some(UpstreamStream {
            sender: self.sender.clone(),
            state: self.state.clone(),
            reads: self.state.reads.load(Relaxed),
        })
    }
}

/// Polls a connection until it ends or has to be closed. An error reaches all requests on it.
async fn drive(
    mut connection: Connection<ReadCountingStream, Bytes>,
    state: Arc<UpstreamH2State>,
    mut windows: FlowControlWindows,
    mut silence: SilenceWatch,
    permit: UpstreamPermit,
) {
    poll_fn(|cx| {
        let mut ended = Pin::new(&mut connection).poll(cx).map(drop);
        if state.bodies.take_window_limited() && ended.is_pending() {
            grow_windows(&mut connection, &state, &mut windows);

            // The new windows are sent by the next poll.
            ended = Pin::new(&mut connection).poll(cx).map(drop);
        }

        if ended.is_pending() && silence.poll(&state, cx).is_ready() {
            send_settings(&mut connection, &state, &windows);
            ended = Pin::new(&mut connection).poll(cx).map(drop);
        }

        if state.is_silent.load(Relaxed) && state.streams.load(Relaxed) == 0 {
            // An orderly close might wait for the endpoint, and keep a place in the pool.
            return Poll::Ready(());
        }

        state.bodies.buffer_received();
        let room = (windows.connection / windows.stream) as usize;
        let streams_max = connection.max_concurrent_send_streams();
        state.counts.streams.store(streams_max, Relaxed);
        state
            .allowed
            .store(streams_max.min(room).min(STREAMS_MAX), Relaxed);

        if ended.is_ready() {
            ended
        } else {
            permit.poll_close(cx)
        }
    })
    .await;

    state.closing.store(true, Relaxed);
    drop((connection, permit));
}

fn grow_windows(
    connection: &mut Connection<ReadCountingStream, Bytes>,
    state: &UpstreamH2State,
    windows: &mut FlowControlWindows,
) {
    let streams = u32::try_from(state.streams.load(Relaxed)).unwrap_or(u32::MAX);
    if windows.grow(streams) {
        // If this has no effect, it is tried again when a stream next fills its window.
        send_settings(connection, state, windows);
        connection.set_target_window_size(windows.connection);
    }
}

/// Tells the endpoint the window of streams, unless it has yet to acknowledge the last SETTINGS
/// frame.
fn send_settings(
    connection: &mut Connection<ReadCountingStream, Bytes>,
    state: &UpstreamH2State,
    windows: &FlowControlWindows,
) {
    if connection.set_initial_window_size(windows.stream).is_ok() {
        state.bodies.set_window(windows.stream);
    }
}

/// A response that has not begun, and the request's body, which is still being sent.
pub struct PendingResponse {
    response: ResponseFuture,
    bodies: Arc<BodyReceiver>,
    upload: UploadTask,
}

/// The task that sends a request's body. It is aborted when the response is dropped.
#[derive(Default)]
pub struct UploadTask(Option<JoinHandle<Result<(), SendError>>>);

impl Drop for UploadTask {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

impl UpstreamStream {
    /// Sends a request and as much of its body as there is room for. A task sends the rest.
    pub async fn send(
        &mut self,
        mut request: Request<()>,
        upload: UploadBody,
    ) -> Result<PendingResponse, ExchangeError> {
        if poll_fn(|cx| self.sender.poll_ready(cx)).await.is_err() {
            return Err(ExchangeError::Unsent(upload));
        }

        http2::remove_connection_headers(request.headers_mut());
        let empty = upload.is_end_stream();
        if empty
            && matches!(
                *request.method(),
                Method::POST | Method::PUT | Method::PATCH
            )
        {
            request
                .headers_mut()
                .entry(header::CONTENT_LENGTH)
                .or_insert(0.into());
        }

        self.state
            .reads_at_request
            .store(self.state.reads.load(Relaxed), Relaxed);
        let Ok((response, stream)) = self.sender.send_request(request, empty) else {
            return Err(ExchangeError::Unsent(upload));
        };

        let mut uploading = UploadTask::default();
        if !empty {
            let mut sending = BodySender::new(upload, stream);

            // Most bodies have been received already and need no task.
            if poll_fn(|cx| Poll::Ready(Pin::new(&mut sending).poll(cx)))
                .await
                .is_pending()
            {
                uploading = UploadTask(Some(tokio::spawn(sending)));
            }
        }

        Ok(PendingResponse {
            response,
            bodies: self.state.bodies.clone(),
            upload: uploading,
        })
    }

    /// Records that the endpoint has refused this stream without processing it. The connection gets
    /// no new streams, unless the refusal was for too many streams.
    pub fn report_refused(&self) {
        let streams_max = self.sender.current_max_send_streams();
        self.state.counts.streams.store(streams_max, Relaxed);
        if self.state.streams.load(Relaxed) <= streams_max {
            self.state.closing.store(true, Relaxed);
        }
    }

    /// Records that this stream's response is late. If the endpoint has sent nothing since the
    /// stream was started, the connection may be dead and gets no new streams.
    pub fn report_late(&self) {
        if self.state.reads.load(Relaxed) == self.reads {
            self.state.closing.store(true, Relaxed);
        }
    }
}

impl PendingResponse {
    /// Waits for the head of the final response. Interim ones (1xx) are passed to `interim`.
    pub fn poll_head(
        &mut self,
        cx: &mut Context<'_>,
        mut interim: impl FnMut(Response<()>),
    ) -> Poll<Result<Response<ReceivedBody>, ExchangeError>> {
        while let Poll::Ready(Some(Ok(response))) = self.response.poll_informational(cx) {
            interim(response);
        }

        let response = ready!(Pin::new(&mut self.response).poll(cx)).map_err(exchange_error)?;
        if is_too_large(response.headers()) {
            return Poll::Ready(Err(ExchangeError::InvalidHead(ResponseHeadError::TooLarge)));
        }

        let length = declared_length(response.headers());
        Poll::Ready(Ok(response.map(|body| self.bodies.receive(body, length))))
    }

    pub fn into_upload(self) -> UploadTask {
        self.upload
    }

    /// Cancels the request. Afterwards its body can be read by another attempt.
    pub async fn cancel(mut self) {
        if let Some(task) = self.upload.0.take() {
            task.abort();
            let _ = task.await;
        }
    }
}

fn is_too_large(headers: &http::HeaderMap) -> bool {
    headers.len() > RESPONSE_FIELDS_MAX
        || headers.values().map(|value| value.len()).sum::<usize>() > RESPONSE_HEAD_MAX
}

/// Classifies an HTTP/2 error. The request counts as unprocessed if the endpoint refused the
/// stream, or if the stream comes after the last one that its GOAWAY names (RFC 9113, sections 6.8
/// and 8.7).
fn exchange_error(error: h2::Error) -> ExchangeError {
    if error.is_remote() && (error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM)) {
        return ExchangeError::Unprocessed;
    }
    if error.get_io().is_some_and(is_certificate_alert) {
        return ExchangeError::Handshake(error.into_io().expect("it has just been read"));
    }
    ExchangeError::Broken(error.into())
}

/// Wraps the socket of an upstream HTTP/2 connection. It counts reads, and hides empty DATA frames
/// from the HTTP/2 codec.
struct ReadCountingStream {
    io: BoxStream,
    state: Arc<UpstreamH2State>,
    brake: ReadBrake,
    frames: FrameReader,
    empty_frames: usize,
}

impl ReadCountingStream {
    /// Hides empty DATA frames from the HTTP/2 codec by changing their type. Some servers send one
    /// with each flush, and the codec treats those that do not end a body as an attack, however far
    /// apart they are.
    fn hide_empty_frames(&mut self, bytes: &mut [u8]) {
        let mut end = 0;
        while let Some((frame, behind)) = self.frames.next(&bytes[end..]) {
            end = bytes.len() - behind.len();
            if frame.kind == FrameType::DATA && frame.length == 0 && frame.flags & END_STREAM == 0 {
                match end.checked_sub(TYPE_FROM_END) {
                    Some(at) => bytes[at] = UNKNOWN_TYPE,
                    // The type has come with an earlier read.
                    None => self.empty_frames += 1,
                }
            }
        }

        if self.empty_frames >= EMPTY_FRAMES_MAX {
            self.state.closing.store(true, Relaxed);
        }
    }
}

impl AsyncRead for ReadCountingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.brake.poll_ready(cx));
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        self.brake.count_read(buf.filled().len() - before);
        self.state.reads.fetch_add(1, Relaxed);
        self.hide_empty_frames(&mut buf.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadCountingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
