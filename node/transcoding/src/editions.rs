//! Protobuf's editions. The library that reads descriptors knows only proto2 and proto3, so a file
//! of an edition is rewritten as proto2.
//!
//! proto2 can express packed lists and delimited messages. It cannot express a field without
//! presence, and its enums are treated as open here. So fields without presence and closed enums
//! are marked with sentinel values that no real file can contain, in descriptor fields that nothing
//! else reads.

use crate::wire::{
    Malformed, Scalar, WireValue, last_part, next_field, parts, write_bytes, write_key,
};
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind};

/// A value of the option `ctype`, otherwise a hint for C++, that marks a field without presence
/// after its edition is rewritten as proto2.
const IMPLICIT: u16 = 1000;
/// The reserved name that is appended to a closed enum, to mark it after its protobuf edition is
/// rewritten as proto2.
const CLOSED: &str = "(closed)";

/// The values of protobuf's `Edition` enum for the editions 2023, 2024 and 2026. Their defaults are
/// the same for all features that shoal uses.
const EDITIONS: [u64; 3] = [1000, 1001, 1002];

/// How deep definitions of messages may be nested.
const DEPTH_MAX: usize = 100;

/// The field numbers of `FileDescriptorProto` in protobuf's `descriptor.proto`.
mod file {
    pub(super) const NAME: u32 = 1;
    pub(super) const MESSAGE: u32 = 4;
    pub(super) const ENUM: u32 = 5;
    pub(super) const FEATURES: [u32; 2] = [8, 50];
    pub(super) const SYNTAX: u32 = 12;
    pub(super) const EDITION: u32 = 14;
    pub(super) const OPTION_IMPORT: u32 = 15;
}

mod message {
    pub(super) const NAME: u32 = 1;
    pub(super) const FIELD: u32 = 2;
    pub(super) const MESSAGE: u32 = 3;
    pub(super) const ENUM: u32 = 4;
    pub(super) const OPTIONS: u32 = 7;
    pub(super) const FEATURES: [u32; 2] = [OPTIONS, 12];
    pub(super) const OPTION_MAP_ENTRY: u32 = 7;
}

mod field {
    pub(super) const LABEL: u32 = 4;
    pub(super) const TYPE: u32 = 5;
    pub(super) const TYPE_NAME: u32 = 6;
    pub(super) const OPTIONS: u32 = 8;
    pub(super) const ONEOF: u32 = 9;
    pub(super) const FEATURES: [u32; 2] = [OPTIONS, 21];
    pub(super) const OPTION_CTYPE: u32 = 1;
    pub(super) const OPTION_PACKED: u32 = 2;
    pub(super) const LABEL_REPEATED: u64 = 3;
    pub(super) const TYPE_GROUP: u64 = 10;
    pub(super) const TYPE_MESSAGE: u64 = 11;
}

mod enumeration {
    pub(super) const FEATURES: [u32; 2] = [3, 7];
    pub(super) const RESERVED_NAME: u32 = 5;
}

/// Whether a protobuf field has explicit presence, so that being set to the default value differs
/// from being unset.
pub(super) fn has_presence(field: &FieldDescriptor) -> bool {
    field.supports_presence()
        && field
            .field_descriptor_proto()
            .options
            .as_ref()
            .is_none_or(|options| options.ctype != Some(IMPLICIT.into()))
}

/// Whether an enum from a file with a protobuf edition is closed, that is, accepts only the numbers
/// that it declares.
pub(super) fn is_closed(values: &EnumDescriptor) -> bool {
    values
        .enum_descriptor_proto()
        .reserved_name
        .last()
        .is_some_and(|name| name == CLOSED)
}

/// Whether this is a closed enum that has no value with the number.
pub(super) fn lacks_value(kind: &Kind, number: i32) -> bool {
    matches!(kind, Kind::Enum(values) if values.get_value(number).is_none() && is_closed(values))
}

/// A protobuf `FileDescriptorSet` in which the files that had an edition are rewritten as proto2.
pub(super) struct RewrittenSet {
    pub(super) encoded: Vec<u8>,
    /// Whether a `.proto` file has an `import option` statement. The file that it imports may be
    /// missing from the descriptor set.
    pub(super) has_option_imports: bool,
}

pub(super) enum EditionError {
    Malformed,
    /// The `.proto` file's syntax is not proto2, proto3 or one of the supported [`EDITIONS`].
    Unknown {
        file: String,
    },
}

impl From<Malformed> for EditionError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

/// Rewrites the files of an encoded `google.protobuf.FileDescriptorSet` that have an edition.
pub(super) fn rewrite(set: &[u8]) -> Result<RewrittenSet, EditionError> {
    let mut rewritten = RewrittenSet {
        encoded: Vec::with_capacity(set.len()),
        has_option_imports: false,
    };

    for content in parts(set, 1)? {
        match last_part(content, file::SYNTAX)? {
            None | Some(b"proto2" | b"proto3") => write_bytes(1, content, &mut rewritten.encoded),
            Some(b"editions")
                if last_number(content, file::EDITION)?
                    .is_some_and(|edition| EDITIONS.contains(&edition)) =>
            {
                rewritten.has_option_imports |= last_part(content, file::OPTION_IMPORT)?.is_some();
                write_bytes(1, &rewrite_file(content)?, &mut rewritten.encoded);
            }
            Some(_) => {
                let name = last_part(content, file::NAME)?.unwrap_or_default();
                return Err(EditionError::Unknown {
                    file: String::from_utf8_lossy(name).into_owned(),
                });
            }
        }
    }

    Ok(rewritten)
}

/// The features of a protobuf edition that decide how messages are encoded. Each definition
/// inherits those of the one around it.
#[derive(Clone, Copy, Default)]
struct Features {
    is_implicit: bool,
    is_closed: bool,
    is_expanded: bool,
    is_delimited: bool,
}

impl Features {
    /// Returns these inherited protobuf features, overridden by the `FeatureSet` in the options of
    /// `definition`.
    fn within(
        mut self,
        definition: &[u8],
        [options, features]: [u32; 2],
    ) -> Result<Self, Malformed> {
        let set = parts(&parts(definition, options)?.concat(), features)?.concat();
        for (number, feature) in [
            (1, &mut self.is_implicit),
            (2, &mut self.is_closed),
            (3, &mut self.is_expanded),
            (5, &mut self.is_delimited),
        ] {
            // IMPLICIT, CLOSED, EXPANDED and DELIMITED are each the value 2 of their enum.
            if let Some(value) = last_number(&set, number)? {
                *feature = value == 2;
            }
        }

        Ok(self)
    }
}

fn rewrite_file(content: &[u8]) -> Result<Vec<u8>, Malformed> {
    let features = Features::default().within(content, file::FEATURES)?;
    replace_parts(content, |number, part| match number {
        file::MESSAGE => rewrite_message(part, features, 0).map(Some),
        file::ENUM => rewrite_enum(part, features).map(Some),
        file::SYNTAX => Ok(Some(b"proto2".to_vec())),
        _ => Ok(None),
    })
}

fn rewrite_message(content: &[u8], outer: Features, depth: usize) -> Result<Vec<u8>, Malformed> {
    if depth == DEPTH_MAX {
        return Err(Malformed);
    }
    let features = outer.within(content, message::FEATURES)?;

    // A map has the same encoding whatever the features say.
    if is_map_entry(content)? {
        return Ok(content.to_vec());
    }

    let name = last_part(content, message::NAME)?.unwrap_or_default();
    let mut map_types = Vec::new();
    for nested in parts(content, message::MESSAGE)? {
        if is_map_entry(nested)? {
            map_types.push(
                [
                    b".",
                    name,
                    b".",
                    last_part(nested, message::NAME)?.unwrap_or_default(),
                ]
                .concat(),
            );
        }
    }

    replace_parts(content, |number, part| match number {
        message::FIELD => rewrite_field(part, features, &map_types).map(Some),
        message::MESSAGE => rewrite_message(part, features, depth + 1).map(Some),
        message::ENUM => rewrite_enum(part, features).map(Some),
        _ => Ok(None),
    })
}

fn is_map_entry(content: &[u8]) -> Result<bool, Malformed> {
    Ok(last_number(
        &parts(content, message::OPTIONS)?.concat(),
        message::OPTION_MAP_ENTRY,
    )? == Some(1))
}

/// Rewrites a field descriptor as proto2 by appending what its features imply: of two values the
/// later counts, and options are merged. `map_types` are the suffixes of the map types' names.
fn rewrite_field(
    content: &[u8],
    outer: Features,
    map_types: &[Vec<u8>],
) -> Result<Vec<u8>, Malformed> {
    let features = outer.within(content, field::FEATURES)?;
    let mut rewritten = content.to_vec();
    if last_number(content, field::TYPE)? == Some(field::TYPE_MESSAGE) {
        let type_name = last_part(content, field::TYPE_NAME)?.unwrap_or_default();
        if features.is_delimited && !map_types.iter().any(|end| type_name.ends_with(end)) {
            write_number(field::TYPE, field::TYPE_GROUP, &mut rewritten);
        }
    } else if last_number(content, field::LABEL)? == Some(field::LABEL_REPEATED) {
        write_option(
            field::OPTION_PACKED,
            (!features.is_expanded).into(),
            &mut rewritten,
        );
    } else if features.is_implicit && last_number(content, field::ONEOF)?.is_none() {
        write_option(field::OPTION_CTYPE, IMPLICIT.into(), &mut rewritten);
    }

    Ok(rewritten)
}

fn rewrite_enum(content: &[u8], outer: Features) -> Result<Vec<u8>, Malformed> {
    let mut rewritten = content.to_vec();
    if outer.within(content, enumeration::FEATURES)?.is_closed {
        write_bytes(
            enumeration::RESERVED_NAME,
            CLOSED.as_bytes(),
            &mut rewritten,
        );
    }

    Ok(rewritten)
}

/// Copies an encoded protobuf message, replacing each length-delimited value by the result of
/// `replace`. `None` keeps the value.
fn replace_parts(
    content: &[u8],
    replace: impl Fn(u32, &[u8]) -> Result<Option<Vec<u8>>, Malformed>,
) -> Result<Vec<u8>, Malformed> {
    let (mut copy, mut rest) = (Vec::with_capacity(content.len()), content);
    loop {
        let before = rest;
        let Some((number, value)) = next_field(&mut rest)? else {
            return Ok(copy);
        };

        let replaced = if let WireValue::Bytes(part) = value {
            replace(number, part)?
        } else {
            None
        };

        match replaced {
            Some(part) => write_bytes(number, &part, &mut copy),
            None => copy.extend_from_slice(&before[..before.len() - rest.len()]),
        }
    }
}

fn last_number(mut content: &[u8], wanted: u32) -> Result<Option<u64>, Malformed> {
    let mut last = None;
    while let Some((number, value)) = next_field(&mut content)? {
        if let (true, WireValue::Varint(value)) = (number == wanted, value) {
            last = Some(value);
        }
    }

    Ok(last)
}

/// Appends an option to the descriptor of a field.
fn write_option(number: u32, value: u64, to: &mut Vec<u8>) {
    let mut options = Vec::new();
    write_number(number, value, &mut options);
    write_bytes(field::OPTIONS, &options, to);
}

fn write_number(number: u32, value: u64, to: &mut Vec<u8>) {
    write_key(number, &Kind::Uint64, to);
    Scalar::Varint(value).write(to);
}
