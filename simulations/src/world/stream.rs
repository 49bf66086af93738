//! A connection of a simulated host. It traces what is read and written, and keeps to the host's
//! limits on writes.

use super::{HostState, pacing::Pacing};
use crate::{shim, trace::Hashed};
use cluster::lock;
use std::{
    fmt::Display,
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::TcpStream;

/// The port for a listener with TLS. Its bytes depend on keys that do not come from the seed, so
/// only their number is traced.
pub(crate) const TLS_PORT: u16 = 8443;

pub(super) struct SimStream {
    stream: TcpStream,
    number: u64,
    pacing: Pacing,
    host_state: Arc<HostState>,
}

impl SimStream {
    pub(super) fn new(stream: TcpStream, number: u64, host_state: Arc<HostState>) -> Self {
        Self {
            stream,
            number,
            pacing: Pacing::default(),
            host_state,
        }
    }

    fn trace_bytes(&self, verb: &str, bytes: &[u8]) {
        if self
            .stream
            .local_addr()
            .is_ok_and(|own| own.port() == TLS_PORT)
        {
            self.trace(format_args!("{verb} {}", bytes.len()));
        } else {
            self.trace(format_args!("{verb} {}", Hashed(bytes)));
        }
    }

    fn trace(&self, event: impl Display) {
        self.host_state
            .trace(format_args!("#{} {event}", self.number));
    }
}

impl AsyncRead for SimStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let room = buffer.remaining();
        let result = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        match &result {
            Ok(()) if room == 0 => {}
            Ok(()) if buffer.filled().len() == before => self.trace("read the end"),
            Ok(()) => {
                let bytes = &buffer.filled()[before..];
                self.trace_bytes("read", bytes);
            }
            Err(error) => self.trace(format_args!("cannot read: {}", error.kind())),
        }

        Poll::Ready(result)
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.host_state.disk.has_crashed() {
            return Poll::Pending;
        }

        let bandwidth = lock(&self.host_state.bandwidths)
            .get(&self.stream.peer_addr()?.ip())
            .copied();
        let room = if bandwidth.is_some() {
            ready!(self.pacing.poll_room(cx))
        } else {
            usize::MAX
        };

        let bytes = &bytes[..bytes.len().min(self.host_state.write_max).min(room)];
        let result = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        if let (Some(bandwidth), Ok(written)) = (bandwidth, &result) {
            self.pacing.charge(*written, bandwidth, shim::elapsed());
        }

        match &result {
            Ok(written) => self.trace_bytes("wrote", &bytes[..*written]),
            Err(error) => self.trace(format_args!("cannot write: {}", error.kind())),
        }

        Poll::Ready(result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.stream).poll_shutdown(cx));
        self.trace("ended writing");
        Poll::Ready(result)
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        self.host_state.open.fetch_sub(1, Relaxed);
        self.host_state.dialed().remove(&self.number);
        self.trace("closed");
    }
}
