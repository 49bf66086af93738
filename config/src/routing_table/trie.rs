//! The paths of one host as a tree of segments. A search visits the most specific routes first.
//!
//! At each node it tries the matching literal before the capture, and steps back if that leads to
//! no route. Routes with the same path are at the same node, sorted by precedence. The tree has
//! their positions in the list of routes.

use super::precedence;
use crate::{PathPattern, PathSegment, Route, path_pattern::split};
use std::{
    cmp::Reverse,
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
    ops::ControlFlow::{self, Continue},
    sync::Arc,
};

pub(super) struct Trie {
    /// The nodes of the path tree. The first is the root.
    nodes: Vec<TrieNode>,
}

#[derive(Default)]
struct TrieNode {
    literals: HashMap<Arc<str>, u32, SegmentHashBuilder>,
    capture: Option<u32>,
    /// The positions in the routing table of the routes whose path ends at this tree node.
    ends: Vec<u32>,
    /// The routes whose pattern ends in `TEXT*` at this node, each as that text and its position in
    /// the routing table.
    beginnings: Vec<(Arc<str>, u32)>,
    /// The positions in the routing table of the routes that match any rest of the path after this
    /// tree node.
    catch_alls: Vec<u32>,
}

impl Default for Trie {
    fn default() -> Self {
        Self {
            nodes: vec![TrieNode::default()],
        }
    }
}

impl Trie {
    pub(super) fn insert(&mut self, path: &PathPattern, position: u32, in_lower_case: bool) {
        let mut at = 0;
        for segment in &path.segments {
            let next = self.nodes.len() as u32;
            let node = &mut self.nodes[at];
            let child = match segment {
                PathSegment::Literal(literal) if in_lower_case => *node
                    .literals
                    .entry(literal.to_ascii_lowercase().into())
                    .or_insert(next),
                PathSegment::Literal(literal) => {
                    *node.literals.entry(Arc::clone(literal)).or_insert(next)
                }
                PathSegment::Capture(_) => *node.capture.get_or_insert(next),
            };

            if child == next {
                self.nodes.push(TrieNode::default());
            }
            at = child as usize;
        }

        let node = &mut self.nodes[at];
        if let Some(begins) = &path.rest_begins {
            return node.beginnings.push((
                if in_lower_case {
                    begins.to_ascii_lowercase().into()
                } else {
                    Arc::clone(begins)
                },
                position,
            ));
        }

        let routes = if path.catch_all.is_some() {
            &mut node.catch_alls
        } else {
            &mut node.ends
        };

        // Most paths have one route.
        if routes.is_empty() {
            routes.reserve_exact(1);
        }
        routes.push(position);
    }

    /// Returns the positions of the routes whose path pattern is the same as `path`, ignoring
    /// capture names.
    pub(super) fn with_shape_of(&self, path: &PathPattern, in_lower_case: bool) -> Option<&[u32]> {
        let mut node = &self.nodes[0];
        for segment in &path.segments {
            let child = match segment {
                PathSegment::Literal(literal) if in_lower_case => {
                    *node.literals.get(&*literal.to_ascii_lowercase())?
                }
                PathSegment::Literal(literal) => *node.literals.get(literal)?,
                PathSegment::Capture(_) => node.capture?,
            };

            node = &self.nodes[child as usize];
        }

        Some(if path.catch_all.is_some() {
            &node.catch_alls
        } else {
            &node.ends
        })
    }

    /// Sorts the routes at each node of the path tree by precedence. The sort is stable, so equal
    /// routes keep the order of the file.
    pub(super) fn sort_routes(&mut self, all: &[Arc<Route>]) {
        for node in &mut self.nodes {
            for routes in [&mut node.ends, &mut node.catch_alls] {
                routes.sort_by_key(|position| {
                    precedence::predicate_precedence(&all[*position as usize].matcher)
                });
                routes.shrink_to_fit();
            }

            let precedence =
                |position: u32| precedence::predicate_precedence(&all[position as usize].matcher);
            node.beginnings
                .sort_by_key(|(begins, position)| (Reverse(begins.len()), precedence(*position)));
        }

        // The allocator ignores `shrink_to_fit` while more than half of a block is used.
        let mut exact = Vec::with_capacity(self.nodes.len());
        exact.append(&mut self.nodes);
        self.nodes = exact;
    }

    pub(super) fn walk<'a>(
        &self,
        all: &'a [Arc<Route>],
        path: &str,
        visit: &mut impl FnMut(&'a Arc<Route>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.descend(all, 0, path.strip_prefix('/'), visit)
    }

    /// Whether the choice of route can depend on the part of a path that follows `prefix`. `prefix`
    /// holds the segments that remain to be matched from the tree node `at`, or is `None` if none
    /// remain, as `path` does in [`Self::descend`].
    pub(super) fn depends_on_rest(
        &self,
        all: &[Arc<Route>],
        at: u32,
        prefix: Option<&str>,
    ) -> bool {
        let node = &self.nodes[at as usize];
        let is_deeper = match prefix.map(split) {
            None => {
                !node.literals.is_empty()
                    || node.capture.is_some()
                    || !node.ends.is_empty()
                    || !node.beginnings.is_empty()
            }
            Some((segment, tail)) => node
                .literals
                .get(segment)
                .into_iter()
                .chain(&node.capture)
                .any(|child| self.depends_on_rest(all, *child, tail)),
        };

        let begun = node
            .beginnings
            .iter()
            .filter(|(begins, _)| prefix.is_some_and(|rest| rest.starts_with(&**begins)));

        is_deeper
            || begun
                .map(|(_, position)| position)
                .chain(&node.catch_alls)
                .any(|at| all[*at as usize].matcher.path_regex.is_some())
    }

    /// Visits the routes at and below the node `at` that match a path. `path` is the text after the
    /// next slash, or `None` after the last segment. The recursion is as deep as the deepest
    /// pattern, whatever path a request has.
    fn descend<'a>(
        &self,
        all: &'a [Arc<Route>],
        at: u32,
        path: Option<&str>,
        visit: &mut impl FnMut(&'a Arc<Route>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let node = &self.nodes[at as usize];
        match path.map(split) {
            None => node
                .ends
                .iter()
                .try_for_each(|position| visit(&all[*position as usize]))?,
            Some((segment, tail)) => {
                if let Some(child) = node.literals.get(segment) {
                    self.descend(all, *child, tail, visit)?;
                }

                if let Some(child) = node.capture
                    && !segment.is_empty()
                {
                    self.descend(all, child, tail, visit)?;
                }

                let mut begun = node
                    .beginnings
                    .iter()
                    .filter(|(begins, _)| segment.starts_with(&**begins));
                begun.try_for_each(|(_, position)| visit(&all[*position as usize]))?;
            }
        }

        node.catch_alls
            .iter()
            .try_for_each(|position| visit(&all[*position as usize]))?;

        Continue(())
    }
}

/// A fast hash for hosts, segments and names. Only operators add keys to these maps, so callers
/// cannot cause collisions.
pub type SegmentHashBuilder = BuildHasherDefault<SegmentHasher>;

#[derive(Default)]
pub struct SegmentHasher(u64);

impl Hasher for SegmentHasher {
    fn write(&mut self, bytes: &[u8]) {
        let (chunks, rest) = bytes.as_chunks();
        for chunk in chunks {
            self.mix(u64::from_le_bytes(*chunk));
        }

        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.mix(u64::from_le_bytes(last));
    }

    fn write_u8(&mut self, byte: u8) {
        self.mix(u64::from(byte));
    }

    fn finish(&self) -> u64 {
        // `HashMap` uses the low bits for the bucket and the high bits for its tag, so both must
        // depend on every byte.
        self.0 ^ (self.0 >> 32)
    }
}

impl SegmentHasher {
    fn mix(&mut self, word: u64) {
        // The multiplier of Fibonacci hashing: 2^64 divided by the golden ratio.
        self.0 = (self.0.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}
