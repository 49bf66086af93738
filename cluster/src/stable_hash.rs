//! The hash function with which nodes choose the owners of limit keys and the representatives of
//! regions, and derive member ids. All nodes have to get the same results, so the function must not
//! change.

use fnv::FnvHasher;
use std::hash::Hasher;

/// Hashes all parts with 64-bit FNV-1a and a final mix, because FNV's upper bits are poor for short
/// strings.
pub fn stable_hash(parts: &[&[u8]]) -> u64 {
    let mut hash = FnvHasher::default();
    for part in parts {
        hash.write(part);
    }

    let mut mixed = hash.finish();
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_that_of_earlier_releases() {
        assert_eq!(stable_hash(&[b"eu", b"/", b"eu-1"]), 0x2aa9_f006_8a4f_4b67);
    }
}
