//! A connection over a real TCP or Unix socket.
//!
//! A socket's I/O events go to the runtime that registered it, which would have to wake another
//! thread for each event if a different worker used the socket. So a socket is moved to the runtime
//! of the worker that uses it: an accepted socket at its first read, and a pooled socket when a
//! request is written to it. Tasks of two workers must not use a socket at the same time, because
//! the waiting task would not be woken.

use crate::{
    page_cache,
    tcp::{MORE_FOLLOWS, TUNNEL_KEEPALIVE, UNSENT_MAX, limit_unsent},
    workers::{WorkerId, own_worker},
};
use cluster::BoxStream;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::{
    any::Any,
    io,
    mem::MaybeUninit,
    ops::Range,
    os::fd::{AsFd as _, BorrowedFd},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::{TcpStream, UnixStream},
};

/// Buffers of up to so many bytes together are copied into one before they are written, because
/// `writev` costs more than copying them.
const JOIN_MAX: usize = 4096;

/// After this many bytes are written to a socket without a read from it, the peer's receive buffer
/// may be full. `TCP_USER_TIMEOUT` is then turned off, so that the peer gets the time that its
/// route allows. The next small write after a read turns it on again.
const UNANSWERED_MAX: usize = 32 * 1024;

/// The most bytes of a file that wait in a socket. They are cached pages, and no copies.
pub const FILE_PART_MAX: u32 = 1 << 20;

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Sized {
    /// Registers the socket with the runtime of this thread.
    fn register_here(self) -> io::Result<Self>;

    fn limit_unacknowledged(&self, _is_limited: bool) {}
}

impl Socket for TcpStream {
    #[cfg(target_os = "linux")]
    fn limit_unacknowledged(&self, is_limited: bool) {
        // A kernel that refuses the option has never had the limit.
        let _ = socket2::SockRef::from(self)
            .set_tcp_user_timeout(is_limited.then_some(crate::tcp::UNACKNOWLEDGED_MAX));
    }

    fn register_here(self) -> io::Result<Self> {
        Self::from_std(self.into_std()?)
    }
}

impl Socket for UnixStream {
    fn register_here(self) -> io::Result<Self> {
        Self::from_std(self.into_std()?)
    }
}

pub(super) struct RealStream<S> {
    /// The socket. `None` after moving it to another worker has failed.
    socket: Option<S>,
    /// The worker whose runtime has registered the socket.
    worker: Option<WorkerId>,
    /// Whether the next read moves the socket to the reading worker's runtime, as only the first
    /// read of an accepted socket does. A connection pool reads to learn of events that the
    /// previous runtime has seen, and a new runtime would have seen none yet.
    moves_at_read: bool,
    /// The number of bytes written to the socket since the last read from it.
    unanswered: usize,
    /// Whether the socket's timeout for unacknowledged data (`TCP_USER_TIMEOUT`) is turned on now.
    /// `None` for an accepted socket, which never has that timeout.
    is_limited: Option<bool>,
}

impl<S: Socket> RealStream<S> {
    pub(super) fn accepted(socket: S) -> Self {
        Self {
            socket: Some(socket),
            worker: own_worker(),
            moves_at_read: true,
            unanswered: 0,
            is_limited: None,
        }
    }

    pub(super) fn connected(socket: S) -> Self {
        Self {
            socket: Some(socket),
            worker: own_worker(),
            moves_at_read: false,
            unanswered: 0,
            is_limited: Some(true),
        }
    }

    #[inline]
    fn socket(&mut self) -> io::Result<Pin<&mut S>> {
        self.socket
            .as_mut()
            .map(Pin::new)
            .ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    #[inline]
    fn own_socket(&mut self, cx: &Context<'_>) -> io::Result<Pin<&mut S>> {
        if own_worker() != self.worker {
            self.move_here(cx)?;
        }
        self.socket()
    }

    #[inline]
    fn count_written(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Some(is_limited) = self.is_limited {
            self.unanswered =
                self.unanswered
                    .saturating_add(if let Poll::Ready(Ok(count)) = written {
                        count
                    } else {
                        usize::MAX
                    });

            if is_limited != (self.unanswered <= UNANSWERED_MAX) {
                self.set_limited(!is_limited);
            }
        }

        written
    }

    #[cold]
    fn set_limited(&mut self, is_limited: bool) {
        self.is_limited = Some(is_limited);
        if let Some(socket) = &self.socket {
            socket.limit_unacknowledged(is_limited);
        }
    }

    /// Moves the socket to the runtime of the current worker thread. On a thread that is not a
    /// worker, it stays with its previous runtime.
    #[cold]
    fn move_here(&mut self, cx: &Context<'_>) -> io::Result<()> {
        if own_worker().is_some()
            && let Some(socket) = self.socket.take()
        {
            self.socket = Some(socket.register_here()?);
            self.worker = own_worker();

            // The task may have left its waker with the last runtime.
            cx.waker().wake_by_ref();
        }

        Ok(())
    }
}

impl<S: Socket> AsyncRead for RealStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.moves_at_read {
            this.moves_at_read = false;
            this.own_socket(cx)?;
        }

        let read = this.socket()?.poll_read(cx, buf);
        if read.is_ready() {
            this.unanswered = 0;
        }

        read
    }
}

impl<S: Socket> AsyncWrite for RealStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = this.own_socket(cx)?.poll_write(cx, buf);
        this.count_written(written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let stream = this.own_socket(cx)?;
        let total: usize = bufs.iter().map(|buf| buf.len()).sum();
        let written = match bufs {
            [only] => stream.poll_write(cx, only),
            _ if total <= JOIN_MAX => {
                // Filling the buffer with zeros would cost more than all else here.
                let mut room = [MaybeUninit::uninit(); JOIN_MAX];
                let mut joined = ReadBuf::uninit(&mut room);
                for buf in bufs {
                    joined.put_slice(buf);
                }
                stream.poll_write(cx, joined.filled())
            }
            _ => stream.poll_write_vectored(cx, bufs),
        };

        this.count_written(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing, because a socket has no buffer outside the kernel.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket()?.poll_shutdown(cx)
    }
}

/// The TCP socket of one side of a tunnel.
pub struct TunnelSocket<'a>(socket2::SockRef<'a>);

impl<'a> TunnelSocket<'a> {
    /// `None` if the stream is no TCP socket, or has layers above it.
    pub fn from_stream(stream: &'a BoxStream) -> Option<Self> {
        let stream: &dyn Any = &**stream;
        let real: &RealStream<TcpStream> = stream.downcast_ref()?;
        Some(Self(real.socket.as_ref()?.into()))
    }

    pub fn local_address(&self) -> Option<std::net::SocketAddr> {
        self.0.local_addr().ok()?.as_socket()
    }

    /// Without keep-alive, a caller that has vanished is only noticed at the idle timeout.
    pub fn keep_alive(&self) {
        let _ = self.0.set_tcp_keepalive(&TUNNEL_KEEPALIVE);
    }

    /// Takes the error that the next read or write would get.
    pub fn take_error(&self) -> Option<io::Error> {
        self.0.take_error().ok()?
    }

    /// Makes closing the socket reset the connection, which drops what it has not sent yet.
    pub fn reset_at_close(&self) {
        let _ = self.0.set_linger(Some(Duration::ZERO));
    }

    /// Whether written bytes still wait for room at the other side.
    pub fn has_unsent(&self) -> bool {
        // With this limit, the socket counts as writable only if nothing waits.
        limit_unsent(&self.0, 1);
        let mut polled = [PollFd::new(&*self.0, PollFlags::OUT)];
        poll(&mut polled, Some(&Timespec::default())) == Ok(0)
    }
}

/// A TCP connection without TLS, to which the kernel can send files without copying them, and
/// in which it can join a write with what follows.
pub struct PlainSocket<'a>(&'a mut RealStream<TcpStream>);

impl<'a> PlainSocket<'a> {
    pub fn from_stream(stream: &'a mut BoxStream) -> Option<Self> {
        let stream: &mut dyn Any = &mut **stream;
        stream.downcast_mut().map(Self)
    }

    /// Lets the socket take large parts. It then reports room only after half of a part has left,
    /// which takes a slow caller long.
    pub fn allow_large_parts(&self, are_allowed: bool) {
        if let Some(socket) = &self.0.socket {
            limit_unsent(
                &socket2::SockRef::from(socket),
                if are_allowed {
                    FILE_PART_MAX
                } else {
                    UNSENT_MAX
                },
            );
        }
    }

    /// Sends as much of `part` as there is room for, whether or not that room was reported. Its
    /// pages have to be cached.
    pub fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        file: BorrowedFd<'_>,
        part: Range<u64>,
    ) -> Poll<io::Result<usize>> {
        self.poll_output(cx, |socket| {
            page_cache::send(socket.as_fd(), file, part.clone())
        })
    }

    /// Writes bytes that leave in one packet with the next write or the end of the stream, which
    /// also saves the other side a wake-up. If neither follows, the kernel sends them after 200 ms.
    pub fn poll_write_with_next(
        &mut self,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_output(cx, |socket| {
            socket2::SockRef::from(socket).send_vectored_with_flags(bufs, MORE_FOLLOWS)
        })
    }

    /// Calls `output`, and again whenever the socket reports room, until it does not block.
    fn poll_output(
        &mut self,
        cx: &mut Context<'_>,
        output: impl Fn(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        let socket = self.0.own_socket(cx)?;
        let send = || output(&socket);
        let mut sent = send();
        while sent
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        {
            ready!(socket.poll_write_ready(cx))?;
            sent = socket.try_io(Interest::WRITABLE, send);
        }

        Poll::Ready(sent)
    }
}
