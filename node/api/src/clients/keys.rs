//! The admin API's request and response types for API keys. Client secrets and operator tokens are
//! API keys too.

use super::{LastRecordChange, RecordChangeNotes, present};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// An API key, the secret of a client or the token of an operator, without its secret part.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ApiKeyReport {
    pub id: String,
    /// The kind of credential: `key` (an API key), `secret` (a client secret) or `token` (an
    /// operator's token).
    pub r#type: String,
    /// The client that owns the key, or for a token the operator.
    pub client: Arc<str>,
    /// The client's id in other systems.
    pub client_ref: Option<Arc<str>>,
    /// The word after `shl_` in the key.
    pub env: Arc<str>,
    /// The name of the system that the API key was imported from.
    pub source: Option<Arc<str>>,
    pub name: Arc<str>,
    /// `active`, or why the key is refused, such as `disabled`, `expired` or `revoked`.
    pub state: String,
    /// The key's scopes, or for a token its roles.
    pub scopes: Vec<Arc<str>>,
    pub plan: Option<Arc<str>>,
    /// The networks that the key may be used from; any if empty.
    pub networks: Vec<String>,
    /// The methods that the key may be used with; all if empty.
    pub methods: Vec<Arc<str>>,
    /// When the key was created.
    #[serde(rename = "made")]
    pub created_at: String,
    pub expires: Option<String>,
    /// When the key was last used on any node, to the minute.
    pub last_used: Option<String>,
    /// When the key was last used on this node, to the minute.
    pub last_used_here: Option<String>,
    /// When the key was revoked.
    pub revoked: Option<String>,
    pub changed: Option<LastRecordChange>,
}

/// An API key as it is after a change through the admin API.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChangedApiKey {
    #[serde(flatten)]
    pub api_key: ApiKeyReport,
    #[serde(flatten)]
    pub notes: RecordChangeNotes,
}

/// An API key, a client secret or an operator's token that has just been created.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct CreatedApiKey {
    #[serde(flatten)]
    pub api_key: ApiKeyReport,
    /// The whole key, which is shown only once: null if the request repeats one with the same
    /// `Idempotency-Key`.
    pub key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<ReplacedApiKey>,
    /// For a new client secret: whether its client was created with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_new_client: Option<bool>,
    #[serde(flatten)]
    pub notes: RecordChangeNotes,
}

/// The old API key that a newly created one replaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReplacedApiKey {
    pub id: String,
    pub expires: Option<String>,
}

/// A key to create. Its client is created too if there is none.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewApiKey {
    pub client: String,
    /// The word after `shl_` in the key. Default: live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", example = &"live")]
    pub env: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub networks: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub methods: Option<Vec<String>>,
    /// The time from now until the key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"90d")]
    pub expires_in: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
}

/// Changes of a key. `null` removes a value.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApiKeyChange {
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub name: Option<Option<String>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Option<Vec<String>>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub plan: Option<Option<String>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub networks: Option<Option<Vec<String>>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub methods: Option<Option<Vec<String>>>,
    /// The time from now until the key expires.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"90d")]
    pub expires_in: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
    /// Whether an imported key returns to the scopes, plan, networks and expiry of its file.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub as_imported: bool,
}

/// How a client's new secret differs from the one that it replaces. `null` removes a value.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Secret")]
pub struct NewClientSecret {
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub name: Option<Option<String>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Option<Vec<String>>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub plan: Option<Option<String>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub networks: Option<Option<Vec<String>>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub methods: Option<Option<Vec<String>>>,
    /// The time from now until the secret expires.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"90d")]
    pub expires_in: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
    /// How long the earlier secret stays valid. Default: 24h.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"24h")]
    pub overlap: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Rotation")]
pub struct ApiKeyRotation {
    /// How long the old key stays valid. Default: 24h.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"24h")]
    pub overlap: Option<String>,
}

/// An API key or a client's secret to check.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Shown")]
pub struct ShownApiKey {
    pub key: String,
}

/// Whether a key is valid. A key that is not known has only a `result`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ApiKeyVerdict {
    /// `granted`, `unknown`, `disabled`, `expired` or `revoked`.
    pub result: String,
    /// The kind of credential that was checked: `key` (an API key) or `secret` (a client secret).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r#type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The key's scopes. Only for a valid key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<Arc<str>>>,
    /// When the key expires. Only for a valid key; null if it never expires.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub expires: Option<Option<String>>,
    /// Since when the API key has been refused; null if that is not recorded.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub since: Option<Option<String>>,
}

impl NewApiKey {
    /// Returns the new API key's settings as a change to be applied to a key that has none.
    pub fn into_change(self) -> ApiKeyChange {
        let Self {
            client: _,
            env: _,
            name,
            scopes,
            plan,
            networks,
            methods,
            expires_in,
            disabled,
        } = self;

        ApiKeyChange {
            name: name.map(Some),
            scopes: scopes.map(Some),
            plan: plan.map(Some),
            networks: networks.map(Some),
            methods: methods.map(Some),
            expires_in: expires_in.map(Some),
            disabled,
            as_imported: false,
        }
    }
}

impl NewClientSecret {
    pub fn into_change(self) -> ApiKeyChange {
        let Self {
            name,
            scopes,
            plan,
            networks,
            methods,
            expires_in,
            disabled,
            overlap: _,
        } = self;

        ApiKeyChange {
            name,
            scopes,
            plan,
            networks,
            methods,
            expires_in,
            disabled,
            as_imported: false,
        }
    }
}

impl ApiKeyVerdict {
    pub const GRANTED: &str = "granted";
}
