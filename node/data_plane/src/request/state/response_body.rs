//! The body of a response on its way to the caller. When it ends, so does the request.

pub(crate) mod call_body;
pub(crate) mod call_verdict;
pub(crate) mod compressor;
mod direct;
pub(crate) mod file_body;
pub(crate) mod relayed_body;
mod shared_body;
mod streamed_body;
pub(crate) mod translated_body;
mod upstream_body;

pub(crate) use streamed_body::StreamedBody;
pub(crate) use upstream_body::UpstreamBody;

use self::{
    compressor::Compressor, shared_body::SharedBody, translated_body::TranslatedBody,
    upstream_body::CompressedBody,
};
use super::context::RequestContext;
use crate::request::rejection::{Rejection, ResponseCut};
use bodies::{copy::BodyWatcher, event_filter::EventFilter};
use bytes::Bytes;
use config::ErrorCode;
use http::{Method, Response};
use http_body::{Body, Frame, SizeHint};
use std::{
    error::Error,
    fmt,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
};
use transcoding::GrpcStatus;

pub(crate) type Reply = Response<ResponseBody>;

pub(crate) type Answer = Result<Reply, Rejection>;

/// What polling a body yields: its next frame, an error, or `None` at its end.
type PolledFrame = Option<Result<Frame<Bytes>, ResponseError>>;

pub struct ResponseBody {
    source: ResponseSource,
    /// The request's context. `None` once the request has been reported.
    context: Option<Box<RequestContext>>,
    /// Whether the response counts as waiting for its HTTP/2 caller: its head or a frame was handed
    /// over, and the connection has not polled for the next frame yet.
    is_held: bool,
}

impl ResponseBody {
    /// Creates a body that is in memory.
    pub(crate) fn whole(body: Bytes) -> Self {
        Self {
            source: ResponseSource::Whole((!body.is_empty()).then_some(body)),
            context: None,
            is_held: false,
        }
    }

    /// Creates a body with one framed gRPC message, which is followed by the status `OK`.
    pub(crate) fn message(message: Bytes) -> Self {
        let mut body = Self::whole(Bytes::new());
        body.source = ResponseSource::Message(Some(message));
        body
    }

    /// Creates a response body that streams from an endpoint. If it is empty, the endpoint's
    /// connection is released at once.
    pub(crate) fn streamed(mut streamed: StreamedBody) -> Self {
        if streamed.upstream_body.is_end_stream() {
            streamed.upstream_body.release();
            return Self::whole(Bytes::new());
        }

        Self {
            source: ResponseSource::Streamed(streamed),
            context: None,
            is_held: false,
        }
    }

    /// Returns the body's bytes, if it is in memory and not empty.
    pub(crate) fn as_whole(&self) -> Option<&Bytes> {
        if let ResponseSource::Whole(body) = &self.source {
            body.as_ref()
        } else {
            None
        }
    }

    pub(crate) fn compressed(mut self, compressor: Compressor) -> Self {
        match &mut self.source {
            ResponseSource::Whole(body) => {
                *body = body.take().map(|body| compressor.compress_whole(&body))
            }
            ResponseSource::Message(_) => {}
            ResponseSource::Streamed(StreamedBody { upstream_body, .. }) => {
                let source = upstream_body.take();
                *upstream_body =
                    UpstreamBody::Compressed(Box::new(CompressedBody { source, compressor }));
            }
            ResponseSource::Shared(_) | ResponseSource::Taken(_) => {
                unreachable!("a body is shared or taken after its head is complete")
            }
        }

        self
    }

    /// Translates the messages of a gRPC stream for the caller, each as soon as it has come.
    pub(crate) fn translated(mut self, translation: TranslatedBody) -> Self {
        let mut translation = Box::new(translation);
        match &mut self.source {
            ResponseSource::Streamed(StreamedBody { upstream_body, .. }) => {
                let body = Box::new(upstream_body.take());
                *upstream_body = UpstreamBody::Translated { body, translation };
            }
            // The call ended without a message and without a status.
            _ => {
                let ending = match translation.translate(None) {
                    Ok(Some(frame)) => frame.into_data().ok(),
                    Ok(None) | Err(_) => None,
                };
                self.source = ResponseSource::Whole(ending);
            }
        }

        self
    }

    /// Passes a stream of server-sent events through `filter`.
    pub(crate) fn filter_events(&mut self, mut filter: Box<dyn EventFilter>) {
        match &mut self.source {
            ResponseSource::Whole(body) => {
                let is_last = true;
                *body = body.take().and_then(|all| filter.pass(&all, is_last).ok());
            }
            ResponseSource::Streamed(StreamedBody { upstream_body, .. }) => {
                let body = Box::new(upstream_body.take());
                *upstream_body = UpstreamBody::Filtered { body, filter };
            }
            ResponseSource::Message(_) => {}
            ResponseSource::Shared(_) | ResponseSource::Taken(_) => {
                unreachable!("a body is shared or taken after its head is complete")
            }
        }
    }

    /// Shows `watcher` each piece of the body on its way to the caller.
    pub(crate) fn show_to(&mut self, mut watcher: Box<dyn BodyWatcher>) {
        match &mut self.source {
            ResponseSource::Whole(body) => {
                let is_last = true;
                watcher.read(body.clone().map(Frame::data).as_ref(), is_last);
            }
            ResponseSource::Streamed(StreamedBody { upstream_body, .. }) => {
                let body = Box::new(upstream_body.take());
                *upstream_body = UpstreamBody::Watched { body, watcher };
            }
            ResponseSource::Message(_) => {}
            ResponseSource::Shared(_) | ResponseSource::Taken(_) => {
                unreachable!("a body is shared or taken after its head is complete")
            }
        }
    }

    /// Attaches the request's context, so that the request ends when this body ends.
    pub(crate) fn set_context(&mut self, mut context: Box<RequestContext>) {
        self.source.take_if_arrived();
        context.report.has_unknown_length = !self.has_known_end();
        if context.report.has_unknown_length {
            self.end_with_access(&context);
        }

        if !context.is_h1() && matches!(self.source, ResponseSource::Streamed(_)) {
            self.share_with_connection(&mut context);
        }
        // A stream may last for days, and must not keep the whole configuration in memory.
        if !matches!(self.source, ResponseSource::Whole(_)) {
            context.snapshot.keep_only_for_report();
        }

        self.context = Some(context);
        if self.is_end_stream() {
            self.finish(None);
        }
        self.hold();
    }

    /// Lets the task of the HTTP/2 connection end a streamed body if the caller stops reading it.
    #[inline(always)]
    fn share_with_connection(&mut self, context: &mut RequestContext) {
        self.source = match std::mem::replace(&mut self.source, ResponseSource::Whole(None)) {
            ResponseSource::Streamed(streamed) => {
                let shared = SharedBody::new(streamed, context.attempts.take_in_flight());
                let watched: Weak<SharedBody> = Arc::downgrade(&shared);
                context.connection.timer.watch_response(watched);
                ResponseSource::Shared(shared)
            }
            source => source,
        };
    }

    /// Makes a streamed body break off when the caller's access ends.
    #[inline(never)]
    fn end_with_access(&mut self, context: &RequestContext) {
        if let ResponseSource::Streamed(StreamedBody { upstream_body, .. }) = &mut self.source {
            let (body, end) = (Box::new(upstream_body.take()), context.access_end());
            *upstream_body = UpstreamBody::Guarded { body, end };
        }
    }

    /// Ends the request if its deadline has passed, and returns whether it has. Otherwise the task
    /// is woken at the deadline. This is for a body that is not polled while its data waits for the
    /// caller's HTTP/2 flow-control window.
    pub(crate) fn end_if_late(&mut self, cx: &mut Context<'_>) -> bool {
        let is_late = self.context.is_some()
            && matches!(&self.source, ResponseSource::Shared(shared) if shared.is_late(cx));
        if is_late {
            self.release();
            self.finish(Some(&ResponseError::Deadline));
        }

        is_late
    }

    /// Whether the body's length was declared. For a compressed body, that of the original counts.
    fn has_known_end(&self) -> bool {
        match &self.source {
            ResponseSource::Streamed(StreamedBody {
                upstream_body: UpstreamBody::Compressed(body),
                ..
            }) => body.source.size_hint().exact().is_some(),
            source => source.size_hint().exact().is_some(),
        }
    }

    /// Counts an HTTP/2 response as waiting for its caller, until `release` is called.
    fn hold(&mut self) {
        if let Some(context) = &self.context
            && !context.is_h1()
        {
            context.connection.timer.response_held();
            self.is_held = true;
        }
    }

    /// Undoes `hold`: the connection has asked for more, or the body is gone.
    fn release(&mut self) {
        if std::mem::take(&mut self.is_held)
            && let Some(context) = &self.context
        {
            context.connection.timer.response_released();
        }
    }

    /// Records a frame in the request's report, and ends the request with the last one. Every frame
    /// passes this function on its way to the caller, and then the end, whatever the source.
    fn record(&mut self, frame: PolledFrame) -> PolledFrame {
        match &frame {
            Some(Ok(frame)) => {
                if let Some(context) = &mut self.context {
                    if let Some(data) = frame.data_ref() {
                        context.report.bytes_out += data.len() as u64;
                    } else if let Some(trailers) = frame.trailers_ref() {
                        context.report.read_trailers(trailers);
                    }
                }

                if self.is_end_stream() {
                    self.finish(None);
                }
                self.hold();
            }
            Some(Err(error)) => self.finish(Some(error)),
            None => self.finish(None),
        }

        frame
    }

    /// Ends and reports the request, unless that has happened already.
    fn finish(&mut self, error: Option<&ResponseError>) {
        if let Some(mut context) = self.context.take() {
            if let ResponseSource::Shared(shared) = &self.source
                && let Some(in_flight) = shared.lock().in_flight.take()
            {
                context.attempts.restore_in_flight(in_flight);
            }
            context.finish(error);
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.release();
        if let Some(context) = &mut self.context {
            let lacks_declared_bytes = *context.method() != Method::HEAD
                && self.source.size_hint().exact().is_some_and(|left| left > 0);
            context.note_early_end(lacks_declared_bytes);
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = ResponseError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        let body = self.get_mut();
        body.release();
        let frame = ready!(body.source.poll_frame(cx));
        Poll::Ready(body.record(frame))
    }

    /// Whether the body has ended. The HTTP codecs call this several times for each response, so a
    /// body in memory is handled inline.
    #[inline]
    fn is_end_stream(&self) -> bool {
        if let ResponseSource::Whole(body) = &self.source {
            body.is_none()
        } else {
            self.source.is_end_stream()
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.source.size_hint()
    }
}

enum ResponseSource {
    /// A body in memory. `None` if it is empty or has been sent.
    Whole(Option<Bytes>),
    /// shoal's own response message to a gRPC call. `None` once only its status is left to send.
    Message(Option<Bytes>),
    Streamed(StreamedBody),
    /// A streamed body for an HTTP/2 caller, which may stop reading this response and go on with
    /// others. It is shared with the connection's task, which can then end it.
    Shared(Arc<SharedBody>),
    /// The placeholder for a body that shoal writes to the socket itself, see `direct.rs`. It tells
    /// hyper the length, if that is known, and never has a frame.
    Taken(Option<u64>),
}

impl ResponseSource {
    /// Moves an endpoint's response body into memory if all of it has arrived with the head, as
    /// most do. The connection is then released, and the response need not be watched for a caller
    /// that stops reading.
    #[inline]
    fn take_if_arrived(&mut self) {
        let Self::Streamed(StreamedBody { upstream_body, .. }) = self else {
            return;
        };
        let arrived = match upstream_body {
            UpstreamBody::H1 { connection, .. } => connection.take_arrived_body(),
            UpstreamBody::H2 { body, .. } => body.take_arrived(),
            _ => None,
        };

        if let Some(body) = arrived {
            upstream_body.release();
            *self = Self::Whole(Some(body));
        }
    }

    /// Ends shoal's own response to a gRPC call, and returns the trailers with the status `OK`.
    #[cold]
    fn end_call(&mut self) -> Frame<Bytes> {
        *self = Self::Whole(None);
        Frame::trailers(GrpcStatus::new(0, "").to_trailers())
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        match self {
            Self::Whole(body) => Poll::Ready(body.take().map(|body| Ok(Frame::data(body)))),
            Self::Message(message) => {
                let frame = match message.take() {
                    Some(message) => Frame::data(message),
                    None => self.end_call(),
                };
                Poll::Ready(Some(Ok(frame)))
            }
            Self::Streamed(streamed) => streamed.poll_frame(cx),
            Self::Shared(shared) => shared.poll_frame(cx),
            Self::Taken(_) => Poll::Pending,
        }
    }

    #[inline(never)]
    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(body) => body.is_none(),
            Self::Message(_) | Self::Taken(_) => false,
            Self::Streamed(streamed) => streamed.is_ended(),
            Self::Shared(shared) => shared.lock().streamed.is_ended(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(body) => {
                SizeHint::with_exact(body.as_ref().map_or(0, |body| body.len() as u64))
            }
            Self::Message(_) | Self::Taken(None) => SizeHint::default(),
            Self::Taken(Some(length)) => SizeHint::with_exact(*length),
            Self::Streamed(streamed) => streamed.size_hint(),
            Self::Shared(shared) => shared.lock().streamed.size_hint(),
        }
    }
}

/// Why a response has broken off after its head.
#[derive(Debug)]
pub enum ResponseError {
    /// Reading from the endpoint or the file has failed, with this message.
    Broken(String),
    /// Nothing has arrived for `deadlines.idle`.
    Idle,
    /// The request's total deadline has passed.
    Deadline,
    /// The caller did not read the response for too long.
    CallerStalled,
    /// The caller has signed out, or its credentials are no longer valid.
    AccessEnded,
}

impl ResponseError {
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            Self::Broken(_) => ErrorCode::ResponseAborted,
            Self::Deadline => ErrorCode::TotalTimeout,
            Self::Idle => ErrorCode::IdleTimeout,
            Self::AccessEnded => ErrorCode::ExpiredOrRevokedCredentials,
            Self::CallerStalled => ResponseCut::Stalled.code(),
        }
    }
}

impl fmt::Display for ResponseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broken(error) => write!(f, "the endpoint's response was interrupted: {error}"),
            Self::Idle => f.write_str("the endpoint's response was idle for too long"),
            Self::Deadline => f.write_str("the deadline expired before the response was complete"),
            Self::CallerStalled => {
                f.write_str("timed out waiting for the caller to read the response")
            }
            Self::AccessEnded => {
                f.write_str("the caller signed out, or its credentials are no longer valid")
            }
        }
    }
}

impl Error for ResponseError {}
