//! Translates the matches of an HTTPRoute or GRPCRoute rule into shoal route keys.

use crate::{
    convert::{paths, toml_text::one_or_many},
    objects::{
        ObjectKind, challenges,
        specs::route::{CallCondition, MatchType, MethodCondition, Rule, RuleMatch},
        table::Table,
    },
};
use serde_json::json;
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

        let read = |written: &RuleMatch| {
            let mut one = match &written.method {
                Some(MethodCondition::Grpc(call)) if kind == ObjectKind::GrpcRoute => {
                    Self::of_call(call)
                }
                _ => Self::of_request(written, captures_rest),
            };

            for (conditions, table) in [
                (&written.headers, "headers"),
                (&written.query_params, "query"),
            ] {
                // Of two with one name, the first counts.
                for condition in conditions.iter().rev() {
                    let name = if table == "headers" {
                        condition.name.to_ascii_lowercase()
                    } else {
                        condition.name.clone()
                    };

                    let is_regex = condition.r#type == Some(MatchType::RegularExpression);
                    one.conditions.set_in(
                        table,
                        &name,
                        if is_regex {
                            json!({ "regex": condition.value })
                        } else {
                            json!(condition.value)
                        },
                    );
                }
            }

            one
        };

        written.iter().map(read).collect()
    }

    fn of_request(written: &RuleMatch, captures_rest: bool) -> Self {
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
                (
                    if captures_rest {
                        format!("{prefix}/{{{REST}=**}}")
                    } else {
                        format!("{prefix}/**")
                    },
                    Some(prefix),
                )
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

    fn of_call(written: &CallCondition) -> Self {
        let service = written.service.as_deref();
        let method = written.method.as_deref();
        let mut conditions = Table::default();
        let segment = |name: &str| literal_path(&name.replace('/', "%2F"));
        let path = match (service.map(|it| it.trim_start_matches('.')), method) {
            (None, None) => "/**".into(),
            _ if written.r#type == Some(MatchType::RegularExpression) => {
                let part = |it: Option<&str>| {
                    format!(
                        "(?:{})",
                        it.map_or("[^/]+", |it| it
                            .trim_start_matches('^')
                            .trim_end_matches('$'))
                    )
                };

                conditions.set("path_regex", format!("/{}/{}", part(service), part(method)));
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

/// Whether a route rule matches only the exact paths of ACME challenges.
pub(super) fn is_for_challenges(rule: &Rule) -> bool {
    let is_challenge = |it: &RuleMatch| {
        it.path.r#type == Some(MatchType::Exact)
            && it
                .path
                .value
                .as_deref()
                .is_some_and(challenges::is_challenge)
    };

    !rule.matches.is_empty() && rule.matches.iter().all(is_challenge)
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
/// `regex`.
fn starting_like(regex: &str) -> String {
    let mut depth = 0_i32;
    let mut has_alternatives = false;
    for character in regex
        .replace("\\\\", "")
        .replace("\\(", "")
        .replace("\\)", "")
        .chars()
    {
        depth += i32::from(character == '(') - i32::from(character == ')');
        has_alternatives |= character == '|' && (depth <= 0 || regex.contains('['));
    }

    let text = regex.trim_start_matches("(?i)").trim_start_matches('^');
    let end = text
        .find(|it: char| !it.is_ascii_alphanumeric() && !"/-_".contains(it))
        .unwrap_or(text.len());

    // The last character may be left out.
    let end = if text[end..].starts_with(['?', '*', '{']) {
        end.saturating_sub(1)
    } else {
        end
    };

    let start = if has_alternatives || !text.starts_with('/') {
        ""
    } else {
        &text[..end]
    };

    format!(
        "{}{start}.*",
        if regex.starts_with("(?i)") {
            "(?i)"
        } else {
            ""
        }
    )
}

/// Escapes a path so that no part of it is read as a capture or a wildcard. Existing percent
/// escapes stay.
pub(in crate::objects) fn literal_path(path: &str) -> String {
    let escaped = path
        .split('%')
        .map(paths::encode)
        .collect::<Vec<_>>()
        .join("%")
        .replace('*', "%2A");
    format!("{}{escaped}", if path.starts_with('/') { "" } else { "/" }).replace("/:", "/%3A")
}
