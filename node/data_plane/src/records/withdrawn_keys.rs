//! Remembers the imported API keys that an operator has revoked, rotated or given an expiry, so
//! that no import brings them back. A key's own record decides while it exists. That is removed 400
//! days after the key's end, and the source may list the key for longer.
//!
//! A key is recognised by its id, which depends on the pepper. Each import that lists the key notes
//! its id under the active pepper. If a pepper is removed before that, only the key's client is
//! still known, and an operator has to confirm imports of new keys from its source.

use super::ReplicatedRecords;
use actors::credentials::{
    api_keys::{ApiKey, ApiKeyId, ImportedApiKey},
    record_content::{API_KEY_PROOF_GROUP, ApiKeyProof, from_json, to_json},
};
use cluster::{
    keyring::KeyId,
    lock,
    replica::{Record, RecordEdit, RecordId, RecordKind},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

const GROUP: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct WithdrawnKey {
    source: Arc<str>,
    client: Arc<str>,
    /// The id of the pepper under which the key is recognised.
    pepper: String,
    /// Whether an operator has confirmed, after the pepper's removal, an import that did not list
    /// the client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_confirmed: bool,
}

/// The withdrawn keys, by the ids of the records that note them.
#[derive(Default)]
pub(super) struct WithdrawnKeys(BTreeMap<RecordId, WithdrawnKey>);

impl WithdrawnKeys {
    /// Takes over a changed record of any kind.
    pub(super) fn apply(&mut self, record: &Record) {
        if record.kind != RecordKind::WITHDRAWN_KEY {
            return;
        }

        match from_json(record.content(GROUP)) {
            Some(key) if record.end.is_none() => self.0.insert(record.id, key),
            _ => self.0.remove(&record.id),
        };
    }
}

/// A key that an operator has withdrawn or restricted, and that no pepper recognises any more.
pub(super) struct UnverifiableKey {
    pub(super) source: Arc<str>,
    pub(super) client: Arc<str>,
    /// Whether the key stops only imports that list its client.
    pub(super) is_confirmed: bool,
    pepper: String,
    /// The record that keeps the operator's decision.
    record: (RecordId, RecordKind),
}

impl ReplicatedRecords {
    /// Returns the edit that notes the withdrawal of a key, if the key is an imported one.
    pub(super) fn note_withdrawal(&self, id: RecordId, author: &Arc<str>) -> Option<RecordEdit> {
        let key = self.keys.get(ApiKeyId::from_record_id(id)?)?;
        let withdrawn = WithdrawnKey {
            source: self.source_of(&key)?,
            client: key.client.name.clone(),
            pepper: key.pepper.to_string(),
            is_confirmed: false,
        };

        self.new_note(key.alias().unwrap_or(key.id), &withdrawn, author)
    }

    /// Returns the edits that note the withdrawal of a client's keys that a rotation has dropped.
    pub(super) fn note_dropped_keys(&self, client: &str, author: &Arc<str>) -> Vec<RecordEdit> {
        let mut keys = self.keys.keys_of_client(client);
        keys.retain(|key| key.terms.dropped);

        keys.iter()
            .filter_map(|key| self.note_withdrawal(key.id.record_id(), author))
            .collect()
    }

    /// Whether this is the record of an imported key that an operator has restricted.
    pub(super) fn is_restricted(&self, id: RecordId) -> bool {
        let key = ApiKeyId::from_record_id(id).and_then(|id| self.keys.get(id));
        key.is_some_and(|key| key.is_restricted_import())
    }

    /// Returns the source of an imported key.
    fn source_of(&self, key: &ApiKey) -> Option<Arc<str>> {
        let record = self.with_replica(|replica| replica.get(key.id.record_id()))?;
        from_json::<ApiKeyProof>(record.content(API_KEY_PROOF_GROUP))?.source
    }

    /// Whether the key with these ids, one for each pepper, was withdrawn.
    pub(super) fn is_withdrawn(&self, known: &[ImportedApiKey]) -> bool {
        let withdrawn = lock(&self.withdrawn_keys);
        known
            .iter()
            .any(|key| withdrawn.0.contains_key(&note_id(key.id_by_hash())))
    }

    /// Returns the edits after which a withdrawn key needs only the first of its peppers.
    pub(super) fn renew_withdrawal(
        &self,
        known: &[ImportedApiKey],
        source: &Arc<str>,
        client: &Arc<str>,
        author: &Arc<str>,
    ) -> Vec<RecordEdit> {
        let Some((active, older)) = known.split_first() else {
            return Vec::new();
        };

        let mut edits = Vec::new();
        if !self.is_withdrawn(&known[..1]) {
            let withdrawn = WithdrawnKey {
                source: source.clone(),
                client: client.clone(),
                pepper: active.pepper.to_string(),
                is_confirmed: false,
            };
            match self.new_note(active.id_by_hash(), &withdrawn, author) {
                Some(edit) => edits.push(edit),
                None => return edits,
            }
        }

        for key in older {
            if self.is_withdrawn(std::slice::from_ref(key)) {
                let old = (note_id(key.id_by_hash()), RecordKind::WITHDRAWN_KEY);
                edits.push(end_of(old, author));
            }
        }

        edits
    }

    /// `held` are the peppers of the node.
    pub(super) fn unverifiable_keys(&self, held: &[KeyId]) -> Vec<UnverifiableKey> {
        let mut found = Vec::new();
        for key in self.keys.unverifiable_restricted_imports() {
            found.push(UnverifiableKey {
                source: self.source_of(&key).unwrap_or_default(),
                client: key.client.name.clone(),
                is_confirmed: false,
                pepper: key.pepper.to_string(),
                record: (key.id.record_id(), RecordKind::API_KEY),
            });
        }

        let held: Vec<_> = held.iter().map(KeyId::to_string).collect();
        for (id, key) in &lock(&self.withdrawn_keys).0 {
            if !held.contains(&key.pepper) {
                found.push(UnverifiableKey {
                    source: key.source.clone(),
                    client: key.client.clone(),
                    is_confirmed: key.is_confirmed,
                    pepper: key.pepper.clone(),
                    record: (*id, RecordKind::WITHDRAWN_KEY),
                });
            }
        }

        found
    }

    /// Returns the edits for an operator's confirmation of an import. The key is forgotten if the
    /// import lists its client, whose new keys are then disabled. Otherwise the file may have been
    /// incomplete, so the key goes on stopping imports that list the client.
    pub(super) fn confirm(
        &self,
        key: &UnverifiableKey,
        is_listed: bool,
        author: &Arc<str>,
    ) -> Vec<RecordEdit> {
        if is_listed {
            return vec![end_of(key.record, author)];
        }
        if key.is_confirmed {
            return Vec::new();
        }

        let confirmed = WithdrawnKey {
            source: key.source.clone(),
            client: key.client.clone(),
            pepper: key.pepper.clone(),
            is_confirmed: true,
        };
        let (id, kind) = key.record;
        if kind == RecordKind::WITHDRAWN_KEY {
            return vec![note(id, &confirmed, author)];
        }

        let mut edits = vec![end_of(key.record, author)];
        let id = ApiKeyId::from_record_id(id);
        edits.extend(id.and_then(|id| self.new_note(id, &confirmed, author)));
        edits
    }

    /// Whether a key has ended with its pepper, so that the next import creates it again.
    pub(super) fn is_dropped(&self, id: &str, author: &Arc<str>) -> bool {
        let Some(key) = ApiKeyId::parse(id).and_then(|id| self.keys.get(id)) else {
            return false;
        };

        key.terms.dropped && self.note_withdrawal(key.id.record_id(), author).is_some()
    }

    /// Returns `None` if the edit would be refused, and the revocation with it.
    fn new_note(&self, id: ApiKeyId, key: &WithdrawnKey, author: &Arc<str>) -> Option<RecordEdit> {
        let id = note_id(id);
        let is_possible =
            self.with_replica(|replica| replica.fill() < 1.0 && replica.get(id).is_none());

        is_possible.then(|| note(id, key, author))
    }
}

fn note(id: RecordId, key: &WithdrawnKey, author: &Arc<str>) -> RecordEdit {
    RecordEdit {
        id,
        kind: RecordKind::WITHDRAWN_KEY,
        author: author.clone(),
        groups: vec![(GROUP, to_json(key))],
        end: false,
    }
}

fn end_of((id, kind): (RecordId, RecordKind), author: &Arc<str>) -> RecordEdit {
    RecordEdit {
        id,
        kind,
        author: author.clone(),
        groups: Vec::new(),
        end: true,
    }
}

fn note_id(key: ApiKeyId) -> RecordId {
    RecordId::of(RecordKind::WITHDRAWN_KEY, &key.record_id().0)
}
