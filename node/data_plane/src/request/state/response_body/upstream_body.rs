//! The sources of a streamed response body, and the wrappers that watch or change it on its way to
//! the caller.

use super::{
    PolledFrame, ResponseError, call_body::CallBody, compressor::Compressor, file_body::FileBody,
    relayed_body::RelayedBody, translated_body::TranslatedBody,
};
use bodies::{copy::BodyWatcher, event_filter::EventFilter};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use outbound::{
    request_body::AccessEnd,
    upstream::{UploadTask, Upstream, UpstreamH1, UpstreamStream},
};
use protocol::http2::ReceivedBody;
use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

/// Where a streamed body is read from: a connection, a file, or another body that it wraps.
pub(crate) enum UpstreamBody {
    /// An HTTP/1.1 connection: driven by reading the body, and returned to its pool as soon as the
    /// body is complete.
    H1 {
        connection: Box<UpstreamH1>,
        upstream: Arc<Upstream>,
    },
    /// An HTTP/2 stream: driven by the connection's own task. Dropping the body releases the
    /// stream.
    H2 {
        body: ReceivedBody,
        _upload: UploadTask,
        /// The stream. It is boxed, because a body is moved often, whichever connection it has.
        _stream: Box<UpstreamStream>,
    },
    /// The response body of a gRPC call, whose final status counts towards the endpoint's health.
    Call(Box<CallBody>),
    Compressed(Box<CompressedBody>),
    /// gRPC messages that the caller receives in another form.
    Translated {
        body: Box<UpstreamBody>,
        translation: Box<TranslatedBody>,
    },
    /// A body that passes unchanged while `watcher` sees its bytes, to read the request's rate
    /// limit cost or to keep a copy.
    Watched {
        body: Box<UpstreamBody>,
        watcher: Box<dyn BodyWatcher>,
    },
    /// A body that passes unchanged, and is cut off when the caller's access ends.
    Guarded {
        body: Box<UpstreamBody>,
        end: AccessEnd,
    },
    /// A stream of server-sent events of which some are changed or removed.
    Filtered {
        body: Box<UpstreamBody>,
        filter: Box<dyn EventFilter>,
    },
    /// A body that the cache is fetching from an endpoint and relaying to the caller.
    Relayed(Box<RelayedBody>),
    File(Box<FileBody>),
    /// The body is complete or failed, and its connection was released.
    Ended,
}

/// A body that is being compressed. It ends with the compressor's last byte; the connection is
/// released as soon as all has been read.
pub(crate) struct CompressedBody {
    pub(super) source: UpstreamBody,
    pub(super) compressor: Compressor,
}

impl Body for UpstreamBody {
    type Data = Bytes;
    type Error = ResponseError;

    fn is_end_stream(&self) -> bool {
        match self {
            Self::H1 { connection, .. } => connection.is_ended(),
            Self::H2 { body, .. } => body.is_end_stream(),
            Self::Call(body) => body.is_end_stream(),
            Self::Compressed(body) => body.compressor.is_ended(),
            Self::Translated { translation, .. } => translation.is_finished(),
            Self::Watched { body, .. }
            | Self::Guarded { body, .. }
            | Self::Filtered { body, .. } => body.is_end_stream(),
            Self::Relayed(body) => body.is_end_stream(),
            Self::File(body) => body.is_end_stream(),
            Self::Ended => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::H1 { connection, .. } => connection.size_hint(),
            Self::H2 { body, .. } => body.size_hint(),
            Self::Call(body) => body.size_hint(),
            Self::Compressed(_) => SizeHint::default(),
            Self::Translated { .. } | Self::Filtered { .. } => SizeHint::default(),
            Self::Watched { body, .. } | Self::Guarded { body, .. } => body.size_hint(),
            Self::Relayed(body) => body.size_hint(),
            Self::File(body) => body.size_hint(),
            Self::Ended => SizeHint::with_exact(0),
        }
    }

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        match self.get_mut() {
            Self::H1 { connection, .. } => {
                connection.poll_frame(cx).map_err(|error| broken(&error))
            }
            Self::H2 { body, .. } => Pin::new(body)
                .poll_frame(cx)
                .map_err(|error| broken(&error)),
            Self::Call(body) => body.poll_frame(cx),
            Self::Compressed(body) => {
                let polled = body.compressor.poll_frame(&mut body.source, cx);
                if body.source.is_end_stream() {
                    body.source.release();
                }
                polled
            }
            Self::Translated { body, translation } => body.poll_translated(translation, cx),
            Self::Watched { body, watcher } => body.poll_watched(&mut **watcher, cx),
            Self::Guarded { body, end } => body.poll_until_access_ends(end, cx),
            Self::Filtered { body, filter } => body.poll_filtered(&mut **filter, cx),
            Self::Relayed(body) => body.poll_frame(cx),
            Self::File(body) => body.poll_frame(cx),
            Self::Ended => Poll::Ready(None),
        }
    }
}

impl UpstreamBody {
    /// Returns the gRPC call body that this body is or wraps. `None` if it is no response to a gRPC
    /// call.
    pub(super) fn call(&mut self) -> Option<&mut CallBody> {
        match self {
            Self::Call(body) => Some(body),
            Self::Compressed(body) => body.source.call(),
            Self::Translated { body, .. }
            | Self::Watched { body, .. }
            | Self::Guarded { body, .. } => body.call(),
            _ => None,
        }
    }

    /// Returns the translation of gRPC messages that this body is or wraps, if any.
    pub(super) fn translation(&mut self) -> Option<&mut TranslatedBody> {
        match self {
            Self::Translated { translation, .. } => Some(translation),
            Self::Watched { body, .. } | Self::Guarded { body, .. } => body.translation(),
            _ => None,
        }
    }

    #[inline(always)]
    fn poll_translated(
        &mut self,
        translation: &mut TranslatedBody,
        cx: &mut Context<'_>,
    ) -> Poll<PolledFrame> {
        loop {
            if let Some(frame) = translation.take_output() {
                return Poll::Ready(Some(Ok(frame)));
            }
            if let Some(error) = translation.take_failure() {
                return Poll::Ready(Some(Err(error)));
            }
            if translation.is_finished() {
                return Poll::Ready(None);
            }

            let frame = ready!(Pin::new(&mut *self).poll_frame(cx)).transpose();
            match frame.and_then(|frame| translation.translate(frame)) {
                Ok(Some(frame)) => return Poll::Ready(Some(Ok(frame))),
                Ok(None) => {}
                Err(error) => return Poll::Ready(Some(translation.break_off(error))),
            }
        }
    }

    #[inline(never)]
    fn poll_watched(
        &mut self,
        watcher: &mut dyn BodyWatcher,
        cx: &mut Context<'_>,
    ) -> Poll<PolledFrame> {
        let frame = ready!(Pin::new(&mut *self).poll_frame(cx)).transpose()?;
        let is_last = frame.as_ref().is_none_or(Frame::is_trailers) || self.is_end_stream();
        watcher.read(frame.as_ref(), is_last);
        if self.is_end_stream() {
            self.release();
        }
        Poll::Ready(frame.map(Ok))
    }

    #[inline(never)]
    fn poll_until_access_ends(
        &mut self,
        end: &mut AccessEnd,
        cx: &mut Context<'_>,
    ) -> Poll<PolledFrame> {
        if end.as_mut().poll(cx).is_ready() {
            // A translated body is polled once more, after it has sent the error to its caller, and
            // a completed future must not be polled again.
            *end = Box::pin(std::future::ready(()));
            return Poll::Ready(Some(Err(ResponseError::AccessEnded)));
        }

        let frame = ready!(Pin::new(&mut *self).poll_frame(cx));
        if self.is_end_stream() {
            self.release();
        }

        Poll::Ready(frame)
    }

    /// Polls for the next data that `filter` lets pass. Trailers are dropped, as they are from
    /// every body that is changed.
    #[inline(never)]
    fn poll_filtered(
        &mut self,
        filter: &mut dyn EventFilter,
        cx: &mut Context<'_>,
    ) -> Poll<PolledFrame> {
        loop {
            let frame = ready!(Pin::new(&mut *self).poll_frame(cx)).transpose()?;
            let data = frame.and_then(|frame| frame.into_data().ok());
            let is_last = data.is_none() || self.is_end_stream();
            let passed = filter.pass(&data.unwrap_or_default(), is_last);
            let passed = passed.map_err(|error| broken(&error))?;
            if is_last {
                self.release();
            }

            if !passed.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(passed))));
            }
            if is_last {
                return Poll::Ready(None);
            }
        }
    }

    /// Moves the body out, and leaves `Ended` in its place.
    #[inline(always)]
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::Ended)
    }

    /// Releases the connection, and returns it to its pool if it can carry another request.
    pub(super) fn release(&mut self) {
        if let Self::H1 {
            connection,
            upstream,
        } = self.take()
        {
            upstream.give_back(connection);
        }
    }
}

fn broken(error: &dyn fmt::Display) -> ResponseError {
    ResponseError::Broken(error.to_string())
}
