//! Parses YAML into JSON values, with limits on the size of the result.
//!
//! `shoal keys import` has its own serde visitor, because there the field name decides whether a
//! scalar is kept exactly as written.

use crate::problem::FileMistake;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use serde_saphyr::{NonFiniteFloatPolicy, UserMessageFormatter};
use std::fmt;

/// The limits on what YAML aliases may add to a file, in values and in bytes. A few lines of
/// aliases of aliases could otherwise fill all memory.
const ALIASED_VALUES_MAX: usize = 1_000_000;
const ALIASED_BYTES_MAX: usize = 64 << 20;

/// Returns the parser options for YAML of this length, with limits on what its aliases expand to.
/// An error quotes no line, which may have a secret.
pub fn yaml_options(length: usize) -> serde_saphyr::Options {
    // No value takes less than a byte, so these bounds refuse only what aliases add.
    let values = length + ALIASED_VALUES_MAX;
    serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_events: 2 * values,
            max_nodes: values,
            max_documents: values,
            max_anchors: values,
            max_aliases: values,
            max_merge_keys: values,
            max_total_scalar_bytes: length + ALIASED_BYTES_MAX,
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: ALIASED_VALUES_MAX },
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        with_snippet: false,
    }
}

/// Rewordings of the YAML parser's errors: a part of a message that only a programmer would
/// understand, its replacement, and a hint.
const REWORDED: [(&str, &str, &str); 7] = [
    (
        "too large or too complex",
        "alias expansion exceeds the size limit",
        "use `$ref` instead of nested aliases",
    ),
    (
        "recursion limit",
        "the document is nested too deeply",
        "move the nested parts out and reference them with `$ref`",
    ),
    (
        "reference to unknown value",
        "alias refers to an undefined anchor",
        "define the anchor first, or quote the string if it starts with `*`",
    ),
    (
        "only single YAML document",
        "the file contains multiple YAML documents",
        "remove the `---` and everything after it",
    ),
    (
        "expected string scalar",
        "mapping keys must be strings",
        "put the key in quotes",
    ),
    (
        "null is not allowed",
        "mapping keys must be strings",
        "put the key in quotes",
    ),
    (
        "invalid u128",
        "the value is not a valid integer",
        "remove the tag, or put the value in quotes",
    ),
];

pub(super) fn parse(text: &str) -> Result<Value, FileMistake> {
    let mut options = yaml_options(text.len());

    // OpenAPI asks for YAML 1.2, in which `no` and `on` are text. Codes such as `01` are meant as
    // texts, too.
    options.strict_booleans = true;
    options.leading_zero_numbers_as_strings = true;

    serde_saphyr::from_str_with_options(text, options)
        .map(|AnyValue(value)| value)
        .map_err(|error| {
            let (line, column) = error
                .location()
                .map_or((1, 1), |at| (at.line() as usize, at.column() as usize));
            let why = error.render_with_formatter(&UserMessageFormatter);
            let why = why.split(" at line ").next().unwrap_or(&why);
            let (why, help) = REWORDED
                .iter()
                .find(|(part, ..)| why.contains(part))
                .map_or(
                    (why, "fix the syntax error in the file"),
                    |(_, why, help)| (why, help),
                );

            FileMistake {
                line: line.max(1),
                column: column.max(1),
                message: format!("invalid YAML: {why}"),
                help: help.into(),
            }
        })
}

/// A JSON value that is read from YAML. A number beyond 64 bits becomes the nearest float, as when
/// JSON is read: published documents have such limits.
struct AnyValue(Value);

impl<'de> Deserialize<'de> for AnyValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self(Value::Null)).map(Self)
    }
}

macro_rules! visit {
    ($($name:ident: $kind:ty $(as $wide:ty)?),*) => {
        $(fn $name<E>(self, value: $kind) -> Result<Value, E> {
            Ok(Value::from(value $(as $wide)?))
        })*
    };
}

impl<'de> Visitor<'de> for AnyValue {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    visit!(
        visit_bool: bool,
        visit_i64: i64,
        visit_u64: u64,
        visit_f64: f64,
        visit_i128: i128 as f64,
        visit_u128: u128 as f64,
        visit_str: &str
    );

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Value, E> {
        Ok(String::from_utf8_lossy(bytes).into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| {
            access
                .next_element()
                .map(|item| item.map(|Self(value)| value))
                .transpose()
        })
        .collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let members = std::iter::from_fn(|| {
            access
                .next_entry()
                .map(|it| it.map(|(name, Self(value))| (name, value)))
                .transpose()
        });
        members.collect::<Result<Map<_, _>, _>>().map(Value::Object)
    }
}
