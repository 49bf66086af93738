//! Maps rate limit keys to their token buckets (cells) for one shard: a hash table with open
//! addressing over words of eight bytes, which hold two or three slots each.
//!
//! A slot holds a cell's id and, in the remaining bits, a tag of the key, so that a lookup rarely
//! reads a cell of another key. Slots are packed because a million keys do not fit into the
//! processor's caches: the smaller the index, the more often only the cell itself misses them.
//!
//! When seven eighths of the slots are used, a new table (a level) of twice the size is filled and
//! becomes the current one. The last level is just large enough for every cell that the shard may
//! have. Superseded levels are kept. Together they are no larger than the current one, and a lookup
//! that still reads one finds nothing at worst, and then takes the shard's lock.

use std::{
    array,
    sync::{
        OnceLock,
        atomic::{
            AtomicU32, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
};

/// The fewest 64-bit words in one of the hash index's successive tables (levels), unless the
/// largest has fewer.
const WORDS_MIN: usize = 8;
const LEVELS: usize = 21;
/// The fewest bits of a key's hash (its tag) in a slot of the hash index. If three slots per 64-bit
/// word would leave fewer, a word holds two.
const TAG_BITS_MIN: u32 = 7;

pub(super) struct CellIndex {
    current: AtomicU32,
    layout: SlotLayout,
    levels: [OnceLock<Box<[AtomicU64]>>; LEVELS],
    /// The number of the last level, which is the largest table that the hash index grows to.
    last: u32,
    /// The number of 64-bit words in the largest table that the hash index grows to. Each earlier
    /// table has half as many as the next.
    words_max: usize,
}

/// How the slots of the hash index are packed into a 64-bit word. An empty slot is 0.
#[derive(Clone, Copy)]
struct SlotLayout {
    slots: u32,
    slot_bits: u32,
    /// How many bits of a hash index slot hold the token bucket's id plus one.
    id_bits: u32,
}

impl SlotLayout {
    fn new(cells_max: u32) -> Self {
        let id_bits = u32::BITS - cells_max.leading_zeros();
        let slots = if id_bits + TAG_BITS_MIN <= u64::BITS / 3 {
            3
        } else {
            2
        };

        Self {
            slots,
            slot_bits: u64::BITS / slots,
            id_bits,
        }
    }

    fn slot(self, hash: u64, id: u32) -> u64 {
        self.tag(hash) << self.id_bits | u64::from(id + 1)
    }

    fn id(self, slot: u64) -> u32 {
        (slot & ((1 << self.id_bits) - 1)) as u32 - 1
    }

    /// Returns a key's tag: the lowest bits of its hash, because the uppermost ones select the
    /// shard and the word.
    fn tag(self, hash: u64) -> u64 {
        hash & ((1 << (self.slot_bits - self.id_bits)) - 1)
    }

    fn get(self, word: u64, at: u32) -> u64 {
        word >> (at * self.slot_bits) & ((1 << self.slot_bits) - 1)
    }

    fn set(self, word: u64, at: u32, slot: u64) -> u64 {
        let mask = ((1 << self.slot_bits) - 1) << (at * self.slot_bits);
        word & !mask | slot << (at * self.slot_bits)
    }

    /// Removes slot `at` from a 64-bit word of the hash index and closes the gap, so that the empty
    /// slots of a word are always its last.
    fn without(self, word: u64, at: u32) -> u64 {
        let below = (1 << (at * self.slot_bits)) - 1;
        word & below | word >> self.slot_bits & !below
    }

    fn slots_of(self, word: u64) -> impl Iterator<Item = (u32, u64)> {
        (0..self.slots).map(move |at| (at, self.get(word, at)))
    }
}

impl CellIndex {
    pub(super) fn new(cells_max: u32) -> Self {
        let layout = SlotLayout::new(cells_max);
        let words_max = (cells_max as usize * 8).div_ceil(layout.slots as usize * 7);
        let last = (words_max / WORDS_MIN).max(1).ilog2();
        let index = Self {
            current: AtomicU32::new(0),
            layout,
            levels: array::from_fn(|_| OnceLock::new()),
            last,
            words_max,
        };
        index.levels[0].get_or_init(|| index.words_of(0));
        index
    }

    /// Calls `visit` with the id of each token bucket whose index entry matches the low bits (tag)
    /// of `hash`, until it returns a value.
    #[inline]
    pub(super) fn find<T>(&self, hash: u64, visit: impl FnMut(u32) -> Option<T>) -> Option<T> {
        match self.layout.slots {
            3 => self.find_among::<3, T>(hash, visit),
            _ => self.find_among::<2, T>(hash, visit),
        }
    }

    #[inline]
    fn find_among<const SLOTS: u32, T>(
        &self,
        hash: u64,
        mut visit: impl FnMut(u32) -> Option<T>,
    ) -> Option<T> {
        let layout = SlotLayout {
            slots: SLOTS,
            slot_bits: u64::BITS / SLOTS,
            ..self.layout
        };
        let tag = layout.tag(hash);
        let words = self.words();
        let mut at = home(words.len(), hash);

        for _ in 0..words.len() {
            let word = words[at].load(Acquire);
            for (_, slot) in layout.slots_of(word) {
                if slot == 0 {
                    return None;
                }

                if slot >> layout.id_bits == tag
                    && let Some(found) = visit(layout.id(slot))
                {
                    return Some(found);
                }
            }

            at = if at + 1 == words.len() { 0 } else { at + 1 };
        }

        None
    }

    /// Adds the token bucket `id` to the hash index. `keys` is the number of keys, and `all` lists
    /// all assigned buckets in case the index has to grow. Both include the new one.
    pub(super) fn insert<I: Iterator<Item = (u64, u32)>>(
        &self,
        hash: u64,
        id: u32,
        keys: u32,
        all: impl FnOnce() -> I,
    ) {
        let words = self.words();
        let level = self.current.load(Relaxed);
        if level == self.last || keys as usize * 8 <= words.len() * self.layout.slots as usize * 7 {
            self.insert_slot(words, hash, id);
            return;
        }

        self.levels[level as usize + 1].get_or_init(|| {
            let words = self.words_of(level + 1);
            for (hash, id) in all() {
                self.insert_slot(&words, hash, id);
            }
            words
        });

        self.current.store(level + 1, Release);
    }

    /// Removes the token bucket `id` from the hash index, and shifts the entries that it had
    /// displaced back towards the start of their probe sequences.
    pub(super) fn remove(&self, hash: u64, id: u32, hash_of: impl Fn(u32) -> u64) {
        let words = self.words();
        let slot = self.layout.slot(hash, id);
        let (mut hole, mut hole_at) = probe_sequence(words.len(), hash)
            .find_map(|at| {
                self.layout
                    .slots_of(words[at].load(Relaxed))
                    .find(|(_, held)| *held == slot)
                    .map(|(slot_at, _)| (at, slot_at))
            })
            .expect("a cell that belongs to a key is in the index");

        loop {
            let word = words[hole].load(Relaxed);
            let Some((from, from_at, moved)) = self.find_displaced(words, hole, &hash_of) else {
                words[hole].store(self.layout.without(word, hole_at), Release);
                return;
            };
            words[hole].store(self.layout.set(word, hole_at, moved), Release);
            (hole, hole_at) = (from, from_at);
        }
    }

    /// Finds the next index entry after the word `hole` that can move back into it, because its
    /// probe sequence starts at `hole` or before. A word with an empty slot has displaced nothing,
    /// so the search ends at the first one.
    fn find_displaced(
        &self,
        words: &[AtomicU64],
        hole: usize,
        hash_of: impl Fn(u32) -> u64,
    ) -> Option<(usize, u32, u64)> {
        let full = |word| self.layout.slots_of(word).all(|(_, slot)| slot != 0);
        if !full(words[hole].load(Relaxed)) {
            return None;
        }

        for ahead in 1..words.len() {
            let at = (hole + ahead) % words.len();
            let word = words[at].load(Relaxed);
            for (slot_at, slot) in self.layout.slots_of(word).filter(|(_, slot)| *slot != 0) {
                let home = home(words.len(), hash_of(self.layout.id(slot)));

                // The distance from its home tells whether the slot was pushed past the hole.
                if (at + words.len() - home) % words.len() >= ahead {
                    return Some((at, slot_at, slot));
                }
            }

            if !full(word) {
                return None;
            }
        }

        None
    }

    pub(super) fn bytes(&self) -> usize {
        self.levels
            .iter()
            .filter_map(OnceLock::get)
            .map(|words| size_of_val(&**words))
            .sum()
    }

    fn words(&self) -> &[AtomicU64] {
        self.levels[self.current.load(Acquire) as usize]
            .get()
            .expect("a level is filled before it is the current one")
    }

    fn words_of(&self, level: u32) -> Box<[AtomicU64]> {
        (0..self.words_max.div_ceil(1 << (self.last - level)))
            .map(|_| AtomicU64::new(0))
            .collect()
    }

    fn insert_slot(&self, words: &[AtomicU64], hash: u64, id: u32) {
        let (at, slot_at) = probe_sequence(words.len(), hash)
            .find_map(|at| {
                self.layout
                    .slots_of(words[at].load(Relaxed))
                    .find(|(_, slot)| *slot == 0)
                    .map(|(slot_at, _)| (at, slot_at))
            })
            .expect("an eighth of the slots is empty");
        let word = words[at].load(Relaxed);

        // Release: a thread that reads the slot sees the cell as it was assigned.
        words[at].store(
            self.layout.set(word, slot_at, self.layout.slot(hash, id)),
            Release,
        );
    }
}

/// Returns the position of the 64-bit word of the hash index at which probing for `hash` begins.
/// The uppermost bits of the hash are skipped, because they are the same for all keys of a shard.
fn home(words: usize, hash: u64) -> usize {
    ((hash << super::SHARD_BITS >> 32) as usize * words) >> 32
}

/// Returns the linear probing order for `hash`: the positions of all words of the hash index, from
/// the one that the hash maps to.
fn probe_sequence(words: usize, hash: u64) -> impl Iterator<Item = usize> {
    let home = home(words, hash);
    (home..words).chain(0..home)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Returns a hash that maps to one of a few positions near both ends of the index, so that long
    /// probe sequences form, wrap around and are interrupted.
    fn hash(value: u64) -> u64 {
        let home = [
            0,
            1,
            2,
            1 << 25,
            u64::MAX >> 38,
            (u64::MAX >> 38) - 1,
            1 << 24,
        ][value as usize % 7];
        home << 32 | value
    }

    fn check(cells_max: u32, steps: Vec<(bool, u64)>) -> Result<(), TestCaseError> {
        let index = CellIndex::new(cells_max);
        let mut cells: Vec<u64> = Vec::new();
        let mut expected: BTreeMap<u64, u32> = BTreeMap::new();
        for (add, value) in steps {
            let hash_added = hash(value);
            match (add, expected.get(&hash_added).copied()) {
                (true, None) if cells.len() < 64 => {
                    let id = cells.len() as u32;
                    cells.push(hash_added);
                    expected.insert(hash_added, id);
                    index.insert(hash_added, id, expected.len() as u32, || {
                        expected.iter().map(|(hash, id)| (*hash, *id))
                    });
                }
                (false, Some(id)) => {
                    index.remove(hash_added, id, |id| cells[id as usize]);
                    expected.remove(&hash_added);
                }
                _ => {}
            }

            for value in 0..40 {
                let found = index.find(hash(value), |id| {
                    (cells[id as usize] == hash(value)).then_some(id)
                });
                prop_assert_eq!(found, expected.get(&hash(value)).copied());
            }
        }

        Ok(())
    }

    proptest! {
        #[test]
        fn it_holds_exactly_what_was_inserted_and_not_removed(
            steps in prop::collection::vec((any::<bool>(), 0..40u64), 1..300),
        ) {
            check(64, steps)?;
        }

        #[test]
        fn the_same_holds_with_two_slots_in_a_word(
            steps in prop::collection::vec((any::<bool>(), 0..40u64), 1..300),
        ) {
            check(1 << 20, steps)?;
        }
    }

    #[test]
    fn every_level_is_twice_the_one_before_and_the_last_holds_every_cell() {
        for cells_max in [1, 7, 40, 1_000, 16_375, 16_384, 1 << 22] {
            let index = CellIndex::new(cells_max);
            let words: Vec<_> = (0..=index.last)
                .map(|level| index.words_of(level).len())
                .collect();
            assert!(words[0] <= 2 * WORDS_MIN, "{words:?}");
            assert!(
                words
                    .windows(2)
                    .all(|pair| pair[1] <= 2 * pair[0] && pair[1] >= 2 * pair[0] - 1),
                "{words:?}"
            );
            assert!(
                words[words.len() - 1] * index.layout.slots as usize * 7 >= cells_max as usize * 8
            );
            assert!(words.len() <= LEVELS);
        }
    }
}
