//! Orders routes with the same host and path by their further predicates, and explains why one
//! route won over another. The order of hosts is decided by the search in `routing_table.rs`, that
//! of paths in `trie.rs`.

use crate::{HostPattern, PathPattern, PathSegment, Route, RouteMatcher};
use std::{
    cmp::{Ordering, Reverse},
    fmt,
    sync::Arc,
};

/// A route that also matches a request but has lower precedence than the chosen one.
#[derive(Clone, Debug)]
pub struct RouteAlternative {
    pub route: Arc<Route>,
    pub reason: PrecedenceReason,
}

/// The first difference, in order of precedence, by which a route is less specific than the chosen
/// one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PrecedenceReason {
    Host,
    /// The chosen route is more specific at this path segment, counted from 1.
    Segment(usize),
    /// Only the chosen route names methods.
    Method,
    /// The chosen route has more header predicates.
    Headers,
    /// The route that won has more conditions on query parameters.
    Query,
    /// Only the chosen route has a `path_regex`.
    PathRegex,
    Priority,
    /// The two routes differ only in their order in the file. This occurs only if their conditions
    /// exclude each other for all but unusual requests, such as one with the same header twice.
    Order,
}

impl fmt::Display for PrecedenceReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host => f.write_str("less specific host"),
            Self::Segment(number) => {
                write!(f, "less specific path, starting at segment {number}")
            }
            Self::Method => f.write_str("no method specified"),
            Self::Headers => f.write_str("fewer header conditions"),
            Self::Query => f.write_str("fewer query conditions"),
            Self::PathRegex => f.write_str("no `path_regex`"),
            Self::Priority => f.write_str("lower priority"),
            Self::Order => f.write_str("defined later in the file"),
        }
    }
}

/// Precedence of routes with the same host and path. Smaller comes first.
pub fn predicate_precedence(matcher: &RouteMatcher) -> impl Ord + use<> {
    (specificity(matcher), Reverse(matcher.priority.unwrap_or(0)))
}

/// Returns the sort key for routes with the same host and path, by method, header, query and
/// `path_regex` conditions. Smaller comes first. Unlike [`predicate_precedence`], it ignores
/// `priority`.
pub fn specificity(matcher: &RouteMatcher) -> (bool, Reverse<usize>, Reverse<usize>, bool) {
    if matcher.is_of_ingress {
        return (true, Reverse(0), Reverse(0), matcher.path_regex.is_none());
    }

    (
        matcher.methods.is_empty(),
        Reverse(matcher.headers.len()),
        Reverse(matcher.query.len()),
        matcher.path_regex.is_none(),
    )
}

/// Precedence of a host. Smaller comes first.
fn host(pattern: &HostPattern) -> Reverse<(u8, usize)> {
    Reverse(pattern.specificity())
}

/// Precedence of a segment. Smaller comes first. The end of a path counts as a literal.
fn segment(path: &PathPattern, index: usize) -> (u8, Reverse<usize>) {
    let (rank, length) = match (path.segments.get(index), &path.rest_begins) {
        (Some(PathSegment::Literal(_)), _) => (0, 0),
        (Some(PathSegment::Capture(_)), _) => (1, 0),
        (None, Some(begins)) => (2, begins.len()),
        (None, None) => (if path.catch_all.is_some() { 3 } else { 0 }, 0),
    };

    (rank, Reverse(length))
}

/// Compares two routes that match the same request, except for their order in the file. Less comes
/// first.
pub fn precedence_order(a: &RouteMatcher, b: &RouteMatcher) -> Ordering {
    let length = a.path.segments.len().max(b.path.segments.len());
    let segments = |path| (0..=length).map(move |index| segment(path, index));

    // A tunnel without a host beats all routes, and loses to other tunnels.
    match (a.tunnel, b.tunnel) {
        (Some(_), None) if a.takes_whole_listener() => return Ordering::Less,
        (None, Some(_)) if b.takes_whole_listener() => return Ordering::Greater,
        _ => {}
    }

    (host(&a.host).cmp(&host(&b.host)))
        .then_with(|| b.tunnel.is_some().cmp(&a.tunnel.is_some()))
        .then_with(|| segments(&a.path).cmp(segments(&b.path)))
        .then_with(|| predicate_precedence(a).cmp(&predicate_precedence(b)))
}

/// Returns the first difference between two routes that match the same request.
pub(super) fn precedence_reason(winner: &RouteMatcher, loser: &RouteMatcher) -> PrecedenceReason {
    let segments = winner.path.segments.len().max(loser.path.segments.len());
    let parted = |index: &usize| segment(&winner.path, *index) != segment(&loser.path, *index);

    if host(&winner.host) != host(&loser.host) {
        PrecedenceReason::Host
    } else if let Some(index) = (0..=segments).find(parted) {
        PrecedenceReason::Segment(index + 1)
    } else if winner.methods.is_empty() != loser.methods.is_empty() {
        PrecedenceReason::Method
    } else if winner.headers.len() != loser.headers.len() {
        PrecedenceReason::Headers
    } else if winner.query.len() != loser.query.len() {
        PrecedenceReason::Query
    } else if winner.path_regex.is_some() != loser.path_regex.is_some() {
        PrecedenceReason::PathRegex
    } else if winner.priority.unwrap_or(0) != loser.priority.unwrap_or(0) {
        PrecedenceReason::Priority
    } else {
        PrecedenceReason::Order
    }
}
