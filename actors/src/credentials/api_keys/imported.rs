//! API keys imported from other gateways.
//!
//! An imported key is an arbitrary string that contains no id. Its hash is the HMAC of its SHA-256
//! under a lookup key, and its id is the start of that hash. So it is found without a search, and
//! all nodes that import it create the same record.
//!
//! A cluster that has been migrated has several lookup keys, and a key may have a record under each.
//! Then every one of them can refuse the key.

use super::{
    ApiKey, ApiKeyId, ApiKeyRegistry, HashKey, KeyShortcuts, proof_content, sha256, shard_and_tag,
    strip_bearer,
};
use crate::credentials::record_content::{
    ApiKeyProof, ImportedTerms, OPERATOR_TERMS_GROUP, Superseded,
};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use cluster::{
    hybrid_clock::Hlc,
    keyring::KeyId,
    replica::{Record, RecordId},
};
use config::unix_millis;
use smallvec::SmallVec;
use std::{
    array,
    cmp::Reverse,
    sync::{
        Arc, PoisonError,
        atomic::Ordering::{Relaxed, SeqCst},
    },
    time::SystemTime,
};

/// The `env` of API keys imported from other gateways. Unlike the cluster's own keys, they have no
/// environment name in their text.
pub const IMPORTED_ENV: &str = "imported";

/// The id and hash that an imported key has under one lookup key.
pub struct ImportedApiKey {
    pub id: ApiKeyId,
    lookup_key: KeyId,
    hash: [u8; 32],
}

/// What decides between two records of one imported key.
#[derive(Clone, Copy)]
pub(super) struct ImportState {
    pub(super) superseded: Option<Superseded>,
    is_restricted_by_operator: bool,
    changed_by_operator: Hlc,
}

impl ImportState {
    pub(super) fn new(record: &Record, terms: &ImportedTerms) -> Self {
        let group = record.groups.get(&OPERATOR_TERMS_GROUP);
        Self {
            superseded: terms.file.superseded,
            is_restricted_by_operator: terms.operator.restricts(),
            changed_by_operator: group.map(|group| group.stamp).unwrap_or_default(),
        }
    }
}

impl ImportedApiKey {
    fn new(lookup_key: &HashKey, sha256: &[u8; 32]) -> Self {
        // No other text that is hashed with this secret begins like this.
        let hash = lookup_key.hash(&[&b"imported "[..], sha256].concat());
        Self {
            id: id_of_hash(&hash),
            lookup_key: lookup_key.id,
            hash,
        }
    }

    /// Returns what the imported API key's replicated record stores to verify the key: its hash,
    /// owner and source.
    pub fn to_proof(
        &self,
        source: Arc<str>,
        client: Arc<str>,
        owner: RecordId,
        wall: SystemTime,
    ) -> ApiKeyProof {
        let proof = proof_content(
            (Some(self.lookup_key), &self.hash),
            client,
            owner,
            IMPORTED_ENV.into(),
            unix_millis(wall),
        );
        ApiKeyProof {
            source: Some(source),
            ..proof
        }
    }

    fn is_hash_of(&self, key: &ApiKey) -> bool {
        key.is_imported()
            && key.lookup_key == Some(self.lookup_key)
            && verify_slices_are_equal(&key.hash, &self.hash).is_ok()
    }
}

fn id_of_hash(hash: &[u8; 32]) -> ApiKeyId {
    ApiKeyId::new(u128::from_be_bytes(array::from_fn(|at| hash[at])))
}

impl ApiKey {
    pub fn is_imported(&self) -> bool {
        self.import.is_some()
    }

    pub fn is_revoked(&self) -> bool {
        self.ended
    }

    pub fn superseded(&self) -> Option<Superseded> {
        self.import?.superseded
    }

    /// Returns the start of an imported key's hash. It is the key's id, unless the key was hashed
    /// again before its migration.
    pub fn id_by_hash(&self) -> ApiKeyId {
        id_of_hash(&self.hash)
    }

    /// Whether this record has a say beside another record of the same key.
    fn counts(&self) -> bool {
        match self.superseded() {
            None => true,
            Some(Superseded::Replaced) => self.ended,
            Some(Superseded::Dropped) => false,
        }
    }
}

impl ApiKeyRegistry {
    /// Returns the id and hash that the key with this SHA-256 gets if it is new. `None` while the
    /// cluster has no lookup key.
    pub fn new_import(&self, sha256: &[u8; 32]) -> Option<ImportedApiKey> {
        let lookup_keys = self.lookup_keys.load();
        Some(ImportedApiKey::new(lookup_keys.for_new_keys()?, sha256))
    }

    /// Returns every id and hash that the key with this SHA-256 may have got.
    pub fn possible_imports(&self, sha256: &[u8; 32]) -> Vec<ImportedApiKey> {
        let lookup_keys = self.lookup_keys.load();
        let all = lookup_keys.all().iter();
        all.map(|key| ImportedApiKey::new(key, sha256)).collect()
    }

    /// Returns the records of the key with these hashes, beginning with the one that decides: one
    /// that refuses the key, or else the one that an operator has restricted last. `now` is in
    /// milliseconds since 1970.
    pub fn records_of_import(
        &self,
        hashes: &[ImportedApiKey],
        now: u64,
    ) -> SmallVec<Arc<ApiKey>, 2> {
        let mut found = SmallVec::<Arc<ApiKey>, 2>::new();
        let ids_by_hash = self.ids_by_hash.read();
        let ids_by_hash = ids_by_hash.unwrap_or_else(PoisonError::into_inner);
        for hash in hashes {
            let others = ids_by_hash
                .range((hash.id, None)..)
                .take_while(|(start, _)| *start == hash.id)
                .map_while(|(_, id)| *id);
            found.extend(
                [hash.id]
                    .into_iter()
                    .chain(others)
                    .filter_map(|id| self.get(id)),
            );
        }

        found.retain(|key| hashes.iter().any(|hash| hash.is_hash_of(key)));
        if found.iter().any(|key| key.counts()) {
            found.retain(|key| key.counts());
        }

        found.sort_by_key(|key| {
            let decision = key
                .import
                .map(|it| (it.is_restricted_by_operator, it.changed_by_operator));
            Reverse((
                key.ended,
                key.check_valid_at(now).is_err(),
                decision,
                key.id,
            ))
        });
        found.dedup_by_key(|key| key.id);
        found
    }

    /// Call this before requests can see an imported key.
    pub(super) fn make_searchable(&self, key: &ApiKey) {
        self.has_imported.store(true, Relaxed);
        key.lookup_key.inspect(|id| self.search_with(*id));

        if key.id_by_hash() != key.id {
            let ids_by_hash = self.ids_by_hash.write();
            ids_by_hash
                .unwrap_or_else(PoisonError::into_inner)
                .insert((key.id_by_hash(), Some(key.id)));
        }
    }

    /// Whether a header value is an imported API key, valid or not. Imported keys have no fixed
    /// format, so [`contains_api_key`] cannot recognise them.
    ///
    /// [`contains_api_key`]: super::contains_api_key
    pub fn contains_imported_key(&self, value: &[u8]) -> bool {
        self.prove_imported(strip_bearer(value).unwrap_or(value), 0)
            .is_some()
    }

    /// Verifies the text `presented` and returns the imported API key that it matches, even an expired
    /// or revoked one.
    #[inline(never)]
    pub(super) fn prove_imported(&self, presented: &[u8], now: u64) -> Option<Arc<ApiKey>> {
        if !self.has_imported.load(Relaxed) {
            return None;
        }

        // Very short and very long keys have no short hash, and are verified each time.
        let short = self.short.get().and_then(|short| short.hash_of(presented));
        let short = short.map(|hash| hash.wrapping_add(self.imports_version.load(SeqCst)));
        if let Some(key) = short.and_then(|short| self.recognise_imported(presented, short)) {
            return Some(key);
        }

        // Kong's users store a key with `Bearer` in front, so that callers can send it in
        // `Authorization`. Both spellings are one key, so withdrawing either refuses it.
        let spellings = [sha256(presented), sha256(&[b"Bearer ", presented].concat())];
        let lookup_keys = self.lookup_keys.load();
        let searched = lookup_keys.searched().iter();
        let hashes: SmallVec<_, 2> = searched
            .flat_map(|key| spellings.map(|sha256| ImportedApiKey::new(key, &sha256)))
            .collect();
        let found = self.records_of_import(&hashes, now);

        // Which of several records decides changes with the time and with their clients.
        if let ([key], Some(short)) = (&found[..], short) {
            key.remember_proof(short);
            if let Some(pepper) = self.peppers.load().first() {
                self.shortcuts
                    .get_or_init(|| KeyShortcuts::new(&pepper.key))
                    .add(presented, shard_and_tag(key.id.bytes()));
            }
        }

        found.into_iter().next()
    }

    /// Returns the imported API key whose text is `presented`, if it was verified before and has not
    /// changed since. `short` is the text's fast hash.
    fn recognise_imported(&self, presented: &[u8], short: u64) -> Option<Arc<ApiKey>> {
        let (shard, tag) = self.shortcuts.get()?.find(presented)?;
        let shard = self.shards.get()?.load(shard)?;
        shard
            .iter()
            .find(|(known, key)| *known == tag && key.is_imported() && key.is_proven_by(short))
            .map(|(_, key)| key.clone())
    }
}
