//! Counts failed logins under hashed keys, in bounded memory.
//!
//! If the table is full, an entry with few failed logins is evicted, and the new entry inherits its
//! count (Metwally, Agrawal and El Abbadi, "Efficient Computation of Frequent and Top-k Elements in
//! Data Streams", 2005). An attacker that fills the table with made-up login names to evict its own
//! entry therefore gains a single attempt, and not the full number allowed before throttling.

use super::{FORGOTTEN_AFTER, bounded_map::BoundedMap};
use std::time::Instant;

#[derive(Debug)]
pub(super) struct WrongSecrets<T> {
    entries: BoundedMap<WrongCount<T>>,
    /// The highest count of failed logins that a new entry inherits from the entry that it evicts.
    start_max: u32,
}

#[derive(Debug)]
pub(super) struct WrongCount<T> {
    pub(super) count: u32,
    pub(super) last: Instant,
    pub(super) more: T,
}

impl<T: Default> WrongCount<T> {
    fn new(count: u32, now: Instant) -> Self {
        Self {
            count,
            last: now,
            more: T::default(),
        }
    }
}

impl<T: Default> WrongSecrets<T> {
    pub(super) const fn new(capacity: usize, start_max: u32) -> Self {
        Self {
            entries: BoundedMap::new(capacity),
            start_max,
        }
    }

    pub(super) fn get(&mut self, key: u64, now: Instant) -> Option<&mut WrongCount<T>> {
        self.entries
            .get_mut(key)
            .filter(|entry| !is_forgotten(entry.last, now))
    }

    /// Counts a login attempt with a wrong password or secret under the hash `key`.
    pub(super) fn count(&mut self, key: u64, now: Instant) -> &mut WrongCount<T> {
        let remembered = |entry: &WrongCount<T>| {
            if is_forgotten(entry.last, now) {
                0
            } else {
                entry.count
            }
        };

        let start_max = self.start_max;
        let entry = self.entries.get_or_insert(
            key,
            |entry| (remembered(entry), entry.last),
            |replaced| WrongCount::new(replaced.map_or(0, remembered).min(start_max), now),
        );
        if is_forgotten(entry.last, now) {
            *entry = WrongCount::new(0, now);
        }

        entry.count = entry.count.saturating_add(1);
        entry.last = entry.last.max(now);
        entry
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.entries.values().count()
    }
}

pub(super) fn is_forgotten(last: Instant, now: Instant) -> bool {
    now.saturating_duration_since(last) >= FORGOTTEN_AFTER
}
