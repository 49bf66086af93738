//! Refuses a command for an imported API key by an id that the key may no longer have.
//!
//! An import gives a key a new id after a rotation of the pepper by hand, after a drop, and when
//! its pepper is gone. A command for the old id would succeed, and leave the key as it is. Only in
//! the first case does the old record name the new one. Otherwise any key that was imported
//! since may be the same one, because the source may also have given it to another client.

use super::ChangeError;
use crate::records::ReplicatedRecords;
use actors::credentials::api_keys::{ApiKey, ApiKeyId};
use cluster::replica::Record;
use config::unix_millis;
use std::{collections::BTreeSet, fmt, ops::RangeInclusive, sync::Arc};

/// How many ids an error lists.
const IDS_SHOWN: usize = 5;

/// How far the clock of the node that imports a key may be behind that of the node that has dropped
/// it, in milliseconds.
const CLOCK_SKEW: u64 = 60_000;

/// The id of an imported key that may have a new one.
#[derive(Debug)]
pub struct OutdatedId {
    id: ApiKeyId,
    /// The keys that may be the same one, with their clients.
    new_ids: Vec<(ApiKeyId, Arc<str>)>,
}

impl fmt::Display for OutdatedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "id `{}` is from before a rotation of the pepper, and an import may have given the key \
             a new id ({}); nothing was changed; use the new id, which `shoal keys verify` prints \
             for the key",
            self.id,
            self.listed_ids()
        )
    }
}

impl OutdatedId {
    /// Describes a revocation that was stored for this id all the same.
    pub fn describe_revocation(&self) -> String {
        format!(
            "revoked id `{}`, but its pepper is gone, and the key may still be valid under a new id \
             ({}); if the source has renamed the client or moved the key, also revoke the id that \
             `shoal keys verify` prints for the key",
            self.id,
            self.listed_ids()
        )
    }

    fn listed_ids(&self) -> String {
        let describe = |(id, client): &(ApiKeyId, Arc<str>)| format!("{id} of client `{client}`");
        let mut shown: Vec<_> = self.new_ids.iter().map(describe).collect();
        if let Some(more) = shown.get_mut(IDS_SHOWN) {
            *more = "…".into();
        }

        shown.join(", ")
    }
}

/// Fails if the key has a new id, or its client has a newer key that may be the same one.
pub(super) fn check_current(records: &ReplicatedRecords, id: &str) -> Result<(), ChangeError> {
    let outdated = find(records, id, |old| possible_new_ids(records, old));
    outdated.map_or(Ok(()), |id| Err(ChangeError::OutdatedId(id)))
}

/// Finds the keys of any client that a lost key may have become. Reads all keys if it is lost.
pub fn under_other_clients(records: &ReplicatedRecords, id: &str) -> Option<OutdatedId> {
    find(records, id, |old| {
        if old.has_new_id || !has_lost_pepper(records, old) {
            return Vec::new();
        }

        let mut keys = first_imports(records, old);
        let mut made = lost_since(records, old)..=u64::MAX;

        // Imports after a revocation take it into account, and keys that have moved were known.
        if let Some(revoked) = ended_at(records, old)
            && !old.terms.dropped
        {
            keys.retain(|key| key.alias().is_none());
            made = 0..=revoked;
        }

        later_keys(records, old, keys, &made)
    })
}

fn find(
    records: &ReplicatedRecords,
    id: &str,
    new_ids_of: impl FnOnce(&ApiKey) -> Vec<(ApiKeyId, Arc<str>)>,
) -> Option<OutdatedId> {
    let id = ApiKeyId::parse(id)?;
    let new_ids = new_ids_of(&*records.keys.get(id)?);

    (!new_ids.is_empty()).then_some(OutdatedId { id, new_ids })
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

/// Returns the keys that may be this one, among those of its own client.
fn possible_new_ids(records: &ReplicatedRecords, old: &ApiKey) -> Vec<(ApiKeyId, Arc<str>)> {
    if let Some(id) = records.new_id_of(old) {
        return match records.keys.get(id) {
            Some(new) if new.is_ended() && !new.terms.dropped => Vec::new(),
            Some(new) => vec![(id, new.client.name.clone())],
            None => vec![(id, old.client.name.clone())],
        };
    }

    let is_outdated = has_lost_pepper(records, old) || is_retired_by_earlier_release(records, old);
    if !is_outdated || is_revoked_under_later_pepper(records, old) {
        return Vec::new();
    }

    let keys = records.keys.keys_of_client(&old.client.name);
    later_keys(records, old, keys, &(lost_since(records, old)..=u64::MAX))
}

/// Returns the imported keys of all clients, without those that an import has recognised under the
/// pepper of this one. That import would have recognised this key too.
fn first_imports(records: &ReplicatedRecords, old: &ApiKey) -> Vec<Arc<ApiKey>> {
    let mut keys: Vec<_> = records.keys.imported_keys().collect();
    let recognised: BTreeSet<_> = keys
        .iter()
        .filter(|key| key.pepper == old.pepper)
        .filter_map(|key| records.new_id_of(key))
        .collect();

    keys.retain(|key| !recognised.contains(&key.id));
    keys
}

/// Returns some of `keys` that were imported after `old` and within `made`, under another pepper,
/// and are not revoked.
fn later_keys(
    records: &ReplicatedRecords,
    old: &ApiKey,
    keys: Vec<Arc<ApiKey>>,
    made: &RangeInclusive<u64>,
) -> Vec<(ApiKeyId, Arc<str>)> {
    let Some(old_made) = records.proof_of(old).map(|proof| proof.made) else {
        return Vec::new();
    };

    // The successor of a retired record has the same age.
    let is_retired = old.terms.retires.is_some();
    let is_later = |key: &ApiKey| {
        records.proof_of(key).is_some_and(|proof| {
            // A key of the same import that has moved to another pepper has kept its id.
            let is_sibling = key.alias().is_some() && proof.made == old_made && !is_retired;
            proof.made >= old_made && made.contains(&proof.made) && !is_sibling
        })
    };

    keys.into_iter()
        .filter(|key| key.is_imported && key.pepper != old.pepper)
        .filter(|key| !key.is_ended() && !key.terms.dropped)
        .filter(|key| is_later(key))
        .map(|key| (key.id, key.client.name.clone()))
        .take(IDS_SHOWN + 1)
        .collect()
}

/// Returns the earliest time at which an import can have taken this key for a new one, or 0 if that
/// is not known.
fn lost_since(records: &ReplicatedRecords, old: &ApiKey) -> u64 {
    match ended_at(records, old) {
        Some(ended) if old.terms.retires.is_none() => ended.saturating_sub(CLOCK_SKEW),
        _ => 0,
    }
}

/// Returns when a key was revoked or dropped, in milliseconds since 1970.
fn ended_at(records: &ReplicatedRecords, key: &ApiKey) -> Option<u64> {
    let record = records.with_replica(|replica| replica.get(key.id.record_id()))?;
    Some(unix_millis(record.end?.stamp.wall_time()))
}
