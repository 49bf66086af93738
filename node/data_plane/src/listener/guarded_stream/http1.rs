//! The HTTP/1 part of [`GuardedStream`]. It passes hyper one request at a time, detects a caller
//! that disconnects while waiting for its response, and lets hyper's connection object end without
//! closing the caller's socket.

use super::GuardedStream;
use crate::{listener::request_line::RequestLineEscaper, request::connection::timer::Sequel};
use protocol::message_splitter::{MalformedMessage, MessageSplitter};
use real_world::PlainSocket;
use std::{
    future::poll_fn,
    io,
    mem::MaybeUninit,
    ops::Range,
    os::fd::BorrowedFd,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite as _, ReadBuf};

/// How many bytes are read ahead from the socket at once while hyper is not reading. Most request
/// heads fit.
const PEEK: usize = 2048;

/// The most bytes of empty lines after a request that are skipped when checking whether the caller
/// has closed.
const EMPTY_LINES_MAX: usize = 8;

/// Given to hyper in place of a request that could not be parsed, because hyper sends a response
/// only to a request.
const PLACEHOLDER_REQUEST: &[u8] = b"- * HTTP/1.1\r\n\r\n";

#[derive(Debug, Default)]
pub(super) struct Http1Guard {
    messages: MessageSplitter,
    lines: RequestLineEscaper,
    /// Whether hyper has written something since its last flush.
    writing: bool,
    /// Whether a body was incomplete after the last read.
    is_uploading: bool,
    /// Whether the caller has closed its sending side.
    half_closed: bool,
    /// Why a message was not passed on to hyper.
    malformed: Option<MalformedMessage>,
    /// Whether the caller's connection stays open when hyper ends over a malformed message or with
    /// a response of its own. The caller gets our response instead.
    keeps_connection: bool,
}

impl GuardedStream {
    /// Waits for bytes from the caller, and keeps no buffer meanwhile. Returns false if the caller
    /// has closed its sending side.
    pub(crate) async fn wait_for_bytes(&mut self) -> io::Result<bool> {
        poll_fn(|cx| self.poll_peek(cx)).await
    }

    fn poll_peek(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let mut buffer = [MaybeUninit::uninit(); PEEK];
        let mut buf = ReadBuf::uninit(&mut buffer);
        ready!(Pin::new(&mut self.io).poll_read(cx, &mut buf))?;
        self.ahead.extend_from_slice(buf.filled());
        Poll::Ready(Ok(!buf.filled().is_empty()))
    }

    /// Reads no further than the end of the current message. Other bytes that have arrived wait
    /// until hyper reads again.
    pub(super) fn poll_message(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = self.poll_bytes(cx, buf);
        let is_uploading = matches!(
            self.http1.messages,
            MessageSplitter::Body(_) | MessageSplitter::Chunks(_)
        );
        if std::mem::replace(&mut self.http1.is_uploading, is_uploading) != is_uploading
            || (is_uploading && polled.is_ready())
        {
            self.timer.set_uploading(is_uploading);
        }

        if let Poll::Ready(Err(error)) = &polled
            && let Some(why @ (MalformedMessage::Head | MalformedMessage::Fragment)) =
                MalformedMessage::from_error(error)
        {
            // hyper would close the connection without a response.
            (self.http1.keeps_connection, self.http1.malformed) = (true, Some(why));
        }

        polled
    }

    fn poll_bytes(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.note_body_length();
        let Http1Guard {
            messages, lines, ..
        } = &mut self.http1;
        if self.ahead.is_empty() {
            let before = buf.filled().len();
            ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
            let read = &buf.filled()[before..];
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }

            match lines.escape(read, messages.is_between(), &self.timer)? {
                None => {
                    let taken = messages.take_message_bytes(read)?;
                    if taken < read.len() {
                        self.ahead = read[taken..].to_vec();
                        buf.set_filled(before + taken);
                    }
                }
                Some(changed) => {
                    self.ahead = changed;
                    buf.set_filled(before);
                    self.take_ahead(buf)?;
                }
            }
        } else {
            if let Some(changed) = lines.escape(
                &self.ahead[self.ahead_read..],
                messages.is_between(),
                &self.timer,
            )? {
                (self.ahead, self.ahead_read) = (changed, 0);
            }

            self.take_ahead(buf)?;
        }

        self.timer.head_received();
        Poll::Ready(Ok(()))
    }

    fn take_ahead(&mut self, buf: &mut ReadBuf<'_>) -> Result<(), MalformedMessage> {
        let available = self.ahead_len(buf);
        let taken = self
            .http1
            .messages
            .take_message_bytes(&self.ahead[self.ahead_read..][..available])?;
        self.read_ahead(buf, taken);
        Ok(())
    }

    pub(crate) fn is_between_requests(&self) -> bool {
        self.http1.messages.is_between()
    }

    pub(crate) fn takes_files(&mut self) -> bool {
        PlainSocket::from_stream(&mut self.io).is_some()
    }

    pub(crate) fn allow_large_parts(&mut self, are_allowed: bool) {
        if std::mem::replace(&mut self.takes_large_parts, are_allowed) != are_allowed
            && let Some(socket) = PlainSocket::from_stream(&mut self.io)
        {
            socket.allow_large_parts(are_allowed);
        }
    }

    /// Writes for hyper before or after a file, or before the end of the connection. The last bytes
    /// wait for their [`Sequel`].
    #[inline(never)]
    pub(super) fn poll_write_before_sequel(
        &mut self,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let is_head_of_file = self.timer.is_sequel(Sequel::File);
        if !is_head_of_file {
            self.allow_large_parts(false);
        }

        let is_last = self.timer.is_sequel(Sequel::Close) && !self.timer.has_active_request();
        if (is_head_of_file || is_last)
            && let Some(mut socket) = PlainSocket::from_stream(&mut self.io)
        {
            return socket.poll_write_with_next(cx, bufs);
        }

        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    pub(crate) fn poll_send_file(
        &mut self,
        cx: &mut Context<'_>,
        file: BorrowedFd<'_>,
        part: Range<u64>,
    ) -> Poll<io::Result<usize>> {
        // Closing with an unread empty line of the caller would reset the connection.
        self.poll_caller_closed(cx)?;
        let sent = PlainSocket::from_stream(&mut self.io)
            .ok_or(io::ErrorKind::Unsupported)?
            .poll_send(cx, file, part);
        self.note_write(&sent);
        sent
    }

    pub(super) fn is_tunnel(&self) -> bool {
        matches!(self.http1.messages, MessageSplitter::Tunnel)
    }

    /// Passes the body length from the request head that hyper has just parsed to the message
    /// splitter, which needs it to find the end of the request.
    fn note_body_length(&mut self) {
        if let Some(length) = self.timer.take_body_length() {
            self.http1.messages.set_body_length(length);
        }
    }

    /// Whether hyper is about to write its own error response to a head that it cannot parse. That
    /// response is dropped, and after hyper has ended the caller gets shoal's response instead: see
    /// [`GuardedStream::prepare_rejection`].
    pub(super) fn is_codec_response(&mut self) -> bool {
        if !self.http1.writing {
            self.note_body_length();
            self.http1.keeps_connection |= self.http1.messages.is_in_head();
            self.http1.writing = true;
        }
        self.http1.keeps_connection
    }

    /// Checks whether the caller has reset or half-closed the connection. Called when hyper has
    /// nothing left to write, because hyper does not read while it waits for a response. A caller
    /// that has only half-closed still gets its response, within `bounds.half_closed`.
    pub(super) fn poll_caller_closed(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.http1.writing = false;
        if self.http1.half_closed || !self.timer.has_active_request() {
            return Ok(());
        }

        self.note_body_length();
        while self.http1.messages.is_between()
            && !self.has_next_request()
            && let Poll::Ready(open) = self.poll_peek(cx)
        {
            self.http1.half_closed = !open?;
            if self.http1.half_closed {
                self.timer.set_half_closed();
                break;
            }
        }

        Ok(())
    }

    /// Whether another request has begun to arrive. An empty line after a body, which some callers
    /// send, does not count as a request.
    fn has_next_request(&self) -> bool {
        let unread = &self.ahead[self.ahead_read..];
        unread.len() > EMPTY_LINES_MAX || unread.iter().any(|byte| !matches!(byte, b'\r' | b'\n'))
    }

    /// Whether the caller's connection stays open when hyper ends.
    pub(super) fn keeps_connection(&self) -> bool {
        self.http1.keeps_connection || self.timer.is_suspended()
    }

    pub(crate) fn malformed(&self) -> Option<MalformedMessage> {
        self.http1.malformed
    }

    /// Prepares the stream for a new hyper connection, which first reads `unread`: the bytes that
    /// the previous one had not parsed.
    pub(crate) fn resume(&mut self, unread: &[u8]) {
        self.timer.set_suspended(false);
        self.http1 = Http1Guard {
            half_closed: self.http1.half_closed,
            ..Http1Guard::default()
        };

        if !unread.is_empty() {
            self.ahead = [unread, &self.ahead[self.ahead_read..]].concat();
            self.ahead_read = 0;
        }
    }

    /// Prepares the stream for a new hyper connection that sends the error response to a request
    /// that could not be parsed. That connection reads a placeholder request and nothing else.
    pub(crate) fn prepare_rejection(&mut self) {
        self.timer.set_suspended(false);
        self.http1 = Http1Guard::default();
        (self.ahead, self.ahead_read) = (PLACEHOLDER_REQUEST.to_vec(), 0);
    }
}
