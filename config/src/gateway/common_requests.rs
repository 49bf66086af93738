//! Computes the set of requests that two routes both match, and whether other routes cover that
//! set. The calling code has to compare hosts.
//!
//! Both results are conservative: the set may include requests that do not match both routes, and a
//! covered set may be reported as not covered.

use crate::{
    ListenerName, PathPattern, PathSegment, RouteMatcher, ValueMatch, path_pattern::literal,
};
use http::Method;

pub struct CommonRequests<'a> {
    both: [&'a RouteMatcher; 2],
    pub path: PathPattern,
    /// The single path that both routes match, if their common pattern has only literal segments.
    only_path: Option<String>,
    /// The methods that both routes match. Empty means any.
    pub methods: Vec<&'a Method>,
    /// The listeners that both routes match. Empty means any.
    listeners: Vec<&'a ListenerName>,
}

impl<'a> CommonRequests<'a> {
    /// Returns the requests that match both `a` and `b`, or `None` if there are none.
    pub fn new(a: &'a RouteMatcher, b: &'a RouteMatcher) -> Option<Self> {
        if are_exclusive(&a.headers, &b.headers) || are_exclusive(&a.query, &b.query) {
            return None;
        }

        let (methods, listeners) = (
            common(&a.methods, &b.methods)?,
            common(&a.listeners, &b.listeners)?,
        );

        // One route that ignores case is enough: it takes or closes the other spellings of both.
        let in_any_case = a.ignores_case || b.ignores_case;
        let path = common_path(&a.path, &b.path, in_any_case)?;
        let literals = path
            .segments
            .iter()
            .map(|segment| literal(segment).map(|text| format!("/{text}")));
        let only_path = if path.catch_all.is_none() && !in_any_case {
            literals.collect::<Option<String>>()
        } else {
            None
        };

        let mut regexes = a.path_regex.iter().chain(&b.path_regex);
        if only_path
            .as_ref()
            .is_some_and(|path| regexes.any(|regex| !regex.is_match(path)))
        {
            return None;
        }

        Some(Self {
            both: [a, b],
            path,
            only_path,
            methods,
            listeners,
        })
    }

    /// Whether every request in this intersection of two routes also matches one of `routes`.
    /// Different routes may cover different methods.
    pub fn are_matched_by<'m>(&self, routes: impl Iterator<Item = &'m RouteMatcher>) -> bool {
        let routes: Vec<_> = routes
            .filter(|route| self.meet_all_but_methods(route))
            .collect();
        let is_matched =
            |method: &&Method| routes.iter().any(|route| route.methods.contains(method));
        routes.iter().any(|route| route.methods.is_empty())
            || !self.methods.is_empty() && self.methods.iter().all(is_matched)
    }

    fn meet_all_but_methods(&self, route: &RouteMatcher) -> bool {
        let either = |holds: &dyn Fn(&RouteMatcher) -> bool| self.both.iter().any(|one| holds(one));

        // A listener that redirects serves only the routes that name it, so naming none does not
        // include naming some.
        let listeners = if route.listeners.is_empty() {
            either(&|one| one.listeners.is_empty())
        } else {
            !self.listeners.is_empty()
                && self
                    .listeners
                    .iter()
                    .all(|listener| route.listeners.contains(listener))
        };

        let regex = route.path_regex.as_ref().is_none_or(|regex| {
            either(&|one| {
                one.path_regex
                    .as_ref()
                    .is_some_and(|own| own.as_str() == regex.as_str())
            }) || self
                .only_path
                .as_ref()
                .is_some_and(|path| regex.is_match(path))
        });

        let path = if route.ignores_case || !either(&|one| one.ignores_case) {
            includes(&route.path, &self.path, route.ignores_case)
        } else {
            either(&|one| !one.ignores_case && includes(&route.path, &one.path, false))
        };

        listeners
            && regex
            && path
            && (route.http_only_hosts.is_none()
                || either(&|one| one.http_only_hosts == route.http_only_hosts))
            && route
                .headers
                .iter()
                .all(|wanted| either(&|one| is_implied(wanted, &one.headers)))
            && route
                .query
                .iter()
                .all(|wanted| either(&|one| is_implied(wanted, &one.query)))
    }
}

/// Returns the intersection of two lists, where an empty list means everything. `None` if they have
/// nothing in common.
pub fn common<'a, T: PartialEq>(a: &'a [T], b: &'a [T]) -> Option<Vec<&'a T>> {
    if a.is_empty() || b.is_empty() {
        return Some(a.iter().chain(b).collect());
    }
    Some(a.iter().filter(|one| b.contains(one)).collect::<Vec<_>>()).filter(|both| !both.is_empty())
}

fn common_path(a: &PathPattern, b: &PathPattern, in_any_case: bool) -> Option<PathPattern> {
    let (short, long) = if a.segments.len() <= b.segments.len() {
        (a, b)
    } else {
        (b, a)
    };

    let is_longer = long.segments.len() > short.segments.len();
    if is_longer && short.catch_all.is_none() {
        return None;
    }

    let fits = |begins: &str, text: &str| has_beginning(text, begins, in_any_case);
    let mut rest_begins = long.rest_begins.clone();
    if let Some(begins) = &short.rest_begins {
        match (long.segments.get(short.segments.len()), &long.rest_begins) {
            (Some(next), _) if literal(next).is_none_or(|text| fits(begins, text)) => {}
            (None, Some(other)) if fits(begins, other) => {}
            (None, other)
                if long.catch_all.is_some()
                    && other.as_ref().is_none_or(|other| fits(other, begins)) =>
            {
                rest_begins = Some(begins.clone());
            }
            _ => return None,
        }
    }

    if rest_begins.is_some() && short.catch_all.is_none() {
        return None;
    }

    let mut segments = long.segments.clone();
    for (kept, other) in segments.iter_mut().zip(&short.segments) {
        if segment_includes(kept, other, in_any_case) {
            kept.clone_from(other);
        } else if !segment_includes(other, kept, in_any_case) {
            return None;
        }
    }

    Some(PathPattern {
        segments,
        catch_all: if short.catch_all.is_some() {
            long.catch_all.clone()
        } else {
            None
        },
        rest_begins,
        groups: None,
    })
}

fn has_beginning(text: &str, begins: &str, in_any_case: bool) -> bool {
    text.get(..begins.len())
        .is_some_and(|start| start == begins || in_any_case && start.eq_ignore_ascii_case(begins))
}

/// Whether `outer` matches every path that `inner` matches.
pub fn includes(outer: &PathPattern, inner: &PathPattern, in_any_case: bool) -> bool {
    let length = match outer.catch_all {
        Some(_) => outer.segments.len() <= inner.segments.len(),
        None => outer.segments.len() == inner.segments.len() && inner.catch_all.is_none(),
    };

    let next = inner
        .segments
        .get(outer.segments.len())
        .map_or(inner.rest_begins.as_deref(), |next| {
            Some(literal(next).unwrap_or_default())
        });
    let begins = outer
        .rest_begins
        .as_ref()
        .is_none_or(|begins| next.is_some_and(|text| has_beginning(text, begins, in_any_case)));

    length
        && begins
        && outer
            .segments
            .iter()
            .zip(&inner.segments)
            .all(|(outer, inner)| segment_includes(outer, inner, in_any_case))
}

/// Whether `outer` matches every segment that `inner` matches. A capture matches every segment but
/// the empty one.
fn segment_includes(outer: &PathSegment, inner: &PathSegment, in_any_case: bool) -> bool {
    match literal(outer) {
        Some(text) => literal(inner)
            .is_some_and(|inner| inner == text || in_any_case && inner.eq_ignore_ascii_case(text)),
        None => literal(inner) != Some(""),
    }
}

/// Whether no request can meet both lists of conditions. Two different values do not exclude each
/// other, because a request may have a header or a parameter twice.
fn are_exclusive<N: PartialEq>(a: &[(N, ValueMatch)], b: &[(N, ValueMatch)]) -> bool {
    let is_absent = |value: &ValueMatch| matches!(value, ValueMatch::Absent);
    a.iter().any(|(name, one)| {
        b.iter()
            .any(|(other_name, other)| name == other_name && is_absent(one) != is_absent(other))
    })
}

/// Whether a request that meets all of `given` meets `wanted`.
fn is_implied<N: PartialEq>((name, wanted): &(N, ValueMatch), given: &[(N, ValueMatch)]) -> bool {
    given
        .iter()
        .any(|(other, given)| name == other && given.implies(wanted))
}

fn are_same<N: PartialEq>(a: &[(N, ValueMatch)], b: &[(N, ValueMatch)]) -> bool {
    a.len() == b.len()
        && a.iter().all(|one| is_implied(one, b))
        && b.iter().all(|one| is_implied(one, a))
}

/// Whether two matchers have the same conditions and priority.
pub fn is_same(a: &RouteMatcher, b: &RouteMatcher) -> bool {
    (&a.host, &a.path, &a.methods, &a.listeners, a.priority)
        == (&b.host, &b.path, &b.methods, &b.listeners, b.priority)
        && (&a.http_only_hosts, a.ignores_case) == (&b.http_only_hosts, b.ignores_case)
        && a.tunnel == b.tunnel
        && a.path_regex.as_deref().map(regex::Regex::as_str)
            == b.path_regex.as_deref().map(regex::Regex::as_str)
        && are_same(&a.headers, &b.headers)
        && are_same(&a.query, &b.query)
}
