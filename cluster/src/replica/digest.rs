//! A hash tree with which two nodes find the differences between their replicated records while
//! exchanging little data. It holds sums of the records' version hashes, in 64 branches of 64
//! leaves each.
//!
//! A record counts in the leaf given by the first bits of its id. Updating a sum is cheap, so the
//! tree is always up to date. Ids are random or hashes, and versions are hashes, so a client cannot
//! choose the value of a sum.

use super::RecordId;

pub const BRANCHES: usize = 64;
pub(super) const LEAVES: usize = BRANCHES * BRANCHES;

#[derive(Debug)]
pub(super) struct RecordDigest {
    leaves: Box<[u128]>,
    root: u128,
}

impl Default for RecordDigest {
    fn default() -> Self {
        Self {
            leaves: vec![0; LEAVES].into(),
            root: 0,
        }
    }
}

/// Returns the leaf of the hash tree for a record id: the id's first twelve bits.
pub(super) fn leaf_of(id: RecordId) -> u16 {
    u16::from_be_bytes([id.0[0], id.0[1]]) >> 4
}

impl RecordDigest {
    pub(super) fn root(&self) -> u128 {
        self.root
    }

    pub(super) fn add(&mut self, id: RecordId, version: u128) {
        self.change(id, |sum| sum.wrapping_add(version));
    }

    pub(super) fn take(&mut self, id: RecordId, version: u128) {
        self.change(id, |sum| sum.wrapping_sub(version));
    }

    fn change(&mut self, id: RecordId, change: impl Fn(u128) -> u128) {
        let leaf = &mut self.leaves[usize::from(leaf_of(id))];
        *leaf = change(*leaf);
        self.root = change(self.root);
    }

    pub(super) fn branches(&self) -> Vec<u128> {
        self.leaves
            .chunks(BRANCHES)
            .map(|leaves| {
                leaves
                    .iter()
                    .fold(0, |sum: u128, leaf| sum.wrapping_add(*leaf))
            })
            .collect()
    }

    /// Returns the hash sums of the leaves in one branch of the hash tree over all records; empty
    /// if there is no such branch.
    pub(super) fn leaves(&self, branch: u8) -> &[u128] {
        self.leaves
            .chunks(BRANCHES)
            .nth(usize::from(branch))
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_order_does_not_matter_and_removals_leave_no_trace(
            records: Vec<([u8; 16], u128)>,
            gone: ([u8; 16], u128),
        ) {
            let (mut forwards, mut backwards) = (RecordDigest::default(), RecordDigest::default());
            forwards.add(RecordId(gone.0), gone.1);
            for (id, version) in &records {
                forwards.add(RecordId(*id), *version);
            }

            forwards.take(RecordId(gone.0), gone.1);
            for (id, version) in records.iter().rev() {
                backwards.add(RecordId(*id), *version);
            }

            prop_assert_eq!(forwards.root(), backwards.root());
            prop_assert_eq!(forwards.branches(), backwards.branches());
            prop_assert_eq!(
                forwards
                    .branches()
                    .iter()
                    .fold(0, |sum: u128, branch| sum.wrapping_add(*branch)),
                forwards.root()
            );
        }
    }
}
