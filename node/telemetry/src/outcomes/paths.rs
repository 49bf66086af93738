//! Remembers which kinds of paths a subject has served, to tell its callers from a scanner.

use cluster::stable_hash;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A Bloom filter of the first segments and extensions of paths. Once it is full, all paths count
/// as known.
#[derive(Debug, Default)]
pub struct KnownPaths([AtomicU64; 8]);

impl KnownPaths {
    #[inline]
    pub(super) fn add(&self, kind: u64) {
        let (word, bits) = self.place_of(kind);
        word.fetch_or(bits, Relaxed);
    }

    pub(super) fn has(&self, kind: u64) -> bool {
        let (word, bits) = self.place_of(kind);
        word.load(Relaxed) & bits == bits
    }

    pub(super) fn add_all(&self, other: &Self) {
        for (own, more) in self.0.iter().zip(&other.0) {
            own.fetch_or(more.load(Relaxed), Relaxed);
        }
    }

    pub(super) fn clear(&self) {
        for word in &self.0 {
            word.store(0, Relaxed);
        }
    }

    /// Returns the word and its bits that stand for a kind of path.
    #[inline]
    fn place_of(&self, kind: u64) -> (&AtomicU64, u64) {
        let bits = 1 << (kind >> 8 & 63) | 1 << (kind >> 16 & 63);
        (&self.0[kind as usize % self.0.len()], bits)
    }
}

/// Hashes the first segment and the extension of a path. Final digits are left out, because ids
/// differ between requests.
#[inline]
pub(super) fn kind_of(path: &str) -> u64 {
    let segment = path.split('/').nth(1).unwrap_or_default();
    let extension = path
        .rsplit_once('.')
        .map(|(_, last)| last)
        .filter(|last| last.len() <= 4)
        .unwrap_or_default();
    stable_hash(&[segment, extension].map(|part| {
        part.trim_end_matches(|it: char| it.is_ascii_digit())
            .as_bytes()
    }))
}
