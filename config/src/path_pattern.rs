//! The pattern of paths that a route matches, and the values of its captures.

mod groups;

pub use groups::PathGroups;

use std::{fmt, sync::Arc};

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PathPattern {
    pub segments: Vec<PathSegment>,
    /// The pattern's final `**` or `{name=**}`, which matches the rest of a path.
    pub catch_all: Option<CatchAll>,
    /// For a pattern that ends in `TEXT*`: the text with which the rest of the path has to begin
    /// after its slash. Set only together with `catch_all`.
    pub rest_begins: Option<Arc<str>>,
    /// Further captures: the named groups of the route's `path_regex`.
    pub groups: Option<Arc<PathGroups>>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum PathSegment {
    Literal(Arc<str>),
    Capture(Arc<str>),
}

/// Matches the rest of a path, which may be empty. The name is empty for `**`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct CatchAll(pub Arc<str>);

impl PathPattern {
    /// Returns the value of a capture in a path that the pattern matches: one segment, for
    /// `{name=**}` the rest without the slash before it, for `TEXT{name=*}` what follows the text,
    /// or the text of a group.
    pub fn capture<'a>(&self, path: &'a str, name: &str) -> Option<&'a str> {
        let mut left = path.strip_prefix('/');
        for segment in &self.segments {
            let (head, tail) = split(left?);
            if matches!(segment, PathSegment::Capture(capture) if &**capture == name) {
                return Some(head);
            }
            left = tail;
        }

        if self
            .catch_all
            .as_ref()
            .is_none_or(|rest| &*rest.0 != name || name.is_empty())
        {
            return self.groups.as_ref()?.capture(path, name);
        }

        match &self.rest_begins {
            None => Some(left.unwrap_or_default()),
            Some(begins) => groups::after_matched(left?, begins.len()),
        }
    }

    /// Returns a path that this pattern matches, with `text` for each capture and for the rest.
    pub fn example(&self, text: &str) -> String {
        let segments = self.segments.iter().map(|segment| match segment {
            PathSegment::Literal(literal) => format!("/{literal}"),
            PathSegment::Capture(_) => format!("/{text}"),
        });
        segments
            .chain(
                self.catch_all
                    .as_ref()
                    .map(|_| format!("/{}{text}", self.rest_begins.as_deref().unwrap_or_default())),
            )
            .collect()
    }

    /// Returns each capture with its value in a path that the pattern matches.
    pub fn captures<'a>(&'a self, path: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.capture_names()
            .filter_map(move |name| Some((name, self.capture(path, name)?)))
    }

    pub fn capture_names(&self) -> impl Iterator<Item = &str> {
        self.segment_capture_names().chain(
            self.groups
                .iter()
                .flat_map(|groups| &groups.names)
                .map(|name| &**name),
        )
    }

    /// Returns the names of the pattern's captures, without the groups of `path_regex`.
    pub fn segment_capture_names(&self) -> impl Iterator<Item = &str> {
        let rest = self
            .catch_all
            .iter()
            .map(|rest| &*rest.0)
            .filter(|name| !name.is_empty());
        self.segments
            .iter()
            .filter_map(PathSegment::capture)
            .chain(rest)
    }
}

impl PathSegment {
    fn capture(&self) -> Option<&str> {
        match self {
            Self::Capture(name) => Some(name),
            Self::Literal(_) => None,
        }
    }
}

/// Returns the text of a literal segment, or `None` for a capture.
pub fn literal(segment: &PathSegment) -> Option<&str> {
    match segment {
        PathSegment::Literal(text) => Some(text),
        PathSegment::Capture(_) => None,
    }
}

/// Splits a path without its leading slash into the first segment and the rest.
pub(crate) fn split(path: &str) -> (&str, Option<&str>) {
    // Segments are short, so a plain loop is faster than `split_once`.
    match path.bytes().position(|byte| byte == b'/') {
        Some(slash) => (&path[..slash], Some(&path[slash + 1..])),
        None => (path, None),
    }
}

impl fmt::Display for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for segment in &self.segments {
            match segment {
                PathSegment::Literal(literal) => write!(f, "/{literal}")?,
                PathSegment::Capture(name) => write!(f, "/{{{name}}}")?,
            }
        }

        if let Some((begins, rest)) = self.rest_begins.as_ref().zip(self.catch_all.as_ref()) {
            return if rest.0.is_empty() {
                write!(f, "/{begins}*")
            } else {
                write!(f, "/{begins}{{{}=*}}", rest.0)
            };
        }

        match &self.catch_all {
            Some(rest) if rest.0.is_empty() => f.write_str("/**"),
            Some(rest) => write!(f, "/{{{}=**}}", rest.0),
            None => Ok(()),
        }
    }
}
