//! Streams a static file as a response body. Each chunk is read only after the caller has consumed the previous one.

use crate::request::response_body::ResponseError;
use bytes::Bytes;
use cluster::{BoxFuture, DiskFile, World, offload};
use http_body::{Frame, SizeHint};
use std::{
    io,
    ops::Range,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
};
use tokio::sync::Semaphore;

/// The most bytes of a static file that are read at once. Larger pieces need fewer thread switches, and more memory for each slow caller.
pub(super) const PIECE_MAX: u64 = 64 << 10;

/// Runs blocking disk operations for static files in another thread, with a semaphore that limits how many run at once.
#[derive(Clone)]
pub(super) struct FileReader {
    pub(super) world: Arc<dyn World>,
    pub(super) turns: Arc<Semaphore>,
}

impl FileReader {
    pub(super) async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = self.turns.acquire_owned().await.expect("the semaphore is never closed");
        // The turn lasts as long as the work, also if the request ends before.
        offload(&*self.world, move || (work(), drop(turn)).0).await
    }
}

pub(crate) struct FileBody {
    file: Arc<dyn DiskFile>,
    left: Range<u64>,
    reader: FileReader,
    /// The file read in progress. The mutex is never locked: it lets the body be shared between threads, which the future alone does not.
    reading: Mutex<Option<BoxFuture<'static, io::Result<Vec<u8>>>>>,
}

impl FileBody {
    pub(super) fn new(file: Arc<dyn DiskFile>, part: Range<u64>, reader: FileReader) -> Self {
        Self { file, left: part, reader, reading: Mutex::new(None) }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.left.is_empty()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left.end - self.left.start)
    }

    /// Reads the next piece of the file as a body frame. Fails if the file has become shorter, which aborts the response.
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, ResponseError>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }
        let reading = self.reading.get_mut().unwrap_or_else(PoisonError::into_inner);
        let read = reading.get_or_insert_with(|| {
            let (file, offset, length) = (Arc::clone(&self.file), self.left.start, PIECE_MAX.min(self.left.end - self.left.start));
            Box::pin(self.reader.clone().run(move || {
                let mut piece = vec![0; length as usize];
                file.read_at(offset, &mut piece).map(|()| piece)
            }))
        });
        let piece = ready!(read.as_mut().poll(cx));
        *reading = None;
        let piece = piece.map_err(|error| ResponseError::Broken(format!("the file cannot be read: {error}")))?;
        self.left.start += piece.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(piece.into()))))
    }
}
