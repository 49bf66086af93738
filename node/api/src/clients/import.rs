//! The admin API's request and response types for importing API keys that another gateway has
//! issued.

use super::{RecordHolders, present};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use strum::IntoStaticStr;

/// The maximum number of API keys in one import batch.
pub const IMPORTED_AT_ONCE: usize = 500;

/// One batch of API keys to import from another gateway.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyImport {
    /// A name for the system that the API keys are imported from. An import changes only keys of
    /// the same source.
    pub source: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = IMPORTED_AT_ONCE))]
    pub keys: Vec<KeyToImport>,
    /// Ids of API keys to disable, because the system that they were imported from no longer has
    /// them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = IMPORTED_AT_ONCE))]
    pub missing: Vec<String>,
}

/// An API key as the exporting system has it. Settings that are left out stay as they are; `null`
/// removes them. What an operator has set for the key wins.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyToImport {
    /// The SHA-256 of the key, in hexadecimal digits.
    pub sha256: String,
    pub client: String,
    /// The client's id in other systems.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_ref: Option<String>,
    /// The client's name in the system that the key is imported from, if it differs. Used only if
    /// the import creates the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_note: Option<String>,
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    pub scopes: Option<Option<Vec<String>>>,
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    pub plan: Option<Option<String>>,
    /// When the key expires, in milliseconds since 1970.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    pub expires: Option<Option<u64>>,
    /// The networks that the imported API key may be used from. An empty list stands for any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub networks: Option<Vec<String>>,
    /// Whether the API key is unusable in the system that it is imported from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
    /// The restriction in the exporting system because of which the API key is imported as
    /// `disabled`. If an operator enables the key, later imports with the same restriction leave it
    /// enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restriction: Option<String>,
}

/// The result of importing a batch of API keys, for each key in its order.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct KeyImportReport {
    pub keys: Vec<ImportedKeyReport>,
    pub missing: Vec<ImportedKeyReport>,
    /// The cluster members that have stored the batch of imported API keys. Only with `wait`, and
    /// if something was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_by: Option<RecordHolders>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImportedKeyReport {
    pub outcome: KeyOutcome,
    /// The imported API key's id. A key from before 0.7.0 may have several.
    pub ids: Vec<String>,
    /// Whether the import stores a change to the API key or its client.
    pub writes: bool,
    /// Why the import of the API key is refused, or what else its operator should know.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The client that the API key belongs to before the import.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holder: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<FoundClient>,
}

/// What an import does to an API key.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Debug,
    Default,
    Serialize,
    Deserialize,
    JsonSchema,
    IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "KeyImportOutcome")]
#[strum(serialize_all = "snake_case")]
pub enum KeyOutcome {
    Created,
    Changed,
    /// The API key is enabled again: an earlier import disabled it, and the reason is gone.
    Enabled,
    /// The API key is disabled, because the system that it was imported from no longer has it.
    Disabled,
    /// The imported key is blocked in the system that it comes from.
    Blocked,
    Unchanged,
    /// The imported API key or its client was revoked, and stays so.
    Revoked,
    /// The API key cannot be imported, so nothing of the batch is.
    Refused,
    /// An outcome of an API key import that only a later release knows.
    #[default]
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// The state of an API key's client before the import. `shoal keys import` uses it so that two
/// names in the exporting system do not become one client.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "KeyImportClient")]
pub struct FoundClient {
    pub state: ClientState,
    /// Only for an existing client: the name in the exporting system for which an API key import
    /// created it, if that is another.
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
        self.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn words_of_a_later_release_are_read() {
        let report =
            json!({ "outcome": "moved", "writes": true, "client": { "state": "archived" } });
        let report: ImportedKeyReport = serde_json::from_value(report).expect("a report");
        assert_eq!(
            (report.outcome, report.client.map(|client| client.state)),
            (KeyOutcome::Unknown, Some(ClientState::New))
        );
    }
}
