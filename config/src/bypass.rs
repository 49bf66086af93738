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
use reach::{Reach, ReachIndex, variants};
use std::{
    collections::{HashMap, HashSet},
    slice,
    sync::Arc,
};

/// An open route that leads around a protected one, and does not say that it is meant to.
pub(crate) struct Bypass<'g> {
    pub(crate) open: &'g Route,
    /// `None` if too many routes overlap to tell, and the search has ended at `open`.
    pub(crate) protected: Option<&'g Route>,
    /// The lines that `open` needs if it is to stay open.
    pub(crate) lines: Vec<&'static str>,
}

/// Returns one bypass for each route that has any.
pub(crate) fn find<'g>(
    entrances: &Entrances<'g>,
    service_named: impl Fn(&str) -> Option<&'g Arc<ServiceConfig>>,
) -> Vec<Bypass<'g>> {
    let routes = || entrances.routes.iter().map(Arc::as_ref);

    // Most files have no route that lacks a key which protects another.
    let any_needed = routes()
        .flat_map(variants)
        .map(|route| route.protection().opening_keys())
        .fold(WrittenKeys::default(), WrittenKeys::union);
    let is_suspect = |route: &Route| {
        !route
            .written
            .has_all(route.protection().lacking(any_needed))
    };
    let mut suspects: Vec<Reach<'g>> = routes()
        .filter(|route| variants(route).any(is_suspect))
        .flat_map(|route| Reach::caused_by(route, &service_named))
        .collect();
    suspects.retain(|reach| is_suspect(reach.variant));
    if suspects.is_empty() {
        return Vec::new();
    }

    let reaches: Vec<Reach<'g>> = routes().flat_map(Reach::served_by).collect();
    let (all, guarded) = (
        ReachIndex::new(&reaches),
        ReachIndex::new(protected_samples(&reaches)),
    );

    let mut found = Vec::new();
    let mut reported = HashSet::new();
    let mut steps = 0;
    for open in &suspects {
        if reported.contains(&open.route.id) {
            continue;
        }

        let protected = guarded
            .near(open, &mut steps)
            .into_iter()
            .find(|protected| is_bypass(open, protected, &all, entrances, &mut steps));
        if protected.is_some() || steps > COMPARISONS_MAX {
            let own = open.variant.protection();
            let needed = protected.map_or(own.lacking(any_needed), |it| {
                own.keys_to_open(it.variant.protection())
            });

            reported.insert(&open.route.id);
            found.push(Bypass {
                open: open.route,
                protected: protected.map(|it| it.route),
                lines: open.variant.written.lacking_lines(needed).collect(),
            });
        }

        if steps > COMPARISONS_MAX {
            break;
        }
    }

    found
}

/// Returns the protected reaches. Of those that get the same requests from different rewrites, as
/// the `/NAME/admin/**` of many tenants do, two stand for all: any other route has another rewrite
/// than one of the two, and is then compared by what it sends alone.
fn protected_samples<'r, 'g>(reaches: &'r [Reach<'g>]) -> impl Iterator<Item = &'r Reach<'g>> {
    let mut samples = HashMap::<_, Vec<&Reach<'g>>>::new();
    reaches.iter().filter(move |reach| {
        let guards = reach.variant.protection();
        let is_by_conditions = guards.opening_keys().require;
        if !guards.is_protected() || !reach.is_rewritten() || is_by_conditions {
            return guards.is_protected();
        }

        let path = &reach.sent.path;
        let shape = (&path.segments, &path.rest_begins, path.catch_all.is_some());
        let sent = (&reach.target, shape, &reach.sent.methods);
        let kind = (sent, guards.opening_keys(), reach.route.place.document());
        let kept = samples.entry(kind).or_default();
        let is_needed = kept.len() < 2;
        if is_needed && kept.iter().all(|other| !other.has_paths_of(reach)) {
            kept.push(reach);
        }
        is_needed
    })
}

/// Whether `open` sends requests that `protected` would refuse to some of its callers.
fn is_bypass<'g>(
    open: &Reach<'g>,
    protected: &Reach<'g>,
    all: &ReachIndex<'_, 'g>,
    entrances: &Entrances<'_>,
    steps: &mut usize,
) -> bool {
    let needed_beside = |other: &Reach<'_>| {
        open.variant
            .protection()
            .keys_to_open(other.variant.protection())
    };
    if open.route.id == protected.route.id
        || open.variant.written.has_all(needed_beside(protected))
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
    let near = all.near(protected, steps);
    let exceptions = near.iter().filter(|other| {
        other.route.id != open.route.id
            && is_exception(other, protected, entrances)
            && other.asked.host.includes(&protected.asked.host)
            && counts(other.route)
            && open.variant.written.has_all(needed_beside(other))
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
