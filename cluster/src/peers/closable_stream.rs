//! A connection that can be closed from outside. tonic moves connections into tasks of its own, but
//! their owner has to be able to close them and to know when they have closed.

use crate::{BoxStream, peer_authenticator::is_peer_untrusted};
use http::Uri;
use hyper_util::rt::TokioIo;
use std::{
    future::{Future, Ready, ready},
    io,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready as due},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
};
use tonic::{codegen::Service, transport::server::Connected};

/// The end of a peer connection that tonic uses. It fails once its `StreamHandle` is dropped.
pub(super) struct ClosableStream {
    stream: BoxStream,
    held: oneshot::Receiver<!>,
    cut: bool,
    _gone: oneshot::Sender<!>,
    outcome: Arc<StreamOutcome>,
}

/// What was observed on a peer connection, because tonic's errors say too little: whether any data
/// arrived, and whether the peer rejected this node's certificate.
#[derive(Default)]
struct StreamOutcome {
    has_received: AtomicBool,
    was_empty: AtomicBool,
    distrust: OnceLock<String>,
}

impl StreamOutcome {
    /// Notes that the connection has ended.
    fn end(&self) {
        if !self.has_received.load(Relaxed) {
            self.was_empty.store(true, Relaxed);
        }
    }
}

/// The owner's handle to a peer connection: dropping it closes the connection.
pub(super) struct StreamHandle {
    _held: oneshot::Sender<!>,
    gone: oneshot::Receiver<!>,
    outcome: Arc<StreamOutcome>,
}

impl ClosableStream {
    pub(super) fn new(stream: BoxStream) -> (Self, StreamHandle) {
        let (hold, held) = oneshot::channel();
        let (tell, gone) = oneshot::channel();
        let outcome = Arc::new(StreamOutcome::default());
        (
            Self {
                stream,
                held,
                cut: false,
                _gone: tell,
                outcome: Arc::clone(&outcome),
            },
            StreamHandle {
                _held: hold,
                gone,
                outcome,
            },
        )
    }

    fn is_cut(&mut self, cx: &mut Context<'_>) -> bool {
        self.cut = self.cut || Pin::new(&mut self.held).poll(cx).is_ready();
        self.cut
    }
}

impl StreamHandle {
    /// Waits until the connection has closed.
    pub(super) async fn gone(&mut self) {
        let _ = (&mut self.gone).await;
    }

    /// Why the peer rejected this node's certificate. TLS 1.3 reports that by an alert instead of
    /// the first response, and tonic's error hardly mentions it.
    pub(super) fn distrust(&self) -> Option<&str> {
        self.outcome.distrust.get().map(String::as_str)
    }

    /// Whether the connection ended before anything was received.
    pub(super) fn was_hung_up(&self) -> bool {
        self.outcome.was_empty.load(Relaxed)
    }
}

fn cut<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
}

impl AsyncRead for ClosableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_cut(cx) {
            return cut();
        }

        let before = buffer.filled().len();
        let read = due!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        let rejection = read
            .as_ref()
            .err()
            .filter(|error| is_peer_untrusted(error).is_some());

        if let Some(error) = rejection {
            // Only the first error names the cause.
            let _ = self.outcome.distrust.set(error.to_string());
        } else if buffer.filled().len() > before {
            self.outcome.has_received.store(true, Relaxed);
        } else {
            self.outcome.end();
        }

        Poll::Ready(read)
    }
}

impl AsyncWrite for ClosableStream {
    // Each function checks whether the connection is closed: a task that is blocked in a write does
    // not read.
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_cut(cx) {
            return cut();
        }

        let written = due!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        if written.is_err() {
            self.outcome.end();
        }
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_cut(cx) {
            cut()
        } else {
            Pin::new(&mut self.stream).poll_flush(cx)
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_cut(cx) {
            cut()
        } else {
            Pin::new(&mut self.stream).poll_shutdown(cx)
        }
    }
}

impl Connected for ClosableStream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

/// Gives tonic a single connection. Reconnecting is the job of `dial.rs`, not of tonic.
pub(super) struct SingleConnector(Option<ClosableStream>);

impl SingleConnector {
    pub(super) fn new(leash: ClosableStream) -> Self {
        Self(Some(leash))
    }
}

impl Service<Uri> for SingleConnector {
    type Response = TokioIo<ClosableStream>;
    type Error = io::Error;
    type Future = Ready<io::Result<TokioIo<ClosableStream>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(
            self.0
                .take()
                .map(TokioIo::new)
                .ok_or_else(|| io::ErrorKind::NotConnected.into()),
        )
    }
}
