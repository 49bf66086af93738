//! Remembers which files a part of the configuration, such as a service, was prepared from, so that
//! it is prepared again when one of them changes.

use std::{
    cell::RefCell,
    hash::{DefaultHasher, Hasher},
    io,
    path::{Path, PathBuf},
};
use tls::ReadFile;

/// Paths with a hash of their content, which may be a private key. `None` for a file that could not
/// be read.
pub(super) struct FilesRead(Vec<(PathBuf, Option<u64>)>);

/// Reads files and records the path and content hash of each.
pub(super) struct FileLog<'r> {
    read: ReadFile<'r>,
    files: RefCell<Vec<(PathBuf, Option<u64>)>>,
}

impl FilesRead {
    /// Reads the files again, and returns whether none has changed. Blocks.
    pub(super) fn are_unchanged(&self, read: ReadFile<'_>) -> bool {
        self.0
            .iter()
            .all(|(path, before)| hash(&read(path)) == *before)
    }
}

impl<'r> FileLog<'r> {
    pub(super) fn new(read: ReadFile<'r>) -> Self {
        Self {
            read,
            files: RefCell::default(),
        }
    }

    pub(super) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let content = (self.read)(path);
        self.files
            .borrow_mut()
            .push((path.to_path_buf(), hash(&content)));
        content
    }

    pub(super) fn finish(&self) -> FilesRead {
        FilesRead(self.files.take())
    }
}

fn hash(content: &io::Result<Vec<u8>>) -> Option<u64> {
    let mut hash = DefaultHasher::new();
    hash.write(content.as_ref().ok()?);
    Some(hash.finish())
}
