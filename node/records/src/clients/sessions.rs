//! Manages the session tokens that users get when they sign in to the admin API.
//!
//! These are operator tokens that belong to a user's record, so they are refused whenever the user
//! is. Each node reuses a fixed number of token records per user, so that a program that signs in
//! every second does not fill the cluster's record storage.

use super::{
    AppliedChange, ChangeContext, ChangeError, first, store_key,
    tokens::{is_operators, token_owner},
    unready,
};
use crate::{ReplicatedRecords, passwords::PasswordUser};
use actors::credentials::{
    api_keys::{ApiKeyId, OPERATOR_ENV},
    record_content::{
        API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyProof, ApiKeyTerms, from_json, to_json,
    },
};
use api::clients::keys::CreatedApiKey;
use cluster::replica::{Record, RecordEdit, RecordId};
use config::unix_millis;
use std::time::{Duration, SystemTime};

/// For how long a user's sign-in token for the admin API is valid.
const LASTS: Duration = Duration::from_secs(12 * 60 * 60);

/// The most valid admin API sign-in tokens of one user on one node. A further one ends the oldest.
const TOKENS_MAX: u32 = 32;

/// How many token ids a sign-in to the admin API tries in search of a free one. More than
/// [`TOKENS_MAX`], because the id of a token that was revoked by hand cannot be used again.
const RECORDS_MAX: u32 = 1_000;

/// Creates an admin API sign-in token for a user whose password has just been verified.
pub fn sign_in(
    records: &ReplicatedRecords,
    PasswordUser {
        client,
        record,
        user,
    }: &PasswordUser,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<CreatedApiKey>, ChangeError> {
    let wall = records.wall();
    let id = free_id(records, *record)?;
    let generated = records
        .keys
        .generate(OPERATOR_ENV, id, &records.random_bits())
        .ok_or_else(unready)?;
    let proof = generated.to_proof(client.name.clone(), *record, OPERATOR_ENV.into(), wall);
    let terms = ApiKeyTerms {
        name: "signed in".into(),
        scopes: user.terms.admin_roles.clone(),
        expires: Some(unix_millis(wall + LASTS)),
        ..ApiKeyTerms::default()
    };

    store_key(
        records,
        vec![first(&generated, &proof, &terms, context.author)],
        &generated,
    )
}

/// Chooses the id for a user's new sign-in token: an unused id or that of an expired token, or else
/// that of the oldest token. Nodes use different ids, so that they do not replace each other's
/// tokens while they are disconnected.
fn free_id(records: &ReplicatedRecords, user: RecordId) -> Result<ApiKeyId, ChangeError> {
    let mut oldest: Option<(u64, ApiKeyId)> = None;
    let mut valid = 0;
    for number in 0..RECORDS_MAX {
        let text = format!("session {user} {} {number}", records.origin);
        let id = ApiKeyId::new(
            records
                .keys
                .keyed_hash(text.as_bytes())
                .ok_or_else(unready)?,
        );
        let Some(record) = records.with_replica(|replica| replica.get(id.record_id())) else {
            return Ok(id);
        };
        if record.end.is_some() {
            continue;
        }

        let made = from_json(record.content(API_KEY_PROOF_GROUP))
            .map_or(0, |proof: ApiKeyProof| proof.created_at);
        if is_over(&record, records.wall()) {
            return Ok(id);
        }

        oldest = oldest.into_iter().chain([(made, id)]).min();
        valid += 1;
        if valid == TOKENS_MAX {
            break;
        }
    }

    oldest.map(|(_, id)| id).ok_or_else(|| {
        ChangeError::Invalid(
            "cannot issue a token: too many of this user's tokens were revoked manually".into(),
        )
    })
}

/// Returns the edits of replicated records that expire all of a user's admin API sign-in tokens.
pub(super) fn end_all(
    records: &ReplicatedRecords,
    user: RecordId,
    context: &ChangeContext<'_>,
) -> Vec<RecordEdit> {
    let (wall, owner) = (records.wall(), user.to_string());
    let is_theirs = |record: &Record| {
        is_operators(record)
            && from_json::<ApiKeyProof>(record.content(API_KEY_PROOF_GROUP))
                .is_some_and(|proof| *proof.owner == *owner)
    };

    let valid: Vec<Record> = records.with_replica(|replica| {
        replica
            .iter()
            .filter(|record| is_theirs(record) && !is_over(record, wall))
            .collect()
    });

    let end = |record: Record| {
        let terms: ApiKeyTerms = from_json(record.content(API_KEY_TERMS_GROUP)).unwrap_or_default();
        let groups = vec![(
            API_KEY_TERMS_GROUP,
            to_json(&ApiKeyTerms {
                expires: Some(unix_millis(wall)),
                ..terms
            }),
        )];

        RecordEdit {
            id: record.id,
            kind: record.kind,
            author: context.author.clone(),
            groups,
            end: false,
        }
    };

    valid.into_iter().map(end).collect()
}

/// Whether the record is a user's admin API sign-in token that has expired or was revoked.
pub(super) fn is_over(record: &Record, wall: SystemTime) -> bool {
    let Some(proof) = from_json::<ApiKeyProof>(record.content(API_KEY_PROOF_GROUP)) else {
        return false;
    };

    let terms: ApiKeyTerms = from_json(record.content(API_KEY_TERMS_GROUP)).unwrap_or_default();
    *proof.owner != *token_owner(&proof.client).to_string()
        && (record.end.is_some()
            || terms
                .valid_until()
                .is_some_and(|until| until <= unix_millis(wall)))
}
