//! Stores records in a redb file, on the disk of the [`World`](crate::World).
//!
//! Reading never writes to the file, not even to repair it after a crash: redb gets a copy of the
//! file, or its writes are kept in memory. On opening, redb checks the whole file, because a disk
//! may have lost writes and other programs may have changed the file. Otherwise redb could return
//! wrong data or panic. A panic is caught and reported as a damaged file. The first write creates a
//! complete temporary file in the same directory and renames it, so that a full disk leaves no
//! partial file.
//!
//! Opening and closing a file costs more than a write. If there is only one writer, the file stays
//! open, and other processes may read it between two writes. To those readers the file looks as it
//! would after a crash, and redb repairs their copy. If another process does write the file, for
//! example when an operator restores an older one, this is detected and the file is opened again.

mod copy_on_write;

use super::{KeyValueStore, StoreError, StoredRecords};
use crate::{Disk, DiskFile, lock};
use copy_on_write::CopyOnWriteFile;
use redb::{
    BackendError, Builder, Database, DatabaseError, Error, ReadableDatabase, ReadableTable,
    StorageBackend, TableDefinition, backends::InMemoryBackend,
};
use std::{
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

const TABLE: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("records");

/// The size of redb's cache, its minimum: only a few records are read and written.
const CACHE: usize = 1 << 20;

/// The maximum size of a store file. Larger files were not written by shoal: this is several times
/// the maximum size of a replica, including gaps.
const FILE_MAX: u64 = 2 << 30;

/// The number of bytes that are read at once when the database file is copied into memory.
const PART: usize = 1 << 20;

/// An open file and its length.
type FileWithLength = (Box<dyn DiskFile>, u64);

pub(super) struct RedbFile {
    disk: Arc<dyn Disk>,
    file: PathBuf,
    is_sole_writer: bool,
    /// The database that stays open between writes, if this process is the file's sole writer.
    open: Mutex<Option<OpenDatabase>>,
}

impl RedbFile {
    /// Creates a store in a file that other processes may write, too.
    pub(super) fn new(disk: Arc<dyn Disk>, file: PathBuf) -> Self {
        Self {
            disk,
            file,
            is_sole_writer: false,
            open: Mutex::default(),
        }
    }

    /// Creates a store in a file that no other process writes while this value exists.
    pub(super) fn sole_writer(disk: Arc<dyn Disk>, file: PathBuf) -> Self {
        Self {
            disk,
            file,
            is_sole_writer: true,
            open: Mutex::default(),
        }
    }

    fn open(&self) -> Result<Box<dyn DiskFile>, StoreError> {
        self.disk
            .open(&self.file)
            .map_err(|error| match error.kind() {
                io::ErrorKind::PermissionDenied if !self.disk.is_absent(&self.file) => {
                    StoreError::NotReadable {
                        file: self.file.clone(),
                    }
                }
                _ => StoreError::io(&self.file, &error),
            })
    }

    /// Opens the file and returns it with its length, or `None` if it is empty.
    fn filled(&self) -> Result<Option<FileWithLength>, StoreError> {
        let file = self.open()?;
        match file
            .length()
            .map_err(|error| StoreError::io(&self.file, &error))?
        {
            0 => Ok(None),
            length @ 1..=FILE_MAX => Ok(Some((file, length))),
            _ => Err(StoreError::Damaged {
                file: self.file.clone(),
            }),
        }
    }

    /// Runs code that uses redb, and converts its errors and panics.
    fn catch_panic<T>(&self, act: impl FnOnce() -> Result<T, Error>) -> Result<T, StoreError> {
        match catch_unwind(AssertUnwindSafe(act)) {
            Ok(done) => done.map_err(|error| self.to_store_error(error)),
            Err(_) => Err(StoreError::Damaged {
                file: self.file.clone(),
            }),
        }
    }

    /// Drops a redb database and catches a panic. This is separate from using the database: after a
    /// panic redb may panic again on drop, and a second panic during unwinding would end the
    /// process.
    fn close(&self, open: impl Sized) -> Result<(), StoreError> {
        self.catch_panic(|| {
            drop(open);
            Ok(())
        })
    }

    /// Opens a database, uses it and closes it.
    fn with<T>(
        &self,
        backend: impl StorageBackend,
        act: impl FnOnce(&Database) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        let database = self.catch_panic(|| Ok(database(backend)?))?;
        let done = self.catch_panic(|| act(&database));
        let closed = self.close(database);
        done.and_then(|done| closed.map(|()| done))
    }

    fn to_store_error(&self, error: Error) -> StoreError {
        let file = self.file.clone();
        match error {
            // redb reports a file with invalid content this way.
            Error::Io(error) if error.kind() == io::ErrorKind::InvalidData => {
                StoreError::Damaged { file }
            }
            Error::Io(error) => StoreError::io(&file, &error),
            Error::DatabaseAlreadyOpen => StoreError::InUse { file },
            Error::Corrupted(_)
            | Error::UpgradeRequired(_)
            | Error::RepairAborted
            | Error::TableTypeMismatch(_)
            | Error::TypeDefinitionChanged(_) => StoreError::Damaged { file },
            error => StoreError::Disk {
                file,
                error: error.to_string().into(),
            },
        }
    }

    /// Creates the database with its first records in memory, and atomically replaces the empty
    /// file with it. Holds the empty file open until the end, so that no other process writes
    /// meanwhile.
    fn begin(
        &self,
        _held: Box<dyn DiskFile>,
        changes: &[(&str, Option<&[u8]>)],
    ) -> Result<(), StoreError> {
        let draft = InMemoryFile::default();
        self.with(draft.clone(), |database| apply(database, changes))?;
        let made = draft
            .content()
            .map_err(|error| StoreError::io(&self.file, &error))?;
        self.disk
            .replace_secret(&self.file, &made)
            .map_err(|error| StoreError::io(&self.file, &error))
    }
}

impl KeyValueStore for RedbFile {
    fn read(&self) -> Result<StoredRecords, StoreError> {
        let mut records = StoredRecords::new();
        let Some((file, length)) = self.filled()? else {
            return Ok(records);
        };

        let failed = |error| StoreError::io(&self.file, &error);
        let failed_in_memory = |error: BackendError| failed(error.into());
        let copy = InMemoryBackend::new();
        copy.set_len(length).map_err(failed_in_memory)?;

        let mut part = vec![0; PART];
        for offset in (0..length).step_by(PART) {
            let rest = usize::try_from(length - offset).unwrap_or(PART).min(PART);
            file.read_at(offset, &mut part[..rest]).map_err(failed)?;
            copy.write(offset, &part[..rest])
                .map_err(failed_in_memory)?;
        }

        // Other processes may write again.
        drop(file);
        self.with(copy, |database| {
            each(database, &mut |name, content| {
                _ = records.insert(name.into(), content.into())
            })
        })?;

        Ok(records)
    }

    fn each(&self, take: &mut dyn FnMut(&str, &[u8])) -> Result<(), StoreError> {
        let Some((file, length)) = self.filled()? else {
            return Ok(());
        };
        self.with(CopyOnWriteFile::new(file, length), |database| {
            each(database, take)
        })
    }

    fn write(&self, changes: &[(&str, Option<&[u8]>)]) -> Result<(), StoreError> {
        let failed = |error| StoreError::io(&self.file, &error);
        let mut kept = lock(&self.open);
        if let Some(open) = &mut *kept
            && !open.take_back().map_err(failed)?
        {
            // The file was replaced, so errors while closing the old one do not matter.
            let _ = self.close(kept.take());
        }

        let mut open = match kept.take() {
            Some(open) => open,
            None => {
                let file = self.open()?;
                if file.length().map_err(failed)? == 0 {
                    return self.begin(file, changes);
                }
                self.catch_panic(|| OpenDatabase::new(file))?
            }
        };

        // After an error the database is closed, and the next write opens it again.
        let written = self.catch_panic(|| apply(&open.database, changes));
        if written.is_ok() && self.is_sole_writer && open.lend().is_ok() {
            *kept = Some(open);
            return written;
        }

        let closed = self.close(open);
        written.and(closed)
    }
}

fn each(database: &Database, take: &mut dyn FnMut(&str, &[u8])) -> Result<(), Error> {
    let table = match database.begin_read()?.open_table(TABLE) {
        Ok(table) => table,
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(()),
        Err(error) => return Err(error.into()),
    };

    for record in table.iter()? {
        let (name, content) = record?;
        take(name.value(), content.value());
    }

    Ok(())
}

fn apply(database: &Database, changes: &[(&str, Option<&[u8]>)]) -> Result<(), Error> {
    let transaction = database.begin_write()?;
    {
        let mut table = transaction.open_table(TABLE)?;
        for (name, content) in changes {
            match content {
                Some(content) => drop(table.insert(*name, *content)?),
                None => drop(table.remove(*name)?),
            }
        }
    }

    transaction.commit()?;
    Ok(())
}

fn database(backend: impl StorageBackend) -> Result<Database, DatabaseError> {
    Builder::new()
        .set_cache_size(CACHE)
        .set_check_integrity_on_open(true)
        .create_with_backend(backend)
}

/// A file in memory that can be read once its database is closed.
#[derive(Clone, Default, Debug)]
struct InMemoryFile(Arc<InMemoryBackend>);

impl InMemoryFile {
    fn content(&self) -> io::Result<Vec<u8>> {
        let mut content = vec![0; usize::try_from(self.len()?).map_err(io::Error::other)?];
        self.read(0, &mut content)?;
        Ok(content)
    }
}

impl StorageBackend for InMemoryFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.read(offset, out)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.0.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.write(offset, data)
    }
}

/// An open redb database with its file on the node's disk.
///
/// If it is dropped while the file is unlocked, the database is not closed properly, and the next
/// process that opens it repairs it. A node that stops therefore does not wait for a disk that
/// hangs.
struct OpenDatabase {
    database: Database,
    file: OpenFile,
    /// The length and the header of the file when it was unlocked, which show whether another
    /// process has written since.
    mark: Option<FileMark>,
}

/// Identifies the content of a file: its length and its header, where redb stores a hash of
/// everything with each commit.
type FileMark = (u64, [u8; 320]);

impl OpenDatabase {
    fn new(file: Box<dyn DiskFile>) -> Result<Self, Error> {
        let file = OpenFile(Arc::new(LockableFile {
            file,
            is_locked: AtomicBool::new(true),
        }));
        Ok(Self {
            database: database(file.clone())?,
            file,
            mark: None,
        })
    }

    /// Unlocks the file, so that other processes can open it.
    fn lend(&mut self) -> io::Result<()> {
        self.mark = Some(self.file.mark()?);
        self.file.0.file.unlock()?;
        self.file.0.is_locked.store(false, Relaxed);
        Ok(())
    }

    /// Locks the database file again after it was unlocked for other processes. Returns `false` if
    /// the file has changed meanwhile.
    fn take_back(&mut self) -> io::Result<bool> {
        if !self.file.0.file.lock()? {
            return Ok(false);
        }

        self.file.0.is_locked.store(true, Relaxed);
        let is_same = self.file.mark().ok() == self.mark;

        // If the content has changed, cached data must not be written into it.
        self.file.0.is_locked.store(is_same, Relaxed);
        Ok(is_same)
    }
}

/// A file on the node's disk as a backend for redb. Reads and writes fail while it is unlocked.
#[derive(Clone)]
struct OpenFile(Arc<LockableFile>);

struct LockableFile {
    file: Box<dyn DiskFile>,
    is_locked: AtomicBool,
}

impl OpenFile {
    fn locked(&self) -> io::Result<&dyn DiskFile> {
        if self.0.is_locked.load(Relaxed) {
            Ok(&*self.0.file)
        } else {
            Err(io::ErrorKind::WouldBlock.into())
        }
    }

    fn mark(&self) -> io::Result<FileMark> {
        let mut head = [0; 320];
        self.locked()?.read_at(0, &mut head)?;
        Ok((self.locked()?.length()?, head))
    }
}

impl fmt::Debug for OpenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenFile")
    }
}

impl StorageBackend for OpenFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.locked()?.length()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.locked()?.read_at(offset, out)?)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        Ok(self.locked()?.resize(length)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.locked()?.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.locked()?.write_at(offset, data)?)
    }
}
