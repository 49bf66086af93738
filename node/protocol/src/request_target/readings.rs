//! Lists the ways in which an endpoint may interpret a path that is forwarded without
//! normalisation.
//!
//! Servers decode, truncate and resolve paths in different orders, and a request may pass through
//! several servers. So each transformation is applied to the results of all others, until no new
//! path appears. All results use the percent-encoding that routes match against: see [`respelled`].

use super::{
    NormalPath, TargetError,
    path_normaliser::{
        NEEDLESSLY_ESCAPED, PATH_BYTES, PathByte, hides_overlong, hides_reserved, push_escape,
    },
};
use config::percent::escaped_byte;
use std::borrow::Cow;

/// The limit on the number of ways in which endpoints may interpret one request path.
const READINGS_MAX: usize = 256;
/// The limit on the total size of all interpretations of one request path, in bytes.
const BYTES_MAX: usize = 512 << 10;

/// The transformations that servers may apply to a path, such as decoding escapes or merging
/// slashes. Each returns `None` for no change.
const STEPS: [fn(&str) -> Option<String>; 15] = [
    |path| decoded(path, is_unreserved),
    |path| decoded(path, |byte| byte == b'/'),
    |path| decoded(path, |byte| byte == b'\\'),
    |path| decoded(path, |byte| byte == b';'),
    |path| decoded(path, |byte| byte == b'%'),
    with_short_escapes,
    |path| path.contains('\\').then(|| path.replace('\\', "/")),
    without_parameters,
    // Some servers take all that follows a semicolon for parameters.
    |path| path.split_once(';').map(|(start, _)| start.into()),
    |path| {
        path.contains("//").then(|| {
            String::from_utf8(merge_slashes(path.as_bytes())).expect("only slashes are left out")
        })
    },
    |path| Some(resolved(path)?.text),
    // Go and Python leave no slash where the last segment was a dot segment.
    |path| {
        if path.ends_with('/') {
            return None;
        }

        resolved(path)?
            .text
            .strip_suffix('/')
            .filter(|rest| !rest.is_empty())
            .map(Into::into)
    },
    // Parsers of URLs take the first segment for a host.
    |path| {
        path.strip_prefix("//")
            .map(|rest| rest.trim_start_matches('/'))
            .map(|rest| rest.find('/').map_or("/", |at| &rest[at..]).into())
    },
    // They also skip tabs and line ends, and programs in C stop at a NUL.
    without_controls,
    |path| {
        escapes(path)
            .find(|(_, byte)| byte.is_ascii_control())
            .map(|(at, _)| path[..at].into())
    },
];

#[derive(Debug)]
pub struct PathReadings {
    /// All ways in which endpoints may interpret the request path. The first is the path without
    /// any transformation. Each begins with a slash.
    pub all: Vec<String>,
    /// Whether a `..` in any interpretation of the request path leads above the root.
    pub leaves_root: bool,
}

impl PathReadings {
    /// Lists the ways in which endpoints may read a path. Returns `None` if they exceed
    /// `READINGS_MAX` or `BYTES_MAX`.
    pub fn from_path(path: &str) -> Option<Self> {
        let mut all = vec![respelled(path)];
        let mut bytes = 0;
        let mut next = 0;
        while next < all.len() {
            for step in STEPS {
                let Some(reading) = step(&all[next]).filter(|reading| !all.contains(reading))
                else {
                    continue;
                };

                bytes += reading.len();
                if all.len() == READINGS_MAX || bytes > BYTES_MAX {
                    return None;
                }
                all.push(reading);
            }

            next += 1;
        }

        let leaves_root = all
            .iter()
            .any(|reading| resolved(reading).is_some_and(|resolved| resolved.leaves_root));
        Some(Self { all, leaves_root })
    }
}

/// The prefix of a request path that stays the same however an endpoint decodes or normalises the
/// path. It is computed without listing all those interpretations.
pub struct StableStart {
    /// The prefix that all interpretations of the request path share: whole segments, without a
    /// trailing slash.
    pub prefix: String,
    /// Whether an endpoint may find a `..` segment in the path, depending on how it decodes it.
    pub may_climb: bool,
}

impl StableStart {
    pub fn from_path(path: &str) -> Self {
        let mut path = respelled(path);
        let may_hide_dots =
            |byte: u8| is_unreserved(byte) || byte == b'%' || byte.is_ascii_control();
        let may_climb = path.contains("..")
            || escapes(&path).any(|(_, byte)| may_hide_dots(byte))
            || with_short_escapes(&path).is_some();
        let is_stable = |segment: &&str| {
            !may_climb && !matches!(*segment, "" | ".") && !segment.contains(['%', ';', '\\'])
        };

        path.truncate(
            path.split('/')
                .skip(1)
                .take_while(is_stable)
                .map(|segment| segment.len() + 1)
                .sum(),
        );

        Self {
            prefix: path,
            may_climb,
        }
    }
}

/// Normalises a path, even one that [`normalise`](super::normalise) refuses as ambiguous. The
/// result's flags describe the whole path, including segments that a `..` removes.
pub fn normalise_leniently(path: &str) -> Result<NormalPath<'static>, TargetError> {
    if !path.starts_with('/') {
        return Err(TargetError::Relative);
    }

    let mut text = String::with_capacity(path.len());
    for (number, piece) in respelled(path).replace('\\', "%5C").split('%').enumerate() {
        let sign = if escaped_byte(piece.as_bytes()).is_some() {
            "%"
        } else {
            "%25"
        };
        text.extend([if number == 0 { "" } else { sign }, piece]);
    }

    let text = decoded(&text, is_unreserved).unwrap_or(text);
    if hides_overlong(&text) {
        return Err(TargetError::Encoding);
    }

    let merged =
        String::from_utf8(merge_slashes(text.as_bytes())).expect("only slashes are left out");
    Ok(NormalPath {
        encoded_slash: text.contains("%2F") || text.contains("%5C"),
        semicolon: text.contains(';') || text.contains("%3B"),
        double_slash: merged.len() < text.len(),
        double_escape: hides_reserved(&text).unwrap_or(true),
        unescaped: None,
        text: Cow::Owned(resolved(&merged).map_or(merged, |resolved| resolved.text)),
    })
}

pub fn merge_slashes(path: &[u8]) -> Vec<u8> {
    let mut merged = path.to_vec();
    merged.dedup_by(|byte, before| *byte == b'/' && *before == b'/');
    merged
}

/// Rewrites a path's escapes to one spelling, as routes see it: escapes are in upper case,
/// characters such as `:` and `@` are not escaped, and bytes that a URI may not contain are.
/// Backslashes, and percent signs that begin no escape, stay.
fn respelled(path: &str) -> String {
    let mut text = String::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let Some(&byte) = rest.split_off_first() {
        let escaped = if byte == b'%' {
            escaped_byte(rest)
        } else {
            None
        };

        match escaped {
            Some(escaped) => {
                rest = &rest[2..];
                if NEEDLESSLY_ESCAPED.contains(&escaped) {
                    text.push(char::from(escaped))
                } else {
                    push_escape(&mut text, escaped)
                }
            }
            None if matches!(
                PATH_BYTES[usize::from(byte)],
                PathByte::Foreign | PathByte::Control
            ) =>
            {
                push_escape(&mut text, byte)
            }
            None => text.push(char::from(byte)),
        }
    }

    text
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// The position of each escape, and the byte that it stands for.
fn escapes(path: &str) -> impl Iterator<Item = (usize, u8)> {
    path.match_indices('%')
        .filter_map(|(at, _)| Some((at, escaped_byte(&path.as_bytes()[at + 1..])?)))
}

/// Replaces the escapes of the bytes that `which` accepts. `None` if there is none.
fn replace_escapes(
    path: &str,
    which: impl Fn(u8) -> bool,
    by: impl Fn(u8) -> Option<char>,
) -> Option<String> {
    let mut text = String::new();
    let mut copied = 0;
    for (at, byte) in escapes(path).filter(|(_, byte)| which(*byte)) {
        text.push_str(&path[copied..at]);
        text.extend(by(byte));
        copied = at + 3;
    }

    // The result may have new escapes.
    (copied > 0).then(|| respelled(&(text + &path[copied..])))
}

fn decoded(path: &str, which: impl Fn(u8) -> bool) -> Option<String> {
    replace_escapes(path, which, |byte| Some(char::from(byte)))
}

fn without_controls(path: &str) -> Option<String> {
    replace_escapes(path, |byte| byte.is_ascii_control(), |_| None)
}

/// Rewrites escapes such as `%u002E` to `%2E`, as IIS reads them. Returns `None` if the path has
/// none.
fn with_short_escapes(path: &str) -> Option<String> {
    (path.contains("%u00") || path.contains("%U00"))
        .then(|| respelled(&path.replace("%u00", "%").replace("%U00", "%")))
}

/// Removes what follows a semicolon in each segment, as servlet containers do. Returns `None` if
/// there is no semicolon.
fn without_parameters(path: &str) -> Option<String> {
    let names = || {
        path.split('/')
            .map(|segment| segment.split_once(';').map_or(segment, |(name, _)| name))
    };
    path.contains(';')
        .then(|| names().collect::<Vec<_>>().join("/"))
}

struct ResolvedPath {
    text: String,
    leaves_root: bool,
}

/// Removes dot segments (RFC 3986, section 5.2.4). `None` if there is none.
fn resolved(path: &str) -> Option<ResolvedPath> {
    let is_dots = |segment: &str| matches!(segment, "." | "..");
    if !path.split('/').any(is_dots) {
        return None;
    }

    let mut text = String::with_capacity(path.len());
    let mut leaves_root = false;
    for segment in path.split('/').skip(1) {
        match (segment, text.is_empty()) {
            (".", _) => {}
            ("..", true) => leaves_root = true,
            ("..", false) => text.truncate(text.rfind('/').unwrap_or(0)),
            _ => text.extend(["/", segment]),
        }
    }

    if path.rsplit('/').next().is_some_and(is_dots) {
        text.push('/');
    }

    Some(ResolvedPath { text, leaves_root })
}

#[cfg(test)]
mod tests {
    use super::{super::normalise, *};
    use proptest::prelude::*;

    #[test]
    fn the_readings_have_what_known_servers_make_of_a_path() {
        for (sent, read) in [
            ("/public/..;/admin", "/admin"),
            ("/public/%2e%2e%2fadmin", "/admin"),
            ("/public/%252e%252e/admin", "/admin"),
            ("/public/%%32%65./admin", "/admin"),
            ("/public/%u002e./admin", "/admin"),
            ("/public\\..\\admin", "/admin"),
            ("/public/.%09./admin", "/admin"),
            ("/a%2Fb/%2e%2e/admin", "/admin"),
            ("/a//../admin", "/a/admin"),
            ("/a//../admin", "/admin"),
            ("//host/admin", "/admin"),
            ("/admin%00.png", "/admin"),
            ("/admin;/x", "/admin"),
            ("/admin/x/..", "/admin"),
            ("/admin/../public", "/admin/../public"),
            ("/%70ublic", "/%70ublic"),
        ] {
            let readings = PathReadings::from_path(sent).expect("there are few").all;
            assert!(
                readings.iter().any(|reading| reading == read),
                "{sent}: {readings:?}"
            );
        }
    }

    #[test]
    fn escapes_of_ordinary_characters_make_no_other_reading() {
        assert_eq!(
            PathReadings::from_path("/caf%c3%a9/a%20b%3a|")
                .expect("there is one")
                .all,
            ["/caf%C3%A9/a%20b:%7C"]
        );
    }

    #[test]
    fn a_path_with_too_many_readings_has_no_list() {
        assert!(PathReadings::from_path(&format!("/%{}2F", "25".repeat(30_000))).is_none());
        assert!(PathReadings::from_path("/a/%2e%2e/b;c%3Bd/e%2Ff%5Cg\\h//i%09j/%252Fk").is_none());
    }

    fn paths() -> impl Strategy<Value = String> {
        let pieces = [
            "/", "/", "a", "b", ".", "..", ";", "%2e", "%2F", "%5c", "\\", "%25", "%", "2", "e",
            "%3B", "%09", "%61", "%u00", "%3a",
        ];
        prop::collection::vec(prop::sample::select(pieces.to_vec()), 0..9)
            .prop_map(|pieces| format!("/{}", pieces.concat()))
    }

    proptest! {
        #[test]
        fn all_readings_begin_with_the_stable_start(path in paths()) {
            let start = StableStart::from_path(&path);
            for readings in PathReadings::from_path(&path).iter() {
                prop_assert!(start.may_climb || !readings.leaves_root);

                for reading in &readings.all {
                    let rest = reading.strip_prefix(&start.prefix);
                    prop_assert!(
                        reading.starts_with('/')
                            && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
                        "{reading}"
                    );
                }
            }
        }

        #[test]
        fn the_lenient_form_is_the_normal_form_where_there_is_one(path in paths()) {
            let lenient = normalise_leniently(&path).expect("it has no overlong form");
            if let Ok(normal) = normalise(&path) {
                prop_assert_eq!(lenient.match_text(), normal.match_text());
            }
        }
    }
}
