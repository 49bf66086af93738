//! Rotating the cluster's shared secrets, and locking a node out.

use crate::SilentMember;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RotationRequest {
    /// `hash`, `pepper` or `token`.
    pub secret: String,
    /// Without this, nothing is changed, and the reply says what would happen.
    pub confirm: bool,
    /// Whether to make a new key although the old one of the last rotation is still there.
    pub new: bool,
    /// Whether to go on without members that do not respond. They follow when they are back.
    pub accept_missing: bool,
    /// Whether to end the keys that sign the cluster's own tokens, and with them these tokens.
    pub end_tokens: bool,
    /// Whether to remove an old `hash` key although messages that it may have signed are in a broker.
    pub drop_callers: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RotationReport {
    /// What the rotation ends or refills.
    pub effects: Vec<String>,
    /// What was done.
    pub steps: Vec<String>,
    /// The id of the key in use.
    pub active: String,
    /// The ids of the keys that a later call removes.
    pub old: Vec<String>,
    pub missing: Vec<SilentMember>,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LockOutRequest {
    pub name: String,
    /// Without this, nothing is changed, and the reply says what would happen.
    pub confirm: bool,
    /// The regions whose CA the node may have, besides those that members know of.
    pub regions: Vec<String>,
    /// Confirms that `regions` has one that no member knows.
    pub unused_region: bool,
    /// Says of a node that no member remembers that it has no CA.
    pub no_signer: bool,
    /// Whether to lock out a node that has joined under this name since an earlier lock-out, and to
    /// replace the CAs of `regions` even if that lock-out has replaced them.
    pub again: bool,
    /// A new CA for each region that the reply without `confirm` lists.
    pub authorities: Vec<NewAuthority>,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewAuthority {
    pub region: String,
    /// The certificates of the CA and of the root, in PEM.
    pub chain: String,
    /// The CA's key in PEM.
    pub key: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LockOutReport {
    pub effects: Vec<String>,
    pub locked_out: bool,
    /// The regions that need a new CA for it.
    pub regions: Vec<String>,
    pub cluster: String,
    /// The root certificate in PEM.
    pub root: String,
    pub confirmed: Vec<String>,
    pub missing: Vec<SilentMember>,
}

/// What `authority` or `secrets` in `[cluster]` should contain now.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ExportedSecret {
    /// The region of the node that was asked.
    pub region: String,
    /// Whoever has it can join the cluster.
    pub secret: String,
}
