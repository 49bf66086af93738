//! Encodes one request as one line of JSON.
//!
//! The fields have a fixed order, and absent ones are omitted. A line has no query string, no
//! redacted header values, and no value longer than 1 KiB.

use super::{
    attempts::{self, AttemptRecord},
    format::LineFormat,
    query::QueryRedaction,
};
use crate::{rule_notes::RuleNotes, traces::Trace, unreadable_requests::UnreadableCause};
use actors::credentials::identity::Identity;
use config::{AccessLogTarget, NodeConfig, OtlpConfig, Ratio, Revision, unix_time};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use jiff::civil::DateTime;
use protocol::{
    caller_address::{Scheme, address_text},
    json,
};
use std::{
    borrow::Cow,
    net::IpAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

/// The longest value in a log line, in bytes. Longer values are truncated.
pub const FIELD_MAX: usize = 1024;

/// Replaces a redacted value.
pub(super) const REDACTED: &str = "[redacted]";

/// The data of a completed request for its line in the access log.
#[derive(Clone, Copy, Debug)]
pub struct AccessLogLine<'a> {
    pub wall: SystemTime,
    pub request_id: &'a str,
    pub trace: Option<&'a Trace>,
    pub method: &'a str,
    pub host: Option<&'a str>,
    /// The request path as received. The query string is removed.
    pub path: &'a str,
    /// The query string as received. Only a format that asks for it shows it.
    pub query: Option<&'a str>,
    /// The id of the route.
    pub route: Option<&'a str>,
    pub status: StatusCode,
    /// Code of the rejection, if the node itself responded.
    pub error_code: Option<&'a str>,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub duration: Duration,
    /// The part of `duration` that was spent waiting for endpoints.
    pub upstream_duration: Option<Duration>,
    pub service: Option<&'a str>,
    /// The endpoint address of the last attempt to forward the request.
    pub upstream: Option<&'a str>,
    pub retries: u32,
    /// All attempts to send the request to an endpoint, if there was more than one or one failed.
    /// Empty otherwise.
    pub attempts: &'a [AttemptRecord],
    /// What the cache did, and why it did not store the response.
    pub cache: Option<(&'static str, Option<&'static str>)>,
    /// Why a body or a parameter was refused, or would be outside shadow mode.
    pub body_problem: Option<&'a str>,
    pub rules: Option<&'a RuleNotes>,
    /// The cost of the request and how it was determined, on a route whose responses report a cost.
    pub cost: Option<(u64, &'a str)>,
    /// The name of the limit that refused the request.
    pub limit: Option<&'a str>,
    /// The name of the client. `key` is the id of its API key.
    pub client: Option<&'a str>,
    pub key: Option<&'a str>,
    pub peer_ip: IpAddr,
    pub client_ip: IpAddr,
    /// The caller's TLS version, such as `TLSv1.3`.
    pub tls: Option<&'a str>,
    /// The caller's HTTP version, such as `HTTP/2`.
    pub proto: &'a str,
    pub scheme: Scheme,
    pub listener: &'a str,
    /// The server name in the caller's TLS handshake.
    pub sni: Option<&'a str>,
    /// The headers of the request.
    pub headers: &'a HeaderMap,
    /// The caller's identity, from which the log takes claims, attributes and certificate details.
    pub identity: Option<&'a Identity>,
    /// Set if the node itself has sent the request, from a queue.
    pub delivery: Option<&'a LoggedDelivery<'a>>,
}

#[derive(Clone, Copy, Debug)]
pub struct LoggedDelivery<'a> {
    pub queue: &'a str,
    pub message_id: &'a str,
    pub attempt: u32,
    /// The result of the delivery, as in `shoal_queue_messages_total`.
    pub result: &'a str,
}

/// Requests from one address that could not be parsed for one reason.
#[derive(Clone, Copy, Debug)]
pub struct UnreadableLine<'a> {
    pub wall: SystemTime,
    /// The request's id, only if `count` is 1.
    pub request_id: Option<&'a str>,
    /// The caller's address. `None` if there were too many addresses to count them separately.
    pub client_ip: Option<IpAddr>,
    pub cause: UnreadableCause,
    pub count: u64,
}

/// Which requests are logged, and which of their data. Created once for each revision.
#[derive(Debug)]
pub struct AccessLogPolicy {
    success: SamplingRate,
    errors: SamplingRate,
    /// Whether the access log is written locally (to a file or standard output) in the default
    /// format, which has all fields.
    pub(super) writes_default_line: bool,
    /// The format of lines for a file or standard output, if it is not the default one.
    pub(super) format: Option<LineFormat>,
    /// Whether log lines are needed in another form than the default one: there is a `format`, or
    /// `is_exported` is set.
    pub(super) has_other_forms: bool,
    /// Whether lines go to a collector.
    pub(super) is_exported: bool,
    /// The format of the text of log records that are exported by OTLP, unless it is the default
    /// one. `exported_fields` is the same for their attributes.
    pub(crate) exported_text: Option<LineFormat>,
    pub(crate) exported_fields: Option<LineFormat>,
    pub span_attributes: Option<LineFormat>,
    revision: Arc<str>,
    /// The encoded fields that are the same on every line: node, region, config.
    origin: Box<[u8]>,
    headers: Box<[LoggedHeader]>,
    /// All request headers that an access log line may contain, in any of its formats.
    selected: Box<[HeaderName]>,
    claims: Box<[Arc<str>]>,
    host: bool,
    user_agent: bool,
    /// Redacts the query in `Referer`.
    query: QueryRedaction,
}

/// A header that is logged in addition to the fixed fields.
#[derive(Debug)]
struct LoggedHeader {
    name: HeaderName,
    /// The header's JSON key in the access log line, with quotes and colon.
    key: Box<[u8]>,
    redacted: bool,
}

/// The number of requests that are logged out of 2³².
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct SamplingRate(u64);

impl LoggedDelivery<'_> {
    #[cold]
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"\",\"msg\":\"delivery\"");
        field(out, b",\"queue\":", self.queue);
        field(out, b",\"message_id\":", self.message_id);
        count(out, b",\"attempt\":", self.attempt.into());
        field(out, b",\"result\":", self.result);
    }
}

impl AccessLogPolicy {
    pub fn new(
        log: &config::AccessLogConfig,
        node: &NodeConfig,
        revision: &Revision,
        otlp: Option<&OtlpConfig>,
    ) -> Self {
        let collector = otlp.filter(|otlp| otlp.logs.is_some());
        let is_exported = collector.is_some();
        let redacted = |name: &HeaderName| log.redact.contains(name);
        let mut origin = Vec::new();
        for (key, value) in [
            (&b",\"node\":"[..], &node.name),
            (b",\"region\":", &node.region),
            (b",\"config\":", &revision.0),
        ] {
            origin.extend_from_slice(key);
            json::write_string(&mut origin, value.as_bytes(), FIELD_MAX);
        }

        let shown = |name: &HeaderName| {
            let mut key = Vec::new();
            json::write_string(&mut key, name.as_str().as_bytes(), FIELD_MAX);
            key.push(b':');
            LoggedHeader {
                name: name.clone(),
                key: key.into(),
                redacted: redacted(name),
            }
        };

        let is_written = log.to != AccessLogTarget::Off;
        let (success, errors) = if is_written || is_exported {
            (
                SamplingRate::from_ratio(log.success),
                SamplingRate::from_ratio(log.errors),
            )
        } else {
            (SamplingRate(0), SamplingRate(0))
        };

        let format = if is_written {
            log.format
                .as_ref()
                .map(|format| LineFormat::new(format, log, node))
        } else {
            None
        };

        let exported_text = collector
            .and_then(|otlp| otlp.log_format.as_ref())
            .map(|format| LineFormat::new(format, log, node));
        let exported_fields = collector
            .and_then(|otlp| otlp.log_fields.as_ref())
            .map(|format| LineFormat::new(format, log, node));

        let span_attributes = otlp
            .and_then(|otlp| otlp.span_attributes.as_ref())
            .map(|format| LineFormat::new(format, log, node));
        let named = [&format, &span_attributes, &exported_text, &exported_fields]
            .into_iter()
            .flatten()
            .flat_map(LineFormat::headers);

        let selected = [&header::USER_AGENT]
            .into_iter()
            .chain(&log.headers)
            .chain(named)
            .cloned()
            .collect();
        let needs_headers =
            success != SamplingRate(0) || errors != SamplingRate(0) || span_attributes.is_some();

        Self {
            success,
            errors,
            selected: if needs_headers {
                selected
            } else {
                Box::default()
            },
            span_attributes,
            writes_default_line: is_written && format.is_none(),
            has_other_forms: is_exported || format.is_some(),
            format,
            is_exported,
            exported_text,
            exported_fields,
            revision: revision.0.clone(),
            origin: origin.into(),
            headers: log.headers.iter().map(shown).collect(),
            claims: log.claims.iter().cloned().collect(),
            query: QueryRedaction::new(log),
            host: !redacted(&header::HOST),
            user_agent: !redacted(&header::USER_AGENT),
        }
    }

    /// Whether to log a request. A request that the node has refused counts as an error whatever
    /// its status, which is always 200 for gRPC.
    #[inline]
    pub fn wants(&self, status: StatusCode, refused: bool, random_bits: u64) -> bool {
        let share = if status.as_u16() < 400 && !refused {
            self.success
        } else {
            self.errors
        };
        random_bits >> 32 < share.0
    }

    /// Copies the request headers that the access log line may contain, because the request is gone
    /// when the line is written. The result is empty if no requests are logged.
    #[inline]
    pub fn select_headers(&self, headers: &HeaderMap) -> HeaderMap {
        let mut kept = HeaderMap::new();
        for name in &self.selected {
            if kept.contains_key(name) {
                continue;
            }
            for value in headers.get_all(name) {
                if name == header::REFERER {
                    kept.append(name, self.query.shown_url(value));
                } else {
                    kept.append(name, value.clone());
                }
            }
        }

        kept
    }

    /// Appends a request's access log line in the default JSON format, and a line feed.
    #[inline]
    pub(super) fn encode(&self, line: &AccessLogLine<'_>, out: &mut Vec<u8>) {
        encode_request(line, self.shown_host_of(line), &self.origin, out);
        encode_notes(line, out);
        encode_caller(line, out);
        self.encode_selected(line, out);
        out.extend_from_slice(b"}\n");
    }

    /// Appends the user agent, and the headers and claims that are configured to be logged.
    #[inline(always)]
    pub(super) fn encode_selected(&self, line: &AccessLogLine<'_>, out: &mut Vec<u8>) {
        if let Some(user_agent) = line.headers.get(&header::USER_AGENT) {
            out.extend_from_slice(b",\"ua\":");
            json::write_string(
                out,
                if self.user_agent {
                    user_agent.as_bytes()
                } else {
                    REDACTED.as_bytes()
                },
                FIELD_MAX,
            );
        }

        self.headers(line.headers, out);
        self.claims(line.identity, out);
    }

    pub(super) fn origin(&self) -> &[u8] {
        &self.origin
    }

    #[inline]
    pub(super) fn shown_host_of<'a>(&self, line: &AccessLogLine<'a>) -> Option<&'a str> {
        line.host.map(|host| self.shown_host(host))
    }

    pub fn revision(&self) -> &str {
        &self.revision
    }

    #[inline]
    pub(crate) fn shown_host<'a>(&self, host: &'a str) -> &'a str {
        if self.host { host } else { REDACTED }
    }

    pub(crate) fn shown_user_agent<'a>(&self, headers: &'a HeaderMap) -> Option<Cow<'a, str>> {
        let value = headers.get(&header::USER_AGENT)?;
        Some(if self.user_agent {
            String::from_utf8_lossy(value.as_bytes())
        } else {
            REDACTED.into()
        })
    }

    /// Returns the request headers that are configured to be logged, each with its values. Those of
    /// redacted headers are replaced.
    pub(crate) fn shown_headers<'a>(
        &'a self,
        headers: &'a HeaderMap,
    ) -> impl Iterator<Item = (&'a HeaderName, Vec<Cow<'a, str>>)> {
        self.headers
            .iter()
            .filter(|shown| headers.contains_key(&shown.name))
            .map(|shown| {
                let values = headers
                    .get_all(&shown.name)
                    .iter()
                    .map(|value| String::from_utf8_lossy(value.as_bytes()));
                (
                    &shown.name,
                    if shown.redacted {
                        vec![REDACTED.into()]
                    } else {
                        values.collect()
                    },
                )
            })
    }

    /// Returns the caller's JWT claims that are configured to be logged, with their values.
    #[inline]
    pub(crate) fn shown_claims<'a>(
        &'a self,
        identity: Option<&'a Identity>,
    ) -> impl Iterator<Item = (&'a str, Cow<'a, str>)> {
        self.claims
            .iter()
            .filter_map(move |name| Some((&**name, identity?.claims.text(name)?)))
    }

    /// Whether refused requests are logged at all.
    pub fn wants_errors(&self) -> bool {
        self.errors != SamplingRate(0)
    }

    /// Appends the log line for requests that could not be parsed. The line has no method, path or
    /// headers, because those are unknown.
    pub(super) fn encode_unreadable(&self, line: &UnreadableLine<'_>, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{\"ts\":\"");
        timestamp(out, line.wall);
        out.extend_from_slice(b"\",\"level\":\"warn\",\"msg\":\"request refused unread\"");
        optional(out, b",\"request_id\":", line.request_id);
        out.extend_from_slice(&self.origin);
        if let Some(status) = line.cause.status {
            count(out, b",\"status\":", status.as_u16().into());
        }

        field(out, b",\"error_code\":", line.cause.code.as_str());
        field(out, b",\"reason\":", line.cause.reason);
        count(out, b",\"count\":", line.count);
        if let Some(client_ip) = line.client_ip {
            unescaped(
                out,
                b",\"client_ip\":\"",
                address_text(client_ip).as_bytes(),
            );
        }

        field(out, b",\"proto\":", line.cause.proto);
        out.extend_from_slice(b"}\n");
    }

    #[inline]
    pub(super) fn claims(&self, identity: Option<&Identity>, out: &mut Vec<u8>) {
        let mut separator: &[u8] = b",\"claims\":{";
        for (name, value) in self.shown_claims(identity) {
            out.extend_from_slice(separator);
            json::write_string(out, name.as_bytes(), FIELD_MAX);
            out.push(b':');
            json::write_string(out, value.as_bytes(), FIELD_MAX);
            separator = b",";
        }

        if separator == b"," {
            out.push(b'}');
        }
    }

    #[inline]
    pub(super) fn headers(&self, headers: &HeaderMap, out: &mut Vec<u8>) {
        let mut separator: &[u8] = b",\"headers\":{";
        for shown in &self.headers {
            let mut values = headers.get_all(&shown.name).iter();
            let Some(first) = values.next() else { continue };
            out.extend_from_slice(separator);
            out.extend_from_slice(&shown.key);

            match values.next() {
                _ if shown.redacted => json::write_string(out, REDACTED.as_bytes(), FIELD_MAX),
                None => json::write_string(out, first.as_bytes(), FIELD_MAX),
                Some(second) => json::write_string(
                    out,
                    &joined([first, second].into_iter().chain(values)),
                    FIELD_MAX,
                ),
            }

            separator = b",";
        }

        if separator == b"," {
            out.push(b'}');
        }
    }
}

/// Begins a line, with the fields up to `retries`. `host` is the line's host as it may be shown,
/// and `origin` has the fields that name the node.
#[inline(always)]
pub(super) fn encode_request(
    line: &AccessLogLine<'_>,
    host: Option<&str>,
    origin: &[u8],
    out: &mut Vec<u8>,
) {
    out.extend_from_slice(b"{\"ts\":\"");
    timestamp(out, line.wall);
    out.extend_from_slice(b"\",\"level\":\"");
    out.extend_from_slice(level(line.status).as_bytes());
    match line.delivery {
        None => out.extend_from_slice(b"\",\"msg\":\"request\""),
        Some(delivery) => delivery.encode(out),
    }

    field(out, b",\"request_id\":", line.request_id);
    if let Some(trace) = line.trace {
        unescaped(out, b",\"trace_id\":\"", trace.trace_id.text().digits());
        unescaped(out, b",\"span_id\":\"", trace.span_id.text().digits());

        // Without a parent the trace id was created here, and only this line has it.
        optional(
            out,
            b",\"parent_span_id\":",
            trace.parent_id.map(|parent| parent.text()).as_deref(),
        );
    }

    out.extend_from_slice(origin);
    field(out, b",\"method\":", line.method);
    optional(out, b",\"host\":", host);
    field(out, b",\"path\":", without_query(line.path));
    optional(out, b",\"route\":", line.route);
    count(out, b",\"status\":", line.status.as_u16().into());
    optional(out, b",\"error_code\":", line.error_code);
    count(out, b",\"bytes_in\":", line.bytes_in);
    count(out, b",\"bytes_out\":", line.bytes_out);
    millis(out, b",\"dur_ms\":", line.duration);
    if let Some(duration) = line.upstream_duration {
        millis(out, b",\"upstream_ms\":", duration);
    }

    optional(out, b",\"service\":", line.service);
    optional(out, b",\"upstream\":", line.upstream);
    count(out, b",\"retries\":", line.retries.into());
}

/// Appends the fields that few requests have.
#[inline(always)]
pub(super) fn encode_notes(line: &AccessLogLine<'_>, out: &mut Vec<u8>) {
    attempts::encode(line.attempts, out);
    if let Some((result, not_stored)) = line.cache {
        field(out, b",\"cache\":", result);
        optional(out, b",\"not_stored\":", not_stored);
    }

    optional(out, b",\"body_problem\":", line.body_problem);
    if let Some(rules) = line.rules {
        for (name, value) in rules.fields() {
            field(out, format!(",\"{name}\":").as_bytes(), &value);
        }
    }

    if let Some((cost, basis)) = line.cost {
        count(out, b",\"cost\":", cost);
        field(out, b",\"cost_basis\":", basis);
    }
}

/// Appends the limit that has refused the caller, who that is, and how it is connected.
#[inline(always)]
pub(super) fn encode_caller(line: &AccessLogLine<'_>, out: &mut Vec<u8>) {
    optional(out, b",\"limit\":", line.limit);
    optional(out, b",\"client\":", line.client);
    optional(out, b",\"key\":", line.key);

    let peer = address_text(line.peer_ip);
    unescaped(out, b",\"peer_ip\":\"", peer.as_bytes());
    let client = if line.client_ip == line.peer_ip {
        peer
    } else {
        address_text(line.client_ip)
    };

    unescaped(out, b",\"client_ip\":\"", client.as_bytes());
    optional(out, b",\"tls\":", line.tls);
    field(out, b",\"proto\":", line.proto);
}

#[inline(always)]
pub(super) fn without_query(path: &str) -> &str {
    &path[..memchr::memchr(b'?', path.as_bytes()).unwrap_or(path.len())]
}

/// Joins several values of one header as RFC 9110 specifies. Stops when the result will be
/// truncated anyway.
pub(super) fn joined<'a>(values: impl Iterator<Item = &'a HeaderValue>) -> Vec<u8> {
    let mut joined = Vec::new();
    for value in values {
        if !joined.is_empty() {
            joined.extend_from_slice(b", ");
        }

        joined.extend_from_slice(value.as_bytes());
        if joined.len() > FIELD_MAX {
            break;
        }
    }

    joined
}

impl SamplingRate {
    fn from_ratio(ratio: Ratio) -> Self {
        Self((ratio.0 * (1u64 << 32) as f64).round() as u64)
    }
}

#[inline]
pub(crate) fn level(status: StatusCode) -> &'static str {
    match status.as_u16() {
        ..400 => "info",
        400..500 => "warn",
        500.. => "error",
    }
}

#[inline]
pub(super) fn field(out: &mut Vec<u8>, key: &[u8], value: &str) {
    out.extend_from_slice(key);
    json::write_string(out, value.as_bytes(), FIELD_MAX);
}

/// Appends a JSON field with a value that shoal has written itself, and that needs no escapes. The
/// opening quote is part of `key`.
#[inline]
fn unescaped(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    out.extend_from_slice(key);
    out.extend_from_slice(value);
    out.push(b'"');
}

#[inline]
pub(super) fn optional(out: &mut Vec<u8>, key: &[u8], value: Option<&str>) {
    if let Some(value) = value {
        field(out, key, value);
    }
}

#[inline]
pub(super) fn count(out: &mut Vec<u8>, key: &[u8], value: u64) {
    out.extend_from_slice(key);
    json::write_number(out, value);
}

/// Appends milliseconds with three decimals.
#[inline]
pub(super) fn millis(out: &mut Vec<u8>, key: &[u8], duration: Duration) {
    let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    count(out, key, micros / 1000);
    out.push(b'.');
    json::write_digits::<3>(out, (micros % 1000) as u32);
}

/// Appends a time in the form of RFC 3339, in UTC with milliseconds: `2026-11-24T06:46:01.123Z`.
/// Times before 1970 become 1970.
#[inline]
pub fn timestamp(out: &mut Vec<u8>, wall: SystemTime) {
    let time = utc(wall);
    let mut text = *b"0000-00-00T00:00:00.000Z";
    json::fill_digits(&mut text[0..4], time.year() as u32);
    json::fill_digits(&mut text[5..7], time.month() as u32);
    json::fill_digits(&mut text[8..10], time.day() as u32);
    json::fill_digits(&mut text[11..13], time.hour() as u32);
    json::fill_digits(&mut text[14..16], time.minute() as u32);
    json::fill_digits(&mut text[17..19], time.second() as u32);
    json::fill_digits(&mut text[20..23], time.millisecond() as u32);
    out.extend_from_slice(&text);
}

/// Returns the date and time in UTC, from 1970 to the end of 9999.
#[inline]
pub(super) fn utc(wall: SystemTime) -> DateTime {
    const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
    EPOCH.saturating_add(unix_time(wall))
}

#[cfg(test)]
mod tests;
