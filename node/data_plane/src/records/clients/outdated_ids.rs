//! Refuses a command for an imported API key by an id that the key may no longer have.
//!
//! An import gives a key a new id after a rotation of the pepper by hand, after a drop, and when
//! its pepper is gone. A command for the old id would succeed, and leave the key as it is. Nothing
//! links the two records, so any key that the source has got since may be the same one.

use super::ChangeError;
use crate::records::ReplicatedRecords;
use actors::credentials::api_keys::{ApiKey, ApiKeyId};
use config::unix_millis;

/// How many ids an error lists.
const IDS_SHOWN: usize = 5;

pub(super) fn check_current(records: &ReplicatedRecords, id: &str) -> Result<(), ChangeError> {
    let old = ApiKeyId::parse(id).and_then(|id| records.keys.get(id));
    let Some(old) = old.filter(|old| is_outdated(records, old)) else {
        return Ok(());
    };

    let mut candidates = records.keys.imports_without(old.pepper, records.wall());
    candidates.sort_by_key(|key| (key.client.name != old.client.name, key.id));
    let may_succeed = successor_check(records, &old);
    let successors: Vec<_> = candidates
        .iter()
        .filter(|key| may_succeed(key))
        .take(IDS_SHOWN + 1)
        .collect();
    if successors.is_empty() {
        return Ok(());
    }

    let mut own_ids: Vec<_> = successors
        .iter()
        .filter(|key| key.client.name == old.client.name)
        .map(|key| key.id.to_string())
        .collect();
    if let Some(more) = own_ids.get_mut(IDS_SHOWN) {
        *more = "…".into();
    }
    let place = if own_ids.is_empty() {
        "under another client".to_string()
    } else {
        format!("of client `{}` ({})", old.client.name, own_ids.join(", "))
    };

    Err(ChangeError::Invalid(format!(
        "id `{id}` is from before a rotation of the pepper, and an import may have given the key a \
         new id {place}; nothing was changed; use the new id, which `shoal keys verify` prints for \
         the key"
    )))
}

/// Whether the record verifies its key no more, for a reason other than an operator's decision.
fn is_outdated(records: &ReplicatedRecords, key: &ApiKey) -> bool {
    let Some(retires) = key.terms.retires.filter(|_| key.is_imported) else {
        return records.keys.is_lost_import(key);
    };

    // An import retires a record at once. `shoal keys rotate` leaves a note of the withdrawal.
    let is_rotated = records
        .withdrawal_of(key)
        .is_some_and(|note| note.end.is_none());
    retires <= unix_millis(records.wall()) && !is_rotated
}

/// Returns a check whether a key of another pepper may be `old` under a new id.
fn successor_check(records: &ReplicatedRecords, old: &ApiKey) -> impl Fn(&ApiKey) -> bool {
    let old_proof = records.proof_of(old);
    let record = records.with_replica(|replica| replica.get(old.id.record_id()));
    let dropped = record.and_then(|record| Some(unix_millis(record.end?.stamp.wall_time())));

    move |key| {
        let (Some(old), Some(proof)) = (&old_proof, records.proof_of(key)) else {
            return false;
        };

        // A key that has moved to another pepper with its id was there beside the old one.
        let is_sibling = key.alias().is_some() && proof.made <= dropped.unwrap_or(old.made);
        proof.source == old.source && proof.made >= old.made && !is_sibling
    }
}
