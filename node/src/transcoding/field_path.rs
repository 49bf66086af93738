//! Fields that are named in a path or a query, such as `book.author`, and their values as text.

use super::wire::{Scalar, WellKnown, begin_length, end_length, write_key};
use base64::{
    Engine,
    alphabet::{STANDARD, URL_SAFE},
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde::de::value::{Error, StrDeserializer};

/// The fields from a message down to the one that has the value.
#[derive(Clone, Debug)]
pub(super) struct FieldPath {
    parents: Vec<FieldDescriptor>,
    field: FieldDescriptor,
}

impl FieldPath {
    /// Looks the fields up by their names in the file or in JSON. `Err` says what is wrong.
    pub(super) fn resolve(message: &MessageDescriptor, path: &str) -> Result<Self, String> {
        let mut message = message.clone();
        let mut parents = Vec::new();
        let mut names = path.split('.').peekable();
        while let Some(name) = names.next() {
            let field = message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name));
            let field = field.ok_or_else(|| format!("{} has no field `{name}`", message.full_name()))?;
            if names.peek().is_none() {
                return Ok(Self { parents, field });
            }
            message = match field.kind() {
                Kind::Message(inner) if !field.is_list() && !field.is_map() => inner,
                _ => return Err(format!("the field `{name}` of {} has no fields", message.full_name())),
            };
            parents.push(field);
        }
        Err("no field is named".to_string())
    }

    /// The field that has the value.
    pub(super) fn last(&self) -> &FieldDescriptor {
        &self.field
    }

    /// Whether a part of a path can be the value: one text, number or other scalar.
    pub(super) fn is_single_scalar(&self) -> bool {
        !self.field.is_list() && !matches!(self.field.kind(), Kind::Message(_))
    }

    /// Appends the field with this value to a message. What comes later wins, or is added if the field is repeated. `Err` says why the text
    /// is no value of the field.
    pub(super) fn append(&self, text: &str, to: &mut Vec<u8>) -> Result<(), String> {
        let mut begins = Vec::with_capacity(self.parents.len());
        for parent in &self.parents {
            write_key(parent.number(), &parent.kind(), to);
            begins.push(begin_length(to));
        }
        append_value(&self.field, text, to)?;
        begins.into_iter().rev().for_each(|begin| end_length(begin, to));
        Ok(())
    }
}

fn append_value(field: &FieldDescriptor, text: &str, to: &mut Vec<u8>) -> Result<(), String> {
    if field.is_map() {
        return Err("a map can only be sent in the body".to_string());
    }
    let wrong = |what: &str| format!("`{}` is not {what}", shortened(text));
    let kind = field.kind();
    write_key(field.number(), &kind, to);
    let Kind::Message(message) = &kind else {
        Scalar::from_text(&kind, text).map_err(|what| wrong(&what))?.write(to);
        return Ok(());
    };
    // Only messages that JSON has as one text or number have a value here.
    let begin = begin_length(to);
    match WellKnown::of(message.full_name()) {
        Some(WellKnown::Wrapper) => {
            let wrapped = message.get_field(1).ok_or("its type has no value")?;
            append_value(&wrapped, text, to)?;
        }
        Some(WellKnown::Text) => {
            let read = DynamicMessage::deserialize(message.clone(), StrDeserializer::<Error>::new(text));
            let read = read.map_err(|_| wrong(&format!("a {}", message.name())))?;
            read.encode(to).map_err(|error| error.to_string())?;
        }
        _ => return Err(format!("name one of its fields, as in `{}.{}`", field.name(), first_field(message))),
    }
    end_length(begin, to);
    Ok(())
}

fn first_field(message: &MessageDescriptor) -> String {
    message.fields().next().map_or_else(|| "…".to_string(), |field| field.name().to_string())
}

/// Either alphabet, with or without padding. Bits that are left over at the end need not be zero.
pub(super) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurposeConfig =
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent).with_decode_allow_trailing_bits(true);
    static ALPHABETS: [GeneralPurpose; 2] = [GeneralPurpose::new(&STANDARD, LENIENT), GeneralPurpose::new(&URL_SAFE, LENIENT)];
    ALPHABETS.iter().find_map(|alphabet| alphabet.decode(text).ok())
}

/// The beginning of a text that a caller has sent, for an error.
pub(super) fn shortened(text: &str) -> String {
    const SHOWN_MAX: usize = 60;
    match text.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_string(),
    }
}
