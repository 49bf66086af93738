//! A memory budget that limits the total size of a node's buffered bodies, or of its compressors.
//! Without it, many slow callers could occupy gigabytes.

use bytes::Bytes;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

/// The size of a budget on a node that has no memory limit, or a high one.
pub(crate) const TOTAL_MAX: usize = 256 << 20;

/// The part of a node's memory limit that is left for the program itself, in bytes.
const BASE: u64 = 32 << 20;

/// The largest body that counts as small, in bytes. Larger bodies may not use the last quarter of
/// the memory budget, which is kept for small ones.
const SMALL_MAX: usize = 64 << 10;
const LARGE_QUARTERS: usize = 3;

/// A limit on the total memory for bodies that a node buffers or compresses, with the number of
/// bytes in use.
#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    used: AtomicUsize,
    total: AtomicUsize,
    total_max: usize,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::with_limit(TOTAL_MAX)
    }
}

/// A reservation from the memory budget, released when it is dropped.
#[derive(Debug)]
pub struct ReservedMemory {
    size: usize,
    budget: MemoryBudget,
}

/// A buffered body that counts against the memory budget for as long as any part of it is
/// referenced.
struct HeldBody {
    bytes: Vec<u8>,
    _memory: ReservedMemory,
}

impl MemoryBudget {
    pub fn with_limit(total_max: usize) -> Self {
        Self(Arc::new(Shared {
            used: AtomicUsize::new(0),
            total: AtomicUsize::new(total_max),
            total_max,
        }))
    }

    /// Limits the budget to one of so many `parts` of what the node's memory limit leaves for
    /// requests. Reservations beyond that stay valid.
    pub fn fit_to(&self, node_bound: Option<u64>, parts: u64) {
        let share = node_bound.map_or(u64::MAX, |bound| (bound - BASE.min(bound / 2)) / parts);
        let total = share.min(self.0.total_max as u64);
        self.0.total.store(total as usize, Relaxed);
    }

    pub fn reserve(&self, size: usize) -> Option<ReservedMemory> {
        self.reserve_for_body(size, 0)
    }

    /// Reserves `size` bytes for a body of `length` bytes, or for the work on it. `None` if there
    /// is not enough memory.
    pub fn reserve_for_body(&self, size: usize, length: usize) -> Option<ReservedMemory> {
        let mut memory = ReservedMemory {
            size: 0,
            budget: self.clone(),
        };
        memory.grow_to(size, length).then_some(memory)
    }

    /// Returns how many bytes can be reserved for work on a large body.
    pub(crate) fn free_for_large(&self) -> usize {
        self.quarters(LARGE_QUARTERS).saturating_sub(self.used())
    }

    fn quarters(&self, count: usize) -> usize {
        self.0.total.load(Relaxed) / 4 * count
    }

    pub fn used(&self) -> usize {
        self.0.used.load(Relaxed)
    }
}

impl ReservedMemory {
    /// Grows the reservation to `size` bytes, for a body of `length` bytes. Returns whether there
    /// was enough memory.
    pub fn grow_to(&mut self, size: usize, length: usize) -> bool {
        self.grow_within(
            size,
            if length > SMALL_MAX {
                LARGE_QUARTERS
            } else {
                4
            },
        )
    }

    /// Like [`Self::grow_to`], for a body that is being read. Large ones leave room for the work on
    /// them, or in a flood all would be read and none finished.
    pub fn grow_for_reading(&mut self, size: usize, length: usize) -> bool {
        self.grow_within(size, if length > SMALL_MAX { 2 } else { 4 })
    }

    fn grow_within(&mut self, size: usize, quarters: usize) -> bool {
        let max = self.budget.quarters(quarters);
        let more = size.saturating_sub(self.size);

        let is_free = more == 0
            || self
                .budget
                .0
                .used
                .try_update(Relaxed, Relaxed, |used| {
                    Some(used + more).filter(|used| *used <= max)
                })
                .is_ok();
        self.size += if is_free { more } else { 0 };

        is_free
    }

    pub fn size(&self) -> usize {
        self.size
    }

    pub fn hold(self, bytes: Vec<u8>) -> Bytes {
        Bytes::from_owner(HeldBody {
            bytes,
            _memory: self,
        })
    }
}

impl AsRef<[u8]> for HeldBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for ReservedMemory {
    fn drop(&mut self) {
        self.budget.0.used.fetch_sub(self.size, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_given_until_the_bound_and_again_when_some_is_free() {
        let memory = MemoryBudget::default();
        let mut held: Vec<_> = (0..4).map(|_| memory.reserve(TOTAL_MAX / 4)).collect();
        assert!(held.iter().all(Option::is_some) && memory.reserve(1).is_none());
        held.pop();
        assert!(memory.reserve(TOTAL_MAX / 4).is_some());
    }

    #[test]
    fn the_budget_follows_the_memory_limit_of_the_node() {
        let memory = MemoryBudget::default();
        for (bound, total) in [
            (Some(128), 48),
            (Some(4096), 256),
            (Some(40), 10),
            (None, 256),
        ] {
            memory.fit_to(bound.map(|mebibytes| mebibytes << 20), 2);
            let all = memory.reserve(total << 20);
            assert!(all.is_some() && memory.reserve(1).is_none(), "{bound:?}");
        }
    }

    #[test]
    fn bodies_that_are_being_read_leave_room_for_the_work_on_them() {
        let memory = MemoryBudget::default();
        let mut read = memory.reserve(0).expect("it takes nothing");
        assert!(read.grow_for_reading(TOTAL_MAX / 2, 1 << 20));
        assert!(!read.grow_for_reading(TOTAL_MAX / 2 + 1, 1 << 20));
        assert_eq!(memory.free_for_large(), TOTAL_MAX / 4);
    }

    #[test]
    fn large_bodies_leave_room_for_small_ones_until_their_last_byte_is_sent() {
        let memory = MemoryBudget::default();
        let rest = memory
            .reserve_for_body(TOTAL_MAX / 4 * 3, 1 << 20)
            .expect("there is room")
            .hold(vec![0; 2])
            .slice(1..);
        assert!(
            memory.reserve_for_body(1, 1 << 20).is_none()
                && memory.reserve_for_body(SMALL_MAX, SMALL_MAX).is_some()
        );

        drop(rest);
        assert_eq!(memory.used(), 0);
    }
}
