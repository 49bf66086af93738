//! The reasons for which a body or a parameter is refused. The error messages never contain a value
//! from the request or the response.

use crate::{
    json_edit::{DEPTH_MAX, JsonError},
    xml::XmlError,
};
use config::TemplateFailure;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The most schema violations that the rejection of one request lists.
pub const VIOLATIONS_MAX: usize = 20;

/// The longest JSON Pointer in a violation. Longer ones are cut, because the caller chooses their
/// names.
const POINTER_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BodyFault {
    /// The body's media type is not accepted. Holds the accepted types.
    MediaType(String),
    Coding,
    /// The body cannot be decompressed.
    Damaged,
    Partial,
    TooLarge,
    TooManyValues,
    Json(JsonError),
    Xml(XmlError),
    Form,
    Invalid(Vec<Violation>),
    Template(TemplateFailure),
    NoMemory,
    /// There is no disk space for a buffered upload now.
    NoSpace,
    /// The body is larger than all the space for buffered uploads.
    BeyondSpace,
}

/// A schema violation in a body or a parameter, with its location.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BodyViolation")]
pub struct Violation {
    /// `body`, `path`, `query`, `header` or `cookie`.
    #[serde(rename = "in")]
    pub part: String,
    /// The JSON Pointer to the value that violates the schema. That of a parameter begins with its
    /// name.
    pub pointer: String,
    pub detail: String,
}

impl Violation {
    pub fn new(part: &str, mut pointer: String, detail: impl Into<String>) -> Self {
        if let Some((end, _)) = pointer.char_indices().nth(POINTER_MAX) {
            pointer.replace_range(end.., "…");
        }

        Self {
            part: part.to_string(),
            pointer,
            detail: detail.into(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}{}: {}",
            self.part,
            if self.pointer.is_empty() { "" } else { " " },
            self.pointer,
            self.detail
        )
    }
}

impl From<JsonError> for BodyFault {
    fn from(error: JsonError) -> Self {
        if error == JsonError::TooLarge {
            Self::TooLarge
        } else {
            Self::Json(error)
        }
    }
}

impl BodyFault {
    /// Describes the fault, including details that only operators may see.
    pub fn operator_text(&self) -> String {
        match self {
            Self::Template(TemplateFailure::Values { place, .. }) => format!("{self} ({place})"),
            _ => self.to_string(),
        }
    }
}

impl fmt::Display for BodyFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MediaType(wanted) => write!(f, "unsupported Content-Type: expected {wanted}"),
            Self::Coding => f.write_str(
                "unsupported Content-Encoding: expected gzip, deflate, br, zstd or no encoding",
            ),
            Self::Damaged => f.write_str("cannot decompress the body using its Content-Encoding"),
            Self::Partial => f.write_str("cannot transform a partial (range) response"),
            Self::TooLarge => f.write_str(
                "the body exceeds the route's size limit (`max_body`) as sent, or after \
                 decompression or transformation",
            ),
            Self::TooManyValues => write!(
                f,
                "the body contains more than {} values",
                crate::work::VALUES_MAX
            ),
            Self::Json(JsonError::Malformed(at)) => {
                write!(f, "the body is not valid UTF-8 JSON (error at byte {at})")
            }
            Self::Json(JsonError::Duplicate(at)) => {
                write!(f, "duplicate JSON key in the body at byte {at}")
            }
            Self::Json(JsonError::TooDeep) => {
                write!(
                    f,
                    "the body exceeds the maximum nesting depth of {DEPTH_MAX}"
                )
            }
            Self::Json(JsonError::Missing | JsonError::TooLarge) => {
                f.write_str("the field to unwrap is missing from the body")
            }
            Self::Xml(error) => error.fmt(f),
            Self::Form => f.write_str("the form data is malformed or not valid UTF-8"),
            Self::Invalid(violations) => match &violations[..] {
                [first, _, ..] => write!(f, "{first} (and {} more)", violations.len() - 1),
                all => all.iter().try_for_each(|only| write!(f, "{only}")),
            },
            Self::Template(TemplateFailure::Values { what, .. }) => {
                write!(f, "cannot transform the body: {what}")
            }
            Self::Template(TemplateFailure::OutOfFuel) => {
                f.write_str("transforming the body exceeded the template's execution limit")
            }
            Self::Template(TemplateFailure::Character) => f.write_str(
                "a string has a control character, or one that the body's encoding lacks",
            ),
            Self::Template(TemplateFailure::Malformed) => {
                f.write_str("the route's template produced a malformed body")
            }
            Self::NoSpace => {
                f.write_str("the gateway has no space to buffer this upload; try again later")
            }
            Self::BeyondSpace => {
                f.write_str("the body exceeds the gateway's upload buffer space (`upload_space`)")
            }
            Self::NoMemory => {
                f.write_str("the gateway is out of memory for buffering bodies; try again later")
            }
        }
    }
}
