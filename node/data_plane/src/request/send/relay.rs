//! Copies bytes in both directions between two connections, for tunnels and WebSockets.
//!
//! A quiet connection has no buffer: bytes are read into one that belongs to the thread, and only
//! what the other side does not take at once is kept. Nothing more is read until that is written.
//!
//! A stream that was cut must not look complete. So a reset is passed on as a reset, and the end of
//! a TLS connection without its closing alert as such an end.

use bytes::{Buf as _, Bytes};
use cluster::BoxStream;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use protocol::stream_layers::transport;
use real_world::TunnelSocket;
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

/// One of the two connections.
pub(crate) trait RelayedStream: AsyncRead + AsyncWrite + Unpin {
    /// Half-closes the connection without the alert of TLS, where that is possible.
    fn poll_cut(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self).poll_shutdown(cx)
    }
}

impl RelayedStream for TokioIo<Upgraded> {}

impl RelayedStream for BoxStream {
    fn poll_cut(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(transport(self)).poll_shutdown(cx)
    }
}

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

impl Side {
    pub(crate) fn other(self) -> Self {
        match self {
            Self::Caller => Self::Endpoint,
            Self::Endpoint => Self::Caller,
        }
    }
}

pub(crate) struct BrokenSide {
    pub(crate) side: Side,
    pub(crate) kind: ErrorKind,
    /// Whether bytes that it has sent still wait for the other side.
    pub(crate) has_more: bool,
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
    /// The error with which the reader's connection has broken, if something other than a read has
    /// taken it. Reading then comes to an end that only seems clean.
    broken: Option<ErrorKind>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Writing,
    Reading,
    /// The reader has no more, which the writer is told by a half-close.
    Closing,
    /// The same, for a TLS connection that has ended without its alert.
    Cutting,
    Done,
}

impl<C, E> Relay<C, E>
where
    C: RelayedStream,
    E: RelayedStream,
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

    fn poll_with(&mut self, buffer: &mut [u8], cx: &mut Context<'_>) -> Poll<RelayEnd> {
        let Self {
            caller,
            endpoint,
            upwards,
            downwards,
            ..
        } = self;

        let copied = upwards.poll_copy(caller, endpoint, &mut downwards.broken, buffer, cx);
        if let Poll::Ready(Err(error)) = copied {
            return Poll::Ready(RelayEnd::Failed(Side::Caller, error));
        }
        let copied = downwards.poll_copy(endpoint, caller, &mut upwards.broken, buffer, cx);
        if let Poll::Ready(Err(error)) = copied {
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

impl Relay<BoxStream, BoxStream> {
    /// Returns a side's connection, and the direction that begins there.
    fn side(&mut self, side: Side) -> (&mut BoxStream, &mut Direction) {
        match side {
            Side::Caller => (&mut self.caller, &mut self.upwards),
            Side::Endpoint => (&mut self.endpoint, &mut self.downwards),
        }
    }

    fn socket(&mut self, side: Side) -> Option<TunnelSocket<'_>> {
        TunnelSocket::from_stream(transport(self.side(side).0))
    }

    /// Tells both sides that nothing more comes, by a TLS alert where there is TLS. Does not wait
    /// for a side that does not read: that one has lost bytes, and is reset.
    pub(crate) fn close(&mut self) {
        let cx = &mut Context::from_waker(std::task::Waker::noop());
        for side in [Side::Caller, Side::Endpoint] {
            if self.side(side.other()).1.unsent.is_empty() {
                let _ = Pin::new(self.side(side).0).poll_shutdown(cx);
            } else {
                self.reset(side);
            }
        }
    }

    /// Has a side reset when the relay is dropped.
    pub(crate) fn reset(&mut self, side: Side) {
        if let Some(socket) = self.socket(side) {
            socket.reset_at_close();
        }
    }

    /// Whether a side has been told the end of the other's bytes, or takes none any more.
    pub(crate) fn has_got_end(&mut self, side: Side) -> bool {
        self.side(side.other()).1.stage == Stage::Done
    }

    /// Whether a reset would drop bytes that were relayed to a side.
    pub(crate) fn has_unsent(&mut self, side: Side) -> bool {
        self.socket(side).is_some_and(|socket| socket.has_unsent())
    }

    /// Finds a side whose connection has broken while nothing reads from it: after its half-close,
    /// or while the other side takes no bytes.
    pub(crate) fn find_broken(&mut self) -> Option<BrokenSide> {
        [Side::Caller, Side::Endpoint].into_iter().find_map(|side| {
            let (stream, direction) = self.side(side);
            if direction.stage != Stage::Reading && direction.broken.is_none() {
                let error = TunnelSocket::from_stream(transport(stream))?.take_error();
                direction.broken = error.map(|error| error.kind());
            }

            // A side that has closed in order may wait for a slow reader as long as any other.
            let (kind, has_more) = (direction.broken?, direction.stage != Stage::Done);
            let is_in_order = kind == ErrorKind::BrokenPipe;
            (!has_more || !is_in_order).then_some(BrokenSide {
                side,
                kind,
                has_more,
            })
        })
    }
}

impl<C, E> Future for Relay<C, E>
where
    C: RelayedStream,
    E: RelayedStream,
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
    /// this direction, because a side that no longer reads may still have sent something. Its error
    /// goes to `writer_broken`.
    fn poll_copy(
        &mut self,
        from: &mut impl RelayedStream,
        to: &mut impl RelayedStream,
        writer_broken: &mut Option<ErrorKind>,
        buffer: &mut [u8],
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut after_write = |written: io::Result<()>, next| match written {
            Ok(()) => next,
            // A half-close fails like this, and leaves the real error to the next read.
            Err(error) if error.kind() == ErrorKind::NotConnected => Stage::Done,
            Err(error) => {
                writer_broken.get_or_insert(error.kind());
                Stage::Done
            }
        };

        for _ in 0..2 * PIECES_PER_TURN {
            self.stage = match self.stage {
                Stage::Writing => {
                    after_write(ready!(self.poll_write_unsent(to, cx)), Stage::Reading)
                }
                Stage::Reading => {
                    let mut piece = ReadBuf::new(buffer);
                    match ready!(Pin::new(&mut *from).poll_read(cx, &mut piece)) {
                        Ok(()) if !piece.filled().is_empty() => {
                            after_write(self.begin_writing(piece.filled(), to, cx), Stage::Writing)
                        }
                        read => self.stage_at_end(read)?,
                    }
                }
                // Writing the alert of TLS may take the error that reading would have got.
                Stage::Closing => {
                    let closed = ready!(Pin::new(&mut *to).poll_shutdown(cx));
                    after_write(closed, Stage::Done)
                }
                Stage::Cutting => after_write(ready!(to.poll_cut(cx)), Stage::Done),
                Stage::Done => return Poll::Ready(Ok(())),
            };
        }

        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Decides how the end of the reader's bytes is passed on.
    fn stage_at_end(&self, read: io::Result<()>) -> io::Result<Stage> {
        // A broken pipe is the error of a side that has closed in order before it was written to.
        match (read, self.broken) {
            (_, Some(kind)) if kind != ErrorKind::BrokenPipe => Err(kind.into()),
            (Ok(()), _) => Ok(Stage::Closing),
            (Err(error), _) if error.kind() == ErrorKind::UnexpectedEof => Ok(Stage::Cutting),
            (Err(error), _) => Err(error),
        }
    }

    /// Writes what the other side takes at once, and keeps the rest.
    fn begin_writing(
        &mut self,
        mut piece: &[u8],
        to: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> io::Result<()> {
        match Pin::new(to).poll_write(cx, piece) {
            Poll::Ready(Ok(count)) => {
                self.written += count as u64;
                piece.advance(count);
            }
            Poll::Ready(Err(error)) => return Err(error),
            Poll::Pending => {}
        }

        if !piece.is_empty() {
            self.unsent = Bytes::copy_from_slice(piece);
        }
        Ok(())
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
