//! Builds the update mask (`FieldMask`) of a PATCH request from the fields present in its JSON
//! body. Without a mask, a gRPC service cannot distinguish a field that is set to its default value
//! from a field that was omitted.
//!
//! Mask paths descend into nested messages and into a `google.protobuf.Struct`, and stop at any
//! other type, so lists and maps are replaced as a whole.

use crate::{
    CallRefusal,
    wire::{WellKnown, begin_message, end_message, write_bytes},
};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::{
    Deserializer,
    de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use std::fmt;

/// The field `paths` of `google.protobuf.FieldMask`.
pub(super) const MASK_PATHS: u32 = 1;

/// Returns the `FieldMask` field in the same message as the field `body`. `None` unless there is
/// exactly one, and `body` has subfields.
pub(super) fn mask_field(body: &FieldDescriptor) -> Option<FieldDescriptor> {
    let is_mask = |field: &FieldDescriptor| {
        !field.is_list()
            && field
                .kind()
                .as_message()
                .is_some_and(|message| message.full_name() == "google.protobuf.FieldMask")
    };

    let masks: Vec<_> = body.parent_message().fields().filter(is_mask).collect();
    match (Members::from_field(body), &*masks) {
        (Members::None, _) => None,
        (_, [mask]) => Some(mask.clone()),
        _ => None,
    }
}

/// Appends the protobuf `FieldMask` field `mask`, which lists the fields present in `json`. That is
/// the JSON of the field `body`, and has already been parsed without an error.
pub(super) fn append_mask(
    json: &[u8],
    (body, mask): (&FieldDescriptor, &FieldDescriptor),
    message_max: usize,
    to: &mut Vec<u8>,
) -> Result<(), CallRefusal> {
    let mut found = FoundPaths {
        current: String::new(),
        paths: Vec::new(),
        room: message_max,
    };
    let seed = PathSeed {
        members: Members::from_field(body),
        found: &mut found,
    };
    seed.deserialize(&mut serde_json::Deserializer::from_slice(json))
        .map_err(|_| CallRefusal::TooLarge)?;
    found.paths.sort_unstable();
    found.paths.dedup();

    if !found.paths.is_empty() {
        let begin = begin_message(mask, to);
        for path in found.paths.iter() {
            write_bytes(MASK_PATHS, path.as_bytes(), to);
        }
        end_message(mask, begin, to);
    }

    Ok(())
}

/// What the members of a JSON object stand for when a field mask is derived from it.
enum Members {
    Fields(MessageDescriptor),
    /// The JSON object's members may have any names, as in a `google.protobuf.Struct`.
    Names,
    /// The value has no members that a field mask can name.
    None,
}

impl Members {
    fn from_field(field: &FieldDescriptor) -> Self {
        match field.kind() {
            Kind::Message(message) if !field.is_list() && !field.is_map() => {
                match WellKnown::from_full_name(message.full_name()) {
                    None => Self::Fields(message),
                    Some(WellKnown::Struct | WellKnown::Value) => Self::Names,
                    Some(_) => Self::None,
                }
            }
            _ => Self::None,
        }
    }
}

struct FoundPaths {
    /// The field mask path of the JSON value that is being read.
    current: String,
    paths: Vec<String>,
    /// The bytes left for further paths of the field mask. Each path repeats its parents' names, so
    /// a mask may be much longer than the body.
    room: usize,
}

struct PathSeed<'a> {
    members: Members,
    found: &'a mut FoundPaths,
}

impl PathSeed<'_> {
    /// Adds the current path to the field mask.
    fn end<E: Error>(self) -> Result<(), E> {
        let FoundPaths {
            current,
            paths,
            room,
        } = self.found;
        *room = room
            .checked_sub(current.len())
            .ok_or_else(|| E::custom("the field mask is too large"))?;
        paths.extend((!current.is_empty()).then(|| current.clone()));
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for PathSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<(), D::Error> {
        match self.members {
            Members::None => source
                .deserialize_ignored_any(IgnoredAny)
                .and_then(|_| self.end()),
            _ => source.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for PathSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let (length, mut is_empty) = (self.found.current.len(), true);
        while let Some(name) = object.next_key::<String>()? {
            is_empty = false;
            let (name, members) = match &self.members {
                Members::Fields(message) => match message
                    .get_field_by_json_name(&name)
                    .or_else(|| message.get_field_by_name(&name))
                {
                    Some(field) => (field.name().to_string(), Members::from_field(&field)),
                    None => {
                        object.next_value::<IgnoredAny>()?;
                        continue;
                    }
                },
                _ => (name, Members::Names),
            };

            self.found
                .current
                .extend([if length == 0 { "" } else { "." }, &name]);
            object.next_value_seed(PathSeed {
                members,
                found: self.found,
            })?;
            self.found.current.truncate(length);
        }

        if is_empty { self.end() } else { Ok(()) }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, values: A) -> Result<(), A::Error> {
        IgnoredAny.visit_seq(values).and_then(|_| self.end())
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.end()
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        self.end()
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        self.end()
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        self.end()
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        self.end()
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        self.end()
    }
}
