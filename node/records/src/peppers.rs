//! What the records have to do with the peppers: the lookup key is made and encrypted with one, and
//! all that is encrypted moves to the active one before an old one is removed.

use crate::{RecordWriteError, ReplicatedRecords, acme::SealedKey};
use actors::credentials::{
    api_keys::lookup_key_record_id,
    record_content::{from_json, to_json},
};
use cluster::{
    keyring::{KeyId, SecretKey},
    lock,
    replica::{Record, RecordEdit, RecordKind},
};
use serde_json::{Map, Value};
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::SystemTime,
};

const ENCRYPTED_KINDS: [RecordKind; 3] = [
    RecordKind::LOOKUP_KEY,
    RecordKind::SIGNING_KEY,
    RecordKind::ACME,
];

impl ReplicatedRecords {
    /// Makes the lookup key for new imports unless there is one, and returns its record. Blocks.
    pub fn create_lookup_key(&self) -> Result<Vec<Record>, RecordWriteError> {
        self.check_disk()?;
        let _lock = self.lock_changes();
        if self.keys.has_lookup_key() {
            return Ok(Vec::new());
        }

        let key = SecretKey::new(self.random_bits());
        let edit = self.keys.create_lookup_key(&key, &self.origin, self.wall());
        self.write(vec![edit.ok_or(RecordWriteError::NotCaughtUp)?])
    }

    /// Changes the records so that none needs this old pepper, and returns the changed ones. Blocks.
    ///
    /// What is encrypted again gets the time of the rotation. So it loses against a later change,
    /// such as a new certificate or the next rotation.
    pub fn release_pepper(
        &self,
        pepper: KeyId,
        rotated: SystemTime,
    ) -> Result<Vec<Record>, RecordWriteError> {
        let mut changed = Vec::new();
        if self.is_unsaved_lookup_key(pepper) {
            let edit = self.keys.keep_as_lookup_key(pepper, &self.origin);
            changed = self.write(edit.into_iter().collect())?;
        }

        let encrypt_again = |(mut record, group, key): (Record, u32, SealedKey)| {
            let mut content: Map<String, Value> = from_json(record.content(group))?;
            let mut sealed = serde_json::to_value(self.seal(&self.unseal(&key)?)?).ok()?;
            content.append(sealed.as_object_mut()?);
            record.amend(group, to_json(&content), rotated);
            Some(record)
        };

        let encrypted = self.encrypted_with(pepper).into_iter();
        changed.extend(self.merge_own(encrypted.filter_map(encrypt_again).collect()));
        Ok(changed)
    }

    /// Whether a record needs this pepper. Blocks.
    pub fn needs_pepper(&self, pepper: KeyId) -> bool {
        self.is_unsaved_lookup_key(pepper) || !self.encrypted_with(pepper).is_empty()
    }

    /// Whether keys are hashed with a pepper that is not stored as a lookup key yet.
    fn is_unsaved_lookup_key(&self, pepper: KeyId) -> bool {
        let stored = self.with_replica(|replica| replica.get(lookup_key_record_id(pepper)));
        stored.is_none()
            && (self.keys.has_keys_hashed_with(pepper) || lock(&self.withdrawn_keys).name(pepper))
    }

    fn encrypted_with(&self, pepper: KeyId) -> Vec<(Record, u32, SealedKey)> {
        let pepper = pepper.to_string();
        let mut found = Vec::new();
        for record in self.unended(&ENCRYPTED_KINDS) {
            for (number, group) in &record.groups {
                let key = from_json(Some(&group.content));
                let key = key.filter(|key: &SealedKey| key.pepper == pepper);
                found.extend(key.map(|key| (record.clone(), *number, key)));
            }
        }

        found
    }

    /// Ends the keys that sign the cluster's tokens, and returns their records. Blocks.
    pub fn end_signing_keys(&self, author: &Arc<str>) -> Result<Vec<Record>, RecordWriteError> {
        let end = |record: Record| RecordEdit {
            id: record.id,
            kind: record.kind,
            author: author.clone(),
            groups: Vec::new(),
            end: true,
        };

        let keys = self.unended(&[RecordKind::SIGNING_KEY]);
        self.write(keys.into_iter().map(end).collect())
    }

    pub fn has_unwritten(&self) -> bool {
        self.unwritten.load(Relaxed) > 0
    }

    fn unended(&self, kinds: &[RecordKind]) -> Vec<Record> {
        self.with_replica(|replica| {
            replica
                .iter()
                .filter(|record| kinds.contains(&record.kind) && record.end.is_none())
                .collect()
        })
    }
}
