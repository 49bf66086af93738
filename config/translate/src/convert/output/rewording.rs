//! Rewords what another gateway accepts and `shoal check` takes for a mistake, so that its
//! route is still served: a setting without effect goes, text that looks like a placeholder is
//! escaped, and the callers of different issuers are kept apart.

use crate::convert::toml_text::Table;
use config::{ConfigProblem, pattern::escape_lookalikes, problem::codes};
use serde_json::Value;

/// Changes the key on the line of `error` so that it passes. Returns whether that was possible.
pub(super) fn reword(table: &mut Table, error: &ConfigProblem) -> bool {
    // A long table is written as dotted keys.
    let written = error.line.split([' ', '=']).next().unwrap_or_default();
    let is_written = |key: &&str| {
        written
            .strip_prefix(key)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let key = table
        .keys
        .iter()
        .map(|(key, _)| *key)
        .find(is_written)
        .unwrap_or_default();

    let before = table.keys.clone();
    match (error.code, key) {
        // Some of the entries may be effective, and an error of a whole route is shown at `match`.
        (
            codes::NO_EFFECT,
            "limit" | "require" | "match" | "request.query.remove" | "request.query.keep",
        ) => {}
        (codes::NO_EFFECT, _) => table.keys.retain(|(own, _)| *own != key),
        (codes::SHARED_NAMES, _) if !table.has("clients") => {
            table.keys.push(("clients", "separate".into()))
        }
        (codes::UNKNOWN_NAME, _) => {
            let captures = format!("{:?} {:?}", table.get("match"), table.get("path_regex"));
            for (_, value) in table.keys.iter_mut().filter(|(own, _)| *own == key) {
                escape(value, key, &captures);
            }
        }
        _ => {}
    }

    table.keys != before
}

/// Escapes the strings in a value of `key`. `captures` is a text with the route's patterns.
fn escape(value: &mut Value, key: &str, captures: &str) {
    match value {
        Value::String(_) if key == "request.path" => {}
        Value::String(text) if key == "respond" => *text = escape_lookalikes(text, |_| false),
        Value::String(text) if key.starts_with("request.") || key.starts_with("response.") => {
            *text = escape_lookalikes(text, |name| {
                let forms = [
                    format!("{{{name}}}"),
                    format!("{{{name}="),
                    format!("<{name}>"),
                ];
                config::pattern::is_request_value(name)
                    || forms.iter().any(|form| captures.contains(form))
            });
        }
        Value::Object(members) => {
            for (name, member) in members {
                if !matches!(name.as_str(), "expr" | "expand") {
                    escape(member, key, captures);
                }
            }
        }
        _ => {}
    }
}
