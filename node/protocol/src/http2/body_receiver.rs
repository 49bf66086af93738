//! Receives the bodies of an HTTP/2 connection.
//!
//! A reader takes data directly from the codec. While it does not read, the connection collects the
//! data that arrives for it and joins small frames. Otherwise the codec would keep a record for
//! each frame, and close the whole connection if there are too many. A stream's window bounds how
//! much data can wait.

use bytes::{Bytes, BytesMut};
use cluster::{World, lock};
use h2::RecvStream;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
    time::{Duration, Instant},
};

/// Buffered pieces of an HTTP/2 body below this size, in bytes, are joined; larger ones are kept as
/// they are.
const JOINED_MAX: usize = 4 * 1024;

/// If an HTTP/2 stream uses up its flow-control window in less than this time, the window may be
/// what limits its speed. If the round trip is longer, a larger window would hardly help.
const WINDOW_SOON: Duration = Duration::from_secs(1);

/// The receiving state that all bodies of an HTTP/2 connection share.
pub struct BodyReceiver {
    world: Arc<dyn World>,
    open: Mutex<Vec<Weak<BodyStream>>>,
    /// The flow-control window of a stream, in bytes.
    window: AtomicU32,
    /// Whether a stream may have been limited by its window since the last call of
    /// `take_window_limited`.
    window_limited: AtomicBool,
}

impl BodyReceiver {
    pub fn new(world: Arc<dyn World>, window: u32) -> Arc<Self> {
        Arc::new(Self {
            world,
            open: Mutex::default(),
            window: AtomicU32::new(window),
            window_limited: AtomicBool::new(false),
        })
    }

    /// Returns the body of a message. `length` is the declared one, if there is one.
    pub fn receive(self: &Arc<Self>, stream: RecvStream, length: Option<u64>) -> ReceivedBody {
        let state = BodyStreamState {
            stream,
            waiting: BufferedData::default(),
            awaited: false,
            end: None,
            left: length,
            bytes_read: 0,
            window_used_at: None,
        };
        let stream = Arc::new(BodyStream {
            bodies: self.clone(),
            state: Mutex::new(state),
        });
        lock(&self.open).push(Arc::downgrade(&stream));

        ReceivedBody(stream)
    }

    /// Collects data for streams that are not being read. The connection calls this after it has
    /// read frames.
    #[inline]
    pub fn buffer_received(&self) {
        lock(&self.open).retain(|stream| match stream.upgrade() {
            Some(stream) => lock(&stream.state).collect(),
            None => false,
        });
    }

    /// Whether streams may have been limited by their windows since the last call.
    #[inline]
    pub fn take_window_limited(&self) -> bool {
        self.window_limited.load(Relaxed) && self.window_limited.swap(false, Relaxed)
    }

    pub fn set_window(&self, window: u32) {
        self.window.store(window, Relaxed);
    }

    pub fn window(&self) -> u32 {
        self.window.load(Relaxed)
    }
}

struct BodyStream {
    bodies: Arc<BodyReceiver>,
    state: Mutex<BodyStreamState>,
}

struct BodyStreamState {
    stream: RecvStream,
    /// Body data that arrived while the HTTP/2 stream was not being read.
    waiting: BufferedData,
    /// Whether the task that reads this body is waiting for data from the HTTP/2 codec.
    awaited: bool,
    /// How the body has ended, once that is known.
    end: Option<BodyEnd>,
    /// The number of bytes of the declared length that are still to be read.
    left: Option<u64>,
    /// The number of bytes read since the stream's flow-control window was last used up.
    bytes_read: u64,
    /// When the stream's flow-control window was last used up.
    window_used_at: Option<Instant>,
}

enum BodyEnd {
    Complete(Option<HeaderMap>),
    Failed(h2::Error),
}

impl BodyStreamState {
    /// Moves the body data that the HTTP/2 codec holds into this stream's buffer, unless the body's
    /// reader is waiting for it. Returns whether more may arrive.
    fn collect(&mut self) -> bool {
        if self.awaited || self.end.is_some() {
            return self.end.is_none();
        }

        let mut cx = Context::from_waker(Waker::noop());
        while let Poll::Ready(next) = self.poll_codec(&mut cx) {
            match next {
                Ok(Some(data)) => self.waiting.push(data),
                Ok(None) => return false,
                Err(error) => {
                    self.end = Some(BodyEnd::Failed(error));
                    return false;
                }
            }
        }

        true
    }

    /// Returns the next data from the codec, or `None` once `end` says how the body has ended.
    fn poll_codec(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, h2::Error>> {
        loop {
            match ready!(self.stream.poll_data(cx)) {
                Some(Ok(data)) if data.is_empty() => {}
                Some(data) => return Poll::Ready(data.map(Some)),
                None => {
                    let trailers = ready!(self.stream.poll_trailers(cx))?;
                    self.end = Some(BodyEnd::Complete(trailers));
                    return Poll::Ready(Ok(None));
                }
            }
        }
    }

    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
        bodies: &BodyReceiver,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        self.awaited = false;
        if let Some(data) = self.waiting.pop() {
            return Poll::Ready(Some(self.read(data, bodies)));
        }

        if self.end.is_none() {
            match self.poll_codec(cx) {
                Poll::Pending => {
                    self.awaited = true;
                    return Poll::Pending;
                }
                Poll::Ready(Ok(Some(data))) => return Poll::Ready(Some(self.read(data, bodies))),
                Poll::Ready(Ok(None)) => {}
                Poll::Ready(Err(error)) => self.end = Some(BodyEnd::Failed(error)),
            }
        }

        match self.end.replace(BodyEnd::Complete(None)) {
            Some(BodyEnd::Complete(Some(trailers))) => {
                Poll::Ready(Some(Ok(Frame::trailers(trailers))))
            }
            Some(BodyEnd::Failed(error)) => Poll::Ready(Some(Err(error))),
            Some(BodyEnd::Complete(None)) | None => Poll::Ready(None),
        }
    }

    /// Returns data to the reader and opens the window by as much.
    fn read(&mut self, data: Bytes, bodies: &BodyReceiver) -> Result<Frame<Bytes>, h2::Error> {
        self.stream.flow_control().release_capacity(data.len())?;
        let length = data.len() as u64;
        self.left = self.left.map(|left| left.saturating_sub(length));
        self.bytes_read += length;

        if self.bytes_read >= u64::from(bodies.window()) {
            let now = bodies.world.now();
            if self
                .window_used_at
                .is_some_and(|since| now.saturating_duration_since(since) < WINDOW_SOON)
            {
                bodies.window_limited.store(true, Relaxed);
            }

            (self.bytes_read, self.window_used_at) = (0, Some(now));
        }

        Ok(Frame::data(data))
    }

    fn is_ended(&self) -> bool {
        self.waiting.is_empty()
            && match &self.end {
                None => self.stream.is_end_stream(),
                Some(BodyEnd::Complete(trailers)) => trailers.is_none(),
                Some(BodyEnd::Failed(_)) => false,
            }
    }
}

/// The unread data of an HTTP/2 body in the order of arrival, with small pieces joined into one
/// buffer.
#[derive(Default)]
struct BufferedData {
    pieces: VecDeque<Bytes>,
    /// Small pieces of body data, joined into one buffer. They come after those in `pieces`.
    joined: BytesMut,
}

impl BufferedData {
    fn push(&mut self, data: Bytes) {
        if data.len() < JOINED_MAX {
            // Copied, because a small piece may keep a whole read buffer alive.
            self.joined.extend_from_slice(&data);
            return;
        }

        if !self.joined.is_empty() {
            self.pieces.push_back(self.joined.split().freeze());
        }
        self.pieces.push_back(data);
    }

    fn pop(&mut self) -> Option<Bytes> {
        self.pieces.pop_front().or_else(|| {
            (!self.joined.is_empty()).then(|| std::mem::take(&mut self.joined).freeze())
        })
    }

    fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.joined.is_empty()
    }
}

/// A body that is being received. If it is dropped before its end, the other side is told to stop
/// sending.
pub struct ReceivedBody(Arc<BodyStream>);

impl ReceivedBody {
    /// Takes a small body with a declared length, if it has arrived in one frame and has no
    /// trailers.
    #[inline(never)]
    pub fn take_arrived(&self) -> Option<Bytes> {
        let mut state = lock(&self.0.state);
        if state.left? >= JOINED_MAX as u64 || state.end.is_some() || !state.waiting.is_empty() {
            return None;
        }

        match state.poll_codec(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(Some(data)))
                if state.left == Some(data.len() as u64) && state.stream.is_end_stream() =>
            {
                // This fails only for more bytes than have arrived.
                let _ = state.stream.flow_control().release_capacity(data.len());
                return Some(data);
            }
            Poll::Ready(Ok(Some(data))) => state.waiting.push(data),
            Poll::Ready(Err(error)) => state.end = Some(BodyEnd::Failed(error)),
            Poll::Ready(Ok(None)) | Poll::Pending => {}
        }

        None
    }

    /// Returns a second reader for the same body, which can read the rest after this one is
    /// dropped.
    pub fn second_reader(&self) -> Self {
        Self(self.0.clone())
    }
}

impl Body for ReceivedBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        lock(&self.0.state).poll_frame(cx, &self.0.bodies)
    }

    fn is_end_stream(&self) -> bool {
        lock(&self.0.state).is_ended()
    }

    fn size_hint(&self) -> SizeHint {
        let state = lock(&self.0.state);

        // A response to HEAD declares a length but has no body.
        if state.is_ended() {
            SizeHint::with_exact(0)
        } else {
            state
                .left
                .map_or_else(SizeHint::default, SizeHint::with_exact)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_waiting_pieces_are_joined_and_do_not_keep_read_buffers() {
        let buffer = Bytes::from(vec![b'x'; 16 * 1024]);
        let mut waiting = BufferedData::default();
        for at in 0..1_000 {
            waiting.push(buffer.slice(at..at + 10));
        }
        assert!(buffer.is_unique());

        let large = Bytes::from(vec![b'y'; JOINED_MAX]);
        waiting.push(large.clone());
        waiting.push(Bytes::from_static(b"z"));
        let pieces: Vec<usize> = std::iter::from_fn(|| waiting.pop())
            .map(|piece| piece.len())
            .collect();
        assert_eq!(pieces, [10_000, JOINED_MAX, 1]);
        assert!(waiting.is_empty());
    }
}
