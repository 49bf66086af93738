//! Encrypts and authenticates the session and login data that a browser holds, so that only nodes
//! of the cluster can read or create it.

use crate::credentials::api_keys::ApiKeyRegistry;
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL};
use cluster::keyring::KeyId;
use config::LoginPolicy;
use serde::{Serialize, de::DeserializeOwned};

/// Encrypts and decrypts login data. Data sealed for one purpose, provider and host cannot be
/// opened for another.
pub struct SessionSeal<'a> {
    keys: &'a ApiKeyRegistry,
    binding: String,
}

impl<'a> SessionSeal<'a> {
    pub fn new(
        keys: &'a ApiKeyRegistry,
        purpose: &str,
        (provider, policy): (&str, &LoginPolicy),
        host: &str,
    ) -> Self {
        Self {
            keys,
            binding: format!(
                "login {purpose} {provider} {host} {:?} {:?}",
                policy.issuer, policy.client.client_id
            ),
        }
    }

    /// Encrypts session or login data with `number` in the nonce; `None` while the node has no
    /// pepper (cluster secret). The same content and number give the same string, so that a
    /// cookie's parts fit together whichever response has set each. AES-GCM-SIV allows a nonce to
    /// be reused.
    pub fn close(&self, number: u64, content: &impl Serialize) -> Option<String> {
        let pepper = self.keys.active_pepper()?;
        let head: [u8; NONCE_LEN] = [&pepper.to_bytes()[..], &number.to_be_bytes()]
            .concat()
            .try_into()
            .ok()?;

        let mut sealed = serde_json::to_vec(content).ok()?;
        self.key(pepper)?
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(head),
                Aad::empty(),
                &mut sealed,
            )
            .ok()?;

        Some(BASE64URL.encode([&head[..], &sealed].concat()))
    }

    /// Decrypts session or login data. Also returns whether it was encrypted with the active pepper
    /// (cluster secret) and not another one.
    pub fn open<T: DeserializeOwned>(&self, text: &[u8]) -> Option<(T, bool)> {
        let mut bytes = BASE64URL.decode(text).ok()?;
        let (head, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let pepper = KeyId::from_bytes(*head.first_chunk()?);
        let content = self
            .key(pepper)?
            .open_in_place(Nonce::assume_unique_for_key(*head), Aad::empty(), sealed)
            .ok()?;
        Some((
            serde_json::from_slice(content).ok()?,
            self.keys.active_pepper() == Some(pepper),
        ))
    }

    /// Whether `text` begins like session or login data that was encrypted with a cluster secret in
    /// `keys`, for any provider and host.
    pub fn is_of(keys: &ApiKeyRegistry, text: &[u8]) -> bool {
        let head = text
            .get(..NONCE_LEN / 3 * 4)
            .and_then(|head| BASE64URL.decode(head).ok());
        head.and_then(|head| keys.derive(KeyId::from_bytes(*head.first_chunk()?), b"login"))
            .is_some()
    }

    /// Derives a login secret of 43 characters from the random bits in `random_bits` and a secret of the
    /// cluster, so that it cannot be predicted outside the cluster even if `random_bits` is known.
    pub fn secret(&self, random_bits: [u64; 2]) -> Option<String> {
        let bits = self.keys.derive(
            self.keys.active_pepper()?,
            format!("login secret {random_bits:?}").as_bytes(),
        )?;
        Some(BASE64URL.encode(bits))
    }

    fn key(&self, pepper: KeyId) -> Option<LessSafeKey> {
        UnboundKey::new(
            &AES_256_GCM_SIV,
            self.keys.derive(pepper, self.binding.as_bytes())?.as_ref(),
        )
        .ok()
        .map(LessSafeKey::new)
    }
}
