//! Streams a response body to a caller while the cache is still fetching it. The fetch reads from
//! the endpoint at its own pace and relays the pieces through a channel, in which at most the
//! cache's `body_max` is buffered.

use super::{PolledFrame, ResponseBody, ResponseError, StreamedBody, upstream_body::UpstreamBody};
use bytes::Bytes;
use cache::coming_body::{BodyPiece, BodyReader};
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// An idle timeout that never expires in practice, for a body that a cache fetch relays to the
/// caller. The route's idle timeout already applies where the fetch reads that body from the
/// endpoint.
const NO_IDLE_LIMIT: Duration = Duration::from_secs(365 * 24 * 60 * 60);

pub(crate) struct RelayedBody {
    frames: mpsc::UnboundedReceiver<RelayedFrame>,
    /// The body from which the rest is read directly, once the fetch has handed it over.
    rest: Option<ResponseBody>,
    /// The bytes that are still to come, if that is known.
    left: Option<u64>,
    is_ended: bool,
}

impl RelayedBody {
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        let frame = match &mut self.rest {
            Some(rest) => ready!(Pin::new(rest).poll_frame(cx)),
            None if self.is_ended => None,
            None => match ready!(self.frames.poll_recv(cx)) {
                Some(RelayedFrame::Piece(BodyPiece::Data(data))) => Some(Ok(Frame::data(data))),
                Some(RelayedFrame::Piece(BodyPiece::Trailers(trailers))) => {
                    Some(Ok(Frame::trailers(trailers)))
                }
                Some(RelayedFrame::Piece(BodyPiece::Mark(mark))) => {
                    // Tells the sender that everything before the mark has been read, see
                    // `pass_on`.
                    drop(mark);
                    return self.poll_frame(cx);
                }
                Some(RelayedFrame::Rest(frame, rest)) => {
                    self.rest = Some(rest);
                    Some(Ok(frame))
                }
                Some(RelayedFrame::Error(error)) => Some(Err(error)),
                Some(RelayedFrame::Piece(BodyPiece::End)) => None,
                None => Some(Err(ResponseError::Broken(
                    "the cache fetch ended unexpectedly".into(),
                ))),
            },
        };

        match &frame {
            Some(Ok(frame)) => {
                if let Some(left) = &mut self.left
                    && let Some(data) = frame.data_ref()
                {
                    *left = left.saturating_sub(data.len() as u64);
                }
            }
            Some(Err(_)) => {}
            None => self.is_ended = true,
        }

        Poll::Ready(frame)
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.is_ended || self.rest.as_ref().is_some_and(Body::is_end_stream)
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        self.left.map(SizeHint::with_exact).unwrap_or_default()
    }
}

/// The sending side of a [`RelayedBody`].
pub(crate) struct Relay(mpsc::UnboundedSender<RelayedFrame>);

pub(crate) enum RelayedFrame {
    Piece(BodyPiece),
    /// The response is not cached. Holds the next frame and the rest of the body, which the caller
    /// then reads directly.
    Rest(Frame<Bytes>, ResponseBody),
    Error(ResponseError),
}

impl Relay {
    /// Returns a relay, and the body that yields what is sent into it.
    pub(crate) fn new(length: Option<u64>) -> (Self, ResponseBody) {
        let (sender, frames) = mpsc::unbounded_channel();
        let body = UpstreamBody::Relayed(Box::new(RelayedBody {
            frames,
            rest: None,
            left: length,
            is_ended: false,
        }));
        (
            Self(sender),
            ResponseBody::streamed(StreamedBody::new(body, NO_IDLE_LIMIT, None, None)),
        )
    }

    /// Sends the last frame to the caller, unless the caller has left.
    pub(crate) fn end(self, last: RelayedFrame) {
        let _ = self.0.send(last);
    }
}

impl BodyReader for Relay {
    fn send(&self, piece: BodyPiece) -> bool {
        self.0.send(RelayedFrame::Piece(piece)).is_ok()
    }
}

/// Returns a body of bytes in memory that are followed by trailers.
pub(crate) fn body_with_trailers(bytes: Bytes, trailers: HeaderMap) -> ResponseBody {
    let (relay, body) = Relay::new(None);
    if !bytes.is_empty() {
        relay.send(BodyPiece::Data(bytes));
    }

    relay.end(RelayedFrame::Rest(
        Frame::trailers(trailers),
        ResponseBody::whole(Bytes::new()),
    ));
    body
}

/// Streams a body that is too large to cache to all requests that have begun to receive it, at the
/// pace of the slowest.
pub(crate) async fn pass_on(
    first: Frame<Bytes>,
    mut body: ResponseBody,
    mut readers: Vec<Box<dyn BodyReader>>,
) {
    let mut frame = first;
    while !readers.is_empty() {
        // A reader drops a mark when it gets to it. Waiting for that keeps each reader at most one
        // frame behind.
        let mut marks = Vec::new();
        readers.retain(|reader| {
            let (mark, reached) = oneshot::channel();
            marks.push(reached);
            reader.send(BodyPiece::Mark(mark)) && reader.send(piece_of(&frame))
        });
        for reached in marks {
            let _ = reached.await;
        }

        frame = match body.frame().await {
            Some(Ok(next)) => next,
            Some(Err(_)) => return,
            None => {
                for reader in &readers {
                    let _ = reader.send(BodyPiece::End);
                }
                return;
            }
        };
    }
}

fn piece_of(frame: &Frame<Bytes>) -> BodyPiece {
    match frame.data_ref() {
        Some(data) => BodyPiece::Data(data.clone()),
        None => BodyPiece::Trailers(frame.trailers_ref().cloned().unwrap_or_default()),
    }
}
