//! The admin API's request and response types for authentication providers, user sessions, operator
//! tokens and the audit log.

use super::clients::{RecordHolders, VerifyingKeyReport, keys::ApiKeyChange};
use config::AdminRole;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use strum::VariantNames;

/// A provider that authenticates callers.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ProviderReport {
    /// The provider's name.
    pub provider: String,
    /// The provider's type, as in the configuration.
    pub r#type: String,
    /// The authentication provider's mode: `enforce`, or `shadow` for a dry run.
    pub mode: String,
    pub place: ProviderPlace,
    /// The token issuer. Only for a provider that verifies tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer: Option<IssuerReport>,
}

/// Where the configuration defines a provider.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ProviderPlace {
    pub file: String,
    pub line: u32,
    pub column: u32,
}

/// A JWT issuer, and the keys that this node has for verifying its tokens.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct IssuerReport {
    pub name: String,
    /// Where the keys that verify the issuer's tokens come from.
    pub keys_from: String,
    pub keys: Vec<VerifyingKeyReport>,
    pub unused_keys: Vec<UnusedIssuerKey>,
    pub fetched_s_ago: Option<u64>,
    pub next_fetch_in_s: Option<u64>,
    /// The cluster member that has fetched the token issuer's keys for this node.
    pub fetched_by: Option<Arc<str>>,
    /// Why the last fetch of the token issuer's keys failed.
    pub last_error: Option<String>,
}

/// A key of a JWT issuer that is not used to verify tokens, with the reason.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct UnusedIssuerKey {
    pub id: Option<String>,
    pub why: String,
}

/// The user whose login sessions are to end.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Logout")]
pub struct LogoutOrder {
    /// The user's `sub`, `oid`, `email` or `preferred_username`, or the client's name.
    pub user: String,
    /// Ends only the login sessions of this authentication provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct EndedSessions {
    pub user: String,
    /// The authentication providers at which the user's login sessions have ended.
    pub providers: Vec<String>,
    /// Says so if the name probably is not the one that sessions have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The members that have stored the logout; only with `wait`. A member that is missing still
    /// accepts the sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_by: Option<RecordHolders>,
}

/// A token to create for an operator.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// The person or program that will use the token.
    pub name: String,
    #[schemars(length(min = 1), extend("items" = admin_role_schema()))]
    pub roles: Vec<String>,
    /// Restricts the token's `config-admin` role to these configuration documents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>", length(min = 1), example = ["orders*"])]
    pub documents: Option<Vec<String>>,
    /// The time from now until the token expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"90d")]
    pub expires_in: Option<String>,
    /// The networks that the token may be used from; any if not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub networks: Option<Vec<String>>,
    /// The methods that the token may be used with; all if not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub methods: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
    /// Accepted and not used: the scopes of a token are its roles.
    #[serde(default, rename = "scopes", skip_serializing)]
    #[schemars(skip)]
    pub _scopes: IgnoredAny,
}

/// One page of the audit log, the latest entry first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AuditLogPage {
    pub items: Vec<AuditLogEntry>,
    /// The `cursor` of the next page; null on the last one.
    pub next: Option<String>,
    /// The nodes whose audit log entries are missing or were changed.
    pub not_whole: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AuditLogEntry {
    pub when: String,
    pub node: Arc<str>,
    /// The audit log entry's sequence number on its node.
    pub number: u64,
    /// The operator who made the request.
    pub who: Arc<str>,
    /// The operator's address.
    pub from: Option<String>,
    /// The method and path of the audited admin API request.
    pub what: String,
    /// The admin API path of the resource that the audited request created.
    #[serde(rename = "made")]
    pub created: Option<String>,
    /// An object with `from` and `to` for each value that the audited command changed. Other values
    /// describe the command.
    pub changed: Option<Map<String, Value>>,
    /// The status of the response.
    pub status: u16,
}

/// One value of [`AuditLogEntry::changed`], before and after the command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AuditedValue {
    pub from: Value,
    pub to: Value,
}

impl NewToken {
    /// Returns the new token's settings as a change to be applied to an API key that has none.
    pub fn terms(&self) -> ApiKeyChange {
        ApiKeyChange {
            name: None,
            scopes: Some(Some(self.roles.clone())),
            plan: self.plan.clone().map(Some),
            networks: self.networks.clone().map(Some),
            methods: self.methods.clone().map(Some),
            expires_in: self.expires_in.clone().map(Some),
            disabled: self.disabled,
            as_imported: false,
        }
    }
}

/// Returns the schema of an admin role. Requests carry roles as strings, so that the node can say
/// which ones it knows.
pub(super) fn admin_role_schema() -> Value {
    json!({ "type": "string", "enum": AdminRole::VARIANTS })
}

/// The caller about which all nodes have to ask issuers and authorization services again.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallerToForget {
    /// A client's name, or a user's `sub`, `username` or `email`. Without it, all callers are
    /// meant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ForgottenCaller {
    pub client: Option<String>,
    /// Says so if the name can mean no caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The members that have forgotten the answers; only with `wait`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_by: Option<RecordHolders>,
}
