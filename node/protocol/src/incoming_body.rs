//! The request body as it is received from the caller's connection, and the interim (1xx) responses
//! that are sent to the caller.

use crate::{head_checks, http2::ReceivedBody};
use bytes::Bytes;
use cluster::lock;
use futures_util::task::AtomicWaker;
use http::{Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use http_body_util::combinators::BoxBody;
use hyper::body::Incoming;
use std::{
    error::Error,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll},
};

pub enum IncomingBody {
    Empty,
    /// A request body that was read completely into memory, such as to check its signature or for
    /// an external processor, and has not been forwarded.
    Whole(Bytes),
    /// A body that the node writes itself, piece by piece, and ends by dropping the sender.
    Own(tokio::sync::mpsc::UnboundedReceiver<Bytes>),
    /// A body that comes from the file of a buffered upload, or of which a part has been read
    /// already.
    Buffered(BoxBody<Bytes, Box<dyn Error + Send + Sync>>),
    H1(Incoming),
    H2 {
        body: ReceivedBody,
        /// Set while the caller waits for `100 Continue`, which is sent when the body is first
        /// read.
        expects: Option<Arc<InterimResponses>>,
        stream: u32,
        trailers: Arc<dyn TrailerCheck>,
    },
}

/// Asks an HTTP/2 connection whether a request's trailers were malformed. This is needed because
/// the codec drops pseudo-header fields in trailers without an error.
pub trait TrailerCheck: Send + Sync {
    /// Whether the trailers of a stream make its request malformed.
    fn is_malformed(&self, stream: u32) -> bool;
}

impl Body for IncomingBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match self.get_mut() {
            Self::Empty => Poll::Ready(None),
            Self::Whole(body) => {
                Poll::Ready((!body.is_empty()).then(|| Ok(Frame::data(std::mem::take(body)))))
            }
            Self::Own(pieces) => pieces
                .poll_recv(cx)
                .map(|piece| piece.map(|piece| Ok(Frame::data(piece)))),
            Self::Buffered(body) => Pin::new(body).poll_frame(cx),
            Self::H1(body) => Pin::new(body).poll_frame(cx).map_err(Into::into),
            Self::H2 {
                body,
                expects,
                stream,
                trailers,
            } => {
                let frame = Pin::new(body).poll_frame(cx);
                if frame.is_pending()
                    && let Some(interims) = expects.take()
                {
                    interims.send(interim(StatusCode::CONTINUE));
                }

                if matches!(&frame, Poll::Ready(Some(Ok(frame))) if frame.is_trailers())
                    && trailers.is_malformed(*stream)
                {
                    return Poll::Ready(Some(Err("the trailers contain a pseudo-header".into())));
                }

                frame.map_err(Into::into)
            }
        }
    }

    #[inline]
    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Whole(body) => body.is_empty(),
            Self::Own(_) => false,
            Self::Buffered(body) => body.is_end_stream(),
            Self::H1(body) => body.is_end_stream(),
            Self::H2 { body, .. } => body.is_end_stream(),
        }
    }

    #[inline]
    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Whole(body) => SizeHint::with_exact(body.len() as u64),
            Self::Own(_) => SizeHint::default(),
            Self::Buffered(body) => body.size_hint(),
            Self::H1(body) => body.size_hint(),
            Self::H2 { body, .. } => body.size_hint(),
        }
    }
}

/// Interim responses for one HTTP/2 stream, until the stream's task sends them.
///
/// Callers of HTTP/1.1 receive only `100 Continue`: some of them take a 103 for the final response.
#[derive(Default)]
pub struct InterimResponses {
    waiting: Mutex<Vec<Response<()>>>,
    /// Whether an interim response was ever queued. Nearly no stream has one.
    has_had_any: AtomicBool,
    waker: AtomicWaker,
}

impl InterimResponses {
    /// Forwards an interim response of an endpoint.
    pub fn forward(&self, response: &Response<()>) {
        // shoal sends `100 Continue` itself.
        if response.status() != StatusCode::CONTINUE {
            let mut response = response.clone();
            head_checks::strip_response(response.headers_mut());
            self.send(response);
        }
    }

    fn send(&self, response: Response<()>) {
        lock(&self.waiting).push(response);
        self.has_had_any.store(true, SeqCst);
        self.waker.wake();
    }

    /// Registers the task to be woken by the next interim response. Must be called before the first
    /// [`InterimResponses::take`].
    #[inline]
    pub fn register(&self, cx: &Context<'_>) {
        self.waker.register(cx.waker());
    }

    /// Returns the pending interim (1xx) responses, and has later ones wake the task.
    #[inline]
    pub fn take(&self, cx: &Context<'_>) -> Vec<Response<()>> {
        if !self.has_had_any.load(SeqCst) {
            return Vec::new();
        }
        self.register(cx);
        std::mem::take(&mut *lock(&self.waiting))
    }
}

fn interim(status: StatusCode) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = status;
    response
}
