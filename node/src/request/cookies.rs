//! Reads and removes the cookies of a request (RFC 6265, section 5.4).

use config::percent;
use http::{HeaderMap, HeaderValue, header};
use std::{borrow::Cow, sync::Arc};

/// The values of all cookies of that name, in the order in which they were sent.
pub(super) fn cookies<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a [u8]> {
    pairs(headers).filter_map(move |pair| value_of(pair, name))
}

/// Removes the cookies of these names. The others stay, in one header.
pub(super) fn remove_cookies(headers: &mut HeaderMap, names: &[Arc<str>]) {
    let is_removed = |pair: &[u8]| names.iter().any(|name| value_of(pair, name).is_some());
    if !pairs(headers).any(is_removed) {
        return;
    }
    let others = pairs(headers).filter(|pair| !pair.is_empty() && !is_removed(pair)).collect::<Vec<_>>().join(&b"; "[..]);
    match HeaderValue::from_bytes(&others) {
        Ok(others) if !others.is_empty() => headers.insert(header::COOKIE, others),
        _ => headers.remove(header::COOKIE),
    };
}

fn pairs(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';')).map(<[u8]>::trim_ascii)
}

fn value_of<'p>(pair: &'p [u8], name: &str) -> Option<&'p [u8]> {
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    (pair[..equals].trim_ascii_end() == name.as_bytes()).then(|| pair[equals + 1..].trim_ascii())
}

/// Decodes a cookie's value as many endpoints do: without quotes and unescaped. Otherwise one session could be written in many ways, each
/// with a bucket of its own.
pub(super) fn decoded_cookie(value: &[u8]) -> Cow<'_, [u8]> {
    let unquoted = value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\"")).unwrap_or(value);
    percent::decode(unquoted)
}
