//! Parses and represents the paths that select fields of a JSON body for editing, such as
//! `items[].name`.

use crate::problem::{PatternError, codes};
use serde::{Serialize, Serializer};
use std::{fmt, sync::Arc};

const FORM: &str =
    "separate field names with dots and use [] for every array element, for example items[].name";

/// Returns the field name at the start of a JSON path, and its length as written.
fn name_at(text: &str) -> (String, usize) {
    let (mut name, mut characters) = (String::new(), text.char_indices());
    while let Some((at, c)) = characters.next() {
        match c {
            '.' | '[' | ']' => return (name, at),
            '\\' => name.push(characters.next().map_or(c, |(_, escaped)| escaped)),
            _ => name.push(c),
        }
    }

    (name, text.len())
}

/// A path to fields of a JSON body. It is never empty, and does not end with [`JsonStep::Each`] or
/// [`JsonStep::AnyDepth`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JsonPath(pub Vec<JsonStep>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum JsonStep {
    Name(Arc<str>),
    /// Every element of a list, written `[]`.
    Each,
    /// Every member of an object, written `*`.
    AnyName,
    /// Any number of nested levels of the JSON value, written `**`.
    AnyDepth,
}

impl JsonPath {
    /// Splits the JSON path after its last list or wildcard step.
    pub fn split_at_names(&self) -> (&[JsonStep], &[JsonStep]) {
        self.0.split_at(
            self.0
                .iter()
                .rposition(|step| !matches!(step, JsonStep::Name(_)))
                .map_or(0, |last| last + 1),
        )
    }
}

impl fmt::Display for JsonPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.0.iter().enumerate() {
            f.write_str(if index == 0 || *step == JsonStep::Each {
                ""
            } else {
                "."
            })?;

            match step {
                JsonStep::Name(name) => {
                    name.chars().try_for_each(|c| {
                        write!(f, "{}{c}", if ".[]*\\".contains(c) { "\\" } else { "" })
                    })?;
                }
                JsonStep::Each => f.write_str("[]")?,
                JsonStep::AnyName => f.write_str("*")?,
                JsonStep::AnyDepth => f.write_str("**")?,
            }
        }

        Ok(())
    }
}

impl Serialize for JsonPath {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

pub fn parse_json_path(text: &str) -> Result<JsonPath, PatternError> {
    let wrong = |at: usize, message: &str, help: &str| {
        let length = text[at..].chars().next().map_or(0, char::len_utf8);
        Err(PatternError::new(
            codes::BAD_JSON_PATH,
            at..at + length,
            message,
            help,
        ))
    };

    if text.starts_with("$.") || text.starts_with("$[") {
        return wrong(0, "a field path must not start with `$`", FORM);
    }

    if text.starts_with('/') {
        return wrong(
            0,
            "JSON Pointer syntax is not supported in field paths",
            "use user.name instead of /user/name, or \\/ for a name that starts with a slash",
        );
    }

    let (mut steps, mut at) = (Vec::new(), usize::from(text.starts_with('.')));
    loop {
        let (name, length) = name_at(&text[at..]);
        match &text[at..at + length] {
            "" if steps.is_empty() && text[at..].starts_with('[') => {}
            "" => return wrong(at, "missing field name in this path", FORM),
            "*" => steps.push(JsonStep::AnyName),
            "**" => steps.push(JsonStep::AnyDepth),
            written if written.replace("\\*", "").contains('*') => {
                return wrong(
                    at,
                    "`*` cannot match part of a field name",
                    "list the field names, or use \\* for a literal asterisk",
                );
            }
            _ => steps.push(JsonStep::Name(name.into())),
        }

        at += length;
        while text[at..].starts_with("[]") {
            steps.push(JsonStep::Each);
            at += 2;
        }

        match text.as_bytes().get(at) {
            None => break,
            Some(b'.') => at += 1,
            Some(_) => {
                return wrong(
                    at,
                    "a field path cannot select individual array elements",
                    "use [] to select all elements, or use a template",
                );
            }
        }
    }

    if matches!(steps.last(), Some(JsonStep::Each | JsonStep::AnyDepth)) {
        return wrong(
            text.len() - 2,
            "a field path must end with a field name",
            "use `items` for the whole array, or `items[].name` for a field of each element",
        );
    }

    Ok(JsonPath(steps))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_printed_as_it_was_written() {
        for text in [
            "id",
            "items[].name",
            "[].a[][].b",
            "prices.*.net",
            "**.password",
            "labels.app\\.kind",
            "größe",
            "a\\*",
            "$ref",
        ] {
            assert_eq!(
                parse_json_path(text)
                    .map(|path| path.to_string())
                    .as_deref(),
                Ok(text)
            );
        }
    }

    #[test]
    fn an_error_refers_to_the_part_that_is_wrong() {
        for (text, expected) in [
            ("", ""),
            ("a..b", "."),
            ("a.", ""),
            ("items[0].a", "["),
            ("a[]", "["),
            ("a.**", "*"),
            ("$.a", "$"),
            ("/a/b", "/"),
            ("ä*", "ä"),
            ("a[]ü", "ü"),
        ] {
            assert_eq!(
                parse_json_path(text).map_err(|error| &text[error.range]),
                Err(expected),
                "{text}"
            );
        }
    }
}
