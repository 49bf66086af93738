//! Checks the conditions of a route other than host and path.

use super::{RouteMismatch, RoutingRequest};
use crate::{HostPattern, RouteMatcher, ValueMatch, percent::decode_form};
use std::borrow::Cow;

/// Returns the first condition that the request does not meet. Cheap conditions are checked first.
pub(super) fn first_mismatch(
    matcher: &RouteMatcher,
    request: &RoutingRequest<'_>,
) -> Option<RouteMismatch> {
    let served = if matcher.listeners.is_empty() {
        !request.explicit_listener_only
    } else {
        matcher.listeners.contains(request.listener)
    };

    if !served {
        return Some(RouteMismatch::Listener);
    }

    if has_too_many_labels(matcher, request.host) {
        return Some(RouteMismatch::Host);
    }

    let circular = |hosts: &HostPattern| match hosts {
        HostPattern::Exact(host) => **host == *request.host,
        HostPattern::Any | HostPattern::Wildcard(_) | HostPattern::Leading(_) => true,
    };

    if request.https && matcher.http_only_hosts.as_deref().is_some_and(circular) {
        return Some(RouteMismatch::Https);
    }
    if !matcher.methods.is_empty() && !matcher.methods.contains(request.method) {
        return Some(RouteMismatch::Method);
    }

    let header = |(name, wanted): &(http::HeaderName, ValueMatch)| {
        let values = request
            .headers
            .get_all(name)
            .iter()
            .map(|value| RequestValue::Header(value.as_bytes()));
        !meets(wanted, values)
    };

    if let Some(index) = matcher.headers.iter().position(header) {
        return Some(RouteMismatch::Header(index));
    }

    let parameter = |(name, wanted): &(std::sync::Arc<str>, ValueMatch)| {
        !meets(wanted, parameters(request.query, name))
    };

    if let Some(index) = matcher.query.iter().position(parameter) {
        return Some(RouteMismatch::Query(index));
    }

    matcher
        .path_regex
        .as_ref()
        .filter(|regex| !regex.is_match(request.path))
        .map(|_| RouteMismatch::PathRegex)
}

/// Whether the wildcard of an Ingress would have to stand for more than one label of `host`.
#[inline(always)]
pub(super) fn has_too_many_labels(matcher: &RouteMatcher, host: &str) -> bool {
    if matcher.is_of_ingress
        && let HostPattern::Wildcard(suffix) = &matcher.host
    {
        return host
            .split_once('.')
            .is_none_or(|(_, parent)| *parent != **suffix);
    }
    false
}

/// Returns whether any of the values with the same name meets the condition.
fn meets<'a>(wanted: &ValueMatch, mut values: impl Iterator<Item = RequestValue<'a>>) -> bool {
    match wanted {
        ValueMatch::Exact(exact) => values.any(|value| value.is(exact)),
        ValueMatch::Regex(regex) => {
            values.any(|value| value.text().is_some_and(|text| regex.is_match(&text)))
        }
        ValueMatch::Present => values.next().is_some(),
        ValueMatch::Absent => values.next().is_none(),
    }
}

enum RequestValue<'a> {
    Header(&'a [u8]),
    /// The value of a query parameter, still percent-encoded.
    Parameter(&'a str),
}

impl<'a> RequestValue<'a> {
    fn is(&self, exact: &str) -> bool {
        match self {
            Self::Header(bytes) => *bytes == exact.as_bytes(),
            Self::Parameter(text) => decode_form(text).eq(exact.bytes()),
        }
    }

    fn text(&self) -> Option<Cow<'a, str>> {
        match self {
            Self::Header(bytes) => std::str::from_utf8(bytes).ok().map(Cow::Borrowed),
            Self::Parameter(text) if !text.contains(['%', '+']) => Some(Cow::Borrowed(text)),
            Self::Parameter(text) => String::from_utf8(decode_form(text).collect())
                .ok()
                .map(Cow::Owned),
        }
    }
}

/// Returns the values of a query parameter. Names are decoded before they are compared, so `a%62c`
/// equals `abc`.
fn parameters<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = RequestValue<'a>> {
    crate::percent::query_pairs(query).filter_map(move |(key, value)| {
        crate::is_named(|| decode_form(key), name).then_some(RequestValue::Parameter(value))
    })
}
