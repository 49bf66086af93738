//! Parses the `expression` of a Kong route into alternatives, each with the fields of a traditional
//! Kong route.

use crate::convert::paths::escape;
use regex::Regex;
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

const ALTERNATIVES_MAX: usize = 64;
const DEPTH_MAX: usize = 16;

/// Matches one predicate of a Kong route expression: a field, an operator and a string.
static PREDICATE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r##"^(lower\()?([\w.]+)\)?\s*(==|!=|\^=|=\^|~|[<>]=?|not in|in|contains)\s*(?:r#"(.*?)"#|"((?:[^"\\]|\\.)*)"|([\w.:/]+))"##).expect("it is valid")
});

/// One alternative of a Kong route expression: the requests that meet all of several predicates.
#[derive(Clone, Default)]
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

pub(super) fn alternatives(expression: &str) -> Vec<Alternative> {
    let mut rest = expression;
    match any(&mut rest, 0) {
        Some(found) if rest.trim().is_empty() => found,
        _ => vec![Alternative::unknown()],
    }
}

fn take(rest: &mut &str, start: &str) -> bool {
    rest.trim_start()
        .strip_prefix(start)
        .map(|after| *rest = after)
        .is_some()
}

/// Parses terms joined by `&&` or by `||`. Kong does not give the two the usual precedence, so
/// mixing them needs parentheses.
fn any(rest: &mut &str, depth: usize) -> Option<Vec<Alternative>> {
    let mut all = term(rest, depth)?;
    let operator = if rest.trim_start().starts_with("||") {
        "||"
    } else {
        "&&"
    };

    while take(rest, operator) {
        let next = term(rest, depth)?;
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

fn term(rest: &mut &str, depth: usize) -> Option<Vec<Alternative>> {
    let is_negated = take(rest, "!");
    if take(rest, "(") {
        let inner = any(rest, Some(depth + 1).filter(|depth| *depth < DEPTH_MAX)?)?;
        if !take(rest, ")") {
            return None;
        }

        return Some(if is_negated {
            vec![Alternative::unknown()]
        } else {
            inner
        });
    }

    *rest = rest.trim_start();
    if is_negated {
        return None;
    }

    let found = PREDICATE.captures(rest)?;
    *rest = &rest[found[0].len()..];
    let unescaped = found
        .get(5)
        .and_then(|text| serde_json::from_str::<String>(&format!("\"{}\"", text.as_str())).ok());
    let text = found
        .get(4)
        .map(|raw| raw.as_str().to_string())
        .or(unescaped);

    Some(vec![
        text.and_then(|text| Alternative::of(&found[2], &found[3], &text, found.get(1).is_some()))
            .unwrap_or_else(Alternative::unknown),
    ])
}

impl Alternative {
    fn unknown() -> Self {
        Self {
            is_too_wide: true,
            ..Self::default()
        }
    }

    fn of(field: &str, operator: &str, text: &str, ignores_case: bool) -> Option<Self> {
        let mut own = Self::default();
        if let Some((kind, name)) = field
            .strip_prefix("http.")
            .and_then(|rest| rest.split_once('.'))
        {
            let regex = match operator {
                "==" => escape(text),
                "^=" => format!("{}.*", escape(text)),
                "=^" => format!(".*{}", escape(text)),
                "contains" => format!(".*{}.*", escape(text)),
                "~" => format!(".*(?:{text}).*"),
                _ => return None,
            };

            let regex = Some(format!("{}{regex}", if ignores_case { "(?i)" } else { "" }))
                .filter(|it| Regex::new(it).is_ok())?;
            let wanted = if operator == "==" && !ignores_case {
                json!(text)
            } else {
                json!({ "regex": regex })
            };

            match kind {
                _ if crate::convert::secrets::may_be_secret(name, text) => return None,
                "headers" => own.headers.insert(name.replace('_', "-"), wanted),
                "queries" => own.query.insert(name.into(), wanted),
                _ => return None,
            };

            return Some(own);
        }

        let (name, value) = match (field, operator) {
            ("http.path", "==") if !ignores_case => ("paths", format!("={text}")),
            ("http.path", "^=") if !ignores_case => ("paths", text.into()),
            ("http.path", "~") if !ignores_case && text.starts_with('^') => {
                ("paths", format!("~{text}"))
            }
            ("http.host", "==") => ("hosts", text.into()),
            ("http.host", "=^") if text.starts_with('.') => ("hosts", format!("*{text}")),
            ("http.method", "==") => ("methods", text.into()),
            ("net.protocol", "==") => ("protocols", text.into()),
            _ => return None,
        };

        own.fields.insert(name.into(), json!([value]));
        Some(own)
    }

    fn and(&self, other: &Self) -> Self {
        let mut both = Self {
            is_too_wide: self.is_too_wide || other.is_too_wide,
            ..self.clone()
        };
        for (own, more) in [
            (&mut both.fields, &other.fields),
            (&mut both.headers, &other.headers),
            (&mut both.query, &other.query),
        ] {
            for (name, value) in more {
                both.is_too_wide |= own.entry(name).or_insert_with(|| value.clone()) != value;
            }
        }

        both
    }
}

/// Merges the alternatives of a Kong route expression that differ only in their protocol.
pub(super) fn with_joined_protocols(all: Vec<Alternative>) -> Vec<Alternative> {
    let mut joined: Vec<(Alternative, Vec<Value>)> = Vec::new();
    for mut own in all {
        let protocol = own
            .fields
            .remove("protocols")
            .map_or(json!("http"), |mut list| list[0].take());

        let is_alike = |(other, _): &&mut (Alternative, _)| {
            (
                &other.fields,
                &other.headers,
                &other.query,
                other.is_too_wide,
            ) == (&own.fields, &own.headers, &own.query, own.is_too_wide)
        };

        match joined.iter_mut().find(is_alike) {
            Some((_, protocols)) => protocols.push(protocol),
            None => joined.push((own, vec![protocol])),
        }
    }

    let with_protocols = |(mut own, protocols): (Alternative, Vec<Value>)| {
        own.fields.insert("protocols".into(), protocols.into());
        own
    };

    joined.into_iter().map(with_protocols).collect()
}
