//! Identifies a bucket: a keyed hash over the limit's name and the values of the limit's key.
//!
//! The hash is SipHash-1-3 with 128 bits and a secret seed, so callers cannot choose values that
//! fall into one shard or share a bucket. 64 bits find the cell and 32 more verify it: two keys
//! share a bucket by accident with a probability of 2⁻⁹⁶ per pair.

use cluster::limits::LimitKey;
use siphasher::sip128::{Hasher128, SipHasher13};
use std::{fmt, hash::Hasher};

/// The marker that is hashed in place of a length when the request lacks one of the values of a
/// rate limit key.
const ABSENT: u8 = 0xfe;
/// The marker that is hashed after the eight-byte length of a long value in a rate limit key.
/// Shorter values have a one-byte length.
const LONG: u8 = 0xff;

/// The keyed hash of a limit's name and a rate limit key, under which the key's token bucket is
/// found.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct KeyHash {
    /// The bits that locate the key's token bucket in the table. Never 0, because 0 marks a bucket
    /// as unassigned.
    pub(crate) hash: u64,
    pub(crate) check: u32,
}

impl KeyHash {
    /// 64 bits of the hash, for balancing and traffic splits by key.
    pub fn bits(self) -> u64 {
        self.hash
    }

    /// Returns the hash bits that locate the key's token bucket, and the bits that guard against
    /// collisions.
    pub fn parts(self) -> (u64, u32) {
        (self.hash, self.check)
    }

    /// The id under which other nodes know this key of the limit `limit`.
    pub(crate) fn limit_key(self, limit: u64) -> LimitKey {
        LimitKey {
            key: self.hash,
            check: self.check,
            limit,
        }
    }

    pub(crate) fn from_limit_key(subject: LimitKey) -> Self {
        Self {
            hash: subject.key.max(1),
            check: subject.check,
        }
    }

    /// The placeholder key of all overflow buckets, which rate limit keys share when the bucket
    /// table is full. It is in no table.
    pub(crate) const OVERFLOW: Self = Self {
        hash: u64::MAX,
        check: 0,
    };

    /// The uppermost `bits` of the hash. They select the shard on this node and the owner in a
    /// cluster.
    pub(crate) fn upper_bits(self, bits: u32) -> usize {
        (self.hash >> (64 - bits)) as usize
    }
}

/// Builds a [`KeyHash`] from the values of one request, without allocating.
#[derive(Clone, Copy)]
pub struct KeyHasher(SipHasher13);

impl KeyHasher {
    /// Creates a hasher that is seeded with `name`: that of the limit, or of the service that
    /// balances by a hash. The name is first hashed to eight bytes.
    pub fn new(seed: &[u8; 16], name: &str) -> Self {
        let empty = SipHasher13::new_with_key(seed);
        let mut hasher = empty;
        hasher.write(&empty.hash(name.as_bytes()).h1.to_le_bytes());
        Self(hasher)
    }

    /// Adds one value. Lengths are hashed too, so that `ab`, `c` and `a`, `bc` are different keys.
    /// The length follows the value: this is as unambiguous as before it, and faster, because the
    /// first value then starts at a word boundary.
    #[inline]
    pub fn value(&mut self, value: &[u8]) -> &mut Self {
        self.0.write(value);
        match u8::try_from(value.len()) {
            Ok(len) if len < ABSENT => self.0.write(&[len]),
            _ => {
                self.0.write(&(value.len() as u64).to_le_bytes());
                self.0.write(&[LONG]);
            }
        }

        self
    }

    /// Hashes a marker for a value that the request lacks, such as a missing header. The hash
    /// differs from that of an empty value.
    pub fn absent(&mut self) -> &mut Self {
        self.0.write(&[ABSENT]);
        self
    }

    #[inline]
    pub fn finish(&self) -> KeyHash {
        let hash = self.0.finish128();
        KeyHash {
            hash: hash.h1.max(1),
            check: hash.h2 as u32,
        }
    }
}

/// Prints no state, because the state contains the seed.
impl fmt::Debug for KeyHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyHasher(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(seed: u8, limit: &str, values: &[Option<&str>]) -> KeyHash {
        let mut hasher = KeyHasher::new(&[seed; 16], limit);
        for value in values {
            match value {
                Some(value) => hasher.value(value.as_bytes()),
                None => hasher.absent(),
            };
        }

        hasher.finish()
    }

    #[test]
    fn every_difference_makes_another_key() {
        let keys = [
            key(1, "a", &[]),
            key(2, "a", &[]),
            key(1, "b", &[]),
            key(1, "a", &[Some("")]),
            key(1, "a", &[None]),
            key(1, "a", &[Some(""), Some("")]),
            key(1, "a", &[Some("ab"), Some("c")]),
            key(1, "a", &[Some("a"), Some("bc")]),
            key(1, "a", &[Some("abc")]),
            key(1, "aabc", &[]),
            key(1, "a", &[Some(&"x".repeat(0xfd))]),
            key(1, "a", &[Some(&"x".repeat(0xfe))]),
            key(1, "a", &[Some(&"x".repeat(0xff))]),
            key(1, "a", &[Some(&"x".repeat(0x100))]),
        ];
        let mut distinct = keys.to_vec();
        distinct.sort();
        distinct.dedup();
        assert_eq!(distinct.len(), keys.len());
    }

    /// The numbers come from another implementation of SipHash-1-3-128, over the hashed name and
    /// each value followed by its length.
    #[test]
    fn every_node_with_the_seed_makes_the_same_key() {
        let expected = KeyHash {
            hash: 0x9e1a_6601_ae33_cd78,
            check: 0x0219_8461,
        };
        assert_eq!(key(7, "per-client", &[Some("192.0.2.1"), None]), expected);
    }
}
