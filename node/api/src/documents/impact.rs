//! The admin API's types for impact reports, which predict how a proposed configuration would treat
//! recent requests. `impact_report` builds and merges these reports.

use crate::SilentMember;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a draft configuration would do with recent requests.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DraftImpact {
    /// The report as `shoal diff --impact` prints it.
    pub text: String,
    pub report: ImpactReport,
    /// The cluster members whose recent requests are missing from the impact report. Absent if only
    /// this node is asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<Vec<SilentMember>>,
    /// False if the operator may not see the impact of the proposed configuration on recent
    /// requests, and otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub judged: Option<bool>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImpactReport {
    /// The age of the oldest sampled request, in seconds.
    pub oldest_s: u64,
    /// The number of nodes that are configured to keep no sample of recent requests.
    pub nodes_without_sample: u64,
    pub requests: RequestCount,
    pub findings: Vec<Finding>,
    /// The configuration changes whose effect a replay of requests cannot show, such as "endpoints
    /// of service `shop`".
    pub unjudged: BTreeSet<String>,
    pub all: StatusForecast,
    /// The expected statuses by the route's id in the draft configuration; "" for requests without
    /// a route.
    pub routes: BTreeMap<String, StatusForecast>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "ImpactRequestCount")]
pub struct RequestCount {
    pub sampled: u64,
    /// The estimated number of real requests that the sampled ones stand for.
    pub estimated: u64,
}

/// A group of recent requests whose handling a proposed configuration would change in the same way.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "ImpactFinding")]
pub struct Finding {
    /// `loses_route`, `refused`, `admitted`, `finds_route`, `other_service`, `other_answer`,
    /// `other_path`, `other_query`, `other_refusal`, `other_route`, `not_judged`, or `other` for a
    /// kind of a later release.
    #[schemars(with = "String")]
    pub kind: FindingKind,
    pub detail: String,
    pub requests: RequestCount,
    pub clients: BTreeSet<String>,
    /// Whether the configuration change affects callers other than `clients`: more clients, or
    /// callers that no authentication provider knows.
    pub has_other_callers: bool,
    pub examples: Vec<ExampleRequest>,
    /// What the affected callers do that fails schema validation, such as "sends no `shop`".
    #[serde(skip_serializing_if = "String::is_empty")]
    pub habit: String,
    /// The affected requests by client; "" stands for callers without a client.
    pub by_client: BTreeMap<String, RequestCount>,
}

/// The ways in which a proposed configuration changes the handling of a request, in the order in
/// which they are shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    LosesRoute,
    Refused,
    Admitted,
    FindsRoute,
    OtherService,
    /// A fixed response or a redirect begins, ends or changes.
    OtherAnswer,
    OtherPath,
    OtherQuery,
    OtherRefusal,
    OtherRoute,
    NotJudged,
    /// A kind of effect on requests that only a later shoal release knows.
    #[default]
    #[serde(other)]
    Other,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "ImpactExampleRequest")]
pub struct ExampleRequest {
    pub method: String,
    pub host: String,
    pub path: String,
    pub client: Option<String>,
    pub route_before: Option<String>,
    pub route_after: Option<String>,
    /// The path that the endpoint receives, before and after, if it changes.
    #[schemars(with = "Option<[String; 2]>")]
    pub endpoint_paths: Option<(String, String)>,
}

/// The HTTP statuses that a request may newly get under a proposed configuration.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "ImpactNewStatuses")]
pub struct NewStatuses {
    pub listed: BTreeSet<u16>,
    /// Whether the response under the proposed configuration cannot be predicted, so that any HTTP
    /// status is possible.
    pub is_any: bool,
    /// The statuses of `listed` that the proposed configuration is known to give. The others depend
    /// on what cannot be predicted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub foretold: BTreeSet<u16>,
}

/// The new statuses that a draft configuration is expected to give on one route. All numbers are
/// estimates of real requests.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "ImpactStatusForecast")]
pub struct StatusForecast {
    pub requests: u64,
    /// Pairs of the HTTP statuses that a proposed configuration may newly give and the number of
    /// requests that may get them. A request counts in at most one entry.
    #[schemars(schema_with = "pairs_schema")]
    pub new_statuses: Vec<(NewStatuses, u64)>,
}

/// Returns the schema of a list of pairs, written as arrays because OpenAPI 3.0 has no tuples.
fn pairs_schema(generator: &mut SchemaGenerator) -> Schema {
    let part = json_schema!({
        "oneOf": [generator.subschema_for::<NewStatuses>(), generator.subschema_for::<u64>()],
    });
    json_schema!({
        "type": "array",
        "items": { "type": "array", "minItems": 2, "maxItems": 2, "items": part },
    })
}
