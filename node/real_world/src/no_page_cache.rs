//! Takes the place of `page_cache.rs` on systems other than Linux, where all files are read by the
//! threads for blocking work.

use std::{
    fs::File,
    io::{self, ErrorKind::Unsupported},
    ops::Range,
    os::fd::BorrowedFd,
    path::{Path, PathBuf},
};

pub(super) fn is_local(_file: &File) -> bool {
    false
}

pub(super) fn open(_path: &Path) -> io::Result<File> {
    Err(Unsupported.into())
}

pub(super) fn real_path(_path: &Path) -> io::Result<PathBuf> {
    Err(Unsupported.into())
}

pub fn read(_file: BorrowedFd<'_>, _part: Range<u64>) -> Option<Vec<u8>> {
    None
}

pub fn private_file() -> io::Result<File> {
    Err(Unsupported.into())
}

pub(super) fn send(
    _socket: BorrowedFd<'_>,
    _file: BorrowedFd<'_>,
    _part: Range<u64>,
) -> io::Result<usize> {
    Err(Unsupported.into())
}
