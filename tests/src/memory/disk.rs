//! The real disk, with files that are closed when their node is killed, so that its next run gets
//! their locks.

use super::host::{Close, Host};
use cluster::{Disk, DiskFile, FileStamp, lock};
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

pub(super) struct HostDisk {
    pub(super) real: Arc<dyn Disk>,
    pub(super) host: Arc<Host>,
}

type OpenFile = Mutex<Option<Box<dyn DiskFile>>>;

struct HostFile(Arc<OpenFile>);

impl Close for OpenFile {
    fn close(&self) {
        *lock(self) = None;
    }
}

impl Disk for HostDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = self.real.open(path)?;
        Ok(Box::new(HostFile(self.host.open(Mutex::new(Some(file))))))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.real.read(path)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.real.replace(path, content)
    }

    fn replace_secret(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.real.replace_secret(path, content)
    }

    fn append(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.real.append(path, content)
    }

    fn open_to_serve(&self, path: &Path) -> io::Result<(Box<dyn DiskFile>, FileStamp)> {
        self.real.open_to_serve(path)
    }

    fn create_unnamed(&self, folder: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.real.create_unnamed(folder)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.real.list(folder)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.real.remove(path)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        self.real.real_path(path)
    }

    fn stamp(&self, path: &Path) -> io::Result<FileStamp> {
        self.real.stamp(path)
    }
}

impl HostFile {
    fn with<T>(&self, work: impl FnOnce(&dyn DiskFile) -> io::Result<T>) -> io::Result<T> {
        work(
            lock(&self.0)
                .as_deref()
                .ok_or_else(|| io::Error::other("the node has been killed"))?,
        )
    }
}

impl DiskFile for HostFile {
    /// Does not wait for the disk: what a killed process has written stays in the file anyway.
    fn sync(&self) -> io::Result<()> {
        self.with(|_| Ok(()))
    }

    fn length(&self) -> io::Result<u64> {
        self.with(|file| file.length())
    }

    fn resize(&self, length: u64) -> io::Result<()> {
        self.with(|file| file.resize(length))
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.with(|file| file.read_at(offset, into))
    }

    fn write_at(&self, offset: u64, content: &[u8]) -> io::Result<()> {
        self.with(|file| file.write_at(offset, content))
    }

    fn unlock(&self) -> io::Result<()> {
        self.with(|file| file.unlock())
    }

    fn lock(&self) -> io::Result<bool> {
        self.with(|file| file.lock())
    }
}
