//! Measures the peak memory of a piece of work, in the global allocator.
//!
//! Each thread counts separately and only inside [`with_memory_count`]. All other allocations cost
//! one check of a flag.

#![expect(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

/// No fuzzed reader needs this much memory at once. A larger request ends the process before the
/// machine runs out of memory.
const SINGLE_REQUEST_MAX: usize = 256 << 20;

#[global_allocator]
static ALLOCATOR: MeteredAllocator = MeteredAllocator;

struct MeteredAllocator;

struct MemoryCount {
    on: Cell<bool>,
    held: Cell<isize>,
    most: Cell<isize>,
}

thread_local! {
    // Const and without a destructor, so that it can be read at any time in the life of the thread.
    static COUNT: MemoryCount =
        const { MemoryCount { on: Cell::new(false), held: Cell::new(0), most: Cell::new(0) } };
}

/// Runs `work` and counts the memory that it holds, starting at zero.
pub(crate) fn with_memory_count<T>(work: impl FnOnce() -> T) -> T {
    let _off = MeteringGuard::new();
    work()
}

/// Peak memory in bytes since the last call.
pub(crate) fn take_peak() -> usize {
    COUNT
        .with(|count| count.most.replace(0))
        .max(0)
        .cast_unsigned()
}

struct MeteringGuard;

impl MeteringGuard {
    fn new() -> Self {
        COUNT.with(|count| {
            count.held.set(0);
            count.on.set(true);
        });
        Self
    }
}

impl Drop for MeteringGuard {
    fn drop(&mut self) {
        COUNT.with(|count| count.on.set(false));
    }
}

fn add_held(by: isize) {
    let _ = COUNT.try_with(|count| {
        if count.on.get() {
            let held = count.held.get() + by;
            count.held.set(held);
            count.most.set(count.most.get().max(held));
            if by > SINGLE_REQUEST_MAX.cast_signed() {
                count.on.set(false);
                super::abort_with_finding(&format!("it asks for {by} bytes at once"));
            }
        }
    });
}

fn size(layout: Layout) -> isize {
    // No layout is larger than the largest isize.
    layout.size().cast_signed()
}

// SAFETY: all calls are passed to the system's allocator with unchanged arguments.
unsafe impl GlobalAlloc for MeteredAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        add_held(size(layout));

        // SAFETY: the caller fulfils the contract of the system's allocator.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        add_held(-size(layout));

        // SAFETY: the caller fulfils the contract of the system's allocator.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        add_held(size(layout));

        // SAFETY: the caller fulfils the contract of the system's allocator.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new: usize) -> *mut u8 {
        add_held(new.cast_signed() - size(layout));

        // SAFETY: the caller fulfils the contract of the system's allocator.
        unsafe { System.realloc(pointer, layout, new) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_memory_is_measured() {
        take_peak();
        with_memory_count(|| {
            drop(Vec::<u8>::with_capacity(1_000));
            let mut grows = Vec::<u8>::with_capacity(300);
            grows.reserve_exact(500);
            drop(Vec::<u8>::with_capacity(400));
        });

        drop(Vec::<u8>::with_capacity(5_000));
        assert_eq!(take_peak(), 1_000);
        assert_eq!(take_peak(), 0);
    }

    #[test]
    fn a_panic_ends_the_measurement() {
        take_peak();
        let _ = std::panic::catch_unwind(|| {
            with_memory_count(|| std::panic::resume_unwind(Box::new(())))
        });
        let before = take_peak();
        drop(Vec::<u8>::with_capacity(50_000));
        assert!(before < 1_000 && take_peak() == 0);
    }
}
