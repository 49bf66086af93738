//! Reads and writes the protobuf wire format, in which each field has a number, a wire type and a
//! value.

use crate::editions::lacks_value;
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind};

/// The protobuf wire types that begin and end a group (a delimited message).
const GROUP_BEGIN: u64 = 3;
const GROUP_END: u64 = 4;

/// A field's value in the protobuf wire format.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum WireValue<'d> {
    Varint(u64),
    Fixed64(u64),
    Fixed32(u32),
    Bytes(&'d [u8]),
    /// The fields of a delimited message, which proto2 calls a group.
    Group(&'d [u8]),
}

/// The error for bytes that are not a valid protobuf message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Malformed;

/// Takes the next field off the front: its number and its value. `None` at the end.
#[inline]
pub(super) fn next_field<'d>(
    data: &mut &'d [u8],
) -> Result<Option<(u32, WireValue<'d>)>, Malformed> {
    if data.is_empty() {
        return Ok(None);
    }
    let (number, value) = field(data)?;

    // The end of a group that has not begun.
    let value = value.ok_or(Malformed)?;
    if let WireValue::Group(_) = value {
        return Ok(Some((number, WireValue::Group(take_group(number, data)?))));
    }

    Ok(Some((number, value)))
}

/// Consumes `data` up to the end of the open protobuf group with this field number, and returns the
/// group's encoded fields.
#[cold]
fn take_group<'d>(number: u32, data: &mut &'d [u8]) -> Result<&'d [u8], Malformed> {
    let (whole, mut length, mut open) = (*data, 0, vec![number]);
    while let Some(last) = open.last() {
        length = whole.len() - data.len();
        match field(data)? {
            (number, Some(WireValue::Group(_))) => open.push(number),
            (_, Some(_)) => {}
            (number, None) if number == *last => drop(open.pop()),
            (_, None) => return Err(Malformed),
        }
    }

    Ok(&whole[..length])
}

/// Takes one protobuf field off `data`, and returns its number and value. A group's start gives an
/// empty group, and its end `None`.
#[inline(always)]
fn field<'d>(data: &mut &'d [u8]) -> Result<(u32, Option<WireValue<'d>>), Malformed> {
    let key = varint(data)?;
    let number = u32::try_from(key >> 3)
        .ok()
        .filter(|number| *number != 0)
        .ok_or(Malformed)?;
    let value = match key & 7 {
        0 => WireValue::Varint(varint(data)?),
        1 => WireValue::Fixed64(u64::from_le_bytes(chunk(data)?)),
        2 => {
            let length = usize::try_from(varint(data)?).map_err(|_| Malformed)?;
            WireValue::Bytes(data.split_off(..length).ok_or(Malformed)?)
        }
        GROUP_BEGIN => WireValue::Group(&[]),
        GROUP_END => return Ok((number, None)),
        5 => WireValue::Fixed32(u32::from_le_bytes(chunk(data)?)),
        _ => return Err(Malformed),
    };

    Ok((number, Some(value)))
}

fn chunk<const N: usize>(data: &mut &[u8]) -> Result<[u8; N], Malformed> {
    data.split_off(..N)
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or(Malformed)
}

#[inline]
fn varint(data: &mut &[u8]) -> Result<u64, Malformed> {
    // Nearly all keys and lengths have one byte.
    if let [byte @ ..0x80, rest @ ..] = *data {
        *data = rest;
        return Ok(u64::from(*byte));
    }
    prost::encoding::decode_varint(data).map_err(|_| Malformed)
}

/// Returns all values of the field number `wanted` in an encoded protobuf message. The field is a
/// string, bytes or a message.
pub(super) fn parts(mut message: &[u8], wanted: u32) -> Result<Vec<&[u8]>, Malformed> {
    let mut found = Vec::new();
    while let Some((number, value)) = next_field(&mut message)? {
        if let (true, WireValue::Bytes(part)) = (number == wanted, value) {
            found.push(part);
        }
    }

    Ok(found)
}

/// Returns the last value of a string, bytes or message field, which is the one that counts if the
/// field is not repeated.
pub(super) fn last_part(message: &[u8], wanted: u32) -> Result<Option<&[u8]>, Malformed> {
    Ok(parts(message, wanted)?.pop())
}

/// Takes the next value of a packed list off the front.
pub(super) fn next_packed<'d>(
    kind: &Kind,
    data: &mut &'d [u8],
) -> Result<Option<WireValue<'d>>, Malformed> {
    if data.is_empty() {
        return Ok(None);
    }

    Ok(Some(match wire_type(kind) {
        1 => WireValue::Fixed64(u64::from_le_bytes(chunk(data)?)),
        5 => WireValue::Fixed32(u32::from_le_bytes(chunk(data)?)),
        _ => WireValue::Varint(varint(data)?),
    }))
}

/// The protobuf wire type of a field of this kind. It is part of the field's key and determines how
/// the value's length is found.
fn wire_type(kind: &Kind) -> u8 {
    match kind {
        Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => 1,
        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => 5,
        Kind::String | Kind::Bytes | Kind::Message(_) => 2,
        _ => 0,
    }
}

pub(super) fn is_packable(kind: &Kind) -> bool {
    wire_type(kind) != 2
}

pub(super) fn write_key(number: u32, kind: &Kind, to: &mut Vec<u8>) {
    prost::encoding::encode_varint(u64::from(number) << 3 | u64::from(wire_type(kind)), to);
}

/// Appends a text, bytes or an encoded message with its key.
pub(super) fn write_bytes(number: u32, value: &[u8], to: &mut Vec<u8>) {
    write_key(number, &Kind::Bytes, to);
    prost::encoding::encode_varint(value.len() as u64, to);
    to.extend_from_slice(value);
}

/// Begins the message that is the value of a field, with its key. The result is for
/// [`end_message`].
pub(super) fn begin_message(field: &FieldDescriptor, to: &mut Vec<u8>) -> usize {
    if field.is_group() {
        prost::encoding::encode_varint(u64::from(field.number()) << 3 | GROUP_BEGIN, to);
        return to.len();
    }
    write_key(field.number(), &Kind::Bytes, to);
    begin_length(to)
}

pub(super) fn end_message(field: &FieldDescriptor, begin: usize, to: &mut Vec<u8>) {
    if field.is_group() {
        prost::encoding::encode_varint(u64::from(field.number()) << 3 | GROUP_END, to);
    } else {
        end_length(begin, to);
    }
}

/// Begins a length-delimited protobuf value by reserving a byte for its length. Pass the returned
/// offset to [`end_length`].
pub(super) fn begin_length(to: &mut Vec<u8>) -> usize {
    to.push(0);
    to.len()
}

/// Writes the length of what was appended since [`begin_length`].
pub(super) fn end_length(begin: usize, to: &mut Vec<u8>) {
    let length = to.len() - begin;
    let mut prefix = Vec::with_capacity(5);
    prost::encoding::encode_varint(length as u64, &mut prefix);

    // There is room for one byte, which is enough for most.
    let more = prefix.len() - 1;
    if more > 0 {
        to.resize(to.len() + more, 0);
        to.copy_within(begin..begin + length, begin + more);
    }

    to[begin - 1..begin + more].copy_from_slice(&prefix);
}

/// A single protobuf scalar or enum value, by wire type.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Scalar {
    Varint(u64),
    Fixed64(u64),
    Fixed32(u32),
    Bytes(Vec<u8>),
}

impl Scalar {
    /// Whether this is the default value of its type.
    pub(super) fn is_default(&self) -> bool {
        match self {
            Self::Varint(value) | Self::Fixed64(value) => *value == 0,
            Self::Fixed32(value) => *value == 0,
            Self::Bytes(value) => value.is_empty(),
        }
    }

    pub(super) fn write(&self, to: &mut Vec<u8>) {
        match self {
            Self::Varint(value) => prost::encoding::encode_varint(*value, to),
            Self::Fixed64(value) => to.extend_from_slice(&value.to_le_bytes()),
            Self::Fixed32(value) => to.extend_from_slice(&value.to_le_bytes()),
            Self::Bytes(value) => {
                prost::encoding::encode_varint(value.len() as u64, to);
                to.extend_from_slice(value);
            }
        }
    }

    /// Encodes an integer as a protobuf scalar of this kind. `None` if it is out of range.
    pub(super) fn whole(kind: &Kind, value: i128) -> Option<Self> {
        // Negative numbers are written with the sign in all 64 bits.
        let signed = |value: i64| value as u64;
        Some(match kind {
            Kind::Int32 | Kind::Enum(_) => Self::Varint(signed(i32::try_from(value).ok()?.into())),
            Kind::Int64 => Self::Varint(signed(value.try_into().ok()?)),
            Kind::Uint32 => Self::Varint(u32::try_from(value).ok()?.into()),
            Kind::Uint64 => Self::Varint(value.try_into().ok()?),
            Kind::Sint32 => {
                let value = i64::from(i32::try_from(value).ok()?);
                Self::Varint(signed(value << 1 ^ value >> 63))
            }
            Kind::Sint64 => {
                let value = i64::try_from(value).ok()?;
                Self::Varint(signed(value << 1 ^ value >> 63))
            }
            Kind::Fixed32 => Self::Fixed32(value.try_into().ok()?),
            Kind::Sfixed32 => Self::Fixed32(i32::try_from(value).ok()? as u32),
            Kind::Fixed64 => Self::Fixed64(value.try_into().ok()?),
            Kind::Sfixed64 => Self::Fixed64(signed(value.try_into().ok()?)),
            _ => return None,
        })
    }

    /// A floating-point number. `None` if it is out of range.
    pub(super) fn float(kind: &Kind, value: f64) -> Option<Self> {
        if matches!(kind, Kind::Double) {
            return Some(Self::Fixed64(value.to_bits()));
        }
        let short = value as f32;
        (short.is_finite() || !value.is_finite()).then(|| Self::Fixed32(short.to_bits()))
    }

    /// Parses a value from a path, a query or a map key. `Err` describes what was expected, such as
    /// "a number".
    pub(super) fn from_text(kind: &Kind, text: &str) -> Result<Self, String> {
        let expected = match kind {
            Kind::String => return Ok(Self::Bytes(text.as_bytes().to_vec())),
            Kind::Bytes => {
                return crate::field_path::decode_base64(text)
                    .map(Self::Bytes)
                    .ok_or_else(|| "base64".to_string());
            }
            Kind::Bool => {
                return text
                    .parse()
                    .map(|value: bool| Self::Varint(value.into()))
                    .map_err(|_| "`true` or `false`".to_string());
            }
            Kind::Float | Kind::Double => {
                return float(text)
                    .and_then(|value| Self::float(kind, value))
                    .ok_or_else(|| "a number".to_string());
            }
            Kind::Enum(values) => {
                let number = enum_number(values, text).or_else(|| text.parse().ok());
                return number
                    .filter(|number| !lacks_value(kind, *number))
                    .and_then(|number| Self::whole(kind, number.into()))
                    .ok_or_else(|| format!("a value of enum {}", values.full_name()));
            }
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => "a 32-bit integer",
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "a 64-bit integer",
            Kind::Uint32 | Kind::Fixed32 => "an unsigned 32-bit integer",
            Kind::Uint64 | Kind::Fixed64 => "an unsigned 64-bit integer",
            Kind::Message(_) => "a scalar value",
        };

        text.parse()
            .ok()
            .and_then(|value| Self::whole(kind, value))
            .ok_or_else(|| expected.to_string())
    }
}

pub(super) fn enum_number(values: &EnumDescriptor, name: &str) -> Option<i32> {
    values.get_value_by_name(name).map(|value| value.number())
}

/// Parses an integer that may be written with a fraction or an exponent, such as `1.5e3`. The value
/// is never converted to a floating-point number, which has only 53 bits of precision.
pub(super) fn whole(text: &str) -> Option<i128> {
    if let Ok(value) = text.parse() {
        return Some(value);
    }

    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    if !integer.ends_with(|last: char| last.is_ascii_digit()) || fraction.is_empty() {
        return None;
    }

    let fraction = fraction.trim_end_matches('0');
    let digits: i128 = format!("{integer}{fraction}").parse().ok()?;
    let exponent = exponent
        .parse::<i32>()
        .ok()?
        .checked_sub(fraction.len().try_into().ok()?)?;
    let scale = 10_i128.checked_pow(exponent.unsigned_abs())?;

    if exponent < 0 {
        (digits % scale == 0).then(|| digits / scale)
    } else {
        digits.checked_mul(scale)
    }
}

/// Parses a finite number, or one of the strings `NaN`, `Infinity` and `-Infinity`.
pub(super) fn float(text: &str) -> Option<f64> {
    match text {
        "NaN" => Some(f64::NAN),
        "Infinity" => Some(f64::INFINITY),
        "-Infinity" => Some(f64::NEG_INFINITY),
        _ => text.parse().ok().filter(|value: &f64| value.is_finite()),
    }
}

/// Protobuf's well-known types that have a special JSON form.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WellKnown {
    Any,
    Struct,
    Value,
    List,
    Empty,
    /// A wrapper type such as `google.protobuf.Int32Value`: a message around one scalar, so that
    /// the scalar can be absent.
    Wrapper,
    /// The protobuf types that are strings in JSON: `Timestamp`, `Duration` and `FieldMask`.
    Text,
}

impl WellKnown {
    pub(super) fn from_full_name(full_name: &str) -> Option<Self> {
        Some(match full_name.strip_prefix("google.protobuf.")? {
            "Any" => Self::Any,
            "Struct" => Self::Struct,
            "Value" => Self::Value,
            "ListValue" => Self::List,
            "Empty" => Self::Empty,
            "Timestamp" | "Duration" | "FieldMask" => Self::Text,
            "DoubleValue" | "FloatValue" | "Int64Value" | "UInt64Value" | "Int32Value"
            | "UInt32Value" | "BoolValue" | "StringValue" | "BytesValue" => Self::Wrapper,
            _ => return None,
        })
    }
}
