//! Health checks of endpoints: probes, outlier detection and circuit breakers.

use super::{header_value, serialize_duration};
use crate::Ratio;
use http::HeaderValue;
use serde::{Serialize, Serializer};
use std::{sync::Arc, time::Duration};

/// Active health checks of a service.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct HealthPolicy {
    pub probe: ProbeKind,
    /// The port that probes connect to. `None` means the endpoint's own port.
    pub port: Option<u16>,
    /// Time between two probes of an endpoint by one node, before jitter. In a cluster it grows
    /// with the number of nodes.
    #[serde(serialize_with = "serialize_duration")]
    pub interval: Duration,
    /// Random variation of each interval, as a share of it.
    pub jitter: Ratio,
    /// Timeout of a probe, including the connection. Never more than `interval`.
    #[serde(serialize_with = "serialize_duration")]
    pub timeout: Duration,
    /// Failed probes in a row until an endpoint is unhealthy.
    pub unhealthy: u32,
    /// The number of consecutive passed probes after which an unhealthy endpoint is healthy again.
    pub healthy: u32,
}

/// What a probe sends, and which response it expects.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbeKind {
    /// A GET request with the service's protocol and TLS settings.
    Http {
        path: Arc<str>,
        /// `Host` header; `None` means the endpoint's own authority.
        #[serde(serialize_with = "header_value_or_none")]
        host: Option<HeaderValue>,
        /// The response statuses with which a probe passes. Never empty.
        statuses: Vec<StatusRange>,
        /// Text that the first part of the response body must contain for the health probe to pass.
        body: Option<Arc<str>>,
    },
    /// A probe that only opens a connection, including the TLS handshake.
    Tcp,
    /// `grpc.health.v1.Health/Check`.
    Grpc {
        /// The service name in the gRPC health check request. Empty asks about the endpoint as a
        /// whole.
        service: Arc<str>,
    },
}

/// A range of HTTP statuses, both ends included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StatusRange {
    pub first: u16,
    pub last: u16,
}

impl StatusRange {
    pub fn contains(self, status: u16) -> bool {
        (self.first..=self.last).contains(&status)
    }
}

impl Serialize for StatusRange {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        if self.first == self.last {
            s.serialize_u16(self.first)
        } else {
            s.collect_str(&format_args!("{}-{}", self.first, self.last))
        }
    }
}

/// Passive health checks: endpoints whose requests fail are ejected for a while. The names are
/// those of Envoy's `OutlierDetection`.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct OutlierPolicy {
    /// The number of consecutive 5xx responses and connection failures that eject an endpoint; 0 is
    /// off.
    pub consecutive_5xx: u32,
    /// The number of consecutive 502, 503 and 504 responses and connection failures that eject an
    /// endpoint; 0 is off.
    pub consecutive_gateway_failure: u32,
    /// The number of consecutive connection failures (not connected, timed out, or response broken
    /// off) that eject an endpoint; 0 is off.
    pub consecutive_local_origin_failure: u32,
    /// How often the success rates of endpoints are compared. Each interval without a new ejection
    /// also reduces an endpoint's count of ejections by one.
    #[serde(serialize_with = "serialize_duration")]
    pub interval: Duration,
    /// Length of the first ejection; the second in a row takes twice as long, the third three
    /// times.
    #[serde(serialize_with = "serialize_duration")]
    pub base_ejection_time: Duration,
    #[serde(serialize_with = "serialize_duration")]
    pub max_ejection_time: Duration,
    /// The maximum random extension of an endpoint's ejection time, as a fraction of that time.
    pub max_ejection_time_jitter: Ratio,
    /// The maximum share of the service's endpoints that may be ejected at the same time.
    pub max_ejection_percent: Ratio,
    /// The minimum number of endpoints that stay in use even if their requests fail.
    pub min_healthy: u32,
    /// The minimum number of endpoints that must have had `success_rate_request_volume` requests
    /// before success rates are compared.
    pub success_rate_minimum_hosts: u32,
    pub success_rate_request_volume: u32,
    /// How far an endpoint's success rate must be below the mean for it to be ejected, in
    /// thousandths of a standard deviation.
    pub success_rate_stdev_factor: u32,
    /// Share of failed requests per interval at which an endpoint is ejected; `None` is off.
    pub failure_percentage_threshold: Option<Ratio>,
    pub failure_percentage_minimum_hosts: u32,
    pub failure_percentage_request_volume: u32,
    /// Whether passed active health checks end an endpoint's ejection early.
    pub successful_active_health_check_uneject_host: bool,
}

/// Limits on requests in flight, and when an endpoint gets no requests at all.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct BreakerPolicy {
    /// The maximum number of requests in flight to all endpoints of the service together. `None` is
    /// unlimited.
    pub max_requests: Option<u32>,
    /// The maximum number of requests in flight to one endpoint. `None` is unlimited.
    pub max_requests_per_endpoint: Option<u32>,
    /// The maximum number of requests that may wait for a connection to an endpoint.
    pub max_waiting: u32,
    /// The error rate at which an endpoint's circuit breaker opens. `None` if failed requests never
    /// open it.
    pub errors: Option<ErrorRatePolicy>,
    /// The number of test requests that an endpoint must answer successfully, after its circuit
    /// breaker was open or it was ejected, before it gets its full share of requests again. At
    /// least 1.
    pub half_open: u32,
}

/// The error rate at which an endpoint's circuit breaker opens, and how long it stays open.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ErrorRatePolicy {
    /// The share of failed requests at which the circuit breaker opens. Never zero.
    pub ratio: Ratio,
    #[serde(serialize_with = "serialize_duration")]
    pub window: Duration,
    /// The minimum number of requests within the window before the error ratio can open the circuit
    /// breaker.
    pub min_requests: u32,
    /// How long the circuit breaker stays open the first time. The time doubles with each
    /// consecutive opening.
    #[serde(serialize_with = "serialize_duration")]
    pub open: Duration,
    #[serde(serialize_with = "serialize_duration")]
    pub open_max: Duration,
}

fn header_value_or_none<S: Serializer>(
    value: &Option<HeaderValue>,
    s: S,
) -> Result<S::Ok, S::Error> {
    match value {
        Some(value) => header_value(value, s),
        None => s.serialize_none(),
    }
}
