//! The admin API's request and response types for rate limits, quotas and concurrency limits.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A limit with its settings, and what this node has counted since it started.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitReport {
    pub name: String,
    /// The limit's rate, such as `100/s`; null for a concurrency limit.
    pub rate: Option<String>,
    /// The limit's burst; 0 for a limit that counts nothing, because it allows all requests or
    /// none.
    pub burst: u64,
    /// The limit's quota, such as `1000/month`.
    pub quota: Option<String>,
    /// The requests that may be in flight at once, if the limit counts those.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrent: Option<u64>,
    /// `enforce` or `shadow`.
    pub mode: String,
    /// Which nodes count together: `node` or `cluster`.
    pub scope: String,
    /// Where the limit is counted: `memory` or `redis`.
    pub backend: String,
    pub strict: Option<LimitStrictness>,
    pub requests: LimitRequests,
    pub at_worst: LimitWorstCase,
    /// The other settings of the limit, as the description of the configuration has them.
    #[serde(flatten)]
    pub settings: Map<String, Value>,
}

/// The settings of a strict limit, for which one member decides about all requests for a key.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitStrictness {
    /// The scope in which one member decides all requests for a key of a strict rate limit:
    /// `region` or `cluster`.
    pub within: String,
    /// The longest time that a request waits for another member's rate limit decision, such as
    /// `5ms`.
    pub wait: String,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitRequests {
    pub granted: u64,
    pub refused: u64,
    /// Requests that the limit would have refused outside shadow mode.
    pub shadow_refused: u64,
    /// Requests that were counted in a shared bucket, because their key had no room of its own.
    pub overflowed: u64,
}

/// The most that a limit admits for one key, in words such as `45/min` or `14 at once`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitWorstCase {
    pub nodes: u64,
    pub regions: u64,
    /// The most that the limit admits while all nodes reach each other.
    pub connected: String,
    /// The most that the limit admits while no region reaches another.
    pub regions_apart: String,
    /// The most that the limit admits once the regions take each other for dead.
    pub regions_lost: String,
    /// The most that the limit admits for one key while a network partition isolates every node.
    pub nodes_apart: String,
    /// The requests that all nodes together admit at once.
    pub burst: u64,
}

/// A key that a limit has refused in the last minutes.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RefusedLimitKey {
    /// One value for each part of the limit's key, with secrets hidden.
    pub key: Vec<String>,
    /// An upper bound on the number of refused requests with this rate limit key.
    pub refused: u64,
    pub at_least: u64,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Key", deny_unknown_fields)]
pub struct LimitKeyToReset {
    /// One value for each part of the limit's key.
    pub key: Vec<String>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitKeyReset {
    /// Whether the key was reset. False if the store that counts the limit does not answer.
    pub reset: bool,
    /// The members that did not confirm the reset of the rate limit key. They reset the key once
    /// they are reachable again.
    pub unheard: Vec<String>,
    /// Whether the key had its whole allowance before, which may mean that it is misspelled.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_unused: bool,
    /// Why no caller can have the client name in the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The usage of one key. A limit on requests at once has `concurrent` in place of `rate`, `quota`,
/// `backend`, `strict` and `reset_s`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitKeyStatus {
    pub limit: String,
    pub key: Vec<String>,
    /// The rate limit key as usage reports and the list of refused keys show it. Only for limits of
    /// the rate limit service for Envoy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shown_as: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrent: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<String>,
    pub burst: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<Option<String>>,
    pub mode: String,
    pub scope: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backend: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strict: Option<Option<LimitStrictness>>,
    /// What is left of `burst`, according to this node or the node that owns the rate limit key,
    /// whichever has less.
    pub remaining: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reset_s: Option<f64>,
    pub here: LimitKeyAtNode,
    /// What the node that owns the rate limit key has counted for the cluster. Null if the nodes do
    /// not count together.
    pub cluster: Option<LimitKeyAccount>,
}

/// One node's counts for a key of a limit: `in_flight` and `share` for a concurrency limit, or else
/// `admitted`, `asked` and `lease`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitKeyAtNode {
    pub node: String,
    pub region: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admitted: Option<u64>,
    /// The requests for the rate limit key at this node, admitted or not. Null for a quota, whose
    /// refusals are not counted per window.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asked: Option<Option<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<Option<LimitLease>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_flight: Option<u32>,
    /// This node's share of the concurrency limit: the requests that it may have in flight.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<u32>,
}

/// What a node may admit for a limit's key, as granted by the member that owns the key: either a
/// `rate` or a `portion`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitLease {
    /// The requests per second that the node may admit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<f32>,
    /// The fraction of its requests that the node may admit, from 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub portion: Option<f32>,
}

/// The cluster-wide usage of a limit's key, as counted by the node that owns the key. The fields
/// depend on whether the limit is a rate limit, a quota or a concurrency limit.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitKeyAccount {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Why the node that owns the rate limit key has reported no usage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admitted: Option<u64>,
    /// An upper bound on the usage that nodes have admitted but not yet reported to the node that
    /// owns the limit's key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub may_exceed_by: Option<u64>,
    /// True if the node that owns the rate limit key tracks no usage for it at the moment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle: Option<bool>,
    /// The nodes that have used the quota, or that have requests in flight.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_flight: Option<u64>,
    /// Whether the node that owns the limit's key divides the concurrency limit among the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub divided: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<LimitKeyInOwnRegion>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub regions: Option<Vec<LimitKeyInOtherRegion>>,
    /// Tokens in the bucket; negative if it is in debt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub level: Option<f64>,
    /// Whether the node that owns the rate limit key restricts the nodes by leases, which are their
    /// shares of the rate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saturated: Option<bool>,
    /// Whether a region cannot be reached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitioned: Option<bool>,
    /// The seconds since the node that owns the rate limit key began to count its usage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_s: Option<f64>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitKeyInOwnRegion {
    pub admitted: u64,
    pub asked_per_s: u64,
    /// How many nodes of the region get requests with this rate limit key.
    pub nodes: usize,
    /// The region's share of the rate that the limit allows, from 0 to 1.
    pub share: f64,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitKeyInOtherRegion {
    pub region: String,
    pub admitted: u64,
    /// The age of the region's last report.
    pub age_ms: u64,
}

/// For each limit that has counted a request: the numbers `granted`, `refused`, `shadow_refused`
/// and `overflowed` of its `requests`.
pub type LimitTotals = std::collections::BTreeMap<String, [u64; 4]>;
