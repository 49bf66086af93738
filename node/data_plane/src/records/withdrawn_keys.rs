//! Remembers the imported API keys that an operator has revoked, rotated or given an expiry, so
//! that no import brings them back. A key's own record decides while it exists. That is removed 400
//! days after the key's end, and the source may list the key for longer.
//!
//! A key is recognised by its id, which depends on the pepper. Each import that lists the key notes
//! its id under the active pepper. If a pepper is removed before that, only the key's client is
//! still known, and the source may have renamed that. Until an operator has the key forgotten, new
//! keys are then imported only by force, and those of its client disabled.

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

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct WithdrawnKey {
    client: Arc<str>,
    /// The id of the pepper under which the key is recognised.
    pepper: String,
    /// Whether an operator has had the key forgotten. The note does not end, so that the key can be
    /// withdrawn again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_forgotten: bool,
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

        match from_json::<WithdrawnKey>(record.content(GROUP)) {
            Some(key) if record.end.is_none() && !key.is_forgotten => self.0.insert(record.id, key),
            _ => self.0.remove(&record.id),
        };
    }
}

/// A key that an operator has withdrawn or restricted, and that no pepper recognises any more.
pub(super) struct UnverifiableKey {
    pub(super) client: Arc<str>,
    /// The record that notes the withdrawal. It may not exist yet.
    note: RecordId,
}

impl UnverifiableKey {
    /// Returns the edit after which imports no longer take the key into account.
    pub(super) fn forget(&self, author: &Arc<str>) -> RecordEdit {
        forgotten(self.note, author)
    }
}

impl ReplicatedRecords {
    /// Returns the edit that notes the withdrawal of a key, if the key is an imported one.
    pub(super) fn note_withdrawal(&self, id: RecordId, author: &Arc<str>) -> Option<RecordEdit> {
        let key = self.keys.get(ApiKeyId::from_record_id(id)?)?;
        if !key.is_imported {
            return None;
        }

        let withdrawn = WithdrawnKey {
            client: key.client.name.clone(),
            pepper: key.pepper.to_string(),
            ..WithdrawnKey::default()
        };

        self.new_note(key.id_by_hash(), &withdrawn, author)
    }

    /// Whether this is the record of an imported key that an operator has restricted.
    pub(super) fn is_restricted(&self, id: RecordId) -> bool {
        let key = ApiKeyId::from_record_id(id).and_then(|id| self.keys.get(id));
        key.is_some_and(|key| key.is_restricted_import())
    }

    /// Returns the edit that keeps an import from bringing a dropped key back without the
    /// restrictions of an operator.
    pub(super) fn note_restrictions(&self, id: RecordId, author: &Arc<str>) -> Option<RecordEdit> {
        let key = self.keys.get(ApiKeyId::from_record_id(id)?)?;
        if !key.is_restricted_import() || self.withdrawal_of(&key).is_some() {
            return None;
        }

        self.note_withdrawal(id, author)
    }

    /// Returns the record that notes the withdrawal of a key, even a forgotten one. It has ended if an
    /// import has moved the note to a later pepper.
    pub(super) fn withdrawal_of(&self, key: &ApiKey) -> Option<Record> {
        let id = note_id(key.id_by_hash());
        self.with_replica(|replica| replica.get(id))
    }

    /// Returns the edit after which imports no longer take a lost key into account.
    pub(super) fn forget(&self, key: &ApiKey, author: &Arc<str>) -> RecordEdit {
        forgotten(note_id(key.id_by_hash()), author)
    }

    /// Returns what is stored to verify a key, with the new id of an imported one.
    pub(super) fn proof_of(&self, key: &ApiKey) -> Option<ApiKeyProof> {
        let record = self.with_replica(|replica| replica.get(key.id.record_id()))?;
        from_json(record.content(API_KEY_PROOF_GROUP))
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
        client: &Arc<str>,
        author: &Arc<str>,
    ) -> Vec<RecordEdit> {
        let Some((active, older)) = known.split_first() else {
            return Vec::new();
        };

        let mut edits = Vec::new();
        if !self.is_withdrawn(&known[..1]) {
            let withdrawn = WithdrawnKey {
                client: client.clone(),
                pepper: active.pepper.to_string(),
                ..WithdrawnKey::default()
            };
            match self.new_note(active.id_by_hash(), &withdrawn, author) {
                Some(edit) => edits.push(edit),
                None => return edits,
            }
        }

        for key in older {
            if self.is_withdrawn(std::slice::from_ref(key)) {
                edits.push(end_of(note_id(key.id_by_hash()), author));
            }
        }

        edits
    }

    /// `held` are the peppers of the node.
    pub(super) fn unverifiable_keys(&self, held: &[KeyId]) -> Vec<UnverifiableKey> {
        let mut found = Vec::new();
        for key in self.keys.unverifiable_restricted_imports() {
            if self.withdrawal_of(&key).is_some() {
                continue;
            }

            found.push(UnverifiableKey {
                client: key.client.name.clone(),
                note: note_id(key.id_by_hash()),
            });
        }

        let held: Vec<_> = held.iter().map(KeyId::to_string).collect();
        for (id, key) in &lock(&self.withdrawn_keys).0 {
            if !held.contains(&key.pepper) {
                found.push(UnverifiableKey {
                    client: key.client.clone(),
                    note: *id,
                });
            }
        }

        found
    }

    /// Whether a key was dropped and not withdrawn, so that the next import creates it again.
    pub(super) fn is_dropped(&self, id: &str, author: &Arc<str>) -> bool {
        let Some(key) = ApiKeyId::parse(id).and_then(|id| self.keys.get(id)) else {
            return false;
        };

        key.terms.dropped && self.note_withdrawal(key.id.record_id(), author).is_some()
    }

    /// Returns `None` if the key has a note, or the edit would be refused and the revocation with it.
    fn new_note(&self, id: ApiKeyId, key: &WithdrawnKey, author: &Arc<str>) -> Option<RecordEdit> {
        let id = note_id(id);
        let is_noted = lock(&self.withdrawn_keys).0.contains_key(&id);
        let is_possible = self.with_replica(|replica| {
            replica.fill() < 1.0 && replica.get(id).is_none_or(|note| note.end.is_none())
        });

        (is_possible && !is_noted).then(|| note(id, key, author))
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

fn forgotten(id: RecordId, author: &Arc<str>) -> RecordEdit {
    let forgotten = WithdrawnKey {
        is_forgotten: true,
        ..WithdrawnKey::default()
    };

    note(id, &forgotten, author)
}

fn end_of(note: RecordId, author: &Arc<str>) -> RecordEdit {
    RecordEdit {
        id: note,
        kind: RecordKind::WITHDRAWN_KEY,
        author: author.clone(),
        groups: Vec::new(),
        end: true,
    }
}

fn note_id(key: ApiKeyId) -> RecordId {
    RecordId::of(RecordKind::WITHDRAWN_KEY, &key.record_id().0)
}
