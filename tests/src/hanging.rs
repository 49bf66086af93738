//! A `World` whose disk a test can make hang, or panic when a file is read.

use crate::real_world::pass_to_real;
use cluster::{Disk, DiskFile, FileStamp, World};
use real_world::RealWorld;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex},
};

#[derive(Clone)]
pub struct HangingWorld {
    real: Arc<RealWorld>,
    disk: Arc<HangingDisk>,
}

struct HangingDisk {
    real: Arc<dyn Disk>,
    answers: Arc<Answers>,
    panics_at: Mutex<Option<PathBuf>>,
}

struct HangingFile {
    real: Box<dyn DiskFile>,
    answers: Arc<Answers>,
}

#[derive(Default)]
struct Answers {
    hangs: Mutex<bool>,
    again: Condvar,
}

impl Answers {
    fn hang(&self, hangs: bool) {
        *self
            .hangs
            .lock()
            .expect("no test panics while it holds this") = hangs;
        self.again.notify_all();
    }

    fn wait(&self) {
        let hangs = self
            .hangs
            .lock()
            .expect("no test panics while it holds this");
        drop(
            self.again
                .wait_while(hangs, |hangs| *hangs)
                .expect("no test panics while it holds this"),
        );
    }
}

/// No disk operation returns until this is dropped.
pub struct Hanging(Arc<Answers>);

impl Drop for Hanging {
    fn drop(&mut self) {
        self.0.hang(false);
    }
}

impl HangingWorld {
    #[expect(
        clippy::new_without_default,
        reason = "a world is made on purpose, once"
    )]
    pub fn new() -> Self {
        let real = Arc::new(RealWorld::new());
        let disk = Arc::new(HangingDisk {
            real: real.disk(),
            answers: Arc::default(),
            panics_at: Mutex::default(),
        });
        Self { real, disk }
    }

    /// Makes reading `file` panic from now on, to imitate a library that panics on the file's
    /// content.
    pub fn panic_at(&self, file: Option<PathBuf>) {
        *self
            .disk
            .panics_at
            .lock()
            .expect("no test panics while it holds this") = file;
    }

    pub fn hang(&self) -> Hanging {
        self.disk.answers.hang(true);
        Hanging(self.disk.answers.clone())
    }
}

/// Whether the path is one of the kernel's virtual files, which are not on the disk.
fn is_told_by_the_kernel(path: &Path) -> bool {
    ["/proc", "/sys"]
        .iter()
        .any(|folder| path.starts_with(folder))
}

impl Disk for HangingDisk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        if is_told_by_the_kernel(path) {
            return self.real.read(path);
        }

        let panics = self
            .panics_at
            .lock()
            .expect("no test panics while it holds this")
            .as_deref()
            == Some(path);
        assert!(!panics, "a bug on purpose");
        self.answers.wait();

        self.real.read(path)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        self.real.real_path(path)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.answers.wait();
        self.real.replace(path, content)
    }

    fn replace_secret(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.answers.wait();
        self.real.replace_secret(path, content)
    }

    fn append(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.answers.wait();
        self.real.append(path, content)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.answers.wait();
        let real = self.real.open(path)?;
        Ok(Box::new(HangingFile {
            real,
            answers: self.answers.clone(),
        }))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        if is_told_by_the_kernel(folder) {
            return self.real.list(folder);
        }
        self.answers.wait();
        self.real.list(folder)
    }

    fn stamp(&self, path: &Path) -> io::Result<FileStamp> {
        self.answers.wait();
        self.real.stamp(path)
    }
}

impl DiskFile for HangingFile {
    fn length(&self) -> io::Result<u64> {
        self.answers.wait();
        self.real.length()
    }

    fn resize(&self, length: u64) -> io::Result<()> {
        self.answers.wait();
        self.real.resize(length)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.answers.wait();
        self.real.read_at(offset, into)
    }

    fn write_at(&self, offset: u64, content: &[u8]) -> io::Result<()> {
        self.answers.wait();
        self.real.write_at(offset, content)
    }

    fn sync(&self) -> io::Result<()> {
        self.answers.wait();
        self.real.sync()
    }

    fn unlock(&self) -> io::Result<()> {
        self.answers.wait();
        self.real.unlock()
    }

    fn lock(&self) -> io::Result<bool> {
        self.answers.wait();
        self.real.lock()
    }
}

impl World for HangingWorld {
    pass_to_real!(
        now,
        wall_time,
        random_u64,
        listen,
        connect,
        lookup,
        offload,
        offload_in_order,
        log
    );

    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }
}
