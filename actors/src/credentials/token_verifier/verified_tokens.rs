//! Remembers verified tokens, so that a caller's signature is verified once and not for every
//! request.

use super::claim_checks::TokenLifetime;
use crate::credentials::{identity::Identity, shards::Shards};
use aws_lc_rs::digest;
use smallvec::SmallVec;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

const SHARDS: usize = 1 << 12;

/// The most tokens in one shard of the cache of verified tokens. A further one replaces the oldest.
const SHARD_MAX: usize = 8;

/// The longest JWT, in bytes, that the cache of verified tokens stores whole. A longer one is
/// stored as its hash, to bound the memory.
const TEXT_MAX: usize = 4 << 10;

/// The memory limit of the cache of verified tokens, in estimated bytes. Beyond it, shards are
/// emptied in turn.
const WEIGHT_MAX: usize = 64 << 20;

/// The estimated memory of a token's parsed claims, as a multiple of the token's length.
const CLAIMS_WEIGHT: usize = 4;

/// A cache of the tokens that one key set has verified. A new key set begins with an empty cache.
pub(super) struct VerifiedTokens {
    shards: Shards<Shard>,
    weight: AtomicUsize,
    /// The next shard to be emptied when the cache of verified JWTs exceeds its memory limit.
    next: AtomicUsize,
}

type Shard = SmallVec<(u32, Arc<VerifiedToken>), 2>;

pub(super) struct VerifiedToken {
    text: TokenText,
    weight: usize,
    pub(super) lifetime: TokenLifetime,
    pub(super) identity: Arc<Identity>,
}

enum TokenText {
    Whole(Box<[u8]>),
    Hash(digest::Digest),
}

impl TokenText {
    fn from_token(token: &[u8]) -> Self {
        if token.len() <= TEXT_MAX {
            Self::Whole(token.into())
        } else {
            Self::Hash(digest::digest(&digest::SHA256, token))
        }
    }

    fn is(&self, token: &[u8]) -> bool {
        match self {
            Self::Whole(text) => **text == *token,
            Self::Hash(hash) => {
                token.len() > TEXT_MAX
                    && digest::digest(&digest::SHA256, token).as_ref() == hash.as_ref()
            }
        }
    }
}

impl Default for VerifiedTokens {
    fn default() -> Self {
        Self {
            shards: Shards::new(SHARDS),
            weight: AtomicUsize::new(0),
            next: AtomicUsize::new(0),
        }
    }
}

impl VerifiedTokens {
    pub(super) fn get(&self, token: &[u8]) -> Option<Arc<VerifiedToken>> {
        let (shard, tag) = shard_and_tag(token);
        self.shards
            .load(shard)?
            .iter()
            .find(|(known, verified)| *known == tag && verified.text.is(token))
            .map(|(_, verified)| verified.clone())
    }

    /// Caches a verified token, evicting others if a limit is reached. `now` is in seconds
    /// since 1970.
    pub(super) fn insert(
        &self,
        token: &[u8],
        lifetime: TokenLifetime,
        identity: Arc<Identity>,
        now: u64,
    ) {
        let weight = token.len().min(TEXT_MAX) + CLAIMS_WEIGHT * token.len();
        let (shard, tag) = shard_and_tag(token);
        let verified = Arc::new(VerifiedToken {
            text: TokenText::from_token(token),
            weight,
            lifetime,
            identity,
        });

        self.change(shard, |tokens| {
            tokens.retain(|(known, verified)| {
                verified.lifetime.expires > now && !(*known == tag && verified.text.is(token))
            });
            if tokens.len() == SHARD_MAX {
                tokens.remove(0);
            }
            tokens.push((tag, verified.clone()));
        });

        for _ in 0..SHARDS {
            if self.weight.load(Relaxed) <= WEIGHT_MAX {
                break;
            }
            self.change(self.next.fetch_add(1, Relaxed) % SHARDS, Shard::clear);
        }
    }

    fn change(&self, shard: usize, change: impl Fn(&mut Shard)) {
        let mut after = 0;
        let before = self.shards.get_or_create(shard).rcu(|tokens| {
            let mut tokens = Shard::clone(tokens);
            change(&mut tokens);
            after = weight(&tokens);
            tokens
        });
        self.weight.fetch_add(after, Relaxed);
        self.weight.fetch_sub(weight(&before), Relaxed);
    }
}

fn weight(tokens: &Shard) -> usize {
    tokens.iter().map(|(_, verified)| verified.weight).sum()
}

/// Returns a token's shard and tag, from the end of its signature. Signatures differ between
/// tokens, and callers cannot choose them: only verified tokens are remembered.
fn shard_and_tag(token: &[u8]) -> (usize, u32) {
    let end = token.last_chunk::<16>().map_or(0, |end| {
        let number = u128::from_le_bytes(*end);
        (number as u64) ^ ((number >> 64) as u64).rotate_left(29)
    });
    let hash = end.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((hash >> 52) as usize % SHARDS, (hash >> 16) as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::{claims::Claims, token_verifier::tests::identity};

    fn lifetime(expires: u64) -> TokenLifetime {
        TokenLifetime {
            not_before: 0,
            expires,
        }
    }

    #[test]
    fn a_token_is_found_by_its_whole_text() {
        let tokens = VerifiedTokens::default();
        let long = [
            vec![b'a'; TEXT_MAX + 1],
            b"the same signature at the end".to_vec(),
        ]
        .concat();

        let other = [
            vec![b'b'; TEXT_MAX + 1],
            b"the same signature at the end".to_vec(),
        ]
        .concat();

        for token in [&b"short.token.of-some-signature"[..], &long] {
            assert!(tokens.get(token).is_none());
            tokens.insert(token, lifetime(9), identity(Claims::default()), 0);
            assert!(tokens.get(token).is_some());
        }

        assert!(
            tokens.get(&other).is_none() && tokens.get(b"other.token.of-some-signature").is_none()
        );
    }

    #[test]
    fn memory_stays_under_its_bound() {
        let tokens = VerifiedTokens::default();
        let identity = identity(Claims::default());
        for number in 0..6_000_u64 {
            let token = [
                &[b'a'; 3_000][..],
                format!(
                    "{:032x}",
                    u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c)
                )
                .as_bytes(),
            ]
            .concat();
            tokens.insert(&token, lifetime(u64::MAX), identity.clone(), 0);
        }

        assert!(tokens.weight.load(Relaxed) <= WEIGHT_MAX);
        let counted: usize = tokens.shards.iter().map(|shard| weight(&shard)).sum();
        assert_eq!(tokens.weight.load(Relaxed), counted);
    }
}
