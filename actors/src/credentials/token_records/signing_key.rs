//! The keys that sign the cluster's JWTs: how they are stored, and how the active key is chosen.

use aws_lc_rs::{
    encoding::AsDer,
    rand::SystemRandom,
    rsa::{KeyPair, KeySize},
    signature::{KeyPair as _, RSA_PKCS1_SHA256},
};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD_NO_PAD as BASE64, URL_SAFE_NO_PAD as BASE64URL},
};
use cluster::{keyring::KeyId, replica::RecordId};
use config::unix_millis;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

const HOUR: Duration = Duration::from_secs(60 * 60);
const DAY: Duration = HOUR.saturating_mul(24);

/// A new JWT signing key is published for this long before it signs, so that services that have
/// cached the old key set (JWKS) fetch the new one first.
const PUBLISHED_FOR: Duration = HOUR;

/// The age at which a JWT signing key is rotated.
const REPLACED_AFTER: Duration = DAY.saturating_mul(30);

/// Once the signing key is this old, its rotation is overdue: any node creates the next key without
/// waiting for another node to do so.
const OVERDUE_AFTER: Duration = DAY.saturating_mul(32);

/// The age of a signing key up to which JWTs signed with it are accepted. The key's replicated
/// record is removed later.
const VERIFIES_FOR: Duration = DAY.saturating_mul(45);

/// An RSA key that signs issued tokens, as stored in its replicated record.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SigningKeyContent {
    /// When the key was generated, in milliseconds since 1970.
    #[serde(rename = "made")]
    pub(crate) created_at: u64,
    /// Modulus and exponent of the public RSA key, as in a key set.
    n: Arc<str>,
    e: Arc<str>,
    /// The id of the pepper (a secret of the cluster) with which the private key is encrypted.
    pub(crate) pepper: Arc<str>,
    /// The encrypted private key, in PKCS#8.
    sealed: Arc<str>,
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

/// Whether a new signing key is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyDemand {
    None,
    /// The signing key is due for replacement, and one member should generate the next.
    Due,
    /// There is no usable signing key, or its replacement is long overdue.
    Now,
}

pub(crate) struct SigningKey {
    pub(crate) id: RecordId,
    pub(crate) content: SigningKeyContent,
    /// The private key, decrypted when it is first used.
    signer: OnceLock<Arc<Signer>>,
}

pub(crate) struct Signer(KeyPair);

impl SigningKeyContent {
    /// Generates an RSA signing key. `seal` encrypts the private key and returns the id of the
    /// pepper that it has used.
    pub(crate) fn generate(
        seal: impl FnOnce(&[u8]) -> Option<(KeyId, Vec<u8>)>,
        wall: SystemTime,
    ) -> Option<Self> {
        let pair = KeyPair::generate(KeySize::Rsa2048).ok()?;
        let private = pair.as_der().ok()?;
        let (pepper, sealed) = seal(private.as_ref())?;
        let public = pair.public_key();
        Some(Self {
            created_at: unix_millis(wall),
            n: BASE64URL
                .encode(public.modulus().big_endian_without_leading_zero())
                .into(),
            e: BASE64URL
                .encode(public.exponent().big_endian_without_leading_zero())
                .into(),
            pepper: pepper.to_string().into(),
            sealed: BASE64.encode(sealed).into(),
            rest: BTreeMap::new(),
        })
    }
}

impl SigningKey {
    pub(crate) fn new(id: RecordId, content: SigningKeyContent) -> Self {
        Self {
            id,
            content,
            signer: OnceLock::new(),
        }
    }

    fn age(&self, wall: SystemTime) -> Duration {
        Duration::from_millis(unix_millis(wall).saturating_sub(self.content.created_at))
    }

    pub(crate) fn verifies(&self, wall: SystemTime) -> bool {
        self.age(wall) < VERIFIES_FOR
    }

    pub(crate) fn to_jwk(&self) -> Value {
        let SigningKeyContent { n, e, .. } = &self.content;
        json!({
            "kty": "RSA",
            "use": "sig",
            "alg": "RS256",
            "kid": self.id.to_string(),
            "n": n,
            "e": e,
        })
    }

    /// Returns the private key, decrypting it on first use. `None` if it cannot be decrypted.
    pub(crate) fn signer(
        &self,
        unseal: impl FnOnce(KeyId, Vec<u8>) -> Option<Vec<u8>>,
    ) -> Option<&Arc<Signer>> {
        if self.signer.get().is_none() {
            let sealed = BASE64.decode(self.content.sealed.as_bytes()).ok()?;
            let private = unseal(self.content.pepper.parse().ok()?, sealed)?;
            let _ = self
                .signer
                .set(Arc::new(Signer(KeyPair::from_pkcs8(&private).ok()?)));
        }

        self.signer.get()
    }
}

impl Signer {
    pub(crate) fn sign(&self, text: &[u8]) -> Option<Vec<u8>> {
        let mut signature = vec![0; self.0.public_modulus_len()];
        self.0
            .sign(
                &RSA_PKCS1_SHA256,
                &SystemRandom::new(),
                text,
                &mut signature,
            )
            .ok()?;

        Some(signature)
    }
}

/// Chooses the key that signs JWTs: the newest one that has been published for `PUBLISHED_FOR`, or
/// else the oldest one, so that all nodes of a new cluster choose the same.
pub(crate) fn choose_key(
    keys: &[Arc<SigningKey>],
    wall: SystemTime,
    can_use: impl Fn(&SigningKey) -> bool,
) -> Option<&Arc<SigningKey>> {
    let usable = || {
        keys.iter()
            .filter(|key| key.age(wall) < VERIFIES_FOR - DAY && can_use(key))
    };

    usable()
        .find(|key| key.age(wall) >= PUBLISHED_FOR)
        .or_else(|| usable().next_back())
}

pub(crate) fn key_demand(
    keys: &[Arc<SigningKey>],
    wall: SystemTime,
    can_use: impl Fn(&SigningKey) -> bool,
) -> KeyDemand {
    match keys
        .iter()
        .find(|key| can_use(key))
        .map(|newest| newest.age(wall))
    {
        Some(age) if age < REPLACED_AFTER => KeyDemand::None,
        Some(age) if age < OVERDUE_AFTER => KeyDemand::Due,
        _ => KeyDemand::Now,
    }
}
