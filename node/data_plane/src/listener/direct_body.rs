//! Writes the body of an HTTP/1.1 response without hyper, whose connection object ends once it has
//! written the head.
//!
//! A quiet event stream then holds none of hyper's buffers, and the kernel can send a file without
//! copying it.

use super::{
    connection_driver::{DrivenConnection, drive},
    guarded_stream::GuardedStream,
};
use crate::request::{
    ResponseBody,
    connection::{
        ConnectionContext,
        timer::{Sequel, has_fired},
    },
};
use cluster::lock;
use http_body::Body as _;
use std::{
    io::{self, Write as _},
    pin::Pin,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};
use telemetry::metrics::ConnectionEnd;
use tokio::{io::AsyncWrite as _, time::Sleep};

/// Chunks that are ready are joined into one write until it has this many bytes.
const JOINED_MAX: usize = 16 << 10;

/// How often a full socket is tried again within `write_stall`, to see whether a slow caller has
/// read any of a file.
const TRIES_BEFORE_STALL: u32 = 4;

pub(super) struct DirectBody {
    pub(super) body: ResponseBody,
    /// Whether the connection closes after it.
    pub(super) is_last: bool,
}

impl DirectBody {
    /// Whether the body is a file, and not an event stream.
    pub(super) fn is_file(&self) -> bool {
        self.body.size_hint().exact().is_some()
    }
}

/// Holds a body while hyper writes its head.
#[derive(Default)]
pub(super) struct Handover {
    is_set: AtomicBool,
    body: Mutex<Option<Box<DirectBody>>>,
}

impl Handover {
    pub(super) fn set(&self, body: DirectBody) {
        *lock(&self.body) = Some(Box::new(body));
        self.is_set.store(true, Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Relaxed)
    }

    pub(super) fn take(&self) -> Option<Box<DirectBody>> {
        lock(&self.body).take()
    }
}

/// Sends a body. Returns whether the connection can carry another request.
pub(super) async fn send(
    direct: &mut DirectBody,
    io: &mut GuardedStream,
    caller: &ConnectionContext,
) -> Result<bool, ConnectionEnd> {
    direct.is_last |= caller.timer.is_shutdown_requested();
    let stage = if direct.is_file() {
        Stage::File
    } else {
        Stage::Chunks
    };

    caller.timer.set_sequel(Sequel::Unknown);
    if stage == Stage::File {
        io.allow_large_parts(true);
    }

    let mut writer = BodyWriter {
        direct,
        io,
        caller,
        stage,
        unsent: Vec::new(),
        written: 0,
        retry: None,
    };
    drive(&mut writer, caller).await?;

    Ok(writer.stage == Stage::Sent && !writer.direct.is_last)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    File,
    /// A file that the kernel cannot send by itself.
    FilePieces,
    Chunks,
    /// The body has ended, and `unsent` has its last bytes.
    Ending,
    Sent,
}

struct BodyWriter<'a> {
    direct: &'a mut DirectBody,
    io: &'a mut GuardedStream,
    caller: &'a ConnectionContext,
    stage: Stage,
    unsent: Vec<u8>,
    /// How many bytes of `unsent` are written.
    written: usize,
    retry: Option<Pin<Box<Sleep>>>,
}

impl DrivenConnection for BodyWriter<'_> {
    const ANNOUNCES_SHUTDOWN: bool = false;
    const IS_MULTIPLEXED: bool = false;

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionEnd>> {
        self.poll_stages(cx)
            .map(|sent| sent.or(Err(ConnectionEnd::Broken)))
    }

    fn begin_shutdown(&mut self) {
        self.direct.is_last = true;
    }
}

impl BodyWriter<'_> {
    fn poll_stages(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match self.stage {
                Stage::File => ready!(self.poll_file(cx))?,
                Stage::FilePieces => {
                    ready!(self.poll_unsent(cx))?;
                    ready!(self.poll_piece(cx))?;
                }
                Stage::Chunks => {
                    ready!(self.poll_unsent(cx))?;
                    if self.poll_chunks(cx)?.is_pending() {
                        ready!(self.poll_unsent(cx))?;
                        return Poll::Pending;
                    }
                }
                Stage::Ending => {
                    ready!(self.poll_unsent(cx))?;
                    self.stage = Stage::Sent;
                }
                Stage::Sent if self.direct.is_last => {
                    return Pin::new(&mut *self.io).poll_shutdown(cx);
                }
                Stage::Sent => return Poll::Ready(Ok(())),
            }
        }
    }

    /// Sends one part in each poll, so that other connections get their turn.
    fn poll_file(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = self
            .direct
            .body
            .poll_send_file(cx, |cx, file, part| self.io.poll_send_file(cx, file, part))?;

        if sent == Poll::Ready(false) {
            self.io.allow_large_parts(false);
            self.stage = Stage::FilePieces;
            return Poll::Ready(Ok(()));
        }

        if self.direct.body.is_end_stream() {
            self.stage = Stage::Sent;
            return Poll::Ready(Ok(()));
        }

        let pause = || {
            Box::pin(tokio::time::sleep(
                self.caller
                    .timer
                    .write_stall(&self.caller.settings.listener.bounds)
                    / TRIES_BEFORE_STALL,
            ))
        };

        if sent.is_ready() || has_fired(self.retry.get_or_insert_with(pause).as_mut(), cx) {
            self.retry = None;
            cx.waker().wake_by_ref();
        }

        Poll::Pending
    }

    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let frame = ready!(Pin::new(&mut self.direct.body).poll_frame(cx))
            .transpose()
            .map_err(io::Error::other)?;

        if frame.is_none() || self.direct.body.is_end_stream() {
            self.stage = Stage::Ending;
        }
        if let Some(Ok(piece)) = frame.map(http_body::Frame::into_data) {
            self.unsent = piece.into();
        }

        Poll::Ready(Ok(()))
    }

    /// Encodes the frames that are ready. Trailers are dropped, as hyper drops those that the head
    /// has not announced.
    fn poll_chunks(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.stage == Stage::Chunks && self.unsent.len() < JOINED_MAX {
            let frame = ready!(Pin::new(&mut self.direct.body).poll_frame(cx))
                .transpose()
                .map_err(io::Error::other)?;
            if let Some(data) = frame
                .as_ref()
                .and_then(|frame| frame.data_ref())
                .filter(|data| !data.is_empty())
            {
                self.unsent
                    .reserve(data.len() + "FFFFFFFF\r\n\r\n0\r\n\r\n".len());
                write!(self.unsent, "{:X}\r\n", data.len())?;
                self.unsent.extend_from_slice(data);
                self.unsent.extend_from_slice(b"\r\n");
            }

            if frame.is_none() || self.direct.body.is_end_stream() {
                self.unsent.extend_from_slice(b"0\r\n\r\n");
                self.stage = Stage::Ending;
            }
        }

        Poll::Ready(Ok(()))
    }

    /// Writes and frees `unsent`. The flush also notices a caller that has gone.
    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.unsent.len() {
            match ready!(Pin::new(&mut *self.io).poll_write(cx, &self.unsent[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }

        (self.unsent, self.written) = (Vec::new(), 0);
        Pin::new(&mut *self.io).poll_flush(cx)
    }
}
