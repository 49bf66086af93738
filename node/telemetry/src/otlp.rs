//! Exports traces and the access log to OTLP collectors, as configured in `[telemetry.otlp]`.
//!
//! When a request ends, its spans and its log record are encoded and put into an `ExportQueue`,
//! from which a background task sends them. If the collector is too slow or down, the buffers fill,
//! and items that do not fit are dropped and counted. Requests never wait.

mod attributes;
mod buffers;
mod grpc_call;
mod log_record;
mod protobuf;
mod queue;
mod span;

pub use buffers::Batch;
pub use grpc_call::{GrpcCall, GrpcStatus};
pub(crate) use log_record::{encode_audit_line, encode_line, encode_unreadable_line};
pub use queue::ExportQueue;
pub use span::{AttemptSpan, CallPurpose, CallSpan, RequestSpan, SpanTime};

use bytes::Bytes;
use config::{
    EndpointProtocol, GatewayConfig, OtlpCollector, OtlpConfig, OtlpProtocol, Ratio, unix_time,
};
use http::{HeaderMap, HeaderValue, Method, Request, header};
use http_body_util::Full;
use protobuf::{AttributeValue, attribute, bytes, message, message_head};
use protocol::grpc_prefix::GrpcPrefix;
use std::{sync::Arc, time::SystemTime};
use tls::{ReadFile, SystemRoots, TlsError, UpstreamTls};

/// The field of `ScopeSpans` that has the spans, and of `ScopeLogs` that has the log records.
const ITEMS: u8 = 2;

/// A kind of OTLP data, which is sent separately and can have its own collector.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Signal {
    Traces,
    Logs,
}

impl Signal {
    /// Returns what the node's log calls the items of this signal.
    pub fn items(self) -> &'static str {
        match self {
            Self::Traces => "spans",
            Self::Logs => "access log records",
        }
    }

    fn grpc_path(self) -> &'static str {
        match self {
            Self::Traces => "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
            Self::Logs => "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
        }
    }
}

/// `[telemetry.otlp]` of one revision.
#[derive(Default)]
pub struct OtlpSettings {
    /// The settings for exporting traces. `None` if no traces are sent.
    pub traces: Option<TraceSettings>,
    /// The collector for the access log. `None` if the log is not sent.
    logs: Option<Arc<Collector>>,
}

/// Which requests are traced, and what their spans may show.
pub struct TraceSettings {
    pub sample: Ratio,
    pub trust_callers: bool,
    /// Whether spans may include `User-Agent`. They may if the access log may show it.
    pub shows_user_agent: bool,
    pub shows_host: bool,
    collector: Arc<Collector>,
}

/// An OTLP collector, with the URL, headers and encoded fields that every request to it has.
pub struct Collector {
    pub config: OtlpCollector,
    /// The TLS settings for the collector. `None` for `http://`.
    pub tls: Option<UpstreamTls>,
    url: String,
    headers: HeaderMap,
    /// The encoded OTLP fields `resource` and `scope`, which precede the spans or log records in
    /// each export request.
    resource: Vec<u8>,
    scope: Vec<u8>,
}

impl OtlpSettings {
    /// Builds the OTLP settings of a revision. Reads TLS files, and therefore blocks.
    pub fn prepare(
        gateway: &GatewayConfig,
        roots: &SystemRoots,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, TlsError> {
        let Some(config) = &gateway.telemetry.otlp else {
            return Ok(Self::default());
        };

        let resource = resource(gateway, config);
        let prepare =
            |signal: Signal, collector: &OtlpCollector| -> Result<Arc<Collector>, TlsError> {
                let tls = if collector.endpoint.starts_with("https:") {
                    Some(UpstreamTls::load(
                        &collector.tls,
                        http_version(collector.protocol),
                        roots,
                        read,
                        wall,
                    )?)
                } else {
                    None
                };

                Ok(Arc::new(Collector::new(
                    signal,
                    collector,
                    tls,
                    resource.clone(),
                )))
            };

        let redact = &gateway.telemetry.access_log.redact;
        let traces = match &config.traces {
            Some(collector) => Some(TraceSettings {
                sample: config.sample,
                trust_callers: config.trust_callers,
                shows_user_agent: !redact.contains(&header::USER_AGENT),
                shows_host: !redact.contains(&header::HOST),
                collector: prepare(Signal::Traces, collector)?,
            }),
            None => None,
        };

        let logs = config
            .logs
            .as_ref()
            .map(|collector| prepare(Signal::Logs, collector))
            .transpose()?;

        Ok(Self { traces, logs })
    }

    pub fn collector(&self, signal: Signal) -> Option<&Arc<Collector>> {
        match signal {
            Signal::Traces => self.traces.as_ref().map(|traces| &traces.collector),
            Signal::Logs => self.logs.as_ref(),
        }
    }

    pub fn sends_logs(&self) -> bool {
        self.logs.is_some()
    }
}

impl Collector {
    fn new(
        signal: Signal,
        config: &OtlpCollector,
        tls: Option<UpstreamTls>,
        resource: Vec<u8>,
    ) -> Self {
        let (url, kind) = match config.protocol {
            OtlpProtocol::HttpProtobuf => (config.endpoint.to_string(), "application/x-protobuf"),
            OtlpProtocol::Grpc => (
                format!(
                    "{}{}",
                    config.endpoint.trim_end_matches('/'),
                    signal.grpc_path()
                ),
                "application/grpc",
            ),
        };

        let mut headers = HeaderMap::new();
        for (name, value) in &config.headers {
            let mut value = config::header_text(value.reveal())
                .expect("the configuration has checked the value");
            value.set_sensitive(true);
            headers.insert(name, value);
        }

        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
        headers.insert(
            header::USER_AGENT,
            HeaderValue::from_static(concat!("shoal/", env!("CARGO_PKG_VERSION"))),
        );

        if config.protocol == OtlpProtocol::Grpc {
            headers.insert(header::TE, HeaderValue::from_static("trailers"));
        }

        let mut scope = Vec::new();
        message(&mut scope, 1, |out| bytes(out, 1, b"shoal"));

        Self {
            config: config.clone(),
            tls,
            url,
            headers,
            resource,
            scope,
        }
    }

    /// An `ExportTraceServiceRequest` with these spans, or an `ExportLogsServiceRequest` with these
    /// log records.
    pub fn request(&self, items: &[u8]) -> Result<Request<Full<Bytes>>, http::Error> {
        let (mut scope_head, mut resource_head, mut head) = (Vec::new(), Vec::new(), Vec::new());
        message_head(&mut scope_head, 2, self.scope.len() + items.len());
        let length = self.resource.len() + scope_head.len() + self.scope.len() + items.len();
        message_head(&mut resource_head, 1, length);
        if self.config.protocol == OtlpProtocol::Grpc {
            head.extend_from_slice(
                &GrpcPrefix::plain(resource_head.len() + length)
                    .encode()
                    .expect("a batch is bounded"),
            );
        }

        let body = [
            &head,
            &resource_head,
            &self.resource,
            &scope_head,
            &self.scope,
            items,
        ]
        .concat();

        let mut request = Request::builder()
            .method(Method::POST)
            .uri(&self.url)
            .body(Full::new(body.into()))?;
        *request.headers_mut() = self.headers.clone();

        Ok(request)
    }
}

pub fn http_version(protocol: OtlpProtocol) -> EndpointProtocol {
    match protocol {
        OtlpProtocol::HttpProtobuf => EndpointProtocol::H1,
        OtlpProtocol::Grpc => EndpointProtocol::H2,
    }
}

/// Encodes the OTLP `Resource`, which identifies this node. Attributes that the operator has set
/// take precedence.
fn resource(gateway: &GatewayConfig, config: &OtlpConfig) -> Vec<u8> {
    let node = &gateway.node;
    let own = [
        ("service.version", env!("CARGO_PKG_VERSION")),
        ("service.instance.id", &node.name),
        ("shoal.region", &node.region),
    ];

    let is_missing =
        |(name, _): &(&str, &str)| !config.resource.iter().any(|(known, _)| **known == **name);
    let set = config
        .resource
        .iter()
        .map(|(name, value)| (&**name, &**value));

    let mut out = Vec::new();
    message(&mut out, 1, |out| {
        for (name, value) in set.chain(own.into_iter().filter(is_missing)) {
            attribute(out, 1, name, AttributeValue::Text(value));
        }
    });

    out
}

/// Converts a time to nanoseconds since 1970, as OTLP messages have it.
fn nanos(time: SystemTime) -> u64 {
    u64::try_from(unix_time(time).as_nanos()).unwrap_or(u64::MAX)
}
