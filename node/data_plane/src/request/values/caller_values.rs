//! Reads the values of the caller's identity for placeholders, and turns them into segments of a
//! path. A route may, for example, put a claim of the caller's token into the endpoint's path, so
//! that each caller reaches only its own data. No value or capture may then lead to another
//! caller's path.

use super::sent_values;
use crate::request::{
    rejection::{Rejection, ValueRefusal},
    state::head::CheckedRequest,
};
use actors::credentials::identity::{Identity, UNNAMED_CLIENT};
use config::{
    AuthMethod, AuthRule, CertificateField, InputValue, PathTemplate, PathTemplatePart,
    RequestVariable, Route, ValueTemplatePart, percent,
};
use protocol::request_target::{self, PathReadings};
use std::{borrow::Cow, sync::Arc};

/// The longest value that may become a segment, in bytes.
const SEGMENT_MAX: usize = 1024;

/// Whose values a path gets.
#[derive(Clone, Copy)]
pub(crate) enum PathOwner<'i> {
    /// The caller, with its identity if it has proven one, and its request.
    Caller(Option<&'i Identity>, &'i CheckedRequest<'i>),
    /// The path only serves to find an operation or a gRPC method, before the caller is known. It
    /// is never sent.
    Anyone,
}

/// Returns the plan of the credential or its client, or else that of the route's first provider
/// that has one.
#[inline]
pub(crate) fn plan(identity: &Identity, route: &Route) -> Option<Arc<str>> {
    identity.plan().or_else(|| route.default_plan().cloned())
}

/// Returns what a placeholder for the caller's identity, such as a claim, stands for. `None` if the
/// caller has no such value, and for other placeholders.
pub(crate) fn text<'i>(
    value: &ValueTemplatePart,
    identity: &'i Identity,
    route: &Route,
) -> Option<Cow<'i, str>> {
    match value {
        ValueTemplatePart::Claim(name) => identity.claims.text(name),
        ValueTemplatePart::Attribute(name) => {
            Some(identity.client.attribute(name)?.to_string().into())
        }
        ValueTemplatePart::Certificate(field) => {
            identity.certificate_field(*field).map(Cow::Borrowed)
        }
        ValueTemplatePart::Variable(RequestVariable::Client) => {
            Some(Cow::Borrowed(&*identity.client.name))
        }
        ValueTemplatePart::Variable(RequestVariable::ClientRef) => {
            Some(identity.client.reference()?.to_string().into())
        }
        ValueTemplatePart::Variable(RequestVariable::Plan) => {
            Some(plan(identity, route)?.to_string().into())
        }
        _ => None,
    }
}

fn unjoined_text<'i>(
    value: &ValueTemplatePart,
    identity: &'i Identity,
    route: &Route,
) -> Option<Cow<'i, str>> {
    match value {
        ValueTemplatePart::Claim(name) => identity.claims.single_text(name),
        _ => text(value, identity, route),
    }
}

/// Like [`text`], for a value that chooses a path or an operation. The request is refused unless
/// the caller has exactly one value of its own.
pub(crate) fn single<'i>(
    value: &ValueTemplatePart,
    identity: Option<&'i Identity>,
    route: &Route,
) -> Result<Cow<'i, str>, Rejection> {
    if let Some(identity) = identity
        && let Some(text) = unjoined_text(value, identity, route)
        && is_own_and_single(value, &text, identity, route)
    {
        Ok(text)
    } else {
        Err(ValueRefusal::Missing(value.clone()).into())
    }
}

/// Like [`single`], for any value that may choose what is asked of a service: also one that the
/// caller has sent, or that a lookup has returned.
pub(crate) fn chosen<'r>(
    value: &ValueTemplatePart,
    identity: Option<&'r Identity>,
    checked: &'r CheckedRequest<'_>,
    route: &Route,
) -> Result<Cow<'r, str>, Rejection> {
    let text = match value {
        ValueTemplatePart::Sent(name) if sent_values::is_of_service(name, &route.providers) => None,
        ValueTemplatePart::Sent(name) => {
            match checked.sent.as_ref().and_then(|sent| sent.input(name)) {
                Some(InputValue::Text(text)) => Some(text),
                // The route's endpoint might read another of several values.
                Some(_) => return Err(ValueRefusal::NoSegment(value.clone()).into()),
                None => None,
            }
        }
        ValueTemplatePart::Lookup(field) => checked.lookups().and_then(|all| all.text(field)),
        _ => return single(value, identity, route),
    };

    text.filter(|text| !text.is_empty())
        .ok_or_else(|| ValueRefusal::Missing(value.clone()).into())
}

/// Whether a value is the caller's own and only one. A list of several is not, and neither is a
/// default that stands in for a missing value, which many callers would share.
fn is_own_and_single(
    value: &ValueTemplatePart,
    text: &str,
    identity: &Identity,
    route: &Route,
) -> bool {
    if text.is_empty() {
        return false;
    }

    let mut providers = route.providers.iter();
    match value {
        // Commas are part of a subject or an issuer. In other fields they separate several values.
        ValueTemplatePart::Certificate(CertificateField::Subject | CertificateField::Issuer) => {
            true
        }
        ValueTemplatePart::Certificate(_) => !text.contains(','),
        ValueTemplatePart::Variable(RequestVariable::Client) => {
            // With `clients = "separate"`, the provider's name comes before the client's.
            let is_unnamed = text.rsplit([':', '/']).next() == Some(UNNAMED_CLIENT);

            // If an external service names no user, its callers get the provider's name.
            !is_unnamed
                && !providers.any(|provider| {
                    matches!(provider.method, AuthMethod::External(_))
                        && provider.name.as_str() == text
                })
        }
        // The caller has no plan, so `text` is the default of a provider. That may not be the
        // provider which has accepted this caller, so all of them have to agree.
        ValueTemplatePart::Variable(RequestVariable::Plan)
            if identity.plan().is_none() && route.auth_rule != AuthRule::All =>
        {
            providers.all(|provider| provider.plan.as_deref() == Some(text))
        }
        _ => true,
    }
}

/// Returns the template with the owner's values as literal text. Its captures stay placeholders,
/// and are filled in later from `path`, the caller's path. They are checked here: no capture may
/// climb to a parent directory, and one that precedes a value has to be exactly one segment, or it
/// would move the value to another position.
pub(crate) fn fill(
    template: &PathTemplate,
    owner: PathOwner<'_>,
    route: &Route,
    path: &str,
) -> Result<PathTemplate, Rejection> {
    let last_value = template
        .0
        .iter()
        .rposition(|part| matches!(part, PathTemplatePart::Value(_)))
        .unwrap_or_default();

    let mut filled = Vec::with_capacity(template.0.len());
    for (index, part) in template.0.iter().enumerate() {
        match part {
            PathTemplatePart::Literal(_) => filled.push(part.clone()),
            PathTemplatePart::Value(value) => filled.push(owners_segment(value, owner, route)?),
            PathTemplatePart::Capture(name) => {
                let capture = route.matcher.path.capture(path, name).unwrap_or_default();
                let precedes_value = index < last_value;
                if may_climb(capture) || (precedes_value && !is_one_segment(capture, route)) {
                    return Err(Rejection::BadTarget(
                        "a path parameter could reach another caller's resources when the path is \
                         rewritten, for example through `..` or an extra `/`",
                    ));
                }
                filled.push(part.clone());
            }
        }
    }

    Ok(PathTemplate(filled))
}

/// Stands for a value in a path that is never sent.
pub(crate) const ANY_SEGMENT: &str = "0";

fn owners_segment(
    value: &ValueTemplatePart,
    owner: PathOwner<'_>,
    route: &Route,
) -> Result<PathTemplatePart, Rejection> {
    let PathOwner::Caller(identity, checked) = owner else {
        return Ok(PathTemplatePart::Literal(ANY_SEGMENT.into()));
    };

    // Admission precedes the lookups. The path is made again once they have returned.
    if let ValueTemplatePart::Lookup(field) = value
        && checked.lookups().is_none()
    {
        let name = percent::encode(&field.to_string());
        return Ok(PathTemplatePart::Literal(name.into()));
    }

    match segment(&chosen(value, identity, checked, route)?, route) {
        Some(segment) => Ok(PathTemplatePart::Literal(segment.into())),
        None => Err(ValueRefusal::NoSegment(value.clone()).into()),
    }
}

/// Encodes a value as one segment. `None` if an endpoint may read it as none or as several. Many
/// endpoints decode a path before they split it, so the route's rules for callers' paths hold here,
/// too.
pub(crate) fn segment(value: &str, route: &Route) -> Option<String> {
    let decoded = percent::decode(value.as_bytes());
    // Refuse parts that are empty or only dots, as in `a//b` or `a/../b`. The `//` of a URL is
    // allowed.
    let has_only_names = String::from_utf8_lossy(&decoded)
        .replace("://", ":")
        .split(['/', '\\'])
        .all(is_name);
    if value.len() > SEGMENT_MAX || value.contains(char::is_control) || !has_only_names {
        return None;
    }

    let encoded = percent::encode(value);
    let path = format!("/{encoded}");
    let spelling = request_target::normalise(&path).ok()?;

    // `transparent` turns these settings on, because it checks each way in which a caller's path
    // may be read against the routes. A value gets no such check, so they do not count for it.
    let allows_encoded_slash = route.encoded_slash && !route.transparent;
    let allows_semicolon = route.semicolon && !route.transparent;
    let allows_double_escape = route.double_escape && !route.transparent;

    let is_refused = (spelling.encoded_slash && !allows_encoded_slash)
        || (value.contains(';') && !allows_semicolon)
        || (spelling.double_escape && !allows_double_escape);
    if is_refused || may_climb(&encoded) {
        return None;
    }

    Some(encoded)
}

/// Whether a segment has more than dots and spaces before its `;` parameters.
fn is_name(segment: &str) -> bool {
    let name = segment.split(';').next().unwrap_or_default();
    !name.trim_matches(['.', ' ']).is_empty()
}

fn is_one_segment(capture: &str, route: &Route) -> bool {
    if capture.contains('/') {
        return false;
    }

    let decoded = percent::decode(capture.as_bytes());
    segment(&String::from_utf8_lossy(&decoded), route).is_some()
}

/// Whether an endpoint may read these segments as a way into the parent directory.
fn may_climb(segments: &str) -> bool {
    let path = format!("/{segments}");
    !request_target::is_plain(&path)
        && PathReadings::from_path(&path).is_none_or(|readings| readings.leaves_root)
}
