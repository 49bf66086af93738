//! Manages client secrets, which clients exchange for tokens at `/auth`. They are stored as API
//! keys, but no route accepts them.

use super::{
    AppliedChange, ChangeContext, ChangeError, check_may_change, client_for, created_before, first,
    format_date, key_changes::retirement, key_report, name, new_key_id, store_key, unready,
};
use crate::ReplicatedRecords;
use actors::credentials::record_content::{
    API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyProof, ApiKeyTerms, from_json,
};
use api::clients::keys::{ApiKeyChange, CreatedApiKey, ReplacedApiKey};
use cluster::replica::{Record, RecordEdit, RecordId, RecordKind};
use config::unix_millis;
use std::{sync::Arc, time::Duration};

/// The label that a client secret has in its text where an API key names its environment (`ENV`).
/// API keys may have this label too, so the stored record says which is a secret.
const SECRET_ENV: &str = "secret";

/// Creates a secret for a client, and the client if there is none. It takes over the settings, such
/// as scopes, of the secret that it replaces, except for what `change` changes. The old one stays
/// valid for `overlap`.
pub fn renew_secret(
    records: &ReplicatedRecords,
    client: &str,
    change: ApiKeyChange,
    overlap: Duration,
    body: &[u8],
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<CreatedApiKey>, ChangeError> {
    let wall = records.wall();
    let client: Arc<str> = name("client", client)?.into();
    let (id, command_hash) = new_key_id(
        records,
        &[b"secret ", client.as_bytes(), b" ", body].concat(),
        context,
    )?;
    if let Some(before) = created_before(records, id, command_hash.as_ref())? {
        return Ok(before);
    }

    let (client_edit, owner) = client_for(records, &client, context)?;
    if let Some(record) = records.with_replica(|replica| replica.get(owner)) {
        check_may_change(&record, context)?;
    }

    let old = secrets_of(records, owner);
    let now = unix_millis(wall);
    let base = old
        .last()
        .map(|(_, terms)| terms.clone())
        .unwrap_or_default();
    let base = ApiKeyTerms {
        retires: None,
        expires: base.expires.filter(|expires| *expires > now),
        disabled: false,
        ..base
    };
    let terms = super::changes::changed_terms(change, base, wall)?;

    let ends = unix_millis(wall + overlap);
    let mut replaced = None;
    let is_new_client = client_edit.is_some();
    let mut edits: Vec<RecordEdit> = client_edit.into_iter().collect();
    for (record, terms) in old
        .into_iter()
        .filter(|(_, terms)| terms.valid_until().is_none_or(|until| until > now))
    {
        let retires = terms.retires.map_or(ends, |retires| retires.min(ends));
        edits.push(retirement(&record, retires, context));

        let retiring = ApiKeyTerms {
            retires: Some(retires),
            ..terms
        };
        replaced = Some((record, retiring));
    }

    let generated = records
        .keys
        .generate(SECRET_ENV, id, &records.random_bits())
        .ok_or_else(unready)?;

    let proof = ApiKeyProof {
        command_hash,
        is_secret: true,
        ..generated.to_proof(client, owner, SECRET_ENV.into(), wall)
    };
    edits.push(first(&generated, &proof, &terms, context.author));

    let mut done = store_key(records, edits, &generated)?;
    done.reply.is_new_client = Some(is_new_client);
    if let Some((record, terms)) = replaced {
        let expires = terms.expires_at().map(format_date);
        done.reply.replaces = key_report(records, &record).map(|old| ReplacedApiKey {
            id: old.id,
            expires,
        });
    }

    Ok(done)
}

/// The secrets of a client that were not revoked, the latest last.
fn secrets_of(records: &ReplicatedRecords, owner: RecordId) -> Vec<(Record, ApiKeyTerms)> {
    let owner = owner.to_string();
    let proof_of = |record: &Record| {
        from_json(record.content(API_KEY_PROOF_GROUP)).filter(|proof: &ApiKeyProof| proof.is_secret)
    };

    let mut found: Vec<(u64, Record)> = records.with_replica(|replica| {
        let keys = replica
            .iter()
            .filter(|record| record.kind == RecordKind::API_KEY && record.end.is_none());
        keys.filter_map(|record| {
            Some((
                proof_of(&record)
                    .filter(|proof| *proof.owner == *owner)?
                    .created_at,
                record,
            ))
        })
        .collect()
    });
    found.sort_by_key(|(made, record)| (*made, record.id));

    let terms =
        |record: &Record| from_json(record.content(API_KEY_TERMS_GROUP)).unwrap_or_default();
    found
        .into_iter()
        .map(|(_, record)| (terms(&record), record))
        .map(|(terms, record)| (record, terms))
        .collect()
}
