//! The request values that CEL expressions can read, and their names in an expression.

use crate::{CertificateField, RequestVariable, SentValue};
use std::{borrow::Cow, fmt, ops::Range, sync::Arc};
use strum::VariantNames;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Input {
    Method,
    Variable(RequestVariable),
    Plan,
    Scopes,
    Roles,
    Capture(Arc<str>),
    Claim(Arc<str>),
    Attribute(Arc<str>),
    Certificate(CertificateField),
    Sent(SentValue),
    /// The name of the request's API version.
    Version,
    /// The time at which the request arrived, in seconds since 1970.
    Now,
    /// The JSON that the lookup of this name has returned.
    Lookup(Arc<str>),
}

/// One place in a CEL expression that reads a value of the request, such as `query.a`.
#[derive(Clone, Debug)]
pub struct InputRead {
    pub input: Input,
    pub form: InputForm,
    /// The fields of a lookup that are selected right there, as in `lookup.account.owner.name`.
    pub steps: Vec<Box<str>>,
    /// The byte range in the CEL expression's source text at which the request value is read.
    pub range: Range<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InputForm {
    Value,
    /// A test for presence: `has(query.a)` or `'a' in query`.
    Presence,
    /// A read with CEL's optional syntax, `query.?a`, which does not fail if the request lacks the
    /// value.
    Optional,
}

/// The value that a request supplies for one input of a CEL expression, or the reason why it
/// supplies none.
pub enum InputValue<'a> {
    Text(Cow<'a, str>),
    Texts(&'a [Arc<str>]),
    Number(i64),
    Json(&'a serde_json::Value),
    Parts(&'a dyn JsonParts),
    Missing,
    /// The CEL expression's input is present but has no single value. The string ends a sentence
    /// about it, such as "is sent more than once".
    Unclear(&'static str),
    /// Neither the input's value nor its presence can be determined for this request.
    Unknown(&'static str),
}

/// JSON of which an expression gets only the part that it selects.
pub trait JsonParts {
    /// Returns the JSON without the members of objects that are not on the way along `steps`, and
    /// the length of the value at their end. `None` if that is above `length_max`.
    fn along(&self, steps: &[Box<str>], length_max: usize) -> Option<(serde_json::Value, usize)>;
}

pub trait RequestInputs: Sync {
    fn read(&self, input: &Input) -> InputValue<'_>;
}

/// The top-level names in CEL expressions whose members are values of the request, such as `query`
/// in `query.a`.
pub(super) const GROUPS: [&str; 8] = [
    "path", "query", "headers", "cookie", "claim", "client", "cert", "lookup",
];

pub(super) const PLAIN: [(&str, Input); 15] = [
    ("method", Input::Method),
    ("scheme", Input::Variable(RequestVariable::Scheme)),
    ("host", Input::Variable(RequestVariable::Host)),
    ("url_path", Input::Variable(RequestVariable::Path)),
    ("route", Input::Variable(RequestVariable::Route)),
    ("request_id", Input::Variable(RequestVariable::RequestId)),
    ("client_ip", Input::Variable(RequestVariable::ClientIp)),
    ("client", Input::Variable(RequestVariable::Client)),
    ("client_ref", Input::Variable(RequestVariable::ClientRef)),
    ("key", Input::Variable(RequestVariable::Key)),
    ("plan", Input::Plan),
    ("scopes", Input::Scopes),
    ("roles", Input::Roles),
    ("version", Input::Version),
    ("now", Input::Now),
];

impl Input {
    pub(super) fn named(name: &str) -> Option<Self> {
        PLAIN
            .into_iter()
            .find(|(known, _)| *known == name)
            .map(|(_, input)| input)
    }

    /// Returns the request value that `group.name` reads in a CEL expression, where `group` is one
    /// of the [`GROUPS`], such as `query`. The error says which names would be valid.
    pub(super) fn member(group: &str, name: &str) -> Result<Self, String> {
        Ok(match group {
            "path" => Self::Capture(name.into()),
            "query" => Self::Sent(SentValue::Query(name.into())),
            "headers" => Self::Sent(SentValue::Header(name.to_ascii_lowercase().into())),
            "cookie" => Self::Sent(SentValue::Cookie(name.into())),
            "claim" => Self::Claim(name.into()),
            "lookup" => Self::Lookup(name.into()),
            "client" if crate::is_attribute_name(name) => Self::Attribute(name.into()),
            "client" => {
                return Err(
                    "use only lowercase letters, digits, `_` and `-` in attribute names".into(),
                );
            }
            _ => match name.parse() {
                Ok(field) => Self::Certificate(field),
                Err(_) => {
                    return Err(format!(
                        "available certificate fields: {}",
                        CertificateField::VARIANTS.join(", ")
                    ));
                }
            },
        })
    }

    /// Whether this input exists only after a provider has accepted the caller.
    pub fn needs_identity(&self) -> bool {
        self.is_name_of_identity()
            || matches!(
                self,
                Self::Scopes
                    | Self::Roles
                    | Self::Claim(_)
                    | Self::Attribute(_)
                    | Self::Certificate(_)
            )
    }

    /// Whether this input is `null` when it has no value. CEL cannot test a plain name for
    /// presence.
    pub(super) fn may_be_null(&self) -> bool {
        self.is_name_of_identity() || *self == Self::Version
    }

    fn is_name_of_identity(&self) -> bool {
        matches!(
            self,
            Self::Plan
                | Self::Variable(
                    RequestVariable::Client | RequestVariable::ClientRef | RequestVariable::Key
                )
        )
    }

    /// Whether a caller can give this input any value, without a credential for it.
    pub fn is_chosen_by_caller(&self) -> bool {
        use RequestVariable::{Host, Path};

        matches!(
            self,
            Self::Sent(_) | Self::Capture(_) | Self::Variable(Host | Path)
        )
    }

    /// Whether this input reveals something about the caller.
    pub fn is_personal(&self) -> bool {
        self.needs_identity()
            || matches!(
                self,
                Self::Variable(RequestVariable::ClientIp)
                    | Self::Lookup(_)
                    | Self::Sent(SentValue::Header(_) | SentValue::Cookie(_))
            )
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Capture(name) => write!(f, "capture `{name}`"),
            Self::Claim(name) => write!(f, "claim `{name}`"),
            Self::Lookup(name) => write!(f, "lookup `{name}`"),
            Self::Attribute(name) => write!(f, "attribute `{name}`"),
            Self::Certificate(field) => write!(f, "`cert.{}`", field.as_str()),
            Self::Sent(SentValue::Header(name)) => write!(f, "header `{name}`"),
            Self::Sent(SentValue::Cookie(name)) => write!(f, "cookie `{name}`"),
            Self::Sent(SentValue::Query(name)) => write!(f, "parameter `{name}`"),
            plain => write!(
                f,
                "`{}`",
                PLAIN
                    .iter()
                    .find(|(_, input)| input == plain)
                    .map_or("", |(name, _)| name)
            ),
        }
    }
}
