//! What a node records: access log, recent requests and metrics.

use crate::{ByteSize, CertificateField, LogFilter, OtlpConfig, Ratio};
use http::HeaderName;
use serde::Serialize;
use std::{path::PathBuf, sync::Arc, time::Duration};
use strum::{EnumString, VariantNames};

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct TelemetryConfig {
    /// The levels of the node's own log, with those of `SHOAL_LOG` applied.
    #[serde(skip_serializing_if = "LogFilter::is_default")]
    pub log: LogFilter,
    pub access_log: AccessLogConfig,
    pub requests: RecentRequestsConfig,
    /// The settings for export by OTLP. `None` if nothing is sent.
    pub otlp: Option<OtlpConfig>,
    /// The maximum size of the stored API usage statistics.
    pub usage_size: ByteSize,
    /// Whether API usage counts are recorded.
    pub usage: bool,
    /// Whether API usage counts include the IP addresses of anonymous callers.
    pub usage_addresses: bool,
    /// Maximum number of time series; further ones are counted under `_other`.
    pub max_series: usize,
}

/// Which requests `shoal requests` can show.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct RecentRequestsConfig {
    /// The memory for remembering recent requests. 0 turns the feature off.
    pub memory: ByteSize,
    /// The time to the start of the response above which a request counts as slow.
    #[serde(serialize_with = "super::serialize_duration")]
    pub slow: Duration,
    /// The share of ordinary requests that is sampled for `shoal requests`, in addition to notable
    /// ones such as slow requests.
    pub share: Ratio,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct AccessLogConfig {
    pub to: AccessLogTarget,
    /// Share of requests with a status below 400 that are logged.
    pub success: Ratio,
    /// The access log's sampling rate for requests that are refused or have a status of 400 or
    /// above.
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
    /// The query parameters whose values are logged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub show_query: Vec<Arc<str>>,
    /// The query parameters from which authentication providers read credentials.
    #[serde(skip)]
    pub credential_parameters: Vec<Arc<str>>,
    /// The format of access log lines. `None` means JSON with all fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<AccessLogFormat>,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessLogFormat {
    /// JSON with these members, in this order.
    Fields(Vec<(Arc<str>, LogTemplate)>),
    Line(LogTemplate),
}

/// A template for an access log line or field, with placeholders for the properties of a completed
/// request.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(transparent)]
pub struct LogTemplate {
    pub text: Arc<str>,
    #[serde(skip)]
    pub parts: Vec<LogPart>,
}

#[derive(Clone, PartialEq, Debug)]
pub enum LogPart {
    Literal(Arc<str>),
    Field(LogField),
    Header(HeaderName),
    Claim(Arc<str>),
    Attribute(Arc<str>),
    Certificate(CertificateField),
}

/// A field of the default access log line, or an alternative format of such a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum LogField {
    Ts,
    Level,
    Msg,
    RequestId,
    TraceId,
    SpanId,
    ParentSpanId,
    Node,
    Region,
    Config,
    Method,
    Host,
    Path,
    Query,
    Target,
    Route,
    Status,
    ErrorCode,
    BytesIn,
    BytesOut,
    DurMs,
    UpstreamMs,
    Service,
    Upstream,
    Retries,
    Attempts,
    Cache,
    NotStored,
    BodyProblem,
    Condition,
    ConditionError,
    Processors,
    ProcessorError,
    Lookups,
    LookupError,
    Login,
    TunnelEnd,
    Ban,
    Mirrors,
    Hint,
    Cost,
    CostBasis,
    Limit,
    Client,
    Key,
    PeerIp,
    ClientIp,
    Tls,
    Proto,
    Ua,
    Headers,
    Claims,
    Reason,
    Count,
    Time,
    DurS,
    UpstreamS,
    Scheme,
    Listener,
    Sni,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessLogTarget {
    Off,
    Stdout,
    File(PathBuf),
}
