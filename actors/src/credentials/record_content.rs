//! The JSON content of the replicated records of clients and API keys. Edits preserve unknown
//! fields, which later releases may have added.

mod imported_terms;

pub use imported_terms::{
    FILE_TERMS_GROUP, FileState, FileTerms, HOLD_GROUP, Hold, ImportedTerms, OPERATOR_TERMS_GROUP,
    OperatorExpiry, OperatorTerms, Superseded,
};

use bytes::Bytes;
use cluster::replica::Record;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The number of the field group that holds the profile in a client's replicated record.
pub const CLIENT_PROFILE_GROUP: u32 = 1;
/// The number of the field group that holds the public keys in a client's replicated record.
pub const CLIENT_KEYS_GROUP: u32 = 2;
/// The number of the field group that holds the password in a client's replicated record. A client
/// with a password is a user.
pub const USER_PASSWORD_GROUP: u32 = 3;
/// The number of the field group that holds a user's scopes and roles in its replicated record.
pub const USER_TERMS_GROUP: u32 = 4;
/// The number of the field group that holds the hash and owner in an API key's replicated record.
/// The group changes only if an import assigns the key to another client, or if a user who signs in
/// gets a new token in place of an old one.
pub use cluster::replica::API_KEY_PROOF_GROUP;
/// The number of the field group that holds the terms of use, such as the expiry, in the replicated
/// record of a key that shoal has generated.
pub use cluster::replica::API_KEY_TERMS_GROUP;

/// Attributes that operators have set on a client, by name.
pub type ClientAttributes = BTreeMap<Arc<str>, Arc<str>>;

type UnknownFields = BTreeMap<String, Value>;

/// The profile of a client, which owns API keys.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientProfile {
    pub name: Arc<str>,
    #[serde(skip_serializing_if = "is_empty")]
    pub note: Arc<str>,
    /// The name of the client's plan. Of the limits that set a `plan`, those with this one count
    /// the client's requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<Arc<str>>,
    /// The client's id in other systems, such as Kong's `custom_id`.
    #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
    pub reference: Option<Arc<str>>,
    /// The name of the import source, such as another gateway, that has set `reference`; `None` if
    /// an operator has set it.
    #[serde(rename = "ref_source", skip_serializing_if = "Option::is_none")]
    pub reference_source: Option<Arc<str>>,
    /// For an account: whether an operator has set `reference`, or has allowed its use.
    #[serde(rename = "ref_allowed", skip_serializing_if = "is_false")]
    pub is_reference_allowed: bool,
    /// For an account: whether `reference` is its owner's subject. A profile with neither flag is
    /// migrated.
    #[serde(rename = "ref_of_owner", skip_serializing_if = "is_false")]
    pub is_reference_of_owner: bool,
    /// The client's name in the system that it was imported from, if that differs from `name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_name: Option<Arc<str>>,
    #[serde(skip_serializing_if = "is_false")]
    pub disabled: bool,
    /// Attributes that operators have set on the client. Routes can pass them on.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: ClientAttributes,
    #[serde(flatten)]
    pub rest: UnknownFields,
}

/// Keys by which a client proves itself with signed assertions (RFC 7523).
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientKeys {
    /// A key set (JWKS), or a public key or certificate in PEM.
    pub public: Arc<str>,
    /// The scopes allowed in tokens that the client gets for an assertion.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<Arc<str>>,
    #[serde(flatten)]
    pub rest: UnknownFields,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UserPassword {
    /// The password's argon2id hash in its usual string form. Empty if there is no password.
    pub hash: Arc<str>,
    #[serde(flatten)]
    pub rest: UnknownFields,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UserTerms {
    /// Scopes that the user's tokens may have.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<Arc<str>>,
    /// Roles that the user's tokens have.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<Arc<str>>,
    /// What the user may do in the admin API.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub admin_roles: Vec<Arc<str>>,
    #[serde(flatten)]
    pub rest: UnknownFields,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ApiKeyProof {
    pub client: Arc<str>,
    /// The id of the client's record. A later client of the same name has another one.
    pub owner: Arc<str>,
    pub env: Arc<str>,
    /// The id of the lookup key with which the key was hashed. `None` for a plain SHA-256.
    #[serde(rename = "pepper", default, skip_serializing_if = "Option::is_none")]
    pub lookup_key: Option<Arc<str>>,
    /// The key's hash, in base64.
    pub hash: Arc<str>,
    /// When the key was created, in milliseconds since 1970.
    #[serde(rename = "made")]
    pub created_at: u64,
    /// Identifies the request that created the API key, if that request is idempotent: repeating it
    /// has to give the same key.
    #[serde(rename = "wish", default, skip_serializing_if = "Option::is_none")]
    pub command_hash: Option<Arc<str>>,
    /// For an imported key, the name that the operator has given to the import source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Arc<str>>,
    /// Whether the key is a client's secret, for which `/auth` issues tokens. Routes refuse it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_secret: bool,
    #[serde(flatten)]
    pub rest: UnknownFields,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ApiKeyTerms {
    #[serde(skip_serializing_if = "is_empty")]
    pub name: Arc<str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<Arc<str>>,
    /// The key's own plan. With `None`, the client's plan applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<Arc<str>>,
    /// The networks from which the key may be used; all if empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<IpNet>,
    /// The methods for which the key may be used; all if empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub methods: Vec<Arc<str>>,
    /// When the key expires, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<u64>,
    /// When the API key stops being valid because another key has replaced it, in milliseconds
    /// since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retires: Option<u64>,
    #[serde(skip_serializing_if = "is_false")]
    pub disabled: bool,
    #[serde(flatten)]
    pub rest: UnknownFields,
}

impl ApiKeyTerms {
    /// Returns the terms that are in effect for the key with this record.
    pub fn from_record(record: &Record) -> Self {
        match ImportedTerms::from_record(record) {
            Some(imported) => imported.in_effect(),
            None => from_json(record.content(API_KEY_TERMS_GROUP)).unwrap_or_default(),
        }
    }

    /// The earlier of `expires` and `retires`, in milliseconds since 1970.
    pub fn valid_until(&self) -> Option<u64> {
        self.expires.into_iter().chain(self.retires).min()
    }

    pub fn expires_at(&self) -> Option<SystemTime> {
        self.valid_until()
            .map(|millis| UNIX_EPOCH + Duration::from_millis(millis))
    }
}

pub fn to_json(content: &impl Serialize) -> Bytes {
    serde_json::to_vec(content)
        .expect("text, numbers and lists are JSON")
        .into()
}

pub fn from_json<T: for<'a> Deserialize<'a>>(content: Option<&Bytes>) -> Option<T> {
    serde_json::from_slice(content?).ok()
}

fn is_empty(text: &Arc<str>) -> bool {
    text.is_empty()
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives it so")]
fn is_false(flag: &bool) -> bool {
    !flag
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that a record is read completely and written as the same text. The names of the
    /// fields are the format.
    fn check<T: for<'a> Deserialize<'a> + Serialize>(
        stored: &'static str,
        rest: impl Fn(&T) -> &UnknownFields,
    ) -> T {
        let read: T = from_json(Some(&Bytes::from_static(stored.as_bytes()))).expect("a record");
        assert_eq!(*rest(&read), UnknownFields::new());
        assert_eq!(to_json(&read), stored);
        read
    }

    #[test]
    fn stored_records_are_read_whole() {
        let client = check(
            r#"{"name":"acme","note":"until May","plan":"gold","ref":"42","ref_source":"kong","disabled":true,"attributes":{"a":"b"}}"#,
            |client: &ClientProfile| &client.rest,
        );
        assert!(client.disabled);

        let terms = check(
            r#"{"name":"ci","scopes":["read"],"plan":"gold","networks":["10.0.0.0/8"],"methods":["GET"],"expires":7,"retires":5,"disabled":true}"#,
            |terms: &ApiKeyTerms| &terms.rest,
        );
        assert!(terms.disabled && terms.valid_until() == Some(5));

        check(
            r#"{"client":"acme","owner":"c1","env":"live","pepper":"p1","hash":"aGFzaA","made":3,"wish":"w1","source":"kong"}"#,
            |proof: &ApiKeyProof| &proof.rest,
        );
    }

    #[test]
    fn what_a_later_release_says_survives_an_edit() {
        let written_later = Bytes::from_static(br#"{"scopes":["read"],"tags":["x"],"expires":5}"#);
        let terms: ApiKeyTerms = from_json(Some(&written_later)).expect("terms");
        assert_eq!(terms.expires, Some(5));
        assert_eq!(
            to_json(&ApiKeyTerms {
                expires: None,
                ..terms
            }),
            r#"{"scopes":["read"],"tags":["x"]}"#
        );
    }
}
