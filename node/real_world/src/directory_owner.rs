//! Gives the files that root creates in a node's `state_dir` to the owner of that directory.
//!
//! Only what has just been created changes its owner, and only inside the real directory, so a link
//! there gains its owner nothing.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown, lchown},
    path::{Path, PathBuf},
    sync::OnceLock,
};

const ROOT: u32 = 0;

/// The real path of the directory, its user and its group. Unset unless it exists and belongs to
/// another user than root.
#[derive(Default)]
pub(super) struct DirectoryOwner(OnceLock<(PathBuf, u32, u32)>);

impl DirectoryOwner {
    pub(super) fn set(&self, directory: &Path) {
        if let (Ok(real), Ok(meta)) = (directory.canonicalize(), directory.metadata())
            && meta.uid() != ROOT
        {
            self.0.get_or_init(|| (real, meta.uid(), meta.gid()));
        }
    }

    /// Creates a file that does not exist yet.
    pub(super) fn create(&self, path: &Path, mode: u32) -> io::Result<File> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)?;

        let Some((directory, user, group)) = self.0.get() else {
            return Ok(file);
        };
        let meta = file.metadata()?;

        // Linux tells where an open file is, whatever has become of its path meanwhile.
        let real = || {
            std::fs::read_link(format!(
                "/proc/self/fd/{}",
                std::os::fd::AsRawFd::as_raw_fd(&file)
            ))
            .or_else(|_| path.canonicalize())
        };

        if meta.uid() == ROOT && real()?.starts_with(directory) {
            // Root in a container may lack the right. A node that cannot read the file says so.
            let _ = fchown(&file, Some(*user), Some(*group));
        }

        Ok(file)
    }

    /// Changes the owner of a directory that has just been created.
    pub(super) fn adopt_directory(&self, path: &Path) {
        if let (Some((directory, user, group)), Ok(real)) = (self.0.get(), path.canonicalize())
            && real.parent() == Some(directory)
        {
            // Only root may do this, and others need not.
            let _ = lchown(real, Some(*user), Some(*group));
        }
    }
}
