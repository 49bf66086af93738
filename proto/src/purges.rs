//! Messages between nodes about purges of cached responses.
//!
//! The wire format is fixed; changing it requires a new kind of frame. Each node numbers its purges
//! from 0 in a log, which has a random id.

use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use bytes::Bytes;

/// The size limit of an encoded message about cache purges, in bytes.
pub const BYTES_MAX: usize = 66 << 10;

/// The most purge logs whose positions one message lists. Each node numbers its cache purges in a
/// log of its own.
pub const LOGS_MAX: usize = 4096;

/// The maximum number of purges in one message. Each batch in the message counts as [`BATCH_COST`]
/// additional purges.
pub const PURGES_MAX: usize = 4096;
pub const BATCH_COST: usize = 4;

const FIXED: Configuration<LittleEndian, Fixint, Limit<{ 4 * BYTES_MAX }>> =
    bincode::config::legacy().with_limit();

/// One cache purge: the hash of the purged tag. Its lowest bit says whether the purge is soft.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bincode::Encode, bincode::Decode)]
pub struct Purge(u64);

#[derive(Clone, PartialEq, Eq, Debug, bincode::Encode, bincode::Decode)]
pub enum PurgeMessage {
    /// For each log of cache purges that the sender knows: its id, and the number of the first
    /// purge that the sender lacks.
    Positions(Vec<(u64, u64)>),
    Batches(Vec<PurgeBatch>),
}

/// Consecutive cache purges from the log of one node.
#[derive(Clone, PartialEq, Eq, Debug, bincode::Encode, bincode::Decode)]
pub struct PurgeBatch {
    pub log: u64,
    pub first: u64,
    /// Whether `first` is the oldest cache purge that the sender still has of this log, because it
    /// has discarded the earlier ones.
    pub is_oldest: bool,
    /// How long ago the last cache purge in this purge log was made, in seconds.
    pub idle: u32,
    pub purges: Vec<Purge>,
}

impl Purge {
    /// Creates a cache purge for a tag's hash. Soft purges make responses stale; others remove
    /// them.
    pub const fn new(tag: u64, is_soft: bool) -> Self {
        Self(tag & !1 | is_soft as u64)
    }

    /// Returns the hash of the purged tag, without the lowest bit, which marks a soft purge.
    pub const fn tag(self) -> u64 {
        self.0 & !1
    }

    pub const fn is_soft(self) -> bool {
        self.0 & 1 == 1
    }
}

impl PurgeMessage {
    pub fn encode(&self) -> Bytes {
        bincode::encode_to_vec(self, FIXED)
            .expect("memory can be written")
            .into()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        bincode::decode_from_slice(bytes, FIXED)
            .ok()
            .map(|(message, _)| message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_messages_fit_into_a_frame() {
        let batch = |count| PurgeBatch {
            log: 1,
            first: 2,
            is_oldest: true,
            idle: 3,
            purges: vec![Purge::new(9, true); count],
        };

        for message in [
            PurgeMessage::Positions(vec![(1, 2); LOGS_MAX]),
            PurgeMessage::Batches(vec![batch(PURGES_MAX - BATCH_COST)]),
            PurgeMessage::Batches(vec![batch(0); PURGES_MAX / BATCH_COST]),
        ] {
            let bytes = message.encode();
            assert!(bytes.len() <= BYTES_MAX, "{} bytes", bytes.len());
            assert_eq!(PurgeMessage::decode(&bytes), Some(message));
        }
    }

    #[test]
    fn a_list_that_is_longer_than_its_message_is_refused() {
        assert_eq!(
            PurgeMessage::decode(&[0, 0, 0, 0, 255, 255, 255, 255, 0, 0, 0, 0]),
            None
        );
    }
}
