//! Requests and replies about keys that another gateway has made.

use super::{RecordHolders, present};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The most keys in one batch.
pub const IMPORTED_AT_ONCE: usize = 500;

/// One batch of API keys to import from another gateway.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyImport {
    /// A name for where the keys come from. An import changes only keys of the same source.
    pub source: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = IMPORTED_AT_ONCE))]
    pub keys: Vec<KeyToImport>,
    /// Ids of keys to disable, because the source has them no more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = IMPORTED_AT_ONCE))]
    pub missing: Vec<String>,
}

/// An API key as the exporting system has it. Settings that are left out stay as they are; `null` removes them.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyToImport {
    /// The SHA-256 of the key, in hexadecimal digits.
    pub sha256: String,
    pub client: String,
    /// The client's id in other systems.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_ref: Option<String>,
    /// The client's name in the system that the key is imported from, if it differs. Used only if the import creates the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_note: Option<String>,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Option<Vec<String>>>,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub plan: Option<Option<String>>,
    /// When the key expires, in milliseconds since 1970.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub expires: Option<Option<u64>>,
    /// The networks that the key may be used from. An empty list lifts only networks that an import has set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub networks: Option<Vec<String>>,
    /// Whether the key does not work at its source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
    /// The restriction at the source because of which the key is imported as `disabled`. If an operator enables the key, later imports
    /// with the same restriction leave it enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restriction: Option<String>,
}

/// The result of importing a batch of API keys, for each key in its order.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeyImportReport {
    pub keys: Vec<ImportedKeyReport>,
    pub missing: Vec<ImportedKeyReport>,
    /// The members that have stored the batch. Only with `wait`, and if something was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_by: Option<RecordHolders>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImportedKeyReport {
    pub outcome: KeyOutcome,
    /// The key's id, and earlier ones.
    pub ids: Vec<String>,
    /// Whether a record is written for the key or its client.
    pub writes: bool,
    /// Why the key is refused, or what else its operator should know.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The client that the key belongs to before the import.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holder: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<FoundClient>,
}

/// What an import does to a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "KeyImportOutcome")]
pub enum KeyOutcome {
    Created,
    Changed,
    /// An import has disabled the key, and the reason is gone.
    Enabled,
    /// The key gets a new id, because the pepper was replaced.
    Renewed,
    /// The key is disabled, because it is missing from its source.
    Disabled,
    /// The imported key is blocked in the system that it comes from.
    Blocked,
    Unchanged,
    /// The key or its client was revoked, and stays so.
    Revoked,
    /// The key cannot be imported, so nothing of the batch is.
    Refused,
    /// An outcome that only a later release knows.
    #[default]
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// The state of a key's client before the import. `shoal keys import` uses it so that two names at the source do not become one client.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "KeyImportClient")]
pub struct FoundClient {
    pub state: ClientState,
    /// Only for a known client: the name that an import made it for, or else its note.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_name: Option<Arc<str>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "KeyImportClientState")]
pub enum ClientState {
    Known,
    Revoked,
    #[default]
    #[serde(other)]
    New,
}

impl KeyOutcome {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Changed => "changed",
            Self::Enabled => "enabled",
            Self::Renewed => "renewed",
            Self::Disabled => "disabled",
            Self::Blocked => "blocked",
            Self::Unchanged => "unchanged",
            Self::Revoked => "revoked",
            Self::Refused => "refused",
            Self::Unknown => "unknown",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn words_of_a_later_release_are_read() {
        let report = json!({ "outcome": "moved", "writes": true, "client": { "state": "archived" } });
        let report: ImportedKeyReport = serde_json::from_value(report).expect("a report");
        assert_eq!((report.outcome, report.client.map(|client| client.state)), (KeyOutcome::Unknown, Some(ClientState::New)));
    }
}
