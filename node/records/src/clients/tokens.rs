//! Manages operators' tokens for the admin API. They are stored as API keys, but no route accepts
//! them.

use super::{
    AppliedChange, ChangeContext, ChangeError, PEER, apply_edits, changed_key, created_before,
    end_of, first, key_report, new_key_id, record_of, sessions, store_key, unready,
};
use crate::ReplicatedRecords;
use actors::credentials::{
    api_keys::OPERATOR_ENV,
    record_content::{API_KEY_PROOF_GROUP, ApiKeyProof, ApiKeyTerms, from_json},
};
use api::clients::keys::{ApiKeyChange, ApiKeyReport, ChangedApiKey, CreatedApiKey};
use cluster::replica::{Record, RecordId, RecordKind};
use config::AdminRole;
use std::sync::Arc;

/// The scope prefix of an operator token that may change only some configuration documents. Instead
/// of the scope `config-admin`, the token has one such scope for each document name pattern, so a
/// shoal release without this feature grants nothing for these scopes.
pub const CONFINED_SCOPE: &str = "config-admin:";

/// Creates an admin API token for an operator, whose roles are the scopes of the token. With
/// `documents`, it may change only those configuration documents.
pub fn create_token(
    records: &ReplicatedRecords,
    name: &str,
    change: ApiKeyChange,
    documents: Option<&[Arc<str>]>,
    body: &[u8],
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<CreatedApiKey>, ChangeError> {
    let wall = records.wall();
    let name: Arc<str> = super::name("name", name)?.into();
    let mut terms = super::changes::changed_terms(change, ApiKeyTerms::default(), wall)?;
    if let Some(documents) = documents {
        terms
            .scopes
            .retain(|role| **role != *AdminRole::ConfigAdmin.as_str());
        terms.scopes.extend(
            documents
                .iter()
                .map(|pattern| Arc::from(format!("{CONFINED_SCOPE}{pattern}"))),
        );
    }

    let (id, command_hash) = new_key_id(records, &[b"token ", body].concat(), context)?;
    if let Some(before) = created_before(records, id, command_hash.as_ref())? {
        return Ok(before);
    }

    let generated = records
        .keys
        .generate(OPERATOR_ENV, id, &records.random_bits())
        .ok_or_else(unready)?;
    check_operator_name(&name)?;

    let owner = token_owner(&name);
    let proof = ApiKeyProof {
        command_hash,
        ..generated.to_proof(name, owner, OPERATOR_ENV.into(), wall)
    };

    store_key(
        records,
        vec![first(&generated, &proof, &terms, context.author)],
        &generated,
    )
}

/// Returns the placeholder owner id for an admin API token that belongs to no user. Names of
/// clients have no slash, so no client has this id.
pub(super) fn token_owner(name: &str) -> RecordId {
    RecordId::from_name(
        RecordKind::CLIENT,
        format!("{OPERATOR_ENV}/token/{name}").as_bytes(),
    )
}

/// Refuses an operator name that is reserved, because the audit log uses it for the token in
/// `[admin]` or for other nodes.
pub(super) fn check_operator_name(name: &str) -> Result<(), ChangeError> {
    if [OPERATOR_ENV, PEER].contains(&name) {
        return Err(ChangeError::Invalid(format!(
            "the name `{name}` is reserved for internal use; choose a different name"
        )));
    }
    Ok(())
}

pub fn revoke_token(
    records: &ReplicatedRecords,
    id: &str,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedApiKey>, ChangeError> {
    let before = record_of(records, id, true, context)?;
    apply_edits(
        records,
        vec![end_of(&before, context)],
        before.id,
        |record| changed_key(records, record),
    )
}

/// Returns all operator tokens, sorted by name. Users' sign-in tokens are omitted once they are no
/// longer valid.
pub fn tokens(records: &ReplicatedRecords) -> Vec<ApiKeyReport> {
    let is_listed =
        |record: &Record| is_operators(record) && !sessions::is_over(record, records.wall());
    let all: Vec<Record> =
        records.with_replica(|replica| replica.iter().filter(is_listed).collect());
    let mut tokens: Vec<ApiKeyReport> = all
        .iter()
        .filter_map(|record| key_report(records, record))
        .collect();
    tokens.sort_by(|a, b| (&a.client, &a.created_at).cmp(&(&b.client, &b.created_at)));
    tokens
}

pub(super) fn is_operators(record: &Record) -> bool {
    record.kind == RecordKind::API_KEY
        && from_json::<ApiKeyProof>(record.content(API_KEY_PROOF_GROUP))
            .is_some_and(|proof| *proof.env == *OPERATOR_ENV)
}
