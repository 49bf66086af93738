//! The levels of a node's own log.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The log levels of one node, each written like `info,dns=debug`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LogLevelReport {
    /// The levels in effect.
    pub level: String,
    /// The levels from `[telemetry] log` and `SHOAL_LOG`.
    pub configured: String,
    /// How long the levels from `shoal log set` still apply. Null if there are none.
    pub expires_in_ms: Option<u64>,
    /// The lines that were dropped since the node started.
    pub dropped: u64,
}

/// A request to change log levels for a time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogLevelOrder {
    /// The levels, such as `debug` or `dns=debug,tls=debug`. Null restores the configured ones.
    pub level: Option<String>,
    /// How long the levels apply, up to `24h`. Default: `10m`.
    #[serde(rename = "for")]
    pub duration: Option<String>,
    /// Whether to change the levels of all members. Default: only those of this node.
    pub all_nodes: Option<bool>,
}
