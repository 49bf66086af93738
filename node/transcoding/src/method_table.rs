//! Finds the gRPC method that an HTTP request maps to.

use crate::{
    binding::Binding,
    path_template::{PathTemplate, TemplateSegment},
};
use http::Method;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The paths of all methods, as a tree of their segments. Where several match, a literal segment
/// wins over `*`, and `*` over `**`; after `**`, more segments win over fewer; a longer verb wins
/// over a shorter one or none; otherwise the first in the files.
#[derive(Default)]
pub(super) struct MethodTable {
    root: Node,
    verbs: BTreeSet<String>,
}

#[derive(Default)]
struct Node {
    literals: BTreeMap<String, Node>,
    any: Option<Box<Node>>,
    /// The subtrees for path templates that have `**` at this position, by the number of segments
    /// after it.
    rest: BTreeMap<usize, Node>,
    /// The HTTP bindings of gRPC methods whose path templates end at this node of the tree.
    end: Vec<Entry>,
}

struct Entry {
    verb: Option<String>,
    binding: Arc<Binding>,
}

/// Why no gRPC method matches an HTTP request.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum NotFound {
    Path,
    /// The path is bound to a gRPC method, but only for these other HTTP methods.
    Method(Vec<Method>),
}

struct Search<'a> {
    method: &'a Method,
    verb: Option<&'a str>,
    others: Vec<Method>,
}

impl MethodTable {
    pub(super) fn add(&mut self, template: &PathTemplate, binding: Arc<Binding>) {
        let entry = Entry {
            verb: template.verb.clone(),
            binding,
        };
        let mut node = &mut self.root;
        self.verbs.extend(template.verb.clone());

        for (index, segment) in template.segments.iter().enumerate() {
            node = match segment {
                TemplateSegment::Literal(text) => node.literals.entry(text.clone()).or_default(),
                TemplateSegment::Any => node.any.get_or_insert_default(),
                TemplateSegment::Rest => node
                    .rest
                    .entry(template.segments.len() - index - 1)
                    .or_default(),
            };
        }

        node.end.push(entry);
    }

    /// Returns the gRPC method binding that matches an HTTP request, and the segments of the path
    /// without a custom verb such as `:search`.
    pub(super) fn find<'p>(
        &self,
        method: &Method,
        path: &'p str,
    ) -> Result<(&Arc<Binding>, Vec<&'p str>), NotFound> {
        let path = path.strip_prefix('/').unwrap_or(path);
        let mut search = Search {
            method,
            verb: None,
            others: Vec::new(),
        };

        let last = path.rfind('/').unwrap_or_default();
        let splits = path[last..]
            .match_indices(':')
            .map(|(colon, _)| (&path[..last + colon], &path[last + colon + 1..]));
        for (path, verb) in splits.filter(|(_, verb)| self.verbs.contains(*verb)) {
            search.verb = Some(verb);
            let segments = segments(path);
            if let Some(binding) = self.root.find(&segments, &mut search) {
                return Ok((binding, segments));
            }
            search.verb = None;
        }

        let segments = segments(path);
        match self.root.find(&segments, &mut search) {
            Some(binding) => Ok((binding, segments)),
            None if search.others.is_empty() => Err(NotFound::Path),
            None => {
                search.others.sort_by(|a, b| a.as_str().cmp(b.as_str()));
                search.others.dedup();
                Err(NotFound::Method(search.others))
            }
        }
    }
}

fn segments(path: &str) -> Vec<&str> {
    if path.is_empty() {
        Vec::new()
    } else {
        path.split('/').collect()
    }
}

impl Node {
    fn find<'t>(&'t self, segments: &[&str], search: &mut Search<'_>) -> Option<&'t Arc<Binding>> {
        let below = match segments {
            [] => search.choose(&self.end),
            [first, others @ ..] => {
                let literal = self
                    .literals
                    .get(*first)
                    .and_then(|node| node.find(others, search));

                if first.is_empty() {
                    literal
                } else {
                    literal.or_else(|| self.any.as_ref()?.find(others, search))
                }
            }
        };

        let after_rest = |(count, node): (&usize, &'t Self)| {
            node.find(&segments[segments.len() - count..], search)
        };

        below.or_else(|| {
            self.rest
                .range(..=segments.len())
                .rev()
                .find_map(after_rest)
        })
    }
}

impl Search<'_> {
    fn choose<'e>(&mut self, entries: &'e [Entry]) -> Option<&'e Arc<Binding>> {
        let here = || {
            entries
                .iter()
                .filter(|entry| entry.verb.as_deref() == self.verb)
        };

        let serving = |wanted: &Method| {
            here().find(|entry| {
                entry
                    .binding
                    .http_method
                    .as_ref()
                    .is_none_or(|method| method == wanted)
            })
        };

        let found = match self.method {
            // Without a binding of its own, a response to HEAD is that to GET without its body.
            &Method::HEAD => here()
                .find(|entry| entry.binding.http_method == Some(Method::HEAD))
                .or_else(|| serving(&Method::GET)),
            method => serving(method),
        };

        if found.is_none() {
            let others: Vec<_> = here()
                .filter_map(|entry| entry.binding.http_method.clone())
                .collect();
            self.others.extend(others);
        }

        found.map(|entry| &entry.binding)
    }
}
