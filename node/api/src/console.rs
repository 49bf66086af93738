//! Requests and replies about the console and its sessions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The longest time for which a one-time code may be valid, in seconds.
pub const CODE_SECONDS_MAX: u64 = 24 * 3600;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Code")]
pub struct ConsoleCodeRequest {
    /// How many seconds the one-time code is valid. Default: 600.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = CODE_SECONDS_MAX))]
    pub valid_for_s: Option<u64>,
}

/// A code with which a browser can begin one session.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConsoleCode {
    pub code: String,
    /// What the browser opens at the admin listener.
    pub path: String,
    pub valid_for_s: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RedeemedCode {
    pub code: String,
}

/// An empty object. The session is in the header `Set-Cookie`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConsoleSessionChange {}

/// The operator and the node of a session.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConsoleSession {
    pub operator: String,
    /// The operator's roles, and all that these cover.
    pub may: Vec<String>,
    /// The documents to which `config-admin` is confined; null for all.
    pub documents: Option<Vec<String>>,
    /// Whether the node allows drills.
    pub drills: bool,
    /// Where the node has its configuration from: `cluster` or `file`.
    pub source: String,
    pub in_cluster: bool,
    /// The node's clock, in milliseconds since 1970.
    pub now_ms: u64,
    pub node: String,
    pub region: String,
    pub version: String,
    /// Null unless the node is part of `shoal demo`.
    pub demo: Option<DemoState>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DemoCommand")]
pub struct DemoRequest {
    #[schemars(extend("enum" = ["partition", "flood", "spike", "calm", "heal"]))]
    pub command: String,
}

/// What is broken in the demo at the moment.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DemoState {
    /// Whether the regions reach each other.
    pub connected: bool,
    pub flooded: bool,
    /// Requests of floods that the limit has admitted, by region.
    pub admitted: BTreeMap<String, u64>,
    pub spiked: bool,
    /// Responses to spikes, by route.
    pub shop: BTreeMap<String, DemoSpikeCounts>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DemoSpikeCounts {
    pub served: u64,
    pub refused: u64,
}
