//! The matches of a rule as the keys of routes.

use crate::{
    convert::{paths, toml_text::one_or_many},
    objects::{ObjectKind, items, table::Table, text, text_or},
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// What follows the prefix of a match.
pub(super) const REST: &str = "rest";

/// One match of a rule, without its hosts.
pub(super) struct Match {
    /// With a space after it, or empty.
    method: String,
    path: String,
    /// The path without a slash at its end, if it is a prefix.
    pub(super) prefix: Option<String>,
    conditions: Table,
}

impl Match {
    /// A rule without matches takes all requests. `captures_rest` gives the rest after a prefix the name [`REST`].
    pub(super) fn all_of(rule: &Value, kind: ObjectKind, captures_rest: bool) -> Vec<Self> {
        let any = [json!({})];
        let written = if items(&rule["matches"]).is_empty() { &any[..] } else { items(&rule["matches"]) };
        let read = |written: &Value| {
            let mut one =
                if kind == ObjectKind::GrpcRoute { Self::of_call(&written["method"]) } else { Self::of_request(written, captures_rest) };
            for (list, table) in [("headers", "headers"), ("queryParams", "query")] {
                // Of two with one name, the first counts.
                for condition in items(&written[list]).iter().rev() {
                    let name = text(&condition["name"]);
                    let value = text(&condition["value"]);
                    let name = if list == "headers" { name.to_ascii_lowercase() } else { name.into() };
                    one.conditions.set_in(
                        table,
                        &name,
                        if condition["type"] == "RegularExpression" { json!({ "regex": value }) } else { value.into() },
                    );
                }
            }
            one
        };
        written.iter().map(read).collect()
    }

    fn of_request(written: &Value, captures_rest: bool) -> Self {
        let method = written["method"].as_str().map(|method| format!("{method} ")).unwrap_or_default();
        let value = text_or(&written["path"]["value"], "/");
        let mut conditions = Table::default();
        let (path, prefix) = match text_or(&written["path"]["type"], "PathPrefix") {
            "Exact" => (literal_path(value), None),
            "PathPrefix" => {
                let prefix = literal_path(value).trim_end_matches('/').to_string();
                (if captures_rest { format!("{prefix}/{{{REST}=**}}") } else { format!("{prefix}/**") }, Some(prefix))
            }
            _ => {
                conditions.set("path_regex", value);
                ("/**".into(), None)
            }
        };
        Self { method, path, prefix, conditions }
    }

    fn of_call(written: &Value) -> Self {
        let service = written["service"].as_str();
        let method = written["method"].as_str();
        let mut conditions = Table::default();
        let segment = |name: &str| literal_path(&name.replace('/', "%2F"));
        let path = match (service.map(|it| it.trim_start_matches('.')), method) {
            (None, None) => "/**".into(),
            _ if written["type"] == "RegularExpression" => {
                let part = |it: Option<&str>| format!("(?:{})", it.map_or("[^/]+", |it| it.trim_start_matches('^').trim_end_matches('$')));
                conditions.set("path_regex", format!("/{}/{}", part(service), part(method)));
                "/**".into()
            }
            (Some(service), None) => format!("{}/**", segment(service)),
            (None, Some(method)) => format!("/{{service}}{}", segment(method)),
            (Some(service), Some(method)) => segment(service) + &segment(method),
        };
        Self { method: String::new(), path, prefix: None, conditions }
    }

    pub(super) fn table(&self, hosts: &BTreeSet<String>) -> Table {
        let matches = hosts.iter().map(|host| format!("{}{host}{}", self.method, self.path).into()).collect();
        let mut table = Table::default().with("match", one_or_many(matches));
        table.overlay(&self.conditions);
        table
    }
}

/// A path whose escapes stay, written so that no part of it is a capture or a wildcard.
pub(in crate::objects) fn literal_path(path: &str) -> String {
    let escaped = path.split('%').map(paths::encode).collect::<Vec<_>>().join("%").replace('*', "%2A");
    format!("{}{escaped}", if path.starts_with('/') { "" } else { "/" }).replace("/:", "/%3A")
}
