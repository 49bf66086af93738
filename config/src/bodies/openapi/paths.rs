//! The paths of an OpenAPI document, and the lookup tree that finds the operation for a request.
//!
//! Unlike a route's `match`, an OpenAPI path may have parameters within a segment. Segments are
//! percent-decoded before they are compared.

use super::ApiDocument;
use crate::percent;
use http::Method;
use std::{borrow::Cow, collections::HashMap, sync::Arc};

#[derive(Debug)]
pub struct ApiPath {
    /// The path as it is written in the OpenAPI document.
    pub text: Arc<str>,
    pub segments: Vec<ApiSegment>,
}

#[derive(Debug)]
pub enum ApiSegment {
    Literal(String),
    /// A segment with parameters: the literal strings before, between and after them, and their
    /// names.
    Template {
        texts: Vec<String>,
        names: Vec<String>,
    },
    /// The name of a parameter at the end of an OpenAPI path that matches one or more segments.
    Rest(String),
}

impl ApiPath {
    pub(super) fn parse(text: &str, takes_several: impl Fn(&str) -> bool) -> Self {
        // Some documents tell operations apart by a query or a fragment.
        let path = text.split(['?', '#']).next().unwrap_or_default().trim();
        let mut segments: Vec<_> = path
            .strip_prefix('/')
            .unwrap_or(path)
            .split('/')
            .map(segment)
            .collect();

        if let Some(last) = segments.last_mut()
            && let ApiSegment::Template { texts, names } = last
            && let ([name], true) = (&names[..], texts.concat().is_empty())
            && (name.ends_with('+') || path.ends_with(":path}") || takes_several(name))
        {
            *last = ApiSegment::Rest(name.trim_end_matches('+').to_string());
        }

        Self {
            text: text.into(),
            segments,
        }
    }

    pub(super) fn has_parameter(&self, name: &str) -> bool {
        self.segments.iter().any(|segment| match segment {
            ApiSegment::Literal(_) => false,
            ApiSegment::Template { names, .. } => names.iter().any(|own| own == name),
            ApiSegment::Rest(own) => own == name,
        })
    }

    /// Returns the percent-decoded value of the parameter `name` in a request path that matches
    /// this path.
    pub fn parameter(&self, path: &str, name: &str) -> Option<String> {
        let mut rest = path.strip_prefix('/');
        for segment in &self.segments {
            let (head, tail) = first_segment(rest?);
            match segment {
                ApiSegment::Rest(own) if own == name => {
                    return rest.map(|rest| decoded(rest).into_owned());
                }
                ApiSegment::Template { texts, names } if names.iter().any(|own| own == name) => {
                    let head = decoded(head);
                    return names
                        .iter()
                        .zip(values(texts, &head)?)
                        .find(|(own, _)| *own == name)
                        .map(|(_, value)| value.to_string());
                }
                _ => rest = tail,
            }
        }

        None
    }
}

impl ApiSegment {
    /// Whether a segment of a request's path matches this segment of an OpenAPI path.
    pub fn fits(&self, segment: &str) -> bool {
        match self {
            Self::Literal(literal) => *literal == decoded(segment),
            Self::Template { texts, .. } => values(texts, &decoded(segment)).is_some(),
            Self::Rest(_) => true,
        }
    }
}

fn segment(written: &str) -> ApiSegment {
    let mut texts = Vec::new();
    let mut names = Vec::new();
    let mut rest = written;
    while let Some((text, (name, after))) = rest
        .split_once('{')
        .and_then(|(text, after)| Some((text, after.split_once('}')?)))
    {
        texts.push(decoded(text).into_owned());

        // Some frameworks leave their own notation in, as in `{id:int}`.
        let is_type = |kind: &str| matches!(kind, "path" | "str" | "int" | "float" | "uuid");
        names.push(
            name.rsplit_once(':')
                .filter(|(_, kind)| is_type(kind))
                .map_or(name, |(name, _)| name)
                .to_string(),
        );
        rest = after;
    }

    texts.push(decoded(rest).into_owned());

    if names.is_empty() {
        ApiSegment::Literal(texts.concat())
    } else {
        ApiSegment::Template { texts, names }
    }
}

fn decoded(text: &str) -> Cow<'_, str> {
    if text.contains('%') {
        String::from_utf8_lossy(&percent::decode(text.as_bytes()))
            .into_owned()
            .into()
    } else {
        text.into()
    }
}

fn first_segment(path: &str) -> (&str, Option<&str>) {
    path.split_once('/')
        .map_or((path, None), |(head, tail)| (head, Some(tail)))
}

/// Returns the parameter values between the literal `texts`, if the segment matches. No value is
/// empty, and the first is as long as it can be: `a.b.json` is `a.b` and `json`.
fn values<'s>(texts: &[String], segment: &'s str) -> Option<Vec<&'s str>> {
    let [first, between @ .., last] = texts else {
        return None;
    };

    let mut rest = segment.strip_prefix(&**first)?.strip_suffix(&**last)?;
    let mut found = Vec::with_capacity(between.len() + 1);
    for text in between.iter().rev() {
        let at = rest[..rest.char_indices().next_back()?.0].rfind(&**text)?;
        found.push(&rest[at + text.len()..]);
        rest = &rest[..at];
    }

    found.push(Some(rest).filter(|rest| !rest.is_empty())?);
    found.reverse();

    Some(found)
}

#[derive(Default)]
pub(super) struct PathTree {
    literals: HashMap<String, PathTree>,
    /// The subtrees for segments with parameters. Those with more literal characters come first.
    templates: Vec<(Vec<String>, PathTree)>,
    /// The method and index of each OpenAPI operation whose path ends at this tree node, and (next
    /// field) of those that match any remaining segments.
    ends: Vec<(Method, usize)>,
    rests: Vec<(Method, usize)>,
}

impl PathTree {
    /// Adds the operation with this index to the tree. The error is the index of an earlier
    /// operation for the same requests.
    pub(super) fn insert(
        &mut self,
        path: &ApiPath,
        method: &Method,
        index: usize,
    ) -> Result<(), usize> {
        let mut node = self;
        for segment in &path.segments {
            node = match segment {
                ApiSegment::Literal(literal) => node.literals.entry(literal.clone()).or_default(),
                ApiSegment::Template { texts, .. } => {
                    let position = node
                        .templates
                        .iter()
                        .position(|(known, _)| known == texts)
                        .unwrap_or_else(|| {
                            let position = node.templates.partition_point(|(known, _)| {
                                known.concat().len() >= texts.concat().len()
                            });
                            node.templates
                                .insert(position, (texts.clone(), Self::default()));
                            position
                        });
                    &mut node.templates[position].1
                }
                ApiSegment::Rest(_) => break,
            };
        }

        let operations = if matches!(path.segments.last(), Some(ApiSegment::Rest(_))) {
            &mut node.rests
        } else {
            &mut node.ends
        };

        if let Some((_, earlier)) = operations.iter().find(|(known, _)| known == method) {
            return Err(*earlier);
        }
        operations.push((method.clone(), index));

        Ok(())
    }

    pub(super) fn find(&self, method: &Method, path: &str) -> Result<usize, Vec<Method>> {
        let mut others = Vec::new();
        let found = self.descend(path.strip_prefix('/'), &mut |operations| {
            let found = with_method(operations, method);
            if found.is_none() {
                others.extend(operations.iter().map(|(own, _)| own.clone()));
            }

            found
        });

        found.ok_or_else(|| {
            others.extend(others.contains(&Method::GET).then_some(Method::HEAD));
            others.sort_by(|a, b| a.as_str().cmp(b.as_str()));
            others.dedup();
            others
        })
    }

    /// Finds the operation for the rest of a path, and visits each node at most once. `path` is the
    /// string after the next slash, or `None` after the last segment.
    fn descend(
        &self,
        path: Option<&str>,
        choose: &mut impl FnMut(&[(Method, usize)]) -> Option<usize>,
    ) -> Option<usize> {
        let Some(path) = path else {
            return choose(&self.ends);
        };

        let (head, tail) = first_segment(path);
        let head = decoded(head);
        let templates = self
            .templates
            .iter()
            .filter(|(texts, _)| values(texts, &head).is_some())
            .map(|(_, node)| node);

        let found = self
            .literals
            .get(&*head)
            .into_iter()
            .chain(templates)
            .find_map(|node| node.descend(tail, choose));

        found.or_else(|| {
            if path.is_empty() {
                None
            } else {
                choose(&self.rests)
            }
        })
    }
}

impl ApiDocument {
    /// Returns the index of the operation that a request is for at an endpoint that ignores letter
    /// case and a final slash. An operation that has the very spelling comes first.
    pub fn find_in_any_spelling(&self, method: &Method, path: &str) -> Option<usize> {
        self.paths.in_any_spelling(method, path.strip_prefix('/'))
    }
}

impl PathTree {
    /// Like [`Self::descend`].
    fn in_any_spelling(&self, method: &Method, path: Option<&str>) -> Option<usize> {
        let Some(path) = path else {
            let with_slash = || with_method(&self.literals.get("")?.ends, method);
            return with_method(&self.ends, method).or_else(with_slash);
        };

        let (head, tail) = first_segment(path);
        let head = decoded(head);
        let literals = self.literals.iter();
        let in_other_case = literals
            .filter(|(text, _)| **text != head && text.eq_ignore_ascii_case(&head))
            .map(|(_, node)| node);
        let templates = self
            .templates
            .iter()
            .filter(|(texts, _)| {
                values(texts, &head).is_some()
                    || values(texts, &head.to_ascii_lowercase()).is_some()
            })
            .map(|(_, node)| node);

        let found = (self.literals.get(&*head).into_iter())
            .chain(in_other_case)
            .chain(templates)
            .find_map(|node| node.in_any_spelling(method, tail));
        let last = if path.is_empty() {
            &self.ends
        } else {
            &self.rests
        };
        found.or_else(|| with_method(last, method))
    }
}

/// Returns the index of the operation with this method. That for GET also takes HEAD.
fn with_method(operations: &[(Method, usize)], method: &Method) -> Option<usize> {
    let with = |wanted: &Method| operations.iter().find(|(own, _)| own == wanted);
    let found = match with(method) {
        None if method == Method::HEAD => with(&Method::GET),
        found => found,
    };
    found.map(|(_, index)| *index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_path_with_the_method_wins() {
        let written = [
            "GET /pets/{id}",
            "GET /pets/mine",
            "DELETE /pets/{id}",
            "GET /pets/{name}.{id}",
            "GET /f/{id+}",
            "GET /",
            "GET /ä:b",
        ];
        let operations = written
            .map(|text| text.split_once(' ').expect("a method"))
            .map(|(method, path)| (method, ApiPath::parse(path, |_| false)));

        let mut tree = PathTree::default();
        for (index, (method, path)) in operations.iter().enumerate() {
            assert_eq!(
                tree.insert(path, &method.parse().expect("a method"), index),
                Ok(())
            );
        }

        assert_eq!(
            tree.insert(&ApiPath::parse("/pets/{other}", |_| false), &Method::GET, 9),
            Err(0)
        );

        for (method, path, expected) in [
            ("GET", "/pets/a%20b", "0 a b"),
            ("HEAD", "/pets/mine", "1 "),
            ("DELETE", "/pets/mine", "2 mine"),
            ("GET", "/pets/a.b.json", "3 json"),
            ("GET", "/pets/.json", "0 .json"),
            ("GET", "/f/a/b", "4 a/b"),
            ("GET", "/", "5 "),
            ("GET", "/%C3%A4:b", "6 "),
            ("PUT", "/pets/mine", "[DELETE, GET, HEAD]"),
            ("GET", "/pets/", "[]"),
            ("GET", "/pets/1/", "[]"),
            ("GET", "/f/", "[]"),
        ] {
            let found = match tree.find(&method.parse().expect("a method"), path) {
                Ok(index) => format!(
                    "{index} {}",
                    operations[index]
                        .1
                        .parameter(path, "id")
                        .unwrap_or_default()
                ),
                Err(others) => format!("{others:?}"),
            };
            assert_eq!(found, expected, "{method} {path}");
        }
    }
}
