//! Services: how requests are spread over their endpoints, how long they may take, and when they
//! are retried.

use crate::{
    BreakerPolicy, DiscoveryPolicy, Endpoint, EndpointProtocol, EndpointTls, GrpcTranscoding,
    HealthPolicy, KeyPart, OpenApiUse, OutlierPolicy, OverloadPolicy, PodEndpoints, Ratio,
    ServiceName, SourceLocation, UpstreamCredentials,
};
use http::HeaderValue;
use serde::Serialize;
use std::{borrow::Cow, sync::Arc, time::Duration};
use strum::IntoStaticStr;

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ServiceConfig {
    pub name: ServiceName,
    /// The endpoints that the configuration lists. Each address of a host name is an endpoint.
    /// Empty only if `discovery` looks up SRV records, or if all endpoints are `pods`.
    pub endpoints: Vec<Endpoint>,
    /// The Kubernetes Services whose pods are endpoints.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<PodEndpoints>,
    pub discovery: DiscoveryPolicy,
    pub balance: BalancePolicy,
    pub spread: SpreadPolicy,
    pub protocol: EndpointProtocol,
    pub tls: EndpointTls,
    /// The `Host` header that endpoints receive.
    pub host: HostHeaderPolicy,
    pub query: QueryEncoding,
    /// Whether the configuration sets the service's `query` encoding explicitly. If not, a
    /// `transparent` route passes the query on unchanged.
    #[serde(skip)]
    pub is_query_written: bool,
    /// Whether requests to endpoints carry a `Via` header.
    pub via: bool,
    pub deadlines: Deadlines,
    pub retry: RetryPolicy,
    pub pool: PoolPolicy,
    /// The active health checks. `None` if endpoints are not probed.
    pub health: Option<Box<HealthPolicy>>,
    /// The outlier detection. `None` if endpoints are not ejected for failed requests.
    pub outlier: Option<OutlierPolicy>,
    pub breaker: BreakerPolicy,
    /// The credentials sent to endpoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<Box<UpstreamCredentials>>,
    /// How JSON requests are transcoded to gRPC calls. `None` if they are not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc: Option<Box<GrpcTranscoding>>,
    /// When requests are refused to protect the service; `None` means never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overload: Option<OverloadPolicy>,
    /// The OpenAPI document of the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub openapi: Option<OpenApiUse>,
    /// The prefix added to the path of requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base_path: Option<Arc<str>>,
    /// The version of the PROXY header that connections to endpoints begin with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_protocol: Option<ProxyProtocolVersion>,
    pub place: SourceLocation,
}

impl ServiceConfig {
    /// Returns `target`, a path with an optional query, prefixed with the service's `base_path`.
    /// `/` becomes the base path exactly as it is configured, with or without a trailing slash,
    /// because few endpoints accept both forms.
    pub fn path_below_base<'p>(&self, target: &'p str) -> Cow<'p, str> {
        match (&self.base_path, target.strip_prefix('/')) {
            (Some(base), Some(rest)) if rest.is_empty() || rest.starts_with('?') => {
                format!("{base}{rest}").into()
            }
            (Some(base), Some(rest)) => format!("{}/{rest}", base.trim_end_matches('/')).into(),
            // `OPTIONS *` has no path.
            _ => target.into(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProxyProtocolVersion {
    V1,
    V2,
}

#[derive(Clone, PartialEq, Debug, Serialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum BalancePolicy {
    /// The better of two random endpoints, by peak-EWMA latency times requests in flight.
    PeakEwma,
    RoundRobin,
    LeastRequests,
    /// Requests with the same key go to the same endpoint, unless it carries more than `bound`
    /// times its fair share.
    Hash {
        key: KeyPart,
        bound: f64,
    },
    /// Session affinity: a cookie names the endpoint that gets the caller's requests.
    Cookie {
        name: Arc<str>,
        max_age_s: Option<u64>,
    },
}

impl BalancePolicy {
    pub fn as_str(&self) -> &'static str {
        self.into()
    }
}

/// How requests are distributed over endpoints that differ in health, age and distance.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct SpreadPolicy {
    /// The share of healthy endpoints in a priority level below which health is ignored there;
    /// Envoy's `healthy_panic_threshold`.
    pub panic_threshold: Ratio,
    pub slow_start: SlowStart,
    /// How many times its normal load a healthy endpoint may get before requests spill over to the
    /// next priority level; Envoy's `overprovisioning_factor`.
    pub spill: f64,
    /// How long a priority level of endpoints must have had more capacity before it gets more
    /// requests.
    #[serde(serialize_with = "super::serialize_duration")]
    pub hysteresis: Duration,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ignores_zones: bool,
}

/// How the weight of a new or recovered endpoint increases.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct SlowStart {
    /// Time until the full weight is reached; zero turns slow start off.
    #[serde(serialize_with = "super::serialize_duration")]
    pub window: Duration,
    /// The fraction of its full load balancing weight that an endpoint has when slow start begins.
    pub weight_min: Ratio,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HostHeaderPolicy {
    /// Endpoints receive the `Host` header that the caller has sent.
    Keep,
    /// Each endpoint receives its own authority (host and port) as the `Host` header.
    Endpoint,
    Name(#[serde(serialize_with = "super::header_value")] HeaderValue),
}

/// How the query of a request is passed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum QueryEncoding {
    /// Characters that are invalid in a query are percent-encoded (RFC 3986, section 3.4).
    Escaped,
    /// The query is passed on unchanged.
    Raw,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Deadlines {
    /// The timeout from the first byte of the request to the last of the response; `None` for no
    /// limit.
    #[serde(serialize_with = "super::serialize_duration_or_none")]
    pub total: Option<Duration>,
    #[serde(serialize_with = "super::serialize_duration")]
    pub connect: Duration,
    /// The timeout from the end of the request to the response headers.
    #[serde(serialize_with = "super::serialize_duration")]
    pub first_byte: Duration,
    /// Whether the configuration sets the `first_byte` timeout explicitly. The default does not
    /// apply to a gRPC call with a deadline of its own. Left out of the configuration's JSON
    /// description.
    #[serde(skip)]
    pub is_first_byte_written: bool,
    /// The longest pause between two parts of the response body.
    #[serde(serialize_with = "super::serialize_duration")]
    pub idle: Duration,
    #[serde(skip)]
    pub is_idle_written: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct RetryPolicy {
    /// Number of retries after the first attempt.
    pub max: u32,
    /// Response statuses that may be retried. Connection failures always may.
    pub statuses: Vec<u16>,
    /// Share of the service's requests that may be retries, in addition to `budget_min` per second.
    pub budget: Ratio,
    pub budget_min: u32,
    #[serde(serialize_with = "super::serialize_duration")]
    pub backoff_min: Duration,
    #[serde(serialize_with = "super::serialize_duration")]
    pub backoff_max: Duration,
    /// Whether endpoints that a request has tried get it again once no other is left.
    pub same_endpoint: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct PoolPolicy {
    /// Connections per endpoint, busy and idle.
    pub max_connections: usize,
    /// Whether tunnels and streamed responses count against `max_connections`. They do only if it
    /// is written.
    #[serde(skip)]
    pub counts_streams: bool,
    pub max_idle: usize,
    /// Connections that are opened in advance and kept open; at most `max_idle`.
    pub warm: usize,
    #[serde(serialize_with = "super::serialize_duration")]
    pub idle: Duration,
    #[serde(serialize_with = "super::serialize_duration")]
    pub age_max: Duration,
    /// How long requests in flight may take after their endpoint was removed.
    #[serde(serialize_with = "super::serialize_duration")]
    pub drain: Duration,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The allocator's next block size is a quarter larger.
    #[test]
    fn a_service_fits_a_block_of_one_kibibyte_with_its_reference_counts() {
        let size = size_of::<ServiceConfig>();
        assert!(
            size + 2 * size_of::<usize>() < 1_024,
            "{size} bytes: put a rare setting behind a pointer"
        );
    }
}
