//! Translates nginx `map` blocks and `if` conditions into CEL. Values that may be secrets are never
//! written into an expression.

use super::{
    Converter,
    conditions::{Comparison, Condition},
    forwarding::is_forwarding_header,
    maps::{self, DEPTH_MAX, Entries},
    syntax::Directive,
    values::{Variables, has_capture},
};
use crate::convert::secrets::may_be_secret;
use config::{ANY_CASE, networks};
use serde_json::json;
use std::cmp::Reverse;

/// The maximum length of a generated CEL expression. shoal accepts no longer one.
const LENGTH_MAX: usize = 4_000;

/// What a generated CEL expression is used for: to compute a value, or to decide whether a request
/// is refused.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Value,
    /// The generated CEL expression decides whether a request is refused. It must not read a header
    /// that shoal removes, or it would refuse other requests than nginx.
    Refusal,
}

#[derive(Clone, Copy)]
struct Reading<'v> {
    variables: &'v Variables,
    used_for: Use,
    depth: usize,
}

impl<'a> Converter<'a> {
    /// Returns a CEL expression for a header whose value uses a variable set by `map` or `if`. It
    /// gives `null` where nginx has an empty string, and so sets no header.
    pub(super) fn computed_header(
        &mut self,
        variables: &Variables,
        header: &str,
        resolved: &str,
    ) -> Option<String> {
        let is_computed =
            |name: &str| self.maps.contains_key(name) || variables.computed.contains_key(name);
        super::values::variables_in(resolved).find(|name| is_computed(name))?;

        let text = self.in_cel(variables, header, resolved, Use::Value)?;
        let may_be_empty = [
            "? \"\"",
            ": \"\"",
            ": headers[",
            "? headers[",
            ": query[",
            "? query[",
            ": cookie[",
            "? cookie[",
        ];
        let may_be_empty = may_be_empty.iter().any(|part| text.contains(part));
        Some(if may_be_empty {
            format!("{text} == \"\" ? null : dyn({text})")
        } else {
            text
        })
        .filter(|it| it.len() <= LENGTH_MAX)
    }

    /// Returns a CEL condition that holds if the nginx string `resolved`, whose variables are
    /// written `$(name)`, is not empty.
    pub(super) fn is_not_empty(&mut self, variables: &Variables, resolved: &str) -> Option<String> {
        self.in_cel(variables, "", resolved, Use::Value)
            .map(|text| format!("{text} != \"\""))
    }

    /// Returns a CEL expression for an nginx variable that the directive `set` assigns within an
    /// `if`. It gives the old value if `condition`, the negation of the `if`, holds, and otherwise
    /// the assigned value.
    pub(super) fn set_unless(
        &mut self,
        variables: &Variables,
        condition: &str,
        set: &Directive,
    ) -> Option<String> {
        let [old, new] = [0, 1].map(|index| {
            self.in_cel(
                variables,
                set.arg(0),
                &variables.resolve(set.arg(index)),
                Use::Refusal,
            )
        });
        Some(format!("({condition} ? {} : {})", old?, new?)).filter(|it| it.len() <= LENGTH_MAX)
    }

    /// Returns a CEL condition that holds when the block of an `if` does not apply.
    pub(super) fn unless(
        &mut self,
        variables: &Variables,
        Condition {
            variable,
            comparison,
            is_negated,
        }: Condition<'_>,
    ) -> Option<String> {
        let text = self.in_cel(
            variables,
            variable,
            &variables.resolve(variable),
            Use::Refusal,
        )?;

        Some(match comparison {
            Comparison::IsSet => format!("{text} in [\"\", \"0\"]"),
            Comparison::Equals(value) | Comparison::Matches(value, _)
                if may_be_secret(variable, value) =>
            {
                return None;
            }
            Comparison::Equals(value) | Comparison::EqualsInAnyCase(value) => {
                let value =
                    self.in_cel(variables, variable, &variables.resolve(value), Use::Refusal)?;
                format!("{text} {} {value}", if is_negated { "==" } else { "!=" })
            }
            Comparison::Matches(pattern, ignores_case) => {
                format!(
                    "{}{}",
                    if is_negated { "" } else { "!" },
                    matches(&text, pattern, ignores_case)?
                )
            }
        })
        .filter(|condition| condition.len() <= LENGTH_MAX)
    }

    /// Translates an nginx string, with its variables written `$(name)`, into CEL. `name` is used
    /// to tell whether its literal parts may be secrets.
    fn in_cel(
        &mut self,
        variables: &Variables,
        name: &str,
        resolved: &str,
        used_for: Use,
    ) -> Option<String> {
        let mut maps = Vec::new();
        let text = self.text_in_cel(
            resolved,
            name,
            Reading {
                variables,
                used_for,
                depth: 0,
            },
            &mut maps,
        )?;

        for map in maps {
            if text.contains("\"x-forwarded-") && !self.has_trusted_proxies() {
                self.ledger.differs(
                    &map.origin,
                    "the header counts only from a proxy that you add to `trusted_proxies`",
                );
            } else {
                self.ledger.converted(&map.origin);
            }
        }

        Some(text)
    }

    /// Translates an nginx string, with its variables written `$(name)`, into CEL, and adds each
    /// `map` that it reads to `maps`.
    fn text_in_cel(
        &self,
        resolved: &str,
        name: &str,
        reading: Reading<'_>,
        maps: &mut Vec<&'a Directive>,
    ) -> Option<String> {
        let mut parts = Vec::new();
        for (index, piece) in resolved.split("$(").enumerate() {
            let (variable, literal) = if index == 0 {
                ("", piece)
            } else {
                piece.split_once(')')?
            };

            if index > 0 {
                parts.push(self.variable_in_cel(variable, name, reading, maps)?);
            }
            if literal.contains('$') || has_capture(literal) || may_be_secret(name, literal) {
                return None;
            }
            if !literal.is_empty() || resolved.is_empty() {
                parts.push(json!(literal).to_string());
            }
        }

        Some(if parts.len() == 1 {
            parts.remove(0)
        } else {
            format!("({})", parts.join(" + "))
        })
    }

    fn variable_in_cel(
        &self,
        variable: &str,
        name: &str,
        reading: Reading<'_>,
        maps: &mut Vec<&'a Directive>,
    ) -> Option<String> {
        if let Some(computed) = reading.variables.computed.get(variable) {
            return computed.clone();
        }

        if let Some(map) = self.maps.get(variable) {
            maps.push(map);
            let reading = Some(Reading {
                depth: reading.depth + 1,
                ..reading
            })
            .filter(|it| it.depth <= DEPTH_MAX && maps.len() <= DEPTH_MAX * DEPTH_MAX)?;
            return if map.name() == "geo" {
                geo_in_cel(map)
            } else {
                self.map_in_cel(map, name, reading, maps)
            };
        }

        let is_value = reading.used_for == Use::Value;
        let (table, field) = match variable.split_once('_').unwrap_or((variable, "")) {
            ("request", "method") => return Some("method".into()),
            ("host", "") => return Some("host".into()),
            ("remote", "addr") | ("binary", "remote_addr") => return Some("client_ip".into()),
            ("forwarded", "proto") => return is_value.then(|| "scheme".into()),
            ("uri", "") => return is_value.then(|| "url_path".into()),
            ("http", header) if header != "host" => ("headers", header.replace('_', "-")),
            ("cookie", cookie) if is_value => ("cookie", format!("{ANY_CASE}{cookie}")),
            ("arg", parameter) if is_value => ("query", format!("{ANY_CASE}{parameter}")),
            _ => {
                return reading
                    .variables
                    .facts
                    .get(variable)
                    .map(|fact| json!(fact).to_string());
            }
        };

        let is_removed = is_forwarding_header(&field)
            || matches!(&*field, "connection" | "upgrade" | "te" | "x-request-id");
        (is_value || !is_removed).then(|| format!("{table}[?{}].orValue(\"\")", json!(field)))
    }

    fn map_in_cel(
        &self,
        map: &Directive,
        name: &str,
        reading: Reading<'_>,
        maps: &mut Vec<&'a Directive>,
    ) -> Option<String> {
        let source = self.text_in_cel(
            &reading.variables.resolve(map.arg(0)),
            map.arg(0),
            reading,
            maps,
        )?;

        let Entries { keys, default } = maps::entries(map)?;
        let mut value = |written: &str| {
            self.text_in_cel(&reading.variables.resolve(written), name, reading, maps)
        };
        let default = value(default)?;

        // A header, or something else in its place.
        if let ([(Comparison::EqualsInAnyCase(""), own)], Some(optional)) =
            (&keys[..], source.strip_suffix(".orValue(\"\")"))
            && default == source
        {
            return Some(format!("{optional}.orValue({})", value(own)?));
        }

        let mut choices = String::new();
        for (key, own) in keys {
            let fits = match key {
                Comparison::EqualsInAnyCase(text) | Comparison::Matches(text, _)
                    if may_be_secret(map.arg(0), text) =>
                {
                    return None;
                }
                Comparison::EqualsInAnyCase(text)
                    if text.contains(char::is_alphabetic) && source != "scheme" =>
                {
                    format!(
                        "{source}.lowerAscii() == {}",
                        json!(text.to_ascii_lowercase())
                    )
                }
                Comparison::EqualsInAnyCase(text) => {
                    format!("{source} == {}", json!(text.to_ascii_lowercase()))
                }
                // nginx tries no expression on an empty text.
                Comparison::Matches(pattern, ignores_case) => match key.groups("")? {
                    Some(_) => format!(
                        "{source} != \"\" && {}",
                        matches(&source, pattern, ignores_case)?
                    ),
                    None => matches(&source, pattern, ignores_case)?,
                },
                Comparison::IsSet | Comparison::Equals(_) => return None,
            };

            choices += &format!("{fits} ? {} : ", value(own)?);
            if choices.len() > LENGTH_MAX {
                return None;
            }
        }

        Some(format!("({choices}{default})"))
    }
}

/// Translates a `geo` block into CEL. The smallest network that contains the caller's address wins.
fn geo_in_cel(geo: &Directive) -> Option<String> {
    let is_by_caller = geo.args.len() == 1 || geo.arg(0) == "$remote_addr";
    let mut default = "";
    let mut entries = Vec::new();
    for entry in &geo.block {
        match entry.name() {
            _ if entry.args.len() != 1 || may_be_secret("", entry.arg(0)) => return None,
            "default" => default = entry.arg(0),
            network => entries.extend(
                networks::parse([network])?
                    .into_iter()
                    .map(|network| (network, entry.arg(0))),
            ),
        }
    }

    entries.sort_by_key(|(network, _)| Reverse(network.prefix_len()));
    let choices: String = entries
        .iter()
        .map(|(network, value)| {
            format!(
                "cidr(\"{network}\").containsIP(client_ip) ? {} : ",
                json!(value)
            )
        })
        .collect();

    (is_by_caller && choices.len() <= LENGTH_MAX).then(|| format!("({choices}{})", json!(default)))
}

/// Returns a CEL call that matches `text` against `pattern`, or `None` for a pattern that only PCRE
/// supports.
fn matches(text: &str, pattern: &str, ignores_case: bool) -> Option<String> {
    let pattern = format!("{}{pattern}", if ignores_case { "(?i)" } else { "" });
    let is_usable = pattern.len() <= LENGTH_MAX
        && !pattern.contains(['"', '\n'])
        && regex::Regex::new(&pattern).is_ok();
    is_usable.then(|| format!("{text}.matches(r\"{pattern}\")"))
}
