//! Looks up an API key or a client's secret: which client it belongs to, and why and since when it is refused.

use super::format_date;
use crate::records::ReplicatedRecords;
use actors::credentials::api_keys::{ApiKey, ApiKeyPurpose, KeyRefusal, RefusedApiKey};
use cluster::replica::Replica;
use serde_json::{Value, json};
use std::time::SystemTime;

/// A refused key is described only if the complete key was given.
pub(crate) fn verify_key(records: &ReplicatedRecords, secret: &[u8]) -> Value {
    let (keys, wall) = (&records.keys, records.wall());
    let found = match keys.authenticate(secret, wall) {
        Err(RefusedApiKey { key: None, .. }) => keys.authenticate_client_secret(secret, wall),
        found => found,
    };
    match found {
        Ok(key) => json!({
            "result": "granted",
            "type": type_name(&key),
            "client": key.client.name,
            "id": key.id.to_string(),
            "scopes": key.terms.scopes,
            "expires": key.terms.expires_at().map(format_date),
        }),
        Err(RefusedApiKey { reason, key: Some(key) }) => json!({
            "result": reason.as_str(),
            "type": type_name(&key),
            "client": key.client.name,
            "id": key.id.to_string(),
            "since": records.with_replica(|replica| since(replica, &key, reason)).map(format_date),
        }),
        Err(RefusedApiKey { reason, key: None }) => json!({ "result": reason.as_str() }),
    }
}

fn type_name(key: &ApiKey) -> &'static str {
    if key.purpose == ApiKeyPurpose::ClientSecret { "secret" } else { "key" }
}

/// Returns since when a key is refused; `None` if that is not recorded.
fn since(replica: &Replica, key: &ApiKey, reason: KeyRefusal) -> Option<SystemTime> {
    match reason {
        KeyRefusal::Expired => key.terms.expires_at(),
        KeyRefusal::Revoked => {
            let ended = replica.get(key.id.record_id()).and_then(|record| Some(record.end.as_ref()?.stamp.wall_time()));
            // A key that another node created while its client was revoked has no end of its own, and ended with the client.
            ended.or_else(|| Some(super::find_client(replica, &key.client.name)?.end?.stamp.wall_time()))
        }
        KeyRefusal::Unknown | KeyRefusal::Disabled => None,
    }
}
