//! Decides which requests a node must not serve with an older version of a document, because the current version protects them otherwise.
//!
//! Both versions are read without secrets, so that the node can compare them although it lacks one.

use crate::{GatewayConfig, MAIN_DOCUMENT, Route, RouteAction, RouteId, RoutingRequest};
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

/// A configuration that was read without secrets, and the documents in which a value that may protect a route had to be guessed.
pub(super) struct Outline {
    pub(super) gateway: GatewayConfig,
    pub(super) guessed: BTreeSet<Arc<str>>,
}

#[derive(Debug)]
pub struct NewerProtection {
    /// The documents that are not served in their current version.
    outdated: BTreeSet<Arc<str>>,
    /// Those of them of which the node cannot tell what they protect.
    unknown: BTreeSet<Arc<str>>,
    current: Option<GatewayConfig>,
    /// The routes that both versions protect in the same way.
    alike: HashSet<RouteId>,
}

impl NewerProtection {
    /// `outlines` has the served documents and the current ones.
    pub(super) fn new(outdated: BTreeSet<Arc<str>>, outlines: Option<[Outline; 2]>) -> Self {
        let Some([served, current]) = outlines else {
            return Self { unknown: outdated.clone(), outdated, current: None, alike: HashSet::new() };
        };
        let unknown = outdated.iter().filter(|name| served.guessed.contains(*name) || current.guessed.contains(*name)).cloned().collect();
        let is_alike = |route: &&Arc<Route>| {
            let before = served.gateway.routes.with_id(route.id.as_str());
            let now = current.gateway.routes.with_id(route.id.as_str());
            let is_same = |name: &Arc<str>| {
                served.gateway.processor(name).zip(current.gateway.processor(name)).is_some_and(|(a, b)| a.eq_ignoring_place(b))
            };
            route.processors().iter().all(is_same)
                && before.len() == now.len()
                && before.iter().zip(now).all(|(before, now)| protect_alike(before, now))
        };
        let alike = current.gateway.routes.each_once().filter(is_alike).map(|route| route.id.clone()).collect();
        Self { outdated, unknown, current: Some(current.gateway), alike }
    }

    /// Whether no request can be served.
    pub fn closes_all(&self) -> bool {
        self.unknown.contains(MAIN_DOCUMENT)
    }

    /// Whether `route`, which is served, must not serve this request.
    pub fn closes(&self, route: &Route, request: &RoutingRequest<'_>) -> bool {
        let depends_on = |documents: &BTreeSet<Arc<str>>, route: &Route| {
            documents.contains(MAIN_DOCUMENT) || route.place.document().is_some_and(|document| documents.contains(document))
        };
        let is_protected_otherwise = |now: &Arc<Route>| {
            (depends_on(&self.outdated, now) || depends_on(&self.outdated, route))
                && !(now.id == route.id && self.alike.contains(&now.id))
                && keeps_callers_out(now)
        };
        depends_on(&self.unknown, route)
            || self.current.as_ref().and_then(|it| it.routes.find(request, &mut ())).is_some_and(is_protected_otherwise)
    }
}

fn keeps_callers_out(route: &Route) -> bool {
    route.is_protected()
        || !route.networks.deny.is_empty()
        || route.rules.is_some()
        || refuses_all(route)
        || route.inner_routes().any(|inner| keeps_callers_out(inner))
}

fn refuses_all(route: &Route) -> bool {
    matches!(&route.action, RouteAction::Respond(response) if response.status >= 400)
}

fn protect_alike(before: &Route, now: &Route) -> bool {
    let earlier: HashMap<&RouteId, &Route> = before.inner_routes().map(|inner| (&inner.id, &**inner)).collect();
    // An operation that the older version lacks is served as its route is, if at all.
    let is_inner_alike = |now: &Arc<Route>| !keeps_callers_out(now) || admit_alike(earlier.get(&now.id).unwrap_or(&before), now);
    admit_alike(before, now) && now.inner_routes().all(is_inner_alike)
}

fn admit_alike(before: &Route, now: &Route) -> bool {
    let same_providers = before.providers.len() == now.providers.len()
        && before.providers.iter().zip(&now.providers).all(|(before, now)| before.eq_ignoring_place(now));
    same_providers
        && (before.auth_rule, &before.access, &before.networks, before.conditions(), before.processors(), refuses_all(before))
            == (now.auth_rule, &now.access, &now.networks, now.conditions(), now.processors(), refuses_all(now))
}
