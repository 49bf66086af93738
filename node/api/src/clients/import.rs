//! The admin API's request and response types for importing API keys that another gateway has
//! issued.

use super::{RecordHolders, present};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};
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
    /// Whether to import new keys although they may be keys of a removed pepper. The new keys of
    /// `unverifiable_clients` are disabled, and so are those that lack a setting of their client's
    /// `lost_restrictions`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Whether the sender checks its whole file against `clients_with_lost_keys` and
    /// `lost_restrictions`. Otherwise the node checks each batch, as if it were the whole file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checks_lost_keys: bool,
    /// Whether to give keys ids although an unreachable member may use another pepper.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_missing: bool,
    /// Clients whose lost keys later imports do not take into account any more.
    /// Name a client only after an import has listed all its keys, or its
    /// revoked ones were deleted at the source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = IMPORTED_AT_ONCE))]
    pub forget_revoked: Vec<String>,
}

/// An API key as the exporting system has it. Settings that are left out stay as they are; `null`
/// removes them.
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
    /// The networks that the imported API key may be used from. An empty list removes only network
    /// restrictions that an import has set.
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
    #[serde(flatten)]
    pub lost: LostKeys,
    /// The cluster members that have stored the batch of imported API keys. Only with `wait`, and
    /// if something was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_by: Option<RecordHolders>,
}

/// What a node still knows of the imported keys whose pepper is gone.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LostKeys {
    /// The clients with an imported key that an operator has revoked, rotated, disabled or
    /// restricted under a pepper that was removed since. Any new key may be one of these.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unverifiable_clients: BTreeSet<Arc<str>>,
    /// Only for an empty batch: the clients with a key that a removed pepper would make valid
    /// again. Check that the source has not renamed them before you import new clients.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub clients_with_lost_keys: BTreeSet<Arc<str>>,
    /// Only for an empty batch: how earlier imports have restricted keys under a removed pepper.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lost_restrictions: BTreeSet<LostRestriction>,
}

/// What a file or a batch would add.
pub struct Additions<'a> {
    pub new_keys: &'a [KeyToImport],
    pub has_new_client: bool,
    /// The clients of all its keys, new or not.
    pub listed_clients: &'a BTreeSet<Arc<str>>,
}

impl LostKeys {
    pub fn is_empty(&self) -> bool {
        self.unverifiable_clients.is_empty()
            && self.clients_with_lost_keys.is_empty()
            && self.lost_restrictions.is_empty()
    }

    /// Returns the clients whose lost keys these additions could bring back without a revocation or
    /// a restriction. The source may have given such a key to any client.
    pub fn clients_at_risk(&self, additions: &Additions<'_>) -> BTreeSet<Arc<str>> {
        let new_keys = additions.new_keys;
        if new_keys.is_empty() {
            return BTreeSet::new();
        }

        let restrictions = &self.lost_restrictions;
        let mut omitted: BTreeSet<_> = restrictions.iter().map(|it| it.setting).collect();
        omitted.retain(|setting| new_keys.iter().any(|key| !setting.is_given_for(key)));

        let mut clients = self.unverifiable_clients.clone();
        for restriction in restrictions {
            if omitted.contains(&restriction.setting) {
                clients.insert(restriction.client.clone());
            }
        }
        if additions.has_new_client {
            clients.extend(&self.clients_with_lost_keys - additions.listed_clients);
        }

        clients
    }
}

/// A restriction that an import gave to a key which is no longer recognised. An import without this
/// setting would not give it to the key again.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LostRestriction {
    pub client: Arc<str>,
    pub setting: RestrictingSetting,
}

/// A setting by which an import can restrict a key.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum RestrictingSetting {
    Networks,
    Expires,
    Disabled,
}

impl RestrictingSetting {
    pub fn is_given_for(self, key: &KeyToImport) -> bool {
        match self {
            Self::Networks => key.networks.is_some(),
            Self::Expires => key.expires.is_some(),
            Self::Disabled => key.disabled.is_some(),
        }
    }

    /// The usual name of its column in a file.
    pub fn column(self) -> &'static str {
        match self {
            Self::Networks => "networks",
            Self::Expires => "expires",
            Self::Disabled => "enabled",
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImportedKeyReport {
    pub outcome: KeyOutcome,
    /// The imported API key's id, and its earlier ids.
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
    /// The imported API key gets a new id, because the pepper (the secret mixed into key hashes)
    /// was replaced.
    Renewed,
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
    /// created it, or else the client's note.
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
