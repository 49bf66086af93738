//! Finds the records that a key to import has already, one for each pepper.

use super::ChangeError;
use crate::records::ReplicatedRecords;
use actors::credentials::{
    api_keys::{ApiKeyId, ImportedApiKey},
    record_content::{
        API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyProof, ApiKeyTerms, from_json,
    },
};
use cluster::replica::Record;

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
