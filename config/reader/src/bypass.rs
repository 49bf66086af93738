//! Finds routes and tunnels that admit callers to what another route of the same configuration
//! keeps them from: by a host of their own, under another path, by a lookup, or from another
//! listener. A route may do that only if it writes the key in which the two differ.
//!
//! `diff` makes the same search between two configurations, with the parts in this directory.

pub(crate) mod entrances;
pub(crate) mod reach;

use crate::ownership::COMPARISONS_MAX;
use config::{
    AccessKey, AccessKeys, BodyOperations, HostPattern, ListenerConfig, ListenerName, Route,
    RouteAction, ServiceConfig,
    gateway::common_requests::{CommonRequests, common, includes},
};
use entrances::Entrances;
use reach::{Reach, ReachIndex, variants};
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    slice,
    sync::Arc,
};

/// A route that leads around the protection of another, and does not say that it is meant to.
pub(crate) struct Bypass<'g> {
    pub(crate) open: &'g Route,
    /// `None` if too many routes overlap to tell, and the search has ended at `open`.
    pub(crate) protected: Option<&'g Route>,
    /// The keys that `open` has to write if it is to stay as it is.
    pub(crate) keys: AccessKeys,
}

/// A way in which two routes can differ. One can lead around another only if a mark that it
/// [lacks](Mark::lacked_by) is among [those of the other](Mark::of).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Mark {
    /// The key keeps callers out.
    Guard(AccessKey),
    /// It does so with a value that is not the default.
    OwnGuard(AccessKey),
    /// The route's listeners require a client certificate.
    Certificate,
}

impl Mark {
    /// The mark of what a fixed refusal, or a closed list of operations, keeps all callers from.
    pub(crate) const REFUSAL: Self = Self::OwnGuard(AccessKey::Allow);

    pub(crate) fn all_for_route(
        route: &Route,
        listeners: &[Arc<ListenerConfig>],
    ) -> impl Iterator<Item = Self> + use<> {
        let protection = route.protection().with_listeners(listeners);
        let (guards, written) = (protection.keys(), route.written);

        // A lookup protects a route as its own conditions do, without the key.
        let has_lookups = !route.lookups().is_empty();
        let is_own = move |key: &AccessKey| {
            written.own.has(*key) || has_lookups && *key == AccessKey::Require
        };
        let own = guards.iter().filter(is_own).map(Self::OwnGuard);
        let certificate = protection.needs_certificate().then_some(Self::Certificate);
        let refusal = closed_list(route).and(Some(Self::REFUSAL));
        let guards = guards.iter().map(Self::Guard);
        guards.chain(own).chain(certificate).chain(refusal)
    }

    pub(crate) fn lacked_by(
        route: &Route,
        listeners: &[Arc<ListenerConfig>],
    ) -> impl Iterator<Item = Self> + use<> {
        let protection = route.protection().with_listeners(listeners);
        let guards = protection.keys();
        let unwritten = AccessKeys::matching(|key| !route.written.own.has(key));

        let absent = unwritten.iter().filter(move |key| !guards.has(*key));
        let lacks_certificate = unwritten.has(AccessKey::Auth) && protection.is_anonymous();
        absent
            .map(Self::Guard)
            .chain(unwritten.iter().map(Self::OwnGuard))
            .chain(lacks_certificate.then_some(Self::Certificate))
    }

    fn key(self) -> AccessKey {
        match self {
            Self::Guard(key) | Self::OwnGuard(key) => key,
            Self::Certificate => AccessKey::Auth,
        }
    }
}

/// Whether a route tells every caller that it may not have what it asks for. Other fixed errors,
/// such as a 404 for unknown paths, need not protect anything.
pub(crate) fn is_refusal(route: &Route) -> bool {
    matches!(&route.action, RouteAction::Respond(response) if matches!(response.status, 401 | 403))
}

/// Returns the list of a route that refuses all other operations or tools.
fn closed_list(route: &Route) -> Option<&BodyOperations> {
    route.body_operations().filter(|list| list.is_closed())
}

/// Returns one bypass for each route that has any.
pub(crate) fn find<'g>(
    entrances: &Entrances<'g>,
    service_named: impl Fn(&str) -> Option<&'g Arc<ServiceConfig>>,
) -> Vec<Bypass<'g>> {
    let routes = || entrances.routes.iter().map(Arc::as_ref);
    let listeners = &entrances.listeners;
    let mut steps = 0;

    let refused: Vec<Reach<'g>> = routes()
        .filter(|route| is_refusal(route))
        .flat_map(|route| entrances.behind(route, &mut steps))
        .collect();

    // Most files have no route that lacks a mark of another.
    let marks: BTreeSet<Mark> = routes()
        .filter(|route| route.has_content())
        .flat_map(variants)
        .flat_map(|route| Mark::all_for_route(route, listeners))
        .chain(refused.first().and(Some(Mark::REFUSAL)))
        .collect();
    let lacked_marks = |route| Mark::lacked_by(route, listeners).filter(|it| marks.contains(it));
    let is_suspect = |route| !marks.is_empty() && lacked_marks(route).next().is_some();

    let mut suspects: Vec<Reach<'g>> = routes()
        .filter(|route| variants(route).any(is_suspect))
        .flat_map(|route| Reach::caused_by(route, &service_named))
        .flat_map(|reach| reach.for_named_site().into_iter().chain([reach]))
        .collect();
    suspects.retain(|reach| is_suspect(reach.variant));
    if suspects.is_empty() {
        return Vec::new();
    }

    let reaches: Vec<Reach<'g>> = routes().flat_map(Reach::served_by).chain(refused).collect();
    let lacked: BTreeSet<Mark> = suspects
        .iter()
        .flat_map(|it| lacked_marks(it.variant))
        .collect();
    let protected = reaches.iter().filter(|reach| {
        is_refusal(reach.route)
            || Mark::all_for_route(reach.variant, listeners).any(|it| lacked.contains(&it))
    });
    let (all, guarded) = (
        ReachIndex::new(&reaches),
        ReachIndex::new(samples(protected, &suspects, entrances)),
    );

    let mut found = Vec::new();
    let mut reported = HashSet::new();
    for open in &suspects {
        if reported.contains(&open.route.id) {
            continue;
        }

        let mut near = guarded.near(open, &mut steps);
        near.retain(|protected| is_bypass(open, protected, &all, entrances, &mut steps));
        if !near.is_empty() || steps > COMPARISONS_MAX {
            let keys = if near.is_empty() {
                lacked_marks(open.variant).map(Mark::key).collect()
            } else {
                let of_each = near.iter().map(|it| unwritten_keys(open, it, entrances));
                of_each.fold(AccessKeys::default(), AccessKeys::union)
            };

            reported.insert(&open.route.id);
            found.push(Bypass {
                open: open.route,
                protected: near.first().map(|it| it.route),
                keys,
            });
        }

        if steps > COMPARISONS_MAX {
            break;
        }
    }

    found
}

/// Returns the keys by which `protected` refuses callers of `open`, and which `open` does not write.
fn unwritten_keys(
    open: &Reach<'_>,
    protected: &Reach<'_>,
    entrances: &Entrances<'_>,
) -> AccessKeys {
    let [own, other] =
        [open, protected].map(|it| it.variant.protection().with_listeners(&entrances.listeners));

    let (lacking, is_refused) = if is_refusal(protected.route) {
        // Within a rewritten route, a refusal often closes the way to a route that has those paths
        // in its own `match`, or that asks more of its callers.
        let closes_one_way = protected.is_rewritten()
            && (open.keeps_path()
                || !other.lacking_keys(own).is_empty()
                || closed_list(open.variant).is_some());

        // The route of an operation or a tool is judged for all of them.
        let is_operation = open.variant.body_operation().is_some();
        (AccessKeys::default(), !closes_one_way && !is_operation)
    } else {
        let is_unlisted = closed_list(protected.variant).is_some_and(|list| {
            !open.lists_operations() && (list.by.identity().is_some() || !open.only_reads())
        });
        (own.lacking_keys(other), is_unlisted)
    };

    // A tunnel has neither of the two keys.
    let as_written = |key| match key {
        AccessKey::Roles | AccessKey::Claims if open.route.is_tunnel() => AccessKey::Auth,
        key => key,
    };
    let lacking = lacking.iter().map(as_written);
    lacking
        .chain(is_refused.then_some(AccessKey::Allow))
        .filter(|key| !open.variant.written.own.has(*key))
        .collect()
}

/// Thins out the protected reaches. Of those that get the same requests from different rewrites, as
/// the `/NAME/admin/**` of many tenants do, two stand for all that are protected alike: any other
/// route has another rewrite than one of the two, and is then compared by what it sends alone.
fn samples<'r, 'g>(
    protected: impl Iterator<Item = &'r Reach<'g>>,
    suspects: &[Reach<'g>],
    entrances: &Entrances<'g>,
) -> Vec<&'r Reach<'g>> {
    // Routes that write the same keys have the same defaults for the others.
    let mut kinds_of_suspects = HashSet::new();
    let representatives: Vec<_> = suspects
        .iter()
        .filter(|it| {
            let protection = it.variant.protection().with_listeners(&entrances.listeners);
            let requests = (it.lists_operations(), it.only_reads(), it.keeps_path());
            kinds_of_suspects.insert((it.variant.written.own, protection.keys(), requests))
        })
        .collect();

    let mut samples = HashMap::<_, Vec<&Reach<'g>>>::new();
    let is_sample = |reach: &&'r Reach<'g>| {
        if !reach.is_rewritten() || reach.variant.body_operation().is_some() {
            return true;
        }

        let path = &reach.sent.path;
        let shape = (&path.segments, &path.rest_begins, path.catch_all.is_some());
        let sent = (&reach.target, shape, &reach.sent.methods);
        let lacking: Vec<_> = representatives
            .iter()
            .map(|open| unwritten_keys(open, reach, entrances))
            .collect();

        let kept = samples
            .entry((sent, lacking, reach.route.place.document()))
            .or_default();
        let is_needed = kept.iter().filter(|it| !it.has_other_port(reach)).count() < 2;
        if is_needed && kept.iter().all(|other| !other.has_paths_of(reach)) {
            kept.push(reach);
        }
        is_needed
    };
    protected.filter(is_sample).collect()
}

/// Whether `open` sends requests that `protected` would refuse to some of its callers.
fn is_bypass<'g>(
    open: &Reach<'g>,
    protected: &Reach<'g>,
    all: &ReachIndex<'_, 'g>,
    entrances: &Entrances<'_>,
    steps: &mut usize,
) -> bool {
    let is_as_protected_as = |other: &Reach<'_>| unwritten_keys(open, other, entrances).is_empty();
    let site = &protected.asked.host;
    let is_its_site = *site != HostPattern::Any && site.includes(&open.sent.host);
    if open.route.id == protected.route.id
        || open.is_for_named_site() && !is_its_site
        || is_as_protected_as(protected)
        || is_exception(open, protected, entrances)
        || !open.may_get_operation_of(protected)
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

    // An exception within the protected route, such as its `/admin/logo.png`, is open anyway, and
    // the operations of the open route are judged on their own.
    let near = all.near(protected, steps);
    let hosts = if open.is_for_named_site() {
        &open.sent.host
    } else {
        site
    };
    let exceptions = near.iter().filter(|other| {
        if other.route.id == open.route.id {
            return other.is_operation_within(open);
        }

        is_exception(other, protected, entrances)
            && other.asked.host.includes(hosts)
            && counts(other.route)
            && is_as_protected_as(other)
    });
    CommonRequests::new(&protected.sent, &open.sent)
        .is_some_and(|both| !both.are_matched_by(exceptions.map(|other| &*other.sent)))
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
        && common(&outer.methods, &own.methods).is_some()
        && (!own.listeners.is_empty()
            || has_no_other_listener && entrances.routes.precedes(inner.route, protected.route))
}
