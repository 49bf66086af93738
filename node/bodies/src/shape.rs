//! Extracts the structure of a request body, for the sample of recent requests against which draft
//! configurations are evaluated.

use crate::{content_head::ContentHead, form, json_scanner::count_values};
use bytes::Bytes;
use config::{BodyFormat, MULTIPART_FORM};
use serde_json::Value;
use std::collections::BTreeSet;
use telemetry::request_sample::{BodyShape, FieldHash, Shape};

/// The largest request body, in bytes, whose structure is recorded for checking draft
/// configurations against recent requests. It also applies after decompression. The work is done on
/// the request's worker thread.
pub const SIZE_MAX: usize = 64 << 10;

/// The most values, nested ones included, in the structure that is recorded of a sampled request
/// body. A larger structure is not kept.
const PARTS_MAX: usize = 1_000;

/// Whether bodies of this content type can be validated against a schema: JSON, URL-encoded forms
/// and multipart forms.
pub fn has_shape(head: &ContentHead) -> bool {
    matches!(head.format, Some(BodyFormat::Json | BodyFormat::Form))
        || head.media_type == MULTIPART_FORM
}

/// Returns the structure of a JSON or form body, for later checks against a schema. `None` if it
/// cannot be determined.
pub fn body_shape(body: Bytes, head: &ContentHead, salt: u64) -> Option<BodyShape> {
    let body = head.coding?.unpack(body, SIZE_MAX).ok()?;
    let shape = match head.format {
        _ if body.is_empty() => return Some(BodyShape::Empty),
        Some(BodyFormat::Json) => {
            let Some(text) = str::from_utf8(&body)
                .ok()
                .filter(|text| count_values(text).is_ok())
            else {
                return Some(BodyShape::Malformed);
            };

            from_json(&serde_json::from_str(config::strip_bom(text)).ok()?, salt)
        }
        Some(BodyFormat::Form) => from_form(&form::from_urlencoded(&body), salt)?,
        _ => from_form(&form::from_multipart(&body, head.boundary.as_ref()?)?, salt)?,
    };

    (shape.size() <= PARTS_MAX).then_some(BodyShape::Of(shape))
}

pub fn from_json(value: &Value, salt: u64) -> Shape {
    match value {
        Value::Null => Shape::Null,
        Value::Bool(_) => Shape::Boolean,
        Value::Number(number) if number.as_f64().is_some_and(|number| number.fract() != 0.0) => {
            Shape::Fraction
        }
        Value::Number(_) => Shape::Integer,
        Value::String(_) => Shape::Text,
        Value::Array(items) => {
            Shape::List(in_order(items.iter().map(|item| from_json(item, salt))))
        }
        Value::Object(fields) => Shape::Object(in_order(
            fields
                .iter()
                .map(|(name, it)| (FieldHash::new(name, salt), from_json(it, salt))),
        )),
    }
}

/// Returns the structure of a form body: its hashed field names, without values. `None` if that is
/// ambiguous, because an empty field may count as absent, and a name may be a path to a nested
/// field.
fn from_form(fields: &form::FormFields, salt: u64) -> Option<Shape> {
    let is_plain = fields
        .iter()
        .all(|(name, value)| !value.is_empty() && !name.contains(['[', '.']));
    is_plain.then(|| {
        Shape::Object(in_order(
            fields
                .iter()
                .map(|(name, _)| (FieldHash::new(name, salt), Shape::Any)),
        ))
    })
}

fn in_order<T: Ord>(parts: impl Iterator<Item = T>) -> Box<[T]> {
    parts.collect::<BTreeSet<T>>().into_iter().collect()
}
