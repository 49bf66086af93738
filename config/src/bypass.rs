//! Finds open routes and tunnels that reach what a protected route of the same configuration
//! serves: by a host of their own, under another path, by a lookup, or from another listener.
//!
//! `diff` makes the same search between two configurations, with the parts in this directory.

pub(crate) mod entrances;
pub(crate) mod reach;

use crate::{
    ListenerName, Route, ServiceConfig, WrittenKeys,
    gateway::common_requests::{CommonRequests, includes},
    trespass::COMPARISONS_MAX,
};
use entrances::Entrances;
use reach::{Reach, ReachIndex};
use std::{collections::HashSet, slice, sync::Arc};

/// An open route that leads around a protected one, and does not say that it is meant to.
pub(crate) struct Bypass<'g> {
    pub(crate) open: &'g Route,
    /// `None` if too many routes overlap to tell, and the search has ended at `open`.
    pub(crate) protected: Option<&'g Route>,
    /// The keys that `open` has to write if it is to stay open.
    pub(crate) needed: WrittenKeys,
}

/// Returns one bypass for each route that has any.
pub(crate) fn find<'g>(
    entrances: &Entrances<'g>,
    service_named: impl Fn(&str) -> Option<&'g Arc<ServiceConfig>>,
) -> Vec<Bypass<'g>> {
    let routes = || entrances.routes.iter().map(Arc::as_ref);

    // Most files have no open route that lacks a key which protects another.
    let any_needed = routes()
        .flat_map(with_operations)
        .map(|route| route.protection().opening_keys())
        .fold(WrittenKeys::default(), WrittenKeys::union);
    let suspects: Vec<Reach<'g>> = routes()
        .filter(|route| {
            !route.written.has_all(any_needed) && !route.protection().needs_credentials()
        })
        .flat_map(|route| Reach::with_lookups(route, &service_named))
        .collect();
    if suspects.is_empty() {
        return Vec::new();
    }

    let reaches: Vec<Reach<'g>> = routes()
        .flat_map(with_operations)
        .flat_map(reaches_of)
        .collect();
    let index = ReachIndex::new(&reaches);

    let mut found = Vec::new();
    let mut reported = HashSet::new();
    let mut steps = 0;
    for open in &suspects {
        if reported.contains(&open.route.id) {
            continue;
        }

        let near = index.near(open, &mut steps);
        let protected = near
            .iter()
            .find(|protected| is_bypass(open, protected, &near, entrances, &mut steps))
            .map(|protected| protected.route);
        if protected.is_some() || steps > COMPARISONS_MAX {
            reported.insert(&open.route.id);
            found.push(Bypass {
                open: open.route,
                protected,
                needed: protected.map_or(any_needed, |it| it.protection().opening_keys()),
            });
        }

        if steps > COMPARISONS_MAX {
            break;
        }
    }

    found
}

/// Returns a route, and those of its OpenAPI operations that have settings of their own.
pub(crate) fn with_operations(route: &Route) -> impl Iterator<Item = &Route> {
    let inner = route.inner_routes().map(Arc::as_ref);
    let operations = inner.filter(|it| it.operation.as_ref().is_some_and(|it| it.has_settings));
    std::iter::once(route).chain(operations)
}

fn reaches_of(route: &Route) -> Vec<Reach<'_>> {
    let of_operation = route.operation_matcher().map(Arc::new);
    Reach::of(route, of_operation.as_ref().unwrap_or(&route.matcher))
}

/// Whether `open` sends requests that `protected` would refuse to some of its callers. `near` has
/// all reaches that may send such requests.
fn is_bypass(
    open: &Reach<'_>,
    protected: &Reach<'_>,
    near: &[&Reach<'_>],
    entrances: &Entrances<'_>,
    steps: &mut usize,
) -> bool {
    let guards = protected.route.protection();
    // A route hands the requests for its own operations to them.
    if open.route.place == protected.route.place
        || open.route.written.has_all(guards.opening_keys())
        || !open.route.protection().opens(guards, false)
        || is_exception(open, protected, entrances)
    {
        return false;
    }

    // Only the two documents themselves may close the way, so that no change of a third opens it.
    let counts = |route: &Route| {
        [open, protected]
            .iter()
            .any(|it| it.route.place.document() == route.place.document())
    };

    // A document that is checked alone does not know the listeners of the nodes.
    let any_listener = ListenerName::new("");
    let listeners = [
        entrances.serving(open.route),
        entrances.serving(protected.route),
    ]
    .into_iter()
    .find(|listeners| !listeners.is_empty())
    .unwrap_or(slice::from_ref(&any_listener));
    if !listeners
        .iter()
        .any(|it| entrances.lead_around(open, protected, it, counts, steps))
    {
        return false;
    }

    // An exception within the protected route, such as its `/admin/logo.png`, is open anyway.
    *steps += near.len();
    let exceptions = near.iter().filter(|other| {
        other.route.id != open.route.id
            && is_exception(other, protected, entrances)
            && other.asked.host.includes(&protected.asked.host)
            && counts(other.route)
            && !open
                .route
                .protection()
                .opens(other.route.protection(), false)
    });
    CommonRequests::of(&protected.sent, &open.sent)
        .is_some_and(|common| !common.are_matched_by(exceptions.map(|other| &*other.sent)))
}

/// Whether a route picks some of the requests of a protected one by its own `match` or `listen`, as
/// `/admin/logo.png` does within `/admin/**`. That is how a file makes an exception.
fn is_exception(inner: &Reach<'_>, protected: &Reach<'_>, entrances: &Entrances<'_>) -> bool {
    let (own, outer) = (&inner.asked, &protected.asked);
    let has_no_other_listener = entrances
        .serving(inner.route)
        .iter()
        .all(|listener| outer.listeners.is_empty() || outer.listeners.contains(listener));

    inner.route.id != protected.route.id
        && inner.has_paths_of(protected)
        && includes(&outer.path, &own.path, outer.ignores_case)
        && (!own.listeners.is_empty()
            || has_no_other_listener && entrances.routes.precedes(inner.route, protected.route))
}
