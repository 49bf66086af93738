//! Finds requests that reach a protected route's server by a listener that does not serve that
//! route. The matches of the two routes then have no request in common.

use super::{SAMPLE_TEXT, judge::Judge};
use crate::{
    GatewayConfig, ListenerConfig, ListenerName, Route, RouteMatcher,
    gateway::common_requests::CommonRequests, trespass::route_index::RouteIndex,
};
use std::{cell::OnceCell, sync::Arc};

/// Knows which listeners serve a route before and after a change.
pub(super) struct Listeners<'g> {
    new: &'g GatewayConfig,
    /// The listeners for routes without `listen`.
    old_general: Vec<ListenerName>,
    new_general: Vec<ListenerName>,
    new_index: OnceCell<RouteIndex<'g>>,
}

impl<'g> Listeners<'g> {
    pub(super) fn new(Judge { old, new, .. }: Judge<'g>) -> Self {
        Self {
            new,
            old_general: general_listeners(old),
            new_general: general_listeners(new),
            new_index: OnceCell::new(),
        }
    }

    /// Whether routes without `listen` get another listener, although they have not changed.
    pub(super) fn have_grown(&self) -> bool {
        let mut general = self.new_general.iter();
        general.any(|name| !self.old_general.contains(name))
    }

    /// Whether the new route `after` is served by a listener that did not serve `before`.
    pub(super) fn has_other(&self, after: &Route, before: &Route) -> bool {
        self.others(after, before).next().is_some()
    }

    fn others<'a>(
        &'a self,
        after: &'a Route,
        before: &'a Route,
    ) -> impl Iterator<Item = &'a ListenerName> {
        let known = serving(before, &self.old_general);
        let all = serving(after, &self.new_general).iter();
        all.filter(|name| !known.contains(name))
    }

    /// Whether, on a listener that did not serve `before`, the new route `after` gets requests
    /// that `before` would match. Adds the work that this took to `steps`.
    pub(super) fn lead_around(&self, after: &Route, before: &Route, steps: &mut usize) -> bool {
        let anywhere = RouteMatcher {
            listeners: Vec::new(),
            ..(*before.matcher).clone()
        };

        self.others(after, before).any(|listener| {
            let there = RouteMatcher {
                listeners: vec![listener.clone()],
                ..(*after.matcher).clone()
            };
            let Some(common) = CommonRequests::of(&anywhere, &there) else {
                return false;
            };

            let sample = anywhere.host.example(SAMPLE_TEXT).unwrap_or_default();
            let narrower = if there.host.covers(&sample) {
                &anywhere
            } else {
                &there
            };

            // That listener may have a protected route of its own.
            let mut winners = self
                .new_index()
                .overlapping(&narrower.host, &common.path, steps);
            winners.retain(|route| {
                serving(route, &self.new_general).contains(listener)
                    && self.new.routes.precedes(route, after)
            });
            !common.are_matched_by(winners.iter().map(|route| &*route.matcher))
        })
    }

    fn new_index(&self) -> &RouteIndex<'g> {
        self.new_index.get_or_init(|| {
            let routes = self.new.routes.iter().map(Arc::as_ref);
            RouteIndex::new(&routes.filter(|it| !it.is_tunnel()).collect::<Vec<_>>())
        })
    }
}

/// Whether a listener may serve both routes.
pub(super) fn share_listener(a: &Route, b: &Route) -> bool {
    let (a, b) = (&a.matcher.listeners, &b.matcher.listeners);
    a.is_empty() || b.is_empty() || a.iter().any(|name| b.contains(name))
}

fn serving<'a>(route: &'a Route, general: &'a [ListenerName]) -> &'a [ListenerName] {
    match &route.matcher.listeners[..] {
        [] => general,
        named => named,
    }
}

fn general_listeners(gateway: &GatewayConfig) -> Vec<ListenerName> {
    let is_general = |listener: &&Arc<ListenerConfig>| {
        listener.redirect.is_none()
            && listener.gateway_port.is_none()
            && gateway.routes.find_tunnel(listener, "").is_none()
    };

    let listeners = gateway.listeners.iter().filter(is_general);
    listeners.map(|listener| listener.name.clone()).collect()
}
