//! The reasons for which a body or a parameter is refused. The error messages never contain a value
//! from the request or the response.

use super::json_edit::{DEPTH_MAX, JsonError};
use config::TemplateFailure;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The most schema violations that the rejection of one request lists.
pub(crate) const VIOLATIONS_MAX: usize = 20;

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
    pub(crate) fn new(part: &str, mut pointer: String, detail: impl Into<String>) -> Self {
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
    pub(crate) fn operator_text(&self) -> String {
        match self {
            Self::Template(TemplateFailure::Values { place, .. }) => format!("{self} ({place})"),
            _ => self.to_string(),
        }
    }
}

impl fmt::Display for BodyFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MediaType(wanted) => write!(f, "the Content-Type has to be {wanted}"),
            Self::Coding => f.write_str(
                "the Content-Encoding has to be one of gzip, deflate, br and zstd, or none",
            ),
            Self::Damaged => {
                f.write_str("the body cannot be decompressed with its Content-Encoding")
            }
            Self::Partial => f.write_str("the body is only a part"),
            Self::TooLarge => f.write_str(
                "the body is larger than this address accepts (`max_body`), also when decompressed \
                 or changed",
            ),
            Self::TooManyValues => write!(
                f,
                "the body has more than {} values",
                super::work::VALUES_MAX
            ),
            Self::Json(JsonError::Malformed(at)) => {
                write!(f, "the body is not JSON in UTF-8, from byte {at} on")
            }
            Self::Json(JsonError::Duplicate(at)) => {
                write!(f, "an object of the body has the name at byte {at} twice")
            }
            Self::Json(JsonError::TooDeep) => {
                write!(f, "the body is nested more than {DEPTH_MAX} deep")
            }
            Self::Json(JsonError::Missing | JsonError::TooLarge) => {
                f.write_str("the body lacks the field that is unwrapped")
            }
            Self::Form => f.write_str("the form is not UTF-8, or its parts are malformed"),
            Self::Invalid(violations) => match &violations[..] {
                [first, _, ..] => write!(f, "{first}; and {} more", violations.len() - 1),
                all => all.iter().try_for_each(|only| write!(f, "{only}")),
            },
            Self::Template(TemplateFailure::Values { what, .. }) => {
                write!(f, "the body cannot be rewritten: {what}")
            }
            Self::Template(TemplateFailure::OutOfFuel) => {
                f.write_str("the body takes too much work to be rewritten")
            }
            Self::Template(TemplateFailure::Character) => {
                f.write_str("a string has a control character, which XML cannot carry")
            }
            Self::Template(TemplateFailure::Malformed) => {
                f.write_str("the template of this address has written a malformed body")
            }
            Self::NoSpace => {
                f.write_str("the gateway has no space to buffer this upload; try again later")
            }
            Self::BeyondSpace => {
                f.write_str("the body is larger than the gateway can buffer (`upload_space`)")
            }
            Self::NoMemory => {
                f.write_str("the gateway's memory for bodies is full; try again later")
            }
        }
    }
}
