//! The table `[telemetry.otlp]`.

use super::{
    ServiceTlsTable,
    credentials::HttpUrl,
    node::LogFieldsChoice,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::{SpannedMap, unknown_word},
    value_schema::ValueSchema,
};
use crate::{OtlpProtocol, Ratio, Secret};
use std::time::Duration;

section! {
    /// Traces, and the access log by choice, sent to a collector by OTLP if there is an `endpoint`. What is not written here is taken from
    /// OpenTelemetry's environment variables, such as `OTEL_EXPORTER_OTLP_ENDPOINT`, `OTEL_SERVICE_NAME` and `OTEL_TRACES_SAMPLER`.
    OtlpTable {
        /// Address of the collector, such as `http://collector:4318`. Over HTTP, `/v1/traces` or `/v1/logs` is added to it.
        endpoint: HttpUrl,
        /// Default: `"http/protobuf"`.
        protocol: OtlpProtocol,
        /// Headers for the collector: `{ authorization = { env = "OTLP_TOKEN" } }`.
        headers: SpannedMap<Secret>,
        /// TLS to the collector.
        tls: ServiceTlsTable,
        /// Share of requests to trace, of those that come without a trace or whose caller is not trusted to decide. Default: `"100%"`. Failed
        /// and slow requests are always sent, without the spans of services.
        sample: Ratio,
        /// Whether every caller decides whether its requests are traced. Otherwise only `trusted_proxies` do.
        trust_callers: bool = false,
        /// Whether the access log is sent, too: the requests and fields that `access_log` selects, also if its `to` is `"off"`. Default:
        /// `false`, or `true` if `OTEL_LOGS_EXPORTER` is `otlp`.
        logs: bool,
        /// Text of each log record, with the [placeholders of the access log](logs.md#choose-fields-or-another-format). Default:
        /// `"{method} {path} {status}"`.
        log_format: SharedStr,
        /// The only attributes of each log record, written like `fields` of the access log. Default: all fields, by OpenTelemetry's names.
        log_fields: LogFieldsChoice,
        /// How long a transfer may take. Default: `"10s"`.
        timeout: Duration,
    }
}

impl OtlpProtocol {
    pub(crate) const WORDS: &[&str] = &["http/protobuf", "grpc"];

    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "http/protobuf" => Some(Self::HttpProtobuf),
            "grpc" => Some(Self::Grpc),
            _ => None,
        }
    }
}

impl ConfigValue for OtlpProtocol {
    fn schema() -> ValueSchema {
        ValueSchema::Keywords(Self::WORDS)
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        Self::parse(text).or_else(|| unknown_word(text, Self::WORDS, node.at, r))
    }
}
