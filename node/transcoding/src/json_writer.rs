//! Converts protobuf messages to JSON by the proto3 JSON mapping, directly from their encoded
//! bytes.

use crate::{
    editions::{has_presence, lacks_value},
    wire::{Malformed, WellKnown, WireValue, is_packable, next_field, next_packed},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor,
    OneofDescriptor, ReflectMessage as _,
};
use protocol::json;
use serde::Serialize;
use std::{borrow::Cow, ops::Range};

/// How deep messages may be nested within each other. Deeper ones would need too much of a thread's
/// stack.
const DEPTH_MAX: usize = 100;

/// Which fields are written, and how they are named.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteOptions {
    /// The size limit of the JSON output, in bytes. Names of fields can be many times as long as
    /// their values.
    pub(super) length_max: usize,
    pub(super) print_defaults: bool,
    /// Whether JSON keys are the field names of the `.proto` file instead of their JSON names.
    pub(super) proto_names: bool,
    /// Whether the protobuf definitions have a closed enum, whose unknown values are omitted. If
    /// not, the check for such values is skipped.
    pub(super) has_closed_enums: bool,
}

/// Why a message has no form in JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotJson {
    /// The protobuf message does not fit its definition.
    Malformed,
    TooDeep,
    /// The protobuf message has a value that its JSON mapping cannot represent.
    Value,
    TooLong,
}

impl From<Malformed> for NotJson {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

/// Converts the encoded protobuf message `data` to JSON, and appends it to `to`.
pub(super) fn write_message(
    message: &MessageDescriptor,
    data: &[u8],
    options: WriteOptions,
    to: &mut Vec<u8>,
) -> Result<(), NotJson> {
    JsonWriter { options, depth: 0 }.message(message, data, to)
}

/// Appends one field of the encoded protobuf message `data` as JSON, or the field's default if it
/// is absent.
pub(super) fn write_field(
    field: &FieldDescriptor,
    data: &[u8],
    options: WriteOptions,
    to: &mut Vec<u8>,
) -> Result<(), NotJson> {
    let mut writer = JsonWriter { options, depth: 0 };
    let fields = Fields::read(field.parent_message(), data, options.has_closed_enums)?;
    match fields.get(field.number()) {
        [] => writer.default(field, to),
        places => writer.field(field, &fields, places, to)?,
    }

    Ok(())
}

/// The initial capacity of the list of a message's field positions. It is enough for most messages.
const PLACES_FIRST: usize = 16;

/// An index of an encoded protobuf message's fields, sorted by number. Only their offsets are kept,
/// to save memory.
struct Fields<'d> {
    data: &'d [u8],
    /// The number of each protobuf field, and the offset of its key in the encoded message.
    places: Vec<(u32, u32)>,
    /// For each `oneof`, the number of the field that came last and therefore counts.
    choices: Vec<(OneofDescriptor, u32)>,
}

impl<'d> Fields<'d> {
    fn read(
        message: &MessageDescriptor,
        data: &'d [u8],
        has_closed_enums: bool,
    ) -> Result<Self, Malformed> {
        let mut fields = Self {
            data,
            places: Vec::with_capacity(PLACES_FIRST),
            choices: Vec::new(),
        };

        let has_choices = message.oneofs().len() > 0;
        let (mut rest, mut last, mut is_sorted) = (data, 0, true);
        loop {
            let place = u32::try_from(data.len() - rest.len()).map_err(|_| Malformed)?;
            let Some((number, value)) = next_field(&mut rest)? else {
                break;
            };

            let is_unknown = match value {
                WireValue::Group(_) => !message
                    .get_field(number)
                    .is_some_and(|field| field.is_group()),
                _ => {
                    has_closed_enums
                        && message
                            .get_field(number)
                            .is_some_and(|field| is_unknown_value(&field.kind(), value))
                }
            };

            if is_unknown {
                continue;
            }

            if number != last {
                is_sorted &= number > last;
                last = number;

                let choice = if has_choices {
                    message
                        .get_field(number)
                        .and_then(|field| field.containing_oneof())
                } else {
                    None
                };

                if let Some(choice) = choice.filter(|choice| !choice.is_synthetic()) {
                    match fields
                        .choices
                        .iter_mut()
                        .find(|(known, _)| *known == choice)
                    {
                        Some((_, chosen)) => *chosen = number,
                        None => fields.choices.push((choice, number)),
                    }
                }
            }

            fields.places.push((number, place));
        }

        if !is_sorted {
            // Stable, because the last value of a field counts.
            fields.places.sort_by_key(|(number, _)| *number);
        }

        Ok(fields)
    }

    fn get(&self, number: u32) -> &[(u32, u32)] {
        let begin = self.places.partition_point(|(other, _)| *other < number);
        let end = self.places.partition_point(|(other, _)| *other <= number);
        &self.places[begin..end]
    }

    fn value(&self, place: (u32, u32)) -> Result<WireValue<'d>, Malformed> {
        let mut rest = self.data.get(place.1 as usize..).ok_or(Malformed)?;
        next_field(&mut rest)?
            .map(|(_, value)| value)
            .ok_or(Malformed)
    }

    /// Concatenates the parts of a message field that occurs several times, which is how protobuf
    /// merges them.
    fn merged(&self, places: &[(u32, u32)]) -> Result<Cow<'d, [u8]>, Malformed> {
        if let [place] = places {
            return Ok(Cow::Borrowed(bytes(self.value(*place)?)?));
        }

        let mut merged = Vec::new();
        for place in places {
            merged.extend_from_slice(bytes(self.value(*place)?)?);
        }
        Ok(Cow::Owned(merged))
    }

    fn is_chosen(&self, field: &FieldDescriptor) -> bool {
        let Some(choice) = field.containing_oneof() else {
            return true;
        };
        self.choices
            .iter()
            .all(|(known, chosen)| *known != choice || *chosen == field.number())
    }
}

fn bytes(value: WireValue<'_>) -> Result<&[u8], Malformed> {
    if let WireValue::Bytes(bytes) | WireValue::Group(bytes) = value {
        Ok(bytes)
    } else {
        Err(Malformed)
    }
}

/// Whether `kind` is a closed enum that does not declare `value`. Protobuf treats such a value as
/// an unknown field.
fn is_unknown_value(kind: &Kind, value: WireValue<'_>) -> bool {
    matches!(value, WireValue::Varint(number) if lacks_value(kind, number as i32))
}

fn text(value: WireValue<'_>) -> Result<&str, Malformed> {
    std::str::from_utf8(bytes(value)?).map_err(|_| Malformed)
}

struct JsonWriter {
    options: WriteOptions,
    depth: usize,
}

impl JsonWriter {
    fn message(
        &mut self,
        message: &MessageDescriptor,
        data: &[u8],
        to: &mut Vec<u8>,
    ) -> Result<(), NotJson> {
        if self.depth == DEPTH_MAX {
            return Err(NotJson::TooDeep);
        }

        self.check_length(to)?;
        self.depth += 1;
        match WellKnown::from_full_name(message.full_name()) {
            None | Some(WellKnown::Empty) => self.object(message, data, None, to)?,
            Some(WellKnown::Any) => self.any(message.parent_pool(), data, to)?,
            Some(WellKnown::Struct) => self.structure(data, to)?,
            Some(WellKnown::Value) => self.value(data, to)?,
            Some(WellKnown::List) => self.list_value(data, to)?,
            Some(WellKnown::Wrapper) => {
                let value = message.get_field(1).ok_or(NotJson::Malformed)?;
                let fields = Fields::read(message, data, self.options.has_closed_enums)?;
                match fields.get(1).last() {
                    Some(place) => scalar(&value.kind(), fields.value(*place)?, to)?,
                    None => self.default(&value, to),
                }
            }
            Some(WellKnown::Text) => {
                let decoded = DynamicMessage::decode(message.clone(), data)
                    .map_err(|_| NotJson::Malformed)?;
                if !has_valid_nanos(&decoded) {
                    return Err(NotJson::Value);
                }
                serde_json::to_writer(&mut *to, &decoded).map_err(|_| NotJson::Value)?;
            }
        }

        self.depth -= 1;
        Ok(())
    }

    fn check_length(&self, written: &[u8]) -> Result<(), NotJson> {
        if written.len() > self.options.length_max {
            Err(NotJson::TooLong)
        } else {
            Ok(())
        }
    }

    /// Appends a message as a JSON object. If the message is the content of an `Any`, `kind` is
    /// written first, as `@type`.
    fn object(
        &mut self,
        message: &MessageDescriptor,
        data: &[u8],
        kind: Option<&str>,
        to: &mut Vec<u8>,
    ) -> Result<(), NotJson> {
        let fields = Fields::read(message, data, self.options.has_closed_enums)?;
        to.push(b'{');
        if let Some(kind) = kind {
            to.extend_from_slice(b"\"@type\":");
            quoted(kind, to);
        }

        if self.options.print_defaults {
            for field in message.fields() {
                self.member(&field, &fields, fields.get(field.number()), to)?;
            }
        } else {
            for places in fields.places.chunk_by(|(a, _), (b, _)| a == b) {
                if let Some(field) = message.get_field(places[0].0) {
                    self.member(&field, &fields, places, to)?;
                }
            }
        }

        to.push(b'}');
        Ok(())
    }

    /// Appends a protobuf field as a member of a JSON object, unless it has no value to show.
    fn member(
        &mut self,
        field: &FieldDescriptor,
        fields: &Fields<'_>,
        places: &[(u32, u32)],
        to: &mut Vec<u8>,
    ) -> Result<(), NotJson> {
        if !fields.is_chosen(field) {
            return Ok(());
        }

        let before = to.len();
        if to.last() != Some(&b'{') {
            to.push(b',');
        }

        quoted(
            if self.options.proto_names {
                field.name()
            } else {
                field.json_name()
            },
            to,
        );

        to.push(b':');
        let begin = to.len();
        if !places.is_empty() {
            self.field(field, fields, places, to)?;
        } else if !has_presence(field) {
            self.default(field, to);
        }

        let is_shown = to.len() > begin
            && (self.options.print_defaults
                || has_presence(field)
                || !is_default(field, &to[begin..]));
        if !is_shown {
            to.truncate(before);
        }

        Ok(())
    }

    fn field(
        &mut self,
        field: &FieldDescriptor,
        fields: &Fields<'_>,
        places: &[(u32, u32)],
        to: &mut Vec<u8>,
    ) -> Result<(), NotJson> {
        let kind = field.kind();
        if field.cardinality() == Cardinality::Repeated {
            if let Kind::Message(entry) = &kind
                && entry.is_map_entry()
            {
                return self.map(entry, fields, places, to);
            }

            to.push(b'[');
            for place in places {
                match fields.value(*place)? {
                    WireValue::Bytes(mut packed) if is_packable(&kind) => {
                        while let Some(value) = next_packed(&kind, &mut packed)? {
                            if is_unknown_value(&kind, value) {
                                continue;
                            }
                            self.check_length(to)?;
                            comma(b'[', to);
                            scalar(&kind, value, to)?;
                        }
                    }
                    value => {
                        comma(b'[', to);
                        match &kind {
                            Kind::Message(message) => self.message(message, bytes(value)?, to)?,
                            kind => scalar(kind, value, to)?,
                        }
                    }
                }
            }

            to.push(b']');
            return Ok(());
        }

        match (&kind, places.last()) {
            (Kind::Message(message), _) => self.message(message, &fields.merged(places)?, to),
            (kind, Some(place)) => scalar(kind, fields.value(*place)?, to),
            (_, None) => Err(NotJson::Malformed),
        }
    }

    fn map(
        &mut self,
        entry: &MessageDescriptor,
        fields: &Fields<'_>,
        places: &[(u32, u32)],
        to: &mut Vec<u8>,
    ) -> Result<(), NotJson> {
        let (key, value) = (entry.map_entry_key_field(), entry.map_entry_value_field());
        let mut keys = Vec::with_capacity(places.len());
        to.push(b'{');

        for place in places {
            let entry = Fields::read(entry, bytes(fields.value(*place)?)?, false)?;
            if self.options.has_closed_enums
                && let Some(place) = entry.get(2).last()
                && is_unknown_value(&value.kind(), entry.value(*place)?)
            {
                continue;
            }

            comma(b'{', to);
            let begin = to.len();
            match entry.get(1).last() {
                Some(place) => scalar(&key.kind(), entry.value(*place)?, to)?,
                None => self.default(&key, to),
            }

            // Names are texts, also of numbers.
            if to[begin] != b'"' {
                to.insert(begin, b'"');
                to.push(b'"');
            }

            keys.push(begin..to.len());
            to.push(b':');
            match (entry.get(2), value.kind()) {
                ([], Kind::Message(message)) => self.message(&message, &[], to)?,
                ([], _) => self.default(&value, to),
                (places, _) => self.field(&value, &entry, places, to)?,
            }
        }

        drop_replaced_entries(keys, to);
        to.push(b'}');

        Ok(())
    }

    /// Appends the default value of a field as JSON.
    fn default(&mut self, field: &FieldDescriptor, to: &mut Vec<u8>) {
        to.extend_from_slice(match field.kind() {
            _ if field.is_list() => b"[]",
            Kind::Message(_) => b"{}",
            Kind::Bool => b"false",
            Kind::String | Kind::Bytes => b"\"\"",
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint64 | Kind::Fixed64 => b"\"0\"",
            Kind::Enum(values) => return enumeration(&values, values.default_value().number(), to),
            _ => b"0",
        });
    }

    /// Appends a `google.protobuf.Any` as JSON. If its type is unknown, its content is written as
    /// base64, so that the rest of the message can still be translated.
    fn any(&mut self, pool: &DescriptorPool, data: &[u8], to: &mut Vec<u8>) -> Result<(), NotJson> {
        let (mut url, mut content, mut rest) = ("", &[][..], data);
        while let Some((number, value)) = next_field(&mut rest)? {
            match number {
                1 => url = text(value)?,
                2 => content = bytes(value)?,
                _ => {}
            }
        }

        if url.is_empty() {
            to.extend_from_slice(b"{}");
            return Ok(());
        }

        let message = url
            .rsplit('/')
            .next()
            .and_then(|name| pool.get_message_by_name(name));

        if let Some(message) = message.as_ref().filter(|message| {
            matches!(
                WellKnown::from_full_name(message.full_name()),
                None | Some(WellKnown::Empty)
            )
        }) {
            return self.object(message, content, Some(url), to);
        }

        to.extend_from_slice(b"{\"@type\":");
        quoted(url, to);
        to.extend_from_slice(b",\"value\":");
        match message {
            Some(message) => self.message(&message, content, to)?,
            None => base64(content, to),
        }

        to.push(b'}');
        Ok(())
    }

    fn structure(&mut self, data: &[u8], to: &mut Vec<u8>) -> Result<(), NotJson> {
        to.push(b'{');
        let (mut rest, mut keys) = (data, Vec::new());
        while let Some((number, entry)) = next_field(&mut rest)? {
            if number != 1 {
                continue;
            }

            let (mut name, mut content, mut entry) = ("", &[][..], bytes(entry)?);
            while let Some((number, value)) = next_field(&mut entry)? {
                match number {
                    1 => name = text(value)?,
                    2 => content = bytes(value)?,
                    _ => {}
                }
            }

            comma(b'{', to);
            let begin = to.len();
            quoted(name, to);
            keys.push(begin..to.len());
            to.push(b':');
            self.nested_value(content, to)?;
        }

        drop_replaced_entries(keys, to);
        to.push(b'}');

        Ok(())
    }

    fn list_value(&mut self, data: &[u8], to: &mut Vec<u8>) -> Result<(), NotJson> {
        to.push(b'[');
        let mut rest = data;
        while let Some((number, value)) = next_field(&mut rest)? {
            if number == 1 {
                comma(b'[', to);
                self.nested_value(bytes(value)?, to)?;
            }
        }

        to.push(b']');
        Ok(())
    }

    fn nested_value(&mut self, data: &[u8], to: &mut Vec<u8>) -> Result<(), NotJson> {
        if self.depth == DEPTH_MAX {
            return Err(NotJson::TooDeep);
        }

        self.depth += 1;
        self.value(data, to)?;
        self.depth -= 1;
        Ok(())
    }

    fn value(&mut self, data: &[u8], to: &mut Vec<u8>) -> Result<(), NotJson> {
        let (mut rest, mut last) = (data, None);
        while let Some(field) = next_field(&mut rest)? {
            last = Some(field);
        }

        match last {
            Some((1, _)) => to.extend_from_slice(b"null"),
            Some((2, WireValue::Fixed64(bits))) if f64::from_bits(bits).is_finite() => {
                float(f64::from_bits(bits), None, to)
            }
            Some((3, value)) => quoted(text(value)?, to),
            Some((4, WireValue::Varint(value))) => {
                to.extend_from_slice(if value == 0 { b"false" } else { b"true" })
            }
            Some((5, value)) => self.structure(bytes(value)?, to)?,
            Some((6, value)) => self.list_value(bytes(value)?, to)?,
            _ => return Err(NotJson::Value),
        }

        Ok(())
    }
}

/// Whether the fraction of a `Timestamp` or a `Duration` is one that their definitions allow.
/// Another would be written as a different time.
fn has_valid_nanos(time: &DynamicMessage) -> bool {
    let seconds = time
        .get_field_by_name("seconds")
        .and_then(|value| value.as_i64());
    let nanos = time
        .get_field_by_name("nanos")
        .and_then(|value| value.as_i32());
    let Some((seconds, nanos)) = seconds.zip(nanos) else {
        return true;
    };

    let has_right_sign = if time.descriptor().name() == "Timestamp" {
        nanos >= 0
    } else {
        seconds.signum() * i64::from(nanos) >= 0
    };

    has_right_sign && nanos.unsigned_abs() < 1_000_000_000
}

/// The byte range of a map entry's key in the JSON output, including its quotes.
type KeyPlace = Range<usize>;

/// Leaves only the last entry for each key of the object that is being written. In protobuf that
/// one counts, whereas readers of JSON differ in which they take, or refuse the object.
fn drop_replaced_entries(mut keys: Vec<KeyPlace>, to: &mut Vec<u8>) {
    let Some(mut end) = keys.first().map(|key| key.start) else {
        return;
    };

    keys.sort_unstable_by_key(|key| (&to[key.clone()], key.start));
    let pairs = keys
        .windows(2)
        .filter(|pair| to[pair[0].clone()] == to[pair[1].clone()]);
    let mut replaced: Vec<usize> = pairs.map(|pair| pair[0].start).collect();
    if replaced.is_empty() {
        return;
    }

    replaced.sort_unstable();
    keys.sort_unstable_by_key(|key| key.start);
    for (number, key) in keys
        .iter()
        .enumerate()
        .filter(|(_, key)| replaced.binary_search(&key.start).is_err())
    {
        // An entry is moved with the comma after it. The last one has none, and is never replaced.
        let entry = key.start..keys.get(number + 1).map_or(to.len(), |next| next.start);
        to.copy_within(entry.clone(), end);
        end += entry.len();
    }

    to.truncate(end);
}

/// Appends a comma to the JSON output, unless its last byte is the opening bracket `open`.
fn comma(open: u8, to: &mut Vec<u8>) {
    if to.last() != Some(&open) {
        to.push(b',');
    }
}

/// Whether `json` is the default value of the field.
fn is_default(field: &FieldDescriptor, json: &[u8]) -> bool {
    match json {
        b"[]" | b"{}" | b"false" | b"\"\"" | b"0" => true,
        b"\"0\"" => !matches!(field.kind(), Kind::String | Kind::Bytes),
        // No name of an enum's value begins so.
        [b'{' | b'[', ..] | [b'"', b'0'..=b'9', ..] => false,
        _ => match field.kind() {
            Kind::Enum(values) if !field.is_list() => {
                let mut default = Vec::new();
                enumeration(&values, values.default_value().number(), &mut default);
                default == json
            }
            _ => false,
        },
    }
}

fn quoted(text: &str, to: &mut Vec<u8>) {
    if !json::is_plain(text.as_bytes()) {
        return serde_json::to_writer(to, text).expect("a text can be written into memory");
    }
    to.push(b'"');
    to.extend_from_slice(text.as_bytes());
    to.push(b'"');
}

fn base64(data: &[u8], to: &mut Vec<u8>) {
    to.push(b'"');
    let begin = to.len();
    to.resize(begin + data.len().div_ceil(3) * 4, 0);
    BASE64_STANDARD
        .encode_slice(data, &mut to[begin..])
        .expect("there are four digits for three bytes");
    to.push(b'"');
}

fn enumeration(values: &prost_reflect::EnumDescriptor, number: i32, to: &mut Vec<u8>) {
    match values.get_value(number) {
        _ if values.full_name() == "google.protobuf.NullValue" => to.extend_from_slice(b"null"),
        Some(value) => quoted(value.name(), to),
        None => to.extend_from_slice(number.to_string().as_bytes()),
    }
}

/// Appends a JSON number, without a fraction if it has none: `1` instead of `1.0`. `short` is the
/// same number as an `f32`, if that was its original type.
fn float(value: f64, short: Option<f32>, to: &mut Vec<u8>) {
    /// 2^53, up to which an `f64` represents every integer exactly.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

    let is_whole = value.fract() == 0.0
        && value.abs() < EXACT_MAX
        && !(value == 0.0 && value.is_sign_negative());
    let written = match short {
        _ if value.is_nan() => return to.extend_from_slice(b"\"NaN\""),
        _ if value.is_infinite() => {
            return to.extend_from_slice(if value > 0.0 {
                b"\"Infinity\""
            } else {
                b"\"-Infinity\""
            });
        }
        _ if is_whole => serde_json::to_writer(to, &(value as i64)),
        Some(short) => serde_json::to_writer(to, &short),
        None => serde_json::to_writer(to, &value),
    };

    written.expect("a number can be written into memory");
}

/// Appends a scalar or enum value as JSON.
fn scalar(kind: &Kind, value: WireValue<'_>, to: &mut Vec<u8>) -> Result<(), NotJson> {
    let unzigzag = |value: u64| (value >> 1) as i64 ^ -((value & 1) as i64);
    match (kind, value) {
        (Kind::String, value) => quoted(text(value)?, to),
        (Kind::Bytes, value) => base64(bytes(value)?, to),
        (Kind::Bool, WireValue::Varint(value)) => {
            to.extend_from_slice(if value == 0 { b"false" } else { b"true" })
        }
        (Kind::Enum(values), WireValue::Varint(value)) => enumeration(values, value as i32, to),
        (Kind::Double, WireValue::Fixed64(bits)) => float(f64::from_bits(bits), None, to),
        (Kind::Float, WireValue::Fixed32(bits)) => {
            float(f32::from_bits(bits).into(), Some(f32::from_bits(bits)), to)
        }
        (Kind::Int32, WireValue::Varint(value)) => number(value as i32, to),
        (Kind::Uint32, WireValue::Varint(value)) => number(value as u32, to),
        (Kind::Sint32, WireValue::Varint(value)) => {
            number(unzigzag(u64::from(value as u32)) as i32, to)
        }
        (Kind::Fixed32, WireValue::Fixed32(value)) => number(value, to),
        (Kind::Sfixed32, WireValue::Fixed32(value)) => number(value as i32, to),
        (Kind::Int64, WireValue::Varint(value)) => long(value as i64, to),
        (Kind::Uint64, WireValue::Varint(value)) => long(value, to),
        (Kind::Sint64, WireValue::Varint(value)) => long(unzigzag(value), to),
        (Kind::Fixed64, WireValue::Fixed64(value)) => long(value, to),
        (Kind::Sfixed64, WireValue::Fixed64(value)) => long(value as i64, to),
        _ => return Err(NotJson::Malformed),
    }

    Ok(())
}

fn number(value: impl Serialize, to: &mut Vec<u8>) {
    serde_json::to_writer(to, &value).expect("a number can be written into memory");
}

/// Appends a 64-bit integer as a JSON string, as protobuf's JSON mapping requires.
fn long(value: impl Serialize, to: &mut Vec<u8>) {
    to.push(b'"');
    number(value, to);
    to.push(b'"');
}
