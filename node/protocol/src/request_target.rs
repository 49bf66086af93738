//! Normalises a request's path before anything is decided by it.
//!
//! Routes, deny rules and limits match the normal form, and the endpoint receives the same bytes,
//! so that no spelling of a path is matched as one and served as another. There is one exception: a
//! character that a segment may contain unescaped, such as `:`, is matched unescaped and sent as it
//! came, because some endpoints tell `%3A` from `:`.
//!
//! In the normal form, unreserved characters are not escaped (RFC 3986, section 6.2.2), all other
//! escapes are in upper case, and everything that a URI may not contain is escaped, including a
//! percent sign that begins no escape. There are no dot segments, and no empty segments except the
//! last. Bytes that are not UTF-8 stay escaped.
//!
//! Escaped slashes, semicolons, double escapes and merged slashes are flagged, and the matched
//! route decides whether to allow them. An ambiguous path, which an endpoint could interpret as a
//! different path, is an error. Only a `transparent` (pass-through) route accepts such a path, and
//! `readings` lists its interpretations for that route.

mod host;
mod path_normaliser;
mod query;
mod readings;

pub(crate) use host::scan_normal_host;
pub use host::{RequestHost, parse_host};
pub use query::{
    RawTarget, edit_query, escape_query, filter_query, mask_parameters, query_values,
    with_raw_query,
};
pub use query::{has_other_spelling, push_encoded, unescape};
pub use readings::{PathReadings, StableStart, merge_slashes, normalise_leniently};

use self::path_normaliser::{DotSegments, RepeatedSlashes, normalise_path, scan_normal};
use config::{PathTemplate, PathTemplatePart};
use std::{borrow::Cow, error::Error, fmt};

/// A path in normal form: begins with a slash, is ASCII, and normalises to itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NormalPath<'a> {
    /// The normalised path. It is borrowed if the request's path was already in normal form.
    pub text: Cow<'a, str>,
    /// The path for matching, with needless escapes such as `%3A` for `:` decoded. `None` if the
    /// path has no such escapes.
    pub unescaped: Option<Box<str>>,
    /// Whether the path contains `%2F` or `%5C`.
    pub encoded_slash: bool,
    /// Whether the path contains `;` or `%3B`.
    pub semicolon: bool,
    /// Whether the path contained `//`, which was merged into one slash.
    pub double_slash: bool,
    /// Whether the path contains a double escape, such as `%252F`.
    pub double_escape: bool,
}

impl<'a> NormalPath<'a> {
    /// Wraps one of the ways in which an endpoint may interpret a path ([`PathReadings`]), so that
    /// it is matched unchanged.
    pub fn from_reading(reading: &'a str) -> Self {
        Self {
            text: reading.into(),
            unescaped: None,
            encoded_slash: false,
            semicolon: false,
            double_slash: false,
            double_escape: false,
        }
    }

    /// Returns the form of the path that routes and rate limits are matched against, with needless
    /// escapes decoded.
    #[inline]
    pub fn match_text(&self) -> &str {
        self.unescaped.as_deref().unwrap_or(&self.text)
    }

    /// The rest of the path, as the endpoint receives it, after the segments of `prefix`. `None` if
    /// the path does not begin with them.
    pub fn strip_prefix(&self, prefix: &str) -> Option<&str> {
        let rest = strip_prefix(self.match_text(), prefix)?;
        if self.unescaped.is_none() || rest == "/" {
            return Some(rest);
        }

        // Both texts have the same slashes, and the rest begins with one.
        let slashes = rest.bytes().filter(|byte| *byte == b'/').count();
        self.text
            .rmatch_indices('/')
            .nth(slashes - 1)
            .map(|(at, _)| &self.text[at..])
    }
}

/// Why a path or a host is refused. The error is always the caller's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TargetError {
    /// The path does not begin with a slash.
    Relative,
    /// A space or a control character in a path, or an escaped control character.
    Control,
    Backslash,
    /// A dot, a slash or a control character in more bytes than UTF-8 allows.
    Encoding,
    /// An escaped percent sign that would make an escape of a reserved character if it were
    /// unescaped once more.
    DoubleEncoding,
    /// A `..` that leads above the root.
    AboveRoot,
    /// A dot segment that only some endpoints recognise: `..;`, `..%2F`.
    HiddenDots,
    Query,
    Fragment,
    /// A template names a capture that the route's path does not have.
    Capture,
    HostEmpty,
    /// The host is longer than 255 bytes.
    HostLength,
    /// The host is neither a valid DNS name nor an IP address.
    HostName,
    Userinfo,
    Port,
}

impl TargetError {
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Relative => "the path must start with a slash",
            Self::Control => "the path contains a space or a control character",
            Self::Backslash => "the path contains a backslash",
            Self::Encoding => {
                "the path contains an overlong UTF-8 encoding of a dot, a slash or a control \
                 character"
            }
            Self::DoubleEncoding => "the path contains a double-encoded reserved character",
            Self::AboveRoot => "the path traverses above the root",
            Self::HiddenDots => {
                "the path contains an ambiguous dot segment, such as `..;` or `..%2F`"
            }
            Self::Query => "the path contains a question mark",
            Self::Fragment => "the path contains a fragment",
            Self::Capture => "the path references a capture that the route does not define",
            Self::HostEmpty => "the host is empty",
            Self::HostLength => "the host is longer than 255 bytes",
            Self::HostName => "the host is not a valid hostname or IP address",
            Self::Userinfo => "the host must not include a username",
            Self::Port => "invalid port in the host: expected a number from 1 to 65535",
        }
    }
}

impl fmt::Display for TargetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Error for TargetError {}

/// Normalises a path. A path in normal form without escapes takes one scan and no allocation.
///
/// The result is never longer than a path that is valid by RFC 3986. Each byte that a URI may not
/// contain grows to three.
#[inline]
pub fn normalise(path: &str) -> Result<NormalPath<'_>, TargetError> {
    match scan_normal(path.as_bytes()) {
        Some(semicolon) => Ok(NormalPath {
            text: Cow::Borrowed(path),
            unescaped: None,
            encoded_slash: false,
            semicolon,
            double_slash: false,
            double_escape: false,
        }),
        None => normalise_path(path, DotSegments::Resolve, RepeatedSlashes::Merge),
    }
}

/// Whether all endpoints read the path alike: it is in normal form, and has no escape and no
/// semicolon.
pub fn is_plain(path: &str) -> bool {
    scan_normal(path.as_bytes()) == Some(false)
}

/// Normalises a path without merging repeated slashes, for a route that keeps them.
pub fn normalise_keeping_slashes(path: &str) -> Result<NormalPath<'static>, TargetError> {
    normalise_path(path, DotSegments::Resolve, RepeatedSlashes::Keep)
}

/// Fills in a path template. Captures come from a path in normal form and are inserted unchanged.
///
/// If an empty capture leaves two slashes side by side, they become one. Repeated slashes within a
/// capture stay if `keep_slashes` is set. A capture can add no dot segment, query or fragment: that
/// is an error.
pub fn render_template<'a>(
    template: &PathTemplate,
    keep_slashes: bool,
    lookup: impl Fn(&str) -> Option<&'a str>,
) -> Result<String, TargetError> {
    let mut path = String::with_capacity(64);
    let mut was_empty = false;
    for part in &template.0 {
        match part {
            PathTemplatePart::Literal(text) => {
                let meets = was_empty && path.ends_with('/');
                path.push_str(if meets {
                    text.strip_prefix('/').unwrap_or(text)
                } else {
                    text
                });
            }
            PathTemplatePart::Value(_) => return Err(TargetError::Capture),
            PathTemplatePart::Capture(name) => {
                let capture = lookup(name).ok_or(TargetError::Capture)?;
                was_empty = capture.is_empty();
                path.push_str(capture);
            }
        }
    }

    match scan_normal(path.as_bytes()) {
        Some(_) => Ok(path),
        None => Ok(normalise_path(
            &path,
            DotSegments::Refuse,
            if keep_slashes {
                RepeatedSlashes::Keep
            } else {
                RepeatedSlashes::Merge
            },
        )?
        .text
        .into_owned()),
    }
}

/// Removes whole segments from the beginning of a path. `None` if the path does not begin with
/// them.
pub fn strip_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    match path.strip_prefix(prefix.trim_end_matches('/'))? {
        "" => Some("/"),
        rest => rest.starts_with('/').then_some(rest),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        path_normaliser::{PATH_BYTES, PathByte},
        *,
    };
    use proptest::prelude::*;

    /// `expected` is the normal form, followed by a space and the flags `S`, `;` and `2`, or the
    /// error.
    fn check(path: &str, expected: &str) {
        let found = match normalise(path) {
            Ok(NormalPath {
                text,
                encoded_slash: false,
                semicolon: false,
                double_escape: false,
                ..
            }) => text.into_owned(),
            Ok(NormalPath {
                text,
                encoded_slash,
                semicolon,
                double_escape,
                ..
            }) => {
                let flags = [(encoded_slash, "S"), (semicolon, ";"), (double_escape, "2")];
                format!(
                    "{text} {}",
                    flags
                        .iter()
                        .filter(|(on, _)| *on)
                        .map(|(_, flag)| *flag)
                        .collect::<String>()
                )
            }
            Err(error) => format!("{error:?}"),
        };
        assert_eq!(found, expected, "{path:?}");
    }

    #[test]
    fn a_plain_path_is_borrowed() {
        for path in [
            "/",
            "/a",
            "/a/",
            "/a/b.c/.well-known/...",
            "/~x/a_b-c/@:!$&'()*+,=",
            "/a;v=1/b",
            "/.a",
            "/..a/b..",
            "/a/.;x",
        ] {
            let borrowed = matches!(
                normalise(path),
                Ok(NormalPath { text: Cow::Borrowed(text), .. }) if text == path
            );
            assert_eq!(borrowed, path != "/a/.;x", "{path}");
        }
    }

    #[test]
    fn every_spelling_has_one_normal_form() {
        check("/%61%2D%2e%5F%7e", "/a-._~");
        check("/%c3%a9/%3a%20", "/%C3%A9/%3A%20");
        check("/é", "/%C3%A9");
        check("/a|b/[c]", "/a%7Cb/%5Bc%5D");
        check("//a///b//", "/a/b/");
        check("/./a/./b/.", "/a/b/");
        check("/a/../b", "/b");
        check("/a/b/..", "/a/");
        check("/a/..", "/");
        check("/a//../b", "/b");
        check("/a/%2e%2E/b", "/b");
        check("/a/.%2e/b", "/b");
        check("/...", "/...");
        check("/a/..b/.c", "/a/..b/.c");
        check("/100%25", "/100%25");
        check("/50%25off", "/50%25off");
        check("/%2541", "/%2541");
    }

    #[test]
    fn a_percent_sign_that_begins_no_escape_is_escaped() {
        check("/100%", "/100%25");
        check("/50%off", "/50%25off");
        check("/%4/%zz/%+1", "/%254/%25zz/%25+1");
        check("/%%41", "/%25A");

        // An endpoint that unescapes twice would see a slash.
        check("/%%32F", "/%252F 2");
    }

    #[test]
    fn bytes_that_are_not_utf8_stay_escaped() {
        check("/caf%E9", "/caf%E9");
        check("/%e9t%e9/%ff", "/%E9t%E9/%FF");
        check("/%c3/%a9", "/%C3/%A9");

        // GBK and Shift-JIS.
        check("/%c0%b4/%83%5C%83%5c", "/%C0%B4/%83%5C%83%5C S");
    }

    #[test]
    fn repeated_slashes_are_kept_for_routes_that_want_them() {
        for (path, merged, kept) in [
            ("/a//b", "/a/b", "/a//b"),
            ("//a///b//", "/a/b/", "//a///b//"),
            ("/a//../b", "/b", "/a/b"),
            ("/a/.//b", "/a/b", "/a//b"),
            ("/a/../b/./c", "/b/c", "/b/c"),
        ] {
            let normal = normalise(path).expect("a path");
            let slashes = normalise_keeping_slashes(path).expect("a path");
            assert_eq!(
                (&*normal.text, normal.double_slash, &*slashes.text),
                (merged, path.contains("//"), kept),
                "{path}"
            );
        }
    }

    #[test]
    fn needless_escapes_are_matched_unescaped_and_sent_unchanged() {
        for (path, matched, rest) in [
            ("/a:b/%40c%20d", "/a:b/@c%20d", Some("/%40c%20d")),
            ("/a%3ab/c%2Cd/", "/a:b/c,d/", Some("/c%2Cd/")),
            ("/a%3Ab", "/a:b", Some("/")),
            ("/a%253Ab", "/a%253Ab", None),
            ("/a%3Bb%24", "/a%3Bb$", None),
        ] {
            let path = normalise(path).expect("a path");
            assert_eq!(
                (path.match_text(), path.strip_prefix("/a:b/")),
                (matched, rest)
            );
        }
    }

    #[test]
    fn spellings_that_the_route_decides_about_are_flagged_and_kept() {
        check("/a%2fb", "/a%2Fb S");
        check("/a%5cb", "/a%5Cb S");
        check("/a;v=1", "/a;v=1 ;");
        check("/a%3bv", "/a%3Bv ;");
        check("/a%2Fb;c", "/a%2Fb;c S;");
        check("/a;x/../b", "/b");
        check("/a%2fx/../b;", "/b; ;");
        check("/%252F", "/%252F 2");
        check("/%255c", "/%255c 2");
        check("/%25252F", "/%25252F 2");
        check("/%25%32%66", "/%252f 2");
        check("/a%252eb", "/a%252eb 2");
    }

    #[test]
    fn ambiguous_paths_are_refused() {
        for (path, error) in [
            ("", TargetError::Relative),
            ("*", TargetError::Relative),
            ("a/b", TargetError::Relative),
            ("%2Fa", TargetError::Relative),
            ("/a\\b", TargetError::Backslash),
            ("/a\0", TargetError::Control),
            ("/a b", TargetError::Control),
            ("/a\r\nb", TargetError::Control),
            ("/a%00", TargetError::Control),
            ("/a%0d%0a", TargetError::Control),
            ("/a%7f", TargetError::Control),
            ("/%c0%af", TargetError::Encoding),
            ("/%c0%ae%c0%ae/", TargetError::Encoding),
            ("/%c1%9c", TargetError::Encoding),
            ("/%e0%80%af", TargetError::Encoding),
            ("/%f0%80%80%ae", TargetError::Encoding),
            ("/%c0%80", TargetError::Encoding),
            ("/%252e", TargetError::DoubleEncoding),
            ("/%252e%252E/a", TargetError::DoubleEncoding),
            ("/a/..%252fb", TargetError::DoubleEncoding),
            ("/%25252e", TargetError::DoubleEncoding),
            ("/%2500", TargetError::DoubleEncoding),
            ("/%250a", TargetError::DoubleEncoding),
            ("/..", TargetError::AboveRoot),
            ("/a/../../b", TargetError::AboveRoot),
            ("//..", TargetError::AboveRoot),
            ("/%2e%2e", TargetError::AboveRoot),
            ("/a/..;/b", TargetError::HiddenDots),
            ("/a/.;x/b", TargetError::HiddenDots),
            ("/a/..%3b/b", TargetError::HiddenDots),
            ("/a/%2e%2e;x", TargetError::HiddenDots),
            ("/a/..%2fb", TargetError::HiddenDots),
            ("/a/b%5c..", TargetError::HiddenDots),
            ("/a?b", TargetError::Query),
            ("/a#b", TargetError::Fragment),
        ] {
            check(path, &format!("{error:?}"));
        }
    }

    fn template(text: &str) -> PathTemplate {
        let parts =
            text.split_inclusive(['{', '}'])
                .filter_map(|part| match part.strip_suffix('}') {
                    Some(name) => Some(PathTemplatePart::Capture(name.into())),
                    None => Some(part.trim_end_matches('{'))
                        .filter(|part| !part.is_empty())
                        .map(|part| PathTemplatePart::Literal(part.into())),
                });
        PathTemplate(parts.collect())
    }

    #[test]
    fn a_capture_cannot_change_the_structure_of_its_template() {
        for (text, capture, expected) in [
            ("/v2/{x}", "a%2Fb", Ok("/v2/a%2Fb")),
            ("/v2/{x}", "", Ok("/v2/")),
            ("/v2/{x}/end", "", Ok("/v2/end")),
            ("/v2{x}", "/a/b", Ok("/v2/a/b")),
            ("/v2/{x}", "/a", Ok("/v2/a")),
            ("/v2/.{x}", ".", Err(TargetError::HiddenDots)),
            ("/v2/{x}.", "", Err(TargetError::HiddenDots)),
            ("/v2/{x}", "..", Err(TargetError::HiddenDots)),
            ("{x}", "a", Err(TargetError::Relative)),
            ("/{x}", "a?b", Err(TargetError::Query)),
            ("/{x}", "a#b", Err(TargetError::Fragment)),
            ("/{x}", "a\r\nb", Err(TargetError::Control)),
            ("/{y}", "a", Err(TargetError::Capture)),
        ] {
            let found = render_template(&template(text), false, |name| {
                (name == "x").then_some(capture)
            });
            assert_eq!(
                found,
                expected.map(str::to_string),
                "{text} with {capture:?}"
            );
        }
    }

    #[test]
    fn a_prefix_is_stripped_by_whole_segments() {
        for (path, prefix, expected) in [
            ("/api/users", "/api", Some("/users")),
            ("/api/users", "/api/", Some("/users")),
            ("/api", "/api", Some("/")),
            ("/api/", "/api", Some("/")),
            ("/apis", "/api", None),
            ("/a", "/", Some("/a")),
            ("/a", "", Some("/a")),
            ("/b", "/a", None),
        ] {
            assert_eq!(
                strip_prefix(path, prefix),
                expected,
                "{path} without {prefix}"
            );
        }
    }

    /// Paths made of the pieces that are treated specially.
    fn any_path() -> impl Strategy<Value = String> {
        let piece = prop_oneof![
            4 => "[a-z0-9]{1,3}",
            4 => Just("/".to_string()),
            2 => Just(".".to_string()),
            1 => Just(";".to_string()),
            2 => "%[0-9a-fA-F]{2}",
            1 => "%25[0-9a-fA-F]{2}",
            1 => prop::sample::select(vec![
                "%2e", "%2F", "%5c", "%3b", "%c3%a9", "é", "|", "\"", "%",
            ])
            .prop_map(String::from),
            1 => any::<char>().prop_map(String::from),
        ];

        prop::collection::vec(piece, 0..24).prop_map(|pieces| format!("/{}", pieces.concat()))
    }

    proptest! {
        #[test]
        fn the_normal_form_is_its_own_normal_form(path in any_path()) {
            if let Ok(once) = normalise(&path) {
                let text = once.text.clone();
                let twice = normalise(&text).expect("a normal form is not refused");

                // Merged slashes are not visible any more.
                prop_assert_eq!(
                    NormalPath {
                        double_slash: false,
                        ..once
                    },
                    twice
                );
            }
        }

        #[test]
        fn the_normal_form_is_what_a_strict_parser_takes(path in any_path()) {
            if let Ok(NormalPath { text, .. }) = normalise(&path) {
                prop_assert!(text.starts_with('/'));
                prop_assert!(!text.contains("//"));
                prop_assert!(
                    !text
                        .split('/')
                        .any(|segment| segment == "." || segment == "..")
                );
                prop_assert!(
                    text.bytes().all(|byte| byte.is_ascii_alphanumeric()
                        || b"/-._~!$&'()*+,;=:@%".contains(&byte))
                );

                let foreign = path
                    .bytes()
                    .filter(|byte| {
                        matches!(
                            PATH_BYTES[*byte as usize],
                            PathByte::Foreign | PathByte::Percent
                        )
                    })
                    .count();
                prop_assert!(text.len() <= path.len() + 2 * foreign);
            }
        }

        #[test]
        fn the_scan_agrees_with_the_full_normalisation(path in any_path()) {
            if scan_normal(path.as_bytes()).is_some() {
                let short = normalise(&path).expect("a plain path is not refused");
                prop_assert_eq!(
                    Ok(short),
                    normalise_path(&path, DotSegments::Resolve, RepeatedSlashes::Merge)
                );
            }
        }

        #[test]
        fn no_path_causes_a_panic(path in any::<String>()) {
            let _ = normalise(&path);
            let _ = parse_host(&path);
        }
    }
}
