//! Decides whether a route really gets certain requests at a listener, or whether routes that take
//! precedence keep all of them.

use super::reach::Reach;
use crate::ownership::route_index::RouteIndex;
use config::{
    HostPattern, ListenerConfig, ListenerName, Route, RouteMatcher, RoutingTable,
    gateway::common_requests::{CommonRequests, includes},
};
use std::{cell::OnceCell, sync::Arc};

/// The routes of a configuration, with the listeners by which callers get to them.
pub(crate) struct Entrances<'g> {
    pub(crate) routes: &'g RoutingTable,
    pub(crate) listeners: Vec<Arc<ListenerConfig>>,
    /// The listeners for routes without `listen`.
    pub(crate) general: Vec<ListenerName>,
    index: OnceCell<RouteIndex<'g>>,
}

impl<'g> Entrances<'g> {
    pub(crate) fn new<'l>(
        routes: &'g RoutingTable,
        listeners: impl IntoIterator<Item = &'l Arc<ListenerConfig>>,
    ) -> Self {
        let listeners: Vec<_> = listeners.into_iter().cloned().collect();
        let general = listeners.iter().filter(|it| serves_all_routes(it, routes));
        Self {
            routes,
            general: general.map(|listener| listener.name.clone()).collect(),
            listeners,
            index: OnceCell::new(),
        }
    }

    pub(crate) fn serving<'a>(&'a self, route: &'a Route) -> &'a [ListenerName] {
        match &route.matcher.listeners[..] {
            [] => &self.general,
            named => named,
        }
    }

    /// Whether a caller at `listener` can have `open` send a request that `protected` sends too.
    /// Only the routes that `counts` accepts may take such requests first. Adds the work that this
    /// took to `steps`.
    pub(crate) fn lead_around(
        &self,
        open: &Reach<'_>,
        protected: &Reach<'_>,
        listener: &ListenerName,
        counts: impl Fn(&Route) -> bool,
        steps: &mut usize,
    ) -> bool {
        let Some(sent) = CommonRequests::new(&protected.sent, &open.sent) else {
            return false;
        };
        if open.route.is_tunnel() {
            return true;
        }

        let there = RouteMatcher {
            listeners: vec![listener.clone()],
            ..open.asked_for(&sent)
        };
        let other =
            if open.has_paths_of(protected) && open.keeps_method() && protected.keeps_method() {
                &protected.asked
            } else {
                &there
            };
        let anywhere = RouteMatcher {
            listeners: Vec::new(),
            ..other.clone()
        };
        let (Some(common), Some(host)) = (
            CommonRequests::new(&anywhere, &there),
            narrower(&anywhere.host, &there.host),
        ) else {
            return false;
        };

        let mut winners = self.index().overlapping(host, &common.path, steps);
        winners.retain(|route| {
            let named = &route.matcher.listeners;
            (self.serving(route).contains(listener) || named.is_empty() && self.general.is_empty())
                && self.routes.precedes(route, open.route)
                && counts(route)
        });
        !common.are_matched_by(winners.iter().map(|route| &*route.matcher))
    }

    /// Returns what a route with a fixed refusal keeps callers from: the requests that it takes from
    /// wider routes of its document, unless some callers still get them there.
    pub(super) fn behind(&self, refusal: &'g Route, steps: &mut usize) -> Vec<Reach<'g>> {
        let own = &refusal.matcher;
        if !own.headers.is_empty() || !own.query.is_empty() || own.path_regex.is_some() {
            return Vec::new();
        }

        let mut wider = self.index().overlapping(&own.host, &own.path, steps);
        wider.retain(|route| {
            route.matcher.host == own.host
                && route.place.document() == refusal.place.document()
                && self.routes.precedes(refusal, route)
                && includes(&route.matcher.path, &own.path, route.matcher.ignores_case)
                && self
                    .serving(route)
                    .iter()
                    .all(|it| self.serving(refusal).contains(it))
                && CommonRequests::new(own, &route.matcher).is_some()
        });

        // Without the refusal, no request would get past a route that matches them all.
        let all = CommonRequests::new(own, own);
        let takes_all = |route: &Route| {
            all.as_ref()
                .is_some_and(|it| it.are_matched_by([&*route.matcher].into_iter()))
        };
        let is_hidden = |route: &Route| {
            wider
                .iter()
                .any(|it| self.routes.precedes(it, route) && takes_all(it))
        };
        wider
            .iter()
            .filter(|route| !is_hidden(route))
            .flat_map(|route| Reach::refused_by(refusal, route))
            .collect()
    }

    fn index(&self) -> &RouteIndex<'g> {
        self.index.get_or_init(|| {
            let routes = self.routes.iter().map(Arc::as_ref);
            RouteIndex::new(&routes.filter(|it| !it.is_tunnel()).collect::<Vec<_>>())
        })
    }
}

/// Whether a listener serves the routes that have no `listen`.
pub(crate) fn serves_all_routes(listener: &ListenerConfig, routes: &RoutingTable) -> bool {
    listener.redirect.is_none()
        && listener.gateway_port.is_none()
        && routes.find_tunnel(listener, "").is_none()
}

/// Returns a pattern that matches all hosts which both match, or `None` if there are none.
fn narrower<'h>(a: &'h HostPattern, b: &'h HostPattern) -> Option<&'h HostPattern> {
    match (a, b) {
        _ if b.includes(a) => Some(a),
        _ if a.includes(b) => Some(b),
        (HostPattern::Leading(_), HostPattern::Wildcard(_))
        | (HostPattern::Wildcard(_), HostPattern::Leading(_)) => Some(a),
        _ => None,
    }
}
