//! Generates unpredictable random numbers, fast enough to use several per request.

use aws_lc_rs::{
    cipher::{AES_128, EncryptingKey, EncryptionContext, UnboundCipherKey},
    iv::FixedLength,
};
use std::{
    cell::RefCell,
    hash::{BuildHasher, RandomState},
};

/// How many random numbers are generated at once.
const BATCH: usize = 256;

thread_local! {
    static RANDOM: RefCell<KeyStream> = RefCell::new(KeyStream::new());
}

#[inline]
pub(super) fn random_numbers<const N: usize>() -> [u64; N] {
    RANDOM.with_borrow_mut(KeyStream::next)
}

/// A generator of random numbers: AES in counter mode.
struct KeyStream {
    key: EncryptingKey,
    batches: u64,
    numbers: Box<[[u8; 8]; BATCH]>,
    used: usize,
}

impl KeyStream {
    fn new() -> Self {
        // Its own key comes from the operating system.
        let secret = RandomState::new();
        let key = [0_u8, 1].map(|half| secret.hash_one(half).to_le_bytes());
        let key = UnboundCipherKey::new(&AES_128, key.as_flattened())
            .and_then(EncryptingKey::ctr)
            .expect("the key has 128 bits");
        Self {
            key,
            batches: 0,
            numbers: Box::new([[0; 8]; BATCH]),
            used: BATCH,
        }
    }

    #[inline]
    fn next<const N: usize>(&mut self) -> [u64; N] {
        if self.used > BATCH - N {
            self.refill();
        }
        let first = self.used;
        self.used += N;
        std::array::from_fn(|at| u64::from_le_bytes(self.numbers[first + at]))
    }

    #[cold]
    fn refill(&mut self) {
        (self.batches, self.used) = (self.batches + 1, 0);

        // The lower half of the counter counts the blocks of a batch.
        let counter = EncryptionContext::Iv128(FixedLength::from(
            (u128::from(self.batches) << 64).to_be_bytes(),
        ));
        self.key
            .less_safe_encrypt(self.numbers.as_flattened_mut(), counter)
            .expect("counter mode takes any length");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn numbers_repeat_neither_between_batches_nor_between_threads() {
        let mut streams = [KeyStream::new(), KeyStream::new()];
        let numbers: HashSet<u64> = (0..8 * BATCH)
            .map(|at| streams[at % 2].next::<1>()[0])
            .collect();
        assert_eq!(numbers.len(), 8 * BATCH);
    }
}
