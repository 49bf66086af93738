//! What an admin command has changed: old and new values, for the audit log.

use api::auth::AuditedValue;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The size limit of a list in an audit log entry, as JSON. A longer list is replaced by its number
/// of items, because the entry has to fit into a replicated record.
const VALUE_MAX: usize = 500;

/// What an admin command has changed, for the audit log, as JSON such as
/// `{"plan": {"from": "silver", "to": "gold"}}`. Values without `from` and `to` only describe the
/// command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuditChanges(pub(super) Map<String, Value>);

impl AuditChanges {
    pub fn one(name: &str, from: impl Into<Value>, to: impl Into<Value>) -> Self {
        Self(Map::from_iter([(
            name.to_string(),
            from_to(&from.into(), &to.into()),
        )]))
    }

    /// Describes an admin command for the audit log by one value, if its changes are too many to
    /// list.
    pub fn summary(name: &str, value: impl Into<Value>) -> Self {
        Self(Map::new()).with(name, value)
    }

    /// Describes a refused command for the audit log: no changes, only the reason.
    pub fn refused(why: &str) -> Self {
        Self(Map::from_iter([(
            "refused".to_string(),
            why.chars().take(VALUE_MAX).collect::<String>().into(),
        )]))
    }

    /// Adds a value that describes the admin command in the audit log.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.insert(name.into(), short(&value.into()));
        self
    }

    /// Compares the named `members` of two JSON objects, and returns the old and new values of
    /// those that differ, or `None` if none does. A missing member equals an empty one.
    pub fn between(before: &Value, after: &Value, members: &[&str]) -> Option<Self> {
        let value = |of: &Value, name: &str| match &of[name] {
            Value::String(text) if text.is_empty() => Value::Null,
            Value::Array(list) if list.is_empty() => Value::Null,
            value => value.clone(),
        };

        let both = members
            .iter()
            .map(|name| (*name, value(before, name), value(after, name)));
        let changed: Map<String, Value> = both
            .filter(|(_, from, to)| from != to)
            .map(|(name, from, to)| (name.to_string(), from_to(&from, &to)))
            .collect();

        (!changed.is_empty()).then_some(Self(changed))
    }
}

fn from_to(from: &Value, to: &Value) -> Value {
    json!(AuditedValue {
        from: short(from),
        to: short(to)
    })
}

fn short(value: &Value) -> Value {
    match value {
        Value::Array(list) if value.to_string().len() > VALUE_MAX => {
            format!("{} entries", list.len()).into()
        }
        value => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_that_differ_are_listed() {
        let check = |before: Value, after: Value, expected: Value| {
            let changes = AuditChanges::between(&before, &after, &["plan", "scopes", "state"]);
            assert_eq!(json!(changes), expected, "{before} {after}");
        };

        let silver = json!({ "plan": "silver", "scopes": [], "state": "active", "note": "a" });
        check(
            silver.clone(),
            json!({ "plan": "silver", "state": "active", "note": "b" }),
            Value::Null,
        );
        check(
            silver.clone(),
            json!({ "state": "disabled" }),
            json!({
                "plan": { "from": "silver", "to": null },
                "state": { "from": "active", "to": "disabled" },
            }),
        );

        let many: Vec<String> = (0..64).map(|number| format!("{number:064}")).collect();
        check(
            Value::Null,
            json!({ "scopes": many }),
            json!({ "scopes": { "from": null, "to": "64 entries" } }),
        );
    }
}
