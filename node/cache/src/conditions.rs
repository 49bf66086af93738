//! Evaluates conditional and range requests against a complete response: the caller gets all of it,
//! a range, 304 or 416 (RFC 9110, sections 13 and 14).

use crate::directives::date;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use std::ops::Range;

/// The conditional headers of a request, and its `Range` header if the unit is bytes.
#[derive(Clone, Default)]
pub struct Conditions {
    if_none_match: Vec<HeaderValue>,
    if_modified_since: Option<HeaderValue>,
    range: Option<HeaderValue>,
    if_range: Option<HeaderValue>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Selection {
    Whole,
    NotModified,
    Part(Range<usize>),
    Unsatisfiable,
}

impl Conditions {
    pub fn from_headers(headers: &HeaderMap) -> Self {
        Self {
            if_none_match: headers
                .get_all(header::IF_NONE_MATCH)
                .iter()
                .cloned()
                .collect(),
            if_modified_since: headers.get(header::IF_MODIFIED_SINCE).cloned(),
            range: headers
                .get(header::RANGE)
                .filter(|range| is_of_bytes(range))
                .cloned(),
            if_range: headers.get(header::IF_RANGE).cloned(),
        }
    }

    pub fn remove_from(headers: &mut HeaderMap) {
        for name in [
            header::IF_NONE_MATCH,
            header::IF_MODIFIED_SINCE,
            header::IF_RANGE,
        ] {
            headers.remove(name);
        }

        if headers.get(header::RANGE).is_some_and(is_of_bytes) {
            headers.remove(header::RANGE);
        }
    }

    pub fn has_tags(&self) -> bool {
        !self.if_none_match.is_empty()
    }

    pub fn has_range(&self) -> bool {
        self.range.is_some()
    }

    /// Chooses what the caller gets: the whole response, a range, 304 or 416. `length` is the
    /// body's, or `None` if no range can be sent.
    pub fn select(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        length: Option<usize>,
    ) -> Selection {
        if status != StatusCode::OK {
            return Selection::Whole;
        }
        if self.has_current_copy(headers) {
            return Selection::NotModified;
        }

        let is_same = |held: &HeaderValue| {
            !held.as_bytes().starts_with(b"W/")
                && [header::ETAG, header::LAST_MODIFIED]
                    .iter()
                    .any(|name| headers.get(name) == Some(held))
        };

        let (Some(range), Some(length)) = (&self.range, length) else {
            return Selection::Whole;
        };
        if !self.if_range.as_ref().is_none_or(is_same) {
            return Selection::Whole;
        }

        range
            .to_str()
            .ok()
            .and_then(|range| part(range, length))
            .unwrap_or(Selection::Whole)
    }

    fn has_current_copy(&self, headers: &HeaderMap) -> bool {
        if !self.if_none_match.is_empty() {
            let own = headers.get(header::ETAG).map(|tag| opaque(tag.as_bytes()));
            return self
                .if_none_match
                .iter()
                .flat_map(|line| tags(line.as_bytes()))
                .any(|held| held == b"*" || Some(opaque(held)) == own);
        }

        let changed = || {
            date(
                headers
                    .get(header::LAST_MODIFIED)
                    .or(headers.get(header::DATE))?,
            )
        };

        self.if_modified_since
            .as_ref()
            .and_then(date)
            .is_some_and(|held| changed().is_some_and(|changed| changed <= held))
    }
}

/// Whether a `Range` header counts bytes. Some services count list entries in ranges, and answer
/// each with a whole body.
pub fn is_of_bytes(range: &HeaderValue) -> bool {
    range
        .as_bytes()
        .trim_ascii_start()
        .get(..5)
        .is_some_and(|unit| unit.eq_ignore_ascii_case(b"bytes"))
}

fn opaque(tag: &[u8]) -> &[u8] {
    tag.strip_prefix(b"W/").unwrap_or(tag)
}

/// Splits a line of `If-None-Match` into entity tags. A quoted tag may contain commas.
fn tags(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    let is_separator = move |byte: &u8| {
        is_quoted ^= *byte == b'"';
        *byte == b',' && !is_quoted
    };
    line.split(is_separator).map(<[u8]>::trim_ascii)
}

/// Resolves a `Range` header against the body's length. `None` for several ranges or an invalid
/// one, which get the whole response.
fn part(range: &str, length: usize) -> Option<Selection> {
    let (unit, range) = range.split_once('=')?;
    let (first, last) = range.trim().split_once('-')?;
    if !unit.eq_ignore_ascii_case("bytes") || length == 0 {
        return None;
    }

    let number = |text: &str| {
        (!text.is_empty() && text.bytes().all(|it| it.is_ascii_digit()))
            .then(|| text.parse().unwrap_or(usize::MAX))
    };

    let part = match (first, last) {
        ("", suffix) => length.saturating_sub(number(suffix)?)..length,
        (first, "") => number(first)?..length,
        (first, last) if number(first)? > number(last)? => return None,
        (first, last) => number(first)?..number(last)?.min(length - 1) + 1,
    };

    Some(if part.is_empty() {
        Selection::Unsatisfiable
    } else {
        Selection::Part(part)
    })
}

/// The length of the whole body of which a 206 has a part.
pub fn whole_length(headers: &HeaderMap) -> Option<usize> {
    headers
        .get(header::CONTENT_RANGE)?
        .to_str()
        .ok()?
        .rsplit_once('/')?
        .1
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directives::tests::headers;
    use Selection::*;

    #[test]
    fn conditions_and_ranges_are_answered_as_an_endpoint_would() {
        let stored = headers("etag: \"a,b\" | last-modified: Thu, 01 Jan 2026 00:00:00 GMT");
        for (lines, expected) in [
            ("", Whole),
            ("if-none-match: \"x\", W/\"a,b\"", NotModified),
            ("if-none-match: *", NotModified),
            (
                "if-none-match: \"a\" | if-modified-since: Fri, 02 Jan 2026 00:00:00 GMT",
                Whole,
            ),
            (
                "if-modified-since: Thu, 01 Jan 2026 00:00:00 GMT",
                NotModified,
            ),
            ("if-modified-since: Wed, 31 Dec 2025 00:00:00 GMT", Whole),
            ("range: bytes=2-4", Part(2..5)),
            ("range: bytes=2-99999999999999999999999", Part(2..10)),
            ("range: bytes=7-", Part(7..10)),
            ("range: bytes=-99", Part(0..10)),
            ("range: bytes=10-", Unsatisfiable),
            ("range: bytes=-0", Unsatisfiable),
            ("range: bytes=4-2", Whole),
            ("range: bytes=0-1,4-5", Whole),
            ("range: items=0-1", Whole),
            ("range: bytes=0-1 | if-range: \"a,b\"", Part(0..2)),
            ("range: bytes=0-1 | if-range: \"old\"", Whole),
            ("range: bytes=0-1 | if-none-match: \"a,b\"", NotModified),
        ] {
            let conditions = Conditions::from_headers(&headers(lines));
            assert_eq!(
                conditions.select(StatusCode::OK, &stored, Some(10)),
                expected,
                "{lines}"
            );
            assert_eq!(
                conditions.select(StatusCode::NOT_FOUND, &stored, Some(10)),
                Whole,
                "{lines}"
            );
        }
    }
}
