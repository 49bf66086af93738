//! The bodies that take the place of the caller's once buffering has read from it.

use super::MEMORY_MAX;
use crate::request::environment::upload_storage::UploadFile;
use bytes::Bytes;
use cluster::BoxFuture;
use http_body::{Body, Frame, SizeHint};
use protocol::incoming_body::IncomingBody;
use std::{
    error::Error,
    io,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
};

/// A body that is read back from its file, in pieces of `MEMORY_MAX` bytes.
pub(super) struct StoredBody {
    /// `None` once all is read. The file is released then, because the endpoint may take long to
    /// respond.
    file: Option<Arc<UploadFile>>,
    /// The number of bytes that have not been read yet.
    left: u64,
    /// The read that is in progress. The mutex is never locked: it only makes the body `Sync`,
    /// which the future alone is not.
    reading: Mutex<Option<BoxFuture<'static, io::Result<Vec<u8>>>>>,
}

impl StoredBody {
    pub(super) fn new(file: UploadFile) -> Self {
        Self {
            left: file.length,
            file: Some(Arc::new(file)),
            reading: Mutex::default(),
        }
    }
}

impl Body for StoredBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        let Some(file) = &this.file else {
            return Poll::Ready(None);
        };

        let reading = this
            .reading
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);

        let length = this.left.min(MEMORY_MAX as u64);
        let read = reading.get_or_insert_with(|| {
            let offset = file.length - this.left;
            Box::pin(file.clone().read(offset, length as usize))
        });
        let piece = ready!(read.as_mut().poll(cx));
        *reading = None;

        let piece = piece?;
        this.left -= length;
        if this.left == 0 {
            this.file = None;
        }

        Poll::Ready(Some(Ok(Frame::data(piece.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

/// A body that is streamed although buffering has read its start.
pub(super) struct BegunBody {
    pub(super) first: Bytes,
    pub(super) rest: IncomingBody,
}

impl Body for BegunBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.first.is_empty() {
            return Pin::new(&mut self.rest).poll_frame(cx);
        }
        Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.first)))))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_empty() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.rest.size_hint().exact() {
            Some(rest) => SizeHint::with_exact(rest + self.first.len() as u64),
            None => SizeHint::default(),
        }
    }
}
