//! Decides what an import does to one API key, once its client is known.

use super::{
    super::{ChangeError, find_key, holds, unready},
    KeyOwner, Planner,
    terms::{file_terms, override_warning},
};
use actors::credentials::{
    api_keys::{ApiKey, ApiKeyId},
    record_content::{
        API_KEY_PROOF_GROUP, ApiKeyProof, CLIENT_PROFILE_GROUP, ClientProfile, FILE_TERMS_GROUP,
        FileTerms, Hold, ImportedTerms, OPERATOR_TERMS_GROUP, OperatorTerms, from_json, to_json,
    },
};
use api::clients::import::{ImportedKeyReport, KeyOutcome, KeyToImport};
use bytes::Bytes;
use cluster::replica::{Record, RecordEdit, RecordId, RecordKind};
use config::unix_millis;
use std::sync::Arc;

/// What the node has of a key to import.
pub(super) struct StoredKey {
    sha256: [u8; 32],
    /// The key's records, beginning with the one that decides. Only a migrated key has several.
    records: Vec<KeyRecord>,
    /// Whether the key has a revoked record, or only a note that it was withdrawn.
    is_revoked: bool,
    /// Whether the key has a tombstone without content, which is removed in the end.
    has_tombstone: bool,
}

struct KeyRecord {
    id: ApiKeyId,
    proof: ApiKeyProof,
    terms: ImportedTerms,
}

impl StoredKey {
    pub(super) fn holder(&self) -> Option<Arc<str>> {
        Some(self.records.first()?.proof.client.clone())
    }
}

impl KeyRecord {
    fn new(record: &Record) -> Option<Self> {
        Some(Self {
            id: ApiKeyId::from_record_id(record.id)?,
            proof: from_json(record.content(API_KEY_PROOF_GROUP))?,
            terms: ImportedTerms::from_record(record)?,
        })
    }
}

impl Planner<'_> {
    pub(super) fn find(&self, sha256: [u8; 32]) -> StoredKey {
        let hashes = self.records.keys.possible_imports(&sha256);
        let keys = self.records.keys.records_of_import(&hashes, self.now());
        let record_of = |key: &Arc<ApiKey>| KeyRecord::new(&self.record(key.id.record_id())?);

        let mut ids = hashes.iter().map(|hash| hash.id);
        let is_tombstone = |id: ApiKeyId| {
            self.records.keys.get(id).is_none()
                && self
                    .record(id.record_id())
                    .is_some_and(|it| it.end.is_some())
        };

        StoredKey {
            sha256,
            records: keys.iter().filter_map(record_of).collect(),
            has_tombstone: ids.clone().any(is_tombstone),
            is_revoked: match keys.first() {
                Some(key) => key.is_revoked(),
                None => ids.any(|id| self.records.is_noted_as_withdrawn(id)),
            },
        }
    }

    /// Adds the edits for a key, and returns what they do to it and its ids.
    pub(super) fn plan_key(
        &self,
        key: KeyToImport,
        stored: &StoredKey,
        owner: &KeyOwner,
        edits: &mut Vec<RecordEdit>,
        detail: &mut Option<String>,
    ) -> Result<(KeyOutcome, Vec<String>), ChangeError> {
        let ids = stored.records.iter().map(|it| it.id.to_string()).collect();
        for record in &stored.records {
            self.check_source(record)?;
        }

        let (KeyOwner::Client(owner), false) = (owner, stored.is_revoked) else {
            return Ok((KeyOutcome::Revoked, ids));
        };
        let Some((deciding, others)) = stored.records.split_first() else {
            return self.create(key, stored, *owner, edits, detail);
        };

        if stored.has_tombstone {
            edits.extend(stored.records.iter().map(|record| RecordEdit {
                end: true,
                ..self.edit(record.id.record_id(), RecordKind::API_KEY, Vec::new())
            }));
            return Ok((KeyOutcome::Revoked, ids));
        }

        for other in others {
            self.update(key.clone(), other, *owner, edits, &mut None)?;
        }
        Ok((self.update(key, deciding, *owner, edits, detail)?, ids))
    }

    fn create(
        &self,
        key: KeyToImport,
        stored: &StoredKey,
        owner: RecordId,
        edits: &mut Vec<RecordEdit>,
        detail: &mut Option<String>,
    ) -> Result<(KeyOutcome, Vec<String>), ChangeError> {
        let new = self.records.keys.new_import(&stored.sha256);
        let new = new.ok_or_else(unready)?;
        let client: Arc<str> = key.client.as_str().into();
        let proof = new.to_proof(self.source.clone(), client.clone(), owner, self.wall);
        let mut groups = vec![
            (API_KEY_PROOF_GROUP, to_json(&proof)),
            (
                FILE_TERMS_GROUP,
                to_json(&file_terms(key, FileTerms::default(), self.now())?),
            ),
        ];

        groups.extend(self.hold_if_disabled(None, owner));

        if self.records.has_lost_restricted_keys(&client) {
            let disabled = OperatorTerms {
                disabled: true,
                ..OperatorTerms::default()
            };
            groups.push((OPERATOR_TERMS_GROUP, to_json(&disabled)));
            *detail = Some(format!(
                "disabled a new key of client `{client}`, because it may be one that was revoked or \
                 restricted under a pepper that is gone; if it is not, run `shoal keys change ID \
                 --enable`; `shoal clients change {client} --enable` ends this for later imports"
            ));
        }

        edits.push(RecordEdit {
            end: stored.has_tombstone,
            ..self.edit(new.id.record_id(), RecordKind::API_KEY, groups)
        });

        let outcome = if stored.has_tombstone {
            KeyOutcome::Revoked
        } else {
            KeyOutcome::Created
        };
        Ok((outcome, vec![new.id.to_string()]))
    }

    fn update(
        &self,
        key: KeyToImport,
        record: &KeyRecord,
        owner: RecordId,
        edits: &mut Vec<RecordEdit>,
        detail: &mut Option<String>,
    ) -> Result<KeyOutcome, ChangeError> {
        let KeyRecord { id, proof, terms } = record;
        let client: Arc<str> = key.client.as_str().into();
        let mut groups = Vec::new();
        let mut after = terms.clone();

        // A new name at the source must not undo what an operator has done to the client.
        if *proof.owner != *owner.to_string() {
            match RecordId::parse(&proof.owner).and_then(|id| self.record(id)) {
                Some(holder) if holder.end.is_some() => return Ok(KeyOutcome::Revoked),
                Some(holder) if is_disabled(&holder) => {
                    *detail = Some(format!(
                        "a key of client `{client}` stays with client `{}` while that is disabled",
                        proof.client
                    ));
                }
                _ => {
                    let moved = ApiKeyProof {
                        client: client.clone(),
                        owner: owner.to_string().into(),
                        ..proof.clone()
                    };
                    groups.push((API_KEY_PROOF_GROUP, to_json(&moved)));

                    let stored = self.record(id.record_id());
                    match stored.as_ref().and_then(|key| Hold::from_record(key).owner) {
                        Some(holder) => after.has_left_disabled_client = holder != moved.owner,
                        None => groups.extend(self.hold_if_disabled(stored.as_ref(), owner)),
                    }
                }
            }
        }

        after.file = file_terms(key, terms.file.clone(), self.now())?;
        *detail = detail.take().or_else(|| override_warning(&after, &client));
        if after.file != terms.file {
            groups.push((FILE_TERMS_GROUP, to_json(&after.file)));
        }
        if groups.is_empty() {
            return Ok(KeyOutcome::Unchanged);
        }

        edits.push(self.edit(id.record_id(), RecordKind::API_KEY, groups));
        Ok(
            match (terms.in_effect().disabled, after.in_effect().disabled) {
                (true, false) => KeyOutcome::Enabled,
                (false, true) => KeyOutcome::Blocked,
                _ => KeyOutcome::Changed,
            },
        )
    }

    /// Adds the edit that disables a key which the file no longer has.
    pub(super) fn missing(&mut self, id: &str, edits: &mut Vec<RecordEdit>) -> ImportedKeyReport {
        let report = |outcome, detail| ImportedKeyReport {
            outcome,
            ids: vec![id.to_string()],
            writes: outcome == KeyOutcome::Disabled,
            detail,
            holder: None,
            client: None,
        };

        if let Err(ChangeError::Invalid(why)) = self.check_first(&[id.to_string()]) {
            return report(KeyOutcome::Refused, Some(why));
        }

        let record = find_key(self.records, id, false);
        let key = record.as_ref().and_then(KeyRecord::new);
        let (Some(record), Some(key)) = (record, key.filter(|key| self.check_source(key).is_ok()))
        else {
            let why = format!("key `{id}` was not imported from this source");
            return report(KeyOutcome::Refused, Some(why));
        };

        let mut file = key.terms.file;
        if record.end.is_some() {
            return report(KeyOutcome::Revoked, None);
        }
        if file.state.missing {
            return report(KeyOutcome::Unchanged, None);
        }

        file.state.set(file.state.blocked.clone(), true);
        let groups = vec![(FILE_TERMS_GROUP, to_json(&file))];
        edits.push(self.edit(record.id, RecordKind::API_KEY, groups));
        report(KeyOutcome::Disabled, None)
    }

    /// Returns the groups that tie a key to its new client, if an operator has disabled that.
    fn hold_if_disabled(&self, key: Option<&Record>, owner: RecordId) -> Vec<(u32, Bytes)> {
        if !self
            .record(owner)
            .is_some_and(|client| is_disabled(&client))
        {
            return Vec::new();
        }

        holds::hold(key, owner)
    }

    fn check_source(&self, record: &KeyRecord) -> Result<(), ChangeError> {
        match &record.proof.source {
            Some(other) if *other != self.source => Err(ChangeError::Invalid(format!(
                "key was already imported from source `{other}`; remove it from one of the two \
                 sources"
            ))),
            _ => Ok(()),
        }
    }

    fn now(&self) -> u64 {
        unix_millis(self.wall)
    }

    fn record(&self, id: RecordId) -> Option<Record> {
        self.records.with_replica(|replica| replica.get(id))
    }
}

fn is_disabled(client: &Record) -> bool {
    from_json(client.content(CLIENT_PROFILE_GROUP)).is_some_and(|it: ClientProfile| it.disabled)
}
