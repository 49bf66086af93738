//! Converts the values of Ingress annotations into route keys. Each `set_…` function returns
//! `None`, and sets nothing, for a value that it cannot parse.

use crate::{
    convert::nginx::failover::{retried_statuses, retries_for},
    objects::table::Table,
};
use serde_json::{Value, json};

/// Parses a boolean in the spellings that ingress-nginx accepts.
pub(super) fn switch(written: &str) -> Option<bool> {
    match written {
        "true" | "True" | "TRUE" | "t" | "T" | "1" => Some(true),
        "false" | "False" | "FALSE" | "f" | "F" | "0" => Some(false),
        _ => None,
    }
}

pub(crate) fn set_body_size(written: &str, keys: &mut Table) -> Option<()> {
    let (number, unit) = with_unit(written)?;
    let unit = match unit {
        "" => "B",
        "k" | "K" => "KiB",
        "m" | "M" => "MiB",
        "g" | "G" => "GiB",
        _ => return None,
    };

    if number == 0 {
        keys.set("max_body", "unlimited");
    } else {
        keys.set("max_body", format!("{number}{unit}"));
    }
    Some(())
}

/// Parses an nginx timeout and sets it for each of `names` in the route's `deadlines`.
pub(crate) fn set_timeouts(names: &[&str], written: &str, keys: &mut Table) -> Option<()> {
    let (number, unit) = with_unit(written)?;
    if number == 0 || !matches!(unit, "" | "ms" | "s" | "m" | "h" | "d") {
        return None;
    }

    let unit = if unit.is_empty() { "s" } else { unit };
    for name in names {
        keys.set_in("deadlines", name, format!("{number}{unit}"));
    }

    Some(())
}

pub(super) fn set_connect_timeout(written: &str, keys: &mut Table) -> Option<()> {
    set_timeouts(&["connect"], written, keys)
}

pub(super) fn set_read_timeout(written: &str, keys: &mut Table) -> Option<()> {
    set_timeouts(&["first_byte", "idle"], written, keys)
}

pub(super) fn set_tries(written: &str, keys: &mut Table) -> Option<()> {
    let tries = written.parse().ok()?;
    keys.set("retry.max", retries_for(tries));
    Some(())
}

pub(super) fn set_retry_conditions(written: &str, keys: &mut Table) -> Option<()> {
    if written == "off" {
        keys.set("retry.max", 0);
    } else {
        let statuses = retried_statuses(written.split_whitespace());
        keys.set("retry.statuses", json!(statuses));
    }

    Some(())
}

pub(super) fn set_access_log(written: &str, keys: &mut Table) -> Option<()> {
    keys.set("access_log", switch(written)?);
    Some(())
}

/// Splits a value such as `10m` into its number and its unit.
fn with_unit(written: &str) -> Option<(u32, &str)> {
    let digits = written.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = written.split_at(digits);
    Some((number.parse().ok()?, unit))
}

/// Sets the route's `redirect` to the URL `resolved`, which has request variables as `$(name)`.
pub(super) fn set_redirect(status: u64, resolved: &str, keys: &mut Table) -> Option<()> {
    let target = RedirectTarget::parse(resolved)?;
    keys.set("redirect", target.redirect(status));
    Some(())
}

/// The URL that a redirect leads to. A part is `None` if it is taken from the request.
struct RedirectTarget<'u> {
    /// The URL as it is written, without a final `$(request_uri)`.
    url: &'u str,
    /// Empty for a relative URL, as is `host`.
    scheme: Option<&'u str>,
    host: Option<&'u str>,
    /// All that follows the host.
    path: Option<&'u str>,
}

impl<'u> RedirectTarget<'u> {
    /// Splits a URL such as `https://$(host)$(request_uri)`. Returns `None` if its host or path has
    /// a variable that does not stand for that whole part of the request.
    fn parse(resolved: &'u str) -> Option<Self> {
        let before_uri = resolved.strip_suffix("$(request_uri)");
        let url = before_uri.unwrap_or(resolved);
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let host_length = if scheme.is_empty() {
            0
        } else {
            rest.find('/').unwrap_or(rest.len())
        };
        let (host, path) = rest.split_at(host_length);

        let scheme = (scheme != "$(scheme)").then_some(scheme);
        let host = match host {
            "$(host)" | "$(http_host)" => None,
            _ if has_variable(host) => return None,
            _ => Some(host),
        };
        let path = match before_uri {
            Some(_) if path.is_empty() => None,
            None if !has_variable(path) => Some(path),
            _ => return None,
        };

        Some(Self {
            url,
            scheme,
            host,
            path,
        })
    }

    /// Returns the value for a route's `redirect`.
    fn redirect(&self, status: u64) -> Value {
        let mut redirect = json!({ "status": status });
        let missing_slash = if self.path == Some("") { "/" } else { "" };

        if self.scheme.is_some() && self.host.is_some() {
            redirect["to"] = format!("{}{missing_slash}", self.url).into();
        } else {
            if let Some(scheme) = self.scheme {
                redirect["scheme"] = scheme.into();
            }
            if let Some(host) = self.host {
                redirect["host"] = host.into();
            }
            if let Some(path) = self.path {
                redirect["path"] = format!("{path}{missing_slash}").into();
            }
        }

        // nginx passes the query on only as a part of `$request_uri`.
        if self.path.is_some() {
            redirect["query"] = "drop".into();
        }

        redirect
    }
}

/// Whether `text` has an nginx variable, or a brace that shoal would take for a placeholder.
fn has_variable(text: &str) -> bool {
    text.contains(['$', '{'])
}

/// Clears the host bits of a network in CIDR notation, because nginx ignores them.
pub(crate) fn network(written: &str) -> String {
    match written.parse::<ipnet::IpNet>() {
        Ok(network) => network.trunc().to_string(),
        Err(_) => written.to_string(),
    }
}

/// Whether ingress-nginx accepts `text` as a CORS origin: `null`, or any scheme with a host that
/// may begin with `*.` and have a port.
pub(super) fn is_origin(text: &str) -> bool {
    let Some((scheme, host)) = text.split_once("://") else {
        return text == "null";
    };

    let host = host.strip_prefix("*.").unwrap_or(host);
    is_word(scheme, "+-.") && is_word(host, "-.:[]")
}

/// Whether `text` is not empty, and has only letters, digits and characters of `punctuation`.
fn is_word(text: &str, punctuation: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

pub(crate) fn set_buffering(value: &str, keys: &mut Table) -> Option<()> {
    let is_on = match value {
        "on" => true,
        "off" => false,
        _ => return None,
    };

    keys.set("buffer_uploads", is_on);
    Some(())
}
