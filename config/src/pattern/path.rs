//! Parses paths with captures: patterns that requests match, and templates for new paths.

use crate::{
    CatchAll, PathPattern, PathSegment, PathTemplatePart,
    problem::{PatternError, codes},
};
use std::{ops::Range, sync::Arc};

/// The most segments in a path pattern. Limits the recursion depth of the route lookup.
const SEGMENTS_MAX: usize = 128;

/// The characters, besides letters and digits, whose percent escapes are decoded in a path segment
/// for route matching.
const SEGMENT_DECODED: &[u8] = b"-._~:@!$&'()*+,=";

/// Parses the path of a match. The text begins with a slash.
pub fn parse_path(text: &str) -> Result<PathPattern, PatternError> {
    if let Some(at) = text.find(['?', '#']) {
        let help = if text[at..].starts_with('?') {
            "use `query = { name = \"value\" }`"
        } else {
            "remove the fragment; callers never send one"
        };

        return Err(PatternError::new(
            codes::BAD_PATH,
            at..text.len(),
            "`match` must not contain a query string or fragment",
            help,
        ));
    }

    let mut pattern = PathPattern {
        segments: Vec::new(),
        catch_all: None,
        rest_begins: None,
        groups: None,
    };

    let mut at = 1;
    let mut left = text[1..].split('/').peekable();
    while let Some(segment) = left.next() {
        let range = at..at + segment.len();
        let last = left.peek().is_none();
        if let Some(rest) = parse_catch_all(segment) {
            let name = rest.map_err(|error| error.shifted(range.start))?;
            if !last {
                let help = "move it to the end of the path, or use `{name}` for a single segment";
                return Err(PatternError::new(
                    codes::BAD_CAPTURE,
                    range,
                    format!("`{segment}` must be the last path segment"),
                    help,
                ));
            }

            check_unique_capture(&pattern, &name, &range)?;
            pattern.catch_all = Some(CatchAll(name));
        } else if let Some((begins, name)) = split_beginning(segment)
            && last
        {
            let name = name.map_or(Ok(Arc::default()), |name| {
                capture_name(name, range.start + begins.len() + 1)
            })?;
            check_unique_capture(&pattern, &name, &range)?;
            let begins = normalise(begins, is_segment_byte, SEGMENT_DECODED)
                .map_err(|error| error.shifted(range.start))?;
            pattern.rest_begins = Some(begins.into());
            pattern.catch_all = Some(CatchAll(name));
        } else {
            let segment =
                parse_segment(segment, last).map_err(|error| error.shifted(range.start))?;
            if let PathSegment::Capture(name) = &segment {
                check_unique_capture(&pattern, name, &range)?;
            }
            pattern.segments.push(segment);
        }

        at = range.end + 1;
    }

    if pattern.segments.len() > SEGMENTS_MAX {
        let help = format!("shorten the path to {SEGMENTS_MAX} segments, or end it with `**`");
        return Err(PatternError::new(
            codes::BAD_PATH,
            0..text.len(),
            "this path has too many segments",
            help,
        ));
    }

    Ok(pattern)
}

fn check_unique_capture(
    pattern: &PathPattern,
    name: &str,
    range: &Range<usize>,
) -> Result<(), PatternError> {
    if name.is_empty() || !pattern.capture_names().any(|earlier| earlier == name) {
        return Ok(());
    }

    Err(PatternError::new(
        codes::BAD_CAPTURE,
        range.clone(),
        format!("duplicate capture name `{name}`"),
        "rename one of the captures",
    ))
}

pub fn is_capture_name(name: &str) -> bool {
    let mut bytes = name.bytes();
    bytes
        .next()
        .is_some_and(|b| b.is_ascii_alphabetic() || b == b'_')
        && bytes.all(|b| b.is_ascii_alphanumeric() || b == b'_')
        && name.len() <= 64
}

/// Parses a segment that matches the rest of a path: `**`, which has an empty name, or `{name=**}`.
/// Returns `None` for other segments.
fn parse_catch_all(segment: &str) -> Option<Result<Arc<str>, PatternError>> {
    if segment == "**" {
        return Some(Ok(Arc::default()));
    }
    let name = segment.strip_prefix('{')?.strip_suffix("=**}")?;
    Some(capture_name(name, 1))
}

/// Splits `TEXT*` or `TEXT{name=*}` into the text and the name. Returns `None` for other segments.
fn split_beginning(segment: &str) -> Option<(&str, Option<&str>)> {
    let (begins, name) = match segment.strip_suffix("=*}") {
        Some(named) => named
            .split_once('{')
            .map(|(begins, name)| (begins, Some(name)))?,
        None => (segment.strip_suffix('*')?, None),
    };

    (!begins.contains(['*', '{', '}']) && !begins.starts_with(':')).then_some((begins, name))
}

fn capture_name(name: &str, at: usize) -> Result<Arc<str>, PatternError> {
    if is_capture_name(name) {
        return Ok(name.into());
    }

    let message = if name.is_empty() {
        "missing capture name".to_string()
    } else {
        format!("invalid capture name `{name}`")
    };

    let help = "start with a letter and use only letters, digits and `_`, for example `{name}`";
    Err(PatternError::new(
        codes::BAD_CAPTURE,
        at..at + name.len(),
        message,
        help,
    ))
}

fn parse_segment(text: &str, last: bool) -> Result<PathSegment, PatternError> {
    let all = 0..text.len();
    let whole = text
        .strip_prefix('{')
        .and_then(|name| name.strip_suffix('}'));
    if let Some(name) = whole.filter(|name| !name.contains(['{', '}'])) {
        return capture_name(name, 1).map(PathSegment::Capture);
    }

    if text.contains(['{', '}']) {
        return Err(PatternError::new(
            codes::BAD_CAPTURE,
            all,
            format!("invalid segment `{text}`: a capture must be an entire path segment"),
            "put the capture in its own segment, for example `/{name}/`",
        ));
    }

    if text.contains('*') {
        let help = "use `{name}` for one segment, `**` for the rest of the path, or `/TEXT*` for a \
                    prefix match";
        return Err(PatternError::new(
            codes::BAD_CAPTURE,
            all,
            format!("invalid path segment `{text}`"),
            help,
        ));
    }

    if let Some(name) = text.strip_prefix(':') {
        return Err(PatternError::new(
            codes::BAD_CAPTURE,
            all,
            format!("unsupported capture syntax `{text}`"),
            format!("use `{{{name}}}`"),
        ));
    }

    if text.is_empty() && !last {
        return Err(PatternError::new(
            codes::BAD_PATH,
            all,
            "the path contains consecutive slashes",
            "use a single slash; consecutive slashes are merged before matching",
        ));
    }

    let literal = normalise(text, is_segment_byte, SEGMENT_DECODED)?;
    if literal == "." || literal == ".." {
        return Err(PatternError::new(
            codes::BAD_PATH,
            all,
            format!(
                "the `{text}` segment can never match, because dot segments are resolved before \
                 matching"
            ),
            "use the resolved path instead",
        ));
    }

    Ok(PathSegment::Literal(literal.into()))
}

/// Returns whether RFC 3986 allows the byte in a segment without encoding.
fn is_segment_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@".contains(&byte)
}

/// Normalises a text as requests are: letters, digits and bytes in `decoded` are decoded; bytes
/// that `allowed` rejects are encoded with capital hex digits.
fn normalise(text: &str, allowed: fn(u8) -> bool, decoded: &[u8]) -> Result<String, PatternError> {
    let mut literal = String::with_capacity(text.len());
    let bytes = text.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        let byte = bytes[at];
        if byte == b'%' {
            let Some(escaped) = crate::percent::escaped_byte(&bytes[at + 1..]) else {
                return Err(PatternError::new(
                    codes::BAD_PATH,
                    at..at + 1,
                    "invalid percent-encoding: `%` must be followed by two hexadecimal digits",
                    "use %25 for a literal percent sign",
                ));
            };

            let code = &text[at + 1..at + 3];
            match escaped {
                b'/' | b'\\' | 0..=31 | 127 => {
                    let help = "match this segment with `{name}` or `**` instead; by default, \
                                requests with this escape in their path are rejected";
                    return Err(PatternError::new(
                        codes::BAD_PATH,
                        at..at + 3,
                        format!("`%{code}` cannot be matched literally"),
                        help,
                    ));
                }
                byte if byte.is_ascii_alphanumeric() || decoded.contains(&byte) => {
                    literal.push(char::from(byte))
                }
                _ => {
                    literal.push('%');
                    literal.push_str(&code.to_ascii_uppercase());
                }
            }

            at += 3;
        } else if !byte.is_ascii() {
            literal.push_str(&format!("%{byte:02X}"));
            at += 1;
        } else if allowed(byte) {
            literal.push(char::from(byte));
            at += 1;
        } else {
            let message = format!(
                "`{}` is not allowed in a path",
                char::from(byte).escape_default()
            );
            return Err(PatternError::new(
                codes::BAD_PATH,
                at..at + 1,
                message,
                format!("percent-encode it as %{byte:02X}"),
            ));
        }
    }

    Ok(literal)
}

/// A parsed path template, with the name of each capture and its byte range in the text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ParsedPathTemplate {
    pub template: crate::PathTemplate,
    pub captures: Vec<(Arc<str>, Range<usize>)>,
}

/// Parses a path with captures in braces. With `query`, a `?` is allowed.
pub fn parse_path_template(text: &str, query: bool) -> Result<ParsedPathTemplate, PatternError> {
    if !text.starts_with('/') {
        return Err(PatternError::new(
            codes::BAD_TEXT,
            0..text.len(),
            "the path must start with a slash",
            format!("use /{text}"),
        ));
    }

    let mut parts = Vec::new();
    let mut captures = Vec::new();
    let mut at = 0;
    while at < text.len() {
        let left = &text[at..];
        if let Some(inner) = left.strip_prefix('{') {
            let Some(end) = inner.find('}') else {
                return Err(PatternError::new(
                    codes::BAD_CAPTURE,
                    at..text.len(),
                    "missing closing brace in capture",
                    "add `}`",
                ));
            };

            // The check of the route finds out which names are values of the caller, and whether
            // they are allowed.
            let name = &inner[..end];
            if let Some(meant) = super::meant_placeholder(name)
                .filter(|meant| meant.starts_with("{claim.") && *meant != left[..end + 2])
                && !is_capture_name(name)
            {
                return Err(PatternError::new(
                    codes::BAD_CAPTURE,
                    at..at + end + 2,
                    format!("invalid placeholder `{name}`"),
                    format!("use {meant}"),
                ));
            }

            let name = if crate::ValueTemplatePart::from_prefixed_name(name).is_some() {
                name.into()
            } else {
                capture_name(name, at + 1)?
            };

            captures.push((Arc::clone(&name), at..at + end + 2));
            parts.push(PathTemplatePart::Capture(name));
            at += end + 2;
        } else {
            let end = left.find('{').unwrap_or(left.len());
            if let (Some(mark), false) = (left[..end].find('?'), query) {
                let help = "set query parameters in `request.query.set` or in a redirect's `to`; \
                            use %3F for a literal question mark";
                return Err(PatternError::new(
                    codes::BAD_PATH,
                    at + mark..at + mark + 1,
                    "`?` is not allowed in a path",
                    help,
                ));
            }

            let allowed = |byte: u8| byte == b'/' || is_segment_byte(byte);
            let allowed_with_query =
                |byte: u8| byte == b'?' || byte == b'/' || is_segment_byte(byte);
            let literal = normalise(
                &left[..end],
                if query { allowed_with_query } else { allowed },
                b"-._~",
            )
            .map_err(|error| error.shifted(at))?;
            parts.push(PathTemplatePart::Literal(literal.into()));
            at += end;
        }
    }

    Ok(ParsedPathTemplate {
        template: crate::PathTemplate(parts),
        captures,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(text: &str, expected: &str) {
        let found = match parse_path(text) {
            Ok(pattern) => pattern.to_string(),
            Err(error) => format!("{} at `{}`", error.code, &text[error.range]),
        };
        assert_eq!(found, expected, "{text}");
    }

    #[test]
    fn a_path_has_literals_captures_and_a_catch_all() {
        check("/", "/");
        check("/v1", "/v1");
        check("/v1/", "/v1/");
        check("/v1/{id}/x", "/v1/{id}/x");
        check("/v1/**", "/v1/**");
        check("/{all=**}", "/{all=**}");
        check("/v1/%41d*", "/v1/Ad*");
        check("/v1/*", "/v1/*");
        check("/ad{rest=*}", "/ad{rest=*}");
    }

    #[test]
    fn literals_are_normalised_like_requests() {
        check("/%7Euser/%41b%20c", "/~user/Ab%20c");
        check("/ü", "/%C3%BC");
        check("/a%3ab", "/a:b");
        check("/a%20b", "/a%20b");
        check("/a:b@c", "/a:b@c");
    }

    #[test]
    fn a_literal_that_no_request_can_contain_is_an_error() {
        check("/a//b", "E1204 at ``");
        check("/a/./b", "E1204 at `.`");
        check("/a/%2e%2E", "E1204 at `%2e%2E`");
        check("/a%2Fb", "E1204 at `%2F`");
        check("/a%5cb", "E1204 at `%5c`");
        check("/a%00", "E1204 at `%00`");
        check("/a%2", "E1204 at `%`");
        check("/a?b=c", "E1204 at `?b=c`");
        check("/a#b", "E1204 at `#b`");
        check("/a|b", "E1204 at `|`");
        check("/a\\b", "E1204 at `\\`");
    }

    #[test]
    fn captures_are_whole_segments_with_a_name() {
        check("/{}", "E1205 at ``");
        check("/{a-b}", "E1205 at `a-b`");
        check("/{1}", "E1205 at `1`");
        check("/x{a}", "E1205 at `x{a}`");
        check("/{a}{b}", "E1205 at `{a}{b}`");
        check("/{a}/{a}", "E1205 at `{a}`");
        check("/{a}/{a=**}", "E1205 at `{a=**}`");
        check("/**/x", "E1205 at `**`");
        check("/*/x", "E1205 at `*`");
        check("/a*/b", "E1205 at `a*`");
        check("/a**", "E1205 at `a**`");
        check("/a{=*}", "E1205 at ``");
        check("/:id", "E1205 at `:id`");
    }

    #[test]
    fn a_template_is_literals_and_captures() {
        let check = |text: &str, expected: &str| {
            let found = match parse_path_template(text, false) {
                Ok(template) => format!("{:?}", template.template.0),
                Err(error) => format!("{} at `{}`", error.code, &text[error.range]),
            };
            assert_eq!(found, expected, "{text}");
        };

        check(
            "/v2/{a}.x",
            r#"[Literal("/v2/"), Capture("a"), Literal(".x")]"#,
        );
        check("/", r#"[Literal("/")]"#);
        check("v2", "E1120 at `v2`");
        check("/{a", "E1205 at `{a`");
        check("/{a b}", "E1205 at `a b`");
        check("/a?b", "E1204 at `?`");
        check("/a b", "E1204 at ` `");
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(text in ".{0,16}", tail in "[/{}*%a.?]{0,16}") {
            for text in [format!("/{text}"), format!("/{tail}")] {
                let _ = (parse_path(&text), parse_path_template(&text, true));
            }

            let _ = (
                super::super::parse_match(&text),
                super::super::parse_match(&tail),
                super::super::parse_inline_limit(&text, &mut Default::default()),
            );
        }

        #[test]
        fn a_normalised_pattern_is_read_back_the_same(
            segments in prop::collection::vec("[a-z~%:]{1,6}", 1..4),
        ) {
            let text = format!("/{}", segments.join("/"));
            if let Ok(pattern) = parse_path(&text) {
                let again = pattern.to_string();
                prop_assert_eq!(parse_path(&again), Ok(pattern));
            }
        }
    }
}
