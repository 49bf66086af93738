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
use config::unix_millis;
use serde_json::{Map, Value};
use std::{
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
                Some(other) => moved.extend(self.merged(&key, &other, rotated).unwrap_or_default()),
                None => moved.extend(self.with_hash(id, &hash, rotated)),
            }
        }

        self.merge_own(&moved)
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

    /// Returns the records after which `new` decides as both have done, for a key that two sides of
    /// a partition have imported under different peppers. `None` if only an import can merge them.
    fn merged(&self, old: &ApiKey, new: &ApiKey, at: SystemTime) -> Option<Vec<Record>> {
        let now = unix_millis(self.wall());
        let (of_old, of_new) = (old.precedence(now), new.precedence(now));
        if of_old.is_superseded() || of_new.is_superseded() {
            return None;
        }

        let record = |key: &ApiKey| self.with_replica(|replica| replica.get(key.id.record_id()));
        let (old_record, mut new_record) = (record(old)?, record(new)?);
        if old.is_ended() {
            new_record.end = old_record.end;
            return Some(vec![new_record]);
        }

        // What an operator has done to a client is not among the terms.
        let mut proof = self.proof_of(old)?;
        if proof.owner != self.proof_of(new)?.owner {
            return None;
        }

        if of_old > of_new {
            new_record = with_content(new_record, API_KEY_TERMS_GROUP, to_json(&*old.terms), at);
        }

        proof.new_id = Some(new.id.to_string().into());
        let terms = old.terms.retired_by_import(unix_millis(at));
        let old_record = with_content(old_record, API_KEY_PROOF_GROUP, to_json(&proof), at);
        let old_record = with_content(old_record, API_KEY_TERMS_GROUP, to_json(&terms), at);
        Some(vec![new_record, old_record])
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
fn with_content(mut record: Record, number: u32, content: Bytes, at: SystemTime) -> Record {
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
