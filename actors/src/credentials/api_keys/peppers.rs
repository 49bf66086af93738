//! The peppers of the registry, and what is encrypted and derived with them.

use super::{ApiKeyRegistry, ShortHash};
use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
};
use cluster::keyring::{KeyId, KeyPurpose, Keyring, SecretKey};
use std::sync::Arc;

/// A pepper or a lookup key.
#[derive(Clone)]
pub(super) struct HashKey {
    pub(super) id: KeyId,
    pub(super) key: hmac::Key,
    pub(super) secret: SecretKey,
}

impl HashKey {
    pub(super) fn new(secret: SecretKey) -> Self {
        Self {
            id: secret.id(),
            key: hmac::Key::new(hmac::HMAC_SHA256, secret.bits()),
            secret,
        }
    }

    pub(super) fn hash(&self, text: &[u8]) -> [u8; 32] {
        let hash = hmac::sign(&self.key, text);
        std::array::from_fn(|at| hash.as_ref()[at])
    }

    fn sealing_key(&self) -> Option<LessSafeKey> {
        let key = UnboundKey::new(&AES_256_GCM, &self.hash(b"seal"));
        key.ok().map(LessSafeKey::new)
    }
}

impl ApiKeyRegistry {
    /// Loads the peppers from the keyring. The active one encrypts, and any of them decrypts.
    pub fn set_peppers(&self, keyring: &Keyring) {
        self.set_peppers_and_keep(keyring, &[]);
    }

    /// As [`Self::set_peppers`], but these peppers stay although the keyring no longer has them.
    pub fn set_peppers_and_keep(&self, keyring: &Keyring, kept: &[SecretKey]) {
        let active = keyring.active_key(KeyPurpose::Pepper);
        let others = keyring
            .ids(KeyPurpose::Pepper)
            .filter_map(|id| keyring.get(KeyPurpose::Pepper, id))
            .filter(|key| *key != active);
        let all = [active].into_iter().chain(others).chain(kept);
        let peppers: Vec<_> = all.cloned().map(HashKey::new).collect();

        self.short.get_or_init(|| ShortHash::new(&peppers[0].key));
        self.peppers.store(Arc::new(peppers));
        self.publish_lookup_keys();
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

        // The nonce is a keyed hash of the secret, so nodes that encrypt it get the same record, and
        // no two secrets share one.
        let nonce: [u8; NONCE_LEN] = *pepper.hash(&[b"nonce ", secret].concat()).first_chunk()?;
        let mut sealed = secret.to_vec();
        pepper
            .sealing_key()?
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::empty(),
                &mut sealed,
            )
            .ok()?;
        Some((pepper.id, [&nonce[..], &sealed].concat()))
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
