//! Where traces and the access log are sent by OTLP, and which requests are traced.

use super::{EndpointTls, serialize_duration};
use crate::{AccessLogFormat, Ratio, Secret};
use http::HeaderName;
use serde::{Serialize, Serializer};
use std::{sync::Arc, time::Duration};
use strum::{EnumString, VariantNames};

/// The settings for export by OTLP. At least one of `traces` and `logs` is set.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct OtlpConfig {
    /// The collector for traces. `None` if no traces are sent.
    pub traces: Option<OtlpCollector>,
    /// The collector for the access log. `None` if it is not sent.
    pub logs: Option<OtlpCollector>,
    /// The text of log records, if it is not the default one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_format: Option<AccessLogFormat>,
    /// The attributes of log records, if they are not the default ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_fields: Option<AccessLogFormat>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub span_attributes: Option<AccessLogFormat>,
    /// The share of requests to trace, among those whose caller makes no sampling decision.
    pub sample: Ratio,
    /// Whether every caller may decide that its request is traced, and not only trusted proxies.
    pub trust_callers: bool,
    /// The OTLP resource attributes, such as `service.name`. Each name occurs once.
    #[serde(serialize_with = "serialize_pairs")]
    pub resource: Vec<(Arc<str>, Arc<str>)>,
}

/// The address and connection settings of an OpenTelemetry (OTLP) collector.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct OtlpCollector {
    /// The collector's full URL with its path or, for gRPC, the URL of the server.
    pub endpoint: Arc<str>,
    pub protocol: OtlpProtocol,
    /// The headers sent to the collector. Every value is valid as a header value.
    #[serde(serialize_with = "serialize_headers")]
    pub headers: Vec<(HeaderName, Secret)>,
    pub tls: EndpointTls,
    /// The timeout for one export to the collector.
    #[serde(serialize_with = "serialize_duration")]
    pub timeout: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum OtlpProtocol {
    #[serde(rename = "http/protobuf")]
    #[strum(serialize = "http/protobuf")]
    HttpProtobuf,
    #[serde(rename = "grpc")]
    Grpc,
}

fn serialize_headers<S: Serializer>(
    headers: &[(HeaderName, Secret)],
    s: S,
) -> Result<S::Ok, S::Error> {
    s.collect_map(headers.iter().map(|(name, value)| (name.as_str(), value)))
}

fn serialize_pairs<S: Serializer>(pairs: &[(Arc<str>, Arc<str>)], s: S) -> Result<S::Ok, S::Error> {
    s.collect_map(pairs.iter().map(|(name, value)| (name, value)))
}
