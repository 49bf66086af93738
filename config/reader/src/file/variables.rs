//! Lets any key with a scalar value or a list of scalars take its value from environment variables:
//! `{ env = "NAME" }`, or `{ expand = "…${NAME}…" }`.
//!
//! The variable's value is treated as if it were written in the file. This does not apply to keys
//! that accept a table with arbitrary names or a value of any type, or that resolve references
//! themselves. So `headers = { env = "test" }` means a header named `env`.

use super::{
    expansion::{self, Piece},
    reader::{ConfigReader, ConfigValue, NodeValueUse, SharedStr, TomlNode},
    section::section,
    value_schema::ValueSchema,
};
use config::{
    Assumption,
    problem::codes,
    source_text::{Span, Spanned},
};
use fnv::FnvHasher;
use std::{hash::Hasher, sync::Arc};
use toml::de::{DeArray, DeValue};

section! {
    /// A value from the environment.
    VariableTable {
        /// Name of the environment variable that contains the value.
        env: SharedStr,
        /// Value to use if the environment variable is unset or empty.
        default: WrittenDefault,
        /// A string in which each `${NAME}` and `${NAME:-default}` is replaced by the value of that
        /// environment variable.
        expand: SharedStr,
    }
}

/// A default, which may be written as the key's own values are: as a string, a number, or true or
/// false.
#[derive(Clone, Debug)]
pub(crate) struct WrittenDefault(Arc<str>);

impl ConfigValue for WrittenDefault {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            SharedStr::schema(),
            ValueSchema::Number {
                min: f64::MIN,
                max: f64::MAX,
            },
            ValueSchema::Boolean,
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Integer(number) => Some(Self(number.to_string().into())),
            DeValue::Float(number) => Some(Self(number.as_str().into())),
            DeValue::Boolean(value) => Some(Self(value.to_string().into())),
            _ => SharedStr::read(node, r).map(Self),
        }
    }
}

/// The form that a value needs to pass a check which does not have its variable.
#[derive(Clone, Copy)]
pub(super) enum StandIn {
    /// Whatever the key's type accepts.
    Any,
    /// Commands send the admin token to this port, so it is never made up.
    AdminAddress,
    Limit,
    MailAddress,
    Uuid,
    BrokerUrl,
    HttpsUrl,
    /// A time that has to be longer than others.
    LongTime,
}

/// A configuration string whose environment variables have been looked up.
pub(super) struct Expanded {
    parts: Vec<Part>,
    names: Vec<Arc<str>>,
    /// Variables that have no default and are set to an empty string.
    empty: Vec<Spanned<Arc<str>>>,
    /// Whether a default is written for one of the variables.
    pub(super) has_default: bool,
}

enum Part {
    Known(String),
    /// A variable without a default, in a check that does not have the node's environment.
    Unknown(Arc<str>),
}

impl Expanded {
    fn new() -> Self {
        Self {
            parts: Vec::new(),
            names: Vec::new(),
            empty: Vec::new(),
            has_default: false,
        }
    }

    pub(super) fn from_variable(
        name: &Spanned<Arc<str>>,
        default: Option<&str>,
        r: &mut ConfigReader<'_>,
    ) -> Option<Self> {
        let mut expanded = Self::new();
        expanded
            .add_variable(
                name,
                default,
                "set the variable, or add `default = \"…\"`",
                r,
            )
            .map(|()| expanded)
    }

    /// Rejects empty variables. An empty host or network list would open a route to all callers, so
    /// only a written default may be empty.
    pub(super) fn without_empty_variables(self, r: &mut ConfigReader<'_>) -> Option<Self> {
        for name in &self.empty {
            let problem = r.problems.error(
                codes::MISSING_ENV,
                name.at,
                format!("the environment variable `{}` is empty", name.value),
            );
            problem.help(format!(
                "set the variable; to allow an empty value, add default = \"\" or use ${{{}:-}}",
                name.value
            ));
        }

        self.empty.is_empty().then_some(self)
    }

    pub(super) fn from_text(text: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let pieces =
            expansion::parse(text).map_or_else(|error| r.report(error, text.at, text), Some)?;
        let mut expanded = Self::new();
        let mut is_whole = true;
        for piece in pieces {
            match piece {
                Piece::Text("") => {}
                Piece::Text(text) => expanded.parts.push(Part::Known(text.to_string())),
                Piece::Variable { name, default, at } => {
                    let help =
                        format!("set the variable, or provide a default with ${{{name}:-…}}");
                    let name = Spanned {
                        value: Arc::from(name),
                        at: r.texts.subspan(text.at, text, at),
                    };
                    is_whole &= expanded.add_variable(&name, default, &help, r).is_some();
                }
            }
        }

        let expanded = expanded.without_empty_variables(r);
        if is_whole { expanded } else { None }
    }

    fn add_variable(
        &mut self,
        name: &Spanned<Arc<str>>,
        default: Option<&str>,
        help: &str,
        r: &mut ConfigReader<'_>,
    ) -> Option<()> {
        // Kubernetes sets a variable to an empty string if the label that it comes from is missing.
        let value = r
            .variable(name, name.at)?
            .filter(|value| !value.is_empty() || default.is_none());
        if default.is_none() && value.as_ref().is_some_and(|value| value.trim().is_empty()) {
            self.empty.push(name.clone());
        }

        self.parts
            .push(match value.or(default.map(str::to_string)) {
                Some(value) => Part::Known(value),
                None if !r.has_external_values() => {
                    r.source().assume(Assumption::Value(named_variable(name)));
                    Part::Unknown(Arc::clone(name))
                }
                None => {
                    r.problems
                        .error(
                            codes::MISSING_ENV,
                            name.at,
                            format!("the environment variable `{}` is not set", name.value),
                        )
                        .help(help);
                    return None;
                }
            });

        self.names.push(Arc::clone(name));
        self.has_default |= default.is_some();

        Some(())
    }

    /// Returns the string with a placeholder for each unknown variable: a number after a colon, a
    /// path directly after another variable, and otherwise a name.
    pub(super) fn text(&self) -> String {
        let is_after_unknown = |before: &str| {
            self.names
                .iter()
                .any(|name| before.ends_with(&placeholder(name)))
        };

        self.joined(|name, before| match before {
            _ if before.ends_with(':') => number_placeholder(name),
            _ if is_after_unknown(before) => format!("/{}", placeholder(name)),
            _ => placeholder(name),
        })
    }

    /// Drops the line ends that files of variables leave in their values.
    fn without_line_ends(mut self) -> Self {
        for part in &mut self.parts {
            if let Part::Known(text) = part {
                text.truncate(text.trim_end_matches(['\r', '\n']).len());
            }
        }
        self
    }

    fn joined(&self, unknown: impl Fn(&str, &str) -> String) -> String {
        self.parts
            .iter()
            .fold(String::new(), |before, part| match part {
                Part::Known(text) => before + text,
                Part::Unknown(name) => format!("{before}{}", unknown(name, &before)),
            })
    }

    /// Returns substitutes for a string with unknown variables, the most likely first. They differ
    /// between variables where possible, so that two keys do not appear to have the same value.
    fn stand_ins(&self, form: StandIn, schema: &ValueSchema) -> Vec<String> {
        let name = self.text();
        let number = self.joined(|name, _| number_placeholder(name));
        let mut texts = match (&self.parts[..], form) {
            (_, StandIn::AdminAddress) => {
                let written = self.joined(|_, _| "0".to_string());
                let with_host = written.ends_with(":0").then_some(written);
                with_host
                    .into_iter()
                    .chain(["127.0.0.1:0".to_string()])
                    .collect()
            }
            ([_], StandIn::Limit) => vec![format!("{number}/s per client_ip")],
            (_, StandIn::Limit) if name.contains(" per ") => {
                let has_unit = number
                    .split(' ')
                    .next()
                    .is_some_and(|rate| rate.contains('/'));
                vec![if has_unit {
                    number
                } else {
                    self.joined(|name, _| number_placeholder(name) + "/s")
                }]
            }
            ([_], StandIn::MailAddress) => vec![format!("{name}@example.com")],
            ([_], StandIn::Uuid) => vec![format!("00000000-0000-0000-0000-{number:0>12}")],
            ([_], StandIn::BrokerUrl) => vec![format!("amqps://{name}/{name}")],
            ([_], StandIn::LongTime) => vec!["1m".to_string()],
            ([Part::Unknown(_), ..], StandIn::HttpsUrl) if !name.contains("://") => {
                vec![format!("https://{name}")]
            }
            // These schemes have no default port, so a variable at the end may include one.
            _ if name.starts_with("tcp://") || name.starts_with("tls://") => {
                vec![name.clone(), format!("{name}:1")]
            }
            _ => vec![
                name.clone(),
                format!("/{name}"),
                format!("http://{name}"),
                format!("127.0.0.1:{number}"),
                number,
            ],
        };

        texts.push(self.joined(|_, _| "1".to_string()));
        texts.extend(forms(schema).into_iter().filter_map(example));
        texts
    }
}

fn named_variable(name: &str) -> String {
    format!("variable `{name}`")
}

/// Returns a replacement for a value that is not available: valid as a name, long enough for a
/// secret, and different for each variable and file.
pub(super) fn placeholder(name: &str) -> String {
    let plain: String = name
        .to_ascii_lowercase()
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    let plain = plain.trim_matches('-');
    format!(
        "{:x<32}",
        plain[plain.len().saturating_sub(60)..].trim_start_matches('-')
    )
}

/// Returns a replacement for a port or a count that is not available.
fn number_placeholder(name: &str) -> String {
    let mut hash = FnvHasher::default();
    hash.write(name.as_bytes());
    (10_000 + hash.finish() % 20_000).to_string()
}

fn example(form: &ValueSchema) -> Option<String> {
    match form {
        ValueSchema::Text(text) => Some(text.example.to_string()),
        ValueSchema::Keywords(words) => words.first().map(|word| word.to_string()),
        ValueSchema::Boolean => Some("false".to_string()),
        ValueSchema::Whole { min, .. } => Some(min.to_string()),
        ValueSchema::Number { min, .. } => Some(min.to_string()),
        ValueSchema::Size { min, .. } => Some(format!("{}B", min.0.max(1))),
        ValueSchema::List(of) => forms(of).into_iter().find_map(example),
        ValueSchema::Map(_)
        | ValueSchema::Table(_)
        | ValueSchema::Any(_)
        | ValueSchema::Anything => None,
    }
}

/// The forms that a value may have.
fn forms(schema: &ValueSchema) -> Vec<&ValueSchema> {
    match schema {
        ValueSchema::Any(schemas) => schemas.iter().flat_map(forms).collect(),
        one => vec![one],
    }
}

/// Whether a table with `env` or `expand` stands for a value of this form.
pub(super) fn takes_variable(schema: &ValueSchema) -> bool {
    let has_own_meaning = |form: &&ValueSchema| match form {
        ValueSchema::Map(_) | ValueSchema::Anything => true,
        ValueSchema::Table(table) => (table.keys)().iter().any(|key| key.name == "env"),
        _ => false,
    };

    let forms = forms(schema);
    !forms.iter().any(has_own_meaning) && forms.iter().any(|form| example(form).is_some())
}

/// Whether a value refers to the environment, and a key with this schema may do so.
#[inline(never)]
pub(super) fn is_variable(node: TomlNode<'_>, schema: fn() -> ValueSchema) -> bool {
    node.value
        .as_table()
        .is_some_and(|table| table.contains_key("env") || table.contains_key("expand"))
        && takes_variable(&schema())
}

/// Reads a value, or what the environment has in its place.
pub(super) fn read<T: ConfigValue>(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<T> {
    if !is_variable(node, T::schema) || r.is_in_test() {
        return T::read(node, r);
    }

    let mut value = None;
    read_from_environment(node, &T::schema(), r, &mut |node, r| {
        value = T::read(node, r)
    })?;
    value
}

type ReadValue<'a> = &'a mut dyn FnMut(TomlNode<'_>, &mut ConfigReader<'_>);

/// Returns `None` without an error if the text is empty: the key or the entry then counts as not
/// written.
fn read_from_environment(
    node: TomlNode<'_>,
    schema: &ValueSchema,
    r: &mut ConfigReader<'_>,
    read: ReadValue<'_>,
) -> Option<()> {
    let table = VariableTable::read(node, r).filter(|table| table.meta.is_valid())?;
    let expanded = match (&table.env, &table.default, &table.expand) {
        (Some(name), default, None) => {
            Expanded::from_variable(name, default.as_ref().map(|default| &*default.0), r)?
                .without_empty_variables(r)?
        }
        (None, None, Some(text)) => Expanded::from_text(text, r)?,
        _ => return report_mixed(node.at, r),
    };

    let expanded = expanded.without_line_ends();
    let is_known = expanded
        .parts
        .iter()
        .all(|part| matches!(part, Part::Known(_)));

    if decides_requests(r.current_keys()) {
        for part in &expanded.parts {
            if let Part::Unknown(name) = part {
                r.source().assume(Assumption::Rule(named_variable(name)));
            }
        }
    }

    let section = r.current_keys().first().map(String::as_str);
    if let Some("route" | "tunnel" | "defaults" | "auth") = section {
        r.node_values.push(NodeValueUse {
            at: node.at,
            is_lacking: !is_known,
        });
    }

    let texts = if is_known {
        vec![expanded.text()]
    } else {
        expanded.stand_ins(r.stand_in, schema)
    };

    texts.first().filter(|text| !text.trim().is_empty())?;
    if r.has_external_values() {
        r.texts.mark_external(node.at);
    }

    let count = r.problems.count();
    let errors = r.problems.errors();
    for text in &texts {
        r.problems.truncate(count);
        let value = toml_value(text.trim(), schema);
        if value.as_array().is_some_and(|entries| entries.is_empty()) {
            reject_empty_list(node.at, r);
        }
        r.as_if_at(node.at, |r| {
            read(
                TomlNode {
                    value: &value,
                    at: node.at,
                },
                r,
            )
        });

        if r.problems.errors() == errors {
            break;
        }
    }

    let names: Vec<String> = expanded
        .names
        .iter()
        .map(|name| format!("`{name}`"))
        .collect();
    r.problems
        .add_to_messages(count, &format!(" (from {})", names.join(", ")));

    Some(())
}

/// Whether a stand-in for the value at these keys could change the result of a test. The others say
/// where something is, or how much of it there may be.
fn decides_requests(keys: &[String]) -> bool {
    let key = keys.last().map_or("", String::as_str);
    let is_among = |names: &str| names.split(' ').any(|name| name == key);

    match keys.first().map(String::as_str) {
        Some("route" | "tunnel" | "defaults" | "api" | "lookup") => true,
        Some("auth") => !is_among("issuer jwks discovery audiences tenants url client_id file ca"),
        Some("limit") => !is_among("rate burst quota concurrent"),
        Some("listen") => !is_among("cert key client_ca crl acme max_connections"),
        Some("node") => is_among("trusted_proxies client_ip_headers"),
        Some("service") => is_among("host base_path query name mode services"),
        Some("processor") => is_among("mode"),
        _ => false,
    }
}

/// Reports a variable that has only separators, as `"$OFFICE,$VPN"` does if both are unset. A list
/// with fewer entries may let more callers pass.
fn reject_empty_list(at: Span, r: &mut ConfigReader<'_>) {
    let key = r.current_keys().last().cloned().unwrap_or_default();
    r.problems
        .error(
            codes::MISSING_ENV,
            at,
            format!("`{key}` expands to an empty list"),
        )
        .help("set the variable to at least one entry; for an empty list, use [] in the file");
}

pub(super) fn report_mixed<T>(at: Span, r: &mut ConfigReader<'_>) -> Option<T> {
    let problem = r.problems.error(
        codes::EXCLUSIVE_KEYS,
        at,
        "`expand` cannot be combined with other keys",
    );
    problem.help("use { expand = \"${NAME:-default}\" } or { env = \"NAME\", default = \"…\" }");
    None
}

/// Parses an environment variable's text as the first type in `schema` that it fits. The entries of
/// a list are separated by commas, or else by spaces.
fn toml_value<'t>(text: &'t str, schema: &ValueSchema) -> DeValue<'t> {
    let forms = forms(schema);
    let is_list = |form: &ValueSchema| matches!(form, ValueSchema::List(_));
    let fitting = forms.iter().find_map(|form| match form {
        ValueSchema::Boolean => match &*text.to_ascii_lowercase() {
            "true" | "yes" | "on" | "1" => Some(DeValue::Boolean(true)),
            "false" | "no" | "off" | "0" => Some(DeValue::Boolean(false)),
            _ => None,
        },
        ValueSchema::Whole { .. } | ValueSchema::Number { .. } => {
            // TOML has no zeros before a number.
            let is_padded = text.len() > 1 && text.bytes().all(|b| b.is_ascii_digit());
            let zeros = if is_padded {
                text.len() - text.trim_start_matches('0').len().max(1)
            } else {
                0
            };

            DeValue::parse(&text[zeros..])
                .ok()
                .map(toml::Spanned::into_inner)
                .filter(|value| value.is_integer() || value.is_float())
        }
        ValueSchema::Size { .. } if text.bytes().all(|b| b.is_ascii_digit()) => {
            Some(DeValue::String(format!("{text}B").into()))
        }
        // A value that may be one or a list is one if it has a space without a comma before it, as
        // in `10/s per client,route`.
        ValueSchema::List(of)
            if forms
                .iter()
                .all(|form| is_list(form) || example(form).is_none())
                || is_plain_list(text) =>
        {
            let has_commas = text.contains(',');
            let entries = text
                .split(|c: char| {
                    if has_commas {
                        c == ','
                    } else {
                        c.is_whitespace()
                    }
                })
                .map(str::trim);

            let entries = entries
                .filter(|entry| !entry.is_empty())
                .map(|entry| toml::Spanned::new(0..0, toml_value(entry, of)));
            Some(DeValue::Array(entries.collect::<DeArray<'_>>()))
        }
        _ => None,
    });

    fitting.unwrap_or(DeValue::String(text.into()))
}

fn is_plain_list(text: &str) -> bool {
    text.contains(',') && text.split(',').all(|entry| !entry.trim().contains(' '))
}
