//! What an import has to know of keys that were withdrawn before the records were migrated.
//!
//! Of some, only a note is left, which names the key by a hash of its id. Others cannot be recognised
//! at all, because their pepper was removed. Only their client is still known, so its new keys are
//! imported disabled until an operator enables that client.

use crate::ReplicatedRecords;
use actors::credentials::{
    api_keys::{ApiKey, ApiKeyId},
    record_content::{from_json, to_json},
};
use cluster::{
    keyring::KeyId,
    lock,
    replica::{Record, RecordEdit, RecordId, RecordKind},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const GROUP: u32 = 1;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Note {
    client: Arc<str>,
    /// The id of the secret under which the key is recognised.
    pepper: String,
    /// Whether an operator has said that the key no longer matters.
    is_forgotten: bool,
}

/// The notes that count, by the ids of their records.
#[derive(Default)]
pub(super) struct WithdrawnKeys {
    notes: BTreeMap<RecordId, Note>,
    by_client: BTreeSet<(Arc<str>, RecordId)>,
}

impl WithdrawnKeys {
    /// Takes over a changed record of any kind.
    pub(super) fn apply(&mut self, record: &Record) {
        if record.kind != RecordKind::WITHDRAWN_KEY {
            return;
        }

        self.notes.remove(&record.id);
        if let Some(note) = from_json::<Note>(record.content(GROUP))
            && record.end.is_none()
            && !note.is_forgotten
        {
            self.by_client.insert((note.client.clone(), record.id));
            self.notes.insert(record.id, note);
        }
    }

    /// Whether a note needs this secret.
    pub(super) fn name(&self, secret: KeyId) -> bool {
        let secret = secret.to_string();
        self.notes.values().any(|note| note.pepper == secret)
    }

    fn for_client(&self, client: &str) -> impl Iterator<Item = (RecordId, &Note)> {
        self.by_client
            .range((client.into(), RecordId([0; 16]))..=(client.into(), RecordId([u8::MAX; 16])))
            .filter_map(|(_, id)| Some((*id, self.notes.get(id)?)))
    }
}

impl ReplicatedRecords {
    /// Whether a note says that the key with this id was withdrawn. A record of the key has
    /// precedence.
    pub(super) fn is_noted_as_withdrawn(&self, id: ApiKeyId) -> bool {
        lock(&self.withdrawn_keys).notes.contains_key(&note_id(id))
    }

    /// Whether a key that looks new may be a revoked or restricted one of this client.
    pub(super) fn has_lost_restricted_keys(&self, client: &str) -> bool {
        !self.notes_of_lost_keys(client).is_empty()
    }

    /// Returns the edits after which a client has no lost keys that an import takes into account.
    pub(super) fn forget_lost_keys(&self, client: &str, author: &Arc<str>) -> Vec<RecordEdit> {
        let forgotten = to_json(&Note {
            is_forgotten: true,
            ..Note::default()
        });
        let edit = |id| RecordEdit {
            id,
            kind: RecordKind::WITHDRAWN_KEY,
            author: author.clone(),
            groups: vec![(GROUP, forgotten.clone())],
            end: false,
        };

        self.notes_of_lost_keys(client)
            .into_iter()
            .map(edit)
            .collect()
    }

    /// Returns the id of the note for each lost key that was revoked or restricted. If the key has a
    /// record, the note may not exist.
    fn notes_of_lost_keys(&self, client: &str) -> Vec<RecordId> {
        let mut lost = self.keys.keys_of_client(client);
        lost.retain(|key| {
            key.is_imported()
                && key.superseded().is_none()
                && is_restricted(key)
                && !self.keys.can_verify(key)
        });

        let mut ids: Vec<_> = lost.iter().map(|key| note_id(key.id_by_hash())).collect();
        ids.retain(|id| self.with_replica(|replica| replica.get(*id)).is_none());

        let withdrawn = lock(&self.withdrawn_keys);
        for (id, note) in withdrawn.for_client(client) {
            if !note
                .pepper
                .parse()
                .is_ok_and(|it| self.keys.can_hash_with(it))
            {
                ids.push(id);
            }
        }

        ids
    }
}

fn is_restricted(key: &ApiKey) -> bool {
    let terms = &key.terms;
    key.is_revoked()
        || terms.disabled
        || terms.valid_until().is_some()
        || !terms.networks.is_empty()
        || !terms.methods.is_empty()
}

fn note_id(key: ApiKeyId) -> RecordId {
    RecordId::from_name(RecordKind::WITHDRAWN_KEY, &key.record_id().0)
}
