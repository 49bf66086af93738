//! The admin API's types for searching the recent requests that nodes keep in memory.

use super::SilentMember;
use config::ErrorCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The recent requests in a node's memory that match the query.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct FoundRequests {
    /// The matching requests, newest first.
    pub items: Vec<RecentRequest>,
    /// Whether older requests match, too.
    pub more: bool,
    /// The kinds of request, such as `failed` or `slow`, whose older entries were dropped from
    /// memory for lack of room.
    pub forgotten: Vec<String>,
    /// The time of the oldest request that is remembered, whether it matches or not.
    pub oldest: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRequests {
    #[serde(flatten)]
    pub found: FoundRequests,
    pub silent: Vec<SilentMember>,
}

/// The request's line of the access log, with some more fields.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecentRequest {
    /// When the request ended.
    pub ts: String,
    /// Why the request is remembered: `failed`, `refused`, `slow`, `retried` or `sampled`.
    pub kind: String,
    pub level: String,
    /// `request`, `delivery` for one that the node itself has sent from a queue, or `connection`
    /// for one that failed before any request.
    pub msg: String,
    pub request_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trace_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub span_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent_span_id: Option<String>,
    pub node: String,
    pub region: String,
    /// The revision of the configuration.
    pub config: String,
    pub method: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The request's path, without the query.
    pub path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route: Option<String>,
    /// Where the route is in the configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route_at: Option<String>,
    pub status: u16,
    /// The error code, if the node itself has answered with an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_code: Option<String>,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub dur_ms: f64,
    /// The milliseconds until the head of the response.
    pub head_ms: f64,
    /// The time spent waiting for endpoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The services at which the request had failed before, with commas between.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_services: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// The authentication provider that has refused the caller's credential.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider: Option<String>,
    /// Why that provider has refused it, or why the connection has failed, or the status with which
    /// a gRPC call has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The endpoint of the last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream: Option<String>,
    pub retries: u32,
    /// The attempts at endpoints. Only if there was more than one attempt, or one failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub attempts: Vec<RequestAttempt>,
    /// What the cache did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache: Option<String>,
    /// Why the cache did not store the response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_stored: Option<String>,
    /// Why a body or a parameter was refused, or would be outside shadow mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_problem: Option<String>,
    /// The location in the configuration of a condition that was false or failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition_text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub processors: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub processor_error: Option<String>,
    /// The result of each lookup, such as `account=cached,offers=failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lookups: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lookup_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<String>,
    /// Why the connection of a tunnel has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tunnel_end: Option<String>,
    /// The rule that bans the caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ban: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirrors: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cost: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cost_basis: Option<String>,
    /// The limit that refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining: Option<RequestAllowance>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// The id of the API key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    pub peer_ip: String,
    pub client_ip: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<String>,
    pub proto: String,
    /// The header `User-Agent`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ua: Option<String>,
    /// The headers that the configuration has chosen for the access log.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// The claims that the configuration has chosen for the access log.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, String>,
    /// The queue that the message came from. Only for a delivery, as are `message_id`, `attempt`
    /// and `result`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// What happened to the request, as pairs of a topic and a sentence. Only if all members were
    /// searched for a request `id`. An empty topic continues the one before.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub story: Vec<[String; 2]>,
    /// Further fields of the access log, which a member of a later release may have.
    #[serde(flatten)]
    pub further: Map<String, Value>,
}

impl RecentRequest {
    /// Parses `error_code`. Returns `None` also for an OAuth error, and for a code that only a
    /// member of another release knows.
    pub fn known_error_code(&self) -> Option<ErrorCode> {
        self.error_code.as_deref()?.parse().ok()
    }
}

/// One attempt at an endpoint.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RequestAttempt {
    pub upstream: String,
    /// How the attempt at the endpoint ended, such as `answered`, `refused` or `timeout`.
    pub outcome: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The milliseconds until the head of the response arrived, or the attempt failed.
    pub duration_ms: f64,
}

/// Of the limits that counted the request, the one with the least remaining.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RequestAllowance {
    pub limit: String,
    pub left: u64,
    /// The burst of the limit.
    pub of: u64,
}
