//! Streams a request body from the caller to an endpoint. Counts its bytes, enforces limits on its
//! size and transfer rate, and buffers it while a retry may need it.

use bodies::copy::BodyWatcher;
use bytes::Bytes;
use cluster::{World, lock};
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use protocol::{head_checks, incoming_body::IncomingBody};
use std::{
    collections::VecDeque,
    error::Error,
    fmt,
    future::Future,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};
use tokio::time::Sleep;
use transcoding::{CallRefusal, RequestStream};

/// How much of a body is kept for another attempt, in bytes. A longer body cannot be sent again.
const KEPT_MAX: usize = 64 * 1024;

/// The bytes of memory that each body frame in the retry buffer takes in addition to its data.
const FRAME_OVERHEAD: usize = 64;

/// How long the caller may be waited for before the listener's `body_rate_min` applies.
const RATE_GRACE: Duration = Duration::from_secs(10);

/// The shortest time between two checks of whether a paused body may still pause.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// How many batches of gRPC messages are translated from one body frame before the task yields. A
/// few compressed bytes can be much work.
const BATCHES_MAX: u8 = 2;

/// A future that completes once a caller's credentials are no longer valid.
pub type AccessEnd = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// The request body that one attempt sends.
pub enum UploadBody {
    Empty,
    /// A request body that is not buffered for retries, so it can be sent only once.
    Once(Box<LimitedUpload>),
    /// A request body that is sent again with each retry, while the buffer still has all of it.
    Replayable {
        kept: Arc<ReplayBuffer>,
        next: usize,
    },
}

/// The progress of a request body, shared between the request's context and the upstream attempt
/// that reads the body.
#[derive(Default)]
pub struct UploadStatus {
    bytes: AtomicU64,
    end_code: AtomicU8,
    /// Whether the upload is waiting for the caller to send more data, rather than for the
    /// endpoint.
    is_waiting_for_caller: AtomicBool,
    /// Whether the body may pause: a response has begun, or the protocol lets both sides pause.
    may_pause: AtomicBool,
    /// When the whole body had come from the caller.
    completed_at: OnceLock<Instant>,
    /// Why a message in the body is not valid for the gRPC method.
    refusal: OnceLock<CallRefusal>,
}

/// Why the caller's body ended early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UploadFailure {
    TooLarge,
    TooSlow,
    /// The caller closed the connection, or the body was malformed.
    Broken,
    /// A message in the body is not valid for the gRPC method.
    Refused,
    /// The caller's credentials are no longer valid.
    AccessEnded,
}

/// The value of `UploadStatus::end_code` once the whole request body has arrived from the caller.
const COMPLETE: u8 = u8::MAX;

impl UploadStatus {
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub fn failure(&self) -> Option<UploadFailure> {
        match self.end_code.load(Relaxed) {
            1 => Some(UploadFailure::TooLarge),
            2 => Some(UploadFailure::TooSlow),
            3 => Some(UploadFailure::Broken),
            4 => Some(UploadFailure::Refused),
            5 => Some(UploadFailure::AccessEnded),
            _ => None,
        }
    }

    /// Returns why a message in the body is not valid for the gRPC method.
    pub fn refusal(&self) -> Option<&CallRefusal> {
        self.refusal.get()
    }

    /// Whether the whole body was read.
    pub fn is_complete(&self) -> bool {
        self.end_code.load(Relaxed) == COMPLETE
    }

    pub fn completed_at(&self) -> Option<Instant> {
        self.completed_at.get().copied()
    }

    fn complete(&self, now: Instant) {
        self.end_code.store(COMPLETE, Relaxed);

        // The end of a body may be reported more than once.
        let _ = self.completed_at.set(now);
    }

    pub fn is_waiting_for_caller(&self) -> bool {
        self.is_waiting_for_caller.load(Relaxed)
    }

    /// Whether the endpoint may be waiting for the rest of the request body, in which case a slow
    /// response is not the endpoint's fault.
    pub fn holds_up_endpoint(&self) -> bool {
        self.is_waiting_for_caller() || self.failure().is_some()
    }

    /// Lets the caller pause its upload without counting as too slow. The response's idle timeout
    /// still bounds how long both sides may be silent.
    pub fn allow_pauses(&self) {
        self.may_pause.store(true, Relaxed);
    }

    /// Makes pauses count towards the upload's time limits again, because another upstream attempt
    /// begins or the response has ended.
    pub fn forbid_pauses(&self) {
        self.may_pause.store(false, Relaxed);
    }

    fn may_pause(&self) -> bool {
        self.may_pause.load(Relaxed)
    }

    /// Handles a deadline that has passed during a wait for the request body: fails the upload as
    /// too slow, unless the caller may pause.
    pub fn deadline_passed(&self) {
        if !self.may_pause() {
            self.fail(UploadFailure::TooSlow);
        }
    }

    fn fail(&self, failure: UploadFailure) -> UploadError {
        self.end_code.store(failure as u8 + 1, Relaxed);
        UploadError(failure)
    }
}

#[derive(Debug)]
pub struct UploadError(UploadFailure);

impl fmt::Display for UploadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            UploadFailure::TooLarge => "request body is too large",
            UploadFailure::TooSlow => "request body was sent too slowly",
            UploadFailure::Broken => "request body ended prematurely",
            UploadFailure::Refused => "invalid request message for this method",
            UploadFailure::AccessEnded => "the caller's credentials are no longer valid",
        })
    }
}

impl Error for UploadError {}

/// The limits on a request body: its size, its idle timeout and its minimum transfer rate.
#[derive(Clone, Copy)]
pub struct UploadLimits {
    /// The limit on the body's size in bytes; `u64::MAX` means unlimited.
    pub size_max: u64,
    pub idle: Duration,
    pub rate_min: u64,
}

/// The caller's request body, with limits on its size, pauses and transfer rate. Only time spent
/// waiting for the caller counts towards the time limits.
pub struct LimitedUpload {
    incoming: IncomingBody,
    limits: UploadLimits,
    status: Arc<UploadStatus>,
    world: Arc<dyn World>,
    /// Body data that was read from the caller and counted, but could not be sent to the endpoint,
    /// and is kept for another attempt.
    unsent: Bytes,
    waiting_since: Option<Instant>,
    waited: Duration,
    idle: Option<Pin<Box<Sleep>>>,
    translation: Option<Box<Translation>>,
    watchers: Vec<Box<dyn BodyWatcher>>,
    access_end: Option<AccessEnd>,
}

/// Translates a request body into gRPC messages.
struct Translation {
    messages: RequestStream,
    /// The body's trailers, which follow the last message.
    trailers: Option<HeaderMap>,
    /// The number of message batches produced since this task last read from the caller or yielded
    /// to other tasks.
    batches: u8,
}

impl LimitedUpload {
    pub fn new(
        incoming: IncomingBody,
        limits: UploadLimits,
        status: Arc<UploadStatus>,
        world: Arc<dyn World>,
    ) -> Self {
        Self {
            incoming,
            limits,
            status,
            world,
            unsent: Bytes::new(),
            waiting_since: None,
            waited: Duration::ZERO,
            idle: None,
            translation: None,
            watchers: Vec::new(),
            access_end: None,
        }
    }

    /// Adds an observer that sees the request body as the caller sends it. Must be called before
    /// any of the body is read.
    pub fn show_to(&mut self, watcher: Box<dyn BodyWatcher>) {
        self.watchers.push(watcher);
    }

    /// Makes the upload fail when the caller's access ends.
    pub fn end_with(&mut self, access_end: AccessEnd) {
        self.access_end = Some(access_end);
    }

    /// Makes the upload translate the request body into gRPC messages, each as soon as it has
    /// arrived.
    pub fn translate(&mut self, messages: RequestStream) {
        self.translation = Some(Box::new(Translation {
            messages,
            trailers: None,
            batches: 0,
        }));
    }

    /// Returns the part of the caller's body that has not been read.
    pub fn into_rest(self) -> IncomingBody {
        self.incoming
    }

    pub fn remove_size_limit(&mut self) {
        self.limits.size_max = u64::MAX;
    }

    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        if !self.unsent.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.unsent)))));
        }

        if self.translation.is_some() {
            self.poll_translated(cx)
        } else {
            self.poll_incoming(cx)
        }
    }

    fn poll_translated(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        while let Some(translation) = &mut self.translation {
            if translation.batches == BATCHES_MAX {
                translation.batches = 0;
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }

            match translation.messages.next_batch() {
                Ok(Some(messages)) => {
                    translation.batches += 1;
                    return Poll::Ready(Some(Ok(Frame::data(messages))));
                }
                Ok(None) if translation.messages.has_ended() => {
                    return Poll::Ready(
                        translation
                            .trailers
                            .take()
                            .map(|fields| Ok(Frame::trailers(fields))),
                    );
                }
                Ok(None) => translation.batches = 0,
                Err(why) => return Poll::Ready(Some(Err(self.refuse(why)))),
            }

            let frame = ready!(self.poll_incoming(cx)).transpose()?;
            if let Some(translation) = &mut self.translation {
                translation.take(frame);
            }
        }

        self.poll_incoming(cx)
    }

    fn poll_incoming(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        if let Some(end) = &mut self.access_end
            && end.as_mut().poll(cx).is_ready()
        {
            // A completed future must not be polled again.
            *end = Box::pin(std::future::ready(()));
            return Poll::Ready(self.filter(Err(UploadFailure::AccessEnded)));
        }

        let frame = match Pin::new(&mut self.incoming).poll_frame(cx) {
            Poll::Ready(frame) => frame,
            Poll::Pending => return self.poll_idle(cx),
        };

        if let Some(since) = self.waiting_since.take() {
            self.status.is_waiting_for_caller.store(false, Relaxed);
            self.waited += self.world.now().saturating_duration_since(since);
        }

        Poll::Ready(self.filter(frame.transpose().map_err(|_| UploadFailure::Broken)))
    }

    /// Every frame of the body passes this function, and then its end (`None`), before it is sent
    /// to an endpoint or kept for another attempt. Filters over the byte stream belong here. One
    /// that changes the length also has to change [`Self::is_end_stream`] and [`Self::size_hint`].
    fn filter(
        &mut self,
        frame: Result<Option<Frame<Bytes>>, UploadFailure>,
    ) -> Option<Result<Frame<Bytes>, UploadError>> {
        let passed = match frame {
            Ok(Some(frame)) => Some(self.check_frame(frame)),
            Ok(None) => {
                self.status.complete(self.world.now());
                None
            }
            Err(failure) => Some(Err(self.status.fail(failure))),
        };

        match passed.as_ref().map(Result::as_ref).transpose() {
            Ok(frame) => {
                for watcher in &mut self.watchers {
                    watcher.read(frame, self.status.is_complete());
                }
            }
            Err(_) => self.watchers.clear(),
        }

        passed
    }

    fn refuse(&self, why: CallRefusal) -> UploadError {
        // Only the first reason counts.
        let _ = self.status.refusal.set(why);
        self.status.fail(UploadFailure::Refused)
    }

    fn is_end_stream(&self) -> bool {
        // A translated body has to be looked at once more, for a message that is not complete.
        self.unsent.is_empty() && self.translation.is_none() && self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.translation.is_some() {
            return SizeHint::default();
        }

        let hint = self.incoming.size_hint();
        hint.exact().map_or(hint, |length| {
            SizeHint::with_exact(length + self.unsent.len() as u64)
        })
    }

    fn check_frame(&self, frame: Frame<Bytes>) -> Result<Frame<Bytes>, UploadError> {
        let frame = match frame.into_trailers() {
            Ok(mut trailers) => {
                // Trailers end the body, and the consumer may not poll again.
                self.status.complete(self.world.now());
                head_checks::clean_trailers(&mut trailers);
                return Ok(Frame::trailers(trailers));
            }
            Err(frame) => frame,
        };

        let Some(data) = frame.data_ref() else {
            return Ok(frame);
        };
        let total = self.status.bytes.fetch_add(data.len() as u64, Relaxed) + data.len() as u64;
        if total > self.limits.size_max {
            return Err(self.status.fail(UploadFailure::TooLarge));
        }

        let due = (self.limits.rate_min as f64 * self.waited.as_secs_f64()) as u64;
        if self.waited > RATE_GRACE && total < due && !self.status.may_pause() {
            return Err(self.status.fail(UploadFailure::TooSlow));
        }
        if self.incoming.is_end_stream() {
            self.status.complete(self.world.now());
        }

        Ok(frame)
    }

    fn poll_idle(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        let idle = self.limits.idle;
        if self.waiting_since.is_none() {
            self.waiting_since = Some(self.world.now());
            self.status.is_waiting_for_caller.store(true, Relaxed);
            match &mut self.idle {
                Some(sleep) => {
                    let until = sleep.deadline().max(
                        self.waiting_since
                            .map_or(sleep.deadline(), |now| (now + idle).into()),
                    );
                    sleep.as_mut().reset(until);
                }
                None => self.idle = Some(Box::pin(tokio::time::sleep(idle))),
            }
        }

        let sleep = self
            .idle
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(idle)));

        loop {
            ready!(sleep.as_mut().poll(cx));
            if !self.status.may_pause() {
                return Poll::Ready(Some(Err(self.status.fail(UploadFailure::TooSlow))));
            }

            // Checks again later: another attempt ends the permission to pause.
            sleep
                .as_mut()
                .reset((self.world.now() + idle.max(PAUSE_CHECK_INTERVAL)).into());
        }
    }
}

impl Translation {
    /// Passes the next frame of the request body to the gRPC translation. Trailers or `None` end
    /// the body.
    fn take(&mut self, frame: Option<Frame<Bytes>>) {
        match frame.map(Frame::into_data) {
            Some(Ok(data)) => self.messages.push(data),
            end => {
                self.trailers = end
                    .and_then(Result::err)
                    .and_then(|frame| frame.into_trailers().ok());
                self.messages.end();
            }
        }
    }
}

/// A body that several attempts can send: the frames so far, and the rest of it.
pub struct ReplayBuffer {
    length: SizeHint,
    state: Mutex<ReplayState>,
}

struct ReplayState {
    rest: Option<Box<LimitedUpload>>,
    frames: VecDeque<Bytes>,
    size: usize,
    /// The number of frames dropped from the retry buffer because the request body grew past
    /// `KEPT_MAX`.
    lost: usize,
    trailers: Option<HeaderMap>,
}

impl ReplayBuffer {
    pub fn new(limited: Box<LimitedUpload>) -> Arc<Self> {
        let length = limited.size_hint();
        let state = ReplayState {
            rest: Some(limited),
            frames: VecDeque::new(),
            size: 0,
            lost: 0,
            trailers: None,
        };
        Arc::new(Self {
            length,
            state: Mutex::new(state),
        })
    }

    /// Creates a retry buffer for a request body that is already complete in memory. It is kept for
    /// retries whatever its length.
    pub fn whole(body: Bytes) -> Arc<Self> {
        let length = SizeHint::with_exact(body.len() as u64);
        let state = ReplayState {
            rest: None,
            size: body.len(),
            frames: VecDeque::from([body]),
            lost: 0,
            trailers: None,
        };
        Arc::new(Self {
            length,
            state: Mutex::new(state),
        })
    }

    /// Takes the caller's body out again, before any attempt has read it.
    pub fn take_unread(&self) -> Option<Box<LimitedUpload>> {
        self.lock().rest.take()
    }

    /// Adds an observer that sees the request body. Must be called before any upstream attempt has
    /// read the body.
    pub fn show_to(&self, mut watcher: Box<dyn BodyWatcher>) {
        let mut state = self.lock();
        match &mut state.rest {
            Some(rest) => rest.show_to(watcher),
            None => watcher.read(
                state.frames.front().cloned().map(Frame::data).as_ref(),
                true,
            ),
        }
    }

    /// Whether another attempt could still send the whole body.
    pub fn is_complete(&self) -> bool {
        self.lock().lost == 0
    }

    fn lock(&self) -> MutexGuard<'_, ReplayState> {
        lock(&self.state)
    }
}

impl ReplayState {
    fn poll_frame(
        &mut self,
        next: &mut usize,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        if *next < self.lost {
            // Only an attempt that began although `is_complete` was false comes here.
            return Poll::Ready(Some(Err(UploadError(UploadFailure::Broken))));
        }

        if let Some(data) = self.frames.get(*next - self.lost) {
            *next += 1;
            return Poll::Ready(Some(Ok(Frame::data(data.clone()))));
        }

        let Some(rest) = &mut self.rest else {
            let first = *next == self.lost + self.frames.len();
            *next += usize::from(first);
            let trailers = if first { self.trailers.clone() } else { None };
            return Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))));
        };

        let frame = ready!(rest.poll_frame(cx));
        match &frame {
            None => self.rest = None,
            Some(Ok(frame)) => {
                *next += 1;
                if let Some(data) = frame.data_ref() {
                    self.remember(data);
                } else if let Some(trailers) = frame.trailers_ref() {
                    (self.trailers, self.rest) = (Some(trailers.clone()), None);
                }
            }
            Some(Err(_)) => {}
        }

        Poll::Ready(frame)
    }

    fn remember(&mut self, data: &Bytes) {
        self.size += data.len() + FRAME_OVERHEAD;
        if self.size > KEPT_MAX {
            self.lost += self.frames.len() + 1;
            self.frames = VecDeque::new();
            return;
        }

        // A copy, because a frame of one byte would keep the whole read buffer alive.
        self.frames.push_back(Bytes::copy_from_slice(data));
    }
}

impl UploadBody {
    /// The caller's body, unless there is none or it has been read.
    pub fn into_unread(self) -> Option<Box<LimitedUpload>> {
        if let Self::Once(limited) = self {
            Some(limited)
        } else {
            None
        }
    }

    /// Puts back a piece of the request body that was read but could not be sent, so that the next
    /// read returns it again.
    pub(crate) fn restore_piece(&mut self, piece: Bytes) {
        match self {
            Self::Empty => {}
            Self::Once(limited) => limited.unsent = piece,
            Self::Replayable { next, .. } => {
                *next = next.saturating_sub(usize::from(!piece.is_empty()))
            }
        }
    }
}

impl Body for UploadBody {
    type Data = Bytes;
    type Error = UploadError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        match self.get_mut() {
            Self::Empty => Poll::Ready(None),
            Self::Once(limited) => limited.poll_frame(cx),
            Self::Replayable { kept, next } => kept.lock().poll_frame(next, cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Once(limited) => limited.is_end_stream(),
            Self::Replayable { .. } => false,
        }
    }

    #[inline]
    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Once(limited) => limited.size_hint(),
            Self::Replayable { kept, .. } => kept.length,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_frames_do_not_keep_the_read_buffer_alive() {
        let mut state = ReplayState {
            rest: None,
            frames: VecDeque::new(),
            size: 0,
            lost: 0,
            trailers: None,
        };
        let read_buffer = Bytes::from(vec![b'x'; 8 * 1024]);
        for _ in 0..100 {
            state.remember(&read_buffer.slice(..1));
        }

        assert!(read_buffer.is_unique());
        assert_eq!((state.frames.len(), state.lost), (100, 0));

        // Each frame counts with its overhead, so that small ones reach the bound, too.
        for _ in 0..KEPT_MAX {
            state.remember(&read_buffer.slice(..1));
        }
        assert_eq!((state.frames.len(), state.lost), (0, 100 + KEPT_MAX));
    }
}
