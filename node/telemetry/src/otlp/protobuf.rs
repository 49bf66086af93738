//! Encodes OpenTelemetry messages as Protocol Buffers, directly into the buffer that is sent.

use prost::encoding::encode_varint;

/// The protobuf wire type of a field.
#[derive(Clone, Copy)]
enum WireType {
    Varint = 0,
    Fixed64 = 1,
    Bytes = 2,
    Fixed32 = 5,
}

/// The value of an OpenTelemetry attribute.
#[derive(Clone, Copy)]
pub(super) enum AttributeValue<'a> {
    Text(&'a str),
    Number(u64),
    Decimal(f64),
}

fn tag(out: &mut Vec<u8>, field: u8, wire_type: WireType) {
    encode_varint(u64::from(field) << 3 | wire_type as u64, out);
}

pub(super) fn number(out: &mut Vec<u8>, field: u8, value: u64) {
    tag(out, field, WireType::Varint);
    encode_varint(value, out);
}

pub(super) fn fixed64(out: &mut Vec<u8>, field: u8, value: u64) {
    tag(out, field, WireType::Fixed64);
    out.extend_from_slice(&value.to_le_bytes());
}

pub(super) fn fixed32(out: &mut Vec<u8>, field: u8, value: u32) {
    tag(out, field, WireType::Fixed32);
    out.extend_from_slice(&value.to_le_bytes());
}

/// Writes a protobuf field of type `bytes` or `string`.
pub(super) fn bytes(out: &mut Vec<u8>, field: u8, value: &[u8]) {
    message_head(out, field, value.len());
    out.extend_from_slice(value);
}

/// Writes the tag and the length that precede a nested protobuf message.
pub(super) fn message_head(out: &mut Vec<u8>, field: u8, length: usize) {
    tag(out, field, WireType::Bytes);
    encode_varint(length as u64, out);
}

/// Writes a short protobuf message as a field of another one.
pub(super) fn message(out: &mut Vec<u8>, field: u8, write: impl FnOnce(&mut Vec<u8>)) {
    tag(out, field, WireType::Bytes);
    let begin = out.len();
    write(out);

    // The length comes first, and is known last.
    let end = out.len();
    encode_varint((end - begin) as u64, out);
    let length = out.len() - end;
    out[begin..].rotate_right(length);
}

/// Writes a `KeyValue`.
pub(super) fn attribute(out: &mut Vec<u8>, field: u8, key: &str, content: AttributeValue<'_>) {
    attribute_with(out, field, key, |out| value(out, content));
}

/// Writes a `KeyValue` whose `AnyValue` has this content.
pub(super) fn attribute_with(
    out: &mut Vec<u8>,
    field: u8,
    key: &str,
    write: impl FnOnce(&mut Vec<u8>),
) {
    message(out, field, |out| {
        bytes(out, 1, key.as_bytes());
        message(out, 2, write);
    });
}

/// Writes the content of an `AnyValue`.
pub(super) fn value(out: &mut Vec<u8>, value: AttributeValue<'_>) {
    match value {
        AttributeValue::Text(text) => bytes(out, 1, text.as_bytes()),
        AttributeValue::Number(value) => number(out, 3, value),
        AttributeValue::Decimal(value) => fixed64(out, 4, value.to_bits()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_its_length_in_front() {
        let mut out = vec![9];
        message(&mut out, 1, |out| number(out, 2, 300));
        assert_eq!(out, [9, 10, 3, 16, 0xac, 2]);
        let mut out = Vec::new();
        message(&mut out, 1, |out| bytes(out, 1, &[7; 200]));
        assert_eq!((&out[..6], out.len()), (&[10, 203, 1, 10, 200, 1][..], 206));
    }

    #[test]
    fn an_attribute_is_a_name_with_a_value_of_its_type() {
        let mut out = Vec::new();
        attribute(&mut out, 9, "a", AttributeValue::Text("b"));
        attribute(&mut out, 9, "a", AttributeValue::Number(5));
        assert_eq!(
            out,
            [
                74, 8, 10, 1, b'a', 18, 3, 10, 1, b'b', 74, 7, 10, 1, b'a', 18, 2, 24, 5
            ]
        );
    }
}
