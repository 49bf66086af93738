//! The shape of a sampled request's body: its structure and types, without any values. Field names
//! are kept as hashes, which are matched against the field names of a schema.

use cluster::stable_hash;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Shape {
    Null,
    Boolean,
    Integer,
    Fraction,
    Text,
    /// A list, with the distinct shapes of its items.
    List(Box<[Shape]>),
    /// An object, with the shapes of its fields in the order of their name hashes.
    Object(Box<[(FieldHash, Shape)]>),
    /// The value of a field in a form body. Its type is unknown, because that depends on its text,
    /// which the request sample does not keep.
    Any,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FieldHash(u64);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BodyShape {
    Empty,
    /// The body does not match its content type, so every schema refuses it.
    Malformed,
    Of(Shape),
}

impl FieldHash {
    /// Hashes the name of a field in a sampled request's body. `salt` differs between requests.
    pub fn new(name: &str, salt: u64) -> Self {
        Self(stable_hash(&[&salt.to_le_bytes(), name.as_bytes()]))
    }
}

impl Shape {
    /// Returns the number of values in this shape, counting itself and all nested ones.
    pub fn size(&self) -> usize {
        1 + match self {
            Self::List(items) => items.iter().map(Self::size).sum(),
            Self::Object(fields) => fields.iter().map(|(_, shape)| shape.size()).sum(),
            Self::Null
            | Self::Boolean
            | Self::Integer
            | Self::Fraction
            | Self::Text
            | Self::Any => 0,
        }
    }

    pub fn noun(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "a boolean",
            Self::Integer => "an integer",
            Self::Fraction => "a decimal number",
            Self::Text => "a string",
            Self::List(_) => "a list",
            Self::Object(_) => "an object",
            Self::Any => "a value",
        }
    }
}
