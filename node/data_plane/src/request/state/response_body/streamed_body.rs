//! Reads a response body that is still arriving, within the idle timeout and the total deadline.

use super::{PolledFrame, ResponseError, upstream_body::UpstreamBody};
use crate::request::connection::timer::has_fired;
use http_body::{Body as _, SizeHint};
use outbound::request_body::UploadStatus;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::Sleep;

/// A body that the endpoint is still sending.
pub(crate) struct StreamedBody {
    pub(super) upstream_body: UpstreamBody,
    idle_max: Duration,
    /// The timer for `idle_max`. It is created when the body first has to wait.
    idle: Option<Pin<Box<Sleep>>>,
    /// The status of the request body's upload, which may still go on.
    pub(super) upload: Option<Arc<UploadStatus>>,
    /// How many bytes of the request body had come when the `idle` timer was set.
    uploaded: u64,
    /// Whether response bytes have arrived since the `idle` timer was set.
    pub(super) has_progressed: bool,
    /// The timer for the total deadline of the request, if it has one.
    pub(super) deadline: Option<Pin<Box<Sleep>>>,
    /// The error that ended the body, until it is reported.
    pub(super) failed: Option<Box<ResponseError>>,
}

impl StreamedBody {
    pub(crate) fn new(
        upstream_body: UpstreamBody,
        idle_max: Duration,
        deadline: Option<Pin<Box<Sleep>>>,
        upload: Option<Arc<UploadStatus>>,
    ) -> Self {
        Self {
            upstream_body,
            idle_max,
            idle: None,
            upload,
            uploaded: 0,
            has_progressed: false,
            deadline,
            failed: None,
        }
    }

    pub(super) fn is_ended(&self) -> bool {
        self.failed.is_none() && self.upstream_body.is_end_stream()
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        if self.failed.is_none() {
            self.upstream_body.size_hint()
        } else {
            SizeHint::default()
        }
    }

    /// Polls for the next frame. A failure is reported one poll later, so that the frames before it
    /// are sent first: the codec discards what it has not written when an error comes, and a caller
    /// that sees no byte of a response may take the request to be safe to send again.
    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        if let Some(error) = self.failed.take() {
            return Poll::Ready(Some(Err(*error)));
        }

        let error = match ready!(self.poll_in_time(cx)) {
            Some(Err(error)) => error,
            frame => return Poll::Ready(frame),
        };

        if let Some(call) = self.upstream_body.call() {
            call.broken_off(&error);
        }

        // A translated body may first report the error in a frame of the caller's protocol.
        let error = match self.upstream_body.translation() {
            Some(translation) => match translation.break_off(error) {
                Ok(error_frame) => return Poll::Ready(Some(Ok(error_frame))),
                Err(error) => error,
            },
            None => error,
        };

        self.upstream_body = UpstreamBody::Ended;
        self.failed = Some(Box::new(error));
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Polls for the next frame, and fails once the total deadline or the idle timeout has passed.
    fn poll_in_time(&mut self, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        // Checked before the frames, because an endpoint that always has one ready would never be
        // late.
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Some(Err(ResponseError::Deadline)));
        }

        let Poll::Ready(frame) = Pin::new(&mut self.upstream_body).poll_frame(cx) else {
            return self.poll_idle(cx);
        };

        self.has_progressed = true;
        if self.upstream_body.is_end_stream() {
            self.upstream_body.release();
        }

        Poll::Ready(frame)
    }

    /// Polls the idle timeout while no frame is ready. Once ready, it yields the error.
    pub(super) fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        let idle = self
            .idle
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(self.idle_max)));

        // An endpoint that still receives the upload need not send anything.
        let uploaded = self.upload.as_ref().map_or(0, |upload| upload.bytes());
        let has_upload_progressed = std::mem::replace(&mut self.uploaded, uploaded) != uploaded;
        let has_response_progressed = std::mem::take(&mut self.has_progressed);
        if has_response_progressed || has_upload_progressed {
            let restarted = tokio::time::sleep(self.idle_max).deadline();
            idle.as_mut().reset(restarted);
        }

        // An endpoint that sends empty frames can use up the task's tokio budget. A plain poll
        // would then never see the timer fire, and `has_fired` does.
        if !has_fired(idle.as_mut(), cx) {
            return Poll::Pending;
        }

        Poll::Ready(Some(Err(ResponseError::Idle)))
    }
}
