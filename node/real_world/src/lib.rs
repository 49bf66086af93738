//! The production implementation of [`World`], the interface to the machine's clock, sockets, DNS
//! resolver, threads and files.
//!
//! Of a running node, only this crate calls the operating system. Callers cannot use up the last
//! file descriptors (`descriptors`).

#![expect(
    clippy::disallowed_methods,
    reason = "this is the one place that uses the operating system"
)]

pub mod address_guard;
pub mod allocator;
mod blocking;
mod descriptors;
mod directory_owner;
mod inherited;
pub mod log_output;
#[cfg_attr(not(target_os = "linux"), path = "world/no_page_cache.rs")]
pub mod page_cache;
mod random;
pub mod resolve;
mod stream;
mod tcp;
pub mod threads;
pub mod workers;
pub mod yielding;

pub use inherited::InheritedSockets;
pub use stream::{FILE_PART_MAX, PlainSocket, TunnelSocket};

use self::{
    blocking::{BlockingJob, BlockingThreads},
    descriptors::outside_reserve,
    directory_owner::DirectoryOwner,
    stream::RealStream,
    tcp::{RealListener, connect_tcp, new_socket},
};
use cluster::{
    BoxFuture, BoxStream, Disk, DiskFile, FileStamp, Listener, WorkQueue, World,
    dns::{DnsQuery, DnsResponse},
    log::NodeLog,
};
use config::unix_time;
use std::{
    io::{self, Read as _, Write as _},
    net::SocketAddr,
    os::{
        fd::{AsFd as _, AsRawFd, BorrowedFd},
        unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
    },
    panic::resume_unwind,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant, SystemTime},
};

pub struct RealWorld {
    disk: Arc<RealDisk>,
    blocking: BlockingThreads,
    inherited: Arc<InheritedSockets>,
    log: NodeLog,
}

impl RealWorld {
    #[expect(
        clippy::new_without_default,
        reason = "a process makes one world, explicitly"
    )]
    pub fn new() -> Self {
        Self {
            disk: Arc::default(),
            blocking: BlockingThreads::default(),
            inherited: Arc::default(),
            log: NodeLog::default(),
        }
    }

    pub fn with_remote_files(remote: Arc<dyn RemoteFiles>) -> Self {
        Self {
            disk: Arc::new(RealDisk {
                remote: Some(remote),
                ..RealDisk::default()
            }),
            ..Self::new()
        }
    }

    pub fn with_sockets(self, inherited: Arc<InheritedSockets>) -> Self {
        Self { inherited, ..self }
    }

    pub fn with_log(self, log: NodeLog) -> Self {
        Self { log, ..self }
    }
}

/// A source of files that are not on the disk, such as secrets in Azure Key Vault. Both methods
/// return `None` for a path on the disk.
pub trait RemoteFiles: Send + Sync {
    fn read(&self, path: &Path) -> Option<io::Result<Vec<u8>>>;
    fn stamp(&self, path: &Path) -> Option<io::Result<FileStamp>>;
}

/// Blocks until a future is done. It runs on a thread and a runtime of its own, so the caller may
/// be on any thread.
pub fn run_on_own_thread<T: Send>(future: impl Future<Output = T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let running = thread::Builder::new()
            .name("apart".into())
            .spawn_scoped(scope, || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()?;
                let done = runtime.block_on(future);

                // A lookup of a name may still be running.
                runtime.shutdown_background();
                Ok(done)
            })?;
        running.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

impl World for RealWorld {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_time(&self) -> SystemTime {
        SystemTime::now()
    }

    fn random_u64(&self) -> u64 {
        random::random_numbers::<1>()[0]
    }

    fn random_triple(&self) -> [u64; 3] {
        random::random_numbers()
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            Ok(Box::new(RealListener::open(address, &self.inherited)?) as Box<dyn Listener>)
        })
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            let socket = outside_reserve(new_socket(address)?)?;
            Ok(Box::new(RealStream::connected(connect_tcp(socket, address).await?)) as BoxStream)
        })
    }

    fn connect_peer(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            let socket = new_socket(address)?;
            Ok(Box::new(RealStream::connected(connect_tcp(socket, address).await?)) as BoxStream)
        })
    }

    fn connect_socket<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            let stream = outside_reserve(tokio::net::UnixStream::connect(path).await?)?;
            Ok(Box::new(RealStream::connected(stream)) as BoxStream)
        })
    }

    fn source_address(&self, address: SocketAddr) -> io::Result<std::net::IpAddr> {
        // Connecting a datagram socket only looks up the route.
        let domain = socket2::Domain::for_address(address);
        let socket = socket2::Socket::new(domain, socket2::Type::DGRAM, None)?;
        socket.connect(&address.into())?;
        Ok(std::net::UdpSocket::from(socket).local_addr()?.ip())
    }

    fn lookup<'a>(
        &'a self,
        servers: &'a [SocketAddr],
        question: &'a DnsQuery,
    ) -> BoxFuture<'a, DnsResponse> {
        Box::pin(resolve::lookup(self, servers, question))
    }

    fn offload(&self, work: BlockingJob) -> BoxFuture<'_, ()> {
        Box::pin(self.blocking.run(work))
    }

    fn offload_in_order(&self, kind: WorkQueue, work: BlockingJob) -> BoxFuture<'_, ()> {
        Box::pin(self.blocking.run_in_order(kind, work))
    }

    fn repeat_on_thread(&self, mut look: Box<dyn FnMut() -> Option<Duration> + Send>) {
        let repeat = move || {
            while let Some(pause) = look() {
                thread::sleep(pause);
            }
        };

        // A node that cannot start another thread still serves, and its metrics show no bound.
        let _ = thread::Builder::new().name("memory".into()).spawn(repeat);
    }

    fn log(&self) -> &NodeLog {
        &self.log
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }
}

/// The largest file that is read whole: more than any configuration, certificate or token needs. It
/// stops the reading of an endless device.
const FILE_MAX: u64 = 64 << 20;

#[derive(Default)]
struct RealDisk {
    remote: Option<Arc<dyn RemoteFiles>>,
    owner: DirectoryOwner,
}

/// The permissions of a file with secrets in it.
const OWNER_ONLY: u32 = 0o600;

/// Returns the temporary path to which a file is written before it is renamed to `path`.
fn temporary_path(path: &Path) -> PathBuf {
    let mut beside = path.as_os_str().to_owned();
    beside.push(".new");
    beside.into()
}

fn replace(path: &Path, content: &[u8], mode: u32, owner: &DirectoryOwner) -> io::Result<()> {
    let beside = temporary_path(path);

    // A temporary file from an earlier attempt may be readable by other users, or be a link.
    std::fs::remove_file(&beside).or_else(cluster::unless_missing)?;

    let mut file = owner.create(&beside, mode)?;
    let written = file
        .write_all(content)
        .and_then(|()| file.sync_all())
        .and_then(|()| std::fs::rename(&beside, path));
    if let Err(error) = written {
        // An incomplete file is of no use, and the disk may be full.
        let _ = std::fs::remove_file(&beside);
        return Err(error);
    }

    // The rename itself is durable only once its folder is.
    match path
        .parent()
        .filter(|directory| !directory.as_os_str().is_empty())
    {
        Some(directory) => std::fs::File::open(directory)?.sync_all(),
        None => Ok(()),
    }
}

/// How long to wait for a file lock. Backups and commands of operators hold it for as long as they
/// read the file.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(2);

struct RealFile {
    file: std::fs::File,
    path: PathBuf,
    is_local: bool,
}

impl DiskFile for RealFile {
    fn length(&self) -> io::Result<u64> {
        self.file.metadata().map(|meta| meta.len())
    }

    fn stamp(&self) -> io::Result<Option<FileStamp>> {
        stamp_of(&self.file.metadata()?).map(Some)
    }

    fn local(&self) -> Option<BorrowedFd<'_>> {
        self.is_local.then(|| self.file.as_fd())
    }

    fn resize(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(into, offset)
    }

    fn write_at(&self, offset: u64, content: &[u8]) -> io::Result<()> {
        self.file.write_all_at(content, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn unlock(&self) -> io::Result<()> {
        match self.file.unlock() {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            unlocked => unlocked,
        }
    }

    fn lock(&self) -> io::Result<bool> {
        let begun = Instant::now();
        let locked = loop {
            match self.file.try_lock() {
                Err(std::fs::TryLockError::WouldBlock) if begun.elapsed() < LOCK_TIMEOUT => {
                    thread::sleep(LOCK_RETRY_INTERVAL)
                }
                locked => break locked,
            }
        };

        match locked {
            Ok(()) => {}
            Err(std::fs::TryLockError::WouldBlock) => return Err(io::ErrorKind::WouldBlock.into()),
            // Some network file systems have no locks. There the operator has to make sure that
            // each node has a folder of its own.
            Err(std::fs::TryLockError::Error(error))
                if error.kind() == io::ErrorKind::Unsupported => {}
            Err(std::fs::TryLockError::Error(error)) => return Err(error),
        }

        // The process that held the lock may have replaced the file.
        let ours = self.file.metadata()?;
        let there = std::fs::metadata(&self.path).ok();
        let is_there =
            there.is_some_and(|there| (there.dev(), there.ino()) == (ours.dev(), ours.ino()));
        if !is_there {
            self.unlock()?;
        }

        Ok(is_there)
    }
}

impl Disk for RealDisk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        if let Some(read) = self.remote.as_ref().and_then(|remote| remote.read(path)) {
            return read;
        }

        let mut content = Vec::new();
        std::fs::File::open(path)?
            .take(FILE_MAX + 1)
            .read_to_end(&mut content)?;
        if content.len() as u64 > FILE_MAX {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                "file is larger than 64 MiB",
            ));
        }

        Ok(content)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        config::ConfigSource::real_path(&config::OsSource::default(), path)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        replace(path, content, 0o666, &self.owner)
    }

    fn replace_secret(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        replace(path, content, OWNER_ONLY, &self.owner)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        if let Some(directory) = path
            .parent()
            .filter(|directory| !directory.as_os_str().is_empty())
            && !directory.exists()
        {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)?;
            self.owner.adopt_directory(directory);
        }

        let existing = || {
            std::fs::OpenOptions::new()
                .read(true)
                .write(true)
                .open(path)
        };

        let opened = match existing() {
            // Another process may create it at the same time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => self
                .owner
                .create(path, OWNER_ONLY)
                .or_else(|error| existing().or(Err(error))),
            opened => opened,
        };

        let file = match opened {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied
                ) =>
            {
                std::fs::File::open(path).map_err(|_| error)?
            }
            opened => opened?,
        };

        let file = RealFile {
            file,
            path: path.into(),
            is_local: false,
        };

        if file.lock()? {
            Ok(Box::new(file))
        } else {
            Err(io::ErrorKind::WouldBlock.into())
        }
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn append(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(path)?
            .write_all(content)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut entries = config::ConfigSource::list(&config::OsSource::default(), directory)?;
        entries.sort();
        Ok(entries)
    }

    fn stamp(&self, path: &Path) -> io::Result<FileStamp> {
        if let Some(stamp) = self.remote.as_ref().and_then(|remote| remote.stamp(path)) {
            return stamp;
        }
        stamp_of(&std::fs::metadata(path)?)
    }

    fn keep_owner_of(&self, directory: &Path) {
        self.owner.set(directory);
    }

    fn open_to_serve(&self, path: &Path) -> io::Result<(Box<dyn DiskFile>, FileStamp)> {
        // Opening a named pipe would block.
        let kind = std::fs::symlink_metadata(path)?.file_type();
        if !kind.is_file() {
            return Err(if kind.is_dir() {
                io::ErrorKind::IsADirectory
            } else {
                io::ErrorKind::NotFound
            }
            .into());
        }

        let file = outside_reserve(std::fs::File::open(path)?)?;

        // Linux tells where an open file is. Elsewhere the path is resolved once more.
        let opened = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))
            .or_else(|_| self.real_path(path))?;
        let meta = file.metadata()?;

        // Linux adds a word to the name if a new version has just taken the place of the file.
        let is_replaced = || {
            opened
                .as_os_str()
                .as_encoded_bytes()
                .strip_suffix(b" (deleted)")
                == Some(path.as_os_str().as_encoded_bytes())
        };

        if !meta.is_file() || opened != path && !is_replaced() {
            return Err(io::ErrorKind::NotFound.into());
        }

        Ok((
            Box::new(RealFile {
                is_local: page_cache::is_local(&file),
                file,
                path: path.into(),
            }),
            stamp_of(&meta)?,
        ))
    }

    fn open_cached(&self, path: &Path) -> io::Result<(Box<dyn DiskFile>, FileStamp)> {
        let file = outside_reserve(page_cache::open(path)?)?;
        let stamp = stamp_of(&file.metadata()?)?;
        Ok((
            Box::new(RealFile {
                file,
                path: path.into(),
                is_local: true,
            }),
            stamp,
        ))
    }

    fn create_unnamed(&self, directory: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(RealFile {
            file: outside_reserve(unnamed_file(directory)?)?,
            path: PathBuf::new(),
            is_local: false,
        }))
    }

    fn cached_real_path(&self, path: &Path) -> io::Result<PathBuf> {
        page_cache::real_path(path)
    }
}

fn unnamed_file(directory: &Path) -> io::Result<std::fs::File> {
    let mut options = std::fs::OpenOptions::new();
    options.read(true).write(true).mode(OWNER_ONLY);
    #[cfg(target_os = "linux")]
    if let Ok(file) = options
        .clone()
        .custom_flags(rustix::fs::OFlags::TMPFILE.bits() as i32)
        .open(directory)
    {
        return Ok(file);
    }

    // Without `O_TMPFILE`, the file has a name while it is still empty.
    let path = directory.join(format!(".shoal-{:016x}", random::random_numbers::<1>()[0]));
    let file = options.create_new(true).open(&path)?;
    std::fs::remove_file(path).map(|()| file)
}

fn stamp_of(meta: &std::fs::Metadata) -> io::Result<FileStamp> {
    let modified = unix_time(meta.modified()?);
    let changed = Duration::new(
        meta.ctime().try_into().unwrap_or(0),
        meta.ctime_nsec().try_into().unwrap_or(0),
    );
    Ok(FileStamp {
        modified,
        changed,
        length: meta.len(),
        identity: meta.ino(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::offload_in_order;
    use std::os::unix::fs::PermissionsExt;
    use std::time::UNIX_EPOCH;

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path)
            .expect("a file")
            .permissions()
            .mode()
            & 0o777
    }

    #[test]
    fn a_file_that_is_overwritten_with_the_same_size_and_time_has_another_stamp() {
        let disk = RealWorld::new().disk();
        let file = tempfile::NamedTempFile::new().expect("a file");
        let overwrite = |content: &[u8]| {
            file.as_file()
                .write_all_at(content, 0)
                .and_then(|()| file.as_file().set_modified(UNIX_EPOCH))
                .expect("it can be written");
            disk.stamp(file.path()).expect("it exists")
        };

        let before = overwrite(b"old");

        // The clock of the file system ticks every few milliseconds.
        assert!((0..1_000_000).any(|_| overwrite(b"new") != before));
    }

    #[tokio::test]
    async fn a_work_queue_does_not_wait_for_another_one() {
        let world = Arc::new(RealWorld::new());
        let (free, hangs) = std::sync::mpsc::channel::<()>();
        let writing = tokio::spawn({
            let world = world.clone();
            async move {
                offload_in_order(&*world, WorkQueue::RecordStore, move || {
                    hangs.recv().is_ok()
                })
                .await
            }
        });
        assert!(offload_in_order(&*world, WorkQueue::Records, || true).await);

        free.send(()).expect("it waits");
        assert!(writing.await.expect("it ends"));
    }

    #[tokio::test]
    async fn a_work_queue_has_one_thread_which_survives_a_panic() {
        let world = Arc::new(RealWorld::new());
        let mut threads = Vec::new();
        for turn in 0..20 {
            let world = world.clone();
            let work = move || {
                assert_ne!(turn, 10, "a bug");
                thread::current().id()
            };

            threads.push(tokio::spawn(async move {
                offload_in_order(&*world, WorkQueue::Records, work).await
            }));
        }

        let threads = futures_util::future::join_all(threads).await;
        let done: Vec<_> = threads.into_iter().flatten().collect();
        assert_eq!(done, [done[0]; 19]);
        assert_ne!(done[0], thread::current().id());
    }

    #[test]
    fn only_the_owner_can_read_files_with_secrets() {
        let directory = tempfile::tempdir().expect("a folder");
        let opened = directory.path().join("state/node.redb");
        let replaced = directory.path().join("root.key");
        drop(RealDisk::default().open(&opened).expect("a file"));

        // A temporary file from an earlier attempt is replaced and not reused.
        std::fs::write(directory.path().join("root.key.new"), "old").expect("a file");
        RealDisk::default()
            .replace_secret(&replaced, b"secret")
            .expect("a file");

        assert_eq!(
            (
                mode(&opened),
                mode(&replaced),
                mode(opened.parent().expect("a folder"))
            ),
            (0o600, 0o600, 0o700)
        );
        assert_eq!(
            RealDisk::default().read(&replaced).expect("a file"),
            b"secret"
        );
    }

    #[test]
    fn an_open_file_is_locked() {
        let directory = tempfile::tempdir().expect("a folder");
        let path = directory.path().join("node.redb");
        let file = RealDisk::default().open(&path).expect("a file");
        assert_eq!(
            RealDisk::default()
                .open(&path)
                .err()
                .map(|error| error.kind()),
            Some(io::ErrorKind::WouldBlock)
        );

        file.write_at(3, b"abc")
            .expect("a file that can be written");
        let mut read = [0; 6];
        file.read_at(0, &mut read).expect("six bytes");
        assert_eq!(&read, b"\0\0\0abc");
        assert_eq!(
            file.read_at(1, &mut read).expect_err("only five").kind(),
            io::ErrorKind::UnexpectedEof
        );

        file.resize(1).expect("a file that can be cut");
        assert_eq!(file.length().expect("a length"), 1);

        file.unlock().expect("it was locked by us");
        let other = RealDisk::default().open(&path).expect("it is not locked");
        assert_eq!(
            file.lock().expect_err("it is locked by another").kind(),
            io::ErrorKind::WouldBlock
        );

        drop(other);
        assert!(file.lock().expect("it is not locked"));
        assert!(RealDisk::default().open(&path).is_err());

        file.unlock().expect("it was locked by us");
        RealDisk::default()
            .replace_secret(&path, b"other")
            .expect("a file");
        assert!(
            !file.lock().expect("it is not locked"),
            "another file is there now"
        );
        assert!(RealDisk::default().open(&path).is_ok());
    }
}
