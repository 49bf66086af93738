//! The response cache settings: which responses a route caches, which callers share them, and how
//! much memory a node uses for them.

use super::{serialize_duration, serialize_duration_or_forever, serialize_duration_or_none};
use crate::{ByteSize, ValueTemplate};
use http::HeaderName;
use serde::{Serialize, Serializer};
use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};
use strum::{EnumString, IntoStaticStr, VariantNames};

/// How a route caches responses, from its `cache` key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct CachePolicy {
    /// How long a cached response is fresh if the endpoint's response headers give no lifetime.
    #[serde(serialize_with = "serialize_duration_or_none")]
    pub ttl: Option<Duration>,
    /// The `ttl` for specific statuses. `ttl` itself applies to the other statuses that HTTP lets a
    /// cache store by default.
    #[serde(
        skip_serializing_if = "BTreeMap::is_empty",
        serialize_with = "serialize_ttls"
    )]
    pub ttl_by_status: BTreeMap<u16, Duration>,
    pub per: CacheSharing,
    /// The request headers that are part of every cache key.
    #[serde(serialize_with = "super::header_names")]
    pub vary: Vec<HeaderName>,
    /// The request headers that do not change a response.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        serialize_with = "super::header_names"
    )]
    pub ignore_headers: Vec<HeaderName>,
    pub tags: Vec<ValueTemplate>,
    /// How long a stale response may be served while it is revalidated. Like `stale_if_error`, it
    /// applies only if the response has no `Cache-Control` directive of that name.
    #[serde(serialize_with = "serialize_duration")]
    pub stale_while_revalidate: Duration,
    #[serde(serialize_with = "serialize_duration")]
    pub stale_if_error: Duration,
}

fn serialize_ttls<S: Serializer>(ttls: &BTreeMap<u16, Duration>, s: S) -> Result<S::Ok, S::Error> {
    s.collect_map(
        ttls.iter()
            .map(|(status, ttl)| (status.to_string(), crate::format_duration(*ttl))),
    )
}

/// Which callers share a cached response.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum CacheSharing {
    /// On a route without authentication, all callers share a cached response, unless a request
    /// carries a credential that is meant for the upstream endpoint.
    #[default]
    Anonymous,
    Caller,
    Client,
    /// Callers share a cached response if their tokens have the same value of this claim.
    Claim(Arc<str>),
    All,
}

/// The node's settings for the response cache, from `[cache]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct CacheConfig {
    /// The memory limit of the cache. `None` means [`CacheConfig::MEMORY_DEFAULT`], or less on a
    /// node with little memory.
    pub memory: Option<ByteSize>,
    pub body_max: ByteSize,
    pub region: RegionTier,
    #[serde(serialize_with = "serialize_duration")]
    pub wait: Duration,
    #[serde(serialize_with = "serialize_duration_or_forever")]
    pub stale_ok: Option<Duration>,
}

/// The regional cache that a node asks before it fetches a response itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, EnumString, IntoStaticStr, VariantNames)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum RegionTier {
    Peers,
    Redis,
    None,
}

impl CacheConfig {
    pub const MEMORY_DEFAULT: u64 = 256 << 20;

    /// Returns the bytes that the cache may use on a node whose total memory limit is `node_bound`.
    pub fn memory_within(&self, node_bound: Option<u64>) -> u64 {
        self.memory.map_or_else(
            || {
                node_bound
                    .map_or(u64::MAX, |bound| bound / 4)
                    .min(Self::MEMORY_DEFAULT)
            },
            |written| written.0,
        )
    }
}

impl fmt::Display for CacheSharing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("anonymous"),
            Self::Caller => f.write_str("caller"),
            Self::Client => f.write_str("client"),
            Self::Claim(name) => write!(f, "claim:{name}"),
            Self::All => f.write_str("all"),
        }
    }
}

impl Serialize for CacheSharing {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
