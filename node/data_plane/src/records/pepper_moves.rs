//! Moves records from old peppers to the active one, and says what still needs an old one.
//!
//! A move is stamped with the time of the rotation. So it loses against an operator's later change,
//! and against a move to a later pepper.

use super::{RecordWriteError, ReplicatedRecords, acme::SealedKey};
use actors::credentials::{
    api_keys::{ApiKey, ApiKeyId, ApiKeyPurpose, MovedHash},
    record_content::{
        API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyProof, ApiKeyTerms, from_json, to_json,
    },
};
use api::keyring::DependentCredential;
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use bytes::Bytes;
use cluster::{
    keyring::KeyId,
    replica::{Record, RecordEdit, RecordId, RecordKind},
};
use serde_json::{Map, Value};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::SystemTime,
};

impl ReplicatedRecords {
    /// Gives keys their new hashes, and returns the changed records. Blocks.
    pub(crate) fn move_keys(
        &self,
        moves: Vec<(ApiKeyId, MovedHash)>,
        rotated: SystemTime,
    ) -> Vec<Record> {
        let mut moved = Vec::new();
        for (id, hash) in moves {
            let Some(key) = self.keys.get(id) else {
                continue;
            };

            match self.keys.record_in_place_of(&key, &hash) {
                Some(other) => moved.extend(self.merged(&key, &other).unwrap_or_default()),
                None if key.is_ended() => moved.extend(self.end_under_new_pepper(&key, &hash)),
                None => moved.extend(self.with_hash(id, &hash, rotated)),
            }
        }

        self.merge_own(&moved)
    }

    /// The record of a revoked key no longer changes. So an imported one is revoked again, under the
    /// id that an import would give it now.
    fn end_under_new_pepper(&self, key: &ApiKey, hash: &MovedHash) -> Option<Record> {
        if !key.is_imported || key.terms.dropped {
            return None;
        }

        let revoked = self.with_replica(|replica| replica.get(key.id.record_id()))?;
        Some(Record {
            id: hash.id_of_import().record_id(),
            groups: BTreeMap::new(),
            ..revoked
        })
    }

    fn with_hash(&self, id: ApiKeyId, hash: &MovedHash, at: SystemTime) -> Option<Record> {
        let record = self.with_replica(|replica| replica.get(id.record_id()))?;
        let proof = from_json(record.content(API_KEY_PROOF_GROUP))
            .filter(|it: &ApiKeyProof| *it.hash == BASE64.encode(hash.from))?;
        let proof = ApiKeyProof {
            pepper: hash.pepper.to_string().into(),
            hash: BASE64.encode(hash.to).into(),
            ..proof
        };

        Some(with_content(
            record,
            API_KEY_PROOF_GROUP,
            to_json(&proof),
            at,
        ))
    }

    /// Encrypts with the active pepper the private keys that need one of these, and returns the
    /// changed records. Blocks.
    pub(crate) fn move_private_keys(&self, peppers: &[KeyId], rotated: SystemTime) -> Vec<Record> {
        let moved = |(record, group, key): (Record, u32, SealedKey)| {
            let mut content: Map<String, Value> = from_json(record.content(group))?;
            content.append(
                serde_json::to_value(self.seal(&self.unseal(&key)?)?)
                    .ok()?
                    .as_object_mut()?,
            );
            Some(with_content(record, group, to_json(&content), rotated))
        };

        self.merge_own(
            &self
                .private_keys_needing(peppers)
                .into_iter()
                .filter_map(moved)
                .collect::<Vec<_>>(),
        )
    }

    fn private_keys_needing(&self, peppers: &[KeyId]) -> Vec<(Record, u32, SealedKey)> {
        let mut found = Vec::new();
        for record in self.unended(&[RecordKind::SIGNING_KEY, RecordKind::ACME]) {
            for (number, group) in &record.groups {
                let key = from_json(Some(&group.content)).filter(|key: &SealedKey| {
                    peppers.iter().any(|id| key.pepper == id.to_string())
                });
                found.extend(key.map(|key| (record.clone(), *number, key)));
            }
        }

        found
    }

    /// Whether a record needs one of these peppers. Blocks.
    pub(crate) fn needs_any(&self, peppers: &[KeyId]) -> bool {
        !self.keys.keys_needing(peppers, self.wall()).is_empty()
            || !self.private_keys_needing(peppers).is_empty()
    }

    pub(crate) fn has_unwritten(&self) -> bool {
        self.unwritten.load(Relaxed) > 0
    }

    pub(crate) fn unended(&self, kinds: &[RecordKind]) -> Vec<Record> {
        self.with_replica(|replica| {
            replica
                .iter()
                .filter(|record| kinds.contains(&record.kind) && record.end.is_none())
                .collect()
        })
    }

    /// Ends these records of one kind, and returns all changed records. Blocks.
    pub(crate) fn end_all(
        &self,
        kind: RecordKind,
        ids: Vec<RecordId>,
        author: &Arc<str>,
    ) -> Result<Vec<Record>, RecordWriteError> {
        let mut edits = self.note_file_restrictions(&ids, author);
        for id in ids {
            edits.push(RecordEdit {
                id,
                kind,
                author: author.clone(),
                groups: self.terms_of_dropped(id).into_iter().collect(),
                end: true,
            });
            edits.extend(self.note_restrictions(id, author));
        }

        self.write(edits)
    }

    /// Returns the edits that drop an imported key without ending its record. Its pepper may be
    /// missing on this node only, and then an import on another node has to be able to undo this.
    pub(super) fn set_aside(&self, id: RecordId, author: &Arc<str>) -> Vec<RecordEdit> {
        let mut edits = vec![RecordEdit {
            id,
            kind: RecordKind::API_KEY,
            author: author.clone(),
            groups: self.terms_of_dropped(id).into_iter().collect(),
            end: false,
        }];

        edits.extend(self.note_restrictions(id, author));
        edits
    }

    /// Returns the terms that mark an imported key as dropped. `None` for any other record.
    fn terms_of_dropped(&self, id: RecordId) -> Option<(u32, Bytes)> {
        let key = self.keys.get(ApiKeyId::from_record_id(id)?)?;
        let terms = ApiKeyTerms {
            dropped: true,
            ..ApiKeyTerms::clone(&key.terms)
        };

        key.is_imported
            .then(|| (API_KEY_TERMS_GROUP, to_json(&terms)))
    }
}

/// Nodes that move the same key get the same record, because it keeps its origin and author.
pub(super) fn with_content(
    mut record: Record,
    number: u32,
    content: Bytes,
    at: SystemTime,
) -> Record {
    record
        .groups
        .entry(number)
        .and_modify(|it| *it = it.followed_by(content, it.origin.clone(), it.author.clone(), at));
    record
}

pub fn describe_dependents(keys: &[Arc<ApiKey>]) -> Vec<DependentCredential> {
    let describe = |key: &Arc<ApiKey>| DependentCredential {
        id: key.id.to_string(),
        owner: key.client.name.to_string(),
        kind: match key.purpose {
            ApiKeyPurpose::Caller => "API key",
            ApiKeyPurpose::Operator => "operator token",
            ApiKeyPurpose::ClientSecret => "client secret",
        }
        .into(),
    };

    let mut described: Vec<_> = keys.iter().map(describe).collect();
    described.sort_by(|a, b| (&a.owner, &a.id).cmp(&(&b.owner, &b.id)));
    described
}
