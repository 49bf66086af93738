//! Copies bytes in both directions between two connections, for tunnels and WebSockets.
//!
//! A quiet connection has no buffer: bytes are read into one that belongs to the thread, and only
//! what the other side does not take at once is kept. Nothing more is read until that is written.

use bytes::{Buf as _, Bytes};
use std::{
    cell::Cell,
    io::{self, ErrorKind},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes that are read at once, and so the most that wait for a slow side.
const PIECE_MAX: usize = 64 << 10;

/// How many pieces one direction copies before other connections get their turn.
const PIECES_PER_TURN: usize = 16;

thread_local!(static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) });

/// A future that ends when both sides have closed, or one has failed.
pub(crate) struct Relay<C, E> {
    caller: C,
    endpoint: E,
    upwards: Direction,
    downwards: Direction,
    first_to_close: Option<Side>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    Caller,
    Endpoint,
}

#[derive(Debug)]
pub(crate) enum RelayEnd {
    /// Both sides have closed, this one first.
    Closed(Side),
    Failed(Side, io::Error),
}

#[derive(Default)]
struct Direction {
    /// Read, and not written yet.
    unsent: Bytes,
    /// The number of bytes that the other side has taken.
    written: u64,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Writing,
    Reading,
    /// The reader has no more, which the writer is told by a half-close.
    Closing,
    Done,
}

impl<C, E> Relay<C, E>
where
    C: AsyncRead + AsyncWrite + Unpin,
    E: AsyncRead + AsyncWrite + Unpin,
{
    /// Each connection comes with the bytes that were read from it already.
    pub(crate) fn new(
        (caller, of_caller): (C, Bytes),
        (endpoint, of_endpoint): (E, Bytes),
    ) -> Self {
        let beginning_with = |unsent| Direction {
            unsent,
            ..Direction::default()
        };
        Self {
            caller,
            endpoint,
            upwards: beginning_with(of_caller),
            downwards: beginning_with(of_endpoint),
            first_to_close: None,
        }
    }

    /// Returns how many bytes were relayed from the caller, and how many to it.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        (self.upwards.written, self.downwards.written)
    }

    /// Tells both sides that nothing more comes, by a TLS alert where there is TLS. Does not wait
    /// for a side that does not read.
    pub(crate) fn close(&mut self) {
        let cx = &mut Context::from_waker(std::task::Waker::noop());

        // Bytes that were read and not written are lost, which must not look like a clean end.
        if self.downwards.unsent.is_empty() {
            let _ = Pin::new(&mut self.caller).poll_shutdown(cx);
        }
        if self.upwards.unsent.is_empty() {
            let _ = Pin::new(&mut self.endpoint).poll_shutdown(cx);
        }
    }

    fn poll_with(&mut self, buffer: &mut [u8], cx: &mut Context<'_>) -> Poll<RelayEnd> {
        let (caller, endpoint) = (&mut self.caller, &mut self.endpoint);
        if let Poll::Ready(Err(error)) = self.upwards.poll_copy(caller, endpoint, buffer, cx) {
            return Poll::Ready(RelayEnd::Failed(Side::Caller, error));
        }
        if let Poll::Ready(Err(error)) = self.downwards.poll_copy(endpoint, caller, buffer, cx) {
            return Poll::Ready(RelayEnd::Failed(Side::Endpoint, error));
        }

        match (self.upwards.stage, self.downwards.stage) {
            (Stage::Done, Stage::Done) => {
                let first = self.first_to_close.unwrap_or(Side::Caller);
                return Poll::Ready(RelayEnd::Closed(first));
            }
            (Stage::Done, _) => self.first_to_close = Some(Side::Caller),
            (_, Stage::Done) => self.first_to_close = Some(Side::Endpoint),
            _ => {}
        }
        Poll::Pending
    }
}

impl<C, E> Future for Relay<C, E>
where
    C: AsyncRead + AsyncWrite + Unpin,
    E: AsyncRead + AsyncWrite + Unpin,
{
    type Output = RelayEnd;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<RelayEnd> {
        let mut buffer = BUFFER.take();
        buffer.resize(PIECE_MAX, 0);
        let polled = self.get_mut().poll_with(&mut buffer, cx);
        BUFFER.set(buffer);
        polled
    }
}

impl Direction {
    /// Copies until the reader has no more, and fails if reading does. A failed write only ends
    /// this direction, because a side that no longer reads may still have sent something.
    fn poll_copy(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        buffer: &mut [u8],
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        for _ in 0..2 * PIECES_PER_TURN {
            self.stage = match self.stage {
                Stage::Writing => match ready!(self.poll_write_unsent(to, cx)) {
                    Ok(()) => Stage::Reading,
                    Err(_) => Stage::Done,
                },
                Stage::Reading => {
                    let mut piece = ReadBuf::new(buffer);
                    match ready!(Pin::new(&mut *from).poll_read(cx, &mut piece)) {
                        Ok(()) if piece.filled().is_empty() => Stage::Closing,
                        Ok(()) => self.begin_writing(piece.filled(), to, cx),
                        // Many programs close a TLS connection without the alert for that.
                        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Stage::Closing,
                        Err(error) => return Poll::Ready(Err(error)),
                    }
                }
                Stage::Closing => {
                    // If it fails, the other direction finds that out, too.
                    let _ = ready!(Pin::new(&mut *to).poll_shutdown(cx));
                    Stage::Done
                }
                Stage::Done => return Poll::Ready(Ok(())),
            };
        }

        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes what the other side takes at once, and keeps the rest.
    fn begin_writing(
        &mut self,
        mut piece: &[u8],
        to: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Stage {
        match Pin::new(to).poll_write(cx, piece) {
            Poll::Ready(Ok(count)) => {
                self.written += count as u64;
                piece.advance(count);
            }
            Poll::Ready(Err(_)) => return Stage::Done,
            Poll::Pending => {}
        }

        if !piece.is_empty() {
            self.unsent = Bytes::copy_from_slice(piece);
        }
        Stage::Writing
    }

    fn poll_write_unsent(
        &mut self,
        to: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let count = ready!(Pin::new(&mut *to).poll_write(cx, &self.unsent))?;
            if count == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }

            self.written += count as u64;
            self.unsent.advance(count);
            if self.unsent.is_empty() {
                // An empty rest would keep its allocation.
                self.unsent = Bytes::new();
            }
        }

        Pin::new(to).poll_flush(cx)
    }
}
