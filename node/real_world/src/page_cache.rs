//! File operations that fail instead of waiting for a disk, so that a worker thread may run them.
//! They need Linux 5.12.

use rustix::{
    fs::{CWD, MemfdFlags, Mode, OFlags, ResolveFlags, fstatfs, memfd_create, openat2},
    io::{ReadWriteFlags, preadv2},
};
use std::{
    fs::File,
    io::{self, IoSliceMut},
    ops::Range,
    os::fd::{AsRawFd as _, BorrowedFd},
    path::{Path, PathBuf},
};

/// The numbers by which statfs(2) names ext4, XFS, Btrfs, F2FS, tmpfs, overlayfs, SquashFS and
/// EROFS.
const LOCAL_FILE_SYSTEMS: [u32; 8] = [
    0xef53,
    0x5846_5342,
    0x9123_683e,
    0xf2f5_2010,
    0x0102_1994,
    0x794c_7630,
    0x7371_7368,
    0xe0f5_e1e2,
];

/// Whether the other functions here are safe for a file. NFS and FUSE may ask a server although its
/// pages are cached. Blocks.
pub(super) fn is_local(file: &File) -> bool {
    fstatfs(file).is_ok_and(|system| LOCAL_FILE_SYSTEMS.contains(&(system.f_type as u32)))
}

pub(super) fn open(path: &Path) -> io::Result<File> {
    // A named pipe may have taken the place of the file.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    Ok(openat2(
        CWD,
        path,
        flags,
        Mode::empty(),
        ResolveFlags::CACHED | ResolveFlags::NO_SYMLINKS,
    )?
    .into())
}

pub(super) fn real_path(path: &Path) -> io::Result<PathBuf> {
    let found = openat2(
        CWD,
        path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::CACHED,
    )?;

    // A missing `/proc` must not look like a missing file.
    std::fs::read_link(format!("/proc/self/fd/{}", found.as_raw_fd())).map_err(io::Error::other)
}

/// Reads as much of the beginning of `part` as is cached. `None` if that is nothing, or the file
/// system cannot tell.
pub fn read(file: BorrowedFd<'_>, part: Range<u64>) -> Option<Vec<u8>> {
    let mut piece = vec![0; (part.end - part.start) as usize];
    let length = preadv2(
        file,
        &mut [IoSliceMut::new(&mut piece)],
        part.start,
        ReadWriteFlags::NOWAIT,
    )
    .ok()?;
    piece.truncate(length);
    (length > 0).then_some(piece)
}

/// Creates a file in memory that no other program can change.
pub fn private_file() -> io::Result<File> {
    Ok(memfd_create("shoal-file-part", MemfdFlags::CLOEXEC)?.into())
}

/// Sends without copying. The kernel has no flag that keeps this from waiting for the disk, so
/// `part` must have just been read.
pub(super) fn send(
    socket: BorrowedFd<'_>,
    file: BorrowedFd<'_>,
    mut part: Range<u64>,
) -> io::Result<usize> {
    let length = (part.end - part.start) as usize;
    Ok(rustix::fs::sendfile(
        socket,
        file,
        Some(&mut part.start),
        length,
    )?)
}
