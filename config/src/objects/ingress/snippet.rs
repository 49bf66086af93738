//! The directives of nginx that a snippet may have, and the values that annotations share with them. Any other directive may restrict access.

use crate::{
    convert::nginx::syntax::{self, Directive},
    objects::table::Table,
    pattern::is_method,
};
use serde_json::json;

const SIZE_MAX: usize = 64 << 10;

/// These set what shoal does not need set.
#[rustfmt::skip]
const NEEDLESS: [&str; 15] = [
    "proxy_send_timeout", "grpc_send_timeout", "client_body_timeout", "send_timeout", "keepalive_timeout", "proxy_buffering", "proxy_buffers",
    "proxy_buffer_size", "proxy_busy_buffers_size", "proxy_request_buffering", "proxy_http_version", "client_body_buffer_size",
    "proxy_max_temp_file_size", "chunked_transfer_encoding", "proxy_cache_bypass",
];

/// `is_of_host` for `server-snippet`, whose answers would be those of other Ingresses, too. `Err` ends a sentence.
pub(super) fn read(text: &str, is_of_host: bool, keys: &mut Table) -> Result<(), String> {
    if text.len() > SIZE_MAX {
        return Err(format!("has more than {} KiB", SIZE_MAX >> 10));
    }
    for directive in syntax::parse("it", text, 0, &mut 0).map_err(|error| format!("cannot be read: {}", error.message))? {
        let is_for_path =
            matches!(directive.name(), "return" | "limit_except" | "proxy_set_header" | "grpc_set_header" | "more_clear_input_headers");
        if is_of_host && is_for_path || apply(&directive, keys).is_none() {
            return Err(format!("shoal does not know `{}` as it is written there", directive.name()));
        }
    }
    Ok(())
}

fn apply(directive: &Directive, keys: &mut Table) -> Option<()> {
    let args: Vec<&str> = directive.args.iter().map(String::as_str).collect();
    let are_names = || args.iter().all(|name| !name.starts_with('-') && !name.contains('*'));
    match (directive.name(), &args[..]) {
        ("limit_except", [_, ..]) => {
            let denies_all = matches!(&directive.block[..], [only] if only.name() == "deny" && only.args == ["all"]);
            let methods: Vec<_> =
                args.iter().map(|it| it.to_ascii_uppercase()).chain(directive.has_arg("GET").then(|| "HEAD".into())).collect();
            (denies_all && methods.iter().all(|method| is_method(method)))
                .then(|| keys.set("require", format!("method in {}", json!(methods))))
        }
        _ if !directive.block.is_empty() => None,
        (name, _) if NEEDLESS.contains(&name) => Some(()),
        ("client_max_body_size", [size]) => set_body_size(size, keys),
        ("proxy_connect_timeout" | "grpc_connect_timeout", [time]) => set_timeout("connect", time, keys),
        ("proxy_read_timeout" | "grpc_read_timeout", [time]) => set_timeout("read", time, keys),
        // shoal writes these itself, also for WebSockets.
        ("proxy_set_header", [name, _]) if ["connection", "upgrade"].iter().any(|own| own.eq_ignore_ascii_case(name)) => Some(()),
        ("proxy_set_header" | "grpc_set_header", [name, value]) => set_header("request.set", name, value, keys),
        ("add_header", [name, value]) => set_header("response.on_success.add", name, value, keys),
        ("add_header", [name, value, "always"]) => set_header("response.add", name, value, keys),
        ("more_set_headers", [_, ..]) if !args[0].starts_with('-') => args.iter().try_for_each(|line| {
            let (name, value) = line.split_once(':').unwrap_or((line, ""));
            set_header("response.set", name.trim(), value.trim(), keys)
        }),
        ("more_clear_headers" | "proxy_hide_header", [_, ..]) => are_names().then(|| keys.set("response.remove", args.clone())),
        ("more_clear_input_headers", [_, ..]) => are_names().then(|| keys.set("request.remove", args.clone())),
        // The first answers.
        ("return", _) if keys.has("respond") || keys.has("redirect") => Some(()),
        ("return", [status @ ("301" | "302" | "303" | "307" | "308"), to]) => set_redirect(status.parse().ok()?, to, keys),
        ("return", [status, body @ ..]) if body.len() < 2 && !body.iter().any(|text| text.contains('$')) => {
            keys.set("respond", json!({ "status": status.parse::<u16>().ok()?, "body": body.first().unwrap_or(&"") }));
            Some(())
        }
        _ => None,
    }
}

pub(super) fn set_body_size(written: &str, keys: &mut Table) -> Option<()> {
    let (number, unit) = with_unit(written)?;
    let unit = [("", "B"), ("k", "KiB"), ("m", "MiB"), ("g", "GiB")].into_iter().find(|(own, _)| own.eq_ignore_ascii_case(unit))?.1;
    keys.set("max_body", if number == 0 { "unlimited".into() } else { format!("{number}{unit}") });
    Some(())
}

/// `which` is `connect` or `read`.
pub(super) fn set_timeout(which: &str, written: &str, keys: &mut Table) -> Option<()> {
    let (number, unit) = with_unit(written).filter(|(number, unit)| *number > 0 && ["", "ms", "s", "m", "h", "d"].contains(unit))?;
    let names: &[&str] = if which == "connect" { &["connect"] } else { &["first_byte", "idle"] };
    names.iter().for_each(|name| keys.set_in("deadlines", name, format!("{number}{}", if unit.is_empty() { "s" } else { unit })));
    Some(())
}

fn with_unit(written: &str) -> Option<(u32, &str)> {
    let (number, unit) = written.split_at(written.find(|it: char| !it.is_ascii_digit()).unwrap_or(written.len()));
    Some((number.parse().ok()?, unit))
}

/// An empty value removes the header.
pub(super) fn set_header(table: &str, name: &str, value: &str, keys: &mut Table) -> Option<()> {
    let lower = name.to_ascii_lowercase();
    match table.strip_suffix(".set") {
        Some(side) if value.is_empty() => {
            keys.set(&format!("{side}.remove"), [name]);
            keys.entries.retain(|entry| entry.path != [side, "set", &lower]);
        }
        None if value.is_empty() => {}
        _ if !value.contains('$') => keys.set_header(table, name, value),
        // These are what the header has anyway.
        Some("request")
            if matches!((lower.as_str(), value), ("x-forwarded-for", "$proxy_add_x_forwarded_for") | ("host", "$host" | "$http_host")) => {}
        _ => keys.set_in(table, &lower, with_placeholders(value)?),
    }
    Some(())
}

pub(super) fn set_redirect(status: u64, written: &str, keys: &mut Table) -> Option<()> {
    let (start, keeps_uri) = written.strip_suffix("$request_uri").map_or((written, false), |start| (start, true));
    let parts = start.split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme));
    let redirect = match parts {
        Some((scheme, "$host")) if keeps_uri => json!({ "scheme": scheme, "status": status }),
        _ if start.contains(['$', '{']) => return None,
        Some((_, host)) if keeps_uri && !host.contains('/') => json!({ "to": start, "status": status }),
        _ if keeps_uri => return None,
        Some((_, host)) if !host.contains('/') => json!({ "to": format!("{start}/"), "status": status, "query": "drop" }),
        _ => json!({ "to": start, "status": status, "query": "drop" }),
    };
    keys.set("redirect", redirect);
    Some(())
}

/// Turns the variables of nginx into placeholders. `None` for one that shoal does not have.
pub(super) fn with_placeholders(text: &str) -> Option<String> {
    let mut pieces = Some(text).filter(|text| !text.contains('{'))?.split('$');
    let mut result = pieces.next().unwrap_or_default().to_string();
    for piece in pieces {
        let (name, rest) = piece.split_at(piece.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(piece.len()));
        let own = match (name, name.split_once('_')) {
            ("host" | "http_host" | "best_http_host", _) => "host".into(),
            ("remote_addr" | "binary_remote_addr" | "the_real_ip", _) => "client_ip".into(),
            ("scheme" | "pass_access_scheme", _) => "scheme".into(),
            ("req_id" | "request_id", _) => "request_id".into(),
            ("server_port" | "pass_port", _) => "port".into(),
            ("uri", _) => "path".into(),
            (_, Some(("http", header))) => format!("header.{}", header.replace('_', "-")),
            (_, Some(("arg", parameter))) => format!("query.{parameter}"),
            (_, Some(("cookie", cookie))) => format!("cookie.{cookie}"),
            _ => return None,
        };
        result += &format!("{{{own}}}{rest}");
    }
    Some(result)
}
