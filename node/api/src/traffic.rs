//! The admin API's request and response types for traffic statistics and overload.

use super::SilentMember;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What a node has answered since it started, without health probes and scrapes. Two such pages
/// give the rates between them.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
// In a page of all members, one member's error must not make the others unreadable.
#[serde(default)]
pub struct NodeTraffic {
    /// The time of the node, in milliseconds since 1970.
    pub at_ms: u64,
    /// The upper limits of the buckets of `durations`, in milliseconds.
    pub bounds_ms: Vec<u64>,
    pub routes: Vec<RouteResponses>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RouteResponses {
    /// The route's id. Null for requests without a route, and `(own pages)` for pages that a
    /// listener answers itself.
    pub route: Option<String>,
    /// The number of responses by the first digit of their status, from 1 to 5.
    pub responses: Vec<u64>,
    /// The responses that took no longer than each of `bounds_ms`, and then all.
    pub durations: Vec<u64>,
    /// How many were refused, and how many have failed, as `shoal status` counts them.
    pub refused: u64,
    pub failed: u64,
}

/// A node's current traffic, limits and services. The lists are truncated, so that the response
/// does not grow with the configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
// In a page of all members, one member's error must not make the others unreadable.
#[serde(default)]
pub struct NodeOverview {
    pub traffic: OverviewTraffic,
    pub limits: OverviewLimits,
    pub services: OverviewServices,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OverviewTraffic {
    /// The time in which these responses were counted; 0 if the node's overview was not requested
    /// recently.
    pub for_ms: u64,
    /// The upper limits of the buckets of `durations`, in milliseconds.
    pub bounds_ms: Vec<u64>,
    /// The responses by route: routes with errors first, then the busiest.
    pub items: Vec<RouteResponses>,
    /// The number of routes that have answered within `for_ms`.
    pub count: usize,
    /// The responses of all routes together.
    pub total: RouteResponses,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OverviewLimits {
    /// The time in which these requests were counted; 0 if the node's overview was not requested
    /// recently.
    pub for_ms: u64,
    /// Limits that refuse come first, then the busiest.
    pub items: Vec<OverviewLimit>,
    /// The number of all limits.
    pub count: usize,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OverviewLimit {
    pub name: String,
    /// What the limit allows, such as `10/s` or `3 at once`.
    pub allows: String,
    /// `enforce` or `shadow`.
    pub mode: String,
    pub granted: u64,
    pub refused: u64,
    /// Requests that the limit would have refused outside shadow mode.
    pub shadow_refused: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OverviewServices {
    pub count: usize,
    pub endpoints: usize,
    /// Endpoints of which neither a request nor a probe has shown whether they work.
    pub untried: usize,
    /// Services that are overloaded or have a failing endpoint, as `/v1/upstreams` has them.
    pub troubled: Vec<super::upstreams::UpstreamReport>,
    pub troubled_count: usize,
}

/// Recent requests that failed, were refused, were slow or were retried, in groups of equal ones.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RecentFailures {
    /// The groups of equal failures, newest first.
    pub items: Vec<EqualFailures>,
    /// Whether some items are left out.
    pub more: bool,
    /// Whether older requests had to make room, so that counts are too low.
    pub has_forgotten: bool,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterFailures {
    #[serde(flatten)]
    pub failures: RecentFailures,
    pub silent: Vec<SilentMember>,
}

/// Requests with the same kind, status, code and route.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct EqualFailures {
    pub count: u64,
    /// The time of the oldest request of the group.
    pub since: String,
    pub nodes: BTreeSet<String>,
    pub newest: FailedRequest,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FailedRequest {
    /// `failed`, `refused`, `slow` or `retried`.
    pub kind: String,
    pub status: u16,
    pub error_code: Option<String>,
    pub route: Option<String>,
    pub ts: String,
    pub request_id: String,
    pub method: String,
    pub path: String,
    pub node: String,
}
