//! Values for headers and query parameters that a route sets. They are fixed or contain
//! placeholders.

use crate::{CertificateField, Expression, RequestVariable, SentValue};
use http::HeaderValue;
use std::{fmt, sync::Arc};

/// The value to which a header is set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HeaderEditValue {
    Fixed(HeaderValue),
    Template {
        template: ValueTemplate,
        /// Whether the value is masked wherever it would be shown.
        sensitive: bool,
    },
}

/// Text with placeholders in braces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ValueTemplate(pub Vec<ValueTemplatePart>);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ValueTemplatePart {
    Literal(Arc<str>),
    /// A capture of the route's path.
    Capture(Arc<str>),
    Variable(RequestVariable),
    /// A claim of the caller's token.
    Claim(Arc<str>),
    /// A named attribute of the authenticated client, written `{client.NAME}`.
    Attribute(Arc<str>),
    /// A field of the client certificate that an authentication provider has accepted.
    Certificate(CertificateField),
    Sent(SentValue),
    /// A value in the JSON of a lookup, written `{lookup.NAME.FIELD}`.
    Lookup(LookupField),
    /// The result of a CEL expression. It is always the only part of its template.
    Computed(Arc<Expression>),
}

/// A value within the JSON of a lookup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LookupField {
    pub lookup: Arc<str>,
    /// Names of fields and indexes of lists, from the outside in.
    pub steps: Arc<[Box<str>]>,
}

impl LookupField {
    /// Parses `NAME.FIELD.FIELD`.
    pub fn parse(text: &str) -> Option<Self> {
        if text.split('.').any(str::is_empty) {
            return None;
        }

        let mut names = text.split('.');
        Some(Self {
            lookup: names.next()?.into(),
            steps: names.map(Box::from).collect(),
        })
    }
}

impl fmt::Display for LookupField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lookup.{}", self.lookup)?;
        self.steps.iter().try_for_each(|step| write!(f, ".{step}"))
    }
}

impl ValueTemplate {
    /// The placeholders that have a prefix, such as `header.NAME`, as error messages list them.
    pub const PREFIXED_NAMES: [&str; 7] = [
        "header.NAME",
        "cookie.NAME",
        "query.NAME",
        "claim.NAME",
        "client.ATTRIBUTE",
        "lookup.NAME.FIELD",
        "cert.subject|issuer|cn|dns|uri|email|serial|fingerprint|der",
    ];
}

impl ValueTemplatePart {
    /// Whether authentication has established this value, so that it may choose a path or an
    /// operation.
    pub fn is_of_identity(&self) -> bool {
        use RequestVariable::{Client, ClientRef, Plan};

        matches!(
            self,
            Self::Claim(_)
                | Self::Attribute(_)
                | Self::Certificate(_)
                | Self::Variable(Client | ClientRef | Plan)
        )
    }

    /// Whether `request.path` may have this value as a segment.
    pub fn may_be_in_path(&self) -> bool {
        self.is_of_identity() || matches!(self, Self::Lookup(_) | Self::Sent(SentValue::Query(_)))
    }

    /// Whether this part of a template reveals something about the caller.
    pub fn is_personal(&self) -> bool {
        match self {
            Self::Claim(_)
            | Self::Attribute(_)
            | Self::Certificate(_)
            | Self::Lookup(_)
            | Self::Sent(SentValue::Header(_) | SentValue::Cookie(_)) => true,
            Self::Variable(variable) => {
                self.is_of_identity()
                    || matches!(variable, RequestVariable::ClientIp | RequestVariable::Key)
            }
            Self::Computed(expression) => expression
                .reads()
                .iter()
                .any(|read| read.input.is_personal()),
            Self::Literal(_) | Self::Capture(_) | Self::Sent(SentValue::Query(_)) => false,
        }
    }
}

impl serde::Serialize for ValueTemplate {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Display for ValueTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|part| part.fmt(f))
    }
}

impl fmt::Display for ValueTemplatePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Literal(literal) => f.write_str(literal),
            Self::Capture(name) => write!(f, "{{{name}}}"),
            Self::Variable(variable) => write!(f, "{{{}}}", variable.as_str()),
            Self::Claim(name) => write!(f, "{{claim.{name}}}"),
            Self::Attribute(name) => write!(f, "{{client.{name}}}"),
            Self::Certificate(field) => write!(f, "{{cert.{}}}", field.as_str()),
            Self::Sent(SentValue::Header(name)) => write!(f, "{{header.{name}}}"),
            Self::Sent(SentValue::Cookie(name)) => write!(f, "{{cookie.{name}}}"),
            Self::Sent(SentValue::Query(name)) => write!(f, "{{query.{name}}}"),
            Self::Lookup(field) => write!(f, "{{{field}}}"),
            Self::Computed(expression) => write!(f, "{{ expr = {expression} }}"),
        }
    }
}
