//! Admin commands that rotate, change and revoke an existing API key.

use super::{
    AppliedChange, ChangeContext, ChangeError, apply_edits, changed_key, changes, check_may_change,
    edit_of, end_of, find_key, first, format_date, made_before, new_key_id, outdated_ids,
    record_of, revocation_of, store_key, unchanged, unready,
};
use crate::records::ReplicatedRecords;
use actors::credentials::{
    api_keys::ApiKeyId,
    record_content::{
        API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyProof, ApiKeyTerms, from_json, to_json,
    },
};
use api::clients::keys::{ApiKeyChange, ChangedApiKey, CreatedApiKey, ReplacedApiKey};
use cluster::replica::{Record, RecordEdit, RecordId, RecordKind};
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
    let (new, wish) = new_key_id(
        records,
        format!("rotate {id} {}", overlap.as_millis()).as_bytes(),
        context,
    )?;

    if let Some(mut done) = made_before(records, new, wish.as_ref())? {
        let old: Option<ApiKeyTerms> = find_key(records, id, false)
            .and_then(|record| from_json(record.content(API_KEY_TERMS_GROUP)));
        done.reply.replaces = Some(ReplacedApiKey {
            id: id.into(),
            expires: old.and_then(|old| old.expires_at()).map(format_date),
        });
        return Ok(done);
    }

    let before = key_record(records, id, context)?;
    let (proof, terms): (Option<ApiKeyProof>, Option<ApiKeyTerms>) = (
        from_json(before.content(API_KEY_PROOF_GROUP)),
        from_json(before.content(API_KEY_TERMS_GROUP)),
    );
    let (proof, terms) = proof
        .zip(terms)
        .ok_or_else(|| ChangeError::NoApiKey(id.into()))?;
    let generated = records
        .keys
        .generate(&proof.env, new, &records.chance())
        .ok_or_else(unready)?;

    let ends = unix_millis(wall + overlap);
    let old = ApiKeyTerms {
        retires: Some(terms.retires.map_or(ends, |retires| retires.min(ends))),
        rotated: proof.source.is_some(),
        ..terms.clone()
    };
    let terms = ApiKeyTerms {
        retires: None,
        rotated: false,
        operator_expires: None,
        dropped: false,
        ..terms
    };

    let retire = RecordEdit {
        id: before.id,
        kind: RecordKind::API_KEY,
        author: context.author.clone(),
        groups: vec![(API_KEY_TERMS_GROUP, to_json(&old))],
        end: false,
    };
    let owner = RecordId::parse(&proof.owner).ok_or_else(|| ChangeError::NoApiKey(id.into()))?;
    let proof = ApiKeyProof {
        wish,
        is_secret: proof.is_secret,
        ..generated.to_proof(proof.client, owner, proof.env, wall)
    };

    let mut edits = vec![retire, first(&generated, &proof, &terms, context.author)];
    edits.extend(records.note_withdrawal(before.id, context.author));
    let mut done = store_key(records, edits, &generated)?;
    done.reply.replaces = Some(ReplacedApiKey {
        id: id.into(),
        expires: old.expires_at().map(format_date),
    });

    Ok(done)
}

pub fn change_key(
    records: &ReplicatedRecords,
    id: &str,
    change: ApiKeyChange,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedApiKey>, ChangeError> {
    let before = key_record(records, id, context)?;
    let may_restrict = change.expires_in.is_some()
        || change.networks.is_some()
        || change.methods.is_some()
        || change.disabled == Some(true);
    let sets_expiry = change.expires_in.is_some();
    let mut terms = changes::changed_terms(
        change,
        from_json(before.content(API_KEY_TERMS_GROUP)).unwrap_or_default(),
        records.wall(),
    )?;

    let proof: Option<ApiKeyProof> = from_json(before.content(API_KEY_PROOF_GROUP));
    if sets_expiry && proof.is_some_and(|proof| proof.source.is_some()) {
        terms.operator_expires = terms.expires;
    }

    let mut edits = vec![edit_of(
        &before,
        (API_KEY_TERMS_GROUP, to_json(&terms)),
        context,
    )];
    // The record of an expired key is removed in the end, and an import may still list the key.
    if may_restrict && terms.expires.is_some() {
        edits.extend(records.note_withdrawal(before.id, context.author));
    }

    apply_edits(records, edits, before.id, |record| {
        changed_key(records, record)
    })
}

/// Also revokes a lost key that [another client may have](outdated_ids::under_other_clients). That
/// client's keys are mostly others, and only a stored revocation keeps this one out of imports.
pub fn revoke_key(
    records: &ReplicatedRecords,
    id: &str,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedApiKey>, ChangeError> {
    outdated_ids::check_current(records, id)?;

    if let Some(over) = find_key(records, id, false).filter(|record| record.end.is_some()) {
        // A key that a rotation has dropped would come back with the next import.
        let note = records.note_withdrawal(over.id, context.author);
        let mut done = unchanged(over, |record| changed_key(records, record))?;
        if let Some(note) = note {
            done.changed = records.write(vec![note])?;
        }

        return Ok(done);
    }
    let before = permitted_key_record(records, id, context)?;

    // A later import looks for the key under its alias, which is known only as long as the key's
    // content is kept.
    let alias = ApiKeyId::parse(id)
        .and_then(|id| records.keys.get(id)?.alias())
        .map(|alias| alias.record_id());
    let end_of_alias = alias.map(|id| RecordEdit {
        id,
        ..end_of(&before, context)
    });

    let mut edits = vec![revocation_of(&before, context)];
    edits.extend(end_of_alias);
    edits.extend(records.note_withdrawal(before.id, context.author));
    apply_edits(records, edits, before.id, |record| {
        changed_key(records, record)
    })
}

/// As [`permitted_key_record`], and fails if the record no longer stands for its imported key.
fn key_record(
    records: &ReplicatedRecords,
    id: &str,
    context: &ChangeContext<'_>,
) -> Result<Record, ChangeError> {
    outdated_ids::check_current(records, id)?;
    if let Some(outdated) = outdated_ids::under_other_clients(records, id) {
        return Err(ChangeError::OutdatedId(outdated));
    }
    if records.is_dropped(id, context.author) {
        return Err(ChangeError::Invalid(format!(
            "key `{id}` was dropped with its pepper, and the next import brings it back with a new \
             id; change it then, or keep it out with `shoal keys revoke {id}`"
        )));
    }

    permitted_key_record(records, id, context)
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
