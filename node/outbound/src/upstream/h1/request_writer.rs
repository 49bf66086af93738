//! Writes a request to an endpoint: its head, then its body as it arrives, in as few writes as
//! possible.

use super::{
    body::may_trail,
    head::{Framing, RequestHead, write_field},
};
use crate::request_body::UploadBody;
use bytes::{Buf as _, Bytes};
use cluster::BoxStream;
use http::{HeaderMap, HeaderName, header::TRAILER};
use http_body::Body as _;
use std::{
    io::{self, IoSlice, Write as _},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::AsyncWrite as _;

/// The largest buffer for writing request heads that a connection keeps for its next request, in
/// bytes.
const KEPT_MAX: usize = 4 * 1024;

#[derive(Default)]
pub(super) struct RequestWriter {
    step: WriteStep,
    framing: Option<Framing>,
    upload: Option<UploadBody>,
    /// The request head or a chunk's size line. It is written first, then `piece` (data) and `tail`
    /// (the end of the chunk).
    front: Vec<u8>,
    written: usize,
    piece: Bytes,
    tail: &'static [u8],
    /// Whether any byte of the request was written to the connection.
    has_written: bool,
    /// The names of the trailers that the request announces in its `Trailer` header.
    trailers: Vec<HeaderName>,
}

#[derive(Default)]
enum WriteStep {
    /// There is no request to write, or all of it has been written.
    #[default]
    Complete,
    /// The request head is being written, together with the part of the body that has already
    /// arrived.
    Head,
    Body,
    /// The whole request is written, but has yet to be flushed, because TLS may still buffer some
    /// of it.
    Flush,
    /// Writing the request has failed. Holds the error until it is taken.
    Failed(Option<io::Error>),
    /// The request's body ended early. Any response would be to an incomplete request.
    CutShort(Option<io::Error>),
}

impl RequestWriter {
    /// Prepares a request for writing. Returns whether it authenticates its connection, as with
    /// NTLM.
    #[inline]
    pub(super) fn begin(&mut self, head: &RequestHead<'_>, upload: UploadBody) -> bool {
        let framing = head.framing(upload.size_hint().exact());
        self.front.clear();
        let signs_in = head.write(framing, &mut self.front);
        self.trailers = if framing == Framing::Chunked {
            announced(head.headers)
        } else {
            Vec::new()
        };

        self.framing = Some(framing);
        self.upload = Some(upload);
        self.written = 0;
        self.has_written = false;
        self.step = WriteStep::Head;

        signs_in
    }

    #[inline]
    pub(super) fn is_complete(&self) -> bool {
        matches!(self.step, WriteStep::Complete)
    }

    #[inline]
    pub(super) fn is_under_way(&self) -> bool {
        !matches!(
            self.step,
            WriteStep::Complete | WriteStep::Failed(_) | WriteStep::CutShort(_)
        )
    }

    /// Sends as much as possible now. An error is kept for [`RequestWriter::take_failure`].
    #[inline]
    pub(super) fn poll(&mut self, stream: &mut BoxStream, cx: &mut Context<'_>) {
        if self.is_under_way() {
            self.send(stream, cx);
        }
    }

    #[inline(never)]
    fn send(&mut self, stream: &mut BoxStream, cx: &mut Context<'_>) {
        if let Poll::Ready(Err(error)) = self.poll_steps(stream, cx) {
            self.step = WriteStep::Failed(Some(error));
        }
    }

    /// Returns the body if writing failed before any byte was written.
    #[inline]
    pub(super) fn take_unsent(&mut self) -> Option<UploadBody> {
        if self.has_written || !matches!(self.step, WriteStep::Failed(_)) {
            return None;
        }
        let mut upload = self.upload.take()?;
        upload.restore_piece(std::mem::take(&mut self.piece));
        Some(upload)
    }

    /// Whether the caller did not complete the body.
    #[inline]
    pub(super) fn is_cut_short(&self) -> bool {
        matches!(self.step, WriteStep::CutShort(_))
    }

    pub(super) fn take_failure(&mut self) -> Option<io::Error> {
        match &mut self.step {
            WriteStep::Failed(error) | WriteStep::CutShort(error) => error.take(),
            _ => None,
        }
    }

    #[inline]
    fn poll_steps(&mut self, stream: &mut BoxStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match self.step {
                WriteStep::Head => {
                    self.step = match self.poll_upload(cx) {
                        Ok(Poll::Ready(false)) => WriteStep::Flush,
                        Ok(Poll::Ready(true) | Poll::Pending) => WriteStep::Body,
                        Err(error) => WriteStep::CutShort(Some(error)),
                    };
                }
                WriteStep::Body => {
                    ready!(self.poll_drain(stream, cx))?;
                    match self.poll_upload(cx) {
                        Ok(Poll::Ready(true)) => {}
                        Ok(Poll::Ready(false)) => self.step = WriteStep::Flush,
                        Err(error) => self.step = WriteStep::CutShort(Some(error)),
                        Ok(Poll::Pending) => {
                            ready!(Pin::new(&mut *stream).poll_flush(cx))?;
                            return Poll::Pending;
                        }
                    }
                }
                WriteStep::Flush => {
                    ready!(self.poll_drain(stream, cx))?;
                    ready!(Pin::new(&mut *stream).poll_flush(cx))?;
                    self.upload = None;
                    if self.front.capacity() > KEPT_MAX {
                        self.front = Vec::new();
                    }
                    self.step = WriteStep::Complete;
                }
                WriteStep::Complete | WriteStep::Failed(_) | WriteStep::CutShort(_) => {
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }

    /// Prepares the next piece of the body. Returns false at its end.
    fn poll_upload(&mut self, cx: &mut Context<'_>) -> io::Result<Poll<bool>> {
        let Some(framing) = &mut self.framing else {
            return Ok(Poll::Ready(false));
        };
        let Some(upload) = &mut self.upload else {
            return Ok(Poll::Ready(false));
        };
        if matches!(framing, Framing::None | Framing::Length(0)) {
            return Ok(Poll::Ready(false));
        }

        let frame = match Pin::new(upload).poll_frame(cx) {
            Poll::Pending => return Ok(Poll::Pending),
            Poll::Ready(None) => None,
            Poll::Ready(Some(Err(error))) => return Err(io::Error::other(error)),
            Poll::Ready(Some(Ok(frame))) => Some(frame),
        };

        let trailers = match frame.map(http_body::Frame::into_data) {
            Some(Ok(data)) => {
                match framing {
                    Framing::Length(left) => {
                        *left = left.checked_sub(data.len() as u64).ok_or_else(|| {
                            io::Error::other("the body is longer than its declared length")
                        })?;
                    }
                    _ if data.is_empty() => return Ok(Poll::Ready(true)),
                    _ => {
                        write!(self.front, "{:x}\r\n", data.len())?;
                        self.tail = b"\r\n";
                    }
                }

                self.piece = data;
                return Ok(Poll::Ready(!matches!(framing, Framing::Length(0))));
            }
            Some(Err(frame)) => frame.into_trailers().ok(),
            None => None,
        };

        if let Framing::Length(_) = framing {
            return Err(io::Error::other(
                "the body is shorter than its declared length",
            ));
        }

        self.front.extend_from_slice(b"0\r\n");
        for (name, value) in trailers.iter().flatten() {
            if self.trailers.contains(name) {
                write_field(name, value, &mut self.front);
            }
        }

        self.front.extend_from_slice(b"\r\n");
        Ok(Poll::Ready(false))
    }

    /// Writes the buffered bytes of the request (head, body data and chunk framing) to the
    /// connection until none are left.
    #[inline]
    fn poll_drain(&mut self, stream: &mut BoxStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.front.len() || !self.piece.is_empty() || !self.tail.is_empty() {
            let front = &self.front[self.written..];
            let stream = Pin::new(&mut *stream);
            let written = if self.piece.is_empty() && self.tail.is_empty() {
                ready!(stream.poll_write(cx, front))?
            } else {
                let slices = [
                    IoSlice::new(front),
                    IoSlice::new(&self.piece),
                    IoSlice::new(self.tail),
                ];
                let from = usize::from(front.is_empty());
                ready!(stream.poll_write_vectored(cx, &slices[from..]))?
            };

            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }

            self.has_written = true;
            self.advance(written);
        }

        self.front.clear();
        self.written = 0;

        Poll::Ready(Ok(()))
    }

    #[inline]
    fn advance(&mut self, written: usize) {
        let from_front = written.min(self.front.len() - self.written);
        self.written += from_front;
        let from_piece = (written - from_front).min(self.piece.len());
        self.piece.advance(from_piece);
        self.tail = &self.tail[written - from_front - from_piece..];
    }
}

/// Returns the trailer names that the `Trailer` header announces. Other trailers are dropped, which
/// RFC 9110, section 6.5.2 allows.
fn announced(headers: &HeaderMap) -> Vec<HeaderName> {
    let names = headers
        .get_all(TRAILER)
        .iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    names
        .filter_map(|name| HeaderName::from_bytes(name.trim_ascii()).ok())
        .filter(may_trail)
        .collect()
}
