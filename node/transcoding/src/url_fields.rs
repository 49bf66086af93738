//! Sets fields of a gRPC request message from the path and the query of an HTTP request.

use crate::{
    CallRefusal, GrpcCall,
    binding::BoundBody,
    field_path::{FieldPath, shortened},
    path_template::{Escapes, percent_decoded},
};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde_json::Value;
use std::collections::HashMap;

/// The message fields from a request's path and query. They are appended to every message, so that
/// they override the body.
#[derive(Default)]
pub(super) struct UrlFields {
    pub(super) encoded: Vec<u8>,
    /// Whether the caller has set the update mask (`FieldMask`), which lists the fields that a
    /// PATCH changes.
    pub(super) has_mask: bool,
}

/// A field of the body's message that gets its value from the path.
pub struct CapturedField<'a> {
    /// The field as the path's template names it.
    pub parameter: &'a str,
    /// Both names of each field on the way to it, from the top of the body.
    pub names: Vec<[&'a str; 2]>,
    field: &'a FieldPath,
    value: &'a str,
}

impl CapturedField<'_> {
    /// Returns the ways in which a body could give the field this value.
    pub fn json_forms(&self) -> Vec<Value> {
        let mut forms = vec![Value::from(self.value)];
        let number = serde_json::from_str::<Value>(self.value).ok();

        match self.field.last().kind() {
            Kind::String | Kind::Bytes => {}
            Kind::Message(wrapper) if wrapper.name() == "StringValue" => {}
            Kind::Enum(choices) => {
                let by_number = self.value.parse().ok().and_then(|it| choices.get_value(it));
                let choice = by_number.or_else(|| choices.get_value_by_name(self.value));
                if let Some(choice) = choice {
                    forms = vec![choice.name().into(), choice.number().into()];
                }
            }
            _ => {
                let integer = self.value.parse::<i64>().ok().map(Value::from);
                forms.splice(..0, integer.or(number));
            }
        }

        forms
    }
}

impl GrpcCall {
    pub(super) fn url_fields(&self, query: &str) -> Result<UrlFields, CallRefusal> {
        let mut fields = UrlFields::default();
        self.append_query(query, &mut fields)?;
        for ((capture, field), text) in self.binding.captures.iter().zip(&self.captured) {
            let wrong = |why| {
                CallRefusal::Content(format!("invalid path parameter `{}`: {why}", capture.field))
            };
            field.append(text, &mut fields.encoded).map_err(wrong)?;
            fields.has_mask |= self.is_mask(field);
        }

        Ok(fields)
    }

    fn append_query(&self, query: &str, fields: &mut UrlFields) -> Result<(), CallRefusal> {
        let input = self.binding.method.input();
        let mut choices = Choices::default();
        for (name, value) in config::percent::query_pairs(query) {
            if matches!(self.binding.body, BoundBody::Message) {
                if percent_decoded(name, Escapes::Form)
                    .map_or(self.ignores_unknown(), |name| self.may_be_unknown(&name))
                {
                    continue;
                }

                return Err(belongs_in_body(name));
            }

            let decoded =
                percent_decoded(name, Escapes::Form).zip(percent_decoded(value, Escapes::Form));
            let (name, value) = decoded.ok_or_else(|| {
                CallRefusal::Content("the query string is not valid UTF-8".to_string())
            })?;
            let wrong = |why: String| {
                CallRefusal::Content(format!(
                    "invalid query parameter `{}`: {why}",
                    shortened(&name)
                ))
            };

            let (path, key) = with_key(&name);
            let field = FieldPath::resolve(&input, path).and_then(|field| match key {
                Some(_) if !field.last().is_map() => {
                    Err(format!("field `{}` is not a map", field.last().name()))
                }
                _ => Ok(field),
            });
            let field = match field {
                Ok(field) => field,
                Err(_) if self.may_be_unknown(&name) => continue,
                Err(why) => return Err(wrong(why)),
            };

            // The route has checked the body, and the parameter would change it afterwards.
            if self.is_filled_by_body(&field) && !self.is_set_by_route(&name) {
                if self.may_be_unknown(&name) {
                    continue;
                }
                return Err(belongs_in_body(&name));
            }

            choices.add(&field).map_err(wrong)?;
            match key {
                Some(key) => field
                    .append_entry(key, &value, &mut fields.encoded)
                    .map_err(wrong)?,
                None => field.append(&value, &mut fields.encoded).map_err(wrong)?,
            }

            fields.has_mask |= !value.is_empty() && self.is_mask(&field);
        }

        Ok(())
    }

    /// Returns the type of the message that the body holds, or of each in its list.
    pub fn body_message(&self) -> Option<MessageDescriptor> {
        match &self.binding.body {
            BoundBody::None => None,
            BoundBody::Message => Some(self.binding.method.input()),
            BoundBody::Field(field) => field.kind().as_message().cloned(),
        }
    }

    /// Refuses a path that would replace a field of the body by another value. `in_body` returns
    /// the JSON texts of a field, given both names of each field on the way to it.
    pub fn check_path_against<'b>(
        &self,
        in_body: impl Fn(&[[&str; 2]]) -> Vec<&'b str>,
    ) -> Result<(), CallRefusal> {
        for captured in self.captured_body_fields() {
            let is_same = |json: &&str| is_same_value(captured.field, json, captured.value);
            if !in_body(&captured.names).iter().all(is_same) {
                return Err(CallRefusal::Content(format!(
                    "`{}` has different values in the path and in the body",
                    captured.parameter
                )));
            }
        }

        Ok(())
    }

    /// Returns the fields of the body's message that the path fills.
    pub fn captured_body_fields(&self) -> Vec<CapturedField<'_>> {
        let mut captured = Vec::new();
        for ((capture, field), value) in self.binding.captures.iter().zip(&self.captured) {
            let outer_fields = match &self.binding.body {
                BoundBody::Message => 0,
                BoundBody::Field(body) if field.fields().next() == Some(body) => 1,
                _ => continue,
            };

            let in_body = field.fields().skip(outer_fields);
            captured.push(CapturedField {
                parameter: &capture.field,
                names: in_body.map(|it| [it.name(), it.json_name()]).collect(),
                field,
                value,
            });
        }

        captured
    }

    /// Whether two query parameter names refer to the same protobuf field, or one to a part of the
    /// other, as `flag.value` does for `flag`.
    pub fn is_same_field(&self, one: &str, other: &str) -> bool {
        let input = self.binding.method.input();
        let [(one, own_key), (other, other_key)] = [one, other].map(with_key);
        let (Ok(one), Ok(other)) = (
            FieldPath::resolve(&input, one),
            FieldPath::resolve(&input, other),
        ) else {
            return false;
        };

        one.fields()
            .zip(other.fields())
            .all(|(one, other)| one == other)
            && own_key
                .zip(other_key)
                .is_none_or(|(own, other)| own == other)
    }

    /// Whether a value for this field would change or displace the field that `body` names.
    fn is_filled_by_body(&self, path: &FieldPath) -> bool {
        let (BoundBody::Field(body), Some(first)) = (&self.binding.body, path.fields().next())
        else {
            return false;
        };

        let choice = body.containing_oneof();
        first == body || choice.is_some() && choice == first.containing_oneof()
    }

    fn is_set_by_route(&self, name: &str) -> bool {
        self.set_parameters.iter().any(|own| **own == *name)
    }

    /// Whether this query parameter is ignored if it matches no field of the message.
    fn may_be_unknown(&self, name: &str) -> bool {
        self.ignores_unknown() || self.route_parameters.iter().any(|own| **own == *name)
    }

    fn is_mask(&self, path: &FieldPath) -> bool {
        self.binding.update_mask.is_some()
            && self.binding.update_mask.as_ref() == path.fields().next()
    }
}

/// Compares encodings, so that an enum's name equals its number.
fn is_same_value(field: &FieldPath, json: &str, in_path: &str) -> bool {
    let encoded = |text: &str| {
        let mut bytes = Vec::new();
        field.append(text, &mut bytes).ok().map(|()| bytes)
    };

    let in_body = serde_json::from_str::<String>(json)
        .unwrap_or_else(|_| json.trim_end_matches(".0").to_string());
    in_body == in_path || encoded(&in_body).is_some_and(|bytes| Some(bytes) == encoded(in_path))
}

fn belongs_in_body(name: &str) -> CallRefusal {
    CallRefusal::Content(format!(
        "parameter `{}` must be sent in the request body",
        shortened(name)
    ))
}

/// Splits a query parameter name such as `labels[key]` into the field path and the map key, if it
/// has one.
fn with_key(name: &str) -> (&str, Option<&str>) {
    name.strip_suffix(']')
        .and_then(|name| name.split_once('['))
        .map_or((name, None), |(path, key)| (path, Some(key)))
}

/// The name that a field has in JSON unless its definition gives it another.
pub fn usual_json_name(name: &str) -> String {
    let mut words = name.split('_');
    let capital = |word: &str| {
        word.chars()
            .take(1)
            .flat_map(char::to_uppercase)
            .chain(word.chars().skip(1))
            .collect::<String>()
    };

    words
        .next()
        .map(String::from)
        .into_iter()
        .chain(words.map(capital))
        .collect()
}

/// Tracks which member of each protobuf `oneof` the query has set. If it set two, the service would
/// see only the later one.
#[derive(Default)]
struct Choices {
    /// An id for each nested protobuf message, by the id of its parent message and its field number
    /// there. The outermost has 0.
    messages: HashMap<(usize, u32), usize>,
    /// The field that is set in each protobuf `oneof`, by the id of its message and the index of
    /// the `oneof`.
    chosen: HashMap<(usize, i32), FieldDescriptor>,
}

impl Choices {
    fn add(&mut self, path: &FieldPath) -> Result<(), String> {
        if path
            .fields()
            .all(|field| field.containing_oneof().is_none())
        {
            return Ok(());
        }

        let mut message = 0;
        for field in path.fields() {
            if let Some(choice) = field.containing_oneof() {
                let key = (message, field.field_descriptor_proto().oneof_index());
                let chosen = self.chosen.entry(key).or_insert_with(|| field.clone());
                if chosen != field {
                    return Err(format!(
                        "only one field of oneof `{}` may be set, and `{}` is already set",
                        choice.name(),
                        chosen.name()
                    ));
                }
            }

            let unused = self.messages.len() + 1;
            message = *self
                .messages
                .entry((message, field.number()))
                .or_insert(unused);
        }

        Ok(())
    }
}
