//! A connection in memory that behaves like TCP on loopback: it has a limited buffer, can be half
//! closed, and can be reset.

use super::host::{Close, Host};
use bytes::{Buf as _, BytesMut};
use cluster::lock;
use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::coop::poll_proceed,
    time::{Instant, Sleep, sleep},
};

/// The unread bytes at which a writer has to wait.
const CAPACITY: usize = 256 * 1024;

/// How long bytes take from one node to another. Nodes tell by the age of an account which of them
/// has opened its own first.
const LATENCY: Duration = Duration::from_millis(1);

/// One end of a connection.
pub(crate) struct Pipe {
    socket: Arc<Socket>,
    pub(crate) local: SocketAddr,
    /// Wakes the reader when the bytes on their way have arrived. `None` unless both ends are
    /// nodes.
    arrival: Option<Pin<Box<Sleep>>>,
}

struct Socket {
    incoming: Arc<Mutex<Direction>>,
    outgoing: Arc<Mutex<Direction>>,
}

#[derive(Default)]
struct Direction {
    unread: BytesMut,
    capacity: usize,
    /// The time of the latest write, and how many bytes were written at that time.
    latest: Option<(Instant, usize)>,
    /// Whether the writer has sent its FIN.
    is_finished: bool,
    /// Whether the reader's socket is closed.
    is_closed: bool,
    is_reset: bool,
    resets_at_close: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Direction {
    fn written_now(&self) -> usize {
        self.latest.map_or(
            0,
            |(at, bytes)| if at == Instant::now() { bytes } else { 0 },
        )
    }
}

fn wake(waiting: &mut Option<Waker>) {
    if let Some(waker) = waiting.take() {
        waker.wake();
    }
}

impl Pipe {
    /// Connects two hosts, each with its address, and returns their ends in the same order.
    pub(super) fn pair(near: (&Host, SocketAddr), far: (&Host, SocketAddr)) -> (Self, Self) {
        let [there, back] = [(); 2].map(|()| {
            Arc::new(Mutex::new(Direction {
                capacity: CAPACITY,
                ..Direction::default()
            }))
        });

        let arrival = || (near.0.is_node && far.0.is_node).then(|| Box::pin(sleep(LATENCY)));
        (
            Self {
                socket: near.0.open(Socket {
                    incoming: back.clone(),
                    outgoing: there.clone(),
                }),
                local: near.1,
                arrival: arrival(),
            },
            Self {
                socket: far.0.open(Socket {
                    incoming: there,
                    outgoing: back,
                }),
                local: far.1,
                arrival: arrival(),
            },
        )
    }

    pub(crate) fn set_receive_buffer(&self, bytes: usize) {
        lock(&self.socket.incoming).capacity = bytes;
    }

    /// Has the effect of `SO_LINGER` with a time of zero.
    pub(crate) fn reset_at_close(&self) {
        lock(&self.socket.incoming).resets_at_close = true;
    }
}

impl Close for Socket {
    fn close(&self) {
        let mut incoming = lock(&self.incoming);
        let mut outgoing = lock(&self.outgoing);

        // RFC 1122, section 4.2.2.13: closing a socket with unread data resets the connection.
        if incoming.resets_at_close || !incoming.unread.is_empty() {
            incoming.is_reset = true;
            outgoing.is_reset = true;
        }

        incoming.is_closed = true;
        outgoing.is_finished = true;
        wake(&mut incoming.writer);
        wake(&mut outgoing.reader);
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.socket.close();
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let budget = ready!(poll_proceed(cx));
        let this = self.get_mut();
        let mut incoming = lock(&this.socket.incoming);

        // Only a killed node reads from a socket that is closed.
        if incoming.is_closed || (incoming.unread.is_empty() && !incoming.is_finished) {
            incoming.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let mut arrived = incoming.unread.len();
        if let Some(arrival) = &mut this.arrival {
            arrived -= incoming.written_now();
            if arrived == 0 && !incoming.unread.is_empty() {
                arrival.as_mut().reset(Instant::now() + LATENCY);

                // It lies in the future, so this only registers the task.
                let _ = arrival.as_mut().poll(cx);
                return Poll::Pending;
            }
        }

        budget.made_progress();
        if incoming.unread.is_empty() && incoming.is_reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }

        let count = arrived.min(into.remaining());
        into.put_slice(&incoming.unread[..count]);
        incoming.unread.advance(count);
        wake(&mut incoming.writer);

        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let budget = ready!(poll_proceed(cx));
        let mut outgoing = lock(&self.socket.outgoing);
        if outgoing.is_reset || outgoing.is_finished {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }

        let before = outgoing.unread.len();
        if before >= outgoing.capacity {
            outgoing.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        budget.made_progress();
        for piece in pieces {
            let room = outgoing.capacity - outgoing.unread.len();
            outgoing
                .unread
                .extend_from_slice(&piece[..piece.len().min(room)]);
        }

        // The first write to a closed socket succeeds, and is answered by a reset.
        outgoing.is_reset = outgoing.is_closed;
        wake(&mut outgoing.reader);
        let written = outgoing.unread.len() - before;
        outgoing.latest = Some((Instant::now(), outgoing.written_now() + written));

        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut outgoing = lock(&self.socket.outgoing);
        outgoing.is_finished = true;
        wake(&mut outgoing.reader);
        Poll::Ready(Ok(()))
    }
}
