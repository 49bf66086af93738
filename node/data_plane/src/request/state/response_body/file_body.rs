//! Streams a static file as a response body. Each chunk is read only after the caller has consumed
//! the previous one.
//!
//! A program may change a file in place during a download. The response is then broken off, so that
//! no caller takes a mixture for a complete file. `sendfile` passes on the file's own pages, which
//! can still change in the socket, when it is too late to break off. So the end of a body is sent
//! from a copy.

use super::{PolledFrame, ResponseError};
use crate::request::state::context::RequestContext;
use cache::key::{CacheKey, KeyWriter};
use cluster::{BoxFuture, DiskFile, FileStamp, World, offload};
use http_body::{Frame, SizeHint};
use live::snapshot::{CheckedFile, LiveFiles, PartCopy};
use protocol::content_coding::ContentCoding;
use real_world::{FILE_PART_MAX, page_cache};
use std::{
    fs::File,
    io,
    ops::Range,
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::fs::FileExt as _,
    },
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{sync::OnceCell, task::coop};

/// The most bytes of a static file that are read at once. Larger pieces need fewer thread switches,
/// and more memory for each slow caller.
pub(crate) const PIECE_MAX: u64 = 64 << 10;

/// How long a part that was just read is assumed to stay in the kernel's cache, and how long a copy
/// of a part is reused.
const CACHED_FOR: Duration = Duration::from_secs(1);

/// How much of a body's end is sent from a copy: more than the sockets of a slow caller hold.
const COPIED_END: u64 = 8 << 20;

/// The most bytes of a file that are hashed. A larger file is sampled in evenly spaced pieces, and
/// its modification time is hashed too.
const DIGESTED_MAX: u64 = 64 << 20;

pub(crate) struct FileBody {
    file: Arc<dyn DiskFile>,
    checked: Arc<CheckedFile>,
    /// The range of the file that is still to be sent.
    left: Range<u64>,
    /// Whether the kernel was given pages of the file itself.
    has_sent_own_pages: bool,
    reader: FileReader,
    /// The file read in progress. The mutex is never locked: it lets the body be shared between
    /// threads, which the future alone does not.
    reading: Mutex<Option<BoxFuture<'static, io::Result<Read>>>>,
}

impl FileBody {
    pub(crate) fn new(open: OpenFile, part: Range<u64>, reader: FileReader) -> Self {
        Self {
            file: open.file.into(),
            checked: open.checked,
            left: part,
            has_sent_own_pages: false,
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

    /// Reads the next piece of the file as a body frame. Fails if the file has changed, which
    /// aborts the response.
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }

        let part = self.left.start..self.left.end.min(self.left.start + PIECE_MAX);
        let budget = ready!(coop::poll_proceed(cx));
        let is_last = part.end == self.left.end;
        let cached = if self.is_reading() {
            None
        } else {
            self.file
                .local()
                .and_then(|file| page_cache::read(file, part.clone()))
        };

        // The last piece of a file that may have changed is read by another thread, which also
        // checks the content.
        let piece = match cached {
            Some(piece) if !is_last || !may_have_changed(&*self.file, &self.checked) => piece,
            Some(_) | None => match ready!(self.poll_read(cx, part))? {
                Read::Piece(piece) => piece,
                Read::Copy(_) => unreachable!("no copy was asked for"),
            },
        };

        budget.made_progress();
        self.advance(piece.len());

        Poll::Ready(Some(Ok(Frame::data(piece.into()))))
    }

    pub(crate) fn local(&self) -> Option<BorrowedFd<'_>> {
        self.file.local()
    }

    /// Returns the descriptor from which a part is sent.
    pub(crate) fn source_of<'a>(&'a self, part: &'a CachedPart) -> Option<BorrowedFd<'a>> {
        match &part.copy {
            Some(copy) => Some(copy.as_fd()),
            None => self.file.local(),
        }
    }

    /// Returns the next part of the body once it is in memory: another thread reads it, unless one
    /// has just done so. `None` if the rest has to be read as frames: the file may have changed, or
    /// the system has no room for a copy.
    pub(crate) fn poll_cached_part(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<CachedPart>, ResponseError>> {
        let part_number = self.left.start / u64::from(FILE_PART_MAX);
        let part_end = (part_number + 1) * u64::from(FILE_PART_MAX);
        let range = self.left.start..self.left.end.min(part_end);
        let key = self.checked.version.wrapping_add(part_number.into());

        if self.left.end - range.end >= COPIED_END {
            ready!(self.poll_in_page_cache(cx, key, &range))?;
            self.has_sent_own_pages = true;
            return Poll::Ready(Ok(Some(CachedPart { range, copy: None })));
        }

        let Some(copy) = ready!(self.poll_copy(cx, key, &range))? else {
            return Poll::Ready(Ok(None));
        };
        if self.has_sent_own_pages && may_have_changed(&*self.file, &self.checked) {
            return Poll::Ready(Ok(None));
        }

        Poll::Ready(Ok(Some(CachedPart {
            range,
            copy: Some(copy),
        })))
    }

    /// Brings a part into the kernel's page cache by reading it, unless it has just been read.
    fn poll_in_page_cache(
        &mut self,
        cx: &mut Context<'_>,
        key: CacheKey,
        part: &Range<u64>,
    ) -> Poll<Result<(), ResponseError>> {
        let now = self.reader.world.now();
        if !self.is_reading()
            && let Some((read, read_at)) = self.reader.files.read_parts.get(&key)
            && covers(&read, part)
            && now < read_at + CACHED_FOR
        {
            return Poll::Ready(Ok(()));
        }

        ready!(self.poll_read(cx, part.clone()))?;
        self.reader
            .files
            .read_parts
            .insert(key, (part.clone(), now));
        Poll::Ready(Ok(()))
    }

    /// Returns a copy of a part in memory. `None` if none can be made.
    fn poll_copy(
        &mut self,
        cx: &mut Context<'_>,
        key: CacheKey,
        part: &Range<u64>,
    ) -> Poll<Result<Option<Arc<File>>, ResponseError>> {
        if !self.is_reading() {
            let copy = self.shared_copy(key, part);
            if let Some(file) = copy.file.get() {
                return Poll::Ready(Ok(Some(file.clone())));
            }

            let making = make_copy(
                copy,
                self.file.clone(),
                self.checked.clone(),
                self.reader.clone(),
            );
            self.reading = Mutex::new(Some(Box::pin(making)));
        }

        Poll::Ready(Ok(match ready!(self.poll_reading(cx))? {
            Read::Copy(file) => Some(file),
            Read::Piece(_) => None,
        }))
    }

    /// Returns the copy that all downloads of a part use, which may not be made yet.
    fn shared_copy(&self, key: CacheKey, part: &Range<u64>) -> Arc<PartCopy> {
        let now = self.reader.world.now();
        let copies = &self.reader.files.copied_parts;
        if let Some(copy) = copies.get(&key)
            && covers(&copy.range, part)
            && now < copy.begun_at + CACHED_FOR
        {
            return copy;
        }

        let copy = Arc::new(PartCopy {
            range: part.clone(),
            begun_at: now,
            file: OnceCell::new(),
        });
        copies.insert(key, copy.clone());
        copy
    }

    pub(crate) fn advance(&mut self, sent: usize) {
        self.left.start += sent as u64;
    }

    fn is_reading(&mut self) -> bool {
        self.reading
            .get_mut()
            .is_ok_and(|reading| reading.is_some())
    }

    /// Has another thread read `part`.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        part: Range<u64>,
    ) -> Poll<Result<Read, ResponseError>> {
        if !self.is_reading() {
            let file = Arc::clone(&self.file);
            let checked = self.checked.clone();
            let is_last = part.end == self.left.end;
            let reading = self.reader.clone().run(move || {
                let wants_copy = false;
                let read = read_part(&*file, &checked, part, wants_copy)?;
                if is_last {
                    check_content(&*file, &checked)?;
                }
                Ok(read)
            });
            self.reading = Mutex::new(Some(Box::pin(reading)));
        }

        self.poll_reading(cx)
    }

    fn poll_reading(&mut self, cx: &mut Context<'_>) -> Poll<Result<Read, ResponseError>> {
        let reading = self
            .reading
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        let read = reading.as_mut().expect("a read has begun");

        let read = ready!(read.as_mut().poll(cx));
        *reading = None;
        Poll::Ready(read.map_err(broken))
    }
}

pub(crate) struct OpenFile {
    pub(crate) file: Box<dyn DiskFile>,
    pub(crate) checked: Arc<CheckedFile>,
    /// For a precompressed file, that of the original.
    pub(crate) content_type: &'static str,
    pub(crate) coding: Option<ContentCoding>,
}

/// Runs blocking disk operations for static files in another thread, with a semaphore that limits
/// how many run at once.
#[derive(Clone)]
pub(crate) struct FileReader {
    world: Arc<dyn World>,
    files: Arc<LiveFiles>,
}

impl FileReader {
    pub(crate) fn from_context(context: &RequestContext) -> Self {
        Self {
            world: context.world().clone(),
            files: context.snapshot.files.clone(),
        }
    }

    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let permit = self
            .files
            .reads
            .clone()
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");

        // The permit lasts as long as the work, also if the request ends before.
        offload(&*self.world, move || {
            let result = work();
            drop(permit);
            result
        })
        .await
    }
}

/// What a thread has read.
enum Read {
    /// The last piece of what was asked for.
    Piece(Vec<u8>),
    /// A file in memory, which has the part at its original offset.
    Copy(Arc<File>),
}

/// A part of a body that can be sent without waiting for a disk.
pub(crate) struct CachedPart {
    pub(crate) range: Range<u64>,
    /// The copy to send from. `None` if the part is sent from the file itself.
    copy: Option<Arc<File>>,
}

/// Has another thread make a copy, or waits for the download that does so. If that one fails or
/// ends, the next takes over.
async fn make_copy(
    copy: Arc<PartCopy>,
    file: Arc<dyn DiskFile>,
    checked: Arc<CheckedFile>,
    reader: FileReader,
) -> io::Result<Read> {
    let part = copy.range.clone();
    let wants_copy = true;
    let reading = reader.run(move || read_part(&*file, &checked, part, wants_copy));

    let made = copy.file.get_or_try_init(|| async move {
        match reading.await {
            Ok(Read::Copy(made)) => Ok(made),
            no_copy => Err(no_copy),
        }
    });

    match made.await {
        Ok(made) => Ok(Read::Copy(made.clone())),
        Err(no_copy) => no_copy,
    }
}

/// Reads a part in pieces. Blocks.
fn read_part(
    file: &dyn DiskFile,
    checked: &CheckedFile,
    part: Range<u64>,
    wants_copy: bool,
) -> io::Result<Read> {
    let mut copy = if wants_copy {
        page_cache::private_file().ok()
    } else {
        None
    };
    let mut piece = vec![0; PIECE_MAX.min(part.end - part.start) as usize];

    for offset in part.clone().step_by(PIECE_MAX as usize) {
        piece.truncate((part.end - offset) as usize);
        file.read_at(offset, &mut piece)?;
        if let Some(target) = &copy
            && target.write_all_at(&piece, offset).is_err()
        {
            copy = None;
        }
    }

    Ok(match copy {
        Some(copy) if !may_have_changed(file, checked) => Read::Copy(Arc::new(copy)),
        Some(_) | None => Read::Piece(piece),
    })
}

/// Compares the stamp of the file with the one that it had when it was opened.
fn may_have_changed(file: &dyn DiskFile, opened: &CheckedFile) -> bool {
    match file.stamp() {
        Ok(now) => now.is_some_and(|now| now != opened.stamp),
        Err(_) => true,
    }
}

/// Fails unless the file still has the content that its `ETag` names. It may have grown, as a log
/// does. Blocks.
fn check_content(file: &dyn DiskFile, opened: &CheckedFile) -> io::Result<()> {
    if !may_have_changed(file, opened) {
        return Ok(());
    }

    // Samples would miss a small change, so a large file may only be renamed or appended to.
    let is_sampled = opened.stamp.length > DIGESTED_MAX;
    let is_written =
        |now: FileStamp| now.length <= opened.stamp.length && now.modified != opened.stamp.modified;
    if (is_sampled && file.stamp()?.is_some_and(is_written))
        || digest(file, &opened.stamp)? != opened.digest
    {
        return Err(io::Error::other("the file was modified in place"));
    }
    Ok(())
}

fn covers(outer: &Range<u64>, inner: &Range<u64>) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}

fn broken(error: io::Error) -> ResponseError {
    ResponseError::Broken(format!("cannot read the file: {error}"))
}

/// Hashes the content of a file for its `ETag`, see [`DIGESTED_MAX`]. Blocks.
pub(crate) fn digest(file: &dyn DiskFile, stamp: &FileStamp) -> io::Result<u64> {
    let mut writer = KeyWriter::without_secret();
    let mut piece = vec![0; PIECE_MAX as usize];
    let step = stamp.length.div_ceil(DIGESTED_MAX) * PIECE_MAX;
    if step > PIECE_MAX {
        writer.add(stamp.modified.as_secs().to_le_bytes());
    }

    for offset in (0..stamp.length).step_by(step as usize) {
        let piece = &mut piece[..PIECE_MAX.min(stamp.length - offset) as usize];
        file.read_at(offset, piece)?;
        writer.add(piece);
    }

    Ok(writer.finish() as u64)
}
