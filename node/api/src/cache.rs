//! The admin API's request and response types for the response cache.

use super::SilentMember;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// The most tags, URLs and routes in one purge.
pub const PURGED_MAX: usize = 1000;

/// What the cache of one node holds and has done.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeCacheReport {
    #[serde(flatten)]
    pub state: CacheState,
    pub routes: Vec<RouteCacheReport>,
}

/// The cache statistics of the cluster: totals of all members by route, and each member's own
/// report.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterCacheReport {
    pub routes: Vec<RouteCacheReport>,
    pub nodes: Vec<MemberCacheState>,
    pub silent: Vec<SilentMember>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MemberCacheState {
    pub name: Arc<str>,
    #[serde(flatten)]
    pub state: CacheState,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CacheState {
    /// The bytes that the cache may take.
    pub memory: u64,
    /// The bytes that the cache uses.
    pub used: u64,
    /// The largest body that the cache stores, in bytes.
    pub body_max: u64,
    /// Where the node looks after a local cache miss, before it asks the service: `peers`, `redis`
    /// or `none`.
    pub region: String,
    /// The number of peers that the node shares cached responses with. Null unless `region` is
    /// `peers`.
    pub peers: Option<usize>,
    /// Whether the cache is connected to Redis. Null unless `region` is `redis`.
    pub redis_connected: Option<bool>,
    /// The share of unrelated cached responses, 0 to 1, that the purges of the last minute also
    /// remove through collisions.
    pub purge_collisions: f64,
}

/// The cache statistics of a route, for one node or for all.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RouteCacheReport {
    pub route: String,
    /// Which callers share a cached response, as `per` of the route's `cache` says.
    pub per: String,
    pub responses: u64,
    pub bytes: u64,
    /// The number of the route's requests since startup, by cache result.
    pub requests: BTreeMap<String, u64>,
    /// The number of responses that were not cached since startup, by reason.
    pub not_stored: BTreeMap<String, u64>,
}

/// Selects the cached responses to purge.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Purge")]
pub struct PurgeOrder {
    #[schemars(length(max = PURGED_MAX))]
    pub tags: Vec<String>,
    #[schemars(length(max = PURGED_MAX), example = ["https://shop.example.com/products/7"])]
    pub urls: Vec<String>,
    #[schemars(length(max = PURGED_MAX))]
    pub routes: Vec<String>,
    pub all: bool,
    /// Whether the responses are only marked as expired instead of removed.
    pub soft: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PurgeReport {
    /// The cluster members that have confirmed the cache purge.
    pub confirmed: Vec<Arc<str>>,
    /// The cluster members that did not confirm the cache purge. They purge once they are reachable
    /// again.
    pub unconfirmed: Vec<SilentMember>,
}
