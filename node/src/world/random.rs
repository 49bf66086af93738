//! Random numbers that callers cannot predict, quickly enough for several in each request.

use aws_lc_rs::{
    cipher::{AES_128, EncryptingKey, EncryptionContext, UnboundCipherKey},
    iv::FixedLength,
};
use std::{
    cell::RefCell,
    hash::{BuildHasher, RandomState},
};

/// How many numbers are made at once.
const BATCH: usize = 256;

thread_local! {
    static RANDOM: RefCell<KeyStream> = RefCell::new(KeyStream::new());
}

pub(super) fn random_u64() -> u64 {
    RANDOM.with_borrow_mut(KeyStream::next)
}

/// AES in counter mode.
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
        let key = UnboundCipherKey::new(&AES_128, key.as_flattened()).and_then(EncryptingKey::ctr).expect("the key has 128 bits");
        Self { key, batches: 0, numbers: Box::new([[0; 8]; BATCH]), used: BATCH }
    }

    fn next(&mut self) -> u64 {
        if self.used >= BATCH {
            self.refill();
        }
        self.used += 1;
        u64::from_le_bytes(self.numbers[self.used - 1])
    }

    #[cold]
    fn refill(&mut self) {
        (self.batches, self.used) = (self.batches + 1, 0);
        // The lower half of the counter counts the blocks of a batch.
        let counter = EncryptionContext::Iv128(FixedLength::from((u128::from(self.batches) << 64).to_be_bytes()));
        self.key.less_safe_encrypt(self.numbers.as_flattened_mut(), counter).expect("counter mode takes any length");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn numbers_repeat_neither_between_batches_nor_between_threads() {
        let mut streams = [KeyStream::new(), KeyStream::new()];
        let numbers: HashSet<u64> = (0..8 * BATCH).map(|at| streams[at % 2].next()).collect();
        assert_eq!(numbers.len(), 8 * BATCH);
    }
}
