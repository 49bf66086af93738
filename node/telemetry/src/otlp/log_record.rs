//! Encodes access log lines as OpenTelemetry log records.
//!
//! A record has the same fields as the line, redacted in the same way. A field gets its name from
//! OpenTelemetry's conventions if they define one. Other fields keep their access log name, with
//! the prefix `shoal.`.

use super::{
    ITEMS,
    attributes::Attributes,
    nanos,
    protobuf::{AttributeValue, attribute, attribute_with, bytes, fixed64, message, number, value},
};
use crate::access_log::{
    AccessLogLine, AccessLogPolicy, AttemptRecord, FieldValue, Logged, UnreadableLine, level,
};
use std::time::{Duration, SystemTime};

/// The field of `LogRecord` that has the attributes.
const ATTRIBUTES: u8 = 6;

/// Appends the line of a request as a field of `ScopeLogs`.
pub(crate) fn encode_line(policy: &AccessLogPolicy, line: &AccessLogLine<'_>, out: &mut Vec<u8>) {
    let path = line
        .path
        .split_once('?')
        .map_or(line.path, |(path, _)| path);

    let status = line.status.as_u16();
    let chosen = policy
        .exported_text
        .as_ref()
        .map(|format| format.text(policy, Logged::Request(line)));
    let text = chosen.unwrap_or_else(|| format!("{} {path} {status}", line.method));
    record(out, line.wall, level(line.status), &text, |out| {
        if let Some(trace) = line.trace {
            bytes(out, 9, trace.trace_id.bytes());
            bytes(out, 10, trace.span_id.bytes());
        }

        let mut to = Attributes {
            out,
            field: ATTRIBUTES,
        };
        if let Some(fields) = &policy.exported_fields {
            return fields.each_field(policy, Logged::Request(line), |name, value| {
                chosen_attribute(name, &value, &mut to)
            });
        }

        to.own("request_id", Some(line.request_id));
        to.own(
            "parent_span_id",
            line.trace
                .and_then(|trace| trace.parent_id)
                .map(|parent| parent.text())
                .as_deref(),
        );
        to.own("config", Some(policy.revision()));
        to.method(line.method);
        to.server(line.host.map(|host| policy.shown_host(host)));
        to.text("url.path", Some(path));
        to.own("route", line.route);
        to.number("http.response.status_code", status);
        to.own("error_code", line.error_code);
        to.number("http.request.body.size", line.bytes_in);
        to.number("http.response.body.size", line.bytes_out);
        to.decimal("shoal.dur_ms", millis(line.duration));

        if let Some(duration) = line.upstream_duration {
            to.decimal("shoal.upstream_ms", millis(duration));
        }

        to.own("service", line.service);
        to.own("upstream", line.upstream);
        to.number("shoal.retries", line.retries);
        attempts(line.attempts, &mut to);
        to.own("cache", line.cache.map(|(result, _)| result));
        to.own("not_stored", line.cache.and_then(|(_, why)| why));
        to.own("body_problem", line.body_problem);

        if let Some(rules) = line.rules {
            for (name, value) in rules.fields() {
                to.own(name, Some(&value));
            }
        }

        if let Some((cost, _)) = line.cost {
            to.number("shoal.cost", cost);
        }

        to.own("cost_basis", line.cost.map(|(_, basis)| basis));
        to.own("limit", line.limit);
        to.own("client", line.client);
        to.own("key", line.key);
        to.caller(line.client_ip, line.peer_ip);
        to.text(
            "tls.protocol.version",
            line.tls.map(|version| version.trim_start_matches("TLSv")),
        );
        to.text(
            "network.protocol.version",
            Some(line.proto.trim_start_matches("HTTP/")),
        );
        to.text(
            "user_agent.original",
            policy.shown_user_agent(line.headers).as_deref(),
        );

        for (name, values) in policy.shown_headers(line.headers) {
            to.texts(
                &format!("http.request.header.{name}"),
                values.iter().map(|value| &**value),
            );
        }

        for (name, claim) in policy.shown_claims(line.identity) {
            to.text(&format!("shoal.claims.{name}"), Some(&claim));
        }
    });
}

/// Appends a configured log field as an attribute. Numbers stay numbers; lists and objects become
/// their JSON.
pub(super) fn chosen_attribute(name: &str, value: &FieldValue<'_>, to: &mut Attributes<'_>) {
    let text = String::from_utf8_lossy(value.bytes());
    match (value, text.parse::<u64>(), text.parse::<f64>()) {
        (FieldValue::Json(_), Ok(number), _) => to.number(name, number),
        (FieldValue::Json(_), _, Ok(number)) => to.decimal(name, number),
        _ => to.text(name, Some(&text)),
    }
}

/// Appends the log record for requests that could not be parsed.
pub(crate) fn encode_unreadable_line(
    policy: &AccessLogPolicy,
    line: &UnreadableLine<'_>,
    out: &mut Vec<u8>,
) {
    record(out, line.wall, "warn", "request refused unread", |out| {
        let mut to = Attributes {
            out,
            field: ATTRIBUTES,
        };
        to.own("request_id", line.request_id);
        to.own("config", Some(policy.revision()));
        if let Some(status) = line.cause.status {
            to.number("http.response.status_code", status.as_u16());
        }

        to.own("error_code", Some(line.cause.code.as_str()));
        to.own("reason", Some(line.cause.reason));
        to.number("shoal.count", line.count);
        to.text(
            "client.address",
            line.client_ip.map(|address| address.to_string()).as_deref(),
        );
        to.text(
            "network.protocol.version",
            Some(line.cause.proto.trim_start_matches("HTTP/")),
        );
    });
}

/// Appends the log record for an entry of the audit log. Its text is the whole line.
pub(crate) fn encode_audit_line(wall: SystemTime, line: &str, out: &mut Vec<u8>) {
    record(out, wall, "info", line, |_| {});
}

fn record(
    out: &mut Vec<u8>,
    wall: SystemTime,
    level: &str,
    text: &str,
    details: impl FnOnce(&mut Vec<u8>),
) {
    // Numbers of `SeverityNumber`.
    let severity = match level {
        "info" => 9,
        "warn" => 13,
        _ => 17,
    };

    message(out, ITEMS, |out| {
        fixed64(out, 1, nanos(wall));
        number(out, 2, severity);
        bytes(out, 3, level.as_bytes());
        message(out, 5, |out| value(out, AttributeValue::Text(text)));
        details(out);
        fixed64(out, 11, nanos(wall));
    });
}

/// Appends the attribute `shoal.attempts`, or nothing if there are no attempts, as in the access
/// log.
fn attempts(attempts: &[AttemptRecord], to: &mut Attributes<'_>) {
    if attempts.is_empty() {
        return;
    }

    // A list of maps: `AnyValue.array_value` with `AnyValue.kvlist_value`.
    attribute_with(to.out, to.field, "shoal.attempts", |out| {
        message(out, 5, |out| {
            for attempt in attempts {
                message(out, 1, |out| {
                    message(out, 6, |out| {
                        attribute(out, 1, "upstream", AttributeValue::Text(&attempt.upstream));
                        attribute(
                            out,
                            1,
                            "outcome",
                            AttributeValue::Text(attempt.outcome.as_str()),
                        );

                        let status = attempt.outcome.status();
                        if let Some(status) = status {
                            attribute(out, 1, "status", AttributeValue::Number(status.into()));
                        }

                        attribute(
                            out,
                            1,
                            "duration_ms",
                            AttributeValue::Decimal(millis(attempt.duration)),
                        );
                    });
                });
            }
        });
    });
}

/// Converts a duration to milliseconds with three decimals, as in the access log.
fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}
