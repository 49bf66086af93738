//! Reports routes that match the same requests: ambiguous ones, and ones that can never match.
//!
//! Only routes with the same host and the same shape of path can be equally specific, so routes are
//! compared only within such groups.

mod routes_by_regex;
mod routes_by_value;

use self::{routes_by_regex::RoutesByRegex, routes_by_value::RoutesByValue};
use super::{Definitions, matcher::literal_path};
use crate::{
    HostPattern, ListenerConfig, PathSegment, RouteId, RouteMatcher, ValueMatch,
    file::ConfigReader,
    path_pattern::literal,
    problem::codes,
    routing_table::{self, SegmentHashBuilder},
    source_text::Span,
};
use http::Method;
use std::{
    collections::{BTreeMap, HashMap},
    hash::{Hash, Hasher},
    sync::Arc,
};

/// The parts of a route that are needed to compare it with others.
pub(super) struct RouteDraft {
    pub(super) id: RouteId,
    pub(super) matcher: Arc<RouteMatcher>,
    pub(super) at: Span,
    /// Whether the route only redirects.
    pub(super) redirects: bool,
}

/// Reports conflicts between routes with the same host and path. Returns for each route whether it
/// takes `HEAD` without naming it: one that matches `GET` does (RFC 9110, section 9.3.2), unless a
/// route with the same host and path names `HEAD`.
pub(super) fn compare_all(drafts: &[&RouteDraft], r: &mut ConfigReader<'_>) -> Vec<bool> {
    // Most routes are alone in their group, and get no list.
    let mut firsts: HashMap<PathShape<'_>, usize, SegmentHashBuilder> =
        HashMap::with_capacity_and_hasher(drafts.len(), Default::default());
    let mut groups: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (index, draft) in drafts.iter().enumerate() {
        let first = *firsts.entry(PathShape::of(&draft.matcher)).or_insert(index);
        if first != index {
            groups
                .entry(first)
                .or_insert_with(|| vec![first])
                .push(index);
        }
    }

    let names = |index: usize, method: Method| drafts[index].matcher.methods.contains(&method);
    let mut takes_head: Vec<bool> = (0..drafts.len())
        .map(|index| names(index, Method::GET) && !names(index, Method::HEAD))
        .collect();
    for group in groups.into_values() {
        let with_head: Vec<usize> = group
            .iter()
            .copied()
            .filter(|index| names(*index, Method::HEAD))
            .collect();

        let mut by_value = RoutesByValue::default();
        let mut by_regex = RoutesByRegex::default();
        for index in &group {
            let draft = drafts[*index];
            let rivals = match by_regex.rivals_of(&draft.matcher) {
                Some(rivals) => Box::new(rivals.into_iter()),
                None => by_value.not_excluded_by(&draft.matcher),
            };
            compare(draft, rivals.map(|other| drafts[group[other]]), r);

            by_value.add(&draft.matcher);
            by_regex.add(&draft.matcher);
            takes_head[*index] = takes_head[*index]
                && with_head
                    .iter()
                    .all(|other| differ_in_case(&draft.matcher, &drafts[*other].matcher));
        }
    }

    takes_head
}

/// The key by which routes are grouped for comparison: host, literal segments with their positions,
/// and whether there is a catch-all. Names of captures and letter case do not matter.
struct PathShape<'m> {
    host: &'m HostPattern,
    segments: &'m [PathSegment],
    has_catch_all: bool,
    rest_begins: Option<&'m str>,
}

impl<'m> PathShape<'m> {
    fn of(matcher: &'m RouteMatcher) -> Self {
        let path = &matcher.path;
        Self {
            host: &matcher.host,
            segments: &path.segments,
            has_catch_all: path.catch_all.is_some(),
            rest_begins: path.rest_begins.as_deref(),
        }
    }

    fn literals(&self) -> impl Iterator<Item = Option<&str>> {
        self.segments.iter().map(literal).chain([self.rest_begins])
    }
}

impl PartialEq for PathShape<'_> {
    fn eq(&self, other: &Self) -> bool {
        let in_any_case = |(a, b): (Option<&str>, Option<&str>)| {
            a.zip(b).map_or(a == b, |(a, b)| a.eq_ignore_ascii_case(b))
        };
        (self.host, self.has_catch_all, self.segments.len())
            == (other.host, other.has_catch_all, other.segments.len())
            && self.literals().zip(other.literals()).all(in_any_case)
    }
}

impl Eq for PathShape<'_> {}

impl Hash for PathShape<'_> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.host.hash(hasher);
        for literal in self.literals() {
            routing_table::lower_case(literal.unwrap_or_default()).hash(hasher);
        }
    }
}

/// Compares a route with the earlier ones of the same host and path, and reports the first case of
/// an ambiguous or unreachable route.
fn compare<'d>(
    draft: &RouteDraft,
    earlier: impl Iterator<Item = &'d RouteDraft>,
    r: &mut ConfigReader<'_>,
) {
    for other in earlier {
        let (a, b) = (&draft.matcher, &other.matcher);

        // A duplicate id has already been reported.
        if draft.id == other.id || are_disjoint(a, b) {
            continue;
        }

        let decided = (a.priority.is_some() || b.priority.is_some())
            && a.priority.unwrap_or(0) != b.priority.unwrap_or(0);
        if !decided && routing_table::specificity(a) == routing_table::specificity(b) {
            let message = format!(
                "routes `{}` and `{}` match the same requests and neither is more specific",
                other.id, draft.id
            );
            let problem = r.problems.error(codes::AMBIGUOUS_ROUTES, draft.at, message);
            problem
                .help("give one of them a method, a header or a literal segment, or set `priority`")
                .also(other.at);
            return;
        }

        let (first, second) =
            if routing_table::predicate_precedence(a) < routing_table::predicate_precedence(b) {
                (draft, other)
            } else {
                (other, draft)
            };

        if covers(&first.matcher, &second.matcher) {
            let message = format!(
                "route `{}` can never match: route `{}` takes all of its requests",
                second.id, first.id
            );
            let problem = r
                .problems
                .warning(codes::UNREACHABLE_ROUTE, second.at, message);
            problem
                .help("remove it, or make it more specific")
                .also(first.at);
            return;
        }
    }
}

/// Warns of a route that redirects all requests to https, if more specific routes on the same
/// listener answer in plaintext. Routes that name their listeners are assumed to do so
/// intentionally.
pub(super) fn check_plaintext_routes(
    drafts: &[&RouteDraft],
    listeners: &Definitions<ListenerConfig>,
    r: &mut ConfigReader<'_>,
) {
    let plain: Vec<&ListenerConfig> = listeners
        .all
        .iter()
        .filter_map(|definition| definition.value.as_deref())
        .collect();
    let plain: Vec<&ListenerConfig> = plain
        .into_iter()
        .filter(|listener| listener.tls.is_none() && listener.redirect.is_none())
        .collect();

    let everything = |draft: &&RouteDraft| {
        draft.matcher.http_only_hosts.is_some()
            && draft.matcher.path.segments.is_empty()
            && draft.matcher.path.catch_all.is_some()
            && draft.matcher.path.rest_begins.is_none()
    };

    for all in drafts.iter().copied().filter(everything) {
        let on = |listener: &&&ListenerConfig| {
            all.matcher.listeners.is_empty() || all.matcher.listeners.contains(&listener.name)
        };
        let Some(listener) = plain.iter().find(on) else {
            continue;
        };

        let within = |host: &HostPattern| match (&all.matcher.host, host) {
            (HostPattern::Any, _) => true,
            (
                HostPattern::Wildcard(outer),
                HostPattern::Wildcard(inner) | HostPattern::Exact(inner),
            ) => {
                inner == outer
                    || inner
                        .strip_suffix(&**outer)
                        .is_some_and(|left| left.ends_with('.'))
            }
            (outer, inner) => outer == inner,
        };

        let mut exposed = drafts.iter().filter(|other| {
            !other.redirects && other.matcher.listeners.is_empty() && within(&other.matcher.host)
        });
        if let Some(first) = exposed.next() {
            let more = match exposed.count() {
                0 => String::new(),
                more => format!(" and {more} more"),
            };

            let message = format!(
                "not everything is redirected: route `{}`{more} answers in plaintext on listener \
                 `{}`",
                first.id, listener.name
            );

            let help = format!(
                "write redirect = \"https\" into [listen.{}] instead of this route",
                listener.name
            );
            r.problems
                .warning(codes::PLAINTEXT_ROUTE, all.at, message)
                .help(help)
                .also(first.at);
        }
    }
}

/// Returns whether two case-sensitive routes, whose paths are otherwise the same, differ in letter
/// case.
fn differ_in_case(a: &RouteMatcher, b: &RouteMatcher) -> bool {
    !a.ignores_case
        && !b.ignores_case
        && PathShape::of(a).literals().ne(PathShape::of(b).literals())
}

/// Returns whether no request can match both routes, given the same host and path.
fn are_disjoint(a: &RouteMatcher, b: &RouteMatcher) -> bool {
    let different_listeners = !a.listeners.is_empty()
        && !b.listeners.is_empty()
        && !a
            .listeners
            .iter()
            .any(|listener| b.listeners.contains(listener));

    let methods = !a.methods.is_empty()
        && !b.methods.is_empty()
        && !a.methods.iter().any(|method| b.methods.contains(method));
    different_listeners
        || methods
        || differ_in_case(a, b)
        || are_exclusive(&a.headers, &b.headers)
        || are_exclusive(&a.query, &b.query)
}

fn are_exclusive<N: PartialEq>(a: &[(N, ValueMatch)], b: &[(N, ValueMatch)]) -> bool {
    use ValueMatch::{Absent, Exact, Present, Regex};

    a.iter().any(|(name, one)| {
        b.iter().any(|(other_name, other)| {
            name == other_name
                && match (one, other) {
                    (Exact(one), Exact(other)) => one != other,
                    (Exact(exact), Regex(regex)) | (Regex(regex), Exact(exact)) => {
                        !regex.is_match(exact)
                    }
                    (Absent, Present | Exact(_) | Regex(_))
                    | (Present | Exact(_) | Regex(_), Absent) => true,
                    _ => false,
                }
        })
    })
}

/// Returns whether every request that matches `b` also matches `a`, given the same host and path.
fn covers(a: &RouteMatcher, b: &RouteMatcher) -> bool {
    let listeners = a.listeners.is_empty()
        || !b.listeners.is_empty()
            && b.listeners
                .iter()
                .all(|listener| a.listeners.contains(listener));

    let methods = a.methods.is_empty()
        || !b.methods.is_empty() && b.methods.iter().all(|method| a.methods.contains(method));
    let regex = match (&a.path_regex, &b.path_regex) {
        (None, _) => true,
        (Some(a), Some(b)) if a.as_str() == b.as_str() => true,
        (Some(a), _) => literal_path(b).is_some_and(|path| a.is_match(&path)),
    };

    (a.http_only_hosts.is_none() || b.http_only_hosts.is_some())
        && listeners
        && methods
        && regex
        && are_implied(&a.headers, &b.headers)
        && are_implied(&a.query, &b.query)
}

/// Returns whether the header or query conditions in `b` imply those in `a`.
fn are_implied<N: PartialEq>(a: &[(N, ValueMatch)], b: &[(N, ValueMatch)]) -> bool {
    a.iter().all(|(name, wanted)| {
        b.iter()
            .any(|(other_name, given)| name == other_name && given.implies(wanted))
    })
}
