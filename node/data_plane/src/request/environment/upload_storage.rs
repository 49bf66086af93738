//! Stores buffered request bodies in temporary files without a name, within the node's
//! `upload_space`. All disk operations run outside the worker threads.

use bytes::Bytes;
use cluster::{DiskFile, World, offload};
use config::{ByteSize, NodeConfig};
use std::{
    error::Error,
    fmt, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{runtime::Handle, sync::Semaphore};

/// The most threads that work on these files, so that a disk that hangs leaves some for the node's
/// other blocking work.
const THREADS_MAX: usize = 8;

/// The time for one operation, including its wait for a thread.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);

/// The disk space and the threads that all uploads of a node share.
pub struct UploadStorage {
    /// The size of all files, in bytes.
    used: AtomicU64,
    threads: Arc<Semaphore>,
}

impl Default for UploadStorage {
    fn default() -> Self {
        Self {
            used: AtomicU64::new(0),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }
}

impl UploadStorage {
    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Counts `bytes` as used and returns true, unless the total would exceed `space`.
    fn reserve(&self, bytes: u64, space: ByteSize) -> bool {
        self.used
            .try_update(Relaxed, Relaxed, |used| {
                (used + bytes <= space.0).then_some(used + bytes)
            })
            .is_ok()
    }

    /// Runs blocking `work` on one of the threads for these files.
    async fn run<T: Send + 'static>(
        &self,
        world: &dyn World,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let permit = self.threads.clone().acquire_owned().await;

        // The permit lasts as long as the work, also if this future is dropped before.
        offload(world, move || {
            let result = work();
            drop(permit);
            result
        })
        .await
    }

    async fn run_with_timeout<T: Send + 'static>(
        &self,
        world: &dyn World,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        tokio::time::timeout(DISK_TIMEOUT, self.run(world, work)).await?
    }
}

/// The file of one upload. Its bytes count against `upload_space` until it is dropped.
pub(crate) struct UploadFile {
    /// `None` only while it is dropped.
    file: Option<Arc<dyn DiskFile>>,
    pub(crate) length: u64,
    /// The node's `upload_space`, which all uploads share.
    space: ByteSize,
    storage: Arc<UploadStorage>,
    world: Arc<dyn World>,
}

impl UploadFile {
    /// Creates an empty file, and fails if the body's `declared` length does not fit at the moment.
    /// Space is reserved only as bytes arrive, so that a caller cannot hold any by declaring a
    /// length.
    pub(crate) async fn create(
        storage: Arc<UploadStorage>,
        world: Arc<dyn World>,
        node: &NodeConfig,
        declared: u64,
    ) -> Result<Self, StorageError> {
        if node.upload_space.0 == 0 {
            return Err(StorageError::TurnedOff);
        }

        let disk = world.disk();
        let directory = node.upload_dir.clone();
        let file = storage
            .run_with_timeout(&*world, move || disk.create_unnamed(&directory))
            .await
            .map_err(|error| StorageError::NotCreated(node.upload_dir.clone(), error))?;
        let created = Self {
            file: Some(file.into()),
            length: 0,
            space: node.upload_space,
            storage,
            world,
        };

        if created.storage.used().saturating_add(declared) > created.space.0 {
            Err(created.lack_of_space(declared))
        } else {
            Ok(created)
        }
    }

    /// Returns the error for a body of this `length` that does not fit.
    fn lack_of_space(&self, length: u64) -> StorageError {
        if length > self.space.0 {
            StorageError::TooLarge(self.space)
        } else {
            StorageError::SpaceUsed(self.space)
        }
    }

    pub(crate) async fn append(&mut self, piece: Bytes) -> Result<(), StorageError> {
        let offset = self.length;
        let added = piece.len() as u64;
        if !self.storage.reserve(added, self.space) {
            return Err(self.lack_of_space(offset + added));
        }

        self.length += added;
        self.with_file(move |file| file.write_at(offset, &piece))
            .await
            .map_err(StorageError::NotWritten)
    }

    pub(crate) async fn read(self: Arc<Self>, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut piece = vec![0; length];
        self.with_file(move |file| file.read_at(offset, &mut piece).map(|()| piece))
            .await
    }

    async fn with_file<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn DiskFile) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let file = self.file.clone().ok_or(io::ErrorKind::NotFound)?;
        self.storage
            .run_with_timeout(&*self.world, move || work(&*file))
            .await
    }
}

impl Drop for UploadFile {
    /// The space counts as free at once, so that one refusal lets the other uploads go on. The file
    /// is closed on another thread, because freeing its blocks waits for the disk.
    fn drop(&mut self) {
        self.storage.used.fetch_sub(self.length, Relaxed);

        let file = self.file.take();
        let storage = self.storage.clone();
        let world = self.world.clone();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { storage.run(&*world, move || drop(file)).await });
        }
    }
}

#[derive(Debug)]
pub(crate) enum StorageError {
    TurnedOff,
    /// This body alone is larger than `upload_space`.
    TooLarge(ByteSize),
    /// The body would fit, but other uploads use too much of `upload_space`.
    SpaceUsed(ByteSize),
    NotCreated(PathBuf, io::Error),
    NotWritten(io::Error),
}

impl StorageError {
    /// Whether the error comes from the node's setup, which has no place for files, so that every
    /// upload meets it.
    pub(crate) fn is_lasting(&self) -> bool {
        use io::ErrorKind::{
            NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem, Unsupported,
        };

        match self {
            Self::NotCreated(_, error) => {
                matches!(
                    error.kind(),
                    NotADirectory | NotFound | PermissionDenied | ReadOnlyFilesystem | Unsupported
                )
            }
            Self::TurnedOff => true,
            Self::TooLarge(_) | Self::SpaceUsed(_) | Self::NotWritten(_) => false,
        }
    }
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TurnedOff => {
                f.write_str("upload buffering is disabled because `[node] upload_space` is 0")
            }
            Self::TooLarge(space) => {
                write!(
                    f,
                    "the body exceeds `[node] upload_space` ({space}); increase it, or disable \
                     `buffer_uploads`"
                )
            }
            Self::SpaceUsed(space) => write!(
                f,
                "not enough free space in `[node] upload_space` ({space}) because of other uploads"
            ),
            Self::NotCreated(directory, error) => {
                write!(
                    f,
                    "cannot create a file in `{}` (`[node] upload_dir`): {error}",
                    directory.display()
                )
            }
            Self::NotWritten(error) => {
                write!(f, "cannot write to a file in `[node] upload_dir`: {error}")
            }
        }
    }
}

impl Error for StorageError {}
