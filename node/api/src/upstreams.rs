//! The admin API's request and response types for services and their endpoints.

use super::SilentMember;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A service with its endpoints, as one node sees them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UpstreamReport {
    pub service: String,
    /// The region of the reporting node.
    pub region: String,
    /// Whether health is ignored in some level, because too few endpoints are healthy.
    pub panic: bool,
    /// Endpoints that are out of service, without those that drain.
    pub out: u32,
    /// The most endpoints that may be ejected because of failed requests.
    pub out_max: u32,
    /// Requests in flight that the circuit breaker counts.
    pub active_requests_bounded: u32,
    /// Requests that wait for a connection, as the circuit breaker counts them.
    pub waiting_requests_bounded: u32,
    /// The counts of health probes. Null for a service without probes.
    pub probes: Option<ProbeCounts>,
    pub credentials: Option<UpstreamCredentialsReport>,
    pub overload: OverloadReport,
    /// The endpoints grouped by priority and distance, nearest first.
    pub levels: Vec<UpstreamLevel>,
    /// The names by which endpoints are looked up.
    pub names: Vec<UpstreamName>,
    pub endpoints: Vec<UpstreamEndpoint>,
}

impl UpstreamReport {
    pub fn endpoint(&self, name: &str) -> Option<&UpstreamEndpoint> {
        self.endpoints
            .iter()
            .find(|endpoint| endpoint.endpoint == name)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NamedUpstream {
    /// The service with its endpoints. Null if the node lacks the service, which members with
    /// another configuration may have.
    pub service: Option<UpstreamReport>,
}

impl NamedUpstream {
    pub fn endpoint(&self, name: &str) -> Option<&UpstreamEndpoint> {
        self.service.as_ref()?.endpoint(name)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProbeCounts {
    pub passed: u64,
    pub failed: u64,
}

/// The credentials that the node sends to the endpoints of a service.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum UpstreamCredentialsReport {
    /// The node authenticates to the endpoints with a fixed value in this header.
    Fixed {
        header: String,
    },
    Token(UpstreamToken),
}

/// The status of the access token that the node fetches, renews and sends to a service's endpoints.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UpstreamToken {
    pub token_server: String,
    /// `valid` or `missing`.
    pub token: String,
    pub age_ms: Option<u64>,
    pub ends_in_ms: Option<u64>,
    /// The time until the next access token for the service's endpoints is fetched.
    pub fetched_in_ms: u64,
    pub last_error: Option<UpstreamFailure>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UpstreamFailure {
    pub what: String,
    pub age_ms: u64,
}

/// Whether a service is or was overloaded, and what is done about it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OverloadReport {
    /// `off`, `shadow` or `enforce`.
    pub mode: String,
    pub overloaded: bool,
    /// How often the service has become overloaded.
    pub times: u64,
    pub last: Option<OverloadEpisode>,
    /// The limit that overload protection has set. Null unless the service is overloaded and `mode`
    /// is not `off`.
    pub limit: Option<OverloadLimit>,
    /// The overload in a sentence, until an hour after it has ended.
    pub text: Option<String>,
}

/// A service's latest period of overload, with the figures at its highest latency.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OverloadEpisode {
    /// The time since the overload ended; 0 while it lasts.
    pub ago_ms: u64,
    pub for_ms: u64,
    pub latency_ms: f64,
    pub usual_latency_ms: f64,
    /// Requests per second.
    pub rate: u64,
    pub usual_rate: u64,
}

/// The limit on an overloaded service. The amounts are those of all nodes that decide together.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OverloadLimit {
    /// Requests that may be in flight.
    pub in_flight: u64,
    /// Requests that the service answers in a second.
    pub capacity: u64,
    /// The share of requests that is refused, from 0 to 1.
    pub refused: f64,
    /// The highest importance at which requests are refused.
    pub importance: String,
    pub nodes: u32,
}

/// The endpoints with the same priority and distance.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UpstreamLevel {
    /// The rank, from 1, of this group of endpoints with the same priority and distance.
    pub level: usize,
    pub priority: u16,
    /// `zone`, `region` or `elsewhere`.
    pub locality: String,
    /// Whether the nodes of these endpoints' region report that too few of them are usable.
    pub doubted: bool,
    pub share_percent: u8,
    /// Whether health is ignored, because too few endpoints are healthy.
    pub panic: bool,
    pub weight: u64,
    pub healthy_weight: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UpstreamName {
    pub name: String,
    /// The state of the name's addresses: `unknown`, `fresh`, `stale` or `empty`.
    pub state: String,
    /// How long the name's addresses have been stale or empty. The next field says why.
    pub for_ms: Option<u64>,
    pub why: Option<String>,
}

/// An endpoint. The fields from `verdict` on are absent for a moment after it was added.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UpstreamEndpoint {
    /// `address:port`, or `NAME@address:port` if it was found by a name.
    pub endpoint: String,
    pub host: String,
    pub address: Option<String>,
    /// The address that is tried if the endpoint's first address fails.
    pub other_address: Option<String>,
    pub tls: bool,
    pub weight: u32,
    pub region: String,
    pub zone: String,
    pub level: Option<usize>,
    pub connections: usize,
    pub active_requests: u32,
    pub latency_ms: f64,
    /// The error of the last connection attempt. Null unless it failed.
    pub connect_error: Option<UpstreamFailure>,
    /// The percentage of its share of requests that the endpoint gets during slow start.
    pub slow_start_percent: f64,
    /// `healthy`, `half_open`, `ejected`, `open`, `unhealthy` or `draining`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<String>,
    /// Whether any request or probe has ended. Before that, `healthy` is only assumed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked: Option<bool>,
    /// How long the endpoint's health state (`verdict`) has not changed; absent if it never has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// What has led to the endpoint's health state (`verdict`), such as `consecutive_5xx`, `probes`
    /// or `drain_by_hand`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The time until the endpoint gets requests again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tried_in_ms: Option<u64>,
    /// Ejections in a row.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub times_out: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<UpstreamFailure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_probe_error: Option<UpstreamFailure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<EndpointOutcomes>,
}

impl UpstreamEndpoint {
    pub fn is_draining(&self) -> bool {
        self.verdict.as_deref() == Some("draining")
    }
}

/// The outcomes of the requests to an endpoint. A request that was tried at several endpoints
/// counts at each.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct EndpointOutcomes {
    /// Requests that were sent, whatever their outcome.
    pub picks: u64,
    /// Responses with a status below 500.
    pub successes: u64,
    /// Responses with a status of 500 or above, except those in `gateway_failures`.
    pub server_errors: u64,
    /// Responses with 502, 503 or 504, or with gRPC's `UNAVAILABLE`.
    pub gateway_failures: u64,
    /// Requests for which no connection could be made.
    pub connects: u64,
    pub timeouts: u64,
    /// Requests whose connection was reset, or whose response was not valid HTTP.
    pub resets: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Drain")]
pub struct DrainRequest {
    /// Drains the endpoint even if no other endpoint is healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub force: Option<bool>,
    /// Drains the endpoint at all members, and not only at this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all_nodes: Option<bool>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Undrain")]
pub struct UndrainRequest {
    /// Ends the drain at all members, and not only at this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all_nodes: Option<bool>,
}

/// The result of draining an endpoint or ending its drain, and the nodes at which it applies.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DrainReport {
    pub service: String,
    pub endpoint: String,
    pub draining: bool,
    /// Whether the command to drain the endpoint, or to end its drain, has changed anything at a
    /// node of `confirmed`.
    pub changed: bool,
    /// Requests that the nodes of `confirmed` have in flight to the endpoint.
    pub active_requests: u64,
    /// The nodes that have accepted the command to begin or end the endpoint's drain, this one
    /// first. With `all_nodes`, also members that lack the endpoint.
    pub confirmed: Vec<String>,
    /// With `all_nodes`: members that have refused the command to begin or end the endpoint's
    /// drain, or have not answered. They do not get it later.
    pub unconfirmed: Vec<SilentMember>,
    /// Without `all_nodes`: the other members that have the endpoint.
    pub others: Vec<EndpointAtMember>,
    /// Without `all_nodes`: members that have not said whether they send to the endpoint.
    pub silent: Vec<SilentMember>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct EndpointAtMember {
    /// The member's name.
    pub name: String,
    pub draining: bool,
    pub active_requests: u32,
}
