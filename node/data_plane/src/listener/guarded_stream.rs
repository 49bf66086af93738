//! The byte stream under a caller's connection. It reports reads and writes to the
//! [`ConnectionTimer`], counts HTTP/2 frames before the codec sees them, gives HTTP/1 to the codec
//! one message at a time, and sends the last bytes of a connection that is closed for a violation.

mod http1;

use self::http1::Http1Guard;
use super::{
    frames::{self, FrameVerdict, InboundFrames, OutboundFrames},
    linger::{self, Linger},
};
use crate::request::connection::timer::{ConnectionTimer, Sequel};
use cluster::BoxStream;
use live::pressure::NodePressure;
use protocol::http2::GatheredWrites;
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The size of the buffer for bytes that are discarded.
const DISCARD_BUFFER: usize = 16 * 1024;

/// How long a connection that we have closed between two requests waits for a further one that is
/// on its way.
const NEXT_REQUEST_WAIT: Duration = Duration::from_secs(1);

/// While the node is out of memory, a connection is cut off after reading so many bytes without
/// completing a request. Smaller requests are answered.
const READ_WITHOUT_MEMORY_MAX: usize = 8 * 1024;

pub(super) struct GuardedStream {
    io: BoxStream,
    /// Bytes that were read from the socket, but not yet by the codec.
    ahead: Vec<u8>,
    ahead_read: usize,
    timer: Arc<ConnectionTimer>,
    http1: Http1Guard,
    frames: Option<Box<FrameGuard>>,
    /// The state of a lingering close, which reads and discards the caller's remaining bytes. Set
    /// once our sending side is closed while the caller may still be sending.
    linger: Option<Box<Linger>>,
    memory: Option<MemoryGuard>,
    /// Whether the socket takes large parts of a file. That lasts until a response is no file.
    takes_large_parts: bool,
}

struct MemoryGuard {
    pressure: Arc<NodePressure>,
    /// The bytes read from the caller since the last check whether the node is out of memory.
    /// `completed` is the connection's number of completed requests at that check.
    read: usize,
    completed: u64,
}

struct FrameGuard {
    inbound: InboundFrames,
    outbound: OutboundFrames,
    /// The connection's number of completed requests when its frames were last checked. When that
    /// number changes, the count of control frames for flood detection is reset.
    completed: u64,
}

impl FrameGuard {
    fn wrote(&mut self, bytes: &[u8], timer: &ConnectionTimer) {
        let data = self.outbound.feed(bytes, &mut timer.streams());
        self.inbound.data_sent(data);
    }
}

impl GuardedStream {
    pub(super) fn new(io: BoxStream, ahead: Vec<u8>, timer: Arc<ConnectionTimer>) -> Self {
        Self {
            io,
            ahead,
            ahead_read: 0,
            timer,
            http1: Http1Guard::default(),
            frames: None,
            linger: None,
            memory: None,
            takes_large_parts: false,
        }
    }

    pub(super) fn guard_memory(&mut self, pressure: Arc<NodePressure>) {
        self.memory = Some(MemoryGuard {
            pressure,
            read: 0,
            completed: 0,
        });
    }

    /// Counts bytes read. Fails for a large head or an upload while the node is out of memory,
    /// since refusing new requests does not stop those.
    fn count_read(&mut self, count: usize) -> io::Result<()> {
        let Some(guard) = &mut self.memory else {
            return Ok(());
        };
        guard.read += count;
        if guard.read <= READ_WITHOUT_MEMORY_MAX {
            return Ok(());
        }

        guard.read = 0;
        let completed = self.timer.completed_requests();
        let has_completed = std::mem::replace(&mut guard.completed, completed) != completed;
        if has_completed || !guard.pressure.load().is_out_of_memory() {
            return Ok(());
        }
        self.timer.set_cut_off();

        Err(io::ErrorKind::OutOfMemory.into())
    }

    pub(super) fn guard_frames(&mut self, control_frames: u32) {
        self.frames = Some(Box::new(FrameGuard {
            inbound: InboundFrames::new(control_frames),
            outbound: OutboundFrames::default(),
            completed: 0,
        }));
    }

    /// Makes the stream collect small writes, which leave only when the returned handle sends them.
    pub(super) fn gather_writes(mut self) -> (Self, GatheredWrites) {
        let writes = GatheredWrites::new(self.io);
        self.io = Box::new(writes.clone());
        (self, writes)
    }

    /// The bytes that were read so far. The codec will read them again.
    pub(super) fn peeked(&self) -> &[u8] {
        &self.ahead
    }

    pub(super) async fn peek_more(&mut self) -> io::Result<()> {
        if !self.wait_for_bytes().await? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.timer.head_received();
        Ok(())
    }

    /// Moves the next `count` bytes that were already read from the socket into `buf`, the HTTP
    /// codec's read buffer.
    fn read_ahead(&mut self, buf: &mut ReadBuf<'_>, count: usize) {
        buf.put_slice(&self.ahead[self.ahead_read..][..count]);
        self.ahead_read += count;
        if self.ahead_read == self.ahead.len() {
            self.ahead = Vec::new();
            self.ahead_read = 0;
        }
    }

    /// Returns how many of the bytes that were already read from the socket, but not yet by the
    /// HTTP codec, fit into `buf`.
    fn ahead_len(&self, buf: &ReadBuf<'_>) -> usize {
        buf.remaining().min(self.ahead.len() - self.ahead_read)
    }

    /// Closes a connection that floods us: sends GOAWAY if our last frame is complete, and reads no
    /// more.
    fn close_flooded(&mut self, cx: &mut Context<'_>) -> io::Error {
        self.timer.set_flooded();
        if let Some(guard) = &self.frames
            && guard.outbound.at_boundary()
        {
            let goaway = frames::goaway_enhance_your_calm(guard.inbound.last_stream());
            let _ = Pin::new(&mut self.io).poll_write(cx, &goaway);
            let _ = Pin::new(&mut self.io).poll_flush(cx);
        }

        io::Error::other("too many control frames")
    }

    fn inspect(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }

        let timer = &self.timer;
        let Some(guard) = &mut self.frames else {
            return Ok(());
        };

        let completed = timer.completed_requests();
        if completed != guard.completed {
            guard.completed = completed;
            guard.inbound.stream_completed();
        }

        let newest = guard.inbound.last_stream();
        let verdict = guard
            .inbound
            .feed(bytes, &mut timer.streams(), || timer.now());

        match verdict {
            FrameVerdict::Pass => {
                // Only a new stream begins a request; a PING does not.
                if guard.inbound.last_stream() != newest {
                    timer.head_received();
                }
                Ok(())
            }
            FrameVerdict::Close(_) => Err(self.close_flooded(cx)),
        }
    }

    /// Reads and discards what the caller still sends, until it closes its side or the limits are
    /// reached.
    ///
    /// Closing a socket with unread bytes resets the connection, and the reset may arrive before
    /// the response that is still on its way (RFC 9112, section 9.6).
    #[inline(never)]
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(linger) = &mut self.linger else {
            return Poll::Ready(());
        };

        let mut discarded = [0; DISCARD_BUFFER];
        linger.poll(cx, self.timer.is_end_awaited(), |cx| {
            let mut buf = ReadBuf::new(&mut discarded);
            let read = ready!(Pin::new(&mut self.io).poll_read(cx, &mut buf));
            Poll::Ready(read.is_ok() && !buf.filled().is_empty())
        })
    }

    fn note_write(&mut self, written: &Poll<io::Result<usize>>) {
        self.note_flush(written);
        self.timer.bytes_sent();
    }

    fn note_flush<T>(&mut self, written: &Poll<io::Result<T>>) {
        match written {
            Poll::Ready(_) => self.timer.write_progressed(),
            Poll::Pending => self.timer.write_blocked(),
        }
    }
}

impl AsyncRead for GuardedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.timer.is_expired() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }

        let before = buf.filled().len();
        if this.frames.is_none() {
            ready!(this.poll_message(cx, buf))?;

            // A tunnel has buffers of a fixed size.
            let count = if this.is_tunnel() {
                0
            } else {
                buf.filled().len() - before
            };

            return Poll::Ready(
                this.count_read(count)
                    .inspect_err(|_| buf.set_filled(before)),
            );
        }

        if this.ahead.is_empty() {
            ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
        } else {
            this.read_ahead(buf, this.ahead_len(buf));
        }

        this.count_read(buf.filled().len() - before)
            .inspect_err(|_| buf.set_filled(before))?;
        let inspected = this.inspect(cx, &buf.filled()[before..]);
        Poll::Ready(inspected)
    }
}

impl AsyncWrite for GuardedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.frames.is_none() && this.is_codec_response() {
            return Poll::Ready(Ok(buf.len()));
        }

        let written = Pin::new(&mut this.io).poll_write(cx, buf);
        this.note_write(&written);
        if let (Some(guard), Poll::Ready(Ok(count))) = (&mut this.frames, &written) {
            guard.wrote(&buf[..*count], &this.timer);
        }

        written
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.frames.is_none() && this.is_codec_response() {
            return Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum()));
        }

        let written = if this.timer.is_sequel(Sequel::Unknown) && !this.takes_large_parts {
            Pin::new(&mut this.io).poll_write_vectored(cx, bufs)
        } else {
            this.poll_write_before_sequel(cx, bufs)
        };
        this.note_write(&written);
        if let (Some(guard), Poll::Ready(Ok(count))) = (&mut this.frames, &written) {
            let mut left = *count;
            for buf in bufs {
                let part = left.min(buf.len());
                guard.wrote(&buf[..part], &this.timer);
                left -= part;
            }
        }

        written
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();

        // TLS buffers bytes for which the socket has no room, so only the flush shows whether they
        // are sent.
        let flushed = Pin::new(&mut this.io).poll_flush(cx);
        this.note_flush(&flushed);
        if this.frames.is_none() {
            this.poll_caller_closed(cx)?;
        }
        flushed
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.keeps_connection() {
            return Poll::Ready(Ok(()));
        }

        if this.linger.is_none() {
            ready!(Pin::new(&mut this.io).poll_shutdown(cx))?;

            // HTTP/2 resets each stream that need not go on.
            if this.frames.is_none() && this.timer.may_still_receive() {
                this.timer.set_ending();
                let pause_max = if this.is_between_requests() {
                    NEXT_REQUEST_WAIT
                } else {
                    linger::PAUSE_MAX
                };
                this.linger = Some(Box::new(Linger::new(pause_max)));
            }
        }

        this.poll_linger(cx).map(Ok)
    }
}

#[cfg(test)]
mod tests;
