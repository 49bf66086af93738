//! The admin API's request and response types for traffic mirroring.

use super::SilentMember;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The reports of all mirrors, summed over all members.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterMirrors {
    pub items: Vec<MirrorReport>,
    pub silent: Vec<SilentMember>,
}

/// The results of the requests that a route has copied to one mirror service.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MirrorReport {
    pub route: String,
    pub service: String,
    pub share: String,
    pub compare: bool,
    /// The seconds since the first of the nodes began to count requests for this mirror.
    pub since_s: u64,
    /// The number of mirrored requests, by result.
    pub copies: BTreeMap<String, u64>,
    /// The differences between the responses of the service and the mirror. Noise comes last.
    pub differences: Vec<DifferenceReport>,
    /// The number of differences between the service's and the mirror's responses that are not
    /// listed.
    pub left_out: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MirrorDifference")]
pub struct DifferenceReport {
    /// The API operation, or the HTTP method on a route without an OpenAPI document.
    pub operation: String,
    /// The path of the field that differs. Empty for the response as a whole.
    pub path: String,
    pub difference: String,
    pub requests: u64,
    /// The seconds since this difference between the service's and the mirror's responses was last
    /// seen.
    pub last_s: u64,
    /// Requests by client.
    pub clients: BTreeMap<String, u64>,
    /// How often a request was repeated at the route's own service to detect noise. `noisy` counts
    /// how often that gave the same difference.
    pub checked: u64,
    pub noisy: u64,
    pub is_noise: bool,
}
