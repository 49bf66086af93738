//! The admin API's request and response types for bans of addresses and clients.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A caller that is banned.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BanReport {
    /// The banned IP address, network or client name.
    pub subject: String,
    /// What is banned: `address` or `client`.
    pub kind: String,
    /// The name of the rule that banned the caller, or `operator`.
    pub by: String,
    /// The ban's mode: `enforce`, or `shadow` if it refuses no requests.
    pub mode: String,
    pub reason: Option<String>,
    pub until: String,
    pub left_s: u64,
    /// In the response to a new ban: says so if no caller can have the name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A caller to ban.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Ban")]
pub struct BanOrder {
    /// An address or a network. Either this or `client`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"203.0.113.7")]
    pub address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// How long the ban lasts. At most 30d. Default: 1h.
    #[serde(rename = "for", skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"10m")]
    pub duration: Option<String>,
    /// The reason for the ban, for other operators. The caller is not told.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The caller whose bans are lifted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BanSubject")]
pub struct BannedCaller {
    /// An address or a network. Either this or `client`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"203.0.113.7")]
    pub address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LiftedBans {
    pub subject: String,
    /// The number of bans that have ended.
    pub lifted: usize,
    /// Banned networks that contain the address.
    pub still_banned_by: Vec<String>,
}
