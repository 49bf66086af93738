//! A memory budget that limits the total size of a node's buffered bodies, or of its compressors.
//! Without it, many slow callers could occupy gigabytes.

use bytes::Bytes;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

pub(crate) const TOTAL_MAX: usize = 256 << 20;

/// The largest body that counts as small, in bytes. Larger bodies may not use the last quarter of
/// the memory budget, which is kept for small ones.
const SMALL_MAX: usize = 64 << 10;

/// A limit on the total memory for bodies that a node buffers or compresses, with the number of
/// bytes in use.
#[derive(Clone, Debug)]
pub struct MemoryBudget {
    used: Arc<AtomicUsize>,
    total: usize,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::of(TOTAL_MAX)
    }
}

/// A reservation from the memory budget, released when it is dropped.
#[derive(Debug)]
pub(crate) struct ReservedMemory {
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
    pub(crate) fn of(total: usize) -> Self {
        Self {
            used: Arc::default(),
            total,
        }
    }

    pub(crate) fn reserve(&self, size: usize) -> Option<ReservedMemory> {
        self.reserve_for_body(size, 0)
    }

    /// Reserves `size` bytes for a body of `length` bytes, or for the work on it. `None` if there
    /// is not enough memory.
    pub(crate) fn reserve_for_body(&self, size: usize, length: usize) -> Option<ReservedMemory> {
        let mut memory = ReservedMemory {
            size: 0,
            budget: self.clone(),
        };
        memory.grow_to(size, length).then_some(memory)
    }

    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }
}

impl ReservedMemory {
    /// Grows the reservation to `size` bytes, for a body of `length` bytes. Returns whether there
    /// was enough memory.
    pub(crate) fn grow_to(&mut self, size: usize, length: usize) -> bool {
        let total = self.budget.total;
        let more = size.saturating_sub(self.size);
        let max = if length > SMALL_MAX {
            total / 4 * 3
        } else {
            total
        };

        let is_free = more == 0
            || self
                .budget
                .used
                .try_update(Relaxed, Relaxed, |used| {
                    Some(used + more).filter(|used| *used <= max)
                })
                .is_ok();
        self.size += if is_free { more } else { 0 };

        is_free
    }

    pub(crate) fn hold(self, bytes: Vec<u8>) -> Bytes {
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
        self.budget.used.fetch_sub(self.size, Relaxed);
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
