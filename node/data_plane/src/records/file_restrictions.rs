//! Remembers how import files have restricted the keys that an import can no longer recognise. A
//! file without the column would have left such a restriction as it was.
//!
//! The record of a lost key says so itself. That of a dropped key is removed after 30 days, so a
//! drop leaves a note for the key's client.

use super::ReplicatedRecords;
use actors::credentials::{
    api_keys::{ApiKey, ApiKeyId},
    record_content::{from_json, to_json},
};
use api::clients::import::{LostRestriction, RestrictingSetting};
use cluster::{
    lock,
    replica::{Record, RecordEdit, RecordId, RecordKind},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Notes of withdrawn keys are of the same kind, and use group 1.
const GROUP: u32 = 2;

type Restrictions = BTreeSet<LostRestriction>;

#[derive(Default, Serialize, Deserialize)]
struct Note {
    restrictions: Restrictions,
}

/// The restrictions of dropped keys, by the ids of the records that note them.
#[derive(Default)]
pub(super) struct RestrictionNotes(BTreeMap<RecordId, Restrictions>);

impl RestrictionNotes {
    /// Takes over a changed record of any kind.
    pub(super) fn apply(&mut self, record: &Record) {
        if record.kind != RecordKind::WITHDRAWN_KEY {
            return;
        }

        let note: Note = from_json(record.content(GROUP)).unwrap_or_default();
        if note.restrictions.is_empty() {
            self.0.remove(&record.id);
        } else {
            self.0.insert(record.id, note.restrictions);
        }
    }
}

impl ReplicatedRecords {
    pub(super) fn lost_file_restrictions(&self, client: &str) -> Restrictions {
        let mut found = self.noted_file_restrictions(client);
        for key in self.keys.lost_imports_of(client) {
            found.extend(self.file_restrictions_of(&key));
        }

        found
    }

    /// `lost` are the lost keys of all clients.
    pub(super) fn all_lost_file_restrictions(&self, lost: &[Arc<ApiKey>]) -> Restrictions {
        let mut found = Restrictions::new();
        for noted in lock(&self.restriction_notes).0.values() {
            found.extend(noted.iter().cloned());
        }
        for key in lost {
            found.extend(self.file_restrictions_of(key));
        }

        found
    }

    /// Returns the edits that note the restrictions of these records, which are being dropped.
    pub(super) fn note_file_restrictions(
        &self,
        dropped: &[RecordId],
        author: &Arc<str>,
    ) -> Vec<RecordEdit> {
        // A note that does not fit would be refused, and the drop with it.
        if self.with_replica(|replica| replica.fill() >= 1.0) {
            return Vec::new();
        }

        let keys = dropped
            .iter()
            .filter_map(|id| self.keys.get(ApiKeyId::from_record_id(*id)?));
        let mut by_client = BTreeMap::new();
        for restriction in keys.flat_map(|key| self.file_restrictions_of(&key)) {
            by_client
                .entry(restriction.client.clone())
                .or_insert_with(|| self.noted_file_restrictions(&restriction.client))
                .insert(restriction);
        }

        by_client
            .into_iter()
            .map(|(client, restrictions)| note(&client, restrictions, author))
            .collect()
    }

    /// Returns the edits after which a client has no lost restrictions. Empty if it has none.
    pub(super) fn forget_file_restrictions(
        &self,
        client: &str,
        author: &Arc<str>,
    ) -> Vec<RecordEdit> {
        let mut keys = self.keys.lost_imports_of(client);
        keys.retain(|key| !self.file_restrictions_of(key).is_empty());

        let mut edits: Vec<_> = keys.iter().map(|key| self.forget(key, author)).collect();
        if !self.noted_file_restrictions(client).is_empty() {
            edits.push(note(client, Restrictions::new(), author));
        }

        edits
    }

    fn noted_file_restrictions(&self, client: &str) -> Restrictions {
        let notes = lock(&self.restriction_notes);
        notes.0.get(&note_id(client)).cloned().unwrap_or_default()
    }

    fn file_restrictions_of(&self, key: &ApiKey) -> Vec<LostRestriction> {
        let terms = &key.terms;
        let mut settings = Vec::new();
        if !terms.source_networks.is_empty() {
            settings.push(RestrictingSetting::Networks);
        }
        if terms.expires.is_some() {
            settings.push(RestrictingSetting::Expires);
        }
        if terms.disabled && terms.blocked.is_some() {
            settings.push(RestrictingSetting::Disabled);
        }

        // A retired record has a successor, and an operator decides about a withdrawn key.
        let is_retired = terms.retires.is_some() || key.has_new_id;
        let counts = key.is_imported && !is_retired && !settings.is_empty();
        if !counts || self.withdrawal_of(key).is_some() {
            return Vec::new();
        }

        let restriction = |setting| LostRestriction {
            client: key.client.name.clone(),
            setting,
        };
        settings.into_iter().map(restriction).collect()
    }
}

fn note(client: &str, restrictions: Restrictions, author: &Arc<str>) -> RecordEdit {
    RecordEdit {
        id: note_id(client),
        kind: RecordKind::WITHDRAWN_KEY,
        author: author.clone(),
        groups: vec![(GROUP, to_json(&Note { restrictions }))],
        end: false,
    }
}

fn note_id(client: &str) -> RecordId {
    let name = format!("restrictions of {client}");
    RecordId::of(RecordKind::WITHDRAWN_KEY, name.as_bytes())
}
