//! Sends a body on an HTTP/2 stream.

use bytes::Bytes;
use h2::{Reason, SendStream};
use http_body::Body;
use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};

/// Body pieces up to this size, in bytes, are sent even while the node is out of memory, so that
/// its error responses and streamed events still get through.
const SMALL_PIECE: usize = 8 * 1024;

/// A piece of a body that waits for the other side's window.
struct WaitingPiece {
    data: Bytes,
    is_last: bool,
}

/// Sends a body as fast as the other side's windows allow. The next piece is read from the body
/// only after the last one is sent.
pub struct BodySender<B> {
    body: B,
    stream: SendStream<Bytes>,
    piece: Option<WaitingPiece>,
    /// The largest final piece of a body, in bytes, that is passed to the codec without waiting for
    /// the flow-control window. The codec then waits for the window itself.
    last_piece_max: usize,
}

#[derive(Debug)]
pub enum SendError {
    /// The other side has reset the stream or closed the connection.
    Stream(h2::Error),
    /// The body could not be read to its end; the stream has been reset.
    Body,
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stream(error) => write!(f, "{error}"),
            Self::Body => f.write_str("the body ended unexpectedly"),
        }
    }
}

impl From<h2::Error> for SendError {
    fn from(error: h2::Error) -> Self {
        Self::Stream(error)
    }
}

impl<B: Body<Data = Bytes> + Unpin> BodySender<B> {
    pub fn new(body: B, stream: SendStream<Bytes>) -> Self {
        Self {
            body,
            stream,
            piece: None,
            last_piece_max: 0,
        }
    }

    /// Creates the sender of a response body, for a connection that detects stalled streams by
    /// itself.
    pub fn for_response(body: B, stream: SendStream<Bytes>) -> Self {
        Self {
            last_piece_max: SMALL_PIECE,
            ..Self::new(body, stream)
        }
    }

    /// Resets the HTTP/2 stream if body data is blocked by flow control and `is_over` says that the
    /// body's time is up. Returns whether it was reset.
    pub fn reset_if_waiting(&mut self, is_over: impl FnOnce(&mut B) -> bool) -> bool {
        let resets = self.piece.is_some() && is_over(&mut self.body);
        if resets {
            self.stream.send_reset(Reason::INTERNAL_ERROR);
        }
        resets
    }

    /// Reads the next piece of the body. Returns whether there is more to send.
    fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, SendError>> {
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            Some(Err(_)) => {
                self.stream.send_reset(Reason::INTERNAL_ERROR);
                return Poll::Ready(Err(SendError::Body));
            }
            None => {
                self.stream.send_data(Bytes::new(), true)?;
                return Poll::Ready(Ok(false));
            }
        };

        match frame.into_data() {
            Ok(data) => {
                let last = self.body.is_end_stream();
                if last && data.len() <= self.last_piece_max {
                    self.stream.send_data(data, true)?;
                    return Poll::Ready(Ok(false));
                }

                if data.is_empty() {
                    return Poll::Ready(Ok(true));
                }

                // Only one byte is reserved: capacity that this stream holds without using it is
                // not available to others.
                self.stream.reserve_capacity(1);
                self.piece = Some(WaitingPiece {
                    data,
                    is_last: last,
                });
            }
            Err(frame) => {
                if let Ok(trailers) = frame.into_trailers() {
                    self.stream.reserve_capacity(0);
                    self.stream.send_trailers(trailers)?;
                    return Poll::Ready(Ok(false));
                }
            }
        }

        Poll::Ready(Ok(true))
    }

    /// Waits until the stream's window has any room.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), SendError>> {
        while self.stream.capacity() == 0 {
            match ready!(self.stream.poll_capacity(cx)) {
                Some(room) => _ = room?,
                None => return Poll::Ready(Err(SendError::Stream(Reason::STREAM_CLOSED.into()))),
            }
        }

        Poll::Ready(Ok(()))
    }

    /// Sends the body on its HTTP/2 stream. If `is_out_of_memory`, a piece larger than
    /// `SMALL_PIECE` resets the stream instead, because the codec would keep it in memory until the
    /// other side reads.
    pub fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        is_out_of_memory: impl Fn() -> bool,
    ) -> Poll<Result<(), SendError>> {
        loop {
            // Polled every time, so that a reset wakes this task whatever it waits for.
            if let Poll::Ready(reason) = self.stream.poll_reset(cx)? {
                return Poll::Ready(Err(SendError::Stream(reason.into())));
            }

            if let Some(WaitingPiece { data, .. }) = &self.piece {
                if data.len() > SMALL_PIECE && is_out_of_memory() {
                    self.stream.send_reset(Reason::INTERNAL_ERROR);
                    return Poll::Ready(Err(SendError::Body));
                }
                ready!(self.poll_room(cx))?;
            }

            if let Some(WaitingPiece {
                data,
                is_last: last,
            }) = self.piece.take()
            {
                self.stream.send_data(data, last)?;
                if last {
                    return Poll::Ready(Ok(()));
                }
            }

            if !ready!(self.poll_body(cx))? {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Future for BodySender<B> {
    type Output = Result<(), SendError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.get_mut().poll_send(cx, || false)
    }
}
