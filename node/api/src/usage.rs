//! The admin API's request and response types for usage reports and the use of API versions.

use super::SilentMember;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

/// One page of a report of usage.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct UsageTable {
    pub since: String,
    pub until: String,
    /// What there is a row for: `client`, `route`, `version`, and `minute`, `hour`, `day` or
    /// `month`.
    pub by: Vec<String>,
    /// Whether rows have latencies, which are not counted by client.
    pub has_latency: bool,
    pub items: Vec<UsageTableRow>,
    /// The sums of all rows of the usage report. Only if the query asks for a ranking with `top`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<UsageTotal>,
    /// Why counts may be missing or wrong.
    pub missing: Vec<UsageGap>,
    pub silent: Vec<SilentMember>,
    /// The `cursor` of the next page; null on the last one.
    pub next: Option<String>,
}

/// One row of a usage report. It has `client`, `route`, `version` and `time` only if the report is
/// grouped by them.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageTableRow {
    /// The client's name. Null for callers without a client, and in the row of `others`.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub client: Option<Option<String>>,
    /// Whether the row is the sum of all clients beyond the number that are counted separately.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub others: bool,
    /// The route's id. Null for requests without a route.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub route: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub version: Option<Option<String>>,
    /// The beginning of the minute, hour, day or month.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub time: Option<Option<String>>,
    #[serde(flatten)]
    pub counts: UsageCounts,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency_ms: Option<UsageLatency>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageCounts {
    pub requests: u64,
    pub refused: u64,
    pub errors: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub cost: u64,
}

/// The sums of all rows, with those that a ranking leaves out.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct UsageTotal {
    pub rows: u64,
    #[serde(flatten)]
    pub counts: UsageCounts,
}

/// The latencies of a usage row. A percentile is the upper limit of its bucket, and null beyond the
/// last bucket.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageLatency {
    pub mean: f64,
    pub p50: Option<u64>,
    pub p99: Option<u64>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct UsageGap {
    /// Why usage counts may be missing or wrong: `expired`, `widened`, `dropped`, `unfinished`,
    /// `unreadable`, `lost`, `clock`, `restored`, `unheard` or `off`.
    pub kind: String,
    pub node: Option<String>,
    pub time: String,
    /// Why counts may be missing or wrong, in a sentence.
    pub text: String,
}

/// The versions of all members. Those that only some members have are listed, too.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterVersions {
    pub items: Vec<VersionedApi>,
    pub silent: Vec<SilentMember>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VersionedApi {
    pub api: String,
    pub versions: Vec<VersionUsage>,
}

/// A version of an API, and who has called it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VersionUsage {
    pub name: String,
    pub service: String,
    /// Whether callers that name no version get this one.
    pub default: bool,
    /// The time from which the version is deprecated.
    pub deprecated: Option<String>,
    pub sunset: Option<String>,
    /// Whether requests after `sunset` get 410.
    pub ends: bool,
    pub successor: Option<String>,
    pub docs: Option<String>,
    /// The version's callers, the most frequent first.
    pub callers: Vec<VersionCaller>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VersionCaller {
    /// The caller's name. Empty for the sum of all callers that did not fit into the table.
    pub caller: String,
    pub calls: u64,
    /// The time of the first call.
    pub first: String,
    /// The time of the last call.
    pub last: String,
}

/// Keeps `null` apart from an absent field.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(field).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_row_is_written_as_it_was_read() {
        let row = json!({
            "client": null,
            "route": "shop",
            "requests": 2,
            "refused": 1,
            "errors": 0,
            "bytes_in": 0,
            "bytes_out": 9,
            "cost": 0,
            "latency_ms": { "mean": 1.0, "p50": 1, "p99": null },
        });
        assert_eq!(json!(UsageTableRow::deserialize(&row).expect("a row")), row);
    }
}
