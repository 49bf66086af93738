//! Describes in sentences how one recent request was handled.

use api::requests::{RecentRequest, RequestAttempt};
use bodies::cost::CostBasis;
use cache::outcome::{CacheResult, NotStored};
use config::ErrorCode;

/// Describes a request as pairs of a topic and a sentence. A topic is empty if the sentence
/// continues the one before.
pub(crate) fn lines(record: &RecentRequest) -> Vec<(&'static str, String)> {
    let mut lines = vec![(
        "when",
        printable(&format!(
            "{}, on {} in region {}",
            record.ts, record.node, record.region
        )),
    )];
    lines.push(("caller", caller(record)));
    lines.push(("route", route(record)));
    lines.extend(
        record
            .login
            .as_deref()
            .map(|login| ("login", printable(login))),
    );
    lines.extend(
        record
            .tunnel_end
            .as_deref()
            .map(|end| ("ended", printable(end))),
    );
    lines.extend(ban(record).map(|line| ("ban", line)));
    lines.extend(condition(record).map(|line| ("rule", line)));
    lines.extend(limit(record).map(|line| ("limit", line)));
    lines.extend(with_error(&record.lookups, &record.lookup_error).map(|line| ("lookup", line)));
    lines.extend(
        with_error(&record.processors, &record.processor_error).map(|line| ("process", line)),
    );
    lines.extend(cache(record).map(|line| ("cache", line)));
    lines.extend(
        endpoints(record)
            .into_iter()
            .enumerate()
            .map(|(number, line)| (if number == 0 { "endpoint" } else { "" }, line)),
    );

    lines.extend(
        record
            .mirrors
            .as_deref()
            .map(|mirrors| ("mirror", outcomes(mirrors))),
    );

    lines.extend(
        record
            .body_problem
            .as_deref()
            .map(|problem| ("body", problem.replace(char::is_control, " "))),
    );
    lines.push(("response", response(record)));
    lines.extend(
        record
            .cause
            .as_deref()
            .map(|cause| ("cause", printable(cause))),
    );
    lines.extend(record.hint.as_deref().map(|hint| ("hint", printable(hint))));
    lines.extend(cost(record).map(|line| ("cost", line)));
    lines.push((
        "trace",
        or_dash(printable(record.trace_id.as_deref().unwrap_or_default())),
    ));

    lines
}

pub fn tell(record: &RecentRequest) -> String {
    let mut told = format!(
        "request {}: {}\n",
        printable(&record.request_id),
        request_line(record)
    );

    for (name, line) in lines(record) {
        told += &format!("  {name:<8}  {line}\n");
    }
    told
}

/// Formats the method, host and path of a request, such as `GET shop.example/stock/42`.
pub fn request_line(record: &RecentRequest) -> String {
    if record.method.is_empty() {
        return printable(&format!("connection from {}", record.client_ip));
    }

    printable(&format!(
        "{} {}{}",
        record.method,
        record.host.as_deref().unwrap_or_default(),
        record.path
    ))
}

/// Milliseconds with a unit, as in `3.1ms` or `2.04s`.
pub fn milliseconds(span: f64) -> String {
    match span {
        ..10.0 => format!("{span:.1}ms"),
        ..1_000.0 => format!("{span:.0}ms"),
        _ => format!("{:.2}s", span / 1_000.0),
    }
}

/// Escapes control characters for a terminal, because much of the text in a request's record comes
/// from the caller.
pub fn printable(text: &str) -> String {
    text.chars()
        .flat_map(|c| {
            if c.is_control() {
                c.escape_default().collect()
            } else {
                vec![c]
            }
        })
        .collect()
}

pub fn or_dash(text: String) -> String {
    if text.is_empty() { "-".into() } else { text }
}

fn caller(record: &RecentRequest) -> String {
    let address = &record.client_ip;
    printable(&match (&record.client, &record.key) {
        (Some(client), Some(key)) => format!("{address}, client {client} with {key}"),
        (Some(client), None) => format!("{address}, client {client}"),
        (None, _) => address.clone(),
    })
}

fn route(record: &RecentRequest) -> String {
    let Some(route) = &record.route else {
        return "no route matched".to_string();
    };

    let place = record
        .route_at
        .as_ref()
        .map(|place| format!(" ({place})"))
        .unwrap_or_default();

    let service = record
        .service
        .as_ref()
        .map(|service| format!(", to service {service}"))
        .unwrap_or_default();

    format!("{route}{place}{service}")
}

fn condition(record: &RecentRequest) -> Option<String> {
    let place = record.condition.as_ref()?;
    let what = record.condition_error.as_ref().map_or_else(
        || "evaluated to false".into(),
        |error| format!("failed: {error}"),
    );
    Some(printable(&format!(
        "{} ({place}) {what}",
        record.condition_text.as_deref().unwrap_or_default()
    )))
}

fn ban(record: &RecentRequest) -> Option<String> {
    let rule = record.ban.as_deref()?;
    let by = if rule == config::OPERATOR_BAN {
        "an operator".into()
    } else {
        format!("rule `{}`", printable(rule))
    };

    Some(if record.known_error_code() == Some(ErrorCode::Banned) {
        format!("the caller is banned by {by}")
    } else {
        format!("{by} would have rejected the caller (shadow mode)")
    })
}

/// Formats the results of a request's lookups or processors, followed by their error.
fn with_error(results: &Option<String>, error: &Option<String>) -> Option<String> {
    let error = error
        .as_deref()
        .map(|error| format!(" ({})", printable(error)))
        .unwrap_or_default();
    Some(outcomes(results.as_deref()?) + &error)
}

/// Formats the recorded outcomes of a request's mirrors or external processors for display:
/// `a=x,b=y` becomes `a: x, b: y`.
fn outcomes(pairs: &str) -> String {
    printable(pairs).replace('=', ": ").replace(',', ", ")
}

fn cost(record: &RecentRequest) -> Option<String> {
    let basis: CostBasis = record.cost_basis.as_deref()?.parse().ok()?;
    Some(format!("{} ({})", record.cost?, basis.text()))
}

fn limit(record: &RecentRequest) -> Option<String> {
    if let Some(name) = &record.limit {
        return Some(format!("rejected by {name}"));
    }

    let remaining = record.remaining.as_ref()?;
    Some(format!(
        "{} had {} of {} left",
        printable(&remaining.limit),
        remaining.left,
        remaining.of
    ))
}

fn cache(record: &RecentRequest) -> Option<String> {
    let result: CacheResult = record.cache.as_deref()?.parse().ok()?;
    let why = record
        .not_stored
        .as_deref()
        .and_then(|word| word.parse::<NotStored>().ok())
        .map(|why| format!("; not cached: {}", why.text()));

    Some(format!(
        "{}: {}{}",
        result.as_str(),
        result.text(),
        why.unwrap_or_default()
    ))
}

/// Describes the request's attempts at endpoints, one line each.
fn endpoints(record: &RecentRequest) -> Vec<String> {
    if record.attempts.is_empty() {
        // A single attempt that went well is not listed on its own.
        let Some(endpoint) = &record.upstream else {
            return Vec::new();
        };
        return vec![format!(
            "{endpoint} responded after {}",
            record.upstream_ms.map_or_else(|| "-".into(), milliseconds)
        )];
    }

    let line = |attempt: &RequestAttempt| {
        let status = attempt.status.unwrap_or_default();
        let outcome = match attempt.outcome.as_str() {
            "answered" => format!("responded with {status}"),
            "broken_off" => format!("responded with {status}, then aborted the response"),
            "refused" => "refused the connection".to_string(),
            "unreachable" => "was unreachable".to_string(),
            "connect_timeout" => "timed out while connecting".to_string(),
            "tls" => "failed the TLS handshake".to_string(),
            "name" => "did not resolve to an address".to_string(),
            "busy" => "had no connection available".to_string(),
            "closed" => "was closing the connection".to_string(),
            "reset" => "closed the connection after receiving the request".to_string(),
            "invalid" => "sent an invalid response".to_string(),
            "timeout" => "timed out before responding".to_string(),
            "cancelled" => "had not responded when the caller disconnected".to_string(),
            other => other.to_string(),
        };

        format!(
            "{} {outcome}, after {}",
            printable(&attempt.upstream),
            milliseconds(attempt.duration_ms)
        )
    };

    record.attempts.iter().map(line).collect()
}

fn response(record: &RecentRequest) -> String {
    let took = milliseconds(record.dur_ms);
    let Some(code) = record.error_code.as_deref() else {
        return format!("{}, after {took}", record.status);
    };

    // The first sentence says what happened; `shoal error` has the rest.
    let meaning = record.known_error_code().map(ErrorCode::explanation);
    let meaning = meaning.map(|meaning| {
        meaning
            .split_once(". ")
            .map_or(meaning, |(first, _)| first)
            .trim_end_matches('.')
    });
    let meaning = meaning
        .map(|meaning| format!(": {meaning}"))
        .unwrap_or_default();

    format!(
        "{} {}, after {took}{meaning}",
        record.status,
        printable(code)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_failed_request_is_told_with_all_its_attempts() {
        let record = json!({
            "ts": "2026-01-02T03:04:05.678Z",
            "request_id": "r-1",
            "trace_id": "t-1",
            "node": "eu-1",
            "region": "eu",
            "method": "GET",
            "host": "shop.example",
            "path": "/stock/42",
            "route": "stock",
            "route_at": "shop.toml:7",
            "service": "stock",
            "status": 200,
            "client_ip": "192.0.2.7",
            "client": "acme",
            "key": "k_1",
            "dur_ms": 44.2,
            "remaining": { "limit": "partner", "left": 37, "of": 100 },
            "attempts": [
                { "upstream": "10.0.0.9:80", "outcome": "refused", "duration_ms": 3.0 },
                {
                    "upstream": "10.0.0.7:80",
                    "outcome": "answered",
                    "status": 200,
                    "duration_ms": 41.0,
                },
            ],
        });

        let expected = "\
request r-1: GET shop.example/stock/42
  when      2026-01-02T03:04:05.678Z, on eu-1 in region eu
  caller    192.0.2.7, client acme with k_1
  route     stock (shop.toml:7), to service stock
  limit     partner had 37 of 100 left
  endpoint  10.0.0.9:80 refused the connection, after 3.0ms
            10.0.0.7:80 responded with 200, after 41ms
  response  200, after 44ms
  trace     t-1
";
        assert_eq!(
            tell(&serde_json::from_value(record).expect("a record")),
            expected
        );
    }

    #[test]
    fn a_refused_request_has_the_reason_in_words() {
        let record = json!({
            "status": 429,
            "error_code": "E4290",
            "limit": "partner",
            "dur_ms": 0.1,
            "path": "/\u{1b}[2J",
        });

        let told = tell(&serde_json::from_value(record).expect("a record"));
        assert!(
            told.contains("  limit     rejected by partner\n")
                && told.contains("  route     no route matched\n"),
            "{told}"
        );
        assert!(
            told.contains("  response  429 E4290, after 0.1ms: "),
            "{told}"
        );
        assert!(
            !told.contains('\u{1b}'),
            "what callers send does not reach the terminal"
        );
    }
}
