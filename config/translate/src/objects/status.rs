//! Builds Kubernetes status conditions, and merges an object's desired status with its current one.

use super::{items, members, problem::Problem, shortened, text};
use serde_json::{Map, Value, json};

pub(super) fn condition(kind: &str, holds: bool, reason: &str, message: &str) -> Value {
    json!({
        "type": kind,
        "status": if holds { "True" } else { "False" },
        "reason": reason,
        "message": shortened(message, 4_096),
    })
}

/// Returns a Kubernetes status condition of type `kind` that is true unless there is a problem.
pub(super) fn holds_unless(kind: &str, problem: Option<&Problem>) -> Value {
    problem.map_or_else(
        || condition(kind, true, kind, ""),
        |problem| condition(kind, false, problem.reason.name(), &problem.message),
    )
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Difference {
    None,
    /// The desired and the current Kubernetes status differ only in their messages, which change
    /// between releases.
    Wording,
    Meaning,
}

/// The context in which the status of a Kubernetes object is written.
pub(super) struct Writer<'a> {
    pub(super) controller: &'a str,
    pub(super) generation: u64,
    /// The current time in RFC 3339 format.
    pub(super) now: &'a str,
}

impl Writer<'_> {
    /// Merges the `wanted` status of a Kubernetes object into its `present` one. Returns the fields
    /// to write, and how they differ from the present ones. Entries and conditions of other
    /// controllers keep their positions.
    pub(super) fn merge(&self, wanted: &Value, present: &Value) -> (Value, Difference) {
        let merged = self.fields(wanted, present);
        let present: Value = members(wanted)
            .map(|(key, _)| (key.clone(), present[key].clone()))
            .collect::<Map<_, _>>()
            .into();
        let differs = |ignored: &[&str]| essence(&merged, ignored) != essence(&present, ignored);
        let difference = match differs(&["lastTransitionTime"]) {
            false => Difference::None,
            true if differs(&["lastTransitionTime", "message"]) => Difference::Meaning,
            true => Difference::Wording,
        };

        (merged, difference)
    }

    fn fields(&self, wanted: &Value, present: &Value) -> Value {
        let field = |(key, own): (&String, &Value)| {
            let wanted = items(own);
            let present = items(&present[key]);
            let value = match key.as_str() {
                "conditions" => self.conditions(wanted, present),
                "listeners" => wanted
                    .iter()
                    .map(|it| self.fields(it, find(present, "name", it)))
                    .collect(),
                "parents" => self.entries(wanted, present, "parentRef"),
                "ancestors" => self.entries(wanted, present, "ancestorRef"),
                _ => own.clone(),
            };

            (key.clone(), value)
        };

        members(wanted).map(field).collect::<Map<_, _>>().into()
    }

    fn entries(&self, wanted: &[Value], present: &[Value], id: &str) -> Value {
        let mut left: Vec<&Value> = wanted.iter().collect();
        let mut merged = Vec::new();
        for entry in present {
            if entry["controllerName"] != self.controller {
                merged.push(entry.clone());
            } else if let Some(position) = left.iter().position(|own| own[id] == entry[id]) {
                merged.push(self.fields(left.remove(position), entry));
            }
        }

        merged.extend(left.into_iter().map(|own| self.fields(own, &Value::Null)));
        merged.into()
    }

    fn conditions(&self, wanted: &[Value], present: &[Value]) -> Value {
        let own = wanted.iter().map(|wanted| {
            let mut condition = wanted.clone();
            let before = find(present, "type", wanted);
            let since = if before["status"] == wanted["status"] {
                before["lastTransitionTime"].as_str()
            } else {
                None
            };

            condition["lastTransitionTime"] = since.unwrap_or(self.now).into();
            condition["observedGeneration"] = self.generation.into();
            condition
        });

        // The types of others have their domain in front.
        own.chain(
            present
                .iter()
                .filter(|condition| text(&condition["type"]).contains('/'))
                .cloned(),
        )
        .collect()
    }
}

fn find<'v>(all: &'v [Value], key: &str, like: &Value) -> &'v Value {
    all.iter()
        .find(|other| other[key] == like[key])
        .unwrap_or(&Value::Null)
}

/// Returns `value` without the `ignored` keys and without empty values, which an API server may
/// leave out.
fn essence(value: &Value, ignored: &[&str]) -> Value {
    match value {
        Value::Array(all) => all.iter().map(|item| essence(item, ignored)).collect(),
        Value::Object(all) => {
            let kept = all
                .iter()
                .filter(|(key, _)| !ignored.contains(&key.as_str()))
                .map(|(key, value)| (key.clone(), essence(value, ignored)));
            let is_empty = |value: &Value| {
                value.is_null() || *value == json!([]) || *value == json!({}) || *value == ""
            };

            kept.filter(|(_, value)| !is_empty(value))
                .collect::<Map<_, _>>()
                .into()
        }
        other => other.clone(),
    }
}
