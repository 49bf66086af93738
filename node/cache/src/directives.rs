//! Reads `Cache-Control` (RFC 9111, section 5.2), `CDN-Cache-Control` (RFC 9213), `Age` and dates.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use std::{
    borrow::Cow,
    time::{Duration, SystemTime},
};

pub const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");
pub const SURROGATE_CONTROL: HeaderName = HeaderName::from_static("surrogate-control");

/// The largest number of seconds in a cache directive. Larger numbers count as this one (RFC 9111,
/// section 1.2.2).
const SECONDS_MAX: u64 = 1 << 31;

/// The cache directives of a response.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ResponseDirectives {
    pub(crate) no_store: bool,
    pub(crate) no_cache: bool,
    pub(crate) private: bool,
    pub(crate) public: bool,
    /// Whether the response has `must-revalidate` or `proxy-revalidate`.
    pub(crate) must_revalidate: bool,
    pub(crate) must_understand: bool,
    pub(crate) max_age: Option<Duration>,
    pub(crate) s_maxage: Option<Duration>,
    pub(crate) stale_while_revalidate: Option<Duration>,
    pub(crate) stale_if_error: Option<Duration>,
    /// Whether the directives come from `CDN-Cache-Control`, in which case `Expires` is ignored.
    pub(crate) is_targeted: bool,
}

/// The `Cache-Control` directives of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RequestDirectives {
    pub no_store: bool,
    pub no_cache: bool,
    pub only_if_cached: bool,
    pub max_age: Option<Duration>,
    pub(crate) min_fresh: Option<Duration>,
    pub(crate) max_stale: Option<Duration>,
}

/// One directive of a header such as `Cache-Control`.
pub struct Directive<'a> {
    pub name: Cow<'a, [u8]>,
    value: Option<Cow<'a, [u8]>>,
    is_quoted: bool,
    /// The whole directive as it was written.
    pub text: &'a [u8],
}

impl ResponseDirectives {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        let is_targeted = headers.contains_key(CDN_CACHE_CONTROL)
            && directives(headers, &CDN_CACHE_CONTROL).all(|it| it.is_structured());
        let mut read = Self {
            is_targeted,
            ..Self::default()
        };

        for directive in directives(
            headers,
            &if is_targeted {
                CDN_CACHE_CONTROL
            } else {
                header::CACHE_CONTROL
            },
        ) {
            // Of several lifetimes the shortest counts, and one that cannot be read is 0.
            let shortest = |known: Option<Duration>| {
                Some(
                    directive
                        .seconds()
                        .unwrap_or_default()
                        .min(known.unwrap_or(Duration::MAX)),
                )
            };

            match &*directive.name {
                b"no-store" => read.no_store = true,
                // With the names of headers, these two could be followed for those alone. All of
                // the response is the safe reading.
                b"no-cache" => read.no_cache = true,
                b"private" => read.private = true,
                b"public" => read.public = true,
                b"must-revalidate" | b"proxy-revalidate" => read.must_revalidate = true,
                b"must-understand" => read.must_understand = true,
                b"max-age" => read.max_age = shortest(read.max_age),
                b"s-maxage" => read.s_maxage = shortest(read.s_maxage),
                b"stale-while-revalidate" => read.stale_while_revalidate = directive.seconds(),
                b"stale-if-error" => read.stale_if_error = directive.seconds(),
                _ => {}
            }
        }

        read
    }
}

impl RequestDirectives {
    pub fn from_headers(headers: &HeaderMap) -> Self {
        let mut read = Self::default();
        for directive in directives(headers, &header::CACHE_CONTROL) {
            match &*directive.name {
                b"no-store" => read.no_store = true,
                b"no-cache" => read.no_cache = true,
                b"only-if-cached" => read.only_if_cached = true,
                b"max-age" => read.max_age = directive.seconds(),
                b"min-fresh" => read.min_fresh = directive.seconds(),
                b"max-stale" if directive.value.is_none() => read.max_stale = Some(Duration::MAX),
                b"max-stale" => read.max_stale = directive.seconds(),
                _ => {}
            }
        }

        read
    }
}

impl Directive<'_> {
    fn seconds(&self) -> Option<Duration> {
        seconds(self.value.as_deref()?)
    }

    /// Whether the cache directive is a valid member of a structured field dictionary, as
    /// `CDN-Cache-Control` requires, with an unquoted number for `max-age` and `s-maxage`. If not,
    /// the header is ignored.
    fn is_structured(&self) -> bool {
        let is_key = self.name.first().is_some_and(u8::is_ascii_lowercase)
            && self
                .name
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_-.*".contains(byte));
        is_key
            && (!matches!(&*self.name, b"max-age" | b"s-maxage")
                || !self.is_quoted && self.seconds().is_some())
    }
}

/// Returns the directives in all lines of a header such as `Cache-Control`, with their names in
/// lower case.
#[inline]
pub fn directives<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = Directive<'a>> + use<'a> {
    headers.get_all(name).into_iter().flat_map(|line| {
        let mut rest = line.as_bytes();
        std::iter::from_fn(move || take_directive(&mut rest))
    })
}

fn take_directive<'a>(rest: &mut &'a [u8]) -> Option<Directive<'a>> {
    // Some endpoints separate by semicolons, and `private` must not be missed then.
    let is_separator = |byte: &u8| matches!(byte, b',' | b';');
    let take_until = |rest: &mut &'a [u8], is_end: &dyn Fn(&u8) -> bool| {
        let (taken, after) = rest.split_at(rest.iter().position(is_end).unwrap_or(rest.len()));
        *rest = after;
        taken.trim_ascii()
    };

    *rest = &rest[rest
        .iter()
        .position(|byte| !is_separator(byte) && !byte.is_ascii_whitespace())?..];

    let whole = *rest;
    let name = take_until(rest, &|byte| is_separator(byte) || *byte == b'=');
    let name = if name.iter().any(u8::is_ascii_uppercase) {
        Cow::Owned(name.to_ascii_lowercase())
    } else {
        Cow::Borrowed(name)
    };

    let (mut value, mut is_quoted) = (None, false);
    if let Some(after) = rest.strip_prefix(b"=") {
        *rest = after;
        let quoted = take_quoted(rest);
        let plain = take_until(rest, &is_separator);
        is_quoted = quoted.is_some();
        value = Some(quoted.map_or(Cow::Borrowed(plain), Cow::Owned));
    }

    Some(Directive {
        name,
        value,
        is_quoted,
        text: whole[..whole.len() - rest.len()].trim_ascii(),
    })
}

/// Removes a quoted string from the start of `text`, and returns its content.
pub(super) fn take_quoted(text: &mut &[u8]) -> Option<Vec<u8>> {
    let (mut bytes, mut content) = (text.strip_prefix(b"\"")?.iter(), Vec::new());
    loop {
        match bytes.next()? {
            b'"' => break,
            b'\\' => content.push(*bytes.next()?),
            byte => content.push(*byte),
        }
    }

    *text = bytes.as_slice();
    Some(content)
}

fn seconds(text: &[u8]) -> Option<Duration> {
    let number = || {
        text.iter().fold(0, |number: u64, digit| {
            (number * 10 + u64::from(digit - b'0')).min(SECONDS_MAX)
        })
    };
    (!text.is_empty() && text.iter().all(u8::is_ascii_digit)).then(|| Duration::from_secs(number()))
}

/// Returns the first value of the `Age` header, if it is valid (RFC 9111, section 5.1).
pub(crate) fn age(headers: &HeaderMap) -> Option<Duration> {
    seconds(
        headers
            .get(header::AGE)?
            .as_bytes()
            .split(|byte| *byte == b',')
            .next()?
            .trim_ascii(),
    )
}

/// Parses a date in any of HTTP's three formats, and in any letter case (RFC 9111, section 4.2).
pub(crate) fn date(value: &HeaderValue) -> Option<SystemTime> {
    let text = value.to_str().ok()?.trim();
    httpdate::parse_http_date(text).ok().or_else(|| {
        let mut is_in_word = false;
        let capitalise = |letter: char| {
            let follows_letter = std::mem::replace(&mut is_in_word, letter.is_ascii_alphabetic());
            if follows_letter {
                letter.to_ascii_lowercase()
            } else {
                letter.to_ascii_uppercase()
            }
        };

        httpdate::parse_http_date(
            &text
                .chars()
                .map(capitalise)
                .collect::<String>()
                .replace("Gmt", "GMT"),
        )
        .ok()
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Headers from lines of `name: value`, separated by ` | `.
    pub(crate) fn headers(lines: &str) -> HeaderMap {
        let fields = lines.split(" | ").filter_map(|line| line.split_once(": "));
        fields
            .map(|(name, value)| {
                (
                    name.parse().expect("a name"),
                    value.parse().expect("a value"),
                )
            })
            .collect()
    }

    #[test]
    fn a_lifetime_is_read_as_the_standard_writes_it_and_is_0_otherwise() {
        for (lines, expected) in [
            ("cache-control: Max-Age=0060", Some(60)),
            ("cache-control: max-age=\"60\"", Some(60)),
            ("cache-control: x=\"a, max-age=9\", max-age=1", Some(1)),
            (
                "cache-control: max-age=9 | cache-control: max-age=1",
                Some(1),
            ),
            (
                "cache-control: max-age=99999999999999999999999",
                Some(SECONDS_MAX),
            ),
            ("cache-control: max-age=-1", Some(0)),
            ("cache-control: max-age='9'", Some(0)),
            ("cache-control: public", None),
            (
                "cache-control: max-age=1 | cdn-cache-control: other, max-age=9",
                Some(9),
            ),
            (
                "cache-control: max-age=1 | cdn-cache-control: max-age=\"9\"",
                Some(1),
            ),
            (
                "cache-control: max-age=1 | cdn-cache-control: max-age=9, &&",
                Some(1),
            ),
        ] {
            assert_eq!(
                ResponseDirectives::from_headers(&headers(lines)).max_age,
                expected.map(Duration::from_secs),
                "{lines}"
            );
        }
    }

    #[test]
    fn private_is_found_however_it_is_written() {
        for value in [
            "max-age=60; private",
            "PRIVATE",
            "private=\"set-cookie, x\"",
            "x=\"open, private",
            ",, private ,",
        ] {
            assert!(
                ResponseDirectives::from_headers(&headers(&format!("cache-control: {value}")))
                    .private,
                "{value}"
            );
        }
    }

    #[test]
    fn a_date_may_have_any_letter_case_and_no_other_zone() {
        let read = |text| date(&HeaderValue::from_static(text));
        assert!(
            read("THU, 18 aUG 2050 02:01:18 gMT")
                .is_some_and(|it| Some(it) == read("Thursday, 18-Aug-50 02:01:18 GMT"))
        );
        assert_eq!(
            [read("Thu, 18 Aug 2050 02:01:18 UTC"), read("0")],
            [None, None]
        );
    }
}
