//! What a node records: access log, recent requests and metrics.

use crate::{ByteSize, OtlpConfig, Ratio};
use http::HeaderName;
use serde::Serialize;
use std::{path::PathBuf, sync::Arc, time::Duration};

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct TelemetryConfig {
    pub access_log: AccessLogConfig,
    pub requests: RecentRequestsConfig,
    /// `None` if nothing is sent by OTLP.
    pub otlp: Option<OtlpConfig>,
    /// Maximum number of time series; further ones are counted under `_other`.
    pub max_series: usize,
}

/// Which requests `shoal requests` can show.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct RecentRequestsConfig {
    /// 0 turns this off.
    pub memory: ByteSize,
    /// A request is slow if its response begins later.
    #[serde(serialize_with = "super::serialize_duration")]
    pub slow: Duration,
    /// Share of all other requests that are remembered as well.
    pub share: Ratio,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct AccessLogConfig {
    pub to: AccessLogTarget,
    /// Share of requests with a status below 400 that are logged.
    pub success: Ratio,
    /// Share of all other requests that are logged.
    pub errors: Ratio,
    /// Request headers to log in addition to the fixed fields.
    #[serde(serialize_with = "super::header_names")]
    pub headers: Vec<HeaderName>,
    /// Claims of the caller's token to log.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<Arc<str>>,
    /// Headers whose values are masked.
    #[serde(serialize_with = "super::header_names")]
    pub redact: Vec<HeaderName>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessLogTarget {
    Off,
    Stdout,
    File(PathBuf),
}
