//! Decodes `%XX` (RFC 3986, section 2.1), for the configuration and for requests alike.
//!
//! A percent sign without two hexadecimal digits stands for itself, except in [`decode_strictly`].

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode};
use std::borrow::Cow;

/// Decodes every escape once. Allocates only if there is one.
pub fn decode(text: &[u8]) -> Cow<'_, [u8]> {
    percent_decode(text).into()
}

/// Decodes every escape once. `None` if one is incomplete, or if the result is not UTF-8.
pub fn decode_strictly(text: &str) -> Option<String> {
    let is_complete = text
        .split('%')
        .skip(1)
        .all(|after| escaped_byte(after.as_bytes()).is_some());
    is_complete.then(|| String::from_utf8(decode(text.as_bytes()).into_owned()).ok())?
}

/// Decodes a name or value of a query or form, where `+` is a space and `%2B` a plus (WHATWG URL,
/// 5.1).
pub fn decode_form(text: &str) -> impl Iterator<Item = u8> {
    let mut rest = text.as_bytes();
    std::iter::from_fn(move || {
        Some(match *rest.split_off_first()? {
            b'+' => b' ',
            b'%' => escaped_byte(rest)
                .inspect(|_| rest = &rest[2..])
                .unwrap_or(b'%'),
            byte => byte,
        })
    })
}

/// Returns the names and values of a query or form as they are written. `form_urlencoded` only
/// returns them decoded, with U+FFFD in place of what is not UTF-8.
#[inline]
pub fn query_pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// Escapes all but letters, digits and `-._~`.
pub fn encode(text: &str) -> String {
    encode_bytes(text.as_bytes())
}

pub(crate) fn encode_bytes(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');

    percent_encoding::percent_encode(bytes, ESCAPED).to_string()
}

/// The byte that an escape stands for, if the text after a percent sign begins with two hexadecimal
/// digits.
#[inline]
pub fn escaped_byte(after_sign: &[u8]) -> Option<u8> {
    let [high, low] = *after_sign.first_chunk()?;
    let escape = [b'%', high, low];
    let mut decoded = percent_decode(&escape);

    // What is no escape stays three bytes.
    let byte = decoded.next();
    if decoded.next().is_none() { byte } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, lenient: &[u8], form: &[u8], strict: Option<&str>) {
        assert_eq!(&*decode(text.as_bytes()), lenient);
        assert_eq!(decode_form(text).collect::<Vec<_>>(), form);
        assert_eq!(decode_strictly(text).as_deref(), strict);
    }

    #[test]
    fn an_escape_is_decoded_once() {
        check("", b"", b"", Some(""));
        check("a%2fb%2F", b"a/b/", b"a/b/", Some("a/b/"));
        check("%2541", b"%41", b"%41", Some("%41"));
        check("a+%2B", b"a++", b"a +", Some("a++"));
        check("%ff", b"\xff", b"\xff", None);
    }

    #[test]
    fn an_incomplete_escape_stays_or_is_refused() {
        check("%", b"%", b"%", None);
        check("%4", b"%4", b"%4", None);
        check("%%41", b"%A", b"%A", None);
        check("%4g", b"%4g", b"%4g", None);
        check("%+1", b"%+1", b"% 1", None);
    }
}
