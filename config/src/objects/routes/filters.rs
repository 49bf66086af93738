//! The filters and timeouts of a rule as the keys of routes.

use super::{
    Place,
    matches::{Match, REST, literal_path},
};
use crate::{
    convert::toml_text::duration,
    objects::{items, part::RouteDraft, port_number, table::Table, text, texts},
};
use serde_json::Value;

/// The longest wait that stands for none.
const UNBOUNDED_MS: u64 = 86_400_000;

/// `side` is `request` or `response`.
pub(super) fn headers(modifier: &Value, side: &str, table: &mut Table) {
    for key in ["set", "add"] {
        // Of two with one name, the first counts.
        for header in items(&modifier[key]).iter().rev() {
            table.set_header(&format!("{side}.{key}"), text(&header["name"]), text(&header["value"]));
        }
    }
    if !items(&modifier["remove"]).is_empty() {
        table.set(&format!("{side}.remove"), modifier["remove"].clone());
    }
}

pub(super) fn redirect(filter: &Value, place: &Place<'_>, route: &mut RouteDraft) {
    let table = &mut route.table;
    table.set("redirect.status", filter["statusCode"].as_u64().unwrap_or(302));
    for (own, key) in [("redirect.scheme", "scheme"), ("redirect.host", "hostname")] {
        filter[key].as_str().into_iter().for_each(|value| table.set(own, value));
    }
    match port_number(&filter["port"]) {
        Some(port) => table.set("redirect.port", port),
        // Another scheme has its own port.
        None if filter["scheme"].is_string() => {}
        None => {
            table.set("redirect.port", place.port);
            // A proxy in front may have ended TLS, and then the listener's usual port is not the caller's.
            route.extras.keeps_port = place.port == if place.is_tls { 443 } else { 80 };
        }
    }
}

/// The new path of a redirect or a rewrite, for one match.
pub(super) fn new_path(modifier: &Value, of: &Match) -> Result<Option<String>, String> {
    match (modifier["type"].as_str(), &of.prefix) {
        (None, _) => Ok(None),
        (Some("ReplaceFullPath"), _) => Ok(Some(literal_path(text(&modifier["replaceFullPath"])))),
        (Some("ReplacePrefixMatch"), Some(_)) => {
            Ok(Some(format!("{}/{{{REST}}}", literal_path(text(&modifier["replacePrefixMatch"])).trim_end_matches('/'))))
        }
        (Some(other), _) => Err(format!("`{other}` cannot change the path of this match; ReplacePrefixMatch needs a PathPrefix")),
    }
}

pub(super) fn cors(filter: &Value, route: &mut RouteDraft) {
    let list = |key: &str| texts(&filter[key]).map(String::from).collect::<Vec<_>>();
    let origins = list("allowOrigins");
    let has_credentials = filter["allowCredentials"] == true;
    if origins.is_empty() {
        return;
    }
    let is_any = origins.iter().any(|origin| origin == "*");
    let table = &mut route.table;
    table.set("cors.origins", if is_any { vec!["*".to_string()] } else { origins.iter().map(|it| it.to_ascii_lowercase()).collect() });
    table.set("cors.credentials", has_credentials && !is_any);
    route.extras.allows_each_origin = has_credentials && is_any;
    // An empty list allows all in shoal, and in a filter only what browsers always allow.
    for (own, key, always) in
        [("cors.methods", "allowMethods", &["GET", "HEAD", "POST"][..]), ("cors.headers", "allowHeaders", &["accept"])]
    {
        match list(key) {
            listed if listed.is_empty() => table.set(own, always),
            listed if listed.iter().all(|it| it != "*") => table.set(own, listed),
            _ => {}
        }
    }
    table.set("cors.expose", list("exposeHeaders"));
    table.set("cors.max_age", format!("{}s", filter["maxAge"].as_u64().unwrap_or(5)));
}

/// `backendRequest` bounds each attempt until its response begins.
pub(super) fn timeouts(written: &Value, table: &mut Table) -> Result<(), String> {
    let read =
        |key: &str| written[key].as_str().map(|text| milliseconds(text).ok_or_else(|| format!("`{text}` is no duration"))).transpose();
    let request = read("request")?;
    let attempt = read("backendRequest")?;
    if let Some(total) = request.filter(|total| *total > 0) {
        table.set("deadlines.total", duration(total));
    }
    if let Some(wait) = attempt.filter(|wait| *wait > 0).or(request).or(attempt) {
        table.set("deadlines.first_byte", duration(if wait == 0 { UNBOUNDED_MS } else { wait }));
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
        let (name, unit) =
            [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)].into_iter().find(|(name, _)| rest.starts_with(name))?;
        sum = sum.checked_add(number.parse::<u64>().ok()?.checked_mul(unit)?)?;
        text = &rest[name.len()..];
    }
    Some(sum)
}
