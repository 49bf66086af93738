//! Validates a body that becomes a protobuf message. Each field has two names there, such as
//! `max_qty` and `maxQty`, and a rule for one must not be passed with the other.

use config::{BodySchema, SchemaViolation, ViolationKind};
use prost_reflect::MessageDescriptor;
use serde_json::{Map, Value};

/// Returns the violations that a valid body has once its fields also have their other names.
pub(super) fn violations(
    json: &str,
    message: &MessageDescriptor,
    schema: &BodySchema,
    max: usize,
) -> Vec<SchemaViolation> {
    let Ok(mut body) = serde_json::from_str::<Value>(json) else {
        return whole_body("is nested too deeply".into());
    };

    let mut respelling = Respelling {
        schema,
        is_changed: false,
        has_copies: false,
    };
    if let Err(name) = respelling.visit(&mut body, message) {
        return whole_body(format!(
            "contains ambiguous field `{name}`: the body or the schema uses both its JSON name and \
             its protobuf name"
        ));
    }
    if !respelling.is_changed {
        return Vec::new();
    }

    let mut found = schema.violations(body.to_string().as_bytes(), max);

    // The caller's own names have passed, so an object that lists its fields refuses only a copy.
    // With a `max` of 1, that could hide another violation.
    if respelling.has_copies && found.len() < max {
        found.retain(|violation| violation.kind != ViolationKind::UnwantedField);
    }
    found
}

struct Respelling<'s> {
    schema: &'s BodySchema,
    is_changed: bool,
    /// Whether a field now has both names, because the schema mentions both.
    has_copies: bool,
}

impl Respelling<'_> {
    /// Respells a message, or a list of them. The error is a field whose name is ambiguous.
    fn visit(&mut self, value: &mut Value, message: &MessageDescriptor) -> Result<(), String> {
        // Types such as `Struct` and `Timestamp` have JSON forms of their own.
        if message.package_name() == "google.protobuf" {
            return Ok(());
        }

        match value {
            Value::Array(items) => items
                .iter_mut()
                .try_for_each(|item| self.visit(item, message)),
            Value::Object(members) if message.is_map_entry() => {
                let kind = message.map_entry_value_field().kind();
                let Some(inner) = kind.as_message() else {
                    return Ok(());
                };
                members
                    .values_mut()
                    .try_for_each(|value| self.visit(value, inner))
            }
            Value::Object(members) => self.visit_fields(members, message),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
        }
    }

    fn visit_fields(
        &mut self,
        members: &mut Map<String, Value>,
        message: &MessageDescriptor,
    ) -> Result<(), String> {
        for field in message.fields() {
            let (given, other) = if members.contains_key(field.name()) {
                (field.name(), field.json_name())
            } else {
                (field.json_name(), field.name())
            };

            if other != given && members.contains_key(other) {
                return Err(field.name().into());
            }
            let Some(value) = members.get_mut(given) else {
                continue;
            };

            let had_copies = std::mem::take(&mut self.has_copies);
            if let Some(inner) = field.kind().as_message() {
                self.visit(value, inner)?;
            }
            let has_inner_copies = self.has_copies;
            self.has_copies |= had_copies;

            if other == given || !self.schema.mentions(other) {
                continue;
            }

            self.is_changed = true;
            let value = if !self.schema.mentions(given) {
                members.remove(given).unwrap_or_default()
            } else if has_inner_copies {
                // Copies of copies would double the body at each level, so the schema's names
                // cannot both be checked.
                return Err(field.name().into());
            } else {
                self.has_copies = true;
                value.clone()
            };
            members.insert(other.into(), value);
        }

        Ok(())
    }
}

fn whole_body(detail: String) -> Vec<SchemaViolation> {
    vec![SchemaViolation::for_body(detail)]
}
