//! Parses the `expression` of a Kong route into alternatives, each with the fields of a traditional
//! Kong route.

use crate::convert::{paths::escape, secrets::may_be_secret};
use regex::{Captures, Regex};
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

/// The maximum number of alternatives into which an expression is expanded.
const ALTERNATIVES_MAX: usize = 64;

/// The depth of nested parentheses at which parsing gives up.
const DEPTH_MAX: usize = 16;

/// Matches one predicate of a Kong route expression: a field, an operator and a string.
static PREDICATE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = concat!(
        r"^(?<lower>lower\()?(?<field>[\w.]+)\)?\s*",
        r"(?<operator>==|!=|\^=|=\^|~|[<>]=?|not in|in|contains)\s*",
        r##"(?:r#"(?<raw>.*?)"#|"(?<quoted>(?:[^"\\]|\\.)*)"|[\w.:/]+)"##,
    );
    Regex::new(pattern).expect("it is valid")
});

/// One alternative of a Kong route expression: the requests that meet all of several predicates.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Alternative {
    /// The predicates of a Kong route expression as the traditional route fields `paths`, `hosts`,
    /// `methods` and `protocols`. A path that begins with `=` is exact.
    pub(super) fields: Map<String, Value>,
    pub(super) headers: Map<String, Value>,
    pub(super) query: Map<String, Value>,
    /// Whether a predicate of the Kong route expression was left out, so that this alternative
    /// matches more requests than in Kong.
    pub(super) is_too_wide: bool,
}

/// Expands an expression: `a && (b || c)` gives `a && b` and `a && c`. One that cannot be parsed
/// gives a single alternative that is too wide.
pub(super) fn alternatives(expression: &str) -> Vec<Alternative> {
    let mut rest = expression;
    match parse_terms(&mut rest, 0) {
        Some(found) if rest.trim().is_empty() => found,
        _ => vec![Alternative::unknown()],
    }
}

/// Consumes `token` if `rest` begins with it, after any whitespace.
fn take(rest: &mut &str, token: &str) -> bool {
    let Some(after) = rest.trim_start().strip_prefix(token) else {
        return false;
    };
    *rest = after;
    true
}

/// Parses terms joined by `&&` or by `||`. Kong does not give the two the usual precedence, so
/// mixing them needs parentheses.
fn parse_terms(rest: &mut &str, depth: usize) -> Option<Vec<Alternative>> {
    let mut all = parse_term(rest, depth)?;
    let operator = if rest.trim_start().starts_with("||") {
        "||"
    } else {
        "&&"
    };

    while take(rest, operator) {
        let next = parse_term(rest, depth)?;
        all = if operator == "||" {
            [all, next].concat()
        } else {
            all.iter()
                .flat_map(|a| next.iter().map(|b| a.and(b)))
                .collect()
        };

        if all.len() > ALTERNATIVES_MAX {
            return None;
        }
    }

    Some(all)
}

/// Parses one predicate, or terms in parentheses. Only parentheses can be negated with `!`.
fn parse_term(rest: &mut &str, depth: usize) -> Option<Vec<Alternative>> {
    if take(rest, "!") {
        // A route cannot express a negation, so its terms are only skipped.
        parse_parentheses(rest, depth)?;
        Some(vec![Alternative::unknown()])
    } else if rest.trim_start().starts_with('(') {
        parse_parentheses(rest, depth)
    } else {
        Some(vec![parse_predicate(rest)?])
    }
}

fn parse_parentheses(rest: &mut &str, depth: usize) -> Option<Vec<Alternative>> {
    if depth + 1 >= DEPTH_MAX {
        return None;
    }

    *rest = rest.trim_start().strip_prefix('(')?;
    let inner = parse_terms(rest, depth + 1)?;
    *rest = rest.trim_start().strip_prefix(')')?;
    Some(inner)
}

/// Parses a predicate such as `http.path ^= "/a"`.
fn parse_predicate(rest: &mut &str) -> Option<Alternative> {
    *rest = rest.trim_start();
    let found = PREDICATE.captures(rest)?;
    *rest = &rest[found[0].len()..];
    Some(Alternative::from_predicate(&found).unwrap_or_else(Alternative::unknown))
}

/// Returns the string that a [`PREDICATE`] compares with, or `None` for another kind of value.
fn string_operand(predicate: &Captures<'_>) -> Option<String> {
    if let Some(raw) = predicate.name("raw") {
        return Some(raw.as_str().to_string());
    }

    let quoted = predicate.name("quoted")?.as_str();
    serde_json::from_str(&format!("\"{quoted}\"")).ok()
}

/// Returns shoal's condition on the value of a header or a query parameter.
fn value_condition(operator: &str, text: &str, ignores_case: bool) -> Option<Value> {
    let mut regex = match operator {
        "==" => escape(text),
        "^=" => format!("{}.*", escape(text)),
        "=^" => format!(".*{}", escape(text)),
        "contains" => format!(".*{}.*", escape(text)),
        "~" => format!(".*(?:{text}).*"),
        _ => return None,
    };
    if ignores_case {
        regex.insert_str(0, "(?i)");
    }

    if Regex::new(&regex).is_err() {
        None
    } else if operator == "==" && !ignores_case {
        Some(json!(text))
    } else {
        Some(json!({ "regex": regex }))
    }
}

impl Alternative {
    /// Returns the stand-in for a term that a route cannot express. It matches all requests.
    fn unknown() -> Self {
        Self {
            is_too_wide: true,
            ..Self::default()
        }
    }

    /// Converts a match of [`PREDICATE`]. Returns `None` if a route cannot express it.
    fn from_predicate(predicate: &Captures<'_>) -> Option<Self> {
        let field = &predicate["field"];
        let operator = &predicate["operator"];
        let ignores_case = predicate.name("lower").is_some();
        let text = string_operand(predicate)?;

        let mut alternative = Self::default();

        // The field is `http.headers.NAME` or `http.queries.NAME`.
        if let Some(http_field) = field.strip_prefix("http.")
            && let Some((kind, name)) = http_field.split_once('.')
        {
            let condition = value_condition(operator, &text, ignores_case)?;

            // A secret must not appear in the converted file.
            if may_be_secret(name, &text) {
                return None;
            }

            match kind {
                "headers" => alternative
                    .headers
                    .insert(name.replace('_', "-"), condition),
                "queries" => alternative.query.insert(name.into(), condition),
                _ => return None,
            };
            return Some(alternative);
        }

        let (name, value) = match (field, operator) {
            ("http.path", "==") if !ignores_case => ("paths", format!("={text}")),
            ("http.path", "^=") if !ignores_case => ("paths", text),
            ("http.path", "~") if !ignores_case && text.starts_with('^') => {
                ("paths", format!("~{text}"))
            }
            ("http.host", "==") => ("hosts", text),
            ("http.host", "=^") if text.starts_with('.') => ("hosts", format!("*{text}")),
            ("http.method", "==") => ("methods", text),
            ("net.protocol", "==") => ("protocols", text),
            _ => return None,
        };

        alternative.fields.insert(name.into(), json!([value]));
        Some(alternative)
    }

    /// Returns the alternative for the requests that match both. Of two different conditions on one
    /// field, only the first is kept.
    fn and(&self, other: &Self) -> Self {
        let mut both = self.clone();
        both.is_too_wide |= other.is_too_wide;

        for (conditions, added) in [
            (&mut both.fields, &other.fields),
            (&mut both.headers, &other.headers),
            (&mut both.query, &other.query),
        ] {
            for (name, value) in added {
                let kept = conditions.entry(name).or_insert_with(|| value.clone());
                let is_dropped = kept != value;
                both.is_too_wide |= is_dropped;
            }
        }

        both
    }
}

/// Merges the alternatives of a Kong route expression that differ only in their protocol. One that
/// names no protocol counts as `http`.
pub(super) fn with_joined_protocols(all: Vec<Alternative>) -> Vec<Alternative> {
    let mut joined: Vec<(Alternative, Vec<Value>)> = Vec::new();
    for mut alternative in all {
        let protocol = match alternative.fields.remove("protocols") {
            Some(mut list) => list[0].take(),
            None => json!("http"),
        };

        match joined.iter_mut().find(|(other, _)| *other == alternative) {
            Some((_, protocols)) => protocols.push(protocol),
            None => joined.push((alternative, vec![protocol])),
        }
    }

    let mut alternatives = Vec::new();
    for (mut alternative, protocols) in joined {
        alternative
            .fields
            .insert("protocols".into(), protocols.into());
        alternatives.push(alternative);
    }

    alternatives
}
