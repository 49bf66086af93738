//! Prevents header spoofing through underscores in header names. CGI and its successors treat
//! `X_User` as `X-User`, and PHP does the same with `X.User`. Names with special characters other
//! than `_` are allowed on every listener, unless they imitate another header.

use super::{
    CheckedHead,
    field::{self, FieldKind},
};
use config::HeaderEdits;
use http::{HeaderMap, HeaderName, HeaderValue};

/// Returns the first header name that contains an underscore.
pub fn first_underscored(headers: &HeaderMap) -> Option<&HeaderName> {
    headers.keys().find(|name| name.as_str().contains('_'))
}

/// Removes and returns the headers that have `_` or another special character in their name and
/// that `which` accepts. `which` also gets the name spelled with hyphens.
pub fn take_underscored(
    headers: &mut HeaderMap,
    which: impl Fn(&HeaderName, &str, &HeaderMap) -> bool,
) -> Vec<(HeaderName, HeaderValue)> {
    let underscored = headers
        .iter()
        .filter(|(name, _)| !field::is_plain(name.as_str()));
    let taken = underscored.filter(|(name, _)| which(name, &hyphened(name), headers));
    let taken: Vec<_> = taken
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    for (name, _) in taken.iter() {
        headers.remove(name);
    }

    taken
}

pub fn hyphened(name: &HeaderName) -> String {
    name.as_str()
        .replace(|sign: char| !sign.is_ascii_alphanumeric(), "-")
}

/// Whether shoal sets, removes or interprets a header of this name on every route.
pub fn is_reserved(hyphened: &str) -> bool {
    !matches!(FieldKind::from_name(hyphened), FieldKind::Ordinary) || hyphened == "x-request-id"
}

/// Removes the headers that an endpoint could mistake for one of `names`, because they have `_` or
/// another sign in place of a hyphen.
#[cold]
pub fn remove_lookalikes<'n>(headers: &mut HeaderMap, names: impl Iterator<Item = &'n HeaderName>) {
    let names: Vec<_> = names.map(|name| (hyphened(name), name)).collect();
    let is_lookalike = |own: &&HeaderName| {
        let read = hyphened(own);
        names.iter().any(|(other, _)| *other == read) && names.iter().all(|(_, name)| name != own)
    };

    let found: Vec<HeaderName> = headers
        .keys()
        .filter(|name| !field::is_plain(name.as_str()))
        .filter(is_lookalike)
        .cloned()
        .collect();
    for name in found.iter() {
        headers.remove(name);
    }
}

/// Removes a header such as `X_User` if the request also has `X-User`, or if the route removes or
/// sets that name, because an endpoint could take one for the other.
#[inline]
pub fn remove_underscored_duplicates(
    headers: &mut HeaderMap,
    head: &CheckedHead,
    edits: &HeaderEdits,
) {
    if head.has_underscores() {
        take_underscored(headers, |_, hyphened, headers| {
            headers.contains_key(hyphened) || edits.removes_original(hyphened)
        });
    }
}

/// Removes the caller's headers in `names`, which only an external authorisation service may set,
/// also if spelled with `_` or the like for `-`. Must be called after the caller is identified,
/// because its credential may be in such a header.
#[inline]
pub fn remove_service_headers(headers: &mut HeaderMap, head: &CheckedHead, names: &[HeaderName]) {
    for name in names.iter() {
        headers.remove(name);
    }
    if !names.is_empty() && head.has_underscores() {
        remove_lookalikes(headers, names.iter());
    }
}
