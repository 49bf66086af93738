//! Encodes an access log line in a custom format: as JSON with the configured fields, or as text
//! from a template.
//!
//! In a text line, bytes of a value that would end the line, a quoted string or a column are
//! escaped as `\xHH`, as nginx does. A missing value is `-`. Values are bounded and redacted as in
//! the default line.

use super::{
    attempts,
    line::{
        AccessLogLine, AccessLogPolicy, FIELD_MAX, REDACTED, UnreadableLine, joined, level, millis,
        timestamp, utc,
    },
    query::QueryRedaction,
};
use config::{AccessLogConfig, AccessLogFormat, LogField, LogPart, NodeConfig};
use http::HeaderName;
use protocol::json;
use std::{
    borrow::Cow,
    sync::Arc,
    time::{Duration, SystemTime},
};

/// Characters that, like the space, count as column separators of a log line if its template has
/// them outside quotation marks.
const SEPARATORS: &[u8] = b",;|]'";

#[derive(Debug)]
pub struct LineFormat {
    format: AccessLogFormat,
    redact: Vec<HeaderName>,
    query: QueryRedaction,
    node: Arc<str>,
    region: Arc<str>,
    /// The column separators of the log format. They are escaped in values that stand outside
    /// quotation marks.
    separators: Vec<u8>,
}

#[derive(Clone, Copy)]
pub enum Logged<'a> {
    Request(&'a AccessLogLine<'a>),
    Unreadable(&'a UnreadableLine<'a>),
}

pub(crate) enum FieldValue<'a> {
    Text(Cow<'a, [u8]>),
    /// A timestamp, which shoal has written and which needs no escapes.
    Time(Vec<u8>),
    /// A log field's number, list or object, encoded as JSON.
    Json(Vec<u8>),
}

impl LineFormat {
    pub(super) fn new(format: &AccessLogFormat, log: &AccessLogConfig, node: &NodeConfig) -> Self {
        let mut separators = vec![b' '];
        if let AccessLogFormat::Line(template) = format {
            let literals = template.parts.iter().filter_map(|part| {
                if let LogPart::Literal(text) = part {
                    Some(&**text)
                } else {
                    None
                }
            });
            separators.extend(
                literals
                    .collect::<String>()
                    .split('"')
                    .step_by(2)
                    .flat_map(str::bytes)
                    .filter(|it| SEPARATORS.contains(it)),
            );
        }

        Self {
            format: format.clone(),
            redact: log.redact.clone(),
            query: QueryRedaction::new(log),
            node: node.name.clone(),
            region: node.region.clone(),
            separators,
        }
    }

    /// Returns the request headers that the log format reads.
    pub(super) fn headers(&self) -> Vec<&HeaderName> {
        let parts: Vec<_> = match &self.format {
            AccessLogFormat::Fields(fields) => fields
                .iter()
                .flat_map(|(_, template)| &template.parts)
                .collect(),
            AccessLogFormat::Line(template) => template.parts.iter().collect(),
        };

        parts
            .into_iter()
            .filter_map(|part| {
                if let LogPart::Header(name) = part {
                    Some(name)
                } else {
                    None
                }
            })
            .collect()
    }

    /// Appends an access log line in the configured format, and a line feed.
    pub(super) fn encode(&self, policy: &AccessLogPolicy, logged: Logged<'_>, out: &mut Vec<u8>) {
        match &self.format {
            AccessLogFormat::Line(template) => {
                self.encode_text(&template.parts, policy, logged, out)
            }
            AccessLogFormat::Fields(_) => {
                out.push(b'{');
                let begun = out.len();
                self.each_field(policy, logged, |name, value| {
                    out.extend((out.len() > begun).then_some(b','));
                    json::write_string(out, name.as_bytes(), FIELD_MAX);
                    out.push(b':');
                    match value {
                        FieldValue::Json(json) => out.extend_from_slice(&json),
                        text => json::write_string(out, text.bytes(), FIELD_MAX),
                    }
                });

                out.push(b'}');
            }
        }

        out.push(b'\n');
    }

    /// Returns the formatted log line without its line feed.
    pub fn text(&self, policy: &AccessLogPolicy, logged: Logged<'_>) -> String {
        let line = written(|out| self.encode(policy, logged, out));
        String::from_utf8_lossy(&line[..line.len() - 1]).into_owned()
    }

    /// Calls `visit` for each field of the configured log format that has a value.
    pub(crate) fn each_field(
        &self,
        policy: &AccessLogPolicy,
        logged: Logged<'_>,
        mut visit: impl FnMut(&str, FieldValue<'_>),
    ) {
        let AccessLogFormat::Fields(fields) = &self.format else {
            return;
        };

        for (name, template) in fields {
            if let Some(value) = self.member(&template.parts, policy, logged) {
                visit(name, value);
            }
        }
    }

    fn encode_text(
        &self,
        parts: &[LogPart],
        policy: &AccessLogPolicy,
        logged: Logged<'_>,
        out: &mut Vec<u8>,
    ) {
        let mut is_quoted = false;
        for part in parts {
            if let LogPart::Literal(literal) = part {
                is_quoted ^= literal.matches('"').count() % 2 == 1;
                out.extend_from_slice(literal.as_bytes());
                continue;
            }

            match self
                .value(part, policy, logged)
                .filter(|value| !value.bytes().is_empty())
            {
                None => out.push(b'-'),
                Some(FieldValue::Time(time)) => out.extend_from_slice(&time),
                Some(value) => write_escaped(
                    value.bytes(),
                    if is_quoted { &[] } else { &self.separators },
                    out,
                ),
            }
        }
    }

    /// Renders the value of one field of a configured JSON log format. A value that is a single
    /// placeholder keeps its type, and is `None` if the placeholder has no value.
    fn member<'a>(
        &'a self,
        parts: &'a [LogPart],
        policy: &'a AccessLogPolicy,
        logged: Logged<'a>,
    ) -> Option<FieldValue<'a>> {
        if let [only] = parts {
            return self.value(only, policy, logged);
        }

        let mut text = Vec::new();
        for part in parts {
            text.extend_from_slice(
                self.value(part, policy, logged)
                    .as_ref()
                    .map_or(b"-", FieldValue::bytes),
            );
        }

        Some(FieldValue::Text(text.into()))
    }

    fn value<'a>(
        &'a self,
        part: &'a LogPart,
        policy: &'a AccessLogPolicy,
        logged: Logged<'a>,
    ) -> Option<FieldValue<'a>> {
        let wall = match logged {
            Logged::Request(line) => line.wall,
            Logged::Unreadable(line) => line.wall,
        };

        match (part, logged) {
            (LogPart::Literal(literal), _) => text(&**literal),
            (LogPart::Field(LogField::Ts), _) => {
                Some(FieldValue::Time(written(|out| timestamp(out, wall))))
            }
            (LogPart::Field(LogField::Time), _) => {
                Some(FieldValue::Time(common_log_time(wall).into()))
            }
            (LogPart::Field(LogField::Node), _) => text(&*self.node),
            (LogPart::Field(LogField::Region), _) => text(&*self.region),
            (LogPart::Field(LogField::Config), _) => text(policy.revision()),
            (LogPart::Field(LogField::Query), Logged::Request(line)) => {
                text(self.query.shown(line.query?))
            }
            (
                LogPart::Field(LogField::Target),
                Logged::Request(
                    line @ AccessLogLine {
                        query: Some(query), ..
                    },
                ),
            ) => text(format!(
                "{}?{}",
                line.path.split('?').next().unwrap_or_default(),
                self.query.shown(query)
            )),
            (LogPart::Field(field), Logged::Request(line)) => request_field(*field, line, policy),
            (LogPart::Field(field), Logged::Unreadable(line)) => unreadable_field(*field, line),
            (_, Logged::Unreadable(_)) => None,
            (LogPart::Header(name), Logged::Request(line)) if !line.headers.contains_key(name) => {
                None
            }
            (LogPart::Header(name), _) if self.redact.contains(name) => text(REDACTED),
            (LogPart::Header(name), Logged::Request(line)) => Some(FieldValue::Text(
                joined(line.headers.get_all(name).iter()).into(),
            )),
            (LogPart::Claim(name), Logged::Request(line)) => {
                text(line.identity?.claims.text(name)?)
            }
            (LogPart::Attribute(name), Logged::Request(line)) => {
                text(line.identity?.client.attribute(name)?.to_string())
            }
            (LogPart::Certificate(field), Logged::Request(line)) => {
                text(line.identity?.certificate_field(*field)?)
            }
        }
    }
}

fn request_field<'a>(
    field: LogField,
    line: &'a AccessLogLine<'a>,
    policy: &'a AccessLogPolicy,
) -> Option<FieldValue<'a>> {
    match field {
        LogField::Level => text(level(line.status)),
        LogField::Msg => text("request"),
        LogField::RequestId => text(line.request_id),
        LogField::TraceId => Some(FieldValue::Text(
            line.trace?.trace_id.text().digits().to_vec().into(),
        )),
        LogField::SpanId => Some(FieldValue::Text(
            line.trace?.span_id.text().digits().to_vec().into(),
        )),
        LogField::ParentSpanId => Some(FieldValue::Text(
            line.trace?.parent_id?.text().digits().to_vec().into(),
        )),
        LogField::Method => text(line.method),
        LogField::Host => text(policy.shown_host(line.host?)),
        LogField::Path | LogField::Target => text(
            line.path
                .split_once('?')
                .map_or(line.path, |(path, _)| path),
        ),
        LogField::Route => text(line.route?),
        LogField::Status => number(line.status.as_u16().into()),
        LogField::ErrorCode => text(line.error_code?),
        LogField::BytesIn => number(line.bytes_in),
        LogField::BytesOut => number(line.bytes_out),
        LogField::DurMs => Some(milliseconds(line.duration)),
        LogField::UpstreamMs => line.upstream_duration.map(milliseconds),
        LogField::DurS => Some(milliseconds(line.duration / 1000)),
        LogField::UpstreamS => Some(milliseconds(line.upstream_duration? / 1000)),
        LogField::Service => text(line.service?),
        LogField::Upstream => text(line.upstream?),
        LogField::Retries => number(line.retries.into()),
        LogField::Attempts => without_key(|out| attempts::encode(line.attempts, out)),
        LogField::Cache => text(line.cache?.0),
        LogField::NotStored => text(line.cache?.1?),
        LogField::BodyProblem => text(line.body_problem?),
        LogField::Condition => text(line.rules?.condition_place()?),
        LogField::ConditionError => text(line.rules?.condition_error.as_deref()?),
        LogField::Mirrors => text(line.rules?.mirrors()?),
        LogField::Processors => text(line.rules?.processors()?),
        LogField::Lookups => text(line.rules?.lookups()?),
        LogField::LookupError => text(line.rules?.lookup_error.as_deref()?),
        LogField::ProcessorError => text(line.rules?.processor_error.as_deref()?),
        LogField::Login => text(line.rules?.login.as_deref()?),
        LogField::TunnelEnd => text(line.rules?.tunnel_end?),
        LogField::Hint => text(&*line.rules?.hint.as_ref()?.text),
        LogField::Ban => text(line.rules?.ban.as_deref()?),
        LogField::Cost => number(line.cost?.0),
        LogField::CostBasis => text(line.cost?.1),
        LogField::Limit => text(line.limit?),
        LogField::Client => text(line.client?),
        LogField::Key => text(line.key?),
        LogField::PeerIp => text(line.peer_ip.to_string()),
        LogField::ClientIp => text(line.client_ip.to_string()),
        LogField::Tls => text(line.tls?),
        LogField::Proto => text(line.proto),
        LogField::Scheme => text(line.scheme.as_str()),
        LogField::Listener => text(line.listener),
        LogField::Sni => text(line.sni?),
        LogField::Ua => text(policy.shown_user_agent(line.headers)?),
        LogField::Headers => without_key(|out| policy.headers(line.headers, out)),
        LogField::Claims => without_key(|out| policy.claims(line.identity, out)),
        LogField::Ts
        | LogField::Time
        | LogField::Node
        | LogField::Region
        | LogField::Config
        | LogField::Reason
        | LogField::Count
        | LogField::Query => None,
    }
}

fn unreadable_field<'a>(field: LogField, line: &UnreadableLine<'a>) -> Option<FieldValue<'a>> {
    match field {
        LogField::Level => text("warn"),
        LogField::Msg => text("request refused unread"),
        LogField::RequestId => text(line.request_id?),
        LogField::Status => number(line.cause.status?.as_u16().into()),
        LogField::ErrorCode => text(line.cause.code.as_str()),
        LogField::Reason => text(line.cause.reason),
        LogField::Count => number(line.count),
        LogField::ClientIp => text(line.client_ip?.to_string()),
        LogField::Proto => text(line.cause.proto),
        _ => None,
    }
}

impl FieldValue<'_> {
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text,
            Self::Time(bytes) | Self::Json(bytes) => bytes,
        }
    }
}

#[expect(
    clippy::unnecessary_wraps,
    reason = "it ends the arms of matches whose other arms may have no value"
)]
fn text<'a>(value: impl Into<Cow<'a, str>>) -> Option<FieldValue<'a>> {
    Some(FieldValue::Text(match value.into() {
        Cow::Borrowed(text) => text.as_bytes().into(),
        Cow::Owned(text) => text.into_bytes().into(),
    }))
}

#[expect(clippy::unnecessary_wraps, reason = "like `text`")]
fn number(value: u64) -> Option<FieldValue<'static>> {
    Some(FieldValue::Json(written(|out| {
        json::write_number(out, value)
    })))
}

fn milliseconds(duration: Duration) -> FieldValue<'static> {
    FieldValue::Json(written(|out| millis(out, b"", duration)))
}

/// Returns the value, without its key, of the JSON field that `write` appends to a default log
/// line. `None` if it appends nothing.
fn without_key(write: impl FnOnce(&mut Vec<u8>)) -> Option<FieldValue<'static>> {
    let mut member = written(write);
    Some(FieldValue::Json(
        member.split_off(memchr::memchr(b':', &member)? + 1),
    ))
}

fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out);
    out
}

fn write_escaped(value: &[u8], separators: &[u8], out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";

    for &byte in value.iter().take(FIELD_MAX) {
        if matches!(byte, b' '..=b'~')
            && !matches!(byte, b'"' | b'\\')
            && !separators.contains(&byte)
        {
            out.push(byte);
        } else {
            out.extend_from_slice(&[
                b'\\',
                b'x',
                DIGITS[usize::from(byte >> 4)],
                DIGITS[usize::from(byte & 15)],
            ]);
        }
    }
}

/// Formats a time as in the Common Log Format: `24/Nov/2026:06:46:01 +0000`.
fn common_log_time(wall: SystemTime) -> String {
    utc(wall).strftime("%d/%b/%Y:%H:%M:%S +0000").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn the_time_is_that_of_the_common_log_format() {
        assert_eq!(
            common_log_time(UNIX_EPOCH + Duration::from_secs(1_795_502_761)),
            "24/Nov/2026:06:46:01 +0000"
        );
    }
}
