//! Decides which requests a node must not serve with an older version of a document, because the
//! current version protects them more.
//!
//! Both versions are read without secrets, so that the node can compare them even if a secret is
//! missing. `node/live/src/snapshot/closed_routes.rs` refuses those requests.

use crate::{GatewayConfig, MAIN_DOCUMENT, Route, RouteId, RoutingTable};
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

/// A configuration that was read without secrets, to compare its access restrictions with
/// another's. `guessed` has the documents that need a value from the node which was not available,
/// so that their restrictions are uncertain.
pub struct Outline {
    pub gateway: GatewayConfig,
    pub guessed: BTreeSet<Arc<str>>,
}

#[derive(Debug)]
pub struct NewerProtection {
    /// The documents that are not served in their current version.
    outdated: BTreeSet<Arc<str>>,
    /// The configuration documents that are served in an outdated version, and whose access
    /// restrictions the node cannot determine.
    unknown: BTreeSet<Arc<str>>,
    current: Option<GatewayConfig>,
    /// The routes whose access checks in the served, outdated configuration are at least as strict
    /// as in the current one.
    covered: HashSet<RouteId>,
}

impl NewerProtection {
    /// Compares the access restrictions of two configurations: `outlines` has the configuration of
    /// the served documents, then that of the current ones.
    pub fn new(outdated: BTreeSet<Arc<str>>, outlines: Option<[Outline; 2]>) -> Self {
        let Some([served, current]) = outlines else {
            return Self {
                unknown: outdated.clone(),
                outdated,
                current: None,
                covered: HashSet::new(),
            };
        };

        let unknown = outdated
            .iter()
            .filter(|name| served.guessed.contains(*name) || current.guessed.contains(*name))
            .cloned()
            .collect();

        let is_covered = |route: &&Arc<Route>| {
            let [before, now] = [&served, &current]
                .map(|outline| outline.gateway.routes.with_id(route.id.as_str()));
            before.len() == now.len()
                && before
                    .iter()
                    .zip(now)
                    .all(|(before, now)| covers((before, &served.gateway), (now, &current.gateway)))
        };

        let covered = current
            .gateway
            .routes
            .each_once()
            .filter(is_covered)
            .map(|route| route.id.clone())
            .collect();

        Self {
            outdated,
            unknown,
            current: Some(current.gateway),
            covered,
        }
    }

    /// Whether all requests have to be refused, because the node serves an outdated version of the
    /// configuration document `main` and cannot tell whether the current version restricts access
    /// more.
    pub fn closes_all(&self) -> bool {
        self.unknown.contains(MAIN_DOCUMENT)
    }

    /// Whether the served `route` must refuse this request, because the current version of its
    /// configuration document, which the node cannot serve, may restrict access more.
    /// `find` looks the request or connection up in another table.
    pub fn closes(
        &self,
        route: &Route,
        find: impl FnOnce(&RoutingTable) -> Option<&Arc<Route>>,
    ) -> bool {
        let depends_on = |documents: &BTreeSet<Arc<str>>, route: &Route| {
            documents.contains(MAIN_DOCUMENT)
                || route
                    .place
                    .document()
                    .is_some_and(|document| documents.contains(document))
        };

        let is_stricter = |now: &Arc<Route>| {
            (depends_on(&self.outdated, now) || depends_on(&self.outdated, route))
                && !(now.id == route.id && self.covered.contains(&now.id))
                && [now]
                    .into_iter()
                    .chain(now.inner_routes())
                    .any(|route| route.protection().has_guards())
        };

        depends_on(&self.unknown, route)
            || self
                .current
                .as_ref()
                .and_then(|it| find(&it.routes))
                .is_some_and(is_stricter)
    }
}

fn covers(
    (before, served): (&Route, &GatewayConfig),
    (now, current): (&Route, &GatewayConfig),
) -> bool {
    let is_as_strict = |before: &Route, now: &Route| {
        before
            .protection()
            .with_processors(&served.processors)
            .is_at_least_as_strict_as(now.protection().with_processors(&current.processors))
    };

    let earlier: HashMap<&RouteId, &Route> = before
        .inner_routes()
        .map(|inner| (&inner.id, &**inner))
        .collect();
    let is_gone = |inner: &&Arc<Route>| now.inner_routes().all(|kept| kept.id != inner.id);

    // An operation that one version lacks is served as its route is there, if at all.
    is_as_strict(before, now)
        && now
            .inner_routes()
            .all(|inner| is_as_strict(earlier.get(&inner.id).unwrap_or(&before), inner))
        && before
            .inner_routes()
            .filter(|inner| !is_as_strict(inner, now))
            .all(|inner| !is_gone(&inner))
}
