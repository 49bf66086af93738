//! Translates the filters, timeouts and retries of an HTTPRoute or GRPCRoute rule into route keys.

use super::{
    SocketGroup,
    matches::{Match, REST, literal_path},
};
use crate::{
    convert::toml_text::duration,
    objects::{
        error::RuleError,
        part::RouteDraft,
        specs::route::{Cors, HeaderModifier, PathModifier, Redirect, Retry, Timeouts},
        table::Table,
    },
};

/// The deadline, in milliseconds (one day), that a route gets when its Gateway API rule disables a
/// timeout by setting it to zero.
const UNBOUNDED_MS: u64 = 86_400_000;

/// Methods and headers that browsers send to another origin without a preflight request.
const SAFE_METHODS: [&str; 3] = ["GET", "HEAD", "POST"];
const SAFE_HEADERS: [&str; 1] = ["accept"];

/// The default `maxAge` of a CORS filter in Gateway API, in seconds.
const CORS_MAX_AGE_DEFAULT: u64 = 5;

/// The most retries that `retry.max` allows. A rule's `attempts` is only an upper bound.
const RETRIES_MAX: u32 = 10;

/// How many times as long as a rule's `backoff` the delay between retries can grow.
const BACKOFF_GROWTH_MAX: u64 = 10;

/// Converts a header modifier filter into route keys. `side` is `request` or `response`.
pub(super) fn headers(modifier: &HeaderModifier, side: &str, table: &mut Table) {
    for (key, headers) in [("set", &modifier.set), ("add", &modifier.add)] {
        // If two headers have the same name, the first counts, so it is written last.
        for header in headers.iter().rev() {
            table.set_header(&format!("{side}.{key}"), &header.name, &header.value);
        }
    }

    if !modifier.remove.is_empty() {
        table.set(&format!("{side}.remove"), modifier.remove.clone());
    }
}

pub(super) fn redirect(filter: &Redirect, group: &SocketGroup<'_>, route: &mut RouteDraft) {
    let table = &mut route.table;
    table.set("redirect.status", filter.status_code.unwrap_or(302));
    if let Some(scheme) = &filter.scheme {
        table.set("redirect.scheme", scheme.as_str());
    }
    if let Some(host) = &filter.hostname {
        table.set("redirect.host", host.as_str());
    }

    match filter.port {
        Some(port) => table.set("redirect.port", port),
        // A redirect that names a scheme goes to the default port of that scheme.
        None if filter.scheme.is_some() => {}
        None => {
            table.set("redirect.port", group.port);

            // On port 80 or 443, the redirect keeps the port of the request instead. A proxy in
            // front may have ended TLS, and a caller that came by https must not be sent to port
            // 80.
            let usual_port = if group.is_tls { 443 } else { 80 };
            route.extras.keeps_port = group.port == usual_port;
        }
    }
}

/// Returns the path template of an HTTPRoute's redirect or rewrite filter, for one match of its
/// rule.
pub(super) fn new_path(modifier: &PathModifier, rule_match: &Match) -> Result<String, RuleError> {
    match (&*modifier.r#type, &rule_match.prefix) {
        ("ReplaceFullPath", _) => Ok(literal_path(&modifier.replace_full_path)),
        ("ReplacePrefixMatch", Some(_)) => {
            let prefix = literal_path(&modifier.replace_prefix_match);
            Ok(format!("{}/{{{REST}}}", prefix.trim_end_matches('/')))
        }
        (other, _) => Err(RuleError::PathModifier {
            modifier: other.into(),
        }),
    }
}

pub(super) fn cors(filter: &Cors, route: &mut RouteDraft) {
    let origins = &filter.allow_origins;
    let has_credentials = filter.allow_credentials;
    if origins.is_empty() {
        return;
    }

    let allows_any_origin = origins.iter().any(|origin| origin == "*");
    let origins: Vec<String> = if allows_any_origin {
        vec!["*".into()]
    } else {
        origins
            .iter()
            .map(|origin| origin.to_ascii_lowercase())
            .collect()
    };

    // Browsers refuse `*` together with credentials, so that combination is not written as keys,
    // but as an extra that allows each origin by name.
    let table = &mut route.table;
    table.set("cors.origins", origins);
    table.set("cors.credentials", has_credentials && !allows_any_origin);
    route.extras.allows_each_origin = has_credentials && allows_any_origin;

    set_cors_list(table, "cors.methods", &filter.allow_methods, &SAFE_METHODS);
    set_cors_list(table, "cors.headers", &filter.allow_headers, &SAFE_HEADERS);
    table.set("cors.expose", filter.expose_headers.clone());
    table.set(
        "cors.max_age",
        format!("{}s", filter.max_age.unwrap_or(CORS_MAX_AGE_DEFAULT)),
    );
}

/// Sets the allowed methods or headers. An empty list allows everything in shoal, but in a filter
/// only what browsers always allow. So an empty list becomes `always_allowed`, and a list with `*`
/// is left out.
fn set_cors_list(table: &mut Table, key: &str, listed: &[String], always_allowed: &[&str]) {
    if listed.is_empty() {
        table.set(key, always_allowed);
    } else if !listed.iter().any(|item| item == "*") {
        table.set(key, listed);
    }
}

/// Converts the timeouts of a rule into `deadlines`. `backendRequest` limits each attempt until its
/// response begins. In Gateway API, a timeout of zero means no limit.
pub(super) fn timeouts(written: &Timeouts, table: &mut Table) -> Result<(), RuleError> {
    let request = timeout_ms(written.request.as_deref())?;
    let attempt = timeout_ms(written.backend_request.as_deref())?;

    if let Some(total) = request
        && total > 0
    {
        table.set("deadlines.total", duration(total));
    }

    // An attempt without a limit of its own has that of the request.
    let first_byte = match attempt {
        Some(0) | None => request.or(attempt),
        Some(_) => attempt,
    };
    if let Some(wait) = first_byte {
        let wait = if wait == 0 { UNBOUNDED_MS } else { wait };
        table.set("deadlines.first_byte", duration(wait));
    }

    if request == Some(0) {
        table.set("deadlines.idle", duration(UNBOUNDED_MS));
    }

    Ok(())
}

/// Converts the `retry` of a rule. Gateway API retries at a backend, however few pods it has.
pub(super) fn retry(written: &Retry, table: &mut Table) -> Result<(), RuleError> {
    table.set("retry.max", written.attempts.unwrap_or(1).min(RETRIES_MAX));
    table.set("retry.statuses", written.codes.clone());
    table.set("retry.same_endpoint", true);

    if let Some(backoff) = timeout_ms(written.backoff.as_deref())? {
        let longest = backoff.saturating_mul(BACKOFF_GROWTH_MAX);
        table.set("retry.backoff_min", duration(backoff));
        table.set("retry.backoff_max", duration(longest));
    }

    Ok(())
}

fn timeout_ms(written: Option<&str>) -> Result<Option<u64>, RuleError> {
    let Some(text) = written else {
        return Ok(None);
    };

    match milliseconds(text) {
        Some(timeout) => Ok(Some(timeout)),
        None => Err(RuleError::InvalidDuration {
            written: text.into(),
        }),
    }
}

/// Reads a duration such as `1m30s`.
fn milliseconds(mut text: &str) -> Option<u64> {
    const UNITS: [(&str, u64); 4] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];

    let mut sum = 0_u64;
    while !text.is_empty() {
        let digits_end = text.find(|c: char| !c.is_ascii_digit())?;
        let (digits, rest) = text.split_at(digits_end);
        let number: u64 = digits.parse().ok()?;
        let (unit, unit_ms) = UNITS.into_iter().find(|(unit, _)| rest.starts_with(unit))?;

        sum = sum.checked_add(number.checked_mul(unit_ms)?)?;
        text = &rest[unit.len()..];
    }

    Some(sum)
}
