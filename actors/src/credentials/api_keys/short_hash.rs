//! A short keyed hash, by which a node recognises keys that it has verified before.
//!
//! Without the hash function's secret coefficients, the hash of a string can be guessed with a
//! chance of 1 in 2^64, even if that of another string is known (multilinear hashing: Lemire and
//! Kaser 2014, "Strongly universal string hashing is fast"). This holds as long as no hash leaves
//! the process.

use crate::credentials::api_key_format::LENGTH_MAX;
use aws_lc_rs::hmac;
use std::array;

const WORD: usize = size_of::<u64>();

pub(super) struct ShortHash {
    sum: u128,
    length: u128,
    last: u128,
    words: [u128; LENGTH_MAX / WORD],
}

impl ShortHash {
    pub(super) fn new(pepper: &hmac::Key) -> Self {
        let number = |of: &str| {
            let bits = hmac::sign(pepper, format!("short {of}").as_bytes());
            bits.as_ref()
                .iter()
                .take(size_of::<u128>())
                .fold(0, |number, byte| number << 8 | u128::from(*byte))
        };

        Self {
            sum: number("sum"),
            length: number("length"),
            last: number("last"),
            words: array::from_fn(|at| number(&at.to_string())),
        }
    }

    /// Returns the fast 64-bit keyed hash of an API key's text, or `None` if `text` is shorter than
    /// 8 bytes or longer than any key.
    pub(super) fn hash_of(&self, text: &[u8]) -> Option<u64> {
        if text.len() > LENGTH_MAX {
            return None;
        }

        // The last 8 bytes are hashed as one more word. They overlap with the word before, so no
        // byte is left out.
        let last = text.last_chunk()?;
        let words = text.as_chunks().0.iter().zip(&self.words);
        let begin = self
            .sum
            .wrapping_add(times(self.length, text.len() as u64))
            .wrapping_add(times(self.last, u64::from_le_bytes(*last)));
        let sum = words.fold(begin, |sum, (word, number)| {
            sum.wrapping_add(times(*number, u64::from_le_bytes(*word)))
        });
        Some((sum >> 64) as u64)
    }
}

fn times(number: u128, word: u64) -> u128 {
    number.wrapping_mul(u128::from(word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn short(pepper: u8) -> ShortHash {
        ShortHash::new(&hmac::Key::new(hmac::HMAC_SHA256, &[pepper; 32]))
    }

    #[test]
    fn texts_that_cannot_be_keys_have_no_hash() {
        for (length, has_one) in [
            (0, false),
            (7, false),
            (8, true),
            (LENGTH_MAX, true),
            (LENGTH_MAX + 1, false),
        ] {
            assert_eq!(
                short(1).hash_of(&vec![b'a'; length]).is_some(),
                has_one,
                "{length} bytes"
            );
        }
    }

    proptest! {
        #[test]
        fn every_changed_bit_changes_the_hash(
            text in prop::collection::vec(any::<u8>(), 8..LENGTH_MAX),
            more: u8,
        ) {
            let ours = short(1);
            let hash = ours.hash_of(&text);
            prop_assert_ne!(hash, short(2).hash_of(&text));

            for bit in 0..8 * text.len() {
                let mut other = text.clone();
                other[bit / 8] ^= 1 << (bit % 8);
                prop_assert_ne!(hash, ours.hash_of(&other), "bit {}", bit);
            }

            prop_assert_ne!(hash, ours.hash_of(&[&text[..], &[more]].concat()));
        }
    }
}
