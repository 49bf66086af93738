//! Resolves protobuf field paths such as `book.author` that appear in a URL path or query, and
//! encodes their string values as protobuf.

use crate::{
    body_mask::MASK_PATHS,
    wire::{Scalar, WellKnown, begin_message, end_message, write_bytes, write_key},
};
use base64::{
    Engine,
    alphabet::{STANDARD, URL_SAFE},
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde::de::value::{Error, StrDeserializer};

/// A resolved path such as `book.name` to a field within nested protobuf messages.
#[derive(Clone, Debug)]
pub(super) struct FieldPath {
    parents: Vec<FieldDescriptor>,
    field: FieldDescriptor,
}

impl FieldPath {
    /// Resolves a dotted field path such as `book.name` within `message`, by `.proto` names or JSON
    /// names. `Err` says what is wrong.
    pub(super) fn resolve(message: &MessageDescriptor, path: &str) -> Result<Self, String> {
        let mut message = message.clone();
        let mut parents = Vec::new();
        let mut names = path.split('.').peekable();
        while let Some(name) = names.next() {
            let field = message
                .get_field_by_name(name)
                .or_else(|| message.get_field_by_json_name(name));
            let field =
                field.ok_or_else(|| format!("{} has no field `{name}`", message.full_name()))?;
            if names.peek().is_none() {
                return Ok(Self { parents, field });
            }

            message = match field.kind() {
                Kind::Message(inner) if !field.is_list() && !field.is_map() => inner,
                _ => {
                    return Err(format!(
                        "field `{name}` of {} has no subfields",
                        message.full_name()
                    ));
                }
            };

            parents.push(field);
        }

        Err("the field path is empty".to_string())
    }

    /// Returns the innermost field of the path, which holds the value.
    pub(super) fn last(&self) -> &FieldDescriptor {
        &self.field
    }

    /// Returns the protobuf fields along this path, from the outermost to the innermost.
    pub(super) fn fields(&self) -> impl Iterator<Item = &FieldDescriptor> {
        self.parents.iter().chain([&self.field])
    }

    /// Whether a part of a URL path can be the field's value: the field is not repeated, and is a
    /// scalar in JSON.
    pub(super) fn is_single_value(&self) -> bool {
        let is_single = |message: &MessageDescriptor| {
            matches!(
                WellKnown::from_full_name(message.full_name()),
                Some(WellKnown::Wrapper | WellKnown::Text)
            )
        };

        !self.field.is_list() && self.field.kind().as_message().is_none_or(is_single)
    }

    /// Parses `text` as this field's value, and appends it to an encoded protobuf message. It
    /// overrides an earlier value, or adds an element if the field is repeated. `Err` says why the
    /// text is not a valid value.
    pub(super) fn append(&self, text: &str, to: &mut Vec<u8>) -> Result<(), String> {
        if self.field.is_map() {
            return Err(format!(
                "a map key is required, for example `{}[key]`",
                self.field.name()
            ));
        }

        self.within_parents(to, |to| append_value(&self.field, text, to))
    }

    /// Appends an entry with this key and value to a map field of a message. `Err` says why that is
    /// not possible.
    pub(super) fn append_entry(
        &self,
        key: &str,
        text: &str,
        to: &mut Vec<u8>,
    ) -> Result<(), String> {
        let Kind::Message(entry) = self.field.kind() else {
            return Err("the map field has no entry type".to_string());
        };

        let value = entry.map_entry_value_field();
        if !(Self {
            parents: Vec::new(),
            field: value.clone(),
        })
        .is_single_value()
        {
            return Err(
                "a map with message values can only be sent in the request body".to_string(),
            );
        }

        self.within_parents(to, |to| {
            let begin = begin_message(&self.field, to);
            append_value(&entry.map_entry_key_field(), key, to)?;
            append_value(&value, text, to)?;
            end_message(&self.field, begin, to);
            Ok(())
        })
    }

    fn within_parents(
        &self,
        to: &mut Vec<u8>,
        append: impl FnOnce(&mut Vec<u8>) -> Result<(), String>,
    ) -> Result<(), String> {
        let begins: Vec<_> = self
            .parents
            .iter()
            .map(|parent| begin_message(parent, to))
            .collect();

        append(to)?;
        for (parent, begin) in self.parents.iter().zip(begins).rev() {
            end_message(parent, begin, to);
        }

        Ok(())
    }
}

fn append_value(field: &FieldDescriptor, text: &str, to: &mut Vec<u8>) -> Result<(), String> {
    let wrong = |what: &str| format!("expected {what}, got `{}`", shortened(text));
    let kind = field.kind();
    let Kind::Message(message) = &kind else {
        write_key(field.number(), &kind, to);
        Scalar::from_text(&kind, text)
            .map_err(|what| wrong(&what))?
            .write(to);
        return Ok(());
    };

    // Only messages that JSON has as one text or number have a value here.
    let begin = begin_message(field, to);
    match WellKnown::from_full_name(message.full_name()) {
        Some(WellKnown::Wrapper) => {
            let wrapped = message
                .get_field(1)
                .ok_or("the wrapper type has no value field")?;
            append_value(&wrapped, text, to)?;
        }
        Some(WellKnown::Text) if message.name() == "FieldMask" => {
            for path in text.split(',').filter(|path| !path.is_empty()) {
                write_bytes(MASK_PATHS, mask_path(field, path).as_bytes(), to);
            }
        }
        Some(WellKnown::Text) => {
            let read =
                DynamicMessage::deserialize(message.clone(), StrDeserializer::<Error>::new(text));
            let read = read.map_err(|_| wrong(&format!("a {}", message.name())))?;
            read.encode(to).map_err(|error| error.to_string())?;
        }
        _ => {
            return Err(format!(
                "a message field requires a subfield, for example `{}.{}`",
                field.name(),
                first_field(message)
            ));
        }
    }

    end_message(field, begin, to);
    Ok(())
}

/// Converts a path of the `FieldMask` field `mask` from JSON names to the names in the `.proto`
/// file.
///
/// The definitions do not say which message a mask refers to. It is taken to be a sibling message
/// that has the first name, as in an update.
fn mask_path(mask: &FieldDescriptor, path: &str) -> String {
    let find = |message: &MessageDescriptor, name: &str| {
        message
            .get_field_by_name(name)
            .or_else(|| message.get_field_by_json_name(name))
    };

    let first = path.split('.').next().unwrap_or_default();
    let request = mask.parent_message();
    let beside = request
        .fields()
        .filter(|field| field != mask && !field.is_map())
        .filter_map(|field| field.kind().as_message().cloned());
    let mut message = beside
        .chain([request.clone()])
        .find(|message| find(message, first).is_some());

    // Keys of a map or a `Struct` are data, and stay as they are.
    let mut is_key = false;
    let names = path.split('.').map(|name| {
        is_key |= name.starts_with('`');
        if is_key {
            return name.to_string();
        }
        let Some(field) = message.take().and_then(|message| find(&message, name)) else {
            return snake_case(name);
        };
        message = field.kind().as_message().cloned();

        let has_keys = |message: &MessageDescriptor| {
            matches!(
                WellKnown::from_full_name(message.full_name()),
                Some(WellKnown::Struct | WellKnown::Value)
            )
        };

        is_key = field.is_map() || message.as_ref().is_some_and(has_keys);
        field.name().to_string()
    });

    names.collect::<Vec<_>>().join(".")
}

/// Converts a field's JSON name to the name that it probably has in the `.proto` file.
fn snake_case(name: &str) -> String {
    let letters = name.chars().flat_map(|letter| {
        letter
            .is_ascii_uppercase()
            .then_some('_')
            .into_iter()
            .chain([letter.to_ascii_lowercase()])
    });

    // JSON's names have no underscores.
    if name.contains('_') {
        name.to_string()
    } else {
        letters.collect()
    }
}

fn first_field(message: &MessageDescriptor) -> String {
    message
        .fields()
        .next()
        .map_or_else(|| "…".to_string(), |field| field.name().to_string())
}

/// Decodes base64 in either alphabet, with or without padding. Leftover bits at the end need not be
/// zero.
pub(super) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true);
    static ALPHABETS: [GeneralPurpose; 2] = [
        GeneralPurpose::new(&STANDARD, LENIENT),
        GeneralPurpose::new(&URL_SAFE, LENIENT),
    ];

    ALPHABETS
        .iter()
        .find_map(|alphabet| alphabet.decode(text).ok())
}

/// Truncates a string from the caller, so that an error message can quote it.
pub(super) fn shortened(text: &str) -> String {
    const SHOWN_MAX: usize = 60;

    match text.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_string(),
    }
}
