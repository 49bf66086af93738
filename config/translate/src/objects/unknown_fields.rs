//! Finds the fields in the `spec` of a Kubernetes object that shoal does not understand. Any of
//! them may restrict access, so each closes the part of the object that it stands in.
//!
//! There is no list of such fields. A spec is parsed and written again, and what has not come back
//! was not understood. Harmless are `x-` keys, empty values, and what the API server has filled in
//! from the defaults of the installed CRD.

use super::{
    context::Context,
    items, members,
    object::Body,
    problem::{Problem, Reason},
};
use serde::Serialize;
use serde_json::Value;
use std::fmt::Write as _;

/// The key under which the data of a CRD has the result of [`defaults_of_definition`].
pub const DEFAULTS_KEY: &str = "defaults";

/// A step from a value to one inside it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Key(String),
    Index(usize),
}

/// Returns the path to an item of nested lists, such as `rules[1]`.
pub(super) fn item_path(lists: &[(&str, usize)]) -> Vec<Step> {
    let mut path = Vec::new();
    for &(keys, index) in lists {
        path.extend(keys.split('.').map(|key| Step::Key(key.into())));
        path.push(Step::Index(index));
    }

    path
}

struct UnknownField {
    path: Vec<Step>,
    value: Value,
}

#[derive(Default)]
pub(super) struct UnknownFields(Vec<UnknownField>);

impl UnknownFields {
    /// Compares the `spec` of `object` with `parsed`, which is what shoal has read from it.
    pub(super) fn find(object: &Body, parsed: &impl Serialize, cx: &Context<'_>) -> Self {
        let understood = serde_json::to_value(parsed).unwrap_or_default();
        let mut found = Self::default();
        found.collect(&object.value()["spec"], &understood, &mut Vec::new());

        // Asking for the CRD has it fetched, which few clusters ever need.
        if !found.0.is_empty() {
            let defaults = cx.defaults_of(object.key.kind);
            found
                .0
                .retain(|field| !is_default(&field.value, &schema_path(&field.path), &defaults));
        }

        found
    }

    fn collect(&mut self, written: &Value, understood: &Value, path: &mut Vec<Step>) {
        match (written, understood) {
            (Value::Object(written), Value::Object(_)) => {
                for (key, value) in written.iter().filter(|(key, _)| !key.starts_with("x-")) {
                    path.push(Step::Key(key.clone()));
                    self.collect(value, &understood[key], path);
                    path.pop();
                }
            }
            (Value::Array(written), Value::Array(_)) => {
                for (index, value) in written.iter().enumerate() {
                    path.push(Step::Index(index));
                    self.collect(value, &understood[index], path);
                    path.pop();
                }
            }
            _ if written == understood || is_default(written, "", &[]) => {}
            _ => self.0.push(UnknownField {
                path: path.clone(),
                value: written.clone(),
            }),
        }
    }

    /// Forgets the fields inside the list item at `path`.
    pub(super) fn remove_inside(&mut self, path: &[Step]) {
        self.0.retain(|field| !field.path.starts_with(path));
    }

    /// Returns why the list item at `path` has to be closed. Only a field in another item of the
    /// same list leaves it open.
    pub(super) fn affecting(&self, path: &[Step]) -> Option<Problem> {
        let affects = |field: &&UnknownField| {
            let fork = field.path.iter().zip(path).find(|(a, b)| a != b);
            !matches!(fork, Some((Step::Index(_), Step::Index(_))))
        };

        self.0.iter().find(affects).map(UnknownField::problem)
    }

    /// Returns why the whole object has to be closed: a field in no item of the list `key`.
    pub(super) fn outside(&self, key: &str) -> Option<Problem> {
        self.affecting(&item_path(&[(key, usize::MAX)]))
    }

    pub(super) fn first(&self) -> Option<Problem> {
        self.problems().next()
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.0.iter().map(UnknownField::problem)
    }
}

impl UnknownField {
    fn problem(&self) -> Problem {
        let mut name = String::from("spec");
        for step in &self.path {
            let _ = match step {
                Step::Key(key) => write!(name, ".{key}"),
                Step::Index(index) => write!(name, "[{index}]"),
            };
        }

        let message = format!(
            "shoal does not understand `{name}`, which may restrict access; remove it, or upgrade \
             shoal"
        );
        Problem::new(Reason::UnsupportedValue, message)
    }
}

/// Returns a path without its indexes, such as `.rules.retry`.
fn schema_path(path: &[Step]) -> String {
    path.iter()
        .filter_map(|step| match step {
            Step::Key(key) => Some(format!(".{key}")),
            Step::Index(_) => None,
        })
        .collect()
}

/// Whether a value says nothing: it is empty, or has only what the CRD fills in.
fn is_default(value: &Value, path: &str, defaults: &[(String, Value)]) -> bool {
    let is_filled_in = defaults
        .iter()
        .any(|(own, default)| own == path && default == value);

    is_filled_in
        || match value {
            Value::Null => true,
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            Value::Object(members) => members.iter().all(|(key, member)| {
                key.starts_with("x-") || is_default(member, &format!("{path}.{key}"), defaults)
            }),
            Value::Bool(_) | Value::Number(_) => false,
        }
}

/// Returns, as JSON, the defaults that a CustomResourceDefinition gives to the fields of a `spec`.
pub fn defaults_of_definition(definition: &Value) -> Vec<u8> {
    let mut pending: Vec<(String, &Value)> = items(&definition["spec"]["versions"])
        .iter()
        .map(|version| &version["schema"]["openAPIV3Schema"]["properties"]["spec"])
        .map(|schema| (String::new(), schema))
        .collect();

    let mut defaults = Vec::new();
    while let Some((path, schema)) = pending.pop() {
        for (key, property) in members(&schema["properties"]) {
            pending.push((format!("{path}.{key}"), property));
        }
        if let Some(item) = schema.get("items") {
            pending.push((path.clone(), item));
        }
        if let Some(default) = schema.get("default") {
            defaults.push((path, default));
        }
    }

    serde_json::to_vec(&defaults).expect("texts and JSON values are JSON")
}
