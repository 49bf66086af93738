//! Parses YAML into JSON values, so that the rest of the API key import handles only one format.
//!
//! Unlike the visitor in `config/src/bodies/yaml.rs`, this one reads the fields for keys and names
//! as strings, whatever they look like.

use super::columns::{Column, Columns};
use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_json::{Map, Value};
use serde_saphyr::Error;
use std::fmt;

/// Whether the text begins as YAML does: with a directive, the start of a document, an item of a
/// list, or a name and a colon.
pub(super) fn is_yaml(text: &str) -> bool {
    let first = text
        .lines()
        .map(str::trim)
        .find(|line| !line.is_empty() && !line.starts_with('#'))
        .unwrap_or_default();
    ["%YAML", "---", "- "]
        .iter()
        .any(|begin| first.starts_with(begin))
        || first.ends_with(':')
        || first.contains(": ")
}

/// Parses the YAML documents of the text. An error quotes no line, because a line may contain an
/// API key.
pub(crate) fn read(text: &str) -> Result<Vec<Value>, String> {
    let options = config::yaml_options(text.len());
    let documents: Vec<YamlValue> = serde_saphyr::from_multiple_with_options(text, options)
        .map_err(|error| match error.original_error() {
            Error::Budget { .. }
            | Error::AliasReplayLimitExceeded { .. }
            | Error::AliasReplayStackDepthExceeded { .. } => {
                "YAML nesting or alias expansion exceeds the limit; export the file without \
                 aliases, for example with `deck gateway dump`"
                    .to_string()
            }
            _ => format!("invalid YAML: {error}"),
        })?;

    Ok(documents
        .into_iter()
        .map(|document| document.0)
        .filter(|document| !document.is_null())
        .collect())
}

/// A YAML value in which API keys and names stay strings as written. YAML would read `007` as 7,
/// `1e5` as a number and `no` as false.
struct YamlValue(Value);

impl<'de> Deserialize<'de> for YamlValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(YamlVisitor).map(Self)
    }
}

struct YamlVisitor;

impl<'de> Visitor<'de> for YamlVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON-compatible value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(YamlValue(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some(name) = entries.next_key::<String>()? {
            let value = match &*name {
                // The settings of plugins and the conditions of routes may use any name for
                // anything.
                "config" | "_plugin_configs" | "headers" => entries.next_value()?,
                // A name or a table.
                "consumer" | "consumer_group" => match entries.next_value::<YamlValue>()?.0 {
                    Value::Number(number) => number.to_string().into(),
                    value => value,
                },
                name if is_text(name) => entries.next_value::<Option<String>>()?.into(),
                _ => entries.next_value::<YamlValue>()?.0,
            };

            members.insert(name, value);
        }

        Ok(members.into())
    }
}

fn is_text(name: &str) -> bool {
    matches!(name, "id" | "name" | "group")
        || matches!(
            Columns::default().get(name),
            Some(Column::Key | Column::Sha256 | Column::Client | Column::ClientRef | Column::Plan)
        )
}
