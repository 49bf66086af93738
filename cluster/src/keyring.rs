//! The secrets that all nodes of a cluster share, and their rotation.
//!
//! There are three secrets. The first seeds the hash of limit keys, so that all nodes compute the
//! same hashes and callers cannot choose a bucket. The second encrypts the keys that are stored in
//! records. The third signs join tokens. Each secret has up to [`KEYS_MAX`] keys, of which one is active. A
//! rotation has three steps: every node gets the new key, every node activates it, and every node
//! removes the old one. Nodes that are one step apart accept each other, which [`Keyring::accepts`]
//! checks. `rotation` decides which step is next.
//!
//! Changes that are made for the whole cluster spread from node to node. `history` orders them, and
//! also carries the `lock_outs`.
//!
//! Only [`Keyring::reveal`] returns the keys, as JSON.

mod history;
mod lock_outs;
mod rotation;

pub use lock_outs::{AuthorityId, CertificateId, LockOuts, PeerCertificate, ReplacedAuthority};
pub use rotation::{NodeKeys, RotationStep};

use aws_lc_rs::{digest, hmac};
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use config::Secret;
use history::KeyringHistory;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};
use strum::{EnumString, IntoStaticStr, VariantArray};

/// The maximum number of keys for one purpose: the old key, the active one, and the next one.
pub const KEYS_MAX: usize = 3;

/// The maximum number of peppers. Those beyond [`KEYS_MAX`] come from merges: each side of a
/// partition may have rotated the pepper, and records may need them all.
const PEPPERS_MAX: usize = 64;

/// The maximum length of a keyring in bytes. One with all of its keys has about six hundred, and
/// lock-outs add to that.
const LENGTH_MAX: usize = 128 << 10;

#[derive(Clone, PartialEq, Eq)]
pub struct Keyring {
    hash: KeySet,
    pepper: KeySet,
    token: KeySet,
    history: KeyringHistory,
}

/// What a secret key in the cluster's keyring is used for.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, EnumString, IntoStaticStr, VariantArray,
)]
#[strum(serialize_all = "snake_case")]
pub enum KeyPurpose {
    /// The secret key for hashing limit keys, so that all nodes agree on a key's bucket and callers
    /// cannot choose one.
    Hash,
    /// The pepper, which encrypts lookup keys, signing keys, ACME's keys and browser sessions.
    Pepper,
    /// Signs join tokens.
    Token,
}

/// A key of 256 bits, which cannot be printed.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey([u8; 32]);

/// The public id of a key in the cluster's keyring. It is a hash of the key, so that two keys never
/// share an id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyId(u32);

/// A hash of the three active secrets in the cluster's keyring. It is itself secret and never sent:
/// peers exchange [`KeyringFingerprint::proof`].
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyringFingerprint([u8; 32]);

/// The cluster's secret keys for one purpose, such as signing join tokens, oldest first. There is
/// at least one, there are no duplicates, and `used` is one of them.
#[derive(Clone, PartialEq, Eq)]
struct KeySet {
    keys: Vec<SecretKey>,
    used: KeyId,
}

/// Why a keyring cannot be read or changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyringError {
    /// The string is not a keyring; the field says why.
    Malformed(&'static str),
    Held(KeyId),
    Unknown(KeyId),
    InUse(KeyId),
    Full(KeyPurpose),
}

impl KeyringFingerprint {
    pub const fn new(bits: [u8; 32]) -> Self {
        Self(bits)
    }

    /// Returns an HMAC that proves to the node `to` which cluster secrets the node `from` uses. The
    /// value is of no use to a third node, nor in the other direction.
    pub fn proof(&self, from: &str, to: &str) -> u64 {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.0));

        // A line break separates the names, because no name contains one.
        for part in [from, "\n", to] {
            context.update(part.as_bytes());
        }
        u64::from_be_bytes(first(context.sign().as_ref()))
    }
}

impl fmt::Debug for KeyringFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fingerprint")
    }
}

impl Keyring {
    /// Creates the first keyring of a cluster. The keys must come from a cryptographic random
    /// source.
    pub fn new([hash, pepper, token]: [SecretKey; 3]) -> Self {
        Self {
            hash: KeySet::from_key(hash),
            pepper: KeySet::from_key(pepper),
            token: KeySet::from_key(token),
            history: KeyringHistory::default(),
        }
    }

    pub fn active_key(&self, purpose: KeyPurpose) -> &SecretKey {
        let key_set = self.key_set(purpose);
        key_set.get(key_set.used).expect("the key in use is held")
    }

    /// Returns the secret seed with which all nodes hash the keys of the limits that they count
    /// together.
    pub fn limit_hash_seed(&self) -> [u8; 16] {
        let bits = self.active_key(KeyPurpose::Hash).bits();
        std::array::from_fn(|at| bits[at])
    }

    pub fn active_key_id(&self, purpose: KeyPurpose) -> KeyId {
        self.key_set(purpose).used
    }

    /// Returns the key with this id, whether it is active or not.
    pub fn get(&self, purpose: KeyPurpose, id: KeyId) -> Option<&SecretKey> {
        self.key_set(purpose).get(id)
    }

    /// Returns the ids of the keys for a purpose, oldest first.
    pub fn ids(&self, purpose: KeyPurpose) -> impl Iterator<Item = KeyId> {
        self.key_set(purpose).keys.iter().map(SecretKey::id)
    }

    /// Returns the ids of the keys that are older than the active one.
    pub fn old_ids(&self, purpose: KeyPurpose) -> impl Iterator<Item = KeyId> {
        self.ids(purpose)
            .take_while(move |id| *id != self.active_key_id(purpose))
    }

    /// Adds a key without activating it: the first step of a rotation.
    pub fn add(&mut self, purpose: KeyPurpose, key: SecretKey) -> Result<KeyId, KeyringError> {
        self.push(purpose, key, KEYS_MAX)
    }

    /// Adds a key that is older than all others.
    pub fn add_old(&mut self, purpose: KeyPurpose, key: SecretKey) -> Result<(), KeyringError> {
        self.push(purpose, key, purpose.held_max())?;
        self.key_set_mut(purpose).keys.rotate_right(1);
        Ok(())
    }

    fn push(
        &mut self,
        purpose: KeyPurpose,
        key: SecretKey,
        keys_max: usize,
    ) -> Result<KeyId, KeyringError> {
        let id = key.id();
        let key_set = self.key_set_mut(purpose);
        if key_set.get(id).is_some() {
            return Err(KeyringError::Held(id));
        }
        if key_set.keys.len() >= keys_max {
            return Err(KeyringError::Full(purpose));
        }

        key_set.keys.push(key);
        Ok(id)
    }

    /// Makes a key the active one: the second step of a rotation. Every node has to hold the key
    /// before any node takes this step.
    pub fn activate(&mut self, purpose: KeyPurpose, id: KeyId) -> Result<(), KeyringError> {
        let key_set = self.key_set_mut(purpose);
        key_set.get(id).ok_or(KeyringError::Unknown(id))?;
        key_set.used = id;
        Ok(())
    }

    /// Removes a key: the third step of a rotation. Every node has to have activated another key
    /// before any node takes this step.
    pub fn remove(&mut self, purpose: KeyPurpose, id: KeyId) -> Result<(), KeyringError> {
        let key_set = self.key_set_mut(purpose);
        key_set.get(id).ok_or(KeyringError::Unknown(id))?;
        if key_set.used == id {
            return Err(KeyringError::InUse(id));
        }

        key_set.keys.retain(|key| key.id() != id);
        self.note_removal(purpose, id);
        Ok(())
    }

    /// Replaces this keyring's peppers with those of another.
    pub fn take_peppers_of(&mut self, other: &Self) {
        self.pepper = other.pepper.clone();
    }

    /// Returns a hash of the three cluster secrets that this keyring currently uses, one for each
    /// purpose.
    pub fn fingerprint(&self) -> KeyringFingerprint {
        fingerprint(
            [KeyPurpose::Hash, KeyPurpose::Pepper, KeyPurpose::Token]
                .map(|purpose| self.active_key(purpose)),
        )
    }

    /// Returns the fingerprint of each combination of this keyring's secrets, one for each purpose,
    /// whether active or not. A node with one of these fingerprints is at most one step of a key
    /// rotation away.
    pub fn fingerprints(&self) -> impl Iterator<Item = KeyringFingerprint> {
        let all = self.hash.keys.iter().flat_map(|hash| {
            let rest = self
                .pepper
                .keys
                .iter()
                .flat_map(|pepper| self.token.keys.iter().map(move |token| (pepper, token)));
            rest.map(move |(pepper, token)| [hash, pepper, token])
        });
        all.map(fingerprint)
    }

    /// Whether this keyring holds the active cluster secrets of a node with this fingerprint, so
    /// that the two nodes can work together.
    pub fn accepts(&self, theirs: KeyringFingerprint) -> bool {
        self.fingerprints().any(|ours| ours == theirs)
    }

    /// Whether this keyring holds every key of the other, whichever are active.
    pub fn includes(&self, other: &Self) -> bool {
        let held = |purpose| other.ids(purpose).all(|id| self.get(purpose, id).is_some());
        KeyPurpose::VARIANTS.iter().copied().all(held)
    }

    /// Whether all keys that only this keyring holds are newer than the keys that both hold. The
    /// other keyring then lacks new keys, and has not removed old ones.
    pub fn has_only_newer_keys_than(&self, other: &Self) -> bool {
        let newer = |purpose| {
            let key_set = self.key_set(purpose);
            let shared = |key: &SecretKey| other.get(purpose, key.id()).is_some();

            // Keys are ordered from the oldest to the newest.
            let newest = key_set.keys.iter().rposition(shared);
            key_set
                .keys
                .iter()
                .enumerate()
                .filter(|(_, key)| !shared(key))
                .all(|(at, _)| Some(at) > newest)
        };

        KeyPurpose::VARIANTS.iter().copied().all(newer)
    }

    /// The whole keyring as JSON, for a file or an authorised peer.
    pub fn reveal(&self) -> Secret {
        let written = KeyringJson {
            version: 1,
            hash: self.hash.written(),
            pepper: self.pepper.written(),
            token: self.token.written(),
            history: self.history.clone(),
        };
        Secret::new(serde_json::to_string(&written).expect("text and lists are JSON"))
    }

    fn key_set(&self, purpose: KeyPurpose) -> &KeySet {
        match purpose {
            KeyPurpose::Hash => &self.hash,
            KeyPurpose::Pepper => &self.pepper,
            KeyPurpose::Token => &self.token,
        }
    }

    fn key_set_mut(&mut self, purpose: KeyPurpose) -> &mut KeySet {
        match purpose {
            KeyPurpose::Hash => &mut self.hash,
            KeyPurpose::Pepper => &mut self.pepper,
            KeyPurpose::Token => &mut self.token,
        }
    }
}

impl FromStr for Keyring {
    type Err = KeyringError;

    fn from_str(text: &str) -> Result<Self, KeyringError> {
        if text.len() > LENGTH_MAX {
            return Err(KeyringError::Malformed("the input is too long"));
        }

        // The error of serde is not passed on, because it may quote the text.
        let written: KeyringJson = serde_json::from_str(text)
            .map_err(|_| KeyringError::Malformed("the input is not in the keyring JSON format"))?;
        if written.version != 1 {
            return Err(KeyringError::Malformed("unsupported version"));
        }

        Ok(Self {
            hash: KeySet::read(written.hash, KeyPurpose::Hash)?,
            pepper: KeySet::read(written.pepper, KeyPurpose::Pepper)?,
            token: KeySet::read(written.token, KeyPurpose::Token)?,
            history: written.history,
        })
    }
}

fn fingerprint(keys: [&SecretKey; 3]) -> KeyringFingerprint {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &keys[0].0));
    context.update(b"shoal fingerprint");
    context.update(&keys[1].0);
    context.update(&keys[2].0);
    KeyringFingerprint(first(context.sign().as_ref()))
}

/// Returns the first `N` bytes of a longer hash.
fn first<const N: usize>(hash: &[u8]) -> [u8; N] {
    *hash
        .first_chunk()
        .expect("a hash is longer than what is taken of it")
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyringJson {
    version: u32,
    hash: KeySetJson,
    pepper: KeySetJson,
    token: KeySetJson,
    #[serde(default, skip_serializing_if = "KeyringHistory::is_empty")]
    history: KeyringHistory,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeySetJson {
    #[serde(rename = "use")]
    used: String,
    keys: Vec<String>,
}

impl KeySet {
    fn from_key(key: SecretKey) -> Self {
        Self {
            used: key.id(),
            keys: vec![key],
        }
    }

    fn get(&self, id: KeyId) -> Option<&SecretKey> {
        self.keys.iter().find(|key| key.id() == id)
    }

    fn written(&self) -> KeySetJson {
        KeySetJson {
            used: self.used.to_string(),
            keys: self
                .keys
                .iter()
                .map(|key| key.reveal().reveal().to_string())
                .collect(),
        }
    }

    fn read(written: KeySetJson, purpose: KeyPurpose) -> Result<Self, KeyringError> {
        if !(1..=purpose.held_max()).contains(&written.keys.len()) {
            return Err(KeyringError::Malformed(
                "a `keys` list is empty or has too many entries",
            ));
        }

        let keys = written
            .keys
            .iter()
            .map(|key| key.parse())
            .collect::<Result<Vec<SecretKey>, _>>()?;

        let used = written.used.parse()?;
        let key_set = Self { keys, used };
        let twice = key_set
            .keys
            .iter()
            .enumerate()
            .any(|(index, key)| key_set.keys[..index].contains(key));

        match key_set.get(used) {
            Some(_) if !twice => Ok(key_set),
            Some(_) => Err(KeyringError::Malformed("duplicate key")),
            None => Err(KeyringError::Malformed(
                "the active key (`use`) is not listed in `keys`",
            )),
        }
    }
}

impl SecretKey {
    pub fn new(bits: [u8; 32]) -> Self {
        Self(bits)
    }

    pub fn bits(&self) -> &[u8; 32] {
        &self.0
    }

    pub fn id(&self) -> KeyId {
        let mut context = digest::Context::new(&digest::SHA256);
        context.update(b"shoal key id");
        context.update(&self.0);
        KeyId(u32::from_be_bytes(first(context.finish().as_ref())))
    }

    /// The key as base64, to copy it to another node.
    pub fn reveal(&self) -> Secret {
        Secret::new(BASE64.encode(self.0))
    }
}

impl FromStr for SecretKey {
    type Err = KeyringError;

    fn from_str(text: &str) -> Result<Self, KeyringError> {
        let bits = BASE64
            .decode(text.trim())
            .ok()
            .and_then(|bits| bits.try_into().ok());
        bits.map(Self)
            .ok_or(KeyringError::Malformed("a key must be 32 bytes in base64"))
    }
}

impl FromStr for KeyId {
    type Err = KeyringError;

    fn from_str(text: &str) -> Result<Self, KeyringError> {
        let plain = text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let id = plain.then(|| u32::from_str_radix(text, 16).ok()).flatten();
        id.map(Self).ok_or(KeyringError::Malformed(
            "a key ID must be eight hexadecimal digits",
        ))
    }
}

impl KeyId {
    pub fn to_bytes(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }

    pub fn from_bytes(bytes: [u8; 4]) -> Self {
        Self(u32::from_be_bytes(bytes))
    }
}

impl KeyPurpose {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    fn held_max(self) -> usize {
        match self {
            Self::Pepper => PEPPERS_MAX,
            Self::Hash | Self::Token => KEYS_MAX,
        }
    }
}

impl fmt::Display for KeyPurpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id())
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut map = f.debug_map();
        for &purpose in KeyPurpose::VARIANTS {
            map.entry(&purpose, &self.ids(purpose).collect::<Vec<_>>());
        }
        map.finish()
    }
}

impl fmt::Display for KeyringError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(why) => write!(f, "invalid keyring: {why}"),
            Self::Held(id) => write!(f, "key {id} is already in the keyring"),
            Self::Unknown(id) => write!(f, "key {id} is not in the keyring; add it first"),
            Self::InUse(id) => write!(
                f,
                "key {id} is in use; switch to another key before removing it"
            ),
            Self::Full(purpose) => write!(
                f,
                "the keyring already has {KEYS_MAX} {purpose} keys; remove an old one first"
            ),
        }
    }
}

impl std::error::Error for KeyringError {}

#[cfg(test)]
mod tests;
