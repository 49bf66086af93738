//! API keys imported from other gateways.
//!
//! An imported key is an arbitrary string that contains no id. Its id is therefore a prefix of its
//! hash (the HMAC of its SHA-256), so that it is found without a search, and nodes that import the
//! same key create the same record. The id depends on the pepper, the cluster secret used for the
//! HMAC. While the cluster has several peppers, a key may have one record for each, and their
//! [`Precedence`] says which one decides. A key that has moved to another pepper keeps its id, and
//! is found by an alias.
//!
//! After its first verification, an imported key is looked up by a shorter hash: see
//! [`KeyShortcuts`].

use super::{
    ApiKey, ApiKeyId, ApiKeyRegistry, MovedHash, Pepper, proof_content, shard_and_tag,
    short_hash::ShortHash, strip_bearer,
};
use crate::credentials::{identity::Client, record_content::ApiKeyProof};
use aws_lc_rs::{constant_time::verify_slices_are_equal, digest, hmac};
use cluster::{hybrid_clock::Hlc, keyring::KeyId, lock, replica::RecordId};
use config::unix_millis;
use smallvec::SmallVec;
use std::{
    array,
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, PoisonError,
        atomic::{
            AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::SystemTime,
};

/// The `env` of API keys imported from other gateways. Unlike the cluster's own keys, they have no
/// environment name in their text.
pub const IMPORTED_ENV: &str = "imported";

/// The id and HMAC of an API key imported from another gateway. Both depend on the pepper (cluster
/// secret) that they were made with.
pub struct ImportedApiKey {
    pub id: ApiKeyId,
    pub pepper: KeyId,
    hash: [u8; 32],
}

/// Of the records that one key has under several peppers, the last in this order decides, for
/// requests and for imports. Records know nothing of each other if an import lacked one of the
/// peppers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Precedence {
    Dropped,
    /// An import has retired the record, or an earlier release has rotated the key.
    Retired {
        is_valid: bool,
    },
    /// The record has a successor, and was changed by a node that did not know that.
    Replaced,
    /// The restrictions of an operator count, and otherwise the later change.
    InUse {
        is_client_shut_out: bool,
        is_restricted: bool,
        changed: Hlc,
    },
    Revoked,
}

/// What an import needs in order to keep an imported key valid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ImportNeed {
    Pepper(KeyId),
    /// The key was dropped.
    NewRecord,
}

/// The number of imported keys with each need.
#[derive(Default)]
pub(super) struct ImportCounts(BTreeMap<ImportNeed, usize>);

impl ImportNeed {
    /// `None` for a key that is revoked or was not imported.
    fn of(key: &ApiKey) -> Option<Self> {
        if !key.is_imported {
            None
        } else if key.terms.dropped {
            Some(Self::NewRecord)
        } else {
            (!key.ended).then_some(Self::Pepper(key.pepper))
        }
    }
}

impl ImportCounts {
    pub(super) fn update(&mut self, before: Option<&ApiKey>, after: Option<&ApiKey>) {
        if let Some(need) = after.and_then(ImportNeed::of) {
            *self.0.entry(need).or_default() += 1;
        }

        if let Some(need) = before.and_then(ImportNeed::of)
            && let Some(count) = self.0.remove(&need)
            && count > 1
        {
            self.0.insert(need, count - 1);
        }
    }
}

impl ImportedApiKey {
    fn new(pepper: &Pepper, sha256: &[u8]) -> Option<Self> {
        let signed = hmac::sign(&pepper.key, &signed_text(sha256));
        let hash: [u8; 32] = signed.as_ref().try_into().ok()?;
        Some(Self {
            id: id_of_hash(&hash),
            pepper: pepper.id,
            hash,
        })
    }

    /// Returns the id that a first import under this pepper gives the key. A key that has moved to
    /// this pepper has kept another one.
    pub fn id_by_hash(&self) -> ApiKeyId {
        id_of_hash(&self.hash)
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
            (self.pepper, &self.hash),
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
}

/// No other text that is signed with a pepper begins like this.
fn signed_text(sha256: &[u8]) -> Vec<u8> {
    [b"imported ", sha256].concat()
}

fn id_of_hash(hash: &[u8; 32]) -> ApiKeyId {
    ApiKeyId::new(u128::from_be_bytes(array::from_fn(|at| hash[at])))
}

impl MovedHash {
    /// Returns the id that a first import under the new pepper would give the key.
    pub fn id_of_import(&self) -> ApiKeyId {
        id_of_hash(&array::from_fn(|at| self.to.as_ref()[at]))
    }
}

impl ApiKey {
    /// Returns the id that a first import under its present pepper would give the key.
    pub fn id_by_hash(&self) -> ApiKeyId {
        self.alias().unwrap_or(self.id)
    }

    /// For an imported key that has moved to another pepper, returns the id that a first import
    /// would give it now.
    pub fn alias(&self) -> Option<ApiKeyId> {
        self.is_imported
            .then(|| id_of_hash(&self.hash))
            .filter(|alias| *alias != self.id)
    }

    /// Whether this is an imported key that an operator has restricted or shut out, alone or with
    /// its client.
    pub fn is_restricted_import(&self) -> bool {
        let terms = &self.terms;
        let is_replaced = terms.retires.is_some() || self.has_new_id;
        let is_in_use = self.is_imported && !self.ended && !terms.dropped && !is_replaced;

        is_in_use && (self.has_restricted_terms() || self.client.is_shut_out())
    }

    /// Whether an operator has disabled this imported key, or limited its networks or methods.
    fn has_restricted_terms(&self) -> bool {
        let terms = &self.terms;
        (terms.disabled && !terms.missing)
            || terms.networks != terms.source_networks
            || !terms.methods.is_empty()
    }

    /// Whether the key's record has ended, by a revocation or a rotation.
    pub fn is_ended(&self) -> bool {
        self.ended
    }

    /// Call this for two records of one key. Returns whether no import has merged them.
    fn is_rival_of(&self, key: &Self, now: u64) -> bool {
        self.id != key.id && !self.precedence(now).is_superseded()
    }

    /// `now` is in milliseconds since 1970.
    pub fn precedence(&self, now: u64) -> Precedence {
        let terms = &self.terms;
        if terms.dropped {
            Precedence::Dropped
        } else if self.ended {
            Precedence::Revoked
        } else if terms.is_retired_by_import() {
            let is_valid = self.check_valid_at(now).is_ok();
            Precedence::Retired { is_valid }
        } else if self.has_new_id {
            Precedence::Replaced
        } else {
            let has_end = terms.rotated || terms.operator_expires.is_some();
            Precedence::InUse {
                is_client_shut_out: self.client.is_shut_out(),
                is_restricted: has_end || self.has_restricted_terms(),
                changed: self.terms_changed,
            }
        }
    }
}

impl Precedence {
    /// Whether the record counts only if the key has no other.
    pub fn is_superseded(self) -> bool {
        self <= Self::Replaced
    }
}

impl ApiKeyRegistry {
    /// Returns all imported keys, in any order.
    pub fn imported_keys(&self) -> impl Iterator<Item = Arc<ApiKey>> {
        self.all().filter(|key| key.is_imported)
    }

    /// Returns the imported keys that an operator has disabled or restricted, and whose pepper is
    /// gone. An import would take them for new keys.
    pub fn unverifiable_restricted_imports(&self) -> Vec<Arc<ApiKey>> {
        let ids = lock(&self.restricted_imports).clone();
        ids.into_iter()
            .filter_map(|id| self.get(id))
            .filter(|key| !self.can_verify(key))
            .collect()
    }

    /// Whether an import would treat this imported key as new: it was dropped, or it is not revoked
    /// and its pepper is gone.
    fn is_lost_import(&self, key: &ApiKey) -> bool {
        ImportNeed::of(key).is_some_and(|need| self.is_unmet(need))
    }

    fn is_unmet(&self, need: ImportNeed) -> bool {
        match need {
            ImportNeed::Pepper(pepper) => !self.has_pepper(Some(pepper)),
            ImportNeed::NewRecord => true,
        }
    }

    /// Each batch of an import asks this, so it reads no key.
    fn has_lost_imports(&self) -> bool {
        let counts = lock(&self.import_counts);
        counts.0.keys().any(|need| self.is_unmet(*need))
    }

    /// Returns the imported keys that an import would treat as new. Reads all keys if there are any.
    pub fn lost_imports(&self) -> Vec<Arc<ApiKey>> {
        if !self.has_lost_imports() {
            return Vec::new();
        }

        self.all().filter(|key| self.is_lost_import(key)).collect()
    }

    /// Returns the [lost keys](Self::lost_imports) of one client.
    pub fn lost_imports_of(&self, client: &str) -> Vec<Arc<ApiKey>> {
        if !self.has_lost_imports() {
            return Vec::new();
        }

        let mut keys = self.keys_of_client(client);
        keys.retain(|key| self.is_lost_import(key));
        keys
    }

    pub(super) fn update_restricted_imports(&self, id: ApiKeyId, key: Option<&ApiKey>) {
        let mut restricted = lock(&self.restricted_imports);
        if key.is_some_and(ApiKey::is_restricted_import) {
            restricted.insert(id);
        } else {
            restricted.remove(&id);
        }
    }

    /// Call this when a client was shut out or let in again, which changes no record of its keys.
    pub(super) fn update_restricted_imports_of(&self, client: &Client) {
        for key in self.keys_of_client(&client.name) {
            self.update_restricted_imports(key.id, Some(&key));
        }
    }

    pub(super) fn update_alias(&self, before: Option<&ApiKey>, after: Option<&ApiKey>) {
        let (old, new) = (
            before.and_then(ApiKey::alias),
            after.and_then(|key| Some((key.alias()?, key.id))),
        );
        if old.is_some() || new.is_some() {
            let mut aliases = self.aliases.write().unwrap_or_else(PoisonError::into_inner);

            // Requests may still see the key as it was, so an alias goes only with its key.
            if let (Some(old), None) = (old, after) {
                aliases.remove(&old);
            }
            aliases.extend(new);
        }
    }

    /// Returns an imported key's hash under a pepper, with the id that its record has or would get.
    fn imported_with(&self, pepper: &Pepper, sha256: &[u8]) -> Option<ImportedApiKey> {
        let mut imported = ImportedApiKey::new(pepper, sha256)?;
        imported.id = self.id_or_alias(imported.id);
        Some(imported)
    }

    /// Returns the id of the key whose hash begins with `id`.
    fn id_or_alias(&self, id: ApiKeyId) -> ApiKeyId {
        if self.get(id).is_some() {
            return id;
        }

        let aliases = self.aliases.read().unwrap_or_else(PoisonError::into_inner);
        *aliases.get(&id).unwrap_or(&id)
    }

    /// Returns the id and HMAC that the imported API key with this SHA-256 has under each pepper
    /// (cluster secret), the active pepper first. Empty while the node has no pepper.
    pub fn imported_key(&self, sha256: &[u8; 32]) -> Vec<ImportedApiKey> {
        let mut all: Vec<_> = self
            .peppers
            .load()
            .iter()
            .filter_map(|pepper| self.imported_with(pepper, sha256))
            .collect();

        // A key that can move keeps its id, so that an operator's commands still reach it.
        let held = all
            .iter()
            .filter_map(|imported| self.get(imported.id))
            .min_by_key(|key| key.terms.retires.is_some());
        if let Some(held) = held.filter(|key| !key.ended && self.moves_imported.load(Relaxed)) {
            all[0].id = held.id;
        }

        all
    }

    /// Whether a header value is an imported API key, valid or not. Imported keys have no fixed
    /// format, so [`contains_api_key`] cannot recognise them.
    ///
    /// [`contains_api_key`]: super::contains_api_key
    pub fn contains_imported_key(&self, value: &[u8]) -> bool {
        self.prove_imported_as_stored(strip_bearer(value).unwrap_or(value), 0)
            .is_some()
    }

    /// Finds an imported key, also one that was stored with `Bearer` in front. Kong's users do that
    /// so that callers can send it in `Authorization`, where shoal reads what follows the word.
    #[inline(never)]
    pub(super) fn prove_imported_as_stored(&self, shown: &[u8], now: u64) -> Option<Arc<ApiKey>> {
        if !self.has_imported.load(Relaxed) {
            return None;
        }

        self.prove_imported(shown, now)
            .or_else(|| self.prove_imported(&[b"Bearer ", shown].concat(), now))
    }

    /// Verifies the text `shown` and returns the imported API key that it matches, even an expired
    /// or revoked one.
    pub(super) fn prove_imported(&self, shown: &[u8], now: u64) -> Option<Arc<ApiKey>> {
        if !self.has_imported.load(Relaxed) {
            return None;
        }

        // Very short and very long keys have no short hash, and are verified each time.
        let short = self.short.get().and_then(|short| short.hash_of(shown));
        let short = short.map(|hash| hash.wrapping_add(self.imports_version.load(SeqCst)));
        if let Some(key) = short.and_then(|short| self.recognise_imported(shown, short)) {
            return Some(key);
        }

        let sha256 = digest::digest(&digest::SHA256, shown);
        let found = self.records_of_import(sha256.as_ref());

        // Among equals, this is the record of the active pepper.
        let key = found
            .iter()
            .rev()
            .max_by_key(|key| key.precedence(now))?
            .clone();
        self.note_move(&key, &signed_text(sha256.as_ref()));

        // A change of its client can give another record precedence.
        if let Some(short) = short
            && !found.iter().any(|other| other.is_rival_of(&key, now))
        {
            if !self.remember_proof(&key, short) {
                return None;
            }

            if let Some(pepper) = self.peppers.load().first() {
                self.shortcuts
                    .get_or_init(|| KeyShortcuts::new(&pepper.key))
                    .add(shown, shard_and_tag(key.id.bytes()));
            }
        }

        Some(key)
    }

    /// Returns the records of the imported key with this SHA-256, that of the active pepper first.
    fn records_of_import(&self, sha256: &[u8]) -> SmallVec<Arc<ApiKey>, 4> {
        let with_pepper = |pepper: &Pepper| {
            let imported = self.imported_with(pepper, sha256)?;
            let key = self
                .get(imported.id)
                .filter(|key| key.is_imported && key.pepper == pepper.id)?;
            verify_slices_are_equal(&key.hash, &imported.hash)
                .is_ok()
                .then_some(key)
        };

        // The active pepper is tried again at the end, because the key may move to it meanwhile.
        let peppers = self.peppers.load();
        peppers
            .iter()
            .chain(peppers.iter().take(usize::from(peppers.len() > 1)))
            .filter_map(with_pepper)
            .collect()
    }

    /// Returns the ids besides that of `key` under which the text `shown` was imported, and which
    /// would decide if the pepper of `key` were removed.
    pub fn other_ids_of(&self, key: &ApiKey, shown: &[u8], wall: SystemTime) -> BTreeSet<ApiKeyId> {
        // The two texts may be different keys.
        let records = [shown, &[b"Bearer ", shown].concat()]
            .map(|text| self.records_of_import(digest::digest(&digest::SHA256, text).as_ref()));

        records
            .into_iter()
            .filter(|records| records.iter().any(|record| record.id == key.id))
            .flatten()
            .filter(|other| other.is_rival_of(key, unix_millis(wall)) && !other.ended)
            .map(|other| other.id)
            .collect()
    }

    /// If `id` is one of two records with the same hash, returns the one that has moved there and
    /// the one that was imported there.
    pub fn records_with_one_hash(&self, id: ApiKeyId) -> Option<(Arc<ApiKey>, Arc<ApiKey>)> {
        let key = self.get(id)?;
        if let Some(alias) = key.alias() {
            return Some((key, self.get(alias)?));
        }

        let aliases = self.aliases.read().unwrap_or_else(PoisonError::into_inner);
        Some((self.get(*aliases.get(&id)?)?, key))
    }

    /// Returns the other record that an imported key has under the pepper to which it would move.
    pub fn record_in_place_of(&self, key: &ApiKey, moved: &MovedHash) -> Option<Arc<ApiKey>> {
        let id = self.id_or_alias(moved.id_of_import());
        self.get(id)
            .filter(|other| key.is_imported && other.id != key.id)
    }

    /// Returns the imported API key whose text is `shown`, if it was verified before and has not
    /// changed since. `short` is the text's fast hash.
    fn recognise_imported(&self, shown: &[u8], short: u64) -> Option<Arc<ApiKey>> {
        let (shard, tag) = self.shortcuts.get()?.find(shown)?;
        let shard = self.shards.get()?.load(shard)?;
        shard
            .iter()
            .find(|(known, key)| *known == tag && key.is_imported && key.is_proven_by(short))
            .map(|(_, key)| key.clone())
    }
}

/// The capacity of the lookup cache for verified imported keys. New entries evict others, and an
/// evicted key is verified again.
const SHORTCUTS: usize = 1 << 16;
/// The associativity of the lookup cache for imported API keys: the slots in which one key's entry
/// can be stored. They share a cache line.
const WAYS: usize = 8;

/// A cache from the text of an imported API key to the shard and tag where the key was found. A
/// wrong entry does no harm, because the text is still checked against the key.
///
/// The cache's hash has other coefficients than the hash of that check. A guess is therefore
/// compared with a few keys only, and not with all.
pub(super) struct KeyShortcuts {
    hash: ShortHash,
    /// The entries of the lookup cache for imported API keys. Each has 18 bits of the key text's
    /// hash, 14 bits for the key's shard in the registry, and 32 for the tag that finds it in that
    /// shard.
    places: Box<[[AtomicU64; WAYS]]>,
}

const SHARD_SHIFT: u32 = 32;
const CHECK_SHIFT: u32 = 46;

impl KeyShortcuts {
    fn new(pepper: &hmac::Key) -> Self {
        let own = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(pepper, b"shortcuts").as_ref());
        Self {
            hash: ShortHash::new(&own),
            places: (0..SHORTCUTS / WAYS)
                .map(|_| array::from_fn(|_| AtomicU64::new(0)))
                .collect(),
        }
    }

    fn line(&self, hash: u64) -> &[AtomicU64; WAYS] {
        &self.places[hash as usize % self.places.len()]
    }

    fn find(&self, text: &[u8]) -> Option<(usize, u32)> {
        let hash = self.hash.hash_of(text)?;
        let found = self
            .line(hash)
            .iter()
            .map(|place| place.load(Relaxed))
            .find(|place| *place != 0 && place >> CHECK_SHIFT == hash >> CHECK_SHIFT)?;
        Some((
            (found >> SHARD_SHIFT) as usize % super::SHARDS,
            found as u32,
        ))
    }

    fn add(&self, text: &[u8], (shard, tag): (usize, u32)) {
        let Some(hash) = self.hash.hash_of(text) else {
            return;
        };

        let line = self.line(hash);
        let is_ours = |place: &&AtomicU64| {
            matches!(
                place.load(Relaxed),
                known if known == 0 || known >> CHECK_SHIFT == hash >> CHECK_SHIFT
            )
        };

        let place = line
            .iter()
            .find(is_ours)
            .unwrap_or(&line[(hash >> SHARD_SHIFT) as usize % WAYS]);
        place.store(
            hash >> CHECK_SHIFT << CHECK_SHIFT | (shard as u64) << SHARD_SHIFT | u64::from(tag),
            Relaxed,
        );
    }
}
