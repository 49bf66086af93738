//! A disk in memory, which outlives restarts of its host.

use crate::{
    rng::SeededRng,
    shim,
    trace::{Hashed, Trace},
};
use cluster::{Disk, DiskFile, FileStamp, lock};
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

/// Directories exist if they contain a file. Reads and writes are traced, listings and stamps are
/// not.
pub(crate) struct MemoryDisk {
    host: &'static str,
    trace: Trace,
    files: Arc<Mutex<DiskFiles>>,
    faults: Arc<DiskFaults>,
    /// The file whose reading crashes the host.
    fatal: OnceLock<PathBuf>,
    /// The files at the moment when reading the file `fatal` crashed the host. They are kept until
    /// the disk is restored.
    at_crash: Mutex<Option<DiskFiles>>,
}

/// Faults of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskFault {
    /// Writes fail for lack of space.
    Full,
    /// Synced data can still be lost in a power cut.
    Forgetful,
    /// Offloaded work waits for [`SLOW`].
    Slow,
}

#[derive(Default)]
struct DiskFaults {
    full: AtomicBool,
    forgetful: AtomicBool,
    slow: AtomicBool,
}

/// Delay of each operation on a slow disk.
const SLOW: Duration = Duration::from_millis(500);

/// The partition that runs full. It has a node's state, but not its logs.
const STATE: &str = "/var/lib";

/// Bytes that a disk writes atomically.
const SECTOR: usize = 512;

#[derive(Clone, Default)]
pub(crate) struct DiskFiles {
    by_path: BTreeMap<PathBuf, StoredFile>,
    /// Number of files created so far, which is the identity of the last one.
    created: u64,
}

#[derive(Clone)]
struct StoredFile {
    content: Vec<u8>,
    /// Changes since the last sync, if there are any.
    unsynced: Option<Unsynced>,
    modified: Duration,
    identity: u64,
    /// Whether the file is open and locked.
    open: bool,
}

#[derive(Clone)]
struct Unsynced {
    /// The content at the last sync.
    durable: Vec<u8>,
    changes: Vec<FileChange>,
}

#[derive(Clone)]
enum FileChange {
    Write(usize, Vec<u8>),
    Resize(usize),
}

impl StoredFile {
    fn change(&mut self, change: FileChange) {
        let unsynced = self.unsynced.get_or_insert_with(|| Unsynced {
            durable: self.content.clone(),
            changes: Vec::new(),
        });
        change.apply(&mut self.content);
        unsynced.changes.push(change);
    }

    /// Each unsynced write is kept, lost, or kept in part.
    fn lose_power(&mut self, rng: &mut SeededRng) {
        let Some(Unsynced { durable, changes }) = self.unsynced.take() else {
            return;
        };
        self.content = durable;

        for change in changes {
            match (rng.between(0..=2), change) {
                (0, _) => {}
                (1, FileChange::Write(offset, mut bytes)) => {
                    let sectors = rng.between(0..=(bytes.len() / SECTOR) as u64) as usize;
                    bytes.truncate(sectors * SECTOR);
                    FileChange::Write(offset, bytes).apply(&mut self.content);
                }
                (_, change) => change.apply(&mut self.content),
            }
        }
    }
}

impl FileChange {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Resize(length) => content.resize(*length, 0),
            Self::Write(offset, bytes) => {
                let end = offset + bytes.len();
                if content.len() < end {
                    content.resize(end, 0);
                }
                content[*offset..end].copy_from_slice(bytes);
            }
        }
    }
}

impl MemoryDisk {
    pub(super) fn new(host: &'static str, trace: Trace) -> Self {
        Self {
            host,
            trace,
            files: Arc::default(),
            faults: Arc::default(),
            fatal: OnceLock::new(),
            at_crash: Mutex::default(),
        }
    }

    pub(super) fn crash_on_read(&self, path: &Path) {
        self.fatal.get_or_init(|| path.to_owned());
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.at_crash().is_some()
    }

    fn at_crash(&self) -> MutexGuard<'_, Option<DiskFiles>> {
        lock(&self.at_crash)
    }

    pub(super) fn set(&self, fault: DiskFault, begins: bool) {
        let flag = match fault {
            DiskFault::Full => &self.faults.full,
            DiskFault::Forgetful => &self.faults.forgetful,
            DiskFault::Slow => &self.faults.slow,
        };
        flag.store(begins, Relaxed);
    }

    /// Delay of each operation.
    pub(super) fn delay(&self) -> Option<Duration> {
        self.faults.slow.load(Relaxed).then_some(SLOW)
    }

    pub(super) fn surviving_files(&self, power: Option<&mut SeededRng>) -> DiskFiles {
        let mut files = self
            .at_crash()
            .clone()
            .unwrap_or_else(|| self.files().clone());
        for file in files.by_path.values_mut() {
            file.open = false;
        }

        if let Some(rng) = power {
            files
                .by_path
                .values_mut()
                .for_each(|file| file.lose_power(rng));
        }

        files
    }

    /// Changes a file behind the back of a process that has it open.
    pub(super) fn overwrite(&self, path: &Path, content: &[u8]) {
        self.files()
            .by_path
            .entry(path.into())
            .and_modify(|file| (file.content, file.unsynced) = (content.to_vec(), None));
        self.trace(path, "overwritten with", content);
    }

    pub(super) fn restore(&self, left: DiskFiles) {
        *self.files() = left;
        *self.at_crash() = None;
    }

    fn files(&self) -> MutexGuard<'_, DiskFiles> {
        lock(&self.files)
    }

    fn trace(&self, path: &Path, done: &str, content: &[u8]) {
        self.trace.line(
            self.host,
            format_args!("{} {done} {}", path.display(), Hashed(content)),
        );
    }
}

impl DiskFiles {
    /// Only the files in this folder and below it.
    pub(crate) fn below(mut self, folder: &Path) -> Self {
        self.by_path.retain(|path, _| path.starts_with(folder));
        self
    }

    fn get(&self, path: &Path) -> io::Result<&StoredFile> {
        self.by_path.get(path).ok_or_else(|| not_found(path))
    }

    fn put(&mut self, path: &Path, content: &[u8]) {
        self.created += 1;
        let file = StoredFile {
            content: content.to_vec(),
            unsynced: None,
            modified: shim::wall(),
            identity: self.created,
            open: false,
        };
        self.by_path.insert(path.to_owned(), file);
    }
}

fn check_space(faults: &DiskFaults, path: &Path) -> io::Result<()> {
    if faults.full.load(Relaxed) && path.starts_with(STATE) {
        Err(io::ErrorKind::StorageFull.into())
    } else {
        Ok(())
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("{} does not exist", path.display()),
    )
}

impl Disk for MemoryDisk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let content = self.files().get(path)?.content.clone();
        self.trace(path, "read", &content);
        if self.fatal.get().is_some_and(|fatal| fatal == path) {
            self.at_crash().get_or_insert_with(|| self.files().clone());
        }
        Ok(content)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(config::without_dots(&Path::new("/").join(path)))
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        check_space(&self.faults, path)?;
        self.files().put(path, content);
        self.trace(path, "replaced by", content);
        Ok(())
    }

    fn replace_secret(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.replace(path, content)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut files = self.files();
        if !files.by_path.contains_key(path) {
            check_space(&self.faults, path)?;
            files.put(path, b"");
        }

        let file = files.by_path.get_mut(path).ok_or_else(|| not_found(path))?;
        if std::mem::replace(&mut file.open, true) {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        self.trace(path, "opened at", &file.content);
        let identity = file.identity;
        drop(files);

        let host = self.host;
        let trace = self.trace.clone();
        let files = Arc::clone(&self.files);
        let faults = Arc::clone(&self.faults);
        Ok(Box::new(MemoryFile {
            host,
            trace,
            files,
            faults,
            path: path.to_owned(),
            identity,
            is_ours: AtomicBool::new(true),
        }))
    }

    fn open_to_serve(&self, path: &Path) -> io::Result<(Box<dyn DiskFile>, FileStamp)> {
        if self
            .files()
            .by_path
            .keys()
            .any(|other| other != path && other.starts_with(path))
        {
            return Err(io::ErrorKind::IsADirectory.into());
        }

        let stamp = self.stamp(path)?;
        let host = self.host;
        let trace = self.trace.clone();
        let files = Arc::clone(&self.files);
        let faults = Arc::clone(&self.faults);
        let file = MemoryFile {
            host,
            trace,
            files,
            faults,
            path: path.to_owned(),
            identity: stamp.identity,
            is_ours: AtomicBool::new(false),
        };
        Ok((Box::new(file), stamp))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files()
            .by_path
            .remove(path)
            .ok_or_else(|| not_found(path))?;
        self.trace(path, "removed", b"");
        Ok(())
    }

    fn append(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        check_space(&self.faults, path)?;
        let mut files = self.files();
        match files.by_path.get_mut(path) {
            Some(file) => {
                file.content.extend_from_slice(content);
                file.modified = shim::wall();
            }
            None => files.put(path, content),
        }

        self.trace(path, "longer by", content);
        Ok(())
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        let files = self.files();
        if !files.by_path.keys().any(|path| path.starts_with(folder)) {
            return Err(not_found(folder));
        }

        Ok(files
            .by_path
            .keys()
            .filter(|path| path.parent() == Some(folder))
            .cloned()
            .collect())
    }

    fn stamp(&self, path: &Path) -> io::Result<FileStamp> {
        self.files().get(path).map(|file| FileStamp {
            modified: file.modified,
            changed: file.modified,
            length: file.content.len() as u64,
            identity: file.identity,
        })
    }
}

/// An open file.
struct MemoryFile {
    host: &'static str,
    trace: Trace,
    files: Arc<Mutex<DiskFiles>>,
    faults: Arc<DiskFaults>,
    path: PathBuf,
    /// Identifies the open file like an inode number, because its path may refer to another file by
    /// now.
    identity: u64,
    is_ours: AtomicBool,
}

impl MemoryFile {
    fn with<T>(&self, act: impl FnOnce(&mut StoredFile) -> io::Result<T>) -> io::Result<T> {
        let mut files = lock(&self.files);
        let file = files
            .by_path
            .get_mut(&self.path)
            .filter(|file| file.identity == self.identity);
        act(file.ok_or_else(|| not_found(&self.path))?)
    }
}

/// A range of bytes as indexes.
fn span(offset: u64, length: usize) -> io::Result<std::ops::Range<usize>> {
    let begin = usize::try_from(offset).map_err(|_| io::ErrorKind::FileTooLarge)?;
    Ok(begin
        ..begin
            .checked_add(length)
            .ok_or(io::ErrorKind::FileTooLarge)?)
}

impl DiskFile for MemoryFile {
    fn length(&self) -> io::Result<u64> {
        self.with(|file| Ok(file.content.len() as u64))
    }

    fn resize(&self, length: u64) -> io::Result<()> {
        let length = span(length, 0)?.end;
        self.with(|file| {
            if length > file.content.len() {
                check_space(&self.faults, &self.path)?;
            }
            file.change(FileChange::Resize(length));
            Ok(())
        })
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let span = span(offset, into.len())?;
        self.with(|file| {
            into.copy_from_slice(file.content.get(span).ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn write_at(&self, offset: u64, content: &[u8]) -> io::Result<()> {
        let span = span(offset, content.len())?;
        self.with(|file| {
            // Writes inside the existing length need no space.
            if file.content.len() < span.end {
                check_space(&self.faults, &self.path)?;
            }
            file.change(FileChange::Write(span.start, content.to_vec()));
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|file| {
            if !self.faults.forgetful.load(Relaxed) {
                file.unsynced = None;
            }

            file.modified = shim::wall();
            self.trace.line(
                self.host,
                format_args!("{} synced {}", self.path.display(), Hashed(&file.content)),
            );
            Ok(())
        })
    }

    fn unlock(&self) -> io::Result<()> {
        self.with(|file| {
            file.open = !self.is_ours.swap(false, Relaxed) && file.open;
            Ok(())
        })
    }

    fn lock(&self) -> io::Result<bool> {
        let mut files = lock(&self.files);
        let Some(file) = files
            .by_path
            .get_mut(&self.path)
            .filter(|file| file.identity == self.identity)
        else {
            return Ok(false);
        };

        if std::mem::replace(&mut file.open, true) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.is_ours.store(true, Relaxed);

        Ok(true)
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        // Does nothing if another file has replaced this one.
        let _ = self.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_has_another_identity_and_an_appended_one_does_not() {
        let disk = MemoryDisk::new("host", Trace::default());
        let path = Path::new("/etc/shoal.toml");
        disk.replace(path, b"one")
            .expect("writing to the simulated disk cannot fail");

        let first = disk.stamp(path).expect("the file was written");
        disk.append(path, b" two")
            .expect("writing to the simulated disk cannot fail");
        let appended = disk.stamp(path).expect("the file was written");
        disk.replace(path, b"one two")
            .expect("writing to the simulated disk cannot fail");
        let replaced = disk.stamp(path).expect("the file was written");

        assert_eq!(disk.read(path).expect("the file was written"), b"one two");
        assert_eq!(first.identity, appended.identity);
        assert_eq!((appended.length, replaced.length), (7, 7));
        assert_ne!(appended, replaced);
    }

    #[test]
    fn a_folder_lists_its_own_files_by_name() {
        let disk = MemoryDisk::new("host", Trace::default());
        for path in ["/a/z", "/a/b", "/a/deeper/c", "/d"] {
            disk.replace(Path::new(path), b"")
                .expect("writing to the simulated disk cannot fail");
        }

        assert_eq!(
            disk.list(Path::new("/a")).expect("the folder has files"),
            [Path::new("/a/b"), Path::new("/a/z")]
        );
        assert_eq!(
            disk.list(Path::new("/e"))
                .expect_err("there is no such folder")
                .kind(),
            io::ErrorKind::NotFound
        );
    }

    #[test]
    fn a_power_cut_keeps_synced_writes_and_may_lose_others() {
        let disk = MemoryDisk::new("host", Trace::default());
        let path = Path::new("/var/lib/shoal/node.redb");
        let file = disk
            .open(path)
            .expect("opening a file on the simulated disk cannot fail");

        let old = [1; 4 * SECTOR];
        let new = [2; 4 * SECTOR];
        file.write_at(0, &old)
            .expect("writing to the simulated disk cannot fail");
        file.sync().expect("syncing the simulated disk cannot fail");
        file.write_at(0, &new)
            .expect("writing to the simulated disk cannot fail");

        let after = |seed| {
            let files = disk.surviving_files(Some(&mut SeededRng::named(seed, "power")));
            files
                .by_path
                .get(path)
                .map(|file| file.content.iter().filter(|byte| **byte == 2).count() / SECTOR)
                .expect("it is there")
        };

        let found: std::collections::BTreeSet<usize> = (0..60).map(after).collect();
        assert_eq!(found, std::collections::BTreeSet::from([0, 1, 2, 3, 4]));

        disk.restore(disk.surviving_files(None));
        assert_eq!(
            disk.read(path).expect("it is there"),
            new,
            "a process that is killed leaves what it wrote"
        );
    }

    #[test]
    fn a_file_is_opened_once_at_a_time_and_keeps_its_content() {
        let disk = MemoryDisk::new("host", Trace::default());
        let path = Path::new("/var/lib/shoal/node.redb");
        let file = disk
            .open(path)
            .expect("opening a file on the simulated disk cannot fail");
        assert_eq!(
            disk.open(path).err().map(|error| error.kind()),
            Some(io::ErrorKind::WouldBlock)
        );

        file.write_at(2, b"abc")
            .expect("writing to the simulated disk cannot fail");
        file.sync().expect("syncing the simulated disk cannot fail");
        file.resize(4)
            .expect("resizing a file on the simulated disk cannot fail");
        drop(file);

        let file = disk.open(path).expect("the file is closed");
        let mut read = [1; 4];
        file.read_at(0, &mut read).expect("it has four bytes");
        assert_eq!((&read, file.length().expect("it is there")), (b"\0\0ab", 4));
        assert_eq!(
            file.read_at(1, &mut read)
                .expect_err("it is too short")
                .kind(),
            io::ErrorKind::UnexpectedEof
        );
    }
}
