//! Keeps the last file descriptors of the process for links to peers, the admin API and the node's
//! own files, so that callers cannot cut a node off from its cluster and its operators.
//!
//! The kernel always hands out the lowest free number, so nothing has to be counted: a descriptor
//! with one of the highest numbers comes from the reserve.

use rustix::io::{Errno, fcntl_dupfd_cloexec};
use std::{
    io,
    os::fd::{AsFd, AsRawFd as _},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

const RESERVE_MIN: u64 = 16;
const RESERVE_MAX: u64 = 1_024;

/// The limit can be changed while the process runs, so it is read again for each descriptor whose
/// number is a multiple of this.
const LIMIT_READ_EVERY: u64 = 64;

/// The lowest number in the reserve, which belongs to the process like the descriptors themselves.
static RESERVE_START: AtomicU64 = AtomicU64::new(0);

/// Returns what was opened for a caller, or closes it if it has taken a reserved descriptor.
pub(super) fn outside_reserve<T: AsFd>(opened: T) -> io::Result<T> {
    let number = number_of(&opened);
    if number < reserve_start_for(number) {
        Ok(opened)
    } else {
        Err(Errno::MFILE.into())
    }
}

/// Fails if only reserved descriptors are free. `open` is any open descriptor.
pub(super) fn require_unreserved(open: &impl AsFd) -> io::Result<()> {
    outside_reserve(fcntl_dupfd_cloexec(open, 0)?).map(drop)
}

/// Fails if only the upper half of the reserve is free. `open` is any open descriptor.
pub(super) fn require_half_of_reserve(open: &impl AsFd) -> io::Result<()> {
    let number = number_of(&fcntl_dupfd_cloexec(open, 0)?);
    if number < reserve_start_for(number) || number < limit() - reserved_of(limit()) / 2 {
        Ok(())
    } else {
        Err(Errno::MFILE.into())
    }
}

/// Whether half of the descriptors for callers were in use when this one was opened.
pub(super) fn is_beyond_half(opened: &impl AsFd) -> bool {
    let number = number_of(opened);
    2 * number >= reserve_start_for(number)
}

fn number_of(opened: &impl AsFd) -> u64 {
    opened.as_fd().as_raw_fd().unsigned_abs().into()
}

fn reserve_start_for(number: u64) -> u64 {
    let known = RESERVE_START.load(Relaxed);
    if number < known && !number.is_multiple_of(LIMIT_READ_EVERY) {
        return known;
    }

    let limit = limit();
    let start = limit - reserved_of(limit);
    RESERVE_START.store(start, Relaxed);
    start
}

fn limit() -> u64 {
    rlimit::Resource::NOFILE.get_soft().unwrap_or(u64::MAX)
}

fn reserved_of(limit: u64) -> u64 {
    (limit / 8).clamp(RESERVE_MIN, RESERVE_MAX).min(limit / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_an_eighth_of_the_limit_within_bounds() {
        assert_eq!(
            [32, 64, 256, 1_024, 1 << 20].map(reserved_of),
            [8, 16, 32, 128, 1_024]
        );
    }
}
