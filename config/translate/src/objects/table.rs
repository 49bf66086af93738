//! A configuration table translated from a Kubernetes object. Each value records its origin, such
//! as an annotation.

use crate::convert::toml_text::{written, written_key};
use serde_json::{Value, json};
use std::{fmt, sync::Arc};

/// A TOML table as a flat list of values, in the order in which they were set.
#[derive(Clone, Default, Hash, Debug)]
pub(super) struct Table {
    pub(super) entries: Vec<Entry>,
}

#[derive(Clone, Hash, Debug)]
pub(super) struct Entry {
    /// The parts of the dotted key: `["cors", "origins"]` for `cors.origins`.
    pub(super) path: Vec<String>,
    pub(super) value: Value,
    /// `None` for a value that comes from the object itself.
    pub(super) origin: Option<Origin>,
}

impl Entry {
    pub(super) fn top_key(&self) -> &str {
        &self.path[0]
    }
}

/// Where a configuration value comes from. This also decides what happens if the value is invalid.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Origin {
    /// The value comes from a ConfigMap with shoal settings. Holds its location, such as
    /// `ConfigMap shop/orders, line 3`.
    Settings(Arc<str>),
    /// The value comes from an annotation that is essential: if it is invalid, its Ingress refuses
    /// all requests.
    Required(Arc<str>),
    /// An annotation that restricts no caller. If it is invalid, its Ingress is served without it.
    Optional(Arc<str>),
}

impl Origin {
    pub(super) fn required(annotation: &str) -> Self {
        Self::Required(format!("`{annotation}`").into())
    }

    pub(super) fn optional(annotation: &str) -> Self {
        Self::Optional(format!("`{annotation}`").into())
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Settings(text) | Self::Required(text) | Self::Optional(text)) = self;
        f.write_str(text)
    }
}

/// The TOML tables of a route that are merged key by key when settings are overridden. Others are
/// replaced as a whole.
const MERGED: [&str; 3] = ["request", "response", "deadlines"];

impl Table {
    /// Sets a key of the table. `key` may be a dotted path.
    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.put(Entry {
            path: key.split('.').map(String::from).collect(),
            value: value.into(),
            origin: None,
        });
    }

    pub(super) fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.set(key, value);
        self
    }

    /// Sets the key `name` in `table`. The name comes from a Kubernetes object, so it is not split
    /// at dots.
    pub(super) fn set_in(&mut self, table: &str, name: &str, value: impl Into<Value>) {
        self.put(Entry {
            path: table.split('.').chain([name]).map(String::from).collect(),
            value: value.into(),
            origin: None,
        });
    }

    /// Writes a header edit into `table`, with a literal value in which braces are not
    /// placeholders.
    pub(super) fn set_header(&mut self, table: &str, name: &str, text: &str) {
        let value = if text.contains('{') {
            json!({ "text": text })
        } else {
            text.into()
        };
        self.set_in(table, &name.to_ascii_lowercase(), value);
    }

    /// Adds an entry, replacing one with the same key. `remove` and `require` lists are joined
    /// instead, because both lists may protect a route.
    pub(super) fn put(&mut self, mut entry: Entry) {
        let is_joined =
            entry.path.last().is_some_and(|key| key == "remove") || entry.path == ["require"];
        if is_joined
            && let Some(earlier) = self.entries.iter().find(|other| other.path == entry.path)
        {
            let joined = [as_list(&earlier.value), as_list(&entry.value)].concat();
            entry.value = joined.into();
        }

        // The entry replaces the keys below it, and a value above it: `auth.except` replaces
        // `auth`.
        self.entries.retain(|other| {
            !other.path.starts_with(&entry.path) && !entry.path.starts_with(&other.path)
        });
        self.entries.push(entry);
    }

    /// Overrides the keys of this table with those of `other`. If `other` has `cors.origins`, all
    /// of `cors` is replaced. The [`MERGED`] tables keep their other keys, and `require` is joined.
    pub(super) fn overlay(&mut self, other: &Self) {
        self.entries.retain(|own| {
            let key = own.top_key();
            MERGED.contains(&key) || key == "require" || !other.has(key)
        });

        for entry in &other.entries {
            self.put(entry.clone());
        }
    }

    /// Whether the table has `key` or a key below it. `key` may be a dotted path.
    pub(super) fn has(&self, key: &str) -> bool {
        let length = key.split('.').count();
        self.entries.iter().any(|entry| {
            let start = entry.path.iter().take(length).map(String::as_str);
            start.eq(key.split('.'))
        })
    }

    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.path == [key])
    }

    /// Returns a copy with only these top-level keys.
    pub(super) fn only(&self, keys: &[&str]) -> Self {
        Self {
            entries: self
                .entries
                .iter()
                .filter(|entry| keys.contains(&entry.top_key()))
                .cloned()
                .collect(),
        }
    }

    /// Removes the given top-level keys from this table, and returns them as a new table.
    pub(super) fn take(&mut self, keys: &[&str]) -> Self {
        Self {
            entries: self
                .entries
                .extract_if(.., |entry| keys.contains(&entry.top_key()))
                .collect(),
        }
    }

    /// Records `origin`, such as an annotation, as the source of all configuration values in this
    /// table that have none yet.
    pub(super) fn mark_origin(&mut self, origin: &Origin) {
        for entry in &mut self.entries {
            entry.origin.get_or_insert_with(|| origin.clone());
        }
    }

    /// Returns where the first value of this configuration table comes from, such as an annotation,
    /// if that is recorded for all its values.
    pub(super) fn origin(&self) -> Option<&Origin> {
        if self.entries.iter().any(|entry| entry.origin.is_none()) {
            return None;
        }
        self.entries.first()?.origin.as_ref()
    }

    /// Appends the table as TOML, for `shoal convert`.
    pub(super) fn write(&self, header: &str, text: &mut String) {
        text.push_str(&format!("{header}\n"));
        for Entry { path, value, .. } in &self.entries {
            let key = path
                .iter()
                .map(|key| written_key(key))
                .collect::<Vec<_>>()
                .join(".");
            text.push_str(&format!("{key} = {}\n", written(value)));
        }
    }
}

pub(super) fn as_list(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}
