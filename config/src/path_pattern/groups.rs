//! Makes the named groups of a route's `path_regex` available as path captures.

use crate::{PathPattern, RequestVariable, percent};
use regex::Regex;
use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

/// The characters whose percent escapes are decoded for route matching. Endpoints get them as the
/// caller sent them.
const MATCHED_UNESCAPED: &[u8] = b":@!$&'()*+,=";

#[derive(Clone, Debug)]
pub struct PathGroups {
    regex: Regex,
    pub(super) names: Vec<Arc<str>>,
}

impl PathGroups {
    /// Collects the named groups of a `path_regex` that can be used as captures. Groups named like
    /// a capture of `path`, or like a reserved placeholder such as `{host}`, are left out. `None`
    /// if no group remains.
    pub fn new(regex: &Regex, path: &PathPattern) -> Option<Self> {
        let is_free = |name: &&str| {
            RequestVariable::from_name(name).is_none_or(RequestVariable::yields_to_groups)
                && !path.capture_names().any(|own| own == *name)
        };

        let names: Vec<Arc<str>> = regex
            .capture_names()
            .flatten()
            .filter(is_free)
            .map(Arc::from)
            .collect();

        (!names.is_empty()).then(|| Self {
            regex: regex.clone(),
            names,
        })
    }

    /// Returns the text of the regex group `name`, percent-encoded as in `path`; empty if the group
    /// takes no part in the match. `None` if it begins or ends within a percent escape, because
    /// adjacent text in a template could then form a different escape.
    pub(super) fn capture<'a>(&self, path: &'a str, name: &str) -> Option<&'a str> {
        self.names.iter().find(|own| ***own == *name)?;
        if !path.contains('%') {
            return Some(
                self.regex
                    .captures(path)?
                    .name(name)
                    .map_or("", |group| group.as_str()),
            );
        }

        let (matched, offsets) = as_matched(path);
        let Some(group) = self.regex.captures(&matched)?.name(name) else {
            return Some("");
        };

        path.get(offsets[group.start()]?..offsets[group.end()]?)
    }
}

/// Returns what follows the first `length` bytes of `text`, counted in the unescaped form that
/// routes match.
pub(super) fn after_matched(text: &str, length: usize) -> Option<&str> {
    let at = if text.contains('%') {
        (*as_matched(text).1.get(length)?)?
    } else {
        length
    };
    text.get(at..)
}

/// Returns the path as it is decoded for route matching, and for each offset in it the offset in
/// `path` (`None` within an escape).
fn as_matched(path: &str) -> (String, Vec<Option<usize>>) {
    let (mut matched, mut offsets, mut at) = (
        String::with_capacity(path.len()),
        Vec::with_capacity(path.len() + 1),
        0,
    );
    while let Some(next) = path[at..].chars().next() {
        let escaped = if next == '%' {
            percent::escaped_byte(&path.as_bytes()[at + next.len_utf8()..])
        } else {
            None
        };

        let length = if escaped.is_some() {
            3
        } else {
            next.len_utf8()
        };

        offsets.push(Some(at));
        match escaped.filter(|byte| MATCHED_UNESCAPED.contains(byte)) {
            Some(byte) => matched.push(char::from(byte)),
            None => matched.push_str(&path[at..at + length]),
        }

        offsets.resize(matched.len(), None);
        at += length;
    }

    offsets.push(Some(at));
    (matched, offsets)
}

impl PartialEq for PathGroups {
    fn eq(&self, other: &Self) -> bool {
        self.regex.as_str() == other.regex.as_str()
    }
}

impl Eq for PathGroups {}

impl Hash for PathGroups {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.regex.as_str().hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_has_the_escapes_of_the_path_and_splits_none() {
        let any = PathPattern {
            segments: Vec::new(),
            catch_all: Some(crate::CatchAll("".into())),
            rest_begins: None,
            groups: None,
        };

        for (regex, path, expected) in [
            ("^/(?<a>.+)/$", "/x/y/", Some("x/y")),
            ("^/@(?<a>.+)$", "/%40me%3Ay%20z", Some("me%3Ay%20z")),
            ("^/x(?<a>y)?$", "/x", Some("")),
            ("^/(?<a>..).*$", "/%20", None),
        ] {
            let groups =
                PathGroups::new(&Regex::new(regex).expect("an expression"), &any).expect("a group");
            assert_eq!(groups.capture(path, "a"), expected, "{regex} {path}");
        }
    }
}
