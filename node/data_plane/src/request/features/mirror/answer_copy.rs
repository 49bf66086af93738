//! Copies the parts of a response that traffic mirroring compares, while the response streams: its
//! status, its body and its final gRPC status.

use super::body_copy;
use bodies::{
    comparison::Answer,
    content_head::ContentHead,
    copy::{BodyCopy, BodyWatcher, Copied},
    memory::MemoryBudget,
};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body::Frame;
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

/// Watches a response body, and passes what it has seen to a [`PendingAnswer`].
pub(super) struct AnswerCopy {
    body: BodyCopy,
    /// The `grpc-status` from the head or the trailers, shared with the [`PendingAnswer`].
    call_status: Arc<OnceLock<u32>>,
}

/// A response that is being copied for comparison, and whose body has not ended yet.
pub(super) struct PendingAnswer {
    status: u16,
    head: ContentHead,
    call_status: Arc<OnceLock<u32>>,
    pub(super) body: oneshot::Receiver<Copied>,
}

impl AnswerCopy {
    pub(super) fn new(
        status: StatusCode,
        headers: &HeaderMap,
        memory: &MemoryBudget,
    ) -> (Self, PendingAnswer) {
        let (body, copied) = body_copy(memory);
        let copy = Self {
            body,
            call_status: Arc::default(),
        };
        copy.note_status(headers);

        let answer = PendingAnswer {
            status: status.as_u16(),
            head: ContentHead::from_headers(headers),
            call_status: copy.call_status.clone(),
            body: copied,
        };
        (copy, answer)
    }

    fn note_status(&self, fields: &HeaderMap) {
        if let Some(value) = fields.get("grpc-status")
            && let Ok(text) = value.to_str()
            && let Ok(status) = text.parse()
        {
            self.call_status.get_or_init(|| status);
        }
    }
}

impl BodyWatcher for AnswerCopy {
    fn read(&mut self, frame: Option<&Frame<Bytes>>, is_last: bool) {
        if let Some(trailers) = frame.and_then(Frame::trailers_ref) {
            self.note_status(trailers);
        }
        self.body.read(frame, is_last);
    }
}

impl PendingAnswer {
    pub(super) fn with_body(self, body: Option<Bytes>) -> Answer {
        Answer {
            status: self.status,
            call_status: self.call_status.get().copied(),
            head: self.head,
            body,
        }
    }
}
