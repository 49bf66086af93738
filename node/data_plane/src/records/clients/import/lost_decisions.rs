//! Decides which new keys an import has to disable after a pepper was removed.
//!
//! The keys of that pepper cannot be recognised any more, so a key that looks new may be one that
//! was revoked or restricted. Only the client of such a key is still known.

use super::ChangeError;
use crate::records::{
    ReplicatedRecords, file_restrictions::FileRestrictions, withdrawn_keys::UnverifiableKey,
};
use api::clients::import::{ALL_CLIENTS, KeyImport, KeyToImport};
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
    source: Arc<str>,
    /// The decisions of operators.
    keys: Vec<UnverifiableKey>,
    /// The clients of `keys`.
    clients: BTreeSet<Arc<str>>,
    /// For the clients that the batch has named so far.
    restrictions: BTreeMap<String, FileRestrictions>,
}

/// Why a new key is imported disabled.
pub(super) enum Doubt {
    OperatorDecision,
    MissingColumn(&'static str),
}

impl<'a> LostDecisions<'a> {
    /// `peppers` are those of the node.
    pub(super) fn new(records: &'a ReplicatedRecords, peppers: &[KeyId], source: Arc<str>) -> Self {
        let keys = records.unverifiable_keys(peppers);
        Self {
            records,
            source,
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
        let mut edits = Vec::new();

        for key in &self.keys {
            for name in [&*key.client, ALL_CLIENTS] {
                if named.contains(name) {
                    unmatched.remove(name);
                    edits.push(key.forget(author));
                }
            }
        }

        for client in named {
            let forgotten = self.records.forget_file_restrictions(client, author);
            if !forgotten.is_empty() {
                unmatched.remove(client);
            }
            edits.extend(forgotten);
        }

        // The name is not repeated, because it may be a key that was pasted in the wrong place.
        if !unmatched.is_empty() {
            return Err(ChangeError::Invalid(format!(
                "nothing to forget for {} of the named clients: they have no key that was revoked \
                 or restricted under a removed pepper; check the names",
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

        // An expired record is not valid again, and a change would delay its removal.
        let mut lost = keys.lost_imports_of(client);
        lost.retain(|key| {
            !key.terms.dropped && key.terms.valid_until().is_none_or(|end| end > now)
        });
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
            let is_ours = self.records.source_of(&key).as_ref() == Some(&self.source);
            if is_ours && !newer_peppers.contains(&key.pepper) {
                edits.extend(self.records.set_aside(key.id.record_id(), author));
            }
        }

        edits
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

        if earlier.has_networks && key.networks.is_none() {
            Some(Doubt::MissingColumn("networks"))
        } else if earlier.has_expiry && key.expires.is_none() {
            Some(Doubt::MissingColumn("expires"))
        } else if earlier.is_blocked && key.disabled.is_none() {
            Some(Doubt::MissingColumn("enabled"))
        } else {
            None
        }
    }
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
