//! Reads and removes the cookies of a request (RFC 6265, section 5.4).

use config::{is_named, percent};
use http::{HeaderMap, HeaderValue, header};
use std::{borrow::Cow, sync::Arc};

/// The values of all cookies of that name, in the order in which they were sent.
pub(crate) fn cookies<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a [u8]> {
    pairs(headers)
        .filter_map(split)
        .filter(move |(sent_name, _)| is_named(|| sent_name.iter().copied(), name))
        .map(|(_, value)| value)
}

pub(crate) fn all_cookies(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], &[u8])> {
    pairs(headers).filter_map(split)
}

/// Removes the cookies of these names.
pub(crate) fn remove_cookies(headers: &mut HeaderMap, names: &[Arc<str>]) {
    take_cookies(headers, |sent_name| {
        names
            .iter()
            .any(|name| is_named(|| sent_name.iter().copied(), name))
    });
}

/// Removes cookies, and returns their names and values. The others stay, in one header.
pub(crate) fn take_cookies(
    headers: &mut HeaderMap,
    is_taken: impl Fn(&[u8]) -> bool,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let taken: Vec<_> = pairs(headers)
        .filter_map(split)
        .filter(|(name, _)| is_taken(name))
        .map(|(name, value)| (name.to_vec(), value.to_vec()))
        .collect();
    if taken.is_empty() {
        return taken;
    }

    let is_removed = |pair: &[u8]| split(pair).is_some_and(|(name, _)| is_taken(name));
    let others = pairs(headers)
        .filter(|pair| !pair.is_empty() && !is_removed(pair))
        .collect::<Vec<_>>()
        .join(&b"; "[..]);
    match HeaderValue::from_bytes(&others) {
        Ok(others) if !others.is_empty() => headers.insert(header::COOKIE, others),
        _ => headers.remove(header::COOKIE),
    };

    taken
}

/// Returns the `name=value` pairs of all `Cookie` headers.
fn pairs(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    headers
        .get_all(header::COOKIE)
        .iter()
        .flat_map(|line| between_semicolons(line.as_bytes()))
        .map(<[u8]>::trim_ascii)
}

/// Splits a `Cookie` line at semicolons, faster than `split`, which looks at one byte at a time.
/// Browsers send kilobytes of cookies with every request.
fn between_semicolons(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    memchr::memchr_iter(b';', line)
        .chain([line.len()])
        .map(move |end| {
            let pair = &line[start..end];
            start = end + 1;
            pair
        })
}

fn split(pair: &[u8]) -> Option<(&[u8], &[u8])> {
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    Some((
        pair[..equals].trim_ascii_end(),
        pair[equals + 1..].trim_ascii(),
    ))
}

/// Decodes a cookie's value as many endpoints do: without quotes and unescaped. Otherwise a caller
/// could spell one session cookie in many ways, and get a rate limit bucket for each.
pub(crate) fn decoded_cookie(value: &[u8]) -> Cow<'_, [u8]> {
    let unquoted = value
        .strip_prefix(b"\"")
        .and_then(|value| value.strip_suffix(b"\""))
        .unwrap_or(value);
    percent::decode(unquoted)
}
