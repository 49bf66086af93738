//! Looks up an API key or a client's secret: which client it belongs to, and why and since when it
//! is refused.

use super::format_date;
use crate::ReplicatedRecords;
use actors::credentials::api_keys::{ApiKey, ApiKeyPurpose, KeyRefusal, RefusedApiKey};
use api::clients::keys::ApiKeyVerdict;
use cluster::replica::Replica;
use std::time::SystemTime;

/// Checks an API key or a client's secret for an operator. A refused key is described only if the
/// complete key was given.
pub fn verify_key(records: &ReplicatedRecords, secret: &[u8]) -> ApiKeyVerdict {
    let (keys, wall) = (&records.keys, records.wall());
    let found = match keys.authenticate(secret, wall) {
        Err(RefusedApiKey { key: None, .. }) => keys.authenticate_client_secret(secret, wall),
        found => found,
    };

    match found {
        Ok(key) => ApiKeyVerdict {
            scopes: Some(key.terms.scopes.clone()),
            expires: Some(key.terms.expires_at().map(format_date)),
            ..verdict(&key, ApiKeyVerdict::GRANTED)
        },
        Err(RefusedApiKey {
            reason,
            key: Some(key),
        }) => ApiKeyVerdict {
            since: Some(
                records
                    .with_replica(|replica| since(replica, &key, reason))
                    .map(format_date),
            ),
            ..verdict(&key, reason.as_str())
        },
        Err(RefusedApiKey { reason, key: None }) => ApiKeyVerdict {
            result: reason.as_str().into(),
            ..ApiKeyVerdict::default()
        },
    }
}

fn verdict(key: &ApiKey, result: &str) -> ApiKeyVerdict {
    let kind = if key.purpose == ApiKeyPurpose::ClientSecret {
        "secret"
    } else {
        "key"
    };

    ApiKeyVerdict {
        result: result.into(),
        r#type: Some(kind.into()),
        client: Some(key.client.name.clone()),
        id: Some(key.id.to_string()),
        ..ApiKeyVerdict::default()
    }
}

/// Returns since when an API key is refused; `None` if that is not recorded.
fn since(replica: &Replica, key: &ApiKey, reason: KeyRefusal) -> Option<SystemTime> {
    match reason {
        KeyRefusal::Expired => key.terms.expires_at(),
        KeyRefusal::Revoked => {
            let ended = replica
                .get(key.id.record_id())
                .and_then(|record| Some(record.end.as_ref()?.stamp.wall_time()));

            // A key that another node created while its client was revoked has no end of its own,
            // and ended with the client.
            ended.or_else(|| {
                Some(
                    super::find_client(replica, &key.client.name)?
                        .end?
                        .stamp
                        .wall_time(),
                )
            })
        }
        KeyRefusal::Unknown | KeyRefusal::Disabled => None,
    }
}
