//! Converts JSON to protobuf messages by the proto3 JSON mapping, encoding while it parses. It
//! builds no intermediate tree, which would need many times the memory.

use crate::{
    editions::{has_presence, lacks_value},
    field_path::{decode_base64, shortened},
    wire::{
        Scalar, WellKnown, begin_length, begin_message, end_length, end_message, enum_number,
        float, is_packable, whole, write_key,
    },
};
use prost::Message as _;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor};
use serde::{
    Deserializer,
    de::{
        DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor,
        value::MapAccessDeserializer,
    },
};
use std::fmt;

/// The output buffer for a protobuf message that is read from JSON, and whether unknown fields are
/// ignored.
pub(super) struct Target<'a> {
    pub(super) to: &'a mut Vec<u8>,
    pub(super) ignores_unknown: bool,
}

/// Parses JSON as a `message`, and appends its protobuf encoding to `target`.
pub(super) fn read_message(
    json: &[u8],
    message: &MessageDescriptor,
    target: &mut Target<'_>,
) -> Result<(), String> {
    let mut source = serde_json::Deserializer::from_slice(json);
    let read = MessageSeed { message, target }.deserialize(&mut source);
    read.and_then(|()| source.end())
        .map_err(|error| error_text(&error))
}

/// Parses JSON as the value of `field`, and appends its protobuf key and value to `target`.
pub(super) fn read_field(
    json: &[u8],
    field: &FieldDescriptor,
    target: &mut Target<'_>,
) -> Result<(), String> {
    let mut source = serde_json::Deserializer::from_slice(json);
    let read = FieldSeed { field, target }.deserialize(&mut source);
    read.and_then(|_| source.end())
        .map_err(|error| error_text(&error))
}

/// Formats a JSON error, shortening values that are too long to show.
fn error_text(error: &serde_json::Error) -> String {
    const TEXT_MAX: usize = 300;

    let text = error.to_string();
    match text.rsplit_once(" at line ") {
        Some((what, place)) if text.len() > TEXT_MAX => {
            format!("{} at line {place}", shortened(what))
        }
        _ => text,
    }
}

/// Reads a message from JSON, and appends its fields as protobuf.
struct MessageSeed<'a, 't> {
    message: &'a MessageDescriptor,
    target: &'a mut Target<'t>,
}

impl<'de> DeserializeSeed<'de> for MessageSeed<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<(), D::Error> {
        let Self { message, target } = self;
        match WellKnown::from_full_name(message.full_name()) {
            None | Some(WellKnown::Empty) => {
                source.deserialize_map(MessageSeed { message, target })
            }
            Some(WellKnown::Any) => source.deserialize_map(AnyVisitor {
                any: message,
                target,
            }),
            Some(WellKnown::Value) => source.deserialize_any(ValueVisitor(target.to)),
            Some(WellKnown::Struct) => source.deserialize_map(StructVisitor(target.to)),
            Some(WellKnown::List) => source.deserialize_seq(ListValueVisitor(target.to)),
            Some(WellKnown::Wrapper) => {
                let value = message
                    .get_field(1)
                    .ok_or_else(|| D::Error::custom("the wrapper type has no value field"))?;
                ElementSeed {
                    field: &value,
                    is_default_written: false,
                    target,
                }
                .deserialize(source)
                .map(|_| ())
            }
            Some(WellKnown::Text) => {
                let read = DynamicMessage::deserialize(message.clone(), source)?;
                read.encode(target.to).map_err(D::Error::custom)
            }
        }
    }
}

impl<'de> Visitor<'de> for MessageSeed<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let Self { message, target } = self;
        let (mut seen, mut choices) = (Vec::<u32>::new(), Vec::<OneofDescriptor>::new());
        while let Some(field) = members.next_key_seed(NameSeed {
            message,
            ignores_unknown: target.ignores_unknown,
        })? {
            let Some(field) = field else {
                members.next_value::<IgnoredAny>()?;
                continue;
            };

            if seen.contains(&field.number()) {
                return Err(A::Error::custom(format!(
                    "duplicate field `{}`",
                    field.name()
                )));
            }

            seen.push(field.number());
            let has_value = members.next_value_seed(FieldSeed {
                field: &field,
                target,
            })?;

            if let Some(choice) = field
                .containing_oneof()
                .filter(|choice| has_value && !choice.is_synthetic())
            {
                if choices.contains(&choice) {
                    return Err(A::Error::custom(format!(
                        "only one field of oneof `{}` may be set",
                        choice.name()
                    )));
                }

                choices.push(choice);
            }
        }

        Ok(())
    }
}

/// Reads a JSON key and finds the protobuf field of that name. Yields `None` for an unknown field,
/// if those are ignored.
struct NameSeed<'a> {
    message: &'a MessageDescriptor,
    ignores_unknown: bool,
}

impl<'de> DeserializeSeed<'de> for NameSeed<'_> {
    type Value = Option<FieldDescriptor>;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Self::Value, D::Error> {
        source.deserialize_str(self)
    }
}

impl Visitor<'_> for NameSeed<'_> {
    type Value = Option<FieldDescriptor>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        let field = self
            .message
            .get_field_by_json_name(name)
            .or_else(|| self.message.get_field_by_name(name));

        match field {
            None if !self.ignores_unknown => Err(E::custom(format!(
                "{} has no field `{}`",
                self.message.full_name(),
                shortened(name)
            ))),
            field => Ok(field),
        }
    }
}

/// Reads a field from JSON and appends its protobuf key and value, or nothing for `null`. The
/// result says whether there is a value.
struct FieldSeed<'a, 't> {
    field: &'a FieldDescriptor,
    target: &'a mut Target<'t>,
}

impl FieldSeed<'_, '_> {
    fn read_value<'de, D: Deserializer<'de>>(self, source: D) -> Result<bool, D::Error> {
        let Self { field, target } = self;
        if field.is_list() {
            source
                .deserialize_seq(ListVisitor { field, target })
                .map(|()| true)
        } else if field.is_map() {
            source
                .deserialize_map(MapVisitor { field, target })
                .map(|()| true)
        } else {
            ElementSeed {
                field,
                is_default_written: has_presence(field),
                target,
            }
            .deserialize(source)
        }
    }
}

impl<'de> DeserializeSeed<'de> for FieldSeed<'_, '_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<bool, D::Error> {
        let takes_null = !self.field.is_list() && is_null_a_value(&self.field.kind());
        if takes_null {
            self.read_value(source)
        } else {
            source.deserialize_option(self)
        }
    }
}

impl<'de> Visitor<'de> for FieldSeed<'_, '_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value for field `{}`", self.field.name())
    }

    fn visit_none<E: Error>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_unit<E: Error>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_some<D: Deserializer<'de>>(self, source: D) -> Result<bool, D::Error> {
        self.read_value(source)
    }
}

fn is_null_a_value(kind: &Kind) -> bool {
    match kind {
        Kind::Message(message) => message.full_name() == "google.protobuf.Value",
        Kind::Enum(values) => values.full_name() == "google.protobuf.NullValue",
        _ => false,
    }
}

/// Reads one value of a field from JSON, and appends it with its protobuf key. The result says
/// whether there is one, because unknown enum names may be ignored.
struct ElementSeed<'a, 't> {
    field: &'a FieldDescriptor,
    /// Whether the value is encoded even if it is the default, as for a protobuf field with
    /// explicit presence.
    is_default_written: bool,
    target: &'a mut Target<'t>,
}

impl<'de> DeserializeSeed<'de> for ElementSeed<'_, '_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<bool, D::Error> {
        let (kind, number) = (self.field.kind(), self.field.number());
        if let Kind::Message(message) = &kind {
            let begin = begin_message(self.field, self.target.to);
            MessageSeed {
                message,
                target: self.target,
            }
            .deserialize(source)?;
            end_message(self.field, begin, self.target.to);
            return Ok(true);
        }

        let Some(value) = read_scalar(&kind, source, self.target.ignores_unknown)? else {
            return Ok(false);
        };

        if self.is_default_written || !value.is_default() {
            write_key(number, &kind, self.target.to);
            value.write(self.target.to);
        }

        Ok(true)
    }
}

struct ListVisitor<'a, 't> {
    field: &'a FieldDescriptor,
    target: &'a mut Target<'t>,
}

impl<'de> Visitor<'de> for ListVisitor<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<(), A::Error> {
        let Self { field, target } = self;
        let kind = field.kind();
        if !field.is_packed() || !is_packable(&kind) {
            while values
                .next_element_seed(ElementSeed {
                    field,
                    is_default_written: true,
                    target,
                })?
                .is_some()
            {}

            return Ok(());
        }

        let before = target.to.len();

        // A packed list is one value with a length.
        write_key(field.number(), &Kind::Bytes, target.to);
        let begin = begin_length(target.to);

        while let Some(value) = values.next_element_seed(ScalarSeed {
            kind: &kind,
            ignores_unknown: target.ignores_unknown,
        })? {
            if let Some(value) = &value {
                value.write(target.to);
            }
        }

        if target.to.len() == begin {
            target.to.truncate(before);
        } else {
            end_length(begin, target.to);
        }

        Ok(())
    }
}

struct MapVisitor<'a, 't> {
    field: &'a FieldDescriptor,
    target: &'a mut Target<'t>,
}

impl<'de> Visitor<'de> for MapVisitor<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let Self { field, target } = self;
        let kind = field.kind();
        let Kind::Message(entry) = &kind else {
            return Err(A::Error::custom("the map field has no entry type"));
        };

        let (key, value) = (entry.map_entry_key_field(), entry.map_entry_value_field());
        while let Some(name) = members.next_key::<String>()? {
            let wrong = |what: String| {
                A::Error::custom(format!(
                    "invalid map key `{}`: expected {what}",
                    shortened(&name)
                ))
            };
            let name = Scalar::from_text(&key.kind(), &name).map_err(wrong)?;
            let before = target.to.len();
            write_key(field.number(), &kind, target.to);

            let begin = begin_length(target.to);
            write_key(key.number(), &key.kind(), target.to);
            name.write(target.to);

            if members.next_value_seed(ElementSeed {
                field: &value,
                is_default_written: true,
                target,
            })? {
                end_length(begin, target.to);
            } else {
                target.to.truncate(before);
            }
        }

        Ok(())
    }
}

struct ScalarSeed<'a> {
    kind: &'a Kind,
    ignores_unknown: bool,
}

impl<'de> DeserializeSeed<'de> for ScalarSeed<'_> {
    type Value = Option<Scalar>;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Self::Value, D::Error> {
        read_scalar(self.kind, source, self.ignores_unknown)
    }
}

/// Reads a scalar or enum value from JSON. Returns `None` for an unknown enum name if
/// `ignores_unknown` is set.
fn read_scalar<'de, D: Deserializer<'de>>(
    kind: &Kind,
    source: D,
    ignores_unknown: bool,
) -> Result<Option<Scalar>, D::Error> {
    let visitor = ScalarVisitor {
        kind,
        ignores_unknown,
    };
    match kind {
        Kind::String | Kind::Bytes => source.deserialize_str(visitor),
        Kind::Bool => source.deserialize_bool(visitor),
        _ => source.deserialize_any(visitor),
    }
}

struct ScalarVisitor<'a> {
    kind: &'a Kind,
    ignores_unknown: bool,
}

impl ScalarVisitor<'_> {
    fn whole<E: Error>(&self, value: i128) -> Result<Option<Scalar>, E> {
        let scalar = match self.kind {
            Kind::Enum(values)
                if i32::try_from(value).is_ok_and(|number| lacks_value(self.kind, number)) =>
            {
                return if self.ignores_unknown {
                    Ok(None)
                } else {
                    Err(E::custom(format!(
                        "enum {} has no value {value}",
                        values.full_name()
                    )))
                };
            }
            Kind::Float | Kind::Double => Scalar::float(self.kind, value as f64),
            _ => Scalar::whole(self.kind, value),
        };

        scalar
            .map(Some)
            .ok_or_else(|| E::custom(format!("{value} is out of range")))
    }
}

impl Visitor<'_> for ScalarVisitor<'_> {
    type Value = Option<Scalar>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.kind {
            Kind::String => "a string",
            Kind::Bytes => "a base64-encoded string",
            Kind::Bool => "true or false",
            Kind::Enum(_) => "an enum value name",
            Kind::Float | Kind::Double => "a number",
            _ => "an integer",
        })
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Self::Value, E> {
        match self.kind {
            Kind::Bool => Ok(Some(Scalar::Varint(value.into()))),
            _ => Err(E::invalid_type(serde::de::Unexpected::Bool(value), &self)),
        }
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Self::Value, E> {
        self.whole(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Self::Value, E> {
        self.whole(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Self::Value, E> {
        match self.kind {
            Kind::Float | Kind::Double => Scalar::float(self.kind, value)
                .map(Some)
                .ok_or_else(|| E::custom(format!("{value} is out of range"))),
            _ if value.fract() == 0.0 && value.abs() < 2_f64.powi(100) => self.whole(value as i128),
            _ => Err(E::invalid_type(serde::de::Unexpected::Float(value), &self)),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        let wrong = || E::invalid_value(serde::de::Unexpected::Str(text), &self);
        match self.kind {
            Kind::String => Ok(Some(Scalar::Bytes(text.as_bytes().to_vec()))),
            Kind::Bytes => decode_base64(text)
                .map(|bytes| Some(Scalar::Bytes(bytes)))
                .ok_or_else(wrong),
            Kind::Enum(values) => match enum_number(values, text) {
                Some(number) => self.whole(number.into()),
                None if self.ignores_unknown => Ok(None),
                None => Err(E::custom(format!(
                    "enum {} has no value `{}`",
                    values.full_name(),
                    shortened(text)
                ))),
            },
            Kind::Float | Kind::Double => float(text)
                .and_then(|value| Scalar::float(self.kind, value))
                .map(Some)
                .ok_or_else(wrong),
            _ => whole(text)
                .and_then(|value| Scalar::whole(self.kind, value))
                .map(Some)
                .ok_or_else(wrong),
        }
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        match self.kind {
            Kind::Enum(values) if values.full_name() == "google.protobuf.NullValue" => {
                Ok(Some(Scalar::Varint(0)))
            }
            _ => Err(E::invalid_type(serde::de::Unexpected::Unit, &self)),
        }
    }
}

/// Reads a `google.protobuf.Any`: an object whose type is its member `@type`.
struct AnyVisitor<'a, 't> {
    any: &'a MessageDescriptor,
    target: &'a mut Target<'t>,
}

impl<'de> Visitor<'de> for AnyVisitor<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with `@type`")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let Some(mut name) = members.next_key::<String>()? else {
            return Ok(());
        };

        if name == "@type" {
            let kind = members.next_value::<String>()?;
            return self.read_content(&kind, MapAccessDeserializer::new(members));
        }

        // The type is needed to read what comes before it.
        let mut before = serde_json::Map::new();
        while name != "@type" {
            before.insert(name, members.next_value()?);
            name = members
                .next_key()?
                .ok_or_else(|| A::Error::custom("`@type` is missing"))?;
        }

        let kind = members.next_value::<String>()?;
        while let Some(name) = members.next_key()? {
            before.insert(name, members.next_value()?);
        }

        self.read_content(&kind, serde_json::Value::Object(before))
            .map_err(A::Error::custom)
    }
}

impl AnyVisitor<'_, '_> {
    fn read_content<'de, D: Deserializer<'de>>(self, url: &str, source: D) -> Result<(), D::Error> {
        let Self { any, target } = self;
        let message = url
            .rsplit_once('/')
            .and_then(|(_, name)| any.parent_pool().get_message_by_name(name));
        let message = message.ok_or_else(|| {
            D::Error::custom(format!("unknown message type `{}`", shortened(url)))
        })?;
        write_key(1, &Kind::String, target.to);
        Scalar::Bytes(url.as_bytes().to_vec()).write(target.to);
        write_key(2, &Kind::Bytes, target.to);

        let begin = begin_length(target.to);
        if WellKnown::from_full_name(message.full_name()).is_some() {
            source.deserialize_map(AnyValueVisitor {
                message: &message,
                target,
            })?;
        } else {
            source.deserialize_map(MessageSeed {
                message: &message,
                target,
            })?;
        }

        end_length(begin, target.to);
        Ok(())
    }
}

/// Reads a `google.protobuf.Any` whose type has a special JSON form, which is therefore in the
/// member `value`.
struct AnyValueVisitor<'a, 't> {
    message: &'a MessageDescriptor,
    target: &'a mut Target<'t>,
}

impl<'de> Visitor<'de> for AnyValueVisitor<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with `value`")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let mut is_read = false;
        while let Some(name) = members.next_key::<String>()? {
            if name == "value" && !is_read {
                is_read = true;
                members.next_value_seed(MessageSeed {
                    message: self.message,
                    target: self.target,
                })?;
            } else if self.target.ignores_unknown {
                members.next_value::<IgnoredAny>()?;
            } else {
                return Err(A::Error::custom(format!(
                    "{} has no field `{}`",
                    self.message.full_name(),
                    shortened(&name)
                )));
            }
        }

        Ok(())
    }
}

/// Appends the fields of a `google.protobuf.Value`, which is any JSON.
struct ValueVisitor<'a>(&'a mut Vec<u8>);

struct ValueSeed<'a>(&'a mut Vec<u8>);

impl<'de> DeserializeSeed<'de> for ValueSeed<'_> {
    type Value = ();

    /// Reads any JSON value, and appends it as a length-prefixed `google.protobuf.Value`.
    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<(), D::Error> {
        let begin = begin_length(self.0);
        source.deserialize_any(ValueVisitor(self.0))?;
        end_length(begin, self.0);
        Ok(())
    }
}

impl ValueVisitor<'_> {
    fn write<E>(self, number: u32, kind: &Kind, value: &Scalar) -> Result<(), E> {
        write_key(number, kind, self.0);
        value.write(self.0);
        Ok(())
    }
}

impl<'de> Visitor<'de> for ValueVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.write(1, &Kind::Int32, &Scalar::Varint(0))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.write(2, &Kind::Double, &Scalar::Fixed64(value.to_bits()))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.visit_f64(value as f64)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.visit_f64(value as f64)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.write(3, &Kind::String, &Scalar::Bytes(value.as_bytes().to_vec()))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.write(4, &Kind::Bool, &Scalar::Varint(value.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<(), A::Error> {
        write_key(5, &Kind::Bytes, self.0);
        let begin = begin_length(self.0);
        StructVisitor(self.0).visit_map(members)?;
        end_length(begin, self.0);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, values: A) -> Result<(), A::Error> {
        write_key(6, &Kind::Bytes, self.0);
        let begin = begin_length(self.0);
        ListValueVisitor(self.0).visit_seq(values)?;
        end_length(begin, self.0);
        Ok(())
    }
}

struct StructVisitor<'a>(&'a mut Vec<u8>);

impl<'de> Visitor<'de> for StructVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(name) = members.next_key::<String>()? {
            write_key(1, &Kind::Bytes, self.0);
            let begin = begin_length(self.0);
            write_key(1, &Kind::String, self.0);
            Scalar::Bytes(name.into_bytes()).write(self.0);
            write_key(2, &Kind::Bytes, self.0);
            members.next_value_seed(ValueSeed(self.0))?;
            end_length(begin, self.0);
        }

        Ok(())
    }
}

struct ListValueVisitor<'a>(&'a mut Vec<u8>);

impl<'de> Visitor<'de> for ListValueVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<(), A::Error> {
        loop {
            let before = self.0.len();
            write_key(1, &Kind::Bytes, self.0);
            if values.next_element_seed(ValueSeed(self.0))?.is_none() {
                self.0.truncate(before);
                return Ok(());
            }
        }
    }
}
