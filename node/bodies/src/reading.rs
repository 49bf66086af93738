//! Converts the strings of a parameter or a form into JSON, so that they can be validated against a
//! schema.

use crate::json_scanner::count_values;
use config::ValueShape;
use serde_json::json;
use std::collections::BTreeMap;

/// The most bracketed names that are split off a field name such as `a[b][c]`. The rest counts as
/// part of the last.
const BRACKETS_MAX: usize = 8;

/// One interpretation of a request parameter or a form as nested lists and objects. Its values are
/// still strings, not yet converted to the types of the schema.
pub(super) enum Reading {
    Text(String),
    List(Vec<Reading>),
    Fields(BTreeMap<String, Reading>),
}

#[derive(Clone, Copy)]
pub(super) struct Typing {
    /// Whether a parameter or form value, such as `5`, is converted if its schema allows both a
    /// string and another type.
    pub(super) is_typed: bool,
    /// Whether values may be written as HTML forms send them: a boolean as a checkbox's value, and
    /// a number as `.5`.
    pub(super) is_lenient: bool,
    /// Whether a string value may contain a JSON-encoded array or object.
    pub(super) reads_json: bool,
}

/// Splits a string such as `[a][b]` into its names. `None` unless it begins and ends with a
/// bracket.
pub(super) fn brackets(text: &str) -> Option<Vec<&str>> {
    Some(
        text.strip_prefix('[')?
            .strip_suffix(']')?
            .splitn(BRACKETS_MAX, "][")
            .collect(),
    )
}

impl Reading {
    /// Builds a nested value from the fields of a form, each given as a path of names. A repeated
    /// field becomes a list. An empty name, as in `a[]`, appends an item to a list.
    pub(super) fn from_fields<'n>(fields: impl Iterator<Item = (Vec<&'n str>, String)>) -> Self {
        let mut top = Self::Fields(BTreeMap::new());
        for (names, value) in fields {
            top.insert(&names, value);
        }
        top
    }

    fn insert(&mut self, names: &[&str], value: String) {
        let fresh = |names: &[&str], value| {
            if names.is_empty() {
                Self::Text(value)
            } else {
                Self::from_fields([(names.to_vec(), value)].into_iter())
            }
        };

        match (&mut *self, names) {
            (Self::Fields(fields), [name, rest @ ..]) => {
                let name = if name.is_empty() {
                    fields.len().to_string()
                } else {
                    name.to_string()
                };

                match fields.get_mut(&name) {
                    Some(field) => field.insert(rest, value),
                    None => drop(fields.insert(name, fresh(rest, value))),
                }
            }
            (Self::List(items), _) => items.push(fresh(names, value)),
            _ => {
                *self = Self::List(vec![
                    std::mem::replace(self, Self::List(Vec::new())),
                    fresh(names, value),
                ])
            }
        }
    }

    pub(super) fn json(&self, shape: &ValueShape, typing: Typing) -> String {
        let unknown = ValueShape::default();
        let items = shape.items.as_deref().unwrap_or(&unknown);
        let list = |entries: &mut dyn Iterator<Item = &Self>| {
            format!(
                "[{}]",
                entries
                    .map(|it| it.json(items, typing))
                    .collect::<Vec<_>>()
                    .join(",")
            )
        };

        match self {
            Self::Text(text)
                if typing.reads_json
                    && is_json_of(text, shape)
                    && (typing.is_typed || !shape.has_text) =>
            {
                text.clone()
            }
            Self::Text(text) if text.is_empty() && shape.has_null && !shape.may_be_scalar() => {
                "null".into()
            }
            Self::Text(_) if shape.items.is_some() && !shape.may_be_scalar() => {
                list(&mut [self].into_iter())
            }
            Self::Text(text) => {
                let value = if typing.is_typed || !shape.has_text {
                    typed(text, shape, typing)
                } else {
                    None
                };
                value.unwrap_or_else(|| json!(text).to_string())
            }
            Self::List(entries) => list(&mut entries.iter()),
            Self::Fields(fields)
                if shape.items.is_some()
                    && fields.keys().all(|name| name.parse::<u32>().is_ok()) =>
            {
                list(&mut fields.values())
            }
            Self::Fields(fields) => {
                let of = |name: &str| {
                    shape
                        .fields
                        .get(name)
                        .or(shape.other_fields.as_deref())
                        .unwrap_or(&unknown)
                };

                let members = fields.iter().map(|(name, field)| {
                    format!("{}:{}", json!(name), field.json(of(name), typing))
                });
                format!("{{{}}}", members.collect::<Vec<_>>().join(","))
            }
        }
    }
}

fn is_json_of(text: &str, shape: &ValueShape) -> bool {
    (text.starts_with('{') && shape.other_fields.is_some()
        || text.starts_with('[') && shape.items.is_some())
        && count_values(text).is_ok()
}

/// Converts a string from a parameter or form into JSON of another type that its schema allows,
/// such as a number or a boolean.
fn typed(text: &str, shape: &ValueShape, typing: Typing) -> Option<String> {
    let (sign, digits) = text
        .strip_prefix('-')
        .map_or(("", text), |digits| ("-", digits));
    if (shape.has_integer || shape.has_number)
        && !digits.is_empty()
        && digits.bytes().all(|byte| byte.is_ascii_digit())
    {
        return Some(format!("{sign}{:0>1}", digits.trim_start_matches('0')));
    }

    let number = if typing.is_lenient && digits.starts_with('.') {
        format!("{sign}0{digits}")
    } else {
        text.to_string()
    };

    if shape.has_number && text.trim() == text && serde_json::from_str::<f64>(&number).is_ok() {
        return Some(number);
    }

    // Python's libraries write `True`.
    let is = |words: [&str; 3]| {
        words[..if typing.is_lenient { 3 } else { 1 }]
            .iter()
            .any(|word| text.eq_ignore_ascii_case(word))
    };

    match text {
        "" | "null" if shape.has_null => Some("null".into()),
        _ if shape.has_boolean && is(["true", "on", "1"]) => Some("true".into()),
        _ if shape.has_boolean && is(["false", "off", "0"]) => Some("false".into()),
        _ => None,
    }
}
