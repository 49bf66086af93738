//! Streams a static file as a response body. Each chunk is read only after the caller has consumed
//! the previous one.

use super::lookup::OpenFile;
use crate::{
    cache::key::CacheKey,
    live::snapshot::LiveFiles,
    request::{RequestContext, response_body::ResponseError},
    world::{FILE_PART_MAX, page_cache},
};
use bytes::Bytes;
use cluster::{BoxFuture, DiskFile, World, offload};
use http_body::{Frame, SizeHint};
use std::{
    io,
    ops::Range,
    os::fd::BorrowedFd,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};
use tokio::task::coop;

/// The most bytes of a static file that are read at once. Larger pieces need fewer thread switches,
/// and more memory for each slow caller.
pub(super) const PIECE_MAX: u64 = 64 << 10;

/// How long pages that were just read are taken to be in the kernel's cache.
const CACHED_FOR: Duration = Duration::from_secs(1);

/// Runs blocking disk operations for static files in another thread, with a semaphore that limits
/// how many run at once.
#[derive(Clone)]
pub(super) struct FileReader {
    world: Arc<dyn World>,
    files: Arc<LiveFiles>,
}

impl FileReader {
    pub(super) fn of(context: &RequestContext) -> Self {
        Self {
            world: context.world().clone(),
            files: context.snapshot.files.clone(),
        }
    }

    pub(super) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = self
            .files
            .reads
            .clone()
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");

        // The turn lasts as long as the work, also if the request ends before.
        offload(&*self.world, move || (work(), drop(turn)).0).await
    }
}

pub(crate) struct FileBody {
    file: Arc<dyn DiskFile>,
    version: CacheKey,
    left: Range<u64>,
    reader: FileReader,
    /// The file read in progress. The mutex is never locked: it lets the body be shared between
    /// threads, which the future alone does not.
    reading: Mutex<Option<BoxFuture<'static, io::Result<Vec<u8>>>>>,
}

impl FileBody {
    pub(super) fn new(open: OpenFile, part: Range<u64>, reader: FileReader) -> Self {
        Self {
            file: open.file.into(),
            version: open.checked.version,
            left: part,
            reader,
            reading: Mutex::new(None),
        }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.left.is_empty()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left.end - self.left.start)
    }

    /// Reads the next piece of the file as a body frame. Fails if the file has become shorter,
    /// which aborts the response.
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseError>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }

        let part = self.left.start..self.left.end.min(self.left.start + PIECE_MAX);
        let budget = ready!(coop::poll_proceed(cx));
        let cached = if self.is_reading() {
            None
        } else {
            self.file
                .local()
                .and_then(|file| page_cache::read(file, part.clone()))
        };

        let piece = match cached {
            Some(piece) => piece,
            None => ready!(self.poll_read(cx, part))?,
        };

        budget.made_progress();
        self.advance(piece.len());

        Poll::Ready(Some(Ok(Frame::data(piece.into()))))
    }

    pub(crate) fn local(&self) -> Option<BorrowedFd<'_>> {
        self.file.local()
    }

    /// Returns the next part of the body once the kernel has it in its cache: another thread reads
    /// it, unless one has just done so.
    pub(crate) fn poll_cached_part(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Range<u64>, ResponseError>> {
        let number = self.left.start / u64::from(FILE_PART_MAX);
        let part = self.left.start..self.left.end.min((number + 1) * u64::from(FILE_PART_MAX));
        let (key, now) = (
            self.version.wrapping_add(number.into()),
            self.reader.world.now(),
        );
        let covers = |(read, at): (Range<u64>, Instant)| {
            read.start <= part.start && part.end <= read.end && now < at + CACHED_FOR
        };

        if self.is_reading() || !self.reader.files.read_parts.get(&key).is_some_and(covers) {
            ready!(self.poll_read(cx, part.clone()))?;
            self.reader
                .files
                .read_parts
                .insert(key, (part.clone(), now));
        }

        Poll::Ready(Ok(part))
    }

    pub(crate) fn advance(&mut self, sent: usize) {
        self.left.start += sent as u64;
    }

    fn is_reading(&mut self) -> bool {
        self.reading
            .get_mut()
            .is_ok_and(|reading| reading.is_some())
    }

    /// Has another thread read `part` in pieces, and returns the last of them.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        part: Range<u64>,
    ) -> Poll<Result<Vec<u8>, ResponseError>> {
        let reading = self
            .reading
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);

        let read = reading.get_or_insert_with(|| {
            let file = Arc::clone(&self.file);
            Box::pin(self.reader.clone().run(move || {
                let mut piece = vec![0; PIECE_MAX.min(part.end - part.start) as usize];
                for offset in part.clone().step_by(PIECE_MAX as usize) {
                    piece.truncate((part.end - offset) as usize);
                    file.read_at(offset, &mut piece)?;
                }
                Ok(piece)
            }))
        });
        let piece = ready!(read.as_mut().poll(cx));
        *reading = None;

        Poll::Ready(
            piece.map_err(|error| {
                ResponseError::Broken(format!("the file cannot be read: {error}"))
            }),
        )
    }
}
