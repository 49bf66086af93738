//! The admin API's request and response types for clients, their API keys, and users.
//!
//! In an update request, `None` leaves a value unchanged, and `Some(None)` is the JSON `null` that
//! removes the value.

pub mod import;
pub mod keys;
pub mod users;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};

/// The owner of API keys and secrets.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClientReport {
    pub name: Arc<str>,
    /// `client`, or `user` if it has a password.
    pub r#type: String,
    /// `active`, `disabled` or `revoked`.
    pub state: String,
    pub note: Arc<str>,
    pub plan: Option<Arc<str>>,
    /// The client's id in other systems.
    #[serde(rename = "ref")]
    pub reference: Option<Arc<str>>,
    pub attributes: Option<BTreeMap<Arc<str>, Arc<str>>>,
    /// The keys with which the client signs its requests for tokens.
    pub public_keys: Vec<VerifyingKeyReport>,
    /// The scopes allowed in access tokens that the client obtains by authenticating with its
    /// public keys.
    pub public_key_scopes: Vec<Arc<str>>,
    /// When the client was revoked.
    pub revoked: Option<String>,
    pub changed: Option<LastRecordChange>,
}

/// A key that verifies signatures.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VerifyingKeyReport {
    pub id: Option<String>,
    /// `RSA`, `EC`, `Ed25519` or `secret`.
    pub r#type: String,
}

/// When, by whom and on which node a replicated record, such as a client or an API key, was last
/// changed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LastRecordChange {
    pub when: String,
    /// The operator who made the change.
    pub by: Arc<str>,
    /// The node on which the change was made.
    pub at: Arc<str>,
}

/// A client after a change.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ChangedClient {
    #[serde(flatten)]
    pub client: ClientReport,
    #[serde(flatten)]
    pub notes: RecordChangeNotes,
}

// What the reply to a change has beside the record.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecordChangeNotes {
    /// What may not work as intended after a change to a client or API key, such as a plan to which
    /// no limit applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The cluster members that have stored the change to the client or API key. Only if the
    /// request has `wait`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_by: Option<RecordHolders>,
}

/// Which members of the cluster have stored a change to a client, key or other record.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecordHolders {
    /// How many nodes have stored the change, including this one.
    pub nodes: usize,
    /// How many nodes should store the change to a client, API key or other replicated record.
    pub of: usize,
    /// The cluster members that have not confirmed storing the change to a replicated record.
    pub missing: Vec<String>,
    /// Since when each cluster member in `missing` has been unreachable; null for one that is alive
    /// and did not confirm in time.
    pub missing_since: BTreeMap<String, Option<String>>,
    /// The nodes in `missing` that run, but that the cluster refuses. They will not get the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<String>,
    pub took_ms: u64,
}

/// A client to create.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewClient {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// The client's id in other systems.
    #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
    pub reference: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attributes: Option<BTreeMap<String, Option<String>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
}

/// Changes of a client. `null` removes a value.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ClientChange {
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub note: Option<Option<String>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub plan: Option<Option<String>>,
    /// The client's id in other systems.
    #[serde(
        rename = "ref",
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    pub reference: Option<Option<String>>,
    /// The attributes to change; others stay. `null` removes one attribute, or in place of the
    /// object all of them.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub attributes: Option<Option<BTreeMap<String, Option<String>>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
}

/// Public keys to be stored.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PublicKeys")]
pub struct NewPublicKeys {
    /// A public key or a certificate in PEM, or a key set.
    pub public_keys: String,
    /// The scopes allowed in access tokens that the client obtains with these public keys; those of
    /// the previous keys if not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
}

/// The limits that count a client or its keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LimitsOfClient {
    /// The limits that apply to the client. A limit that counts by API key has an item for each
    /// valid key.
    pub items: Vec<LimitOfClient>,
    /// Whether the list of the client's limits is truncated.
    pub more: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LimitOfClient {
    pub limit: String,
    /// What the limit allows: a rate, a quota or a number of concurrent requests.
    pub allows: String,
    pub plan: Option<Arc<str>>,
    /// The limit's mode: `enforce`, or `shadow` if it counts requests but refuses none.
    pub mode: String,
    /// What the limit counts by, such as the client: the parts of its rate limit key.
    pub counts_by: Vec<String>,
    /// The values of the limit's key; null if the limit also counts by something other than the
    /// client and its API key.
    pub key: Option<Vec<String>>,
}

/// A change to a client or API key that was overwritten by a concurrent one on another node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecordConflict {
    pub about: ConflictSubject,
    /// The values that the overwritten change had set on the client or API key, as they are stored.
    pub lost: Value,
    /// The operator who made the overwritten change.
    pub by: Arc<str>,
    /// The node on which the overwritten change was made.
    pub at: Arc<str>,
    pub when: String,
    /// The current values of the client or API key that was changed concurrently.
    pub won: Value,
}

/// What two concurrent changes conflict over: either the id of an API key or the name of a client.
#[derive(
    Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(default)]
pub struct ConflictSubject {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Arc<str>>,
}

impl NewClient {
    /// Splits a new client into its name and a change that sets its other fields.
    pub fn into_parts(self) -> (String, ClientChange) {
        let Self {
            name,
            note,
            plan,
            reference,
            attributes,
            disabled,
        } = self;

        let change = ClientChange {
            note: note.map(Some),
            plan: plan.map(Some),
            reference: reference.map(Some),
            attributes: attributes.map(Some),
            disabled,
        };
        (name, change)
    }
}

/// Distinguishes `null` from a missing member.
fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(value).map(Some)
}
