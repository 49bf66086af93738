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
use cluster::replica::{RecordEdit, RecordId, RecordKind};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Notes of withdrawn keys are of the same kind, and use group 1.
const GROUP: u32 = 2;

/// The kinds of restriction that files have given to any of a client's keys.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FileRestrictions {
    pub(super) has_networks: bool,
    pub(super) has_expiry: bool,
    pub(super) is_blocked: bool,
}

#[derive(Serialize, Deserialize)]
struct Note {
    client: Arc<str>,
    #[serde(flatten)]
    restrictions: FileRestrictions,
}

impl FileRestrictions {
    fn add(&mut self, key: &ApiKey) {
        self.has_networks |= !key.terms.source_networks.is_empty();
        self.has_expiry |= key.terms.expires.is_some();
        self.is_blocked |= key.terms.disabled && key.terms.blocked.is_some();
    }

    fn is_empty(self) -> bool {
        self == Self::default()
    }
}

impl ReplicatedRecords {
    pub(super) fn lost_file_restrictions(&self, client: &str) -> FileRestrictions {
        let mut found = self.noted_file_restrictions(client);
        for key in self.lost_keys_restricted_by_files(client) {
            found.add(&key);
        }

        found
    }

    /// Reads all records.
    pub(super) fn clients_with_noted_file_restrictions(&self) -> BTreeSet<Arc<str>> {
        self.unended(&[RecordKind::WITHDRAWN_KEY])
            .iter()
            .filter_map(|record| from_json::<Note>(record.content(GROUP)))
            .filter(|note| !note.restrictions.is_empty())
            .map(|note| note.client)
            .collect()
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

        let mut by_client = BTreeMap::new();
        for id in dropped {
            let key = ApiKeyId::from_record_id(*id).and_then(|id| self.keys.get(id));
            if let Some(key) = key.filter(|key| self.is_restricted_by_file(key)) {
                by_client
                    .entry(key.client.name.clone())
                    .or_insert_with(|| self.noted_file_restrictions(&key.client.name))
                    .add(&key);
            }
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
        let keys = self.lost_keys_restricted_by_files(client);
        let mut edits: Vec<_> = keys.iter().map(|key| self.forget(key, author)).collect();
        if !self.noted_file_restrictions(client).is_empty() {
            edits.push(note(client, FileRestrictions::default(), author));
        }

        edits
    }

    fn noted_file_restrictions(&self, client: &str) -> FileRestrictions {
        let record = self.with_replica(|replica| replica.get(note_id(client)));
        record
            .and_then(|record| from_json(record.content(GROUP)))
            .unwrap_or_default()
    }

    fn lost_keys_restricted_by_files(&self, client: &str) -> Vec<Arc<ApiKey>> {
        let mut keys = self.keys.lost_imports_of(client);
        keys.retain(|key| self.is_restricted_by_file(key));
        keys
    }

    pub(super) fn is_restricted_by_file(&self, key: &ApiKey) -> bool {
        let mut restrictions = FileRestrictions::default();
        restrictions.add(key);

        // A retired record has a successor, and an operator decides about a withdrawn key.
        key.is_imported
            && !restrictions.is_empty()
            && key.terms.retires.is_none()
            && !key.has_new_id
            && self.withdrawal_of(key).is_none()
    }
}

fn note(client: &str, restrictions: FileRestrictions, author: &Arc<str>) -> RecordEdit {
    let note = Note {
        client: client.into(),
        restrictions,
    };

    RecordEdit {
        id: note_id(client),
        kind: RecordKind::WITHDRAWN_KEY,
        author: author.clone(),
        groups: vec![(GROUP, to_json(&note))],
        end: false,
    }
}

fn note_id(client: &str) -> RecordId {
    let name = format!("restrictions of {client}");
    RecordId::of(RecordKind::WITHDRAWN_KEY, name.as_bytes())
}
