//! Checks `[telemetry.otlp]`. Settings that the table omits are taken from OpenTelemetry's
//! environment variables.
//!
//! A variable that cannot be used is a warning and never an error: it may be meant for other
//! programs, and a gateway that does not start is worse than one without traces.

use super::{access_log, credentials::header_value, header_edits, service};
use crate::file::{ConfigReader, credentials::HttpUrl, otlp::OtlpTable, value::SpannedMap};
use config::{
    AccessLogFormat, ClientCertificateFiles, EndpointTls, OtlpCollector, OtlpConfig, OtlpProtocol,
    Ratio, Secret, percent,
    problem::codes,
    source_text::{Span, Spanned},
};
use http::HeaderName;
use std::{collections::HashSet, path::PathBuf, sync::Arc, time::Duration};

/// The default time limit for one export.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A kind of OpenTelemetry data, which is exported separately and can have a collector of its own.
#[derive(Clone, Copy)]
enum Signal {
    Traces,
    Logs,
}

impl Signal {
    /// Returns the path at which a collector expects this signal over HTTP.
    fn path(self) -> &'static str {
        match self {
            Self::Traces => "/v1/traces",
            Self::Logs => "/v1/logs",
        }
    }

    /// Returns the word for this signal in the names of OpenTelemetry's environment variables.
    fn variable(self) -> &'static str {
        match self {
            Self::Traces => "TRACES",
            Self::Logs => "LOGS",
        }
    }

    fn not_sent_message(self) -> &'static str {
        match self {
            Self::Traces => "traces are not exported",
            Self::Logs => "access logs are not exported",
        }
    }
}

/// `[telemetry.otlp]`, with the checked values of the keys that can have mistakes.
struct WrittenSettings<'a> {
    table: &'a OtlpTable,
    headers: Option<Vec<(HeaderName, Secret)>>,
    tls: Option<EndpointTls>,
    log_format: Option<AccessLogFormat>,
    log_fields: Option<AccessLogFormat>,
    span_attributes: Option<AccessLogFormat>,
    is_valid: bool,
}

impl<'a> WrittenSettings<'a> {
    fn check(table: &'a OtlpTable, r: &mut ConfigReader<'_>) -> Option<Self> {
        let errors = r.problems.errors();

        let headers = table.headers.as_ref().map(|written| headers(written, r));
        let tls = match &table.tls {
            Some(tls) => Some(service::endpoint_tls(tls, tls.at, r)?),
            None => None,
        };

        let log_format = match &table.log_format {
            Some(text) => access_log::line(text, text.at, r).map(AccessLogFormat::Line),
            None => None,
        };
        let log_fields = table.log_fields.as_ref().map(|fields| {
            let reports_empty = table.meta.has_valid(&["log_fields"]);
            AccessLogFormat::Fields(access_log::fields(fields, reports_empty, r))
        });
        let span_attributes = table.span_attributes.as_ref().map(|fields| {
            let reports_empty = false;
            AccessLogFormat::Fields(access_log::fields(fields, reports_empty, r))
        });

        Some(Self {
            table,
            headers,
            tls,
            log_format,
            log_fields,
            span_attributes,
            is_valid: table.meta.is_valid() && r.problems.errors() == errors,
        })
    }

    /// Whether the table has keys which show that this signal is meant to be sent.
    fn has_keys_for(&self, signal: Signal) -> bool {
        match signal {
            Signal::Traces => {
                self.headers.is_some()
                    || self.tls.is_some()
                    || self.table.sample.is_some()
                    || self.span_attributes.is_some()
            }
            Signal::Logs => self.table.logs.is_some(),
        }
    }
}

/// Checks `[telemetry.otlp]` and returns the export settings; `None` if neither traces nor logs are
/// sent.
pub(super) fn otlp(table: &Spanned<OtlpTable>, r: &mut ConfigReader<'_>) -> Option<OtlpConfig> {
    // The keys are checked first, so that their mistakes are reported even if nothing is sent.
    let written = WrittenSettings::check(table, r)?;
    let mut variables = Variables {
        r,
        at: table.at,
        ignored: HashSet::new(),
    };

    let sends_logs = match &table.logs {
        Some(logs) => logs.value,
        None => variables.sends_logs(),
    };
    let traces = collector(Signal::Traces, &written, &mut variables);
    let logs = if sends_logs {
        collector(Signal::Logs, &written, &mut variables)
    } else {
        warn_of_unused_log_keys(table, variables.r);
        None
    };

    if traces.is_none() && logs.is_none() {
        return None;
    }

    Some(OtlpConfig {
        sample: match &table.sample {
            Some(sample) => sample.value,
            None if traces.is_some() => variables.sample(),
            None => Ratio(0.0),
        },
        traces,
        logs,
        span_attributes: written.span_attributes,
        log_format: written.log_format,
        log_fields: written.log_fields,
        trust_callers: table.trust_callers.value,
        resource: variables.resource(),
    })
}

fn warn_of_unused_log_keys(table: &OtlpTable, r: &mut ConfigReader<'_>) {
    let at = match (&table.log_format, &table.log_fields) {
        (Some(format), _) => format.at,
        (None, Some(fields)) => fields.at,
        (None, None) => return,
    };

    r.problems
        .warning(
            codes::INACTIVE_SETTING,
            at,
            "`log_format` and `log_fields` have no effect, because log export is disabled",
        )
        .help("add `logs = true`");
}

/// Returns the collector of a signal, or `None` if the signal is not sent. Each setting comes from
/// the table, or else from the environment, or else is the default.
fn collector(
    signal: Signal,
    written: &WrittenSettings<'_>,
    variables: &mut Variables<'_, '_>,
) -> Option<OtlpCollector> {
    let table = written.table;
    let protocol = match &table.protocol {
        Some(written) => written.value,
        None => variables
            .protocol(signal)
            .unwrap_or(OtlpProtocol::HttpProtobuf),
    };
    let endpoint = match &table.endpoint {
        Some(written) => Some(signal_url(&written.value.0, signal, protocol)),
        None => variables.endpoint(signal, protocol),
    };

    let Some(endpoint) = endpoint else {
        // If the table has errors, one of them may have hidden the endpoint.
        if written.has_keys_for(signal) && written.is_valid {
            warn_of_missing_endpoint(signal, variables.at, variables.r);
        }
        return None;
    };

    if variables.is_disabled(signal) {
        if let Some(endpoint) = &table.endpoint {
            warn_of_disabled_endpoint(signal, endpoint.at, variables.r);
        }
        return None;
    }

    Some(OtlpCollector {
        endpoint,
        protocol,
        headers: written
            .headers
            .clone()
            .unwrap_or_else(|| variables.headers(signal)),
        tls: written.tls.clone().unwrap_or_else(|| variables.tls(signal)),
        timeout: match &table.timeout {
            Some(timeout) => timeout.value,
            None => variables.timeout(signal),
        },
    })
}

fn warn_of_missing_endpoint(signal: Signal, at: Span, r: &mut ConfigReader<'_>) {
    let message = format!("{}: `endpoint` is not set", signal.not_sent_message());
    r.problems
        .warning(codes::INACTIVE_SETTING, at, message)
        .help("add `endpoint = \"http://collector:4318\"`, or set `OTEL_EXPORTER_OTLP_ENDPOINT`");
}

fn warn_of_disabled_endpoint(signal: Signal, at: Span, r: &mut ConfigReader<'_>) {
    let message = format!(
        "{}: disabled by `OTEL_SDK_DISABLED` or `OTEL_{}_EXPORTER`",
        signal.not_sent_message(),
        signal.variable()
    );
    r.problems
        .warning(codes::INACTIVE_SETTING, at, message)
        .help("unset the environment variable");
}

fn headers(written: &SpannedMap<Secret>, r: &mut ConfigReader<'_>) -> Vec<(HeaderName, Secret)> {
    let mut headers = Vec::new();
    for (name, value) in &written.0 {
        if let Some(header) = header_edits::editable(name, r)
            && let Some(value) = header_value(name, Some(value), r)
        {
            headers.push((header, value));
        }
    }

    headers
}

/// Adds the path of a signal to the address of a collector. gRPC has paths of its own.
fn signal_url(base: &str, signal: Signal, protocol: OtlpProtocol) -> Arc<str> {
    let base = base.split('?').next().unwrap_or(base).trim_end_matches('/');
    if protocol == OtlpProtocol::Grpc {
        return base.into();
    }

    // If the address already ends with the path of a signal, such as `/v1/traces`, it is
    // replaced.
    let base = [Signal::Traces, Signal::Logs]
        .into_iter()
        .find_map(|known| base.strip_suffix(known.path()))
        .unwrap_or(base);
    format!("{base}{}", signal.path()).into()
}

/// OpenTelemetry's environment variables. Empty ones count as not set.
struct Variables<'a, 'r> {
    r: &'a mut ConfigReader<'r>,
    /// The location in the configuration at which problems with the variables are reported.
    at: Span,
    /// The environment variables for which a warning that they are ignored has been given. It is
    /// given once, although traces and logs may both use a variable.
    ignored: HashSet<String>,
}

impl Variables<'_, '_> {
    fn get(&self, name: &str) -> Option<String> {
        let value = self.r.implied_variable(name)?;
        Some(value.trim().to_string()).filter(|value| !value.is_empty())
    }

    /// Returns the name and the value of the OTLP exporter's variable for a signal, or else of the
    /// one for all signals: `OTEL_EXPORTER_OTLP_TRACES_TIMEOUT`, then `OTEL_EXPORTER_OTLP_TIMEOUT`.
    fn exporter(&self, signal: Signal, what: &str) -> Option<(String, String)> {
        let names = [
            format!("OTEL_EXPORTER_OTLP_{}_{what}", signal.variable()),
            format!("OTEL_EXPORTER_OTLP_{what}"),
        ];
        names
            .into_iter()
            .find_map(|name| self.get(&name).map(|value| (name, value)))
    }

    /// Warns once that an environment variable is ignored. Its value may be secret, and is not
    /// shown.
    fn warn_ignored(&mut self, name: &str, why: &str) {
        if self.ignored.insert(name.to_string()) {
            self.r.problems.warning(
                codes::INACTIVE_SETTING,
                self.at,
                format!("ignoring environment variable `{name}`: {why}"),
            );
        }
    }

    fn is_disabled(&self, signal: Signal) -> bool {
        self.get("OTEL_SDK_DISABLED")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
            || self
                .get(&format!("OTEL_{}_EXPORTER", signal.variable()))
                .is_some_and(|value| value == "none")
    }

    /// Whether `OTEL_LOGS_EXPORTER` explicitly asks for OTLP. OpenTelemetry sends logs unless a
    /// variable says otherwise, but shoal does not, because an access log can be very large.
    fn sends_logs(&self) -> bool {
        self.get("OTEL_LOGS_EXPORTER")
            .is_some_and(|value| value.split(',').any(|exporter| exporter.trim() == "otlp"))
    }

    fn protocol(&mut self, signal: Signal) -> Option<OtlpProtocol> {
        let (name, value) = self.exporter(signal, "PROTOCOL")?;
        let known = value.parse::<OtlpProtocol>().ok();
        if known.is_none() {
            self.warn_ignored(&name, "expected `http/protobuf` or `grpc`");
        }
        known
    }

    /// Returns the collector's URL for a signal from the environment. The signal's path is added
    /// only to the address for all signals.
    fn endpoint(&mut self, signal: Signal, protocol: OtlpProtocol) -> Option<Arc<str>> {
        let (name, value) = self.exporter(signal, "ENDPOINT")?;
        if !HttpUrl::is_valid(&value) {
            self.warn_ignored(&name, "expected a URL such as http://collector:4318");
            return None;
        }

        let is_for_this_signal = name.contains(signal.variable());
        Some(if is_for_this_signal {
            value.into()
        } else {
            signal_url(&value, signal, protocol)
        })
    }

    fn headers(&mut self, signal: Signal) -> Vec<(HeaderName, Secret)> {
        let Some((name, value)) = self.exporter(signal, "HEADERS") else {
            return Vec::new();
        };

        self.parse_headers(&value).unwrap_or_else(|| {
            self.warn_ignored(&name, "expected a list such as `name=value,other=value`");
            Vec::new()
        })
    }

    fn parse_headers(&mut self, text: &str) -> Option<Vec<(HeaderName, Secret)>> {
        let mut headers = Vec::new();
        for (name, value) in pairs(text)? {
            if config::header_text(&value).is_err() {
                return None;
            }
            let name = self.r.header_names.parse(&name).ok()?;
            headers.push((name, Secret::new(value)));
        }

        Some(headers)
    }

    fn readable_file(&mut self, signal: Signal, what: &str) -> Option<PathBuf> {
        let (name, path) = self.exporter(signal, what)?;
        let path = PathBuf::from(path);
        if self.r.is_readable_now(&path) {
            return Some(path);
        }

        self.warn_ignored(&name, "cannot read the specified file");
        None
    }

    fn tls(&mut self, signal: Signal) -> EndpointTls {
        let cert = self.readable_file(signal, "CLIENT_CERTIFICATE");
        let key = self.readable_file(signal, "CLIENT_KEY");
        let identity = match (cert, key) {
            (Some(cert), Some(key)) => Some(ClientCertificateFiles { cert, key }),
            _ => None,
        };

        EndpointTls {
            ca: self.readable_file(signal, "CERTIFICATE"),
            identity,
            server_name: None,
            check: None,
        }
    }

    fn timeout(&mut self, signal: Signal) -> Duration {
        let Some((name, value)) = self.exporter(signal, "TIMEOUT") else {
            return TIMEOUT;
        };

        match value.parse() {
            Ok(millis @ 1..) => Duration::from_millis(millis),
            _ => {
                self.warn_ignored(&name, "expected a positive number of milliseconds");
                TIMEOUT
            }
        }
    }

    /// Returns the share of requests that are traced, which is all of them by default.
    fn sample(&mut self) -> Ratio {
        const SAMPLER: &str = "OTEL_TRACES_SAMPLER";
        const ARGUMENT: &str = "OTEL_TRACES_SAMPLER_ARG";

        let Some(sampler) = self.get(SAMPLER) else {
            return Ratio(1.0);
        };

        match sampler.trim_start_matches("parentbased_") {
            "always_on" => Ratio(1.0),
            "always_off" => Ratio(0.0),
            "traceidratio" => {
                let Some(argument) = self.get(ARGUMENT) else {
                    return Ratio(1.0);
                };

                match argument.parse() {
                    Ok(share) if (0.0..=1.0).contains(&share) => Ratio(share),
                    _ => {
                        self.warn_ignored(ARGUMENT, "expected a number between 0 and 1");
                        Ratio(1.0)
                    }
                }
            }
            _ => {
                self.warn_ignored(
                    SAMPLER,
                    "expected `always_on`, `always_off` or `traceidratio`, optionally prefixed \
                     with `parentbased_`",
                );
                Ratio(1.0)
            }
        }
    }

    /// Returns the attributes that describe this process to the collector. They always include
    /// `service.name`.
    fn resource(&mut self) -> Vec<(Arc<str>, Arc<str>)> {
        const ATTRIBUTES: &str = "OTEL_RESOURCE_ATTRIBUTES";
        const SERVICE_NAME: &str = "service.name";

        let text = self.get(ATTRIBUTES).unwrap_or_default();
        let mut attributes = pairs(&text).unwrap_or_else(|| {
            self.warn_ignored(
                ATTRIBUTES,
                "expected a list such as `name=value,other=value`",
            );
            Vec::new()
        });

        if let Some(name) = self.get("OTEL_SERVICE_NAME") {
            attributes.retain(|(key, _)| &**key != SERVICE_NAME);
            attributes.push((SERVICE_NAME.into(), name.into()));
        }

        if !attributes.iter().any(|(key, _)| &**key == SERVICE_NAME) {
            attributes.push((SERVICE_NAME.into(), "shoal".into()));
        }

        attributes
    }
}

/// Reads `name=value,other=value`, where values may be percent-encoded. The last value of a name
/// counts.
fn pairs(text: &str) -> Option<Vec<(Arc<str>, Arc<str>)>> {
    let mut pairs: Vec<(Arc<str>, Arc<str>)> = Vec::new();
    for pair in text
        .split(',')
        .map(str::trim)
        .filter(|pair| !pair.is_empty())
    {
        let (name, value) = pair.split_once('=')?;
        let name: Arc<str> = percent::decode_strictly(name.trim())?.into();
        let value: Arc<str> = percent::decode_strictly(value.trim())?.into();
        if name.is_empty() {
            return None;
        }

        pairs.retain(|(known, _)| *known != name);
        pairs.push((name, value));
    }

    Some(pairs)
}
