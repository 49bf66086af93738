//! The admin API's request and response types for the web console and its sessions.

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

/// A one-time code with which a browser can log in to the web console.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConsoleCode {
    pub code: String,
    /// The path on the admin listener that the browser opens to log in to the web console.
    pub path: String,
    pub valid_for_s: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RedeemedCode {
    pub code: String,
}

/// The empty reply to a web console login or logout. The session is in the `Set-Cookie` header.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConsoleSessionChange {}

/// The operator and the node of a web console session.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConsoleSession {
    pub operator: String,
    /// The operator's admin roles, and all roles that these imply.
    pub may: Vec<String>,
    /// The configuration documents to which the operator's `config-admin` role is restricted; null
    /// for all.
    pub documents: Option<Vec<String>>,
    /// Whether the node allows drills (fault injection by operators).
    pub drills: bool,
    /// Where the node has its configuration from: `cluster` or `file`.
    pub source: String,
    pub in_cluster: bool,
    /// The number of routes. The console refreshes less often if there are thousands.
    #[serde(default)]
    pub routes: usize,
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

/// The faults that `shoal demo` currently simulates, and their effects.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DemoState {
    /// Whether the regions of `shoal demo` can reach each other.
    pub connected: bool,
    pub flooded: bool,
    /// The number of requests from the traffic floods of `shoal demo` that the rate limit has
    /// admitted, by region.
    pub admitted: BTreeMap<String, u64>,
    pub spiked: bool,
    /// The numbers of served and refused requests from the traffic spikes of `shoal demo`, by
    /// route.
    pub shop: BTreeMap<String, DemoSpikeCounts>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DemoSpikeCounts {
    pub served: u64,
    pub refused: u64,
}
