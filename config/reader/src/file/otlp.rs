//! The table `[telemetry.otlp]`.

use super::{
    ServiceTlsTable, credentials::HttpUrl, node::LogFieldsChoice, reader::SharedStr,
    section::section, value::SpannedMap,
};
use config::{OtlpProtocol, Ratio, Secret};
use std::time::Duration;

section! {
    /// Export of traces, and optionally of the access log, to an OTLP collector. It is on if there
    /// is an `endpoint`. Settings that are absent here are taken from OpenTelemetry's environment
    /// variables, such as `OTEL_EXPORTER_OTLP_ENDPOINT`, `OTEL_SERVICE_NAME` and
    /// `OTEL_TRACES_SAMPLER`.
    OtlpTable {
        /// URL of the OpenTelemetry collector, such as `http://collector:4318`. Over HTTP,
        /// `/v1/traces` or `/v1/logs` is appended.
        endpoint: HttpUrl,
        /// OTLP protocol used to send data to the collector. Default: `"http/protobuf"`.
        protocol: OtlpProtocol,
        /// Headers to send to the collector, as in `{ authorization = { env = "OTLP_TOKEN" } }`.
        headers: SpannedMap<Secret>,
        /// TLS settings for connections to the collector.
        tls: ServiceTlsTable,
        /// Sampling rate: the share of requests that are traced, among those that arrive without a
        /// trace or whose caller's sampling decision is not trusted. Default: `"100%"`. Failed and
        /// slow requests are always exported, but without the spans of services.
        sample: Ratio,
        /// Whether the trace sampling decision of every caller is honoured. If `false`, only that
        /// of `trusted_proxies` is.
        trust_callers: bool = false,
        /// Further attributes of each request's span, with the same syntax as `access_log.fields`,
        /// as in `{ "tenant.id" = "{claim.tid}" }`.
        span_attributes: LogFieldsChoice,
        /// Whether the access log is also exported to the collector, with the requests and fields
        /// that `access_log` selects, even if its `to` is `"off"`. Default: `false`, or `true` if
        /// `OTEL_LOGS_EXPORTER` is `otlp`.
        logs: bool,
        /// Body of each exported log record, with the [placeholders of the access
        /// log](logs.md#choose-fields-or-a-custom-log-format). Default:
        /// `"{method} {path} {status}"`.
        log_format: SharedStr,
        /// Attributes to include in each exported log record, with the same syntax as
        /// `access_log.fields`. Default: all fields, under their OpenTelemetry names.
        log_fields: LogFieldsChoice,
        /// Timeout of one export to the collector. Default: `"10s"`.
        timeout: Duration,
    }
}
