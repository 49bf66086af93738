//! The peppers of the registry: what is hashed and encrypted with them, and how keys move from an
//! old one to the active one.
//!
//! Only a key's text gives its hash under another pepper, so a key moves when it is used.

use super::{ApiKey, ApiKeyId, ApiKeyRegistry, KeyRefusal, ShortHash};
use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey},
    hmac,
};
use cluster::{
    keyring::{KeyId, KeyPurpose, Keyring, SecretKey},
    lock,
};
use std::{
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
    time::SystemTime,
};

#[derive(Clone)]
pub(super) struct Pepper {
    pub(super) id: KeyId,
    pub(super) key: hmac::Key,
    /// Whether the active pepper is newer.
    is_old: bool,
}

impl Pepper {
    fn sealing_key(&self) -> Option<RandomizedNonceKey> {
        RandomizedNonceKey::new(&AES_256_GCM, hmac::sign(&self.key, b"seal").as_ref()).ok()
    }
}

/// The change of a key's hash that moves it to another pepper.
pub struct MovedHash {
    pub from: [u8; 32],
    pub pepper: KeyId,
    pub to: hmac::Tag,
}

impl ApiKey {
    /// Whether the key is valid, or may be enabled again.
    fn is_of_use(&self, wall: SystemTime) -> bool {
        !self.ended
            && !self.has_new_id
            && !matches!(
                self.check_valid(wall),
                Err(KeyRefusal::Revoked | KeyRefusal::Expired)
            )
    }
}

impl ApiKeyRegistry {
    /// The number of valid keys that cannot be verified, because the cluster secret (pepper) that
    /// hashed them is not in the keyring.
    pub fn count_unverifiable(&self, wall: SystemTime) -> usize {
        self.all()
            .filter(|key| key.check_valid(wall).is_ok() && !key.has_new_id)
            .filter(|key| !self.can_verify(key))
            .count()
    }

    /// Whether the node holds the pepper (a secret of the cluster) with which this API key was
    /// hashed.
    pub fn can_verify(&self, key: &ApiKey) -> bool {
        self.peppers
            .load()
            .iter()
            .any(|pepper| pepper.id == key.pepper)
    }

    /// Returns the keys of use that were hashed with one of these peppers.
    pub fn keys_needing(&self, peppers: &[KeyId], wall: SystemTime) -> Vec<Arc<ApiKey>> {
        self.all()
            .filter(|key| peppers.contains(&key.pepper) && key.is_of_use(wall))
            .collect()
    }

    /// Loads the peppers from the keyring. New keys use the active one; existing keys may use any
    /// of them.
    pub fn set_peppers(&self, keyring: &Keyring) {
        self.set_peppers_and_keep(keyring, &[]);
    }

    /// As [`Self::set_peppers`], but these peppers stay although the keyring no longer has them.
    pub fn set_peppers_and_keep(&self, keyring: &Keyring, kept: &[SecretKey]) {
        let used = keyring.active_key_id(KeyPurpose::Pepper);
        let others = keyring.ids(KeyPurpose::Pepper).filter(|id| *id != used);
        let pepper = |id| {
            let key = hmac::Key::new(
                hmac::HMAC_SHA256,
                keyring.get(KeyPurpose::Pepper, id)?.bits(),
            );
            Some(Pepper {
                id,
                key,
                is_old: keyring.old_ids(KeyPurpose::Pepper).any(|old| old == id),
            })
        };

        let mut peppers: Vec<Pepper> = std::iter::once(used)
            .chain(others)
            .filter_map(pepper)
            .collect();
        peppers.extend(kept.iter().map(|key| Pepper {
            id: key.id(),
            key: hmac::Key::new(hmac::HMAC_SHA256, key.bits()),
            is_old: true,
        }));

        if let Some(pepper) = peppers.first() {
            self.short.get_or_init(|| ShortHash::new(&pepper.key));
        }

        self.moves_imported
            .store(keyring.changed_at(KeyPurpose::Pepper).is_some(), Relaxed);
        self.peppers.store(Arc::new(peppers));
        self.imports_version.fetch_add(1, SeqCst);
        for key in self.all().filter(|key| key.pepper != used) {
            key.remember_proof(0);
        }
    }

    /// Notes the new hash of a verified key if its pepper is old.
    #[cold]
    pub(super) fn note_move(&self, key: &ApiKey, signed: &[u8]) {
        if let [active, others @ ..] = &self.peppers.load()[..]
            && (!key.is_imported || self.moves_imported.load(Relaxed))
            && others
                .iter()
                .any(|pepper| pepper.is_old && pepper.id == key.pepper)
        {
            lock(&self.moved).insert(
                key.id,
                MovedHash {
                    from: key.hash,
                    pepper: active.id,
                    to: hmac::sign(&active.key, signed),
                },
            );
        }
    }

    /// Takes up to `count` of the moves that have not been written to the keys' records.
    pub fn take_moves(&self, count: usize) -> Vec<(ApiKeyId, MovedHash)> {
        let mut moved = lock(&self.moved);
        std::iter::from_fn(|| moved.pop_first())
            .filter(|(_, it)| Some(it.pepper) == self.active_pepper())
            .take(count)
            .collect()
    }

    pub(crate) fn has_pepper(&self, id: Option<KeyId>) -> bool {
        self.peppers
            .load()
            .iter()
            .any(|pepper| Some(pepper.id) == id)
    }

    /// Encrypts `secret` so that only nodes of the cluster can read it. Returns the id of the
    /// pepper (cluster secret) used and the ciphertext, or `None` while the node has no pepper.
    pub fn seal(&self, secret: &[u8]) -> Option<(KeyId, Vec<u8>)> {
        let pepper = self.peppers.load().first().cloned()?;
        let mut sealed = secret.to_vec();
        let nonce = pepper
            .sealing_key()?
            .seal_in_place_append_tag(Aad::empty(), &mut sealed)
            .ok()?;
        Some((pepper.id, [&nonce.as_ref()[..], &sealed].concat()))
    }

    pub fn unseal(&self, pepper: KeyId, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let peppers = self.peppers.load();
        let pepper = peppers.iter().find(|known| known.id == pepper)?;
        let (nonce, content) = sealed.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        pepper
            .sealing_key()?
            .open_in_place(nonce, Aad::empty(), content)
            .ok()
            .map(|secret| secret.to_vec())
    }

    pub(crate) fn active_pepper(&self) -> Option<KeyId> {
        self.peppers.load().first().map(|pepper| pepper.id)
    }

    /// Derives a key for `purpose` from a pepper (a secret of the cluster). `purpose` has to begin
    /// with a word that no other use of the pepper begins with.
    pub(crate) fn derive(&self, pepper: KeyId, purpose: &[u8]) -> Option<hmac::Tag> {
        Some(hmac::sign(
            &self
                .peppers
                .load()
                .iter()
                .find(|known| known.id == pepper)?
                .key,
            purpose,
        ))
    }

    /// A keyed hash of a text, by which it can be recognised without being stored. It is the same
    /// on all nodes of a cluster.
    pub fn keyed_hash(&self, text: &[u8]) -> Option<u128> {
        let pepper = self.peppers.load().first().cloned()?;
        let signed = hmac::sign(&pepper.key, &[b"mark ", text].concat());
        signed
            .as_ref()
            .first_chunk()
            .map(|bits| u128::from_be_bytes(*bits))
    }
}
