//! Finds the boundaries of the JSON values in a streamed request body. `json_reader` parses their
//! content.

use bytes::{Buf, Bytes};

/// Splits a streamed request body into JSON values. They follow each other, with or without an
/// array around them.
pub(super) struct JsonValues {
    shape: ValueShape,
    /// The size limit of a JSON value, in bytes.
    value_max: usize,
    /// The bytes of the current JSON value that have been read so far.
    value: Vec<u8>,
    place: Place,
    array: ArrayPart,
}

/// The JSON type that each value in a streamed request body has to have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueShape {
    Object,
    /// Each JSON value in the body is an array. No array may enclose them, because it could not be
    /// told from the first value.
    Array,
    Any,
}

pub(super) enum ValueError {
    TooLarge,
    Unexpected(u8),
    /// The body has ended within a value or an array.
    Incomplete,
}

/// The state of the JSON scanner: the kind of token that the next byte belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Between,
    /// In a number, `true`, `false` or `null` that is a value by itself.
    Word,
    /// Inside this many nested JSON objects or arrays.
    Nested(usize),
    Text(usize),
    /// After a backslash in a JSON string. Holds the nesting depth.
    Escape(usize),
}

/// The position within the JSON array that may enclose the values of a streamed request body: which
/// part of it comes next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ArrayPart {
    Unknown,
    None,
    First,
    Comma,
    Next,
    Closed,
}

impl JsonValues {
    pub(super) fn new(shape: ValueShape, value_max: usize) -> Self {
        Self {
            shape,
            value_max,
            value: Vec::new(),
            place: Place::Between,
            array: ArrayPart::Unknown,
        }
    }

    /// Whether the request body has contained nothing but white space so far.
    pub(super) fn is_blank(&self) -> bool {
        self.array == ArrayPart::Unknown
    }

    /// Takes the next JSON value off `unread`. `None` if that is used up before one is complete.
    /// `has_ended` says that nothing follows it.
    pub(super) fn next(
        &mut self,
        unread: &mut Bytes,
        has_ended: bool,
    ) -> Result<Option<&[u8]>, ValueError> {
        let (taken, is_complete) = self.scan(unread)?;
        unread.advance(taken);
        if is_complete || (has_ended && self.place == Place::Word) {
            self.place = Place::Between;
            return Ok(Some(&self.value));
        }

        let is_open = self.place != Place::Between
            || !matches!(
                self.array,
                ArrayPart::Unknown | ArrayPart::None | ArrayPart::Closed
            );

        if has_ended && is_open {
            Err(ValueError::Incomplete)
        } else {
            Ok(None)
        }
    }

    /// Scans `data` for the end of the current JSON value. Returns how many bytes were consumed,
    /// and whether they complete the value.
    fn scan(&mut self, data: &[u8]) -> Result<(usize, bool), ValueError> {
        for (at, &byte) in data.iter().enumerate() {
            match self.place {
                Place::Between => {
                    if !self.begins_value(byte)? {
                        continue;
                    }
                    self.value.clear();
                }
                Place::Word if !is_in_word(byte) => return Ok((at, true)),
                _ => {}
            }

            if self.value.len() == self.value_max {
                return Err(ValueError::TooLarge);
            }

            self.value.push(byte);
            self.place = self.place.after(byte);
            if self.place == Place::Between {
                return Ok((at + 1, true));
            }
        }

        Ok((data.len(), false))
    }

    fn begins_value(&mut self, byte: u8) -> Result<bool, ValueError> {
        use ArrayPart::{Closed, Comma, First, Next, None, Unknown};

        let fits = match self.shape {
            ValueShape::Object => byte == b'{',
            ValueShape::Array | ValueShape::Any => {
                matches!(byte, b'{' | b'[' | b'"') || is_in_word(byte)
            }
        };

        let begins;
        (self.array, begins) = match (self.array, byte) {
            (_, b' ' | b'\t' | b'\r' | b'\n') => return Ok(false),
            (Unknown, b'[') if self.shape != ValueShape::Array => (First, false),
            (Comma, b',') => (Next, false),
            (First | Comma, b']') => (Closed, false),
            (Unknown | None, _) if fits => (None, true),
            (First | Next, _) if fits => (Comma, true),
            _ => return Err(ValueError::Unexpected(byte)),
        };

        Ok(begins)
    }
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.')
}

impl Place {
    fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::Between, b'{' | b'[') => Self::Nested(1),
            (Self::Between, b'"') => Self::Text(0),
            (Self::Between, _) => Self::Word,
            (Self::Nested(depth), b'"') => Self::Text(depth),
            (Self::Nested(depth), b'{' | b'[') => Self::Nested(depth + 1),
            (Self::Nested(1), b'}' | b']') | (Self::Text(0), b'"') => Self::Between,
            (Self::Nested(depth), b'}' | b']') => Self::Nested(depth - 1),
            (Self::Text(depth), b'"') => Self::Nested(depth),
            (Self::Text(depth), b'\\') => Self::Escape(depth),
            (Self::Escape(depth), _) => Self::Text(depth),
            (place, _) => place,
        }
    }
}
