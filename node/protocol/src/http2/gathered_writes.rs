//! Joins the frames of several streams into one write.
//!
//! The codec writes and flushes after each DATA frame, which costs a system call and a TLS record
//! for each small response. This module defers those flushes until the current poll of the codec
//! has returned.

use cluster::{BoxStream, lock};
use std::{
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes that are buffered for one write. They take memory only until they are sent.
const GATHERED_MAX: usize = 32 * 1024;

/// The largest write of the HTTP/2 codec, in bytes, that is buffered to be sent together with
/// others.
const PIECE_MAX: usize = 8 * 1024;

/// A stream that buffers the HTTP/2 codec's small writes. The codec has one clone, and whatever
/// polls the codec has another for [`GatheredWrites::poll_send`]. Both are in the same task.
#[derive(Clone)]
pub struct GatheredWrites(Arc<Mutex<Gathered>>);

struct Gathered {
    io: BoxStream,
    bytes: Vec<u8>,
    written: usize,
    /// Whether `io` was written to since its last flush.
    is_unflushed: bool,
    /// Whether a write to `io` has blocked. No writes are buffered then, so that the HTTP/2 codec
    /// notices a caller that does not read.
    is_blocked: bool,
}

impl GatheredWrites {
    pub fn new(io: BoxStream) -> Self {
        Self(Arc::new(Mutex::new(Gathered {
            io,
            bytes: Vec::new(),
            written: 0,
            is_unflushed: false,
            is_blocked: false,
        })))
    }

    /// Writes out the buffered bytes. Must be called after each poll of the codec.
    #[inline]
    pub fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.lock().poll_send(cx)
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, Gathered> {
        lock(&self.0)
    }
}

impl Gathered {
    #[inline]
    fn poll_write_out(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.bytes.len() {
            self.is_unflushed = true;
            self.is_blocked = true;
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.bytes[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }

        self.bytes = Vec::new();
        self.written = 0;
        self.is_blocked = false;

        Poll::Ready(Ok(()))
    }

    #[inline]
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_out(cx))?;
        if self.is_unflushed {
            let flushed = Pin::new(&mut self.io).poll_flush(cx)?;
            (self.is_unflushed, self.is_blocked) = (flushed.is_pending(), flushed.is_pending());
            ready!(flushed);
        }

        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for GatheredWrites {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().io).poll_read(cx, buf)
    }
}

impl AsyncWrite for GatheredWrites {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut this = self.lock();
        let total = bufs.iter().map(|buf| buf.len()).sum::<usize>();
        if this.is_blocked {
            ready!(this.poll_send(cx))?;
        }
        if total > PIECE_MAX || this.bytes.len() + total > GATHERED_MAX {
            ready!(this.poll_write_out(cx))?;
        }

        if total > PIECE_MAX {
            let written = Pin::new(&mut this.io).poll_write_vectored(cx, bufs);
            this.is_unflushed = true;
            this.is_blocked = written.is_pending();
            return written;
        }

        // Most batches are one response or many, so it grows at most once.
        let room = if this.bytes.is_empty() {
            total
        } else {
            GATHERED_MAX - this.bytes.len()
        };

        this.bytes.reserve_exact(room);
        for buf in bufs.iter() {
            this.bytes.extend_from_slice(buf);
        }

        Poll::Ready(Ok(total))
    }

    #[inline]
    fn is_write_vectored(&self) -> bool {
        true
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut this = self.lock();
        if this.is_blocked {
            this.poll_send(cx)
        } else {
            Poll::Ready(Ok(()))
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut this = self.lock();
        ready!(this.poll_send(cx))?;
        Pin::new(&mut this.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::task::Waker;
    use tokio::io::{DuplexStream, duplex};

    fn received(far: &mut DuplexStream, most: usize) -> Vec<u8> {
        let mut room = vec![0; most];
        let mut buf = ReadBuf::new(&mut room);
        let _ = Pin::new(far).poll_read(&mut Context::from_waker(Waker::noop()), &mut buf);
        buf.filled().to_vec()
    }

    #[test]
    fn small_writes_leave_together_and_a_reader_without_room_stops_the_writer() {
        let (near, mut far) = duplex(4);
        let cx = &mut Context::from_waker(Waker::noop());
        let mut writes = GatheredWrites::new(Box::new(near));
        for piece in [b"abc", b"def"] {
            assert!(
                Pin::new(&mut writes).poll_write(cx, piece).is_ready()
                    && Pin::new(&mut writes).poll_flush(cx).is_ready()
            );
        }

        assert_eq!(received(&mut far, 9), b"");
        assert!(writes.poll_send(cx).is_pending());
        assert!(
            Pin::new(&mut writes).poll_write(cx, b"g").is_pending()
                && Pin::new(&mut writes).poll_flush(cx).is_pending()
        );
        assert_eq!(received(&mut far, 9), b"abcd");
        assert!(Pin::new(&mut writes).poll_shutdown(cx).is_ready());
        assert_eq!(received(&mut far, 9), b"ef");
    }

    proptest! {
        #[test]
        fn all_bytes_arrive_in_order_and_few_wait(
            steps in prop::collection::vec((1..2 * PIECE_MAX, 0..PIECE_MAX, any::<bool>()), 1..40),
        ) {
            let (near, mut far) = duplex(20_000);
            let cx = &mut Context::from_waker(Waker::noop());
            let mut writes = GatheredWrites::new(Box::new(near));
            let mut sent = Vec::new();
            let mut arrived = Vec::new();
            for (number, (length, read, sends)) in (0_u8..).zip(steps) {
                if let Poll::Ready(Ok(count)) =
                    Pin::new(&mut writes).poll_write(cx, &vec![number; length])
                {
                    sent.resize(sent.len() + count, number);
                }

                let _ = sends.then(|| writes.poll_send(cx));
                prop_assert!(writes.lock().bytes.capacity() <= GATHERED_MAX);
                arrived.extend(received(&mut far, read));
            }

            for _ in 0..3 {
                arrived.extend(received(&mut far, 20_000));
                let _ = writes.poll_send(cx);
            }

            arrived.extend(received(&mut far, 20_000));
            prop_assert!(arrived == sent);
        }
    }
}
