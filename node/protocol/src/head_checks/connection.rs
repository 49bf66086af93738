//! Parses `Connection`, and checks that it names only headers which may be removed.

use super::{RequestHeadError, field};
use http::HeaderValue;

/// What one `Connection` header lists: `upgrade`, or the names of further headers to remove.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct NominatedFields {
    pub(super) upgrade: bool,
    /// Whether `Connection` names headers other than the well-known hop-by-hop ones, which are
    /// always removed.
    pub(super) others: bool,
}

/// Parses one `Connection` value. An end-to-end header or an invalid name is an error.
pub(super) fn parse(value: &HeaderValue) -> Result<NominatedFields, RequestHeadError> {
    let mut named = NominatedFields::default();
    if value == "keep-alive" || value == "close" {
        return Ok(named);
    }

    for token in tokens(value) {
        named.add(token);
        if !str::from_utf8(token).is_ok_and(field::is_token) {
            return Err(RequestHeadError::Connection);
        }
        if !may_nominate(token) {
            return Err(RequestHeadError::NamedByConnection);
        }
    }

    Ok(named)
}

/// Parses a response's `Connection` value, ignoring errors: an endpoint's mistake is no reason to
/// withhold its response.
pub(super) fn parse_leniently(value: &HeaderValue) -> NominatedFields {
    let mut named = NominatedFields::default();
    for token in tokens(value) {
        named.add(token);
    }
    named
}

impl NominatedFields {
    fn add(&mut self, token: &[u8]) {
        let is = |known: &str| token.eq_ignore_ascii_case(known.as_bytes());
        self.upgrade |= is("upgrade");
        self.others |= !["close", "keep-alive", "upgrade", "te", "http2-settings"]
            .into_iter()
            .any(is);
    }
}

/// The items of a list (RFC 9110, section 5.6.1). Empty ones are skipped.
pub(super) fn tokens(value: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    value
        .as_bytes()
        .split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
        .filter(|token| !token.is_empty())
}

/// Whether `Connection` may list this header name, which gets the header removed as hop-by-hop. If
/// any name were allowed, callers could remove a header that a check before the endpoint relies on.
pub(super) fn may_nominate(token: &[u8]) -> bool {
    let begins = |prefix: &str| {
        token
            .get(..prefix.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
    };

    let is = |known: &str| token.eq_ignore_ascii_case(known.as_bytes());
    let protected = [
        "host",
        "authorization",
        "cookie",
        "set-cookie",
        "forwarded",
        "x-real-ip",
        "x-api-client",
        "cdn-loop",
        "date",
        "location",
    ]
    .into_iter()
    .any(is)
        || [
            "content-",
            "x-forwarded-",
            "x-shoal-",
            "x-jwt-",
            "sec-",
            "access-control-",
            "www-",
            "webhook-",
            "svix-",
        ]
        .into_iter()
        .any(begins);

    !protected
}
