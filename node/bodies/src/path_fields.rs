//! Validates the fields that a gRPC method takes from the path. They become part of the message
//! after its body was validated, and would otherwise pass the schema's rules for them.

use crate::{fault::Violation, json_parts};
use config::{BodySchema, SchemaViolation, ViolationKind};
use serde_json::{Map, Value};
use transcoding::CapturedField;

/// Enough for the fields' own violations beside those that they cause elsewhere, which do not count.
const VIOLATIONS_MAX: usize = 1_000;

/// A field of the body's message that gets its value from the path.
pub struct PathField {
    parameter: String,
    /// Both names of each field on the way to it, from the top of the body.
    names: Vec<[String; 2]>,
    /// The ways in which a body could give the field this value. A number or an enum has two.
    forms: Vec<Value>,
}

/// A field under names for which the schema may have a rule, in one of its forms.
struct Insertion<'f> {
    field: &'f PathField,
    names: Vec<&'f str>,
    form: usize,
}

impl PathField {
    pub fn from_capture(captured: &CapturedField<'_>) -> Self {
        let names = captured.names.iter();
        Self {
            parameter: captured.parameter.into(),
            names: names.map(|both| both.map(String::from)).collect(),
            forms: captured.json_forms(),
        }
    }

    /// Whether the body has a value of its own, which was validated and has to equal this one.
    fn is_in(&self, json: &str) -> bool {
        let names = self.names.iter();
        let names: Vec<_> = names.map(|[one, other]| [&**one, &**other]).collect();

        let values = json_parts::protobuf_field(json, &names);
        values
            .iter()
            .any(|value| !matches!(*value, "null" | "\"\""))
    }

    fn insertions(&self, schema: &BodySchema) -> Vec<Insertion<'_>> {
        let mut ways = vec![Vec::new()];
        for [name, json_name] in &self.names {
            let mut mentioned = vec![&**name, &**json_name];
            mentioned.dedup();
            mentioned.retain(|name| schema.mentions(name));

            ways = mentioned
                .into_iter()
                .flat_map(|name| ways.iter().map(move |way| [&way[..], &[name]].concat()))
                .collect();
        }

        let insertion = |names| Insertion {
            field: self,
            names,
            form: 0,
        };
        ways.into_iter().map(insertion).collect()
    }
}

impl Insertion<'_> {
    fn put_into(&self, body: &mut Value) {
        let mut place = body;
        for name in &self.names {
            if !place.is_object() {
                *place = Map::new().into();
            }
            place = &mut place[*name];
        }
        *place = self.field.forms[self.form].clone();
    }

    /// A field that the schema does not allow in the body is left to the path.
    fn is_faulted_by(&self, violation: &SchemaViolation) -> bool {
        let names = violation.pointer.split('/').skip(1);
        violation.kind != ViolationKind::UnwantedField && names.eq(self.names.iter().copied())
    }

    /// Goes on to the value's second form if the schema asks for another type or other values than
    /// the first. Returns whether it does.
    fn try_next_form(&mut self, found: &[SchemaViolation]) -> bool {
        let is_mismatch = found
            .iter()
            .any(|it| it.kind == ViolationKind::Mismatch && self.is_faulted_by(it));

        let goes_on = is_mismatch && self.form + 1 < self.field.forms.len();
        self.form += usize::from(goes_on);
        goes_on
    }
}

/// Returns the violations that the fields would have as a part of `json`, a body that is valid
/// without them.
pub(super) fn violations(fields: &[PathField], json: &str, schema: &BodySchema) -> Vec<Violation> {
    let mut insertions: Vec<_> = fields
        .iter()
        .filter(|field| !field.is_in(json))
        .flat_map(|field| field.insertions(schema))
        .collect();
    if insertions.is_empty() {
        return Vec::new();
    }

    let mut body = serde_json::from_str(json).unwrap_or_default();
    let mut found = validate_with(&insertions, &mut body, schema);
    for at in 0..insertions.len() {
        if insertions[at].try_next_form(&found) {
            found = validate_with(&insertions, &mut body, schema);
        }
    }

    let mut violations = Vec::new();
    for violation in found {
        if let Some(insertion) = insertions.iter().find(|it| it.is_faulted_by(&violation)) {
            let pointer = format!("/{}", insertion.field.parameter);
            violations.push(Violation::new("path", pointer, violation.detail));
        }
    }

    violations
}

fn validate_with(
    insertions: &[Insertion<'_>],
    body: &mut Value,
    schema: &BodySchema,
) -> Vec<SchemaViolation> {
    for insertion in insertions {
        insertion.put_into(body);
    }
    schema.violations(body.to_string().as_bytes(), VIOLATIONS_MAX)
}
