//! Translates the filters and timeouts of an HTTPRoute or GRPCRoute rule into shoal route keys.

use super::{
    Place,
    matches::{Match, REST, literal_path},
};
use crate::{
    convert::toml_text::duration,
    objects::{
        error::RuleError,
        part::RouteDraft,
        specs::route::{Cors, HeaderModifier, PathModifier, Redirect, Timeouts},
        table::Table,
    },
};

/// The deadline, in milliseconds (one day), that a route gets when its Gateway API rule disables a
/// timeout by setting it to zero.
const UNBOUNDED_MS: u64 = 86_400_000;

/// Converts a header modifier filter into route keys. `side` is `request` or `response`.
pub(super) fn headers(modifier: &HeaderModifier, side: &str, table: &mut Table) {
    for (key, headers) in [("set", &modifier.set), ("add", &modifier.add)] {
        // Of two with one name, the first counts.
        for header in headers.iter().rev() {
            table.set_header(&format!("{side}.{key}"), &header.name, &header.value);
        }
    }

    if !modifier.remove.is_empty() {
        table.set(&format!("{side}.remove"), modifier.remove.clone());
    }
}

pub(super) fn redirect(filter: &Redirect, place: &Place<'_>, route: &mut RouteDraft) {
    let table = &mut route.table;
    table.set("redirect.status", filter.status_code.unwrap_or(302));
    for (key, value) in [
        ("redirect.scheme", &filter.scheme),
        ("redirect.host", &filter.hostname),
    ] {
        if let Some(value) = value {
            table.set(key, value.as_str());
        }
    }

    match filter.port {
        Some(port) => table.set("redirect.port", port),
        // Another scheme has its own port.
        None if filter.scheme.is_some() => {}
        None => {
            table.set("redirect.port", place.port);

            // A proxy in front may have ended TLS, and then the listener's usual port is not the
            // caller's.
            route.extras.keeps_port = place.port == if place.is_tls { 443 } else { 80 };
        }
    }
}

/// Returns the path template of an HTTPRoute's redirect or rewrite filter, for one match of its
/// rule.
pub(super) fn new_path(modifier: &PathModifier, of: &Match) -> Result<String, RuleError> {
    match (&*modifier.r#type, &of.prefix) {
        ("ReplaceFullPath", _) => Ok(literal_path(&modifier.replace_full_path)),
        ("ReplacePrefixMatch", Some(_)) => Ok(format!(
            "{}/{{{REST}}}",
            literal_path(&modifier.replace_prefix_match).trim_end_matches('/')
        )),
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

    let is_any = origins.iter().any(|origin| origin == "*");
    let table = &mut route.table;
    table.set(
        "cors.origins",
        if is_any {
            vec!["*".to_string()]
        } else {
            origins.iter().map(|it| it.to_ascii_lowercase()).collect()
        },
    );
    table.set("cors.credentials", has_credentials && !is_any);
    route.extras.allows_each_origin = has_credentials && is_any;

    // An empty list allows all in shoal, and in a filter only what browsers always allow.
    for (key, listed, always) in [
        (
            "cors.methods",
            &filter.allow_methods,
            &["GET", "HEAD", "POST"][..],
        ),
        ("cors.headers", &filter.allow_headers, &["accept"]),
    ] {
        if listed.is_empty() {
            table.set(key, always);
        } else if listed.iter().all(|it| it != "*") {
            table.set(key, listed.clone());
        }
    }

    table.set("cors.expose", filter.expose_headers.clone());
    table.set("cors.max_age", format!("{}s", filter.max_age.unwrap_or(5)));
}

/// Converts the timeouts of a rule into `deadlines`. `backendRequest` limits each attempt until its
/// response begins.
pub(super) fn timeouts(written: &Timeouts, table: &mut Table) -> Result<(), RuleError> {
    let read = |text: &String| {
        milliseconds(text).ok_or_else(|| RuleError::InvalidDuration {
            written: text.clone(),
        })
    };

    let request = written.request.as_ref().map(read).transpose()?;
    let attempt = written.backend_request.as_ref().map(read).transpose()?;
    if let Some(total) = request.filter(|total| *total > 0) {
        table.set("deadlines.total", duration(total));
    }

    if let Some(wait) = attempt.filter(|wait| *wait > 0).or(request).or(attempt) {
        table.set(
            "deadlines.first_byte",
            duration(if wait == 0 { UNBOUNDED_MS } else { wait }),
        );
    }

    if request == Some(0) {
        table.set("deadlines.idle", duration(UNBOUNDED_MS));
    }

    Ok(())
}

/// Reads a duration such as `1m30s`.
fn milliseconds(mut text: &str) -> Option<u64> {
    let mut sum = 0_u64;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|it: char| !it.is_ascii_digit())?);
        let (name, unit) = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)]
            .into_iter()
            .find(|(name, _)| rest.starts_with(name))?;
        sum = sum.checked_add(number.parse::<u64>().ok()?.checked_mul(unit)?)?;
        text = &rest[name.len()..];
    }

    Some(sum)
}
