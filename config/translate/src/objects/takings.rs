//! Finds routes that take over requests from another Kubernetes namespace, and routes that can
//! never match. They are reported because the author of one object cannot see the other objects.

use super::{
    ObjectKey,
    problem::{Problem, Reason},
};
use config::{GatewayConfig, HostPattern, PathSegment, Route, RouteMatcher, RouteRefusal};
use std::{cell::RefCell, collections::BTreeMap};

/// The most other routes that each route is checked against for overlapping matches, so that the
/// cost is linear in the number of routes.
const COMPARED_MAX: usize = 32;
const FOUND_MAX: usize = 1_000;

pub(super) fn find(merged: &GatewayConfig) -> Vec<(ObjectKey, Problem)> {
    let mut found = BTreeMap::new();
    let may_take = |route: &Route| {
        merged.is_of_object(route.id.as_str()) || route.matcher.host != HostPattern::Any
    };

    for route in merged
        .routes
        .iter()
        .filter(|route| may_take(route) && is_compared(route))
    {
        let host = match &route.matcher.host {
            HostPattern::Any => String::new(),
            named => named.to_string(),
        };

        // Those that come after it, in the order of precedence.
        let state = RefCell::new((false, 0, Vec::new()));
        merged
            .routes
            .any_for_path(&host, &sample_path(&route.matcher), |other| {
                let (is_passed, compared, later) = &mut *state.borrow_mut();
                if *is_passed
                    && other.place.file != route.place.file
                    && is_compared(other)
                    && overlap(&route.matcher, &other.matcher)
                {
                    later.push(merged.routes.position(other));
                }

                *is_passed |= other.index == route.index;
                *compared += 1;
                *compared > COMPARED_MAX
            });

        for other in state
            .into_inner()
            .2
            .into_iter()
            .map(|index| &merged.routes.as_slice()[index])
            .take(FOUND_MAX.saturating_sub(found.len()))
        {
            let (winner, loser) = (route.place.object_key(), other.place.object_key());
            let name = |object: &Option<ObjectKey>, route: &Route| {
                object.as_ref().map_or_else(
                    || format!("the route `{}` of shoal's own configuration", route.id),
                    ObjectKey::to_string,
                )
            };

            let (of_winner, of_loser) = (name(&winner, route), name(&loser, other));
            let mut note = |to: &ObjectKey, reason, about: &String, message: String| {
                found
                    .entry((to.clone(), reason, about.clone()))
                    .or_insert(message);
            };

            let own = &route.matcher.match_text;
            let its = &other.matcher.match_text;
            if let Some(loser) = &loser
                && is_same_match(&route.matcher, &other.matcher)
            {
                let why = if winner.is_some() {
                    "is older"
                } else {
                    "comes first"
                };

                note(
                    loser,
                    Reason::NeverMatches,
                    &of_winner,
                    format!("`{its}` gets no requests: {of_winner} has the same match, and {why}"),
                );
            }

            // A route without a host is there for what others leave.
            let is_fallback =
                other.matcher.host == HostPattern::Any && route.matcher.host != HostPattern::Any;
            if is_fallback
                || loser.as_ref().map(|it| &it.namespace) == winner.as_ref().map(|it| &it.namespace)
            {
                continue;
            }

            if let Some(winner) = &winner {
                note(
                    winner,
                    Reason::TakesRequests,
                    &of_loser,
                    format!("`{own}` takes requests of `{its}` of {of_loser}"),
                );
            }

            if let Some(loser) = &loser {
                note(
                    loser,
                    Reason::RequestsTaken,
                    &of_winner,
                    format!("{of_winner} takes requests of `{its}` by `{own}`"),
                );
            }
        }
    }

    found
        .into_iter()
        .map(|((key, reason, _), message)| (key, Problem { reason, message }))
        .collect()
}

/// Whether a route is checked for overlaps with others. A host's catch-all 404 route and redirects
/// to https are not.
fn is_compared(route: &Route) -> bool {
    route.matcher.http_only_hosts.is_none()
        && route
            .object_rules()
            .is_none_or(|rules| rules.refusal != Some(RouteRefusal::NoRoute))
}

/// Returns a short example path for a route's match: its literal segments with `any` for each
/// capture, or the literal start of its regular expression.
fn sample_path(matcher: &RouteMatcher) -> String {
    if let Some(regex) = &matcher.path_regex {
        let text = regex
            .as_str()
            .trim_start_matches("^(?:")
            .trim_start_matches("(?i)")
            .trim_start_matches('^');
        let start = text
            .split(|it| r"\.+*?()|[{$".contains(it))
            .next()
            .unwrap_or_default();
        if start.starts_with('/') {
            return start.into();
        }
    }

    let segment = |segment: &PathSegment| match segment {
        PathSegment::Literal(literal) => format!("/{literal}"),
        PathSegment::Capture(_) => "/any".into(),
    };

    let begins = matcher
        .path
        .rest_begins
        .iter()
        .map(|begins| format!("/{begins}"));

    Some(
        matcher
            .path
            .segments
            .iter()
            .map(segment)
            .chain(begins)
            .collect::<String>(),
    )
    .filter(|path| !path.is_empty())
    .unwrap_or_else(|| "/".into())
}

/// Whether a request can match both `first` and `second`, given that their host and path match.
fn overlap(first: &RouteMatcher, second: &RouteMatcher) -> bool {
    let on_same_listener = match (&first.listeners[..], &second.listeners[..]) {
        (_, []) => first.is_of_ingress,
        ([], _) => second.is_of_ingress,
        (own, other) => own.iter().any(|listener| other.contains(listener)),
    };

    let has_same_method = first.methods.is_empty()
        || second.methods.is_empty()
        || first.methods.iter().any(|it| second.methods.contains(it));
    let regex = |matcher: &RouteMatcher| {
        matcher
            .path_regex
            .as_ref()
            .map(|regex| regex.as_str().to_string())
    };

    let fits_regex = second
        .path_regex
        .as_ref()
        .is_none_or(|own| own.is_match(&sample_path(first)))
        || regex(first) == regex(second);

    on_same_listener && has_same_method && fits_regex
}

fn is_same_match(a: &RouteMatcher, b: &RouteMatcher) -> bool {
    let conditions =
        |it: &RouteMatcher| format!("{:?} {:?} {:?}", it.headers, it.query, it.path_regex);
    (&a.host, &a.methods, &a.path.segments, a.priority)
        == (&b.host, &b.methods, &b.path.segments, b.priority)
        && (a.path.catch_all.is_some(), &a.path.rest_begins)
            == (b.path.catch_all.is_some(), &b.path.rest_begins)
        && (a.listeners.is_empty()
            || b.listeners
                .iter()
                .all(|listener| a.listeners.contains(listener)))
        && conditions(a) == conditions(b)
}
