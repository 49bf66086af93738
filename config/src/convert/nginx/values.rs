//! Reads times, sizes, and texts with variables.

use super::{scope::Scope, syntax::Directive};
use crate::ColdCollect as _;
use regex::{Captures, Regex};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

/// Constants can be made of each other.
const TEXT_MAX: usize = 16 << 10;

/// Variables that only inform, so that a header with one can be left out.
const INFORMING: &str = "request_time msec time_iso8601 time_local hostname pid connection connection_requests server_addr server_protocol \
    remote_port request_length upstream_addr upstream_status upstream_response_time upstream_connect_time upstream_header_time \
    ssl_protocol ssl_cipher nginx_version";

static VARIABLE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\$(?:\{(\w+)\}|([1-9]|\w+))").expect("it is valid"));
static RESOLVED: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\$\((\w+)\)").expect("it is valid"));

/// What the variables of a location stand for.
#[derive(Clone, Default)]
pub(super) struct Variables {
    /// From `set`, and the name of the server.
    constants: BTreeMap<String, String>,
    /// By the number or name of a group: its capture.
    pub(super) captures: BTreeMap<String, String>,
}

impl Variables {
    /// A variable is a constant only if no `if` sets it, and nothing ends the block before its `set`.
    pub(super) fn of(scope: &Scope<'_>, captures: &BTreeMap<String, String>) -> Self {
        let mut variables = Self { constants: BTreeMap::new(), captures: captures.clone() };
        if let Some(names) = scope.all(&["server_name"]).first() {
            variables.constants.insert("server_name".into(), variables.resolve(names.arg(0)));
        }
        let name = |set: &Directive| set.arg(0).trim_start_matches('$').to_ascii_lowercase();
        let conditions = scope.blocks().flat_map(|block| block.all("if")).flat_map(|condition| &condition.block);
        let changing: BTreeSet<String> = conditions.filter(|inner| inner.name() == "set").map(name).cold_collect();
        for block in scope.blocks() {
            let ends = ["break", "rewrite"].iter().flat_map(|name| block.all(name)).filter(|it| it.args.is_empty() || it.has_arg("break"));
            let end = ends.map(|it| it.origin.serial).min().unwrap_or(usize::MAX);
            for set in block.all("set") {
                let is_constant = set.origin.serial < end && !changing.contains(&name(set));
                let value = Some(variables.resolve(set.arg(1))).filter(|value| is_constant && value.len() < TEXT_MAX);
                variables.constants.insert(name(set), value.unwrap_or_else(|| format!("$({})", name(set))));
            }
        }
        variables
    }

    /// Fills in constants. The other variables of nginx become `$(name)`, and those of a template, which have capitals, `${NAME}`.
    pub(super) fn resolve(&self, text: &str) -> String {
        let replacement = |found: &Captures<'_>| {
            let written = found.get(1).or(found.get(2)).map_or("", |name| name.as_str());
            let name = written.to_ascii_lowercase();
            match self.constants.get(&name) {
                Some(value) => value.clone(),
                None if written != name && written == written.to_ascii_uppercase() => format!("${{{written}}}"),
                None => format!("$({name})"),
            }
        };
        VARIABLE.replace_all(text, replacement).into_owned()
    }

    /// Turns the variables of a resolved text into placeholders. The error is the name of one that has none.
    pub(super) fn placeholders(&self, resolved: &str) -> Result<String, String> {
        let mut unknown = None;
        let text = RESOLVED.replace_all(resolved, |found: &Captures<'_>| {
            let placeholder = self.captures.get(&found[1]).cloned().or_else(|| placeholder(&found[1]));
            // A text with variables of the environment is used as it is.
            let placeholder = placeholder.filter(|_| !resolved.contains("${"));
            if placeholder.is_none() {
                unknown = Some(found[1].to_string());
            }
            format!("{{{}}}", placeholder.unwrap_or_default())
        });
        unknown.map_or(Ok(text.into_owned()), Err)
    }

    /// As `placeholders`, where only captures are allowed.
    pub(super) fn with_captures(&self, resolved: &str) -> Option<String> {
        let is_known = RESOLVED.captures_iter(resolved).all(|found| self.captures.contains_key(&found[1]));
        self.placeholders(resolved).ok().filter(|_| is_known)
    }
}

fn placeholder(variable: &str) -> Option<String> {
    let simple = match variable {
        "remote_addr" => "client_ip",
        "scheme" => "scheme",
        "host" | "http_host" => "host",
        "uri" | "document_uri" | "request_uri" => "path",
        "server_port" => "port",
        "request_id" => "request_id",
        "remote_user" => "client",
        "upstream_cache_status" => "cache",
        _ => {
            return match variable.split_once('_')? {
                ("http", name) => Some(format!("header.{}", name.replace('_', "-"))),
                ("cookie", name) => Some(format!("cookie.{name}")),
                ("arg", name) => Some(format!("query.{name}")),
                _ => None,
            };
        }
    };
    Some(simple.into())
}

pub(super) fn only_informs(variable: &str) -> bool {
    INFORMING.split_whitespace().any(|known| known == variable)
}

/// The key of a limit or hash for a variable.
pub(super) fn key(variable: &str) -> Option<String> {
    match variable.strip_prefix('$').filter(|name| !name.contains('$'))? {
        "binary_remote_addr" | "remote_addr" => Some("client_ip".into()),
        "host" | "server_name" => Some("host".into()),
        name => placeholder(name).filter(|it| it.starts_with("header.") || it.starts_with("cookie.")).map(|it| it.replacen('.', ":", 1)),
    }
}

/// Reads `90`, `500ms` or `1h30m` as milliseconds.
pub(super) fn milliseconds(mut text: &str) -> Option<u64> {
    const DAY: u64 = 86_400_000;
    const UNITS: [(&str, u64); 9] = [
        ("ms", 1),
        ("s", 1_000),
        ("m", 60_000),
        ("h", 3_600_000),
        ("d", DAY),
        ("w", 7 * DAY),
        ("M", 30 * DAY),
        ("y", 365 * DAY),
        ("", 1_000),
    ];
    let mut total: Option<u64> = None;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|it: char| !it.is_ascii_digit()).unwrap_or(text.len()));
        let (rest, unit) = UNITS.iter().find_map(|(name, unit)| Some((rest.strip_prefix(name)?, unit)))?;
        total = Some(total.unwrap_or(0).checked_add(number.parse::<u64>().ok()?.checked_mul(*unit)?)?);
        text = rest.trim_start();
    }
    total
}

pub(super) fn duration(text: &str) -> Option<Value> {
    milliseconds(text).map(crate::convert::toml_text::duration)
}

pub(super) fn size(text: &str) -> Option<Value> {
    let (number, unit) = text.split_at(text.find(|it: char| !it.is_ascii_digit()).unwrap_or(text.len()));
    let unit = [("", "B"), ("k", "KiB"), ("m", "MiB"), ("g", "GiB")].iter().find(|(own, _)| own.eq_ignore_ascii_case(unit))?.1;
    Some(if number.parse::<u64>().ok()? == 0 { json!("unlimited") } else { json!(format!("{number}{unit}")) })
}
