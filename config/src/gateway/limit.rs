//! Rate limits, quotas and concurrency limits, and the keys by which they count requests.

use crate::{
    EnvoyMatch, Expression, FixedVerdict, LimitName, Quota, Rate, SourceLocation, TimeZone,
};
use http::HeaderName;
use serde::Serialize;
use std::{sync::Arc, time::Duration};

/// A rate limit: `rate` on average and `burst` at once, separately for every value of `key`.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Limit {
    pub name: LimitName,
    pub rate: Rate,
    /// How many requests may pass at once. At least 1.
    pub burst: u64,
    /// If set, requests are counted per calendar window. `rate` and `burst` then describe the
    /// longest such window.
    pub quota: Option<Quota>,
    /// If set, this is a concurrency limit with this maximum of requests in flight. `burst` then
    /// has the same number, and `rate` has no meaning.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrent: Option<u64>,
    /// Whether, for a concurrency limit, each node admits only as many requests at once as the
    /// cluster has granted to it. Meant for work that can wait for a grant, such as queue
    /// deliveries.
    #[serde(skip)]
    pub is_exact: bool,
    /// Time zone in which the windows of the quota begin.
    pub time_zone: TimeZone,
    pub key: Vec<KeyPart>,
    /// If set, only callers with this plan are limited.
    pub plan: Option<Arc<str>>,
    /// The condition under which the limit applies. If set, requests for which it is false are not
    /// limited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub when: Option<Arc<Expression>>,
    /// A name, or a name prefix followed by `*`, of other limits. Such a limit replaces this one
    /// for the requests that meet its `when` condition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub yields_to: Option<Arc<str>>,
    pub mode: LimitMode,
    pub missing: MissingKeyPolicy,
    pub scope: LimitScope,
    pub backend: LimitBackend,
    /// The settings of a strict limit. `None` if each node decides by itself, without waiting.
    pub strict: Option<StrictMode>,
    pub partitioned: PartitionPolicy,
    /// If set, the limit counts the matching descriptors in calls of Envoy's rate limit filter, and
    /// `key` is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub envoy: Option<Arc<EnvoyMatch>>,
    pub place: SourceLocation,
}

impl Limit {
    /// Whether this limit counts the same callers as `other`, and admits no more of their requests.
    pub(crate) fn is_within(&self, other: &Self) -> bool {
        let admits_no_more = match (self.quota, other.quota) {
            (Some(own), Some(other)) => own.window == other.window && own.count <= other.count,
            (None, None) if self.is_rate() && other.is_rate() => {
                self.rate.per_second() <= other.rate.per_second() && self.burst <= other.burst
            }
            _ => self
                .concurrent
                .zip(other.concurrent)
                .is_some_and(|(own, other)| own <= other),
        };

        admits_no_more
            && (&self.key, &self.plan, &self.when, self.mode)
                == (&other.key, &other.plan, &other.when, other.mode)
    }

    /// Whether the limit `other` replaces this one for requests that meet its `when` condition.
    /// Both must be defined in the same file, so that the author of another file cannot override
    /// this limit.
    pub fn is_replaced_by(&self, other: &Self) -> bool {
        let name = other.name.as_str();
        let names = |pattern: &Arc<str>| {
            pattern
                .strip_suffix('*')
                .map_or(**pattern == *name, |start| name.starts_with(start))
        };

        self.yields_to.as_ref().is_some_and(names)
            && self.name != other.name
            && self.place.file == other.place.file
    }

    /// A limit that each node enforces by itself and that counts all requests together.
    pub fn new(name: LimitName, rate: Rate, burst: u64) -> Self {
        Self {
            name,
            rate,
            burst,
            quota: None,
            concurrent: None,
            is_exact: false,
            time_zone: TimeZone::UTC,
            key: Vec::new(),
            plan: None,
            when: None,
            yields_to: None,
            mode: LimitMode::Enforce,
            missing: MissingKeyPolicy::Share,
            scope: LimitScope::Node,
            backend: LimitBackend::Memory,
            strict: None,
            partitioned: PartitionPolicy::Share,
            envoy: None,
            place: SourceLocation::default(),
        }
    }

    /// Whether this is a rate limit, as opposed to a quota or a concurrency limit.
    pub fn is_rate(&self) -> bool {
        self.quota.is_none() && self.concurrent.is_none()
    }

    /// Returns the verdict of a limit that always allows or denies. Such a limit counts nothing,
    /// and its `rate` and `burst` have no meaning.
    pub fn fixed_verdict(&self) -> Option<FixedVerdict> {
        self.envoy.as_ref()?.verdict
    }

    /// Returns what the limit allows: `100/s burst 20`, `100000/month` or `10 at once`.
    pub fn rate_text(&self) -> String {
        if let Some(verdict) = self.fixed_verdict() {
            return verdict.allows().into();
        }

        match (self.quota, self.concurrent) {
            (Some(quota), _) => quota.to_string(),
            (None, Some(places)) => format!("{places} at once"),
            (None, None) => format!("{} burst {}", self.rate, self.burst),
        }
    }
}

/// Where a limit is counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitBackend {
    Memory,
    /// The limit is counted in Redis, and in the nodes while Redis does not answer.
    Redis,
}

/// The settings of a strict limit: one node decides about all requests for a value of the key, and
/// other nodes ask it for each request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct StrictMode {
    pub within: StrictScope,
    /// The longest time that a request waits for the node that decides whether the strict limit
    /// admits it.
    #[serde(serialize_with = "super::serialize_duration")]
    pub wait: Duration,
}

/// Whether a strict limit has one deciding node for each region, or one for the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StrictScope {
    /// One member in each region decides whether the strict limit admits a request.
    Region,
    /// One member decides for the whole cluster whether the strict limit admits a request.
    Cluster,
}

/// How much of a limit nodes may admit during a network partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PartitionPolicy {
    /// During a network partition, each node admits its share of the limit. The share grows once
    /// the unreachable nodes count as dead.
    Share,
    /// Each node admits only its share of the limit, however long the partition lasts.
    Keep,
    /// During a network partition, each node admits the whole limit.
    Local,
    /// Nodes that a network partition cuts off from the deciding node admit no requests. For strict
    /// limits only.
    Deny,
}

/// Which nodes count a limit together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitScope {
    /// Each node enforces the limit by itself, counting only its own requests.
    Node,
    /// All nodes of the cluster.
    Cluster,
}

/// The part of a request by which limits, sticky splits and hash balancing distinguish callers.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyPart {
    /// The caller's address, or its /64 network for IPv6.
    ClientIp,
    /// The client that the request's credential belongs to.
    Client,
    /// The id of the caller's credential, such as that of its API key or the subject of its token.
    ApiKey,
    /// A claim of the caller's token.
    Claim(Arc<str>),
    Header(#[serde(serialize_with = "super::header_name")] HeaderName),
    /// A cookie's value.
    Cookie(Arc<str>),
    /// A capture of the route's path.
    Path(Arc<str>),
    Host,
    Route,
    /// A key that is the same for all requests. Only limits use it, and only as their whole key.
    All,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitMode {
    Enforce,
    /// A dry run: violations are counted and reported, but no request is refused.
    Shadow,
}

/// What happens to requests without a value for a limit's key, such as a missing header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingKeyPolicy {
    /// All requests without a value for the key share one bucket.
    Share,
    Skip,
    Refuse,
}
