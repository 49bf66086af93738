//! The admin API's request and response types for the active configuration, its routes and its
//! services.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The configuration in effect, with all defaults and without secrets. Its other fields follow the
/// tables of a configuration file.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConfigDescription {
    pub revision: String,
    pub node: NodeDescription,
    #[serde(flatten)]
    pub rest: Map<String, Value>,
}

/// The table `[node]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeDescription {
    pub name: String,
    pub region: String,
    pub zone: String,
    #[serde(flatten)]
    pub rest: Map<String, Value>,
}

/// A route with all defaults. Its other fields follow the keys of `[[route]]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouteDescription {
    pub id: String,
    #[serde(rename = "match")]
    pub matcher: String,
    /// All matches of a route that has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub matches: Option<Vec<String>>,
    /// The Kubernetes object that the route was built from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// Why the route of a Kubernetes object refuses all requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The route's services, in place of `service` if there are several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub split: Option<Vec<RouteShare>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redirect: Option<RouteResponse>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub respond: Option<RouteResponse>,
    #[serde(flatten)]
    pub rest: Map<String, Value>,
}

/// One of the services between which a route splits its requests.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouteShare {
    pub service: String,
    pub weight: u64,
}

/// The `redirect` or `respond` of a route.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouteResponse {
    pub status: u16,
    #[serde(flatten)]
    pub rest: Map<String, Value>,
}

/// A service, and how this node sees its endpoints.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ServiceSummary {
    pub name: String,
    pub place: ServicePlace,
    pub endpoints: usize,
    /// Endpoints that are out of service, or to which the last connection has failed.
    pub failing: usize,
    /// Endpoints of which neither a request nor a probe has shown whether they work.
    pub untried: usize,
}

/// Where a service is written. Lines and columns count from 1.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ServicePlace {
    pub file: String,
    pub line: u32,
    pub column: u32,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Reload")]
pub struct ReloadOptions {
    /// Accepts a configuration without a listener or a route, which is otherwise taken for a file
    /// that is still being written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_empty: Option<bool>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReloadReport {
    pub revision: String,
    /// A summary of what the configuration reload changed, such as `routes +1`, or `nothing`.
    pub changed: String,
    /// Configuration changes that take effect only when the node next starts.
    pub later: Vec<String>,
    /// The settings that the reload could not apply and that keep their old value, with the reason.
    pub kept: Option<String>,
    pub warning: Option<String>,
}
