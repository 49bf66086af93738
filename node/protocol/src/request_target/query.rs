//! Escapes a query for strict endpoints, and removes and sets parameters. Everything else in the
//! query stays byte for byte.

use super::path_normaliser::push_escape;
use bytes::Bytes;
use config::percent::decode_form;
use http::uri::{InvalidUri, PathAndQuery};
use std::{borrow::Cow, sync::Arc};

/// Escapes what a URI may not contain (RFC 3986, section 3.4), because some endpoints refuse it. A
/// percent sign stays, whatever follows it, so that the endpoint reads the same value as without a
/// gateway.
///
/// A query without such characters takes one scan and no allocation.
#[inline]
pub fn escape_query(raw: &str) -> Cow<'_, str> {
    let stays = |byte: u8| ALLOWED[usize::from(byte)];
    let Some(first) = raw.bytes().position(|byte| !stays(byte)) else {
        return Cow::Borrowed(raw);
    };

    let mut text = String::with_capacity(raw.len() + 16);
    text.push_str(&raw[..first]);
    for byte in raw.bytes().skip(first) {
        if stays(byte) {
            text.push(char::from(byte))
        } else {
            push_escape(&mut text, byte)
        }
    }

    Cow::Owned(text)
}

/// The characters that a query may contain: unreserved ones, sub-delimiters, `:@/?`, and the
/// percent sign.
static ALLOWED: [bool; 256] = {
    let mut table = [false; 256];
    let mut at = 0;
    while at < 256 {
        let byte = at as u8;
        table[at] = byte.is_ascii_alphanumeric()
            || matches!(
                byte,
                b'-' | b'.'
                    | b'_'
                    | b'~'
                    | b'!'
                    | b'$'
                    | b'&'
                    | b'\''
                    | b'('
                    | b')'
                    | b'*'
                    | b'+'
                    | b','
                    | b';'
                    | b'='
            )
            || matches!(byte, b':' | b'@' | b'/' | b'?' | b'%');
        at += 1;
    }

    table
};

/// The target of a request as the caller sent it, if that is not a valid URI. The request then
/// holds an escaped one.
#[derive(Clone, Debug)]
pub struct RawTarget(pub Bytes);

impl RawTarget {
    /// Returns the path as the caller sent it, or `None` for a target with a scheme and a host.
    pub fn path(&self) -> Option<&[u8]> {
        self.0
            .split(|byte| *byte == b'?')
            .next()
            .filter(|path| path.starts_with(b"/"))
    }

    pub fn query(&self) -> Option<Bytes> {
        let mark = self.0.iter().position(|byte| *byte == b'?')?;
        Some(self.0.slice(mark + 1..))
    }
}

/// Replaces a target's query by the one that the caller sent.
pub fn with_raw_query(target: PathAndQuery, sent: &str) -> Result<PathAndQuery, InvalidUri> {
    if target.query() == Some(sent) {
        Ok(target)
    } else {
        PathAndQuery::try_from([target.path(), "?", sent].concat())
    }
}

/// The unescaped values of a parameter.
pub fn query_values<'q>(query: &'q str, name: &'q str) -> impl Iterator<Item = Vec<u8>> + 'q {
    let pairs = query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs
        .filter(move |(written, _)| spells(written, name))
        .map(|(_, value)| unescape(value))
}

/// Whether a parameter has another name than this one, and PHP would take it for this one.
pub fn has_other_spelling(query: &str, name: &str) -> bool {
    let as_in_php = String::from_utf8_lossy(&config::php_name(name.as_bytes())).into_owned();
    let mut names = query.split('&').filter_map(|pair| pair.split('=').next());
    names.any(|written| {
        let read = config::php_name(&unescape(written));
        // `id[]` replaces `id`.
        let before_brackets = read.split(|byte| *byte == b'[').next().unwrap_or_default();
        let is_taken = |read: &[u8]| config::is_named(|| read.iter().copied(), &as_in_php);
        !spells(written, name) && (is_taken(&read) || is_taken(before_brackets))
    })
}

/// Decodes a value of a query or form: `+` is a space, and `%2B` a plus.
pub fn unescape(value: &str) -> Vec<u8> {
    let mut plain = Vec::with_capacity(value.len());
    plain.extend(decode_form(value));
    plain
}

/// Removes the parameters named in `remove` or `set`, then appends those of `set`.
///
/// Names are compared unescaped, and `+` counts as a space, so that no spelling of a removed
/// parameter is left.
pub fn edit_query(query: &str, remove: &[Arc<str>], set: &[(Arc<str>, Arc<str>)]) -> String {
    filter_query(
        query,
        |name| {
            remove
                .iter()
                .chain(set.iter().map(|(name, _)| name))
                .any(|named| named.as_bytes() == name)
        },
        set,
    )
}

/// Removes the parameters whose unescaped name `is_removed` accepts, then appends those of `set`.
pub fn filter_query(
    query: &str,
    is_removed: impl Fn(&[u8]) -> bool,
    set: &[(Arc<str>, Arc<str>)],
) -> String {
    let added: usize = set
        .iter()
        .map(|(name, value)| name.len() + value.len() + 2)
        .sum();
    let mut edited = String::with_capacity(query.len() + added);
    let pairs = if query.is_empty() {
        None
    } else {
        Some(query.split('&'))
    };

    // An empty pair needs a separator, too, so the text alone does not say whether one is due.
    let mut first = true;
    for pair in pairs.into_iter().flatten() {
        let name = pair.split('=').next().unwrap_or(pair);
        if !if name.contains(['%', '+']) {
            is_removed(&unescape(name))
        } else {
            is_removed(name.as_bytes())
        } {
            separate(&mut edited, &mut first);
            edited.push_str(pair);
        }
    }

    for (name, value) in set {
        separate(&mut edited, &mut first);
        push_encoded(&mut edited, name);
        edited.push('=');
        push_encoded(&mut edited, value);
    }

    edited
}

/// Returns a path and query for display to operators, with the values of the parameters in `names`
/// hidden.
pub fn mask_parameters(target: &str, names: &[Arc<str>]) -> String {
    let Some((path, query)) = target.split_once('?') else {
        return target.to_string();
    };

    let masked = |pair: &str| match pair.split_once('=') {
        Some((name, _)) if names.iter().any(|named| spells(name, named)) => format!("{name}=••••"),
        _ => pair.to_string(),
    };

    format!(
        "{path}?{}",
        query.split('&').map(masked).collect::<Vec<_>>().join("&")
    )
}

fn separate(query: &mut String, first: &mut bool) {
    if !std::mem::take(first) {
        query.push('&');
    }
}

/// Whether `raw`, unescaped, is `plain`. A percent sign that begins no escape is taken literally.
fn spells(raw: &str, plain: &str) -> bool {
    config::is_named(|| decode_form(raw), plain)
}

/// Appends `text` with everything but unreserved characters escaped, so that it cannot end its
/// parameter or begin another.
pub fn push_encoded(query: &mut String, text: &str) {
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                query.push(char::from(byte))
            }
            _ => push_escape(query, byte),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(query: &str, remove: &[&str], set: &[(&str, &str)], expected: &str) {
        let remove: Vec<Arc<str>> = remove.iter().map(|name| (*name).into()).collect();
        let set: Vec<(Arc<str>, Arc<str>)> = set
            .iter()
            .map(|(name, value)| ((*name).into(), (*value).into()))
            .collect();
        assert_eq!(edit_query(query, &remove, &set), expected, "{query}");
    }

    #[test]
    fn characters_that_are_not_valid_in_a_uri_are_escaped() {
        for good in [
            "",
            "q=100%",
            "q=%4&r=%zz",
            "a=b&c",
            "a=%7e%2F&b=/?:@!$'()*+,;=",
            "&&=",
        ] {
            assert!(
                matches!(escape_query(good), Cow::Borrowed(same) if same == good),
                "{good}"
            );
        }

        for (raw, expected) in [
            ("a[]=1", "a%5B%5D=1"),
            ("a=b|c", "a=b%7Cc"),
            ("a={\"b\":1}", "a=%7B%22b%22:1%7D"),
            ("q=50%|%z[", "q=50%%7C%z%5B"),
            ("q=é", "q=%C3%A9"),
            ("q=a\\b^`<>", "q=a%5Cb%5E%60%3C%3E"),
        ] {
            assert_eq!(escape_query(raw), expected);
        }
    }

    #[test]
    fn the_raw_query_begins_after_the_first_question_mark() {
        let query = |target: &'static [u8]| RawTarget(Bytes::from_static(target)).query();
        assert_eq!(query(b"/a?b=\"?\xe9").as_deref(), Some(&b"b=\"?\xe9"[..]));
        assert_eq!(query(b"/a\""), None);
    }

    #[test]
    fn other_parameters_stay_unchanged() {
        check("&a=1&b=%7e&&c", &[], &[], "&a=1&b=%7e&&c");
        check("a=1&b=2&a=3", &["a"], &[], "b=2");
        check("a=1", &["a"], &[], "");
        check("", &["a"], &[], "");
        check("a[]=1&a=2", &["a[]"], &[], "a=2");
    }

    #[test]
    fn a_parameter_that_is_set_replaces_every_spelling_of_it() {
        check("key=x&%6bey=y&KEY=z", &[], &[("key", "1")], "KEY=z&key=1");
        check("a+b=1&a%20b=2&a%2=3", &["a b"], &[], "a%2=3");
        check(
            "",
            &[],
            &[("a", "b&c=d #\r\né")],
            "a=b%26c%3Dd%20%23%0D%0A%C3%A9",
        );
        check("a", &[], &[("b", "")], "a&b=");
    }

    /// Unescapes as endpoints do: a percent sign that begins no escape is taken literally.
    fn unescaped(mut text: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        while let Some(byte) = text.bytes().next() {
            let escape = if byte == b'%' {
                text.as_bytes().get(1..3)
            } else {
                None
            };

            match escape.and_then(|digits| {
                char::from(digits[0])
                    .to_digit(16)
                    .zip(char::from(digits[1]).to_digit(16))
            }) {
                Some((high, low)) => {
                    bytes.push((high << 4 | low) as u8);
                    text = &text[3..];
                }
                None => {
                    let character = text.chars().next().map_or(1, char::len_utf8);
                    bytes.extend(&text.as_bytes()[..character]);
                    text = &text[character..];
                }
            }
        }

        bytes
    }

    proptest! {
        #[test]
        fn escaping_twice_changes_nothing_and_keeps_the_meaning(raw in ".{0,24}") {
            let escaped = escape_query(&raw);
            prop_assert!(matches!(escape_query(&escaped), Cow::Borrowed(_)));
            prop_assert_eq!(unescaped(&raw), unescaped(&escaped));
        }

        #[test]
        fn a_set_value_cannot_become_another_parameter(
            query in "[a-c=&%+0-9]{0,16}",
            value in any::<String>(),
        ) {
            let set: [(Arc<str>, Arc<str>); 1] = [("a".into(), value.as_str().into())];
            let edited = edit_query(&query, &[], &set);
            let values: Vec<&str> = edited
                .split('&')
                .filter_map(|pair| pair.split_once('='))
                .filter(|(name, _)| spells(name, "a"))
                .map(|(_, value)| value)
                .collect();
            prop_assert_eq!(values.len(), 1);
            prop_assert!(spells(values[0], &value));
        }
    }
}
