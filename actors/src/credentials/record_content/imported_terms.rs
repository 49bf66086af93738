//! The terms of an imported API key: what its file says, what operators have decided, and what
//! follows from both.
//!
//! The two are separate groups of the key's record. An import writes only the first, so it cannot
//! overwrite an operator's change, not even one on the other side of a partition.

use super::{
    API_KEY_PROOF_GROUP, ApiKeyProof, ApiKeyTerms, UnknownFields, from_json, is_empty, is_false,
};
use cluster::replica::Record;
use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize};
use std::sync::Arc;

pub use cluster::replica::{FILE_TERMS_GROUP, HOLD_GROUP, OPERATOR_TERMS_GROUP};

#[derive(Clone, PartialEq, Debug, Default)]
pub struct ImportedTerms {
    pub file: FileTerms,
    pub operator: OperatorTerms,
    /// Whether an import has taken the key from a client that an operator has disabled.
    pub has_left_disabled_client: bool,
}

/// Ties a key to its client while that is disabled. An import on the other side of a partition does
/// not know of that, and may give the key to another client.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Hold {
    /// The id of the client's record.
    pub owner: Option<Arc<str>>,
}

impl Hold {
    pub fn from_record(record: &Record) -> Self {
        from_json(record.content(HOLD_GROUP)).unwrap_or_default()
    }
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FileTerms {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<IpNet>,
    /// In milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<u64>,
    /// Whether a file has listed the expired key without its expiry. Its record then stays, or the
    /// same file would bring the key back.
    #[serde(skip_serializing_if = "is_false")]
    pub is_kept: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub state: FileState,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superseded: Option<Superseded>,
    #[serde(flatten)]
    pub rest: UnknownFields,
}

/// Whether the file disables a key, and why.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FileState {
    /// Why the key must not be used, according to the last import that said anything about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked: Option<Arc<str>>,
    /// Whether `--prune` has found the key missing from the file.
    #[serde(skip_serializing_if = "is_false")]
    pub missing: bool,
    /// Counts the changes of the other fields, so that a reason which comes back is a new one.
    #[serde(skip_serializing_if = "is_default")]
    pub changes: u32,
}

/// Why a migrated record no longer stands for its key, which may have another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Superseded {
    /// An import has given the key a new id. A revocation of this one still counts.
    Replaced,
    /// The record has ended with its pepper, and no operator has withdrawn the key.
    Dropped,
}

/// What operators have set. The file decides about each field that is `None`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OperatorTerms {
    #[serde(skip_serializing_if = "is_empty")]
    pub name: Arc<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<Arc<str>>>,
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub plan: Option<Option<Arc<str>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub networks: Option<Vec<IpNet>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub methods: Vec<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiry: Option<OperatorExpiry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retires: Option<u64>,
    #[serde(skip_serializing_if = "is_false")]
    pub disabled: bool,
    /// The file's state when an operator enabled the key. The enabling lasts as long as that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enabled_despite: Option<FileState>,
    #[serde(flatten)]
    pub rest: UnknownFields,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OperatorExpiry {
    pub expires: Option<u64>,
    /// The file's expiry at that time. Any other one counts if it is the earlier, because a source
    /// may end a key by its expiry.
    pub in_place_of: Option<u64>,
}

impl ImportedTerms {
    /// `None` for a key that shoal has generated.
    pub fn from_record(record: &Record) -> Option<Self> {
        let file = from_json(record.content(FILE_TERMS_GROUP))?;
        let has_left_disabled_client = Hold::from_record(record).owner.is_some_and(|owner| {
            let proof: Option<ApiKeyProof> = from_json(record.content(API_KEY_PROOF_GROUP));
            proof.is_some_and(|proof| proof.owner != owner)
        });

        Some(Self {
            file,
            has_left_disabled_client,
            operator: from_json(record.content(OPERATOR_TERMS_GROUP)).unwrap_or_default(),
        })
    }

    pub fn in_effect(&self) -> ApiKeyTerms {
        let Self { file, operator, .. } = self;
        let expires = match operator.expiry {
            None => file.expires,
            Some(own) if own.in_place_of == file.expires => own.expires,
            Some(own) => own.expires.into_iter().chain(file.expires).min(),
        };
        let is_disabled_by_file =
            file.state.is_disabled() && operator.enabled_despite.as_ref() != Some(&file.state);

        ApiKeyTerms {
            name: operator.name.clone(),
            scopes: operator.scopes.as_ref().unwrap_or(&file.scopes).clone(),
            plan: operator.plan.as_ref().unwrap_or(&file.plan).clone(),
            networks: operator.networks.as_ref().unwrap_or(&file.networks).clone(),
            methods: operator.methods.clone(),
            expires,
            retires: operator.retires,
            disabled: operator.disabled || is_disabled_by_file || self.has_left_disabled_client,
            rest: UnknownFields::new(),
        }
    }
}

impl FileState {
    pub fn is_disabled(&self) -> bool {
        self.missing || self.blocked.is_some()
    }

    pub fn set(&mut self, blocked: Option<Arc<str>>, missing: bool) {
        if (&blocked, missing) != (&self.blocked, self.missing) {
            *self = Self {
                blocked,
                missing,
                changes: self.changes.wrapping_add(1),
            };
        }
    }
}

impl OperatorTerms {
    /// Whether an operator may have taken anything from what the file allows.
    pub fn restricts(&self) -> bool {
        self.disabled
            || self.scopes.is_some()
            || self.networks.is_some()
            || !self.methods.is_empty()
            || self.expiry.is_some()
            || self.retires.is_some()
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Tells a member that is `null` from one that is left out.
fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(json: D) -> Result<Option<T>, D::Error> {
    T::deserialize(json).map(Some)
}
