//! Describes the form of values. Error messages, the manual and the JSON Schema use it.

use config::ByteSize;

/// The type of a configuration value, from which the JSON schema, the reference and error messages
/// are generated.
#[derive(Clone)]
pub enum ValueSchema {
    Text(TextSchema),
    /// One of these strings.
    Keywords(&'static [&'static str]),
    Boolean,
    Whole {
        min: i64,
        max: i64,
    },
    /// A size in bytes with its unit.
    Size {
        min: ByteSize,
        max: ByteSize,
    },
    Number {
        min: f64,
        max: f64,
    },
    List(Box<ValueSchema>),
    /// A table whose keys are names chosen by the operator.
    Map(Box<ValueSchema>),
    Table(TableSchema),
    /// Any of these forms; the first is the most common.
    Any(Vec<ValueSchema>),
    /// Any value of TOML.
    Anything,
}

#[derive(Clone, Copy)]
pub struct TextSchema {
    /// What kind of string is expected, for messages and with an article: `a duration`.
    pub(crate) what: &'static str,
    pub(crate) example: &'static str,
    /// A regular expression for editors. The reader may be stricter.
    pub(crate) pattern: Option<&'static str>,
}

/// A table with fixed keys.
#[derive(Clone, Copy)]
pub struct TableSchema {
    pub(crate) doc: &'static [&'static str],
    pub(crate) keys: fn() -> Vec<KeySchema>,
}

pub(crate) struct KeySchema {
    pub(crate) name: &'static str,
    pub(crate) doc: &'static [&'static str],
    pub(crate) schema: ValueSchema,
    /// The key's default value, written as TOML.
    pub(crate) default: Option<&'static str>,
    pub(crate) required: bool,
}

impl ValueSchema {
    pub(crate) fn text(what: &'static str, example: &'static str) -> Self {
        Self::Text(TextSchema {
            what,
            example,
            pattern: None,
        })
    }

    pub(crate) fn list(of: ValueSchema) -> Self {
        Self::List(Box::new(of))
    }

    /// Returns what an error message names as expected: `a duration like "250ms"`.
    pub(crate) fn expected(&self) -> String {
        match self {
            Self::Text(text) => format!("{} like \"{}\"", text.what, text.example),
            Self::Keywords(words) => join_with_or(words.iter().map(|word| format!("\"{word}\""))),
            Self::Boolean => "true or false".to_string(),
            Self::Whole { min, max: i64::MAX } => format!("an integer of at least {min}"),
            Self::Whole { min, max } => format!("an integer from {min} to {max}"),
            Self::Size { .. } => "a size like \"64KiB\"".to_string(),
            Self::Number { min, max } => format!("a number from {min} to {max}"),
            Self::List(of) => format!("a list in which each entry is {}", of.expected()),
            Self::Anything => "any value".to_string(),
            Self::Map(_) | Self::Table(_) => "a table".to_string(),
            Self::Any(schemas) => schemas
                .iter()
                .map(Self::expected)
                .collect::<Vec<_>>()
                .join(", or "),
        }
    }

    /// Returns the table in this schema: itself, the entries of a list or map, or one of the
    /// choices.
    pub(crate) fn table(&self) -> Option<TableSchema> {
        match self {
            Self::Table(table) => Some(*table),
            Self::List(of) | Self::Map(of) => of.table(),
            Self::Any(schemas) => schemas.iter().find_map(Self::table),
            _ => None,
        }
    }
}

pub(crate) fn join_with_or(words: impl Iterator<Item = String>) -> String {
    let words: Vec<String> = words.collect();
    match words.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} or {last}", others.join(", ")),
        None => String::new(),
    }
}
