//! Adds up usage rows by key for one page of a usage report, and keeps only a limited number of the
//! lowest keys.
//!
//! All usage files are sorted in the same order, so a key is usually found at or shortly after the
//! position that follows the previous key. New keys that do not sort last are buffered, and merged
//! in as a batch.

use crate::rows::{self, ROUTE_NUMBERS};
use std::cmp::Ordering;

/// The most groups (rows of sums) in one page of a usage report.
pub(super) const GROUPS_MAX: usize = 32_768;

/// Unsorted usage rows are buffered until they take more than this many bytes plus a quarter of the
/// size of the sorted keys. Then they are merged into the sorted rows.
const WAITING_MIN: usize = 16 << 10;

pub(super) struct GroupSums {
    table: u8,
    width: usize,
    bound: usize,
    /// The keys of the summed usage rows, sorted and concatenated.
    keys: Vec<u8>,
    /// The offsets in `keys` at which each row key begins, and at which the last one ends.
    starts: Vec<u32>,
    /// The summed usage counts, `width` of them for each row key.
    sums: Vec<u64>,
    /// The index after that of the usage row key that was added last. The search for the next key
    /// starts there.
    next: usize,
    waiting: Vec<u8>,
    /// The greatest row key that this page of a usage report still takes. `None` unless greater
    /// keys are left for a later page.
    pub(super) ends_at: Option<Vec<u8>>,
}

impl GroupSums {
    pub(super) fn new(table: u8, bound: usize) -> Self {
        let (width, bound) = (rows::number_count(table), bound.clamp(1, GROUPS_MAX));
        Self {
            table,
            width,
            bound,
            keys: Vec::new(),
            starts: vec![0],
            sums: Vec::new(),
            next: 0,
            waiting: Vec::new(),
            ends_at: None,
        }
    }

    fn len(&self) -> usize {
        self.starts.len() - 1
    }

    #[inline]
    fn key(&self, at: usize) -> &[u8] {
        &self.keys[self.starts[at] as usize..self.starts[at + 1] as usize]
    }

    #[inline]
    pub(super) fn add(&mut self, key: &[u8], numbers: &[u8]) {
        let at = if self.next < self.len() && self.key(self.next) == key {
            Some(self.next)
        } else {
            self.place(key, numbers)
        };

        if let Some(at) = at {
            self.next = at + 1;
            rows::add(
                self.table,
                &mut self.sums[at * self.width..][..self.width],
                numbers,
            );
        }
    }

    /// Returns the index of a usage row key's sums, appending the key if it sorts last. `None` if
    /// the key is beyond this page of the report, or if its row is buffered to be sorted in later.
    fn place(&mut self, key: &[u8], numbers: &[u8]) -> Option<usize> {
        if self.ends_at.as_deref().is_some_and(|end| key > end) {
            return None;
        }

        match self.find(key) {
            Ok(at) => return Some(at),
            Err(at) if at == self.len() => return self.push(key),
            Err(_) => rows::append_encoded(&mut self.waiting, key, numbers),
        }

        if self.waiting.len() > WAITING_MIN + self.keys.len() / 4 {
            self.sort();
        }

        None
    }

    /// Finds a usage row key by a binary search that first looks just after the key that was added
    /// last.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        let mut guesses = [0, 2, 8, 64]
            .into_iter()
            .filter_map(|step| (self.next + step).checked_sub(1));
        while low < high {
            let at = guesses
                .find(|at| (low..high).contains(at))
                .unwrap_or(low.midpoint(high));
            match self.key(at).cmp(key) {
                Ordering::Less => low = at + 1,
                Ordering::Equal => return Ok(at),
                Ordering::Greater => high = at,
            }
        }

        Err(low)
    }

    /// Appends a usage row key that is greater than all others, if this page of the report has
    /// room.
    fn push(&mut self, key: &[u8]) -> Option<usize> {
        if self.len() == self.bound {
            let last = self.key(self.bound - 1).to_vec();
            self.end_at(&last);
            return None;
        }

        self.keys.extend_from_slice(key);
        self.starts.push(self.keys.len() as u32);
        self.sums.resize(self.len() * self.width, 0);
        Some(self.len() - 1)
    }

    /// Ends the page of a usage report at this row key, so that greater keys are not taken. An
    /// earlier end stays.
    pub(super) fn end_at(&mut self, key: &[u8]) {
        if self.ends_at.as_deref().is_none_or(|end| key < end) {
            self.ends_at = Some(key.into());
        }
    }

    fn sort(&mut self) {
        if self.waiting.is_empty() {
            return;
        }

        let (mut merged, mut at) = (
            Self {
                ends_at: self.ends_at.take(),
                ..Self::new(self.table, self.bound)
            },
            0,
        );
        let mut append = |key: &[u8], sums: &[u64]| {
            if let Some(to) = merged.push(key) {
                merged.sums[to * self.width..].copy_from_slice(&sums[..self.width]);
            }
        };

        // No key that waits is among the others.
        rows::sum_sorted(
            &self.waiting,
            |_| self.table,
            |key, sums: &[u64; ROUTE_NUMBERS]| {
                while at < self.len() && self.key(at) < key {
                    append(self.key(at), &self.sums[at * self.width..]);
                    at += 1;
                }
                append(key, sums);
            },
        );

        for at in at..self.len() {
            append(self.key(at), &self.sums[at * self.width..]);
        }
        *self = merged;
    }

    pub(super) fn sorted(&mut self) -> impl Iterator<Item = (&[u8], &[u64])> {
        self.sort();
        let all = self
            .sums
            .chunks(self.width)
            .enumerate()
            .map(|(at, sums)| (self.key(at), sums));
        all.take_while(|(key, _)| self.ends_at.as_deref().is_none_or(|end| *key <= end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn the_first_keys_have_their_whole_sums_in_any_order(
            keys in prop::collection::vec(0..900_u16, 0..2_000),
            bound in 1..1_000_usize,
        ) {
            let (mut sums, mut expected) = (
                GroupSums::new(rows::CLIENTS, bound),
                BTreeMap::<Vec<u8>, u64>::new(),
            );
            for key in keys
                .into_iter()
                .map(|key| format!("{key:060}").into_bytes())
            {
                sums.add(&key, &[1]);
                *expected.entry(key).or_default() += 1;
            }

            let (found, is_cut): (Vec<_>, _) = (
                sums.sorted()
                    .map(|(key, sums)| (key.to_vec(), sums[0]))
                    .collect(),
                expected.len() > bound,
            );
            let last = if is_cut { found.last() } else { None };
            prop_assert_eq!(sums.ends_at.as_ref(), last.map(|(key, _)| key));
            prop_assert_eq!(found, expected.into_iter().take(bound).collect::<Vec<_>>());
        }
    }
}
