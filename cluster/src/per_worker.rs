//! State that every request writes, kept once for each worker thread so that cores do not wait for each other.

use std::{
    cell::Cell,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// Further threads share a slot with another one.
pub const WORKER_SLOTS: usize = 16;

/// A worker writes its own value; whatever needs the total reads all of them.
#[derive(Debug, Default)]
pub struct PerWorker<T>([OwnCacheLine<T>; WORKER_SLOTS]);

#[derive(Debug, Default)]
#[repr(align(64))]
struct OwnCacheLine<T>(T);

impl<T> PerWorker<T> {
    #[inline]
    pub fn own(&self) -> &T {
        &self.0[own_slot()].0
    }

    /// The values of all other threads, beginning with the next one's, so that threads do not all turn to the same.
    pub fn others(&self) -> impl Iterator<Item = &T> {
        let own = own_slot();
        (1..WORKER_SLOTS).map(move |step| &self.0[(own + step) % WORKER_SLOTS].0)
    }

    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|line| &line.0)
    }
}

/// The same for objects of which there may be thousands that get no requests: the values are made at the first write.
#[derive(Debug, Default)]
pub struct LazyPerWorker<T>(OnceLock<Box<PerWorker<T>>>);

impl<T: Default> LazyPerWorker<T> {
    #[inline]
    pub fn own(&self) -> &T {
        self.0.get_or_init(Box::default).own()
    }

    pub fn others(&self) -> impl Iterator<Item = &T> {
        self.0.get().into_iter().flat_map(|values| values.others())
    }

    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.0.get().into_iter().flat_map(|values| values.all())
    }
}

/// A number below [`WORKER_SLOTS`] that stays the same for a thread.
#[inline]
pub fn own_slot() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static SLOT: Cell<usize> = const { Cell::new(usize::MAX) });
    SLOT.with(|slot| {
        if slot.get() == usize::MAX {
            slot.set(NEXT.fetch_add(1, Relaxed) % WORKER_SLOTS);
        }
        slot.get() % WORKER_SLOTS
    })
}
