//! The lookup keys: the secrets with which imported API keys are hashed.
//!
//! A lookup key is never replaced or removed, so a key keeps its id and a revocation keeps its
//! effect. It is stored only encrypted with a pepper, and a rotation encrypts it again.
//!
//! A hash may also name a pepper. That pepper serves as a lookup key, and is stored as one before it
//! leaves the keyring.

use super::{ApiKey, ApiKeyRegistry, HashKey};
use crate::credentials::record_content::{from_json, to_json};
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use cluster::{
    keyring::{KeyId, SecretKey},
    lock,
    replica::{Record, RecordEdit, RecordId, RecordKind},
};
use config::unix_millis;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::SeqCst},
    time::SystemTime,
};

const GROUP: u32 = 1;

/// The content of a lookup key's record.
#[derive(Serialize, Deserialize)]
struct SealedLookupKey {
    id: String,
    /// When the key was made for new imports, in milliseconds since 1970. `None` for a former
    /// pepper, which is only searched.
    created: Option<u64>,
    pepper: String,
    sealed: String,
}

#[derive(Default)]
pub(super) struct StoredLookupKeys {
    sealed: BTreeMap<KeyId, SealedLookupKey>,
    /// Those that this process has decrypted at any time.
    opened: BTreeMap<KeyId, HashKey>,
    /// The ids that the hashes of imported keys name.
    searched: BTreeSet<KeyId>,
}

#[derive(Default)]
pub(super) struct LookupKeys {
    /// The lookup keys and the peppers, beginning with the `searched` ones.
    all: Vec<HashKey>,
    searched: usize,
    for_new_keys: Option<KeyId>,
    /// Whether imported keys need a lookup key that is stored and cannot be decrypted.
    is_locked: bool,
}

impl LookupKeys {
    pub(super) fn all(&self) -> &[HashKey] {
        &self.all
    }

    /// Returns those under which any imported key has a record.
    pub(super) fn searched(&self) -> &[HashKey] {
        &self.all[..self.searched]
    }

    pub(super) fn get(&self, id: KeyId) -> Option<&HashKey> {
        self.all.iter().find(|key| key.id == id)
    }

    pub(super) fn for_new_keys(&self) -> Option<&HashKey> {
        self.get(self.for_new_keys?)
    }
}

pub fn lookup_key_record_id(id: KeyId) -> RecordId {
    RecordId::from_name(RecordKind::LOOKUP_KEY, &id.to_bytes())
}

impl ApiKeyRegistry {
    /// Whether there is a lookup key for new imports.
    pub fn has_lookup_key(&self) -> bool {
        self.lookup_keys.load().for_new_keys.is_some()
    }

    /// Whether the node cannot recognise imported keys, because it lacks the pepper of their lookup
    /// key.
    pub fn are_imports_locked(&self) -> bool {
        self.lookup_keys.load().is_locked
    }

    /// Whether the node has the lookup key or the pepper with this id.
    pub fn can_hash_with(&self, id: KeyId) -> bool {
        self.lookup_keys.load().get(id).is_some()
    }

    pub fn can_verify(&self, key: &ApiKey) -> bool {
        key.lookup_key.is_none_or(|id| self.can_hash_with(id))
    }

    /// The number of valid keys that are refused, because the node lacks a pepper.
    pub fn count_unverifiable(&self, wall: SystemTime) -> usize {
        self.all()
            .filter(|key| key.check_valid(wall).is_ok() && !self.can_verify(key))
            .count()
    }

    /// Whether a key that may be used or imported again is hashed with this secret. Reads all keys.
    pub fn has_keys_hashed_with(&self, id: KeyId) -> bool {
        let is_of_use = |key: &ApiKey| !key.ended || key.is_imported();
        self.all()
            .any(|key| key.lookup_key == Some(id) && is_of_use(&key))
    }

    /// Returns the edit that stores a lookup key for new imports. `None` while the node has no
    /// pepper.
    pub fn create_lookup_key(
        &self,
        key: &SecretKey,
        author: &Arc<str>,
        wall: SystemTime,
    ) -> Option<RecordEdit> {
        self.seal_lookup_key(key, Some(unix_millis(wall)), author)
    }

    /// Returns the edit that stores one of the node's peppers as a lookup key.
    pub fn keep_as_lookup_key(&self, pepper: KeyId, author: &Arc<str>) -> Option<RecordEdit> {
        let peppers = self.peppers.load();
        let pepper = peppers.iter().find(|it| it.id == pepper)?;
        self.seal_lookup_key(&pepper.secret, None, author)
    }

    fn seal_lookup_key(
        &self,
        key: &SecretKey,
        created: Option<u64>,
        author: &Arc<str>,
    ) -> Option<RecordEdit> {
        let (pepper, sealed) = self.seal(key.bits())?;
        let content = SealedLookupKey {
            id: key.id().to_string(),
            created,
            pepper: pepper.to_string(),
            sealed: BASE64.encode(sealed),
        };

        Some(RecordEdit {
            id: lookup_key_record_id(key.id()),
            kind: RecordKind::LOOKUP_KEY,
            author: author.clone(),
            groups: vec![(GROUP, to_json(&content))],
            end: false,
        })
    }

    pub(super) fn apply_lookup_key(&self, record: &Record) {
        if let Some(sealed) = from_json::<SealedLookupKey>(record.content(GROUP))
            && let Ok(id) = sealed.id.parse()
        {
            lock(&self.stored_lookup_keys).sealed.insert(id, sealed);
            self.publish_lookup_keys();
        }
    }

    pub(super) fn search_with(&self, id: KeyId) {
        let is_new = lock(&self.stored_lookup_keys).searched.insert(id);
        if is_new {
            self.publish_lookup_keys();
        }
    }

    pub(super) fn publish_lookup_keys(&self) {
        let mut stored = lock(&self.stored_lookup_keys);
        let StoredLookupKeys {
            sealed,
            opened,
            searched,
        } = &mut *stored;
        let readable = sealed.values().filter_map(|it| self.open_lookup_key(it));
        opened.extend(readable.map(|key| (key.id, key)));

        let mut all: Vec<_> = opened.values().cloned().collect();
        let peppers = self.peppers.load();
        let others = peppers.iter().filter(|it| !opened.contains_key(&it.id));
        all.extend(others.cloned());
        all.sort_by_key(|key| !searched.contains(&key.id));

        // If two were made, all nodes use the older one.
        let created = |id: &KeyId| Some((sealed.get(id)?.created?, *id));
        let is_locked = |id: &KeyId| sealed.contains_key(id) && all.iter().all(|it| it.id != *id);
        self.lookup_keys.store(Arc::new(LookupKeys {
            searched: all.partition_point(|key| searched.contains(&key.id)),
            for_new_keys: opened.keys().filter_map(created).min().map(|(_, id)| id),
            is_locked: searched.iter().any(is_locked),
            all,
        }));
        self.imports_version.fetch_add(1, SeqCst);
    }

    fn open_lookup_key(&self, stored: &SealedLookupKey) -> Option<HashKey> {
        let sealed = BASE64.decode(&stored.sealed).ok()?;
        let bits = self.unseal(stored.pepper.parse().ok()?, sealed)?;
        Some(HashKey::new(SecretKey::new(bits.try_into().ok()?)))
    }
}
