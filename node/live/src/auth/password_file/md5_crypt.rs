//! The MD5-crypt password hash, which Poul-Henning Kamp wrote for FreeBSD, and Apache's variant of
//! it. They differ in their prefix: `$1$` and `$apr1$`.

use super::password_hash::is_equal;
use md5::{Digest, Md5};

const ROUNDS: usize = 1000;

const SALT_MAX: usize = 8;

/// The base64 alphabet of crypt.
const DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The order in which MD5-crypt encodes the bytes of its digest, three at a time.
const ORDER: [[usize; 3]; 5] = [[0, 6, 12], [1, 7, 13], [2, 8, 14], [3, 9, 15], [4, 10, 5]];

pub(super) struct Md5Crypt {
    /// `$apr1$` or `$1$`. It is part of what is hashed.
    magic: &'static str,
    salt: Box<str>,
    hash: [u8; 22],
}

impl Md5Crypt {
    /// Parses the `SALT$HASH` part of an MD5-crypt password hash. `magic` is the prefix before it,
    /// `$apr1$` or `$1$`.
    pub(super) fn parse(magic: &'static str, text: &str) -> Option<Self> {
        let (salt, hash) = text.split_once('$')?;
        let hash: [u8; 22] = hash.as_bytes().try_into().ok()?;
        let is_whole = salt.len() <= SALT_MAX && hash.iter().all(|digit| DIGITS.contains(digit));
        is_whole.then(|| Self {
            magic,
            salt: salt.into(),
            hash,
        })
    }

    pub(super) fn verify(&self, password: &[u8]) -> bool {
        is_equal(&self.hash, &self.hash(password))
    }

    fn hash(&self, password: &[u8]) -> [u8; 22] {
        let salt = self.salt.as_bytes();
        let inner = digest(&[password, salt, password]);
        let mut outer = Md5::new();
        for part in [password, self.magic.as_bytes(), salt] {
            outer.update(part);
        }

        for chunk in password.chunks(inner.len()) {
            outer.update(&inner[..chunk.len()]);
        }

        let mut bits = password.len();
        while bits > 0 {
            outer.update(if bits & 1 == 1 { &[0] } else { &password[..1] });
            bits >>= 1;
        }

        let mut last: [u8; 16] = outer.finalize().into();
        for round in 0..ROUNDS {
            let (first, end) = if round % 2 == 1 {
                (password, &last[..])
            } else {
                (&last[..], password)
            };

            let salt = if round % 3 == 0 { &[] } else { salt };
            let again = if round % 7 == 0 { &[] } else { password };
            last = digest(&[first, salt, again, end]);
        }

        encode(&last)
    }
}

fn digest(parts: &[&[u8]]) -> [u8; 16] {
    let mut hasher = Md5::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize().into()
}

fn encode(digest: &[u8; 16]) -> [u8; 22] {
    let groups = ORDER.map(|order| {
        order
            .iter()
            .fold(0, |group, at| group << 8 | usize::from(digest[*at]))
    });
    let last = usize::from(digest[11]);

    // Six bits each, the lowest first.
    std::array::from_fn(|at| {
        DIGITS[groups.get(at / 4).copied().unwrap_or(last) >> (at % 4 * 6) & 63]
    })
}
