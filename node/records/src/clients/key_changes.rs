//! Admin commands that rotate, change and revoke an existing API key.

use super::{
    AppliedChange, ChangeContext, ChangeError, apply_edits, changed_key, changes, check_may_change,
    created_before, end_of, find_key, first, format_date, new_key_id, record_of, store_key,
    unchanged, unready,
};
use crate::{ReplicatedRecords, previous_release};
use actors::credentials::{
    api_keys::ApiKeyId,
    record_content::{
        API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyProof, ApiKeyTerms, ImportedTerms,
        OPERATOR_TERMS_GROUP, OperatorTerms, Superseded, from_json, to_json,
    },
};
use api::clients::keys::{ApiKeyChange, ChangedApiKey, CreatedApiKey, ReplacedApiKey};
use bytes::Bytes;
use cluster::replica::{Record, RecordEdit, RecordId};
use config::unix_millis;
use std::time::Duration;

/// Replaces the API key `id` by a new one with the same settings. The old key stays valid for
/// `overlap`.
pub fn rotate(
    records: &ReplicatedRecords,
    id: &str,
    overlap: Duration,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<CreatedApiKey>, ChangeError> {
    let wall = records.wall();
    let (new, command_hash) = new_key_id(
        records,
        format!("rotate {id} {}", overlap.as_millis()).as_bytes(),
        context,
    )?;

    if let Some(mut done) = created_before(records, new, command_hash.as_ref())? {
        let old = find_key(records, id, false).map(|record| ApiKeyTerms::from_record(&record));
        done.reply.replaces = Some(ReplacedApiKey {
            id: id.into(),
            expires: old.and_then(|old| old.expires_at()).map(format_date),
        });
        return Ok(done);
    }

    let before = key_record(records, id, context)?;
    let proof: ApiKeyProof = from_json(before.content(API_KEY_PROOF_GROUP))
        .ok_or_else(|| ChangeError::NoApiKey(id.into()))?;
    let generated = records
        .keys
        .generate(&proof.env, new, &records.random_bits())
        .ok_or_else(unready)?;

    let terms = ApiKeyTerms::from_record(&before);
    let ends = unix_millis(wall + overlap);
    let retires = terms.retires.map_or(ends, |retires| retires.min(ends));
    let old = ApiKeyTerms {
        retires: Some(retires),
        ..terms.clone()
    };
    let terms = ApiKeyTerms {
        retires: None,
        ..terms
    };

    let owner = RecordId::parse(&proof.owner).ok_or_else(|| ChangeError::NoApiKey(id.into()))?;
    let proof = ApiKeyProof {
        command_hash,
        is_secret: proof.is_secret,
        ..generated.to_proof(proof.client, owner, proof.env, wall)
    };

    let edits = vec![
        retirement(&before, retires, context),
        first(&generated, &proof, &terms, context.author),
    ];
    let mut done = store_key(records, edits, &generated)?;
    done.reply.replaces = Some(ReplacedApiKey {
        id: id.into(),
        expires: old.expires_at().map(format_date),
    });

    Ok(done)
}

/// Returns the edit after which a key is valid until `retires`, in milliseconds since 1970.
pub(super) fn retirement(key: &Record, retires: u64, context: &ChangeContext<'_>) -> RecordEdit {
    let groups = if let Some(mut terms) = ImportedTerms::from_record(key) {
        terms.operator.retires = Some(retires);
        operator_groups(key, &terms)
    } else {
        let mut terms = ApiKeyTerms::from_record(key);
        terms.retires = Some(retires);
        vec![(API_KEY_TERMS_GROUP, to_json(&terms))]
    };

    edit_of_groups(key, groups, context)
}

pub fn change_key(
    records: &ReplicatedRecords,
    id: &str,
    change: ApiKeyChange,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedApiKey>, ChangeError> {
    let (before, wall) = (key_record(records, id, context)?, records.wall());
    let groups = match ImportedTerms::from_record(&before) {
        Some(terms) => {
            let is_released = terms.has_left_disabled_client && change.disabled == Some(false);
            let terms = changes::changed_imported_terms(change, terms, wall)?;
            let mut groups = operator_groups(&before, &terms);
            groups.extend(is_released.then(super::holds::release));
            groups
        }
        None if change.as_imported => {
            return Err(ChangeError::Invalid(format!(
                "key `{id}` was not imported, so it has no imported settings to return to"
            )));
        }
        None => {
            let terms = changes::changed_terms(change, ApiKeyTerms::from_record(&before), wall)?;
            vec![(API_KEY_TERMS_GROUP, to_json(&terms))]
        }
    };

    let edits = vec![edit_of_groups(&before, groups, context)];
    apply_edits(records, edits, before.id, |record| {
        changed_key(records, record)
    })
}

/// Returns the groups that store an operator's change of an imported key.
fn operator_groups(before: &Record, terms: &ImportedTerms) -> Vec<(u32, Bytes)> {
    if ImportedTerms::from_record(before).as_ref() == Some(terms) {
        return Vec::new();
    }

    // The first version of a group loses against any changed one, however much earlier that is.
    let mut groups = Vec::new();
    if !before.groups.contains_key(&OPERATOR_TERMS_GROUP) {
        groups.push((OPERATOR_TERMS_GROUP, to_json(&OperatorTerms::default())));
    }

    groups.push((OPERATOR_TERMS_GROUP, to_json(&terms.operator)));
    groups.extend(previous_release::mixed_terms(before, terms));
    groups
}

fn edit_of_groups(
    key: &Record,
    groups: Vec<(u32, Bytes)>,
    context: &ChangeContext<'_>,
) -> RecordEdit {
    RecordEdit {
        groups,
        end: false,
        ..end_of(key, context)
    }
}

pub fn revoke_key(
    records: &ReplicatedRecords,
    id: &str,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedApiKey>, ChangeError> {
    let key = ApiKeyId::parse(id).and_then(|id| records.keys.get(id));
    let is_lost = key
        .as_ref()
        .is_some_and(|key| key.is_imported() && !records.keys.can_verify(key));
    let superseded = key.and_then(|key| key.superseded());
    if superseded.is_some_and(|why| is_lost || why == Superseded::Dropped) {
        return Err(superseded_id(id));
    }

    if let Some(over) = find_key(records, id, false).filter(|record| record.end.is_some()) {
        return unchanged(over, |record| changed_key(records, record));
    }

    let before = permitted_key_record(records, id, context)?;
    let edits = vec![end_of(&before, context)];
    let mut done = apply_edits(records, edits, before.id, |record| {
        changed_key(records, record)
    })?;

    done.reply.notes.warning = is_lost.then(|| {
        "this id's pepper is gone; if an import has given the key a new id, also revoke the whole key"
            .into()
    });
    Ok(done)
}

/// As [`permitted_key_record`], and fails if the record no longer stands for its imported key.
fn key_record(
    records: &ReplicatedRecords,
    id: &str,
    context: &ChangeContext<'_>,
) -> Result<Record, ChangeError> {
    let record = permitted_key_record(records, id, context)?;
    let key = ApiKeyId::from_record_id(record.id).and_then(|id| records.keys.get(id));
    if key.is_some_and(|key| {
        key.superseded().is_some() || key.is_imported() && !records.keys.can_verify(&key)
    }) {
        return Err(superseded_id(id));
    }

    Ok(record)
}

fn superseded_id(id: &str) -> ChangeError {
    ChangeError::Invalid(format!(
        "id `{id}` no longer stands for its imported key, which may have a newer one; pass the whole \
         key, or find its id with `shoal keys list CLIENT`"
    ))
}

/// Returns the record of a client's API key for a command that changes it. Fails if the key is
/// unknown or revoked, if the command's precondition fails, or if the operator may not change it.
fn permitted_key_record(
    records: &ReplicatedRecords,
    id: &str,
    context: &ChangeContext<'_>,
) -> Result<Record, ChangeError> {
    let record = record_of(records, id, false, context)?;
    let secret = from_json(record.content(API_KEY_PROOF_GROUP))
        .filter(|proof: &ApiKeyProof| proof.is_secret);
    let owner = secret.and_then(|proof| {
        records.with_replica(|replica| replica.get(RecordId::parse(&proof.owner)?))
    });
    owner.map_or(Ok(()), |owner| check_may_change(&owner, context))?;
    Ok(record)
}
