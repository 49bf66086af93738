//! Finds the records that a key to import has already, one for each pepper.

use super::ChangeError;
use crate::records::ReplicatedRecords;
use actors::credentials::{
    api_keys::{ApiKey, ApiKeyId, ImportedApiKey, Precedence},
    record_content::{
        API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyProof, ApiKeyTerms, from_json, to_json,
    },
};
use bytes::Bytes;
use cluster::replica::Record;
use std::sync::Arc;

/// The decoded record of a stored API key.
pub(super) struct HeldKey {
    /// The data that verifies the API key. `None` if the key was revoked and only its revocation is
    /// left.
    pub(super) proof: Option<ApiKeyProof>,
    pub(super) terms: ApiKeyTerms,
    pub(super) record: Record,
}

impl HeldKey {
    pub(super) fn new(record: Record) -> Self {
        let terms = from_json(record.content(API_KEY_TERMS_GROUP)).unwrap_or_default();
        Self {
            proof: from_json(record.content(API_KEY_PROOF_GROUP)),
            terms,
            record,
        }
    }

    pub(super) fn id(&self) -> Option<String> {
        ApiKeyId::from_record_id(self.record.id).map(|id| id.to_string())
    }

    /// Whether the record was retired, and not for one of the same key.
    pub(super) fn is_rotated(&self) -> bool {
        let has_new_id = self.proof.as_ref().is_some_and(|it| it.new_id.is_some());
        self.terms.retires.is_some() && !has_new_id
    }

    /// Whether the record still has to be retired when its key has another one.
    pub(super) fn is_in_use(&self, records: &ReplicatedRecords, now: u64) -> bool {
        self.key(records)
            .is_some_and(|key| key.precedence(now) >= Precedence::Replaced)
    }

    /// Whether the record names a successor that an import has retired in its favour since.
    pub(super) fn has_outdated_new_id(&self, records: &ReplicatedRecords) -> bool {
        self.key(records)
            .is_some_and(|key| key.has_new_id && records.new_id_of(&key).is_none())
    }

    /// Returns the groups that retire this record in favour of another one of the same key.
    pub(super) fn replaced_by(&self, new: ApiKeyId, now: u64) -> Vec<(u32, Bytes)> {
        let terms = self.terms.retired_by_import(now);
        let mut groups = vec![(API_KEY_TERMS_GROUP, to_json(&terms))];

        if let Some(mut proof) = self.proof.clone() {
            proof.new_id = Some(new.to_string().into());
            groups.push((API_KEY_PROOF_GROUP, to_json(&proof)));
        }

        groups
    }

    fn key(&self, records: &ReplicatedRecords) -> Option<Arc<ApiKey>> {
        records.keys.get(ApiKeyId::from_record_id(self.record.id)?)
    }
}

/// Returns the record that decides about requests, whose terms an import continues.
pub(super) fn current_key<'h>(
    records: &ReplicatedRecords,
    held: &'h [HeldKey],
    now: u64,
) -> Option<&'h HeldKey> {
    // Among equals, this is the record of the active pepper.
    held.iter()
        .rev()
        .max_by_key(|held| Some(held.key(records)?.precedence(now)))
}

/// Returns the id and hash under which a key is to be stored, and its records under all peppers,
/// without the dropped ones.
pub(super) fn held_keys<'k>(
    records: &ReplicatedRecords,
    known: &'k [ImportedApiKey],
) -> Result<(&'k ImportedApiKey, Vec<HeldKey>), ChangeError> {
    let found: Vec<_> = records.with_replica(|replica| {
        let ids = known.iter().map(|key| key.id.record_id());
        ids.filter_map(|id| replica.get(id)).collect()
    });
    let (mut dropped, held): (Vec<_>, Vec<_>) = found
        .into_iter()
        .map(HeldKey::new)
        .partition(|held| held.terms.dropped);

    // A record that was only set aside can take the key again, as a new one.
    dropped.retain(|held| held.record.end.is_some());

    // Until its pepper is gone, the key would count as revoked, and stay so for good.
    if !dropped.is_empty() && held.is_empty() && records.is_withdrawn(known) {
        return Err(ChangeError::Invalid(
            "key was restricted and has been dropped, but the cluster still has its pepper; \
             retry 10 s after `shoal cluster rotate pepper` has completed"
                .into(),
        ));
    }

    let is_dropped =
        |key: &ImportedApiKey| dropped.iter().any(|it| it.record.id == key.id.record_id());
    let Some(target) = known.iter().find(|key| !is_dropped(key)) else {
        return Err(ChangeError::Invalid(
            "key was dropped under the only pepper of this node; add a new one with `shoal \
             cluster rotate pepper`"
                .into(),
        ));
    };

    Ok((target, held))
}
