//! Imports API keys that were issued by another gateway (the source), in batches.
//!
//! Each batch describes the desired state of some keys from one source. Only differences are
//! written, so an import can be repeated at any time. An import never changes keys from another
//! source and never overrides an operator: a key that an operator has revoked or disabled stays
//! that way. A key that is blocked at its source is disabled until a later import enables it.
//!
//! A key has one record for each pepper (hashing secret) that it was imported with, because its id
//! depends on the pepper. Importing the key again after a rotation by hand moves it to a new
//! record, so that the old pepper can be removed. After `shoal cluster rotate`, it keeps its
//! record.

mod held_keys;
mod key_plan;
mod lost_decisions;
mod terms;

use api::clients::import::IMPORTED_AT_ONCE;
use aws_lc_rs::digest::{SHA256, digest};
use config::null_words;
use hex::FromHex;

use self::{
    held_keys::HeldKey,
    lost_decisions::{LostDecisions, add_lost_keys_of_all_clients},
};
use super::{
    ChangeContext, ChangeError, NOTE_MAX, client_for, find_key, last_revoked, name, reference,
    text, unready,
};
use crate::records::{ReplicatedRecords, audit::AuditChanges};
use actors::credentials::{
    api_keys::ImportedApiKey,
    record_content::{
        API_KEY_TERMS_GROUP, ApiKeyTerms, CLIENT_PROFILE_GROUP, ClientProfile, from_json, to_json,
    },
};
use api::clients::import::{
    Additions, ClientState, FoundClient, ImportedKeyReport, KeyImport, KeyImportReport, KeyOutcome,
    KeyToImport, LostKeys,
};
use bytes::Bytes;
use cluster::replica::{Record, RecordEdit, RecordId, RecordKind};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
    time::SystemTime,
};

/// What an import of API keys would write, and what it does to each key.
#[derive(Debug, Default)]
pub struct ImportPlan {
    keys: Vec<ImportedKeyReport>,
    missing: Vec<ImportedKeyReport>,
    lost: LostKeys,
    /// Whether a key gets its first id or a new one.
    gives_ids: bool,
    /// Whether it does so during a rotation, or in place of an id of a removed pepper.
    gives_ids_around_rotation: bool,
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
    lost: LostDecisions<'a>,
    /// The clients that get a key, or a new id for one.
    with_new_ids: BTreeSet<Arc<str>>,
}

/// Compares a batch of API keys to import with the stored records, and returns the edits needed
/// without writing them.
pub fn plan(
    records: &ReplicatedRecords,
    import: KeyImport,
    author: &Arc<str>,
) -> Result<ImportPlan, ChangeError> {
    let lengths = [
        import.keys.len(),
        import.missing.len(),
        import.forget_revoked.len(),
    ];
    if lengths.iter().any(|length| *length > IMPORTED_AT_ONCE) {
        return Err(ChangeError::Invalid(format!(
            "a batch must contain at most {IMPORTED_AT_ONCE} keys; split the import into several \
             batches"
        )));
    }

    let any_key = records.keys.imported_key(&[0; 32]);
    let peppers: Vec<_> = any_key.iter().map(|key| key.pepper).collect();
    if peppers.is_empty() {
        return Err(unready());
    }

    let source: Arc<str> = name("source", &import.source)?.into();
    let lost = LostDecisions::new(records, &peppers);
    let decided = lost.edits(&import, author)?;
    let mut plan = ImportPlan::default();
    plan.lost.unverifiable_clients = lost.clients().clone();
    if lengths == [0; 3] {
        add_lost_keys_of_all_clients(records, &mut plan.lost);
    }

    let mut planner = Planner {
        records,
        source,
        author,
        wall: records.wall(),
        owners: BTreeMap::new(),
        named: BTreeSet::new(),
        lost,
        with_new_ids: BTreeSet::new(),
    };
    for key in &import.keys {
        let report = planner.key(key.clone(), &mut plan.edits)?;
        plan.keys.push(report);
    }
    if !import.force && !import.checks_lost_keys {
        check_new_keys(records, import.keys, &plan)?;
    }

    for id in import.missing {
        let report = planner.missing(&id, &mut plan.edits)?;
        plan.missing.push(report);
    }

    plan.gives_ids = !planner.with_new_ids.is_empty();
    plan.gives_ids_around_rotation = planner
        .with_new_ids
        .iter()
        .any(|client| peppers.len() > 1 || planner.lost.has_old_ids(client));

    // A record can be written only once at a time, and the operator's decision counts.
    plan.edits.retain(|edit| !decided.contains_key(&edit.id));
    plan.edits.extend(decided.into_values());
    Ok(plan)
}

/// Imports a batch of API keys, unless one of them is refused.
pub fn apply(
    records: &ReplicatedRecords,
    import: KeyImport,
    author: &Arc<str>,
) -> Result<(ImportPlan, Vec<Record>, Option<AuditChanges>), ChangeError> {
    let (source, is_forced) = (import.source.clone(), import.force);
    let forgotten = import.forget_revoked.clone();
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

    // An operator may have revoked a lost key since the sender has checked its file.
    let has_new_keys = plan.reports().any(|it| it.outcome == KeyOutcome::Created);
    if has_new_keys && !is_forced {
        refuse_for_lost_keys_of(&plan.lost.unverifiable_clients)?;
    }

    let edits = std::mem::take(&mut plan.edits);
    if edits.is_empty() {
        return Ok((plan, Vec::new(), None));
    }

    let changed = records.write(edits)?;
    let mut counts = BTreeMap::<KeyOutcome, usize>::new();
    for report in plan.reports().filter(|report| report.writes) {
        *counts.entry(report.outcome).or_default() += 1;
    }

    let mut changes = counts.into_iter().fold(
        AuditChanges::summary("source", source),
        |changes, (outcome, count)| changes.with(outcome.as_str(), count),
    );
    if !forgotten.is_empty() {
        changes = changes.with("forgotten", forgotten);
    }

    Ok((plan, changed, Some(changes)))
}

/// Refuses a batch whose new keys may be revoked or restricted ones of a removed pepper.
fn check_new_keys(
    records: &ReplicatedRecords,
    keys: Vec<KeyToImport>,
    plan: &ImportPlan,
) -> Result<(), ChangeError> {
    let listed_clients = keys.iter().map(|key| key.client.as_str().into()).collect();
    let new_keys: Vec<_> = std::iter::zip(keys, &plan.keys)
        .filter(|(_, report)| report.outcome == KeyOutcome::Created)
        .map(|(key, _)| key)
        .collect();
    if new_keys.is_empty() {
        return Ok(());
    }

    let mut clients = plan.keys.iter().filter_map(|report| report.client.as_ref());
    let additions = Additions {
        new_keys: &new_keys,
        has_new_client: clients.any(|client| client.state == ClientState::New),
        listed_clients: &listed_clients,
    };

    let mut lost = plan.lost.clone();
    add_lost_keys_of_all_clients(records, &mut lost);
    refuse_for_lost_keys_of(&lost.clients_at_risk(&additions))
}

fn refuse_for_lost_keys_of(clients: &BTreeSet<Arc<str>>) -> Result<(), ChangeError> {
    match clients.first() {
        None => Ok(()),
        Some(client) => Err(ChangeError::Invalid(format!(
            "cannot tell the new keys from keys of a removed pepper, which may have been revoked or \
             restricted, such as those of client `{client}`; use the `shoal keys import` of this \
             node's release, or check the clients that /v1/apikeys/import/check lists for an empty \
             batch and set `force`"
        ))),
    }
}

impl Planner<'_> {
    fn key(
        &mut self,
        key: KeyToImport,
        edits: &mut Vec<RecordEdit>,
    ) -> Result<ImportedKeyReport, ChangeError> {
        let written = edits.len();
        let mut detail = None;
        let (client, holder) = (key.client.clone(), self.holder(&key));

        let planned = self
            .owner(&key, edits, &mut detail)
            .and_then(|owner| self.plan_key(key, &owner, edits, &mut detail));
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

    fn holder(&self, key: &KeyToImport) -> Option<Arc<str>> {
        let known = self.records.keys.imported_key(&sha256(&key.sha256).ok()?);
        let held = |key: &ImportedApiKey| {
            self.records
                .with_replica(|replica| replica.get(key.id.record_id()))
        };

        known
            .iter()
            .filter_map(held)
            .find_map(|record| Some(HeldKey::new(record).proof?.client))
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

        edits.extend(self.lost.set_aside_old_records(&client, self.author));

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
                source_name: Some(before.source_name.unwrap_or(before.note)),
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

    fn missing(
        &mut self,
        id: &str,
        edits: &mut Vec<RecordEdit>,
    ) -> Result<ImportedKeyReport, ChangeError> {
        let report = |outcome, writes, detail| ImportedKeyReport {
            outcome,
            ids: vec![id.to_string()],
            writes,
            detail,
            holder: None,
            client: None,
        };

        if let Err(ChangeError::Invalid(why)) = self.check_first(&[id.to_string()]) {
            return Ok(report(KeyOutcome::Refused, false, Some(why)));
        }

        let held = find_key(self.records, id, false).map(HeldKey::new);
        let Some(held) = held.filter(|held| {
            held.proof.as_ref().and_then(|proof| proof.source.as_ref()) == Some(&self.source)
        }) else {
            return Ok(report(
                KeyOutcome::Refused,
                false,
                Some(format!("key `{id}` was not imported from this source")),
            ));
        };

        if held.record.end.is_some() {
            return Ok(report(KeyOutcome::Revoked, false, None));
        }
        if held.terms.disabled {
            return Ok(report(KeyOutcome::Unchanged, false, None));
        }

        let terms = ApiKeyTerms {
            disabled: true,
            missing: true,
            ..held.terms
        };
        edits.push(self.edit(
            held.record.id,
            RecordKind::API_KEY,
            vec![(API_KEY_TERMS_GROUP, to_json(&terms))],
        ));

        Ok(report(KeyOutcome::Disabled, true, None))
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

    pub fn gives_ids(&self) -> bool {
        self.gives_ids
    }

    pub fn gives_ids_around_rotation(&self) -> bool {
        self.gives_ids_around_rotation
    }

    pub fn into_report(self) -> KeyImportReport {
        KeyImportReport {
            keys: self.keys,
            missing: self.missing,
            lost: self.lost,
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
