//! Where traces and the access log are sent by OTLP, and which requests are traced.

use super::{EndpointTls, serialize_duration};
use crate::{AccessLogFormat, Ratio, Secret};
use http::HeaderName;
use serde::{Serialize, Serializer};
use std::{sync::Arc, time::Duration};

/// At least one of `traces` and `logs` is there.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct OtlpConfig {
    /// `None` if no traces are sent.
    pub traces: Option<OtlpCollector>,
    /// `None` if the access log is not sent.
    pub logs: Option<OtlpCollector>,
    /// The text of log records, if it is not the default one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_format: Option<AccessLogFormat>,
    /// The same for their attributes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_fields: Option<AccessLogFormat>,
    /// Share of requests to trace, of those whose caller does not decide.
    pub sample: Ratio,
    /// Whether every caller decides, and not only trusted proxies.
    pub trust_callers: bool,
    /// What is said of the sender, such as `service.name`. Each name is there once.
    #[serde(serialize_with = "serialize_pairs")]
    pub resource: Vec<(Arc<str>, Arc<str>)>,
}

/// How a collector is reached.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct OtlpCollector {
    /// The whole address, with its path; for gRPC that of the server.
    pub endpoint: Arc<str>,
    pub protocol: OtlpProtocol,
    /// Every value is valid for a header.
    #[serde(serialize_with = "serialize_headers")]
    pub headers: Vec<(HeaderName, Secret)>,
    pub tls: EndpointTls,
    /// For one transfer.
    #[serde(serialize_with = "serialize_duration")]
    pub timeout: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub enum OtlpProtocol {
    #[serde(rename = "http/protobuf")]
    HttpProtobuf,
    #[serde(rename = "grpc")]
    Grpc,
}

fn serialize_headers<S: Serializer>(headers: &[(HeaderName, Secret)], s: S) -> Result<S::Ok, S::Error> {
    s.collect_map(headers.iter().map(|(name, value)| (name.as_str(), value)))
}

fn serialize_pairs<S: Serializer>(pairs: &[(Arc<str>, Arc<str>)], s: S) -> Result<S::Ok, S::Error> {
    s.collect_map(pairs.iter().map(|(name, value)| (name, value)))
}
