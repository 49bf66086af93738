//! Refuses a command for an imported API key by an id that the key may no longer have.
//!
//! An import gives a key a new id after a rotation of the pepper by hand, after a drop, and when
//! its pepper is gone. A command for the old id would succeed, and leave the key as it is. Only in
//! the first case does the old record name the new one. Otherwise any key that its client has got
//! since may be the same one.

use super::ChangeError;
use crate::records::ReplicatedRecords;
use actors::credentials::api_keys::{ApiKey, ApiKeyId};
use cluster::replica::Record;
use config::unix_millis;
use std::{fmt, sync::Arc};

/// How many ids an error lists.
const IDS_SHOWN: usize = 5;

/// How far the clock of the node that imports a key may be behind that of the node that has dropped
/// it, in milliseconds.
const CLOCK_SKEW: u64 = 60_000;

/// The id of an imported key that may have a new one.
#[derive(Debug)]
pub struct OutdatedId {
    id: ApiKeyId,
    client: Arc<str>,
    /// The client's keys that may be the same key.
    new_ids: Vec<ApiKeyId>,
}

impl fmt::Display for OutdatedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown: Vec<_> = self.new_ids.iter().map(ApiKeyId::to_string).collect();
        if let Some(more) = shown.get_mut(IDS_SHOWN) {
            *more = "…".into();
        }

        write!(
            f,
            "id `{}` is from before a rotation of the pepper, and an import may have given the key \
             a new id (client `{}`: {}); nothing was changed; use the new id, which `shoal keys \
             verify` prints for the key",
            self.id,
            self.client,
            shown.join(", ")
        )
    }
}

pub(super) fn check_current(records: &ReplicatedRecords, id: &str) -> Result<(), ChangeError> {
    let Some(old) = ApiKeyId::parse(id).and_then(|id| records.keys.get(id)) else {
        return Ok(());
    };

    let new_ids = possible_new_ids(records, &old);
    if new_ids.is_empty() {
        return Ok(());
    }

    Err(ChangeError::OutdatedId(OutdatedId {
        id: old.id,
        client: old.client.name.clone(),
        new_ids,
    }))
}

/// Returns the warning for a command that has changed a key whose pepper is gone.
pub(super) fn warning(records: &ReplicatedRecords, id: ApiKeyId) -> Option<String> {
    let key = records.keys.get(id)?;
    let warning = "this key's pepper was removed; if an import has listed the key under another \
                   client since, it has a new id there, which this command does not affect";

    has_lost_pepper(records, &key).then(|| warning.into())
}

/// Whether the client of these dropped keys has a key that may be one of them under a new id.
pub(super) fn may_be_back(records: &ReplicatedRecords, dropped: &[Arc<ApiKey>]) -> bool {
    let latest = dropped.iter().max_by_key(|key| ended_at(records, key));
    latest.is_some_and(|key| !possible_new_ids(records, key).is_empty())
}

fn has_lost_pepper(records: &ReplicatedRecords, key: &ApiKey) -> bool {
    key.is_imported && (key.terms.dropped || !records.keys.can_verify(key))
}

/// Imports of earlier releases did not name the new id. `shoal keys rotate` leaves a note.
fn is_retired_by_earlier_release(records: &ReplicatedRecords, key: &ApiKey) -> bool {
    let now = unix_millis(records.wall());
    let is_retired = key.terms.retires.is_some_and(|retires| retires <= now);

    key.is_imported && is_retired && records.withdrawal_of(key).is_none()
}

fn is_revoked_under_later_pepper(records: &ReplicatedRecords, key: &ApiKey) -> bool {
    let is_moved = |note: Record| note.end.is_some();
    key.is_ended() && !key.terms.dropped && records.withdrawal_of(key).is_some_and(is_moved)
}

fn possible_new_ids(records: &ReplicatedRecords, old: &ApiKey) -> Vec<ApiKeyId> {
    if let Some(id) = old.new_id() {
        let is_revoked = |new: Arc<ApiKey>| new.is_ended() && !new.terms.dropped;
        if records.keys.get(id).is_some_and(is_revoked) {
            return Vec::new();
        }
        return vec![id];
    }

    let is_outdated = has_lost_pepper(records, old) || is_retired_by_earlier_release(records, old);
    if !is_outdated || is_revoked_under_later_pepper(records, old) {
        return Vec::new();
    }
    let Some(old_made) = records.proof_of(old).map(|proof| proof.made) else {
        return Vec::new();
    };

    // The successor of a retired record has the same age.
    let is_retired = old.terms.retires.is_some();
    let since = match ended_at(records, old) {
        Some(ended) if !is_retired => old_made.max(ended.saturating_sub(CLOCK_SKEW)),
        _ => old_made,
    };
    let is_later = |key: &ApiKey| {
        records.proof_of(key).is_some_and(|proof| {
            // A key of the same import that has moved to another pepper has kept its id.
            let is_sibling = key.alias().is_some() && proof.made == old_made && !is_retired;
            proof.made >= since && !is_sibling
        })
    };

    let keys = records.keys.keys_of_client(&old.client.name);
    keys.iter()
        .filter(|key| key.is_imported && key.pepper != old.pepper)
        .filter(|key| !key.is_ended() && !key.terms.dropped)
        .filter(|key| is_later(key))
        .map(|key| key.id)
        .take(IDS_SHOWN + 1)
        .collect()
}

/// Returns when a key was revoked or dropped, in milliseconds since 1970.
fn ended_at(records: &ReplicatedRecords, key: &ApiKey) -> Option<u64> {
    let record = records.with_replica(|replica| replica.get(key.id.record_id()))?;
    Some(unix_millis(record.end?.stamp.wall_time()))
}
