//! Decides which new keys an import has to disable after a pepper was removed.
//!
//! The keys of that pepper cannot be recognised any more, so a key that looks new may be one that
//! was revoked or restricted. Only the client of such a key is still known.

use super::ChangeError;
use crate::records::{ReplicatedRecords, withdrawn_keys::UnverifiableKey};
use actors::credentials::api_keys::ApiKey;
use api::clients::import::{KeyImport, KeyToImport, LostKeys, LostRestriction};
use cluster::{
    keyring::KeyId,
    replica::{RecordEdit, RecordId},
};
use config::unix_millis;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(super) struct LostDecisions<'a> {
    records: &'a ReplicatedRecords,
    /// The decisions of operators.
    keys: Vec<UnverifiableKey>,
    /// The clients of `keys`.
    clients: BTreeSet<Arc<str>>,
    /// For the clients that the batch has named so far.
    restrictions: BTreeMap<String, BTreeSet<LostRestriction>>,
}

/// Why a new key is imported disabled.
pub(super) enum Doubt {
    OperatorDecision,
    MissingColumn(&'static str),
}

impl<'a> LostDecisions<'a> {
    /// `peppers` are those of the node.
    pub(super) fn new(records: &'a ReplicatedRecords, peppers: &[KeyId]) -> Self {
        let keys = records.unverifiable_keys(peppers);
        Self {
            records,
            clients: keys.iter().map(|key| key.client.clone()).collect(),
            keys,
            restrictions: BTreeMap::new(),
        }
    }

    /// Whether a decision of an operator about a key of this client is lost.
    pub(super) fn concern(&self, client: &str) -> bool {
        self.clients.contains(client)
    }

    pub(super) fn clients(&self) -> &BTreeSet<Arc<str>> {
        &self.clients
    }

    /// Returns the edits for what a batch forgets.
    pub(super) fn edits(
        &self,
        import: &KeyImport,
        author: &Arc<str>,
    ) -> Result<BTreeMap<RecordId, RecordEdit>, ChangeError> {
        let named: BTreeSet<&str> = import.forget_revoked.iter().map(String::as_str).collect();
        let mut unmatched = named.clone();

        // Of two edits of a note, the later one counts.
        let mut edits = Vec::new();
        for client in &named {
            let count = edits.len();
            edits.extend(self.set_aside_old_records(client, author));
            edits.extend(self.records.forget_file_restrictions(client, author));
            if edits.len() > count || self.concern(client) {
                unmatched.remove(client);
            }
        }

        let forgotten = self.keys.iter().filter(|key| named.contains(&*key.client));
        edits.extend(forgotten.map(|key| key.forget(author)));

        // The name is not repeated, because it may be a key that was pasted in the wrong place.
        if !unmatched.is_empty() {
            return Err(ChangeError::Invalid(format!(
                "nothing to forget for {} of the named clients: they have no key under a removed \
                 pepper that an import still takes into account; check the names",
                unmatched.len()
            )));
        }

        Ok(edits.into_iter().map(|edit| (edit.id, edit)).collect())
    }

    /// Returns the edits that set aside the records of a client's keys whose pepper is gone. The
    /// import gives those keys new records, and with the pepper restored the old ones would be valid
    /// again whatever has become of the new.
    pub(super) fn set_aside_old_records(&self, client: &str, author: &Arc<str>) -> Vec<RecordEdit> {
        let keys = &self.records.keys;
        let now = unix_millis(self.records.wall());

        let mut lost = keys.lost_imports_of(client);
        lost.retain(|key| may_be_valid_again(key, now));
        if lost.is_empty() {
            return Vec::new();
        }

        // A node that is behind in a rotation by hand lacks the peppers that keys have moved to.
        let mut newer_peppers = BTreeSet::new();
        for key in keys.keys_of_client(client) {
            if let Some(successor) = self.records.new_id_of(&key).and_then(|id| keys.get(id))
                && keys.can_verify(&key)
            {
                newer_peppers.insert(successor.pepper);
            }
        }

        let mut edits = Vec::new();
        for key in lost {
            if !newer_peppers.contains(&key.pepper) {
                edits.extend(self.records.set_aside(key.id.record_id(), author));
            }
        }

        edits
    }

    /// Whether a member that has missed a rotation may still use old ids for this client's keys.
    pub(super) fn has_old_ids(&self, client: &str) -> bool {
        let now = unix_millis(self.records.wall());
        let is_set_aside = |key: &ApiKey| key.terms.dropped && !key.is_ended();

        let lost = self.records.keys.lost_imports_of(client);
        lost.iter()
            .any(|key| !is_set_aside(key) && !has_expired(key, now))
    }

    /// Call this for a key that has no record.
    pub(super) fn doubt_about(&mut self, key: &KeyToImport) -> Option<Doubt> {
        if self.concern(&key.client) {
            return Some(Doubt::OperatorDecision);
        }

        let earlier = self
            .restrictions
            .entry(key.client.clone())
            .or_insert_with(|| self.records.lost_file_restrictions(&key.client));

        let omitted = earlier.iter().find(|it| !it.setting.is_given_for(key))?;
        Some(Doubt::MissingColumn(omitted.setting.column()))
    }
}

/// Adds what is known of lost keys besides the decisions of operators. Reads all keys if any is
/// lost.
pub(super) fn add_lost_keys_of_all_clients(records: &ReplicatedRecords, lost: &mut LostKeys) {
    let keys = records.keys.lost_imports();
    let now = unix_millis(records.wall());

    // If the source has renamed such a client, no import would set its records aside.
    lost.clients_with_lost_keys = keys
        .iter()
        .filter(|key| may_be_valid_again(key, now))
        .map(|key| key.client.name.clone())
        .collect();
    lost.lost_restrictions = records.all_lost_file_restrictions(&keys);
}

/// Whether a lost record would let its key in if its pepper were restored. An expired one is left
/// as it is, because a change would delay its removal.
fn may_be_valid_again(key: &ApiKey, now: u64) -> bool {
    !key.terms.dropped && !has_expired(key, now)
}

fn has_expired(key: &ApiKey, now: u64) -> bool {
    key.terms.valid_until().is_some_and(|end| end <= now)
}

impl Doubt {
    pub(super) fn warning(&self, client: &str) -> String {
        let cause = match self {
            Self::OperatorDecision => {
                "an operator revoked or restricted under a removed pepper".into()
            }
            Self::MissingColumn(column) => format!(
                "was restricted under a removed pepper by `{column}`, which this file does not set \
                 for it"
            ),
        };

        format!(
            "disabled a new key of client `{client}`, because it may be one that {cause}; if it is \
             not, enable it with `shoal keys change ID --enable`; `--forget-revoked {client}` ends \
             this check for later imports"
        )
    }
}
