//! Refuses a request in which an operator has pasted an API key where a name or an id belongs.
//! Names are stored in records and in the audit log, where no secret may end up.

use crate::{
    exchange::{
        error::AdminError,
        key_detection::{REFUSAL, has_key},
        request::AdminBody,
    },
    paths::target::AdminTarget,
};
use actors::credentials::api_keys::ApiKeyRegistry;
use config::percent;
use serde_json::Value;

/// The beginnings of the paths whose handlers expect a key and never store it, or that take whole
/// files.
const PATHS_FOR_KEYS: [&str; 10] = [
    "/v1/apikeys/import",
    "/v1/apikeys/verify",
    "/v1/changes",
    "/v1/documents",
    "/v1/explain",
    "/v1/limits/",
    "/v1/login",
    "/v1/members/{name}/",
    "/v1/objects/",
    "/v1/session",
];

/// Refuses a request that has an API key in its path, its query or its JSON.
pub(super) fn reject(
    target: &AdminTarget,
    query: &str,
    body: &AdminBody,
    keys: &ApiKeyRegistry,
) -> Result<(), AdminError> {
    if PATHS_FOR_KEYS
        .iter()
        .any(|start| target.path.template.starts_with(start))
    {
        return Ok(());
    }

    let in_path = target.values.iter().any(|value| has_key(value, keys));
    let in_query = query.split('&').any(|parameter| {
        let value = parameter
            .split_once('=')
            .map_or(parameter, |(_, value)| value);
        has_key(
            &String::from_utf8_lossy(&percent::decode(value.as_bytes())),
            keys,
        )
    });
    let in_body = match body {
        AdminBody::Whole(bytes) => {
            serde_json::from_slice(bytes).is_ok_and(|json| json_has_key(&json, keys))
        }
        AdminBody::TooLarge => false,
    };

    if in_path || in_query || in_body {
        return Err(AdminError::Parameter {
            detail: REFUSAL.into(),
        });
    }

    Ok(())
}

fn json_has_key(json: &Value, keys: &ApiKeyRegistry) -> bool {
    match json {
        Value::String(text) => has_key(text, keys),
        Value::Array(entries) => entries.iter().any(|entry| json_has_key(entry, keys)),
        Value::Object(fields) => fields.iter().any(|(name, value)| {
            has_key(name, keys) || name != "password" && json_has_key(value, keys)
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}
