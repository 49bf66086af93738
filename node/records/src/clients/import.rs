//! Imports API keys that were issued by another gateway (the source), in batches.
//!
//! Each batch describes the desired state of some keys from one source. Only differences are
//! written, so an import can be repeated at any time. An import never changes keys from another
//! source. It writes only the file's terms of a key, so it never overrides an operator.

mod key_plan;
mod terms;

use api::clients::import::IMPORTED_AT_ONCE;
use aws_lc_rs::digest::{SHA256, digest};
use config::null_words;
use hex::FromHex;

use self::key_plan::StoredKey;
use super::{
    ChangeContext, ChangeError, NOTE_MAX, client_for, last_revoked, name, reference, text,
};
use crate::{ReplicatedRecords, audit::AuditChanges};
use actors::credentials::record_content::{
    CLIENT_PROFILE_GROUP, ClientProfile, from_json, to_json,
};
use api::clients::import::{
    ClientState, FoundClient, ImportedKeyReport, KeyImport, KeyImportReport, KeyOutcome,
    KeyToImport,
};
use bytes::Bytes;
use cluster::replica::{Record, RecordEdit, RecordId, RecordKind};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
    time::{SystemTime, UNIX_EPOCH},
};

/// What an import of API keys would write, and what it does to each key.
#[derive(Debug, Default)]
pub struct ImportPlan {
    keys: Vec<ImportedKeyReport>,
    missing: Vec<ImportedKeyReport>,
    edits: Vec<RecordEdit>,
}

/// The client that an imported API key belongs to, or the reason why there is none.
#[derive(Clone)]
enum KeyOwner {
    Client(RecordId),
    /// The client of this name was revoked, and no newer one has the name. An import does not
    /// create it again, because an operator wanted it gone.
    Revoked,
}

struct Planner<'a> {
    records: &'a ReplicatedRecords,
    source: Arc<str>,
    author: &'a Arc<str>,
    wall: SystemTime,
    owners: BTreeMap<Arc<str>, (KeyOwner, FoundClient)>,
    /// The ids of the API keys that the import batch has named so far.
    named: BTreeSet<String>,
}

/// Compares a batch of API keys to import with the stored records, and returns the edits needed
/// without writing them.
pub fn plan(
    records: &ReplicatedRecords,
    import: KeyImport,
    author: &Arc<str>,
) -> Result<ImportPlan, ChangeError> {
    if import.keys.len().max(import.missing.len()) > IMPORTED_AT_ONCE {
        return Err(ChangeError::Invalid(format!(
            "a batch must contain at most {IMPORTED_AT_ONCE} keys; split the import into several \
             batches"
        )));
    }

    if records.keys.are_imports_locked() {
        return Err(ChangeError::Invalid(
            "this node cannot recognise imported keys, because it lacks the pepper of their lookup \
             key; add that pepper with `shoal keyring add pepper --key FILE`"
                .into(),
        ));
    }

    let mut plan = ImportPlan::default();
    let mut planner = Planner {
        records,
        source: name("source", &import.source)?.into(),
        author,
        wall: records.wall(),
        owners: BTreeMap::new(),
        named: BTreeSet::new(),
    };
    for key in import.keys {
        let report = planner.key(key, &mut plan.edits)?;
        plan.keys.push(report);
    }
    for id in import.missing {
        let report = planner.missing(&id, &mut plan.edits);
        plan.missing.push(report);
    }

    Ok(plan)
}

/// Imports a batch of API keys, unless one of them is refused.
pub fn apply(
    records: &ReplicatedRecords,
    import: KeyImport,
    author: &Arc<str>,
) -> Result<(ImportPlan, Vec<Record>, Option<AuditChanges>), ChangeError> {
    let source = import.source.clone();
    let mut plan = plan(records, import, author)?;
    if let Some((at, why)) = plan
        .reports()
        .enumerate()
        .find_map(|(at, report)| Some((at, refusal(report)?)))
    {
        return Err(ChangeError::Invalid(format!(
            "batch entry {}: {why}",
            at + 1
        )));
    }

    let edits = std::mem::take(&mut plan.edits);
    if edits.is_empty() {
        return Ok((plan, Vec::new(), None));
    }

    let changed = write(records, edits)?;
    let mut counts = BTreeMap::<KeyOutcome, usize>::new();
    for report in plan.reports().filter(|report| report.writes) {
        *counts.entry(report.outcome).or_default() += 1;
    }

    let changes = counts.into_iter().fold(
        AuditChanges::summary("source", source),
        |changes, (outcome, count)| changes.with(outcome.as_str(), count),
    );

    Ok((plan, changed, Some(changes)))
}

/// A client's new `ref` is stamped right after the profile that it changes. So it loses against what
/// an operator has done to the client on another node meanwhile, and the next import repeats it.
fn write(records: &ReplicatedRecords, edits: Vec<RecordEdit>) -> Result<Vec<Record>, ChangeError> {
    let (mut others, mut clients) = (Vec::new(), Vec::new());
    for edit in edits {
        let client = (edit.kind == RecordKind::CLIENT)
            .then(|| records.with_replica(|replica| replica.get(edit.id)));
        let Some(mut client) = client.flatten() else {
            others.push(edit);
            continue;
        };

        for (group, profile) in edit.groups {
            client.amend(group, profile, UNIX_EPOCH);
        }
        clients.push(client);
    }

    let mut changed = records.write(others)?;
    changed.extend(records.merge_own(clients));
    Ok(changed)
}

impl Planner<'_> {
    fn key(
        &mut self,
        key: KeyToImport,
        edits: &mut Vec<RecordEdit>,
    ) -> Result<ImportedKeyReport, ChangeError> {
        let written = edits.len();
        let mut detail = None;
        let client = key.client.clone();
        let stored = sha256(&key.sha256).map(|sha256| self.find(sha256));
        let holder = stored.as_ref().ok().and_then(StoredKey::holder);

        let planned = self
            .owner(&key, edits, &mut detail)
            .and_then(|owner| self.plan_key(key, &stored?, &owner, edits, &mut detail));
        let planned =
            planned.and_then(|(outcome, ids)| self.check_first(&ids).map(|()| (outcome, ids)));
        let (outcome, ids) = match planned {
            // Its client changes.
            Ok((KeyOutcome::Unchanged, ids)) if edits.len() > written => (KeyOutcome::Changed, ids),
            Ok(planned) => planned,
            Err(ChangeError::Invalid(why)) => {
                edits.truncate(written);
                detail = Some(why);
                (KeyOutcome::Refused, Vec::new())
            }
            Err(why) => return Err(why),
        };

        let client = self.owners.get(&*client).map(|(_, found)| found.clone());
        Ok(ImportedKeyReport {
            outcome,
            ids,
            writes: edits.len() > written,
            detail,
            holder,
            client,
        })
    }

    /// Finds the client of an imported API key, or creates it, and updates its `ref` (its id in
    /// another system).
    fn owner(
        &mut self,
        key: &KeyToImport,
        edits: &mut Vec<RecordEdit>,
        detail: &mut Option<String>,
    ) -> Result<KeyOwner, ChangeError> {
        let client: Arc<str> = name("client", &key.client)?.into();
        if let Some((owner, _)) = self.owners.get(&client) {
            return Ok(owner.clone());
        }

        if self
            .records
            .with_replica(|replica| last_revoked(replica, &client))
            .is_some()
        {
            self.owners.insert(
                client,
                (
                    KeyOwner::Revoked,
                    FoundClient {
                        state: ClientState::Revoked,
                        source_name: None,
                    },
                ),
            );
            return Ok(KeyOwner::Revoked);
        }

        let context = ChangeContext {
            author: self.author,
            is_admin: false,
            idempotency_key: None,
            expected_state: None,
        };
        let (new, id) = client_for(self.records, &client, &context)?;
        let record = self.records.with_replica(|replica| replica.get(id));
        let before: ClientProfile = record
            .as_ref()
            .and_then(|record| from_json(record.content(CLIENT_PROFILE_GROUP)))
            .unwrap_or_default();

        let mut profile = ClientProfile {
            name: client.clone(),
            ..before.clone()
        };

        if new.is_some() {
            profile.note = text(
                "client_note",
                key.client_note.clone().unwrap_or_default(),
                NOTE_MAX,
            )?;
            profile.source_name = Some(profile.note.clone()).filter(|name| !name.is_empty());
        }

        if let Some(wanted) = key
            .client_ref
            .clone()
            .map(reference)
            .transpose()?
            .filter(|wanted| before.reference.as_ref() != Some(wanted))
        {
            match &before.reference {
                Some(other) if before.reference_source.as_ref() != Some(&self.source) => {
                    *detail = Some(format!(
                        "keeping ref `{other}` of client `{client}`: an import cannot overwrite a \
                         ref set by an operator or another source"
                    ));
                }
                _ => {
                    (profile.reference, profile.reference_source) =
                        (Some(wanted), Some(self.source.clone()))
                }
            }
        }

        if new.is_some() || profile != before {
            edits.push(self.edit(
                id,
                RecordKind::CLIENT,
                vec![(CLIENT_PROFILE_GROUP, to_json(&profile))],
            ));
        }

        let found = match new {
            Some(_) => FoundClient {
                state: ClientState::New,
                source_name: None,
            },
            None => FoundClient {
                state: ClientState::Known,
                source_name: before.source_name,
            },
        };

        self.owners.insert(client, (KeyOwner::Client(id), found));
        Ok(KeyOwner::Client(id))
    }

    /// Refuses an API key that the import batch has named before, because only one change of a
    /// replicated record can be written at once.
    fn check_first(&mut self, ids: &[String]) -> Result<(), ChangeError> {
        let is_first = ids.iter().all(|id| !self.named.contains(id));
        self.named.extend(ids.iter().cloned());
        if is_first {
            Ok(())
        } else {
            Err(ChangeError::Invalid("duplicate key in the batch".into()))
        }
    }

    fn edit(&self, id: RecordId, kind: RecordKind, groups: Vec<(u32, Bytes)>) -> RecordEdit {
        RecordEdit {
            id,
            kind,
            author: self.author.clone(),
            groups,
            end: false,
        }
    }
}

impl ImportPlan {
    fn reports(&self) -> impl Iterator<Item = &ImportedKeyReport> {
        self.keys.iter().chain(&self.missing)
    }

    pub fn into_report(self) -> KeyImportReport {
        KeyImportReport {
            keys: self.keys,
            missing: self.missing,
            held_by: None,
        }
    }
}

fn refusal(report: &ImportedKeyReport) -> Option<&str> {
    if report.outcome == KeyOutcome::Refused {
        report.detail.as_deref()
    } else {
        None
    }
}

/// Reads the hash of a key to import, and refuses those of texts such as `NULL`.
fn sha256(digits: &str) -> Result<[u8; 32], ChangeError> {
    static OF_NULL_WORDS: LazyLock<BTreeSet<Vec<u8>>> = LazyLock::new(|| {
        let hash = |word: &String| digest(&SHA256, word.as_bytes()).as_ref().to_vec();
        null_words::spellings().iter().map(hash).collect()
    });

    let hash: [u8; 32] = FromHex::from_hex(digits)
        .map_err(|_| ChangeError::Invalid("`sha256` must be 64 hexadecimal digits".into()))?;
    if OF_NULL_WORDS.contains(&hash[..]) {
        return Err(ChangeError::Invalid(
            "key is empty or a guessable placeholder such as `NULL`; remove this entry".into(),
        ));
    }

    Ok(hash)
}

#[cfg(test)]
mod tests;
