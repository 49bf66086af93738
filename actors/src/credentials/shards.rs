//! A table of shards that requests read without waiting. Each shard is replaced as a whole.
//!
//! Dropping an `ArcSwap` visits an entry for each thread of the process, so dropping thousands of
//! them holds up a worker. A shard is therefore created by its first write, and unused shards cost
//! almost nothing to list or drop.

use arc_swap::{ArcSwap, Guard};
use std::sync::{Arc, OnceLock};

pub(super) struct Shards<T>(Box<[OnceLock<ArcSwap<T>>]>);

impl<T: Default> Shards<T> {
    pub(super) fn new(count: usize) -> Self {
        Self((0..count).map(|_| OnceLock::new()).collect())
    }

    /// Returns the content of a shard, or `None` if it has never been written.
    #[inline]
    pub(super) fn load(&self, index: usize) -> Option<Guard<Arc<T>>> {
        Some(self.0[index].get()?.load())
    }

    /// Returns a shard for writing, and creates it empty if necessary.
    pub(super) fn get_or_create(&self, index: usize) -> &ArcSwap<T> {
        self.0[index].get_or_init(ArcSwap::default)
    }

    /// Returns the content of each shard that has been created.
    pub(super) fn iter(&self) -> impl Iterator<Item = Guard<Arc<T>>> {
        self.0.iter().filter_map(OnceLock::get).map(ArcSwap::load)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_creates_a_shard() {
        let shards = Shards::<u8>::new(4);
        assert!(shards.load(1).is_none());
        shards.get_or_create(2).store(Arc::new(7));
        assert_eq!(**shards.get_or_create(2).load(), 7);
        assert_eq!(shards.load(2).map(|shard| **shard), Some(7));
        assert_eq!(shards.iter().map(|shard| **shard).collect::<Vec<_>>(), [7]);
    }
}
