//! Decides which new keys an import has to disable after a pepper was removed.
//!
//! The keys of that pepper cannot be recognised any more, so a key that looks new may be one that
//! was revoked or restricted. Only the client of such a key is still known.

use super::ChangeError;
use crate::records::{ReplicatedRecords, withdrawn_keys::UnverifiableKey};
use actors::credentials::api_keys::ApiKey;
use api::clients::import::{KeyImport, KeyToImport};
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
    restrictions: BTreeMap<String, EarlierRestrictions>,
}

/// The kinds of restriction that earlier imports gave to a client's lost keys. A file without the
/// column would have left them as they were.
#[derive(Clone, Copy, Default, PartialEq)]
struct EarlierRestrictions {
    has_networks: bool,
    has_expiry: bool,
    is_blocked: bool,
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

    /// Returns the clients whose keys this source may list under another name.
    pub(super) fn unconfirmed_clients(&self) -> BTreeSet<Arc<str>> {
        self.of_source()
            .filter(|key| !key.is_confirmed)
            .map(|key| key.client.clone())
            .collect()
    }

    /// Returns the edits for what a batch confirms and forgets.
    pub(super) fn edits(
        &self,
        import: &KeyImport,
        author: &Arc<str>,
    ) -> Result<BTreeMap<RecordId, RecordEdit>, ChangeError> {
        let forgotten: BTreeSet<&str> = import.forget_revoked.iter().map(String::as_str).collect();
        let mut unmatched = forgotten.clone();
        let mut edits = Vec::new();

        for key in self.of_source() {
            if forgotten.contains(&*key.client) {
                unmatched.remove(&*key.client);
                edits.push(key.forget(author));
            } else if import.confirm_unverifiable && !key.is_confirmed {
                edits.push(key.confirm(author));
            }
        }

        for client in forgotten {
            for key in restricted_by_files(self.records, client) {
                unmatched.remove(client);
                edits.push(self.records.forget(&key, author));
            }
        }

        // The name is not repeated, because it may be a key that was pasted in the wrong place.
        if !unmatched.is_empty() {
            return Err(ChangeError::Invalid(format!(
                "nothing to forget for {} of the named clients: source `{}` has no key of theirs \
                 that was revoked or restricted under a removed pepper; check the names and the \
                 source",
                unmatched.len(),
                import.source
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
            if let Some(successor) = key.new_id().and_then(|id| keys.get(id))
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
            .or_insert_with(|| {
                EarlierRestrictions::of(&restricted_by_files(self.records, &key.client))
            });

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

    fn of_source(&self) -> impl Iterator<Item = &UnverifiableKey> {
        self.keys.iter().filter(|key| key.source == self.source)
    }
}

/// Returns a client's lost keys that have a restriction of the kind that a file sets.
fn restricted_by_files(records: &ReplicatedRecords, client: &str) -> Vec<Arc<ApiKey>> {
    let mut keys = records.keys.lost_imports_of(client);

    // A retired record has a successor, and an operator decides about a withdrawn key.
    keys.retain(|key| {
        EarlierRestrictions::of([key]) != EarlierRestrictions::default()
            && key.terms.retires.is_none()
            && records.withdrawal_of(key).is_none()
    });
    keys
}

impl EarlierRestrictions {
    fn of<'k>(keys: impl IntoIterator<Item = &'k Arc<ApiKey>>) -> Self {
        let mut found = Self::default();
        for key in keys {
            found.has_networks |= !key.terms.source_networks.is_empty();
            found.has_expiry |= key.terms.expires.is_some();
            found.is_blocked |= key.terms.disabled && key.terms.blocked.is_some();
        }

        found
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
