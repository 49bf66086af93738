//! Keys of stored responses: hashes that the nodes of a cluster agree on, and that a caller can
//! neither predict nor make collide.

use aws_lc_rs::hmac;
use cluster::{
    World,
    keyring::{KeyPurpose, Keyring},
};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::hash::Hasher;

pub type CacheKey = u128;

/// The secrets with which cache keys are hashed and responses in Redis are encrypted.
pub struct CacheSecret {
    hash: [u8; 16],
    /// The key for what outlasts a restart: the cookies of load balancers and, without a cluster,
    /// the signatures of queued messages.
    pub lasting: [u8; 16],
    pub encryption: [u8; 32],
}

/// Hashes a list of strings into a cache key, encoded so that no other list gives the same bytes.
#[derive(Clone)]
pub struct KeyWriter(SipHasher13);

impl CacheSecret {
    pub fn random(world: &dyn World) -> Self {
        Self::derive(
            [(); 4]
                .map(|()| world.random_u64().to_le_bytes())
                .as_flattened(),
        )
    }

    pub fn for_cluster(keyring: &Keyring) -> Self {
        Self::derive(keyring.active_key(KeyPurpose::Hash).bits())
    }

    fn derive(from: &[u8]) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, from);
        let hash = hmac::sign(&key, b"shoal cache keys");
        let encryption = hmac::sign(&key, b"shoal cache encryption");
        let hash = std::array::from_fn(|at| hash.as_ref()[at]);
        Self {
            hash,
            lasting: hash,
            encryption: std::array::from_fn(|at| encryption.as_ref()[at]),
        }
    }

    /// Returns this cache secret with its lasting key derived from the persistent secret `stored`,
    /// for a node without a cluster. Cache keys must not outlast a restart, because the node does
    /// not remember its purges.
    pub fn with_lasting_key(&self, stored: &[u8]) -> Self {
        Self {
            lasting: Self::derive(stored).hash,
            ..*self
        }
    }

    pub fn cookie_writer(&self) -> KeyWriter {
        KeyWriter(SipHasher13::new_with_key(&self.lasting))
    }

    pub fn writer(&self) -> KeyWriter {
        KeyWriter(SipHasher13::new_with_key(&self.hash))
    }
}

impl KeyWriter {
    /// Returns a cache key hasher without a secret, for hashes that are the same in every cluster.
    pub fn without_secret() -> Self {
        Self(SipHasher13::new())
    }

    #[inline]
    pub fn add(&mut self, text: impl AsRef<[u8]>) -> &mut Self {
        self.0.write_u32(text.as_ref().len() as u32);
        self.0.write(text.as_ref());
        self
    }

    /// Adds an optional string to the hash. `None` hashes differently from every string.
    #[inline]
    pub fn add_optional(&mut self, text: Option<impl AsRef<[u8]>>) -> &mut Self {
        match text {
            Some(text) => return self.add(text),
            None => self.0.write_u32(u32::MAX),
        }
        self
    }

    pub fn add_list(&mut self, texts: impl IntoIterator<Item: AsRef<[u8]>>) -> &mut Self {
        for text in texts {
            self.add(text);
        }
        self.add_optional(None::<&str>)
    }

    pub fn finish(&self) -> CacheKey {
        self.0.finish128().as_u128()
    }
}
