//! Finds an imported API key that was verified before, without hashing it with a lookup key.

use super::short_hash::ShortHash;
use aws_lc_rs::hmac;
use std::{
    array,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// The capacity of the lookup cache for verified imported keys. New entries evict others, and an
/// evicted key is verified again.
const SHORTCUTS: usize = 1 << 16;
/// The associativity of the lookup cache for imported API keys: the slots in which one key's entry
/// can be stored. They share a cache line.
const WAYS: usize = 8;

/// A cache from the text of an imported API key to the shard and tag where the key was found. A
/// wrong entry does no harm, because the text is still checked against the key.
///
/// The cache's hash has other coefficients than the hash of that check. A guess is therefore
/// compared with a few keys only, and not with all.
pub(super) struct KeyShortcuts {
    hash: ShortHash,
    /// The entries of the lookup cache for imported API keys. Each has 18 bits of the key text's
    /// hash, 14 bits for the key's shard in the registry, and 32 for the tag that finds it in that
    /// shard.
    places: Box<[[AtomicU64; WAYS]]>,
}

const SHARD_SHIFT: u32 = 32;
const CHECK_SHIFT: u32 = 46;

impl KeyShortcuts {
    pub(super) fn new(pepper: &hmac::Key) -> Self {
        let own = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(pepper, b"shortcuts").as_ref());
        Self {
            hash: ShortHash::new(&own),
            places: (0..SHORTCUTS / WAYS)
                .map(|_| array::from_fn(|_| AtomicU64::new(0)))
                .collect(),
        }
    }

    fn line(&self, hash: u64) -> &[AtomicU64; WAYS] {
        &self.places[hash as usize % self.places.len()]
    }

    pub(super) fn find(&self, text: &[u8]) -> Option<(usize, u32)> {
        let hash = self.hash.hash_of(text)?;
        let found = self
            .line(hash)
            .iter()
            .map(|place| place.load(Relaxed))
            .find(|place| *place != 0 && place >> CHECK_SHIFT == hash >> CHECK_SHIFT)?;
        Some((
            (found >> SHARD_SHIFT) as usize % super::SHARDS,
            found as u32,
        ))
    }

    pub(super) fn add(&self, text: &[u8], (shard, tag): (usize, u32)) {
        let Some(hash) = self.hash.hash_of(text) else {
            return;
        };

        let line = self.line(hash);
        let is_ours = |place: &&AtomicU64| {
            matches!(
                place.load(Relaxed),
                known if known == 0 || known >> CHECK_SHIFT == hash >> CHECK_SHIFT
            )
        };

        let place = line
            .iter()
            .find(is_ours)
            .unwrap_or(&line[(hash >> SHARD_SHIFT) as usize % WAYS]);
        place.store(
            hash >> CHECK_SHIFT << CHECK_SHIFT | (shard as u64) << SHARD_SHIFT | u64::from(tag),
            Relaxed,
        );
    }
}
