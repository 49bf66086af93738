//! A mock machine for a node. The test supplies the kernel's files, such as those in `/proc`, and
//! triggers each check of memory usage.

use crate::{Gateway, gateway::read, real_world::pass_to_real, wait::until};
use cluster::{BoxFuture, BoxStream, Disk, DiskFile, FileStamp, World, lock};
use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

type Look = Box<dyn FnMut() -> Option<Duration> + Send>;

pub struct Machine {
    real: Arc<dyn World>,
    files: Arc<KernelFiles>,
    look: Mutex<Option<Look>>,
    /// How far the clock is ahead of the real one.
    skipped: Mutex<Duration>,
}

/// A mock of the kernel's files, such as those in `/proc`. Only files that the test has written
/// exist.
#[derive(Default)]
struct KernelFiles(Mutex<HashMap<PathBuf, String>>);

impl Machine {
    /// Starts a node from a text, as [`Gateway::start`] does.
    pub async fn start(text: &str) -> (Arc<Self>, Gateway) {
        let machine = Arc::new(Self {
            real: crate::world(),
            files: Arc::default(),
            look: Mutex::default(),
            skipped: Mutex::default(),
        });

        let gateway = read(text).unwrap_or_else(|problems| panic!("{problems}"));
        let running = node::start(machine.clone(), gateway)
            .await
            .unwrap_or_else(|error| panic!("{error}"));
        until("the node watches its memory", || {
            lock(&machine.look).is_some()
        })
        .await;

        (machine, Gateway::from_node(running))
    }

    pub fn write(&self, path: &str, text: &str) {
        lock(&self.files.0).insert(path.into(), text.into());
    }

    pub fn remove_files(&self) {
        lock(&self.files.0).clear();
    }

    pub fn skip(&self, span: Duration) {
        *lock(&self.skipped) += span;
    }

    /// Sets the node's resident memory to `mebibytes`, and triggers a memory check. Returns false
    /// if the node has stopped checking.
    pub fn uses(&self, mebibytes: u64) -> bool {
        let kibibytes = mebibytes * 1024;
        self.write(
            "/proc/self/status",
            &format!("Name:\tshoal\nVmRSS:\t {kibibytes} kB\nRssAnon:\t {kibibytes} kB\n"),
        );
        self.look()
    }

    pub fn look(&self) -> bool {
        lock(&self.look).as_mut().and_then(|look| look()).is_some()
    }
}

impl World for Machine {
    pass_to_real!(wall_time, random_u64, listen, connect, lookup, offload, log);

    fn now(&self) -> Instant {
        self.real.now() + *lock(&self.skipped)
    }

    fn connect_socket<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<BoxStream>> {
        self.real.connect_socket(path)
    }

    fn repeat_on_thread(&self, look: Look) {
        *lock(&self.look) = Some(look);
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.files.clone()
    }
}

impl Disk for KernelFiles {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        lock(&self.0)
            .get(path)
            .map(|text| text.clone().into_bytes())
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn replace(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn replace_secret(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn append(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn open(&self, _: &Path) -> io::Result<Box<dyn DiskFile>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn stamp(&self, _: &Path) -> io::Result<FileStamp> {
        Err(io::ErrorKind::NotFound.into())
    }
}
