//! Reports routes that match the same requests: ambiguous ones, and ones that can never match.
//!
//! Only routes with the same host and the same shape of path can be equally specific, so routes are
//! compared only within such groups.

mod routes_by_regex;
mod routes_by_value;

use self::{routes_by_regex::RoutesByRegex, routes_by_value::RoutesByValue};
use super::{Definitions, matcher::literal_path};
use crate::file::ConfigReader;
use config::{
    HostPattern, ListenerConfig, PathSegment, RouteId, RouteMatcher, ValueMatch,
    path_pattern::literal,
    problem::codes,
    routing_table::{self, SegmentHashBuilder},
    source_text::Span,
};
use http::Method;
use std::{
    collections::{BTreeMap, HashMap},
    hash::{Hash, Hasher},
    iter::zip,
    sync::Arc,
};

/// The parts of a route that are needed to compare it with others.
#[derive(Clone)]
pub(super) struct RouteDraft {
    pub(super) id: RouteId,
    pub(super) matcher: Arc<RouteMatcher>,
    pub(super) at: Span,
    /// Whether the route only redirects.
    pub(super) redirects: bool,
}

impl RouteDraft {
    fn names_method(&self, method: Method) -> bool {
        self.matcher.methods.contains(&method)
    }

    fn implies_head(&self) -> bool {
        self.names_method(Method::GET) && !self.names_method(Method::HEAD)
    }
}

/// Reports conflicts between routes with the same host and path. Returns for each route whether it
/// takes `HEAD` without naming it: one that matches `GET` does (RFC 9110, section 9.3.2), unless a
/// route with the same host and path names `HEAD`.
pub(super) fn compare_all(drafts: &[&RouteDraft], r: &mut ConfigReader<'_>) -> Vec<bool> {
    let mut is_head_taken = vec![false; drafts.len()];
    for indexes in groups_of_same_shape(drafts) {
        let group: Vec<&RouteDraft> = indexes.iter().map(|&index| drafts[index]).collect();
        compare_group(&group, r);

        let naming_head: Vec<&RouteDraft> = group
            .into_iter()
            .filter(|draft| draft.names_method(Method::HEAD))
            .collect();
        for index in indexes {
            is_head_taken[index] = loses_head_to(drafts[index], &naming_head);
        }
    }

    zip(drafts, is_head_taken)
        .map(|(draft, is_taken)| draft.implies_head() && !is_taken)
        .collect()
}

/// Whether one of the routes that name `HEAD` in the group of `draft` takes that method from it.
/// `HEAD /a` takes it from `GET /a`, but not from `GET /A` if letter case matters to both.
fn loses_head_to(draft: &RouteDraft, naming_head: &[&RouteDraft]) -> bool {
    draft.implies_head()
        && naming_head
            .iter()
            .any(|other| !differ_in_case(&draft.matcher, &other.matcher))
}

/// Returns the indexes of the routes in each group of two or more with the same [`PathShape`].
fn groups_of_same_shape(drafts: &[&RouteDraft]) -> Vec<Vec<usize>> {
    // Most routes are alone in their group. So only the first index of each shape is stored, and a
    // list is allocated when a second route has that shape.
    let mut firsts: HashMap<PathShape<'_>, usize, SegmentHashBuilder> =
        HashMap::with_capacity_and_hasher(drafts.len(), Default::default());
    let mut groups: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (index, draft) in drafts.iter().enumerate() {
        let first = *firsts
            .entry(PathShape::from_matcher(&draft.matcher))
            .or_insert(index);
        if first != index {
            groups
                .entry(first)
                .or_insert_with(|| vec![first])
                .push(index);
        }
    }

    groups.into_values().collect()
}

/// Compares each route of a group with the earlier ones that it may conflict with.
fn compare_group(group: &[&RouteDraft], r: &mut ConfigReader<'_>) {
    let mut by_value = RoutesByValue::default();
    let mut by_regex = RoutesByRegex::default();

    for draft in group {
        // Two indexes avoid comparing all pairs. The one by value serves where the one by regular
        // expression cannot narrow the routes down.
        let candidates = match by_regex.may_conflict_with(&draft.matcher) {
            Some(positions) => Box::new(positions.into_iter()),
            None => by_value.not_excluded_by(&draft.matcher),
        };
        compare(draft, candidates.map(|position| group[position]), r);

        by_value.add(&draft.matcher);
        by_regex.add(&draft.matcher);
    }
}

/// The key by which routes are grouped for comparison: host, literal segments with their positions,
/// and whether there is a catch-all. Names of captures and letter case do not matter.
struct PathShape<'m> {
    is_tunnel: bool,
    host: &'m HostPattern,
    segments: &'m [PathSegment],
    has_catch_all: bool,
    /// The text before the `*` of a pattern such as `/files/img*`.
    rest_begins: Option<&'m str>,
}

impl<'m> PathShape<'m> {
    fn from_matcher(matcher: &'m RouteMatcher) -> Self {
        let path = &matcher.path;
        Self {
            is_tunnel: matcher.tunnel.is_some(),
            host: &matcher.host,
            segments: &path.segments,
            has_catch_all: path.catch_all.is_some(),
            rest_begins: path.rest_begins.as_deref(),
        }
    }

    /// Returns the text of each segment, with `None` for a capture, and then `rest_begins`.
    fn literals(&self) -> impl Iterator<Item = Option<&str>> {
        self.segments.iter().map(literal).chain([self.rest_begins])
    }
}

impl PartialEq for PathShape<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.host == other.host
            && self.is_tunnel == other.is_tunnel
            && self.has_catch_all == other.has_catch_all
            && self.segments.len() == other.segments.len()
            && self
                .literals()
                .zip(other.literals())
                .all(|pair| match pair {
                    (Some(a), Some(b)) => a.eq_ignore_ascii_case(b),
                    (None, None) => true,
                    _ => false,
                })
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
        let a = &draft.matcher;
        let b = &other.matcher;

        // A duplicate id has already been reported.
        if draft.id == other.id || are_disjoint(a, b) {
            continue;
        }

        let has_same_priority = a.priority.unwrap_or(0) == b.priority.unwrap_or(0);
        if has_same_priority && routing_table::specificity(a) == routing_table::specificity(b) {
            report_ambiguous(draft, other, r);
            return;
        }

        // `first` is the route that is tried first.
        let (first, second) =
            if routing_table::predicate_precedence(a) < routing_table::predicate_precedence(b) {
                (draft, other)
            } else {
                (other, draft)
            };

        if covers(&first.matcher, &second.matcher) {
            report_unreachable(second, first, r);
            return;
        }
    }
}

fn report_ambiguous(draft: &RouteDraft, earlier: &RouteDraft, r: &mut ConfigReader<'_>) {
    if draft.matcher.tunnel.is_some() {
        let message = format!(
            "tunnels `{}` and `{}` take the same connections",
            earlier.id, draft.id
        );
        r.problems
            .error(codes::AMBIGUOUS_ROUTES, draft.at, message)
            .help("give them different `host` values, or use one tunnel with `split`")
            .also(earlier.at);
        return;
    }

    let message = format!(
        "routes `{}` and `{}` match the same requests and neither is more specific",
        earlier.id, draft.id
    );
    let problem = r.problems.error(codes::AMBIGUOUS_ROUTES, draft.at, message);
    problem
        .help(
            "add a method, header or literal path segment to one of the routes, or set `priority`",
        )
        .also(earlier.at);
}

fn report_unreachable(unreachable: &RouteDraft, winner: &RouteDraft, r: &mut ConfigReader<'_>) {
    // The route's other entries may match, and the converters omit a route that has this error.
    let is_whole_route = unreachable.matcher.list.is_none();
    let (what, help) = if is_whole_route {
        ("route", "remove the route, or make it more specific")
    } else {
        ("a `match` entry of route", "remove that entry")
    };

    let message = format!(
        "{what} `{}` can never match: it is shadowed by route `{}`",
        unreachable.id, winner.id
    );
    r.problems
        .ineffective(
            is_whole_route,
            codes::UNREACHABLE_ROUTE,
            unreachable.at,
            message,
        )
        .help(help)
        .also(winner.at);
}

/// Warns of a route that redirects all requests to https, if more specific routes on the same
/// listener answer in plaintext. Routes that name their listeners are assumed to do so
/// intentionally.
pub(super) fn check_plaintext_routes(
    drafts: &[&RouteDraft],
    listeners: &Definitions<ListenerConfig>,
    r: &mut ConfigReader<'_>,
) {
    let plaintext: Vec<&ListenerConfig> = listeners
        .all
        .iter()
        .filter_map(|definition| definition.value.as_deref())
        .filter(|listener| listener.tls.is_none() && listener.redirect.is_none())
        .collect();

    for redirect in drafts {
        if !redirects_all_to_https(&redirect.matcher) {
            continue;
        }

        let named = &redirect.matcher.listeners;
        let Some(listener) = plaintext
            .iter()
            .find(|listener| named.is_empty() || named.contains(&listener.name))
        else {
            continue;
        };

        warn_of_routes_not_redirected(redirect, listener, drafts, r);
    }
}

/// Warns if any of `drafts` still answers on the plaintext `listener`, in spite of `redirect`.
fn warn_of_routes_not_redirected(
    redirect: &RouteDraft,
    listener: &ListenerConfig,
    drafts: &[&RouteDraft],
    r: &mut ConfigReader<'_>,
) {
    let mut exposed = drafts.iter().filter(|other| {
        !other.redirects
            && other.matcher.listeners.is_empty()
            && redirect.matcher.host.includes(&other.matcher.host)
    });
    let Some(first) = exposed.next() else { return };
    let more = match exposed.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };

    let message = format!(
        "HTTPS redirect is bypassed by route `{}`{more}, so those requests are served in plaintext \
         on listener `{}`",
        first.id, listener.name
    );
    let help = format!(
        "replace this route with `redirect = \"https\"` in [listen.{}]",
        listener.name
    );
    r.problems
        .warning(codes::PLAINTEXT_ROUTE, redirect.at, message)
        .help(help)
        .also(first.at);
}

fn redirects_all_to_https(matcher: &RouteMatcher) -> bool {
    let path = &matcher.path;
    matcher.http_only_hosts.is_some()
        && path.segments.is_empty()
        && path.catch_all.is_some()
        && path.rest_begins.is_none()
}

/// Returns whether two case-sensitive routes, whose paths are otherwise the same, differ in letter
/// case.
fn differ_in_case(a: &RouteMatcher, b: &RouteMatcher) -> bool {
    !a.ignores_case
        && !b.ignores_case
        && PathShape::from_matcher(a)
            .literals()
            .ne(PathShape::from_matcher(b).literals())
}

/// Returns whether no request can match both routes, given the same host and path.
fn are_disjoint(a: &RouteMatcher, b: &RouteMatcher) -> bool {
    have_none_in_common(&a.listeners, &b.listeners)
        || have_none_in_common(&a.methods, &b.methods)
        || differ_in_case(a, b)
        || are_exclusive(&a.headers, &b.headers)
        || are_exclusive(&a.query, &b.query)
}

/// Whether two lists of listeners or methods share no entry. An empty list stands for all.
fn have_none_in_common<T: PartialEq>(a: &[T], b: &[T]) -> bool {
    !a.is_empty() && !b.is_empty() && !a.iter().any(|item| b.contains(item))
}

/// Returns whether `a` and `b` have conditions on one header or parameter that cannot both hold.
fn are_exclusive<N: PartialEq>(a: &[(N, ValueMatch)], b: &[(N, ValueMatch)]) -> bool {
    a.iter().any(|(name, one)| {
        b.iter()
            .any(|(other_name, other)| name == other_name && contradict(one, other))
    })
}

fn contradict(a: &ValueMatch, b: &ValueMatch) -> bool {
    use ValueMatch::{Absent, Exact, Present, Regex};

    match (a, b) {
        (Exact(a), Exact(b)) => a != b,
        (Exact(exact), Regex(regex)) | (Regex(regex), Exact(exact)) => !regex.is_match(exact),
        (Absent, Present | Exact(_) | Regex(_)) | (Present | Exact(_) | Regex(_), Absent) => true,
        _ => false,
    }
}

/// Returns whether every request that matches `b` also matches `a`, given the same host and path.
fn covers(a: &RouteMatcher, b: &RouteMatcher) -> bool {
    let covers_regex = match (&a.path_regex, &b.path_regex) {
        (None, _) => true,
        (Some(a), Some(b)) if a.as_str() == b.as_str() => true,
        // A regex also covers a route with a single path, if it matches that path.
        (Some(a), _) => literal_path(b).is_some_and(|path| a.is_match(&path)),
    };
    // A redirect to https takes only plain http requests, so it covers only another such redirect.
    let covers_scheme = a.http_only_hosts.is_none() || b.http_only_hosts.is_some();

    // A listener that redirects serves only the routes that name it.
    let may_lack_listener = a.listeners.is_empty() && !b.listeners.is_empty();

    covers_scheme
        && covers_regex
        && !may_lack_listener
        && (a.ignores_case || !b.ignores_case)
        && includes_all(&a.listeners, &b.listeners)
        && includes_all(&a.methods, &b.methods)
        && are_implied(&a.headers, &b.headers)
        && are_implied(&a.query, &b.query)
}

/// Whether `outer` has every listener or method of `inner`. An empty list stands for all.
fn includes_all<T: PartialEq>(outer: &[T], inner: &[T]) -> bool {
    outer.is_empty() || (!inner.is_empty() && inner.iter().all(|item| outer.contains(item)))
}

/// Returns whether the header or query conditions in `b` imply those in `a`.
fn are_implied<N: PartialEq>(a: &[(N, ValueMatch)], b: &[(N, ValueMatch)]) -> bool {
    a.iter().all(|(name, wanted)| {
        b.iter()
            .any(|(other_name, given)| name == other_name && given.implies(wanted))
    })
}
