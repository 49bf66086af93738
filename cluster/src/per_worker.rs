//! State that every request writes, kept once for each worker thread so that cores do not wait for
//! each other.

use std::{
    cell::Cell,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// The number of per-thread slots. Further threads share a slot with another thread.
pub const WORKER_SLOTS: usize = 16;

/// One value for each worker thread. A worker writes its own value; code that needs the total reads
/// all of them.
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

    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|line| &line.0)
    }
}

/// The number of slots that [`LazyPerWorker`] allocates together.
const GROUP_SLOTS: usize = 4;

/// Per-worker values for objects of which there may be thousands. Slots are allocated in groups at
/// their first write, so an object without requests has none, and a node with few threads does not
/// pay for all slots.
#[derive(Debug, Default)]
pub struct LazyPerWorker<T>(
    [OnceLock<Box<[OwnCacheLine<T>; GROUP_SLOTS]>>; WORKER_SLOTS / GROUP_SLOTS],
);

impl<T: Default> LazyPerWorker<T> {
    #[inline]
    pub fn own(&self) -> &T {
        self.allocated(own_slot())
    }

    /// Returns the per-worker values of all other threads, beginning with the next one's, so that
    /// threads do not all turn to the same value first.
    pub fn others(&self) -> impl Iterator<Item = &T> {
        let own = own_slot();
        (1..WORKER_SLOTS).filter_map(move |step| self.existing((own + step) % WORKER_SLOTS))
    }

    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.0
            .iter()
            .filter_map(OnceLock::get)
            .flat_map(|group| group.iter())
            .map(|line| &line.0)
    }

    #[inline]
    fn allocated(&self, slot: usize) -> &T {
        &self.0[slot / GROUP_SLOTS].get_or_init(Box::default)[slot % GROUP_SLOTS].0
    }

    fn existing(&self, slot: usize) -> Option<&T> {
        Some(&self.0[slot / GROUP_SLOTS].get()?[slot % GROUP_SLOTS].0)
    }
}

/// Returns the calling thread's slot: a number below [`WORKER_SLOTS`] that stays the same for the
/// thread.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_allocates_only_its_group_of_slots() {
        let values = LazyPerWorker::<Cell<usize>>::default();
        assert_eq!(values.all().count() + values.others().count(), 0);
        values.own().set(1);
        assert_eq!(values.all().count(), GROUP_SLOTS);
        assert_eq!(values.all().map(Cell::get).sum::<usize>(), 1);
    }

    #[test]
    fn a_value_is_found_in_whichever_slot_it_was_written() {
        for slot in 0..WORKER_SLOTS {
            let values = LazyPerWorker::<Cell<usize>>::default();
            values.allocated(slot).set(1);
            assert_eq!(values.all().map(Cell::get).sum::<usize>(), 1);
            assert_eq!(
                values.others().map(Cell::get).sum::<usize>(),
                usize::from(slot != own_slot())
            );
        }
    }
}
