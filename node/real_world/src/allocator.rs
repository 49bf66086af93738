//! Asks the allocator of the process to return freed memory to the system.
//!
//! The allocator does that by itself only while it is in use, so an idle node would keep what a
//! spike or a large configuration has left.

use std::sync::OnceLock;

static RELEASE: OnceLock<fn()> = OnceLock::new();

/// The program that chooses the allocator calls this once.
pub fn set_memory_release(release: fn()) {
    RELEASE.get_or_init(|| release);
}

pub fn release_freed_memory() {
    if let Some(release) = RELEASE.get() {
        release();
    }
}
