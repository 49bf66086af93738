//! Translates the matches of an HTTPRoute or GRPCRoute rule into shoal route keys.

use crate::{
    convert::{paths, toml_text::one_or_many},
    objects::{
        ObjectKind, challenges,
        specs::route::{CallCondition, MatchType, MethodCondition, NamedValue, Rule, RuleMatch},
        table::Table,
    },
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The name of the capture for the part of a path after a matched prefix.
pub(super) const REST: &str = "rest";

/// One match of an HTTPRoute or GRPCRoute rule, without its hosts.
pub(super) struct Match {
    /// The method of the match followed by a space, or empty for any method.
    method: String,
    path: String,
    /// For a prefix match, the path prefix without a trailing slash. `None` for other kinds of
    /// match.
    pub(super) prefix: Option<String>,
    /// The route keys `headers`, `query` and `path_regex`.
    conditions: Table,
}

impl Match {
    /// Returns the matches of a rule. A rule without matches takes all requests. `captures_rest`
    /// gives the rest after a prefix the name [`REST`].
    pub(super) fn all_of(rule: &Rule, kind: ObjectKind, captures_rest: bool) -> Vec<Self> {
        let any = [RuleMatch::default()];
        let written = if rule.matches.is_empty() {
            &any[..]
        } else {
            &rule.matches
        };

        written
            .iter()
            .map(|written| Self::read(written, kind, captures_rest))
            .collect()
    }

    fn read(written: &RuleMatch, kind: ObjectKind, captures_rest: bool) -> Self {
        let mut result = match &written.method {
            Some(MethodCondition::Grpc(call)) if kind == ObjectKind::GrpcRoute => {
                Self::for_call(call)
            }
            _ => Self::for_request(written, captures_rest),
        };

        // If two conditions have the same name, the first counts, so it is written last.
        let conditions = &mut result.conditions;
        for header in written.headers.iter().rev() {
            let name = header.name.to_ascii_lowercase();
            conditions.set_in("headers", &name, expected_value(header));
        }
        for parameter in written.query_params.iter().rev() {
            conditions.set_in("query", &parameter.name, expected_value(parameter));
        }

        result
    }

    fn for_request(written: &RuleMatch, captures_rest: bool) -> Self {
        let method = if let Some(MethodCondition::Http(method)) = &written.method {
            format!("{method} ")
        } else {
            String::new()
        };

        let value = written.path.value.as_deref().unwrap_or("/");
        let mut conditions = Table::default();
        let (path, prefix) = match written.path.r#type.unwrap_or(MatchType::PathPrefix) {
            MatchType::Exact => (literal_path(value), None),
            MatchType::PathPrefix => {
                let prefix = literal_path(value).trim_end_matches('/').to_string();
                let path = if captures_rest {
                    format!("{prefix}/{{{REST}=**}}")
                } else {
                    format!("{prefix}/**")
                };
                (path, Some(prefix))
            }
            MatchType::RegularExpression => {
                conditions.set("path_regex", value);
                ("/**".into(), None)
            }
        };

        Self {
            method,
            path,
            prefix,
            conditions,
        }
    }

    /// Converts the service and method of a GRPCRoute match. A call has the path `/SERVICE/METHOD`.
    fn for_call(written: &CallCondition) -> Self {
        let service = written.service.as_deref();
        let method = written.method.as_deref();
        let mut conditions = Table::default();
        let path = match (service.map(|name| name.trim_start_matches('.')), method) {
            (None, None) => "/**".into(),
            _ if written.r#type == Some(MatchType::RegularExpression) => {
                let regex = format!("/{}/{}", segment_regex(service), segment_regex(method));
                conditions.set("path_regex", regex);
                "/**".into()
            }
            (Some(service), None) => format!("{}/**", segment(service)),
            (None, Some(method)) => format!("/{{service}}{}", segment(method)),
            (Some(service), Some(method)) => segment(service) + &segment(method),
        };

        Self {
            method: String::new(),
            path,
            prefix: None,
            conditions,
        }
    }

    /// Returns the route keys for this match on these hosts.
    pub(super) fn table(&self, hosts: &BTreeSet<String>) -> Table {
        let matches = hosts
            .iter()
            .map(|host| format!("{}{host}{}", self.method, self.path).into())
            .collect();
        let mut table = Table::default().with("match", one_or_many(matches));
        table.overlay(&self.conditions);
        table
    }
}

fn expected_value(condition: &NamedValue) -> Value {
    if condition.r#type == Some(MatchType::RegularExpression) {
        json!({ "regex": condition.value })
    } else {
        json!(condition.value)
    }
}

/// Returns the name of a gRPC service or method as one path segment, with its leading slash.
fn segment(name: &str) -> String {
    literal_path(&name.replace('/', "%2F"))
}

/// Returns a regular expression for one path segment: `regex` without anchors, or any segment.
fn segment_regex(regex: Option<&str>) -> String {
    let inner = match regex {
        Some(regex) => regex.trim_start_matches('^').trim_end_matches('$'),
        None => "[^/]+",
    };
    format!("(?:{inner})")
}

/// Whether a route rule matches only the exact paths of ACME challenges.
pub(super) fn is_for_challenges(rule: &Rule) -> bool {
    !rule.matches.is_empty() && rule.matches.iter().all(is_challenge)
}

fn is_challenge(RuleMatch { path, .. }: &RuleMatch) -> bool {
    path.r#type == Some(MatchType::Exact)
        && path.value.as_deref().is_some_and(challenges::is_challenge)
}

/// Replaces the regular expressions of a route match, which may be invalid, with broader valid
/// ones. The route then matches at least the same requests, with the same precedence.
pub(super) fn widen(table: &mut Table) {
    for entry in &mut table.entries {
        if entry.path == ["path_regex"] {
            entry.value = starting_like(entry.value.as_str().unwrap_or_default()).into();
        } else if entry.value.get("regex").is_some() {
            entry.value = json!({ "regex": "(?s).*" });
        }
    }
}

/// Returns a regular expression for all paths that begin with the literal text at the start of
/// `regex`: `/admin/.*` for `^/admin/(?!public)`.
fn starting_like(regex: &str) -> String {
    let flags = if regex.starts_with("(?i)") {
        "(?i)"
    } else {
        ""
    };
    let text = regex.trim_start_matches("(?i)").trim_start_matches('^');
    if !text.starts_with('/') || may_have_top_level_alternatives(regex) {
        return format!("{flags}.*");
    }

    let mut end = text
        .find(|c: char| !c.is_ascii_alphanumeric() && !"/-_".contains(c))
        .unwrap_or(text.len());

    // These quantifiers can make the last character optional.
    if text[end..].starts_with(['?', '*', '{']) {
        end = end.saturating_sub(1);
    }

    format!("{flags}{}.*", &text[..end])
}

/// Whether `regex` has a `|` outside all groups. If it has a character class, every `|` counts,
/// because parentheses within the class are not groups.
fn may_have_top_level_alternatives(regex: &str) -> bool {
    let without_escapes = regex
        .replace(r"\\", "")
        .replace(r"\(", "")
        .replace(r"\)", "");
    let has_class = regex.contains('[');

    let mut depth = 0_i32;
    for character in without_escapes.chars() {
        match character {
            '(' => depth += 1,
            ')' => depth -= 1,
            '|' if depth <= 0 || has_class => return true,
            _ => {}
        }
    }

    false
}

/// Escapes a path so that no part of it is read as a capture (`{id}`, `/:id`) or a wildcard (`*`).
/// Existing percent escapes stay.
pub(crate) fn literal_path(path: &str) -> String {
    let escaped = path
        .split('%')
        .map(paths::encode)
        .collect::<Vec<_>>()
        .join("%")
        .replace('*', "%2A");
    let slash = if path.starts_with('/') { "" } else { "/" };

    format!("{slash}{escaped}").replace("/:", "/%3A")
}
