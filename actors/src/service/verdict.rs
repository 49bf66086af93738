//! The status (verdict) of an endpoint as operators see it, such as healthy, ejected or draining.
//!
//! Everything is read from published state, so a report is available even while the service's actor
//! is busy or being restarted.

use super::{
    breaker::Breaker,
    endpoint_state::{EndpointState, RequestCounts},
};
use serde::{Serialize, Serializer};
use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};
use strum::{EnumCount, EnumString, IntoStaticStr, VariantArray};

/// Whether an endpoint gets requests, and if not, why.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, IntoStaticStr, VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum EndpointVerdict {
    Healthy,
    /// The endpoint's ejection time is over, and a few requests test it.
    HalfOpen,
    /// The endpoint has failed requests. Other endpoints are preferred for a while.
    Ejected,
    /// The breaker is open, because too large a share of the endpoint's requests failed. It gets no
    /// requests for a while.
    Open,
    /// The endpoint has failed its health probes.
    Unhealthy,
    /// The configuration or an operator has taken the endpoint out of service.
    Draining,
}

impl EndpointVerdict {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Why an endpoint is ejected, unhealthy or draining, or its breaker is open. Ejections have the
/// names of Envoy's outlier detectors.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, EnumCount, IntoStaticStr, VariantArray)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
#[strum(serialize_all = "snake_case")]
pub enum VerdictReason {
    #[serde(rename = "consecutive_5xx")]
    #[strum(serialize = "consecutive_5xx")]
    Consecutive5xx = 1,
    ConsecutiveGatewayFailure,
    ConsecutiveLocalOriginFailure,
    SuccessRate,
    FailurePercentage,
    ErrorRatio,
    Probes,
    /// The configuration has taken the endpoint out of service.
    Drain,
    /// An operator has taken the endpoint out of service.
    DrainByHand,
}

impl VerdictReason {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether failed requests took the endpoint out of rotation, as opposed to health probes or
    /// draining.
    pub fn is_ejection(self) -> bool {
        !matches!(self, Self::Probes | Self::Drain | Self::DrainByHand)
    }

    /// Converts back from the number in the packed state.
    pub(super) fn from_number(number: u32) -> Option<Self> {
        Self::VARIANTS
            .iter()
            .copied()
            .find(|reason| *reason as u32 == number)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndpointFailure {
    /// The endpoint replied with a status of 500 or above.
    Status(u16),
    /// The endpoint ended a gRPC call with a status that blames it.
    Grpc(GrpcFailure),
    /// No connection: no address, refused, timed out, or the TLS handshake failed.
    Connect,
    /// The endpoint did not reply in time.
    Timeout,
    /// The connection was reset, or the reply was not valid HTTP.
    Reset,
}

/// The gRPC status codes that count as a failure of the endpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumString, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "SCREAMING_SNAKE_CASE")]
pub enum GrpcFailure {
    Unknown,
    Internal,
    Unavailable,
    DataLoss,
}

impl GrpcFailure {
    /// Returns the failure with this gRPC status name, or `None` if the status does not blame the
    /// endpoint.
    pub fn from_name(name: &str) -> Option<Self> {
        name.parse().ok()
    }

    fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the HTTP status that this gRPC failure counts as.
    pub fn http_status(self) -> u16 {
        if self == Self::Unavailable { 503 } else { 500 }
    }
}

impl fmt::Display for EndpointFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(f, "responded with {status}"),
            Self::Grpc(failure) => write!(f, "responded with {}", failure.name()),
            Self::Connect => f.write_str("not connected"),
            Self::Timeout => f.write_str("timed out"),
            Self::Reset => f.write_str("response aborted"),
        }
    }
}

impl Serialize for EndpointFailure {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

/// An endpoint's failure encoded in 32 bits; 0 for none.
#[derive(Clone, Copy)]
pub(super) struct PackedFailure(pub(super) u32);

impl PackedFailure {
    pub(super) fn from_failure(failure: EndpointFailure) -> Self {
        Self(match failure {
            EndpointFailure::Connect => 1,
            EndpointFailure::Timeout => 2,
            EndpointFailure::Reset => 3,
            EndpointFailure::Grpc(failure) => 4 + failure as u32,
            EndpointFailure::Status(status) => 1 << 16 | u32::from(status),
        })
    }

    pub(super) fn failure(self) -> Option<EndpointFailure> {
        match self.0 {
            0 => None,
            1 => Some(EndpointFailure::Connect),
            2 => Some(EndpointFailure::Timeout),
            3 => Some(EndpointFailure::Reset),
            4..8 => Some(EndpointFailure::Grpc(
                GrpcFailure::VARIANTS[self.0 as usize - 4],
            )),
            status => Some(EndpointFailure::Status(status as u16)),
        }
    }
}

/// The status of all endpoints of a service, in the order of their names.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct ServiceReport {
    /// Endpoints that are out of rotation for any reason, and how many may be put out because of
    /// failed requests.
    /// Draining endpoints are not counted.
    pub out: u32,
    pub out_max: u32,
    pub endpoints: Vec<EndpointReport>,
}

/// The status of one endpoint, as operators see it. Times are given as ages, because a node's
/// monotonic clock has no meaning elsewhere.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct EndpointReport {
    pub endpoint: Arc<str>,
    pub verdict: EndpointVerdict,
    /// Whether any request or probe has finished. Before that, `healthy` is only assumed.
    pub checked: bool,
    /// How long the endpoint has had its current status (`verdict`); absent if that never changed.
    #[serde(
        rename = "for_ms",
        serialize_with = "millis",
        skip_serializing_if = "Option::is_none"
    )]
    pub unchanged_for: Option<Duration>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<VerdictReason>,
    /// The time until the ejected endpoint gets requests again.
    #[serde(
        rename = "tried_in_ms",
        serialize_with = "millis",
        skip_serializing_if = "Option::is_none"
    )]
    pub out_for: Option<Duration>,
    /// Ejections in a row.
    pub times_out: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<LastError>,
    /// The error of the endpoint's last failed probe, if it is probed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_probe_error: Option<LastError>,
    pub in_flight: u32,
    pub requests: RequestCounts,
}

/// A failure and its age.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct LastError {
    pub what: Arc<str>,
    #[serde(rename = "age_ms", serialize_with = "age")]
    pub age: Duration,
}

impl ServiceReport {
    /// Builds the status report of a service from the current state of its circuit breaker and its
    /// endpoints.
    pub fn read<'a>(
        breaker: &Breaker,
        endpoints: impl IntoIterator<Item = (&'a Arc<str>, &'a EndpointState)>,
        now: Instant,
    ) -> Self {
        let mut endpoints: Vec<EndpointReport> = endpoints
            .into_iter()
            .map(|(endpoint, load)| EndpointReport::read(endpoint, load, now))
            .collect();
        endpoints.sort_by(|a, b| a.endpoint.cmp(&b.endpoint));

        Self {
            out: breaker.endpoints_out(),
            out_max: breaker.endpoints_out_max(),
            endpoints,
        }
    }

    /// The report about the endpoint with this name.
    pub fn endpoint(&self, endpoint: &str) -> Option<&EndpointReport> {
        self.endpoints
            .binary_search_by(|report| (*report.endpoint).cmp(endpoint))
            .ok()
            .map(|at| &self.endpoints[at])
    }
}

impl EndpointReport {
    fn read(endpoint: &Arc<str>, load: &EndpointState, now: Instant) -> Self {
        let error = |(failure, age): (EndpointFailure, Duration)| LastError {
            what: failure.to_string().into(),
            age,
        };

        Self {
            endpoint: endpoint.clone(),
            verdict: load.verdict(now),
            checked: load.request_counts().outcomes() > 0,
            unchanged_for: load.unchanged_for(now),
            why: load.verdict_reason(),
            out_for: load.out_for(now),
            times_out: load.consecutive_ejections(now),
            last_error: load.last_failure(now).map(error),
            last_probe_error: None,
            in_flight: load.in_flight(),
            requests: load.request_counts(),
        }
    }
}

fn millis<S: Serializer>(duration: &Option<Duration>, s: S) -> Result<S::Ok, S::Error> {
    match duration {
        Some(duration) => age(duration, s),
        None => s.serialize_none(),
    }
}

fn age<S: Serializer>(duration: &Duration, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_u64(duration.as_millis() as u64)
}

#[cfg(test)]
mod tests;
