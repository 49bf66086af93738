//! Finds the tunnel for a connection, by its listener and its TLS server name.
//!
//! The most specific host wins, as among routes, and a tunnel wins over a route with the same host.
//! A tunnel without a host gets all connections that no other tunnel takes.
//!
//! An Ingress takes no name from a tunnel of the node's own configuration, however specific it is.

use crate::{HostPattern, ListenerConfig, ListenerName, Route, TunnelKind};
use std::{collections::HashMap, sync::Arc};

/// The tunnels of one listener, as positions in the list of routes.
#[derive(Default)]
pub struct ListenerTunnels {
    whole: Option<u32>,
    exact: ClaimsByName,
    /// The host patterns `*.NAME` and `NAME.*`, by `NAME`.
    wildcards: ClaimsByName,
    leading: ClaimsByName,
    needs_hello: bool,
    has_starttls: bool,
}

type ClaimsByName = HashMap<Arc<str>, Claims>;

/// What has named a host pattern.
#[derive(Default)]
struct Claims {
    tunnel: Option<u32>,
    /// Whether a route has that names the listener, and one that is for all listeners.
    has_own_route: bool,
    has_common_route: bool,
    /// Whether an Ingress has. Its routes count for neither of the above.
    has_ingress: bool,
}

pub(super) fn by_listener(routes: &[Arc<Route>]) -> HashMap<ListenerName, ListenerTunnels> {
    let mut all = HashMap::<ListenerName, ListenerTunnels>::new();
    for (position, route) in (0..).zip(routes).filter(|(_, route)| route.is_tunnel()) {
        for listener in &route.matcher.listeners {
            let tunnels = all.entry(listener.clone()).or_default();
            tunnels.add_tunnel(position, route);
        }
    }

    // Only a wildcard can lose a name to a route.
    for (listener, tunnels) in &mut all {
        if tunnels.whole.is_none() && tunnels.wildcards.len() + tunnels.leading.len() > 0 {
            for route in routes.iter().filter(|route| !route.is_tunnel()) {
                tunnels.add_route(route, listener);
            }
        }
    }

    all
}

impl ListenerTunnels {
    fn add_tunnel(&mut self, position: u32, tunnel: &Route) {
        let matcher = &tunnel.matcher;
        self.has_starttls |= matcher.starttls().is_some();
        self.needs_hello |=
            !matcher.takes_whole_listener() || matcher.tunnel == Some(TunnelKind::Passthrough);

        let slot = match self.claims_of(&matcher.host) {
            Some(claims) => &mut claims.tunnel,
            None => &mut self.whole,
        };
        slot.get_or_insert(position);
    }

    fn add_route(&mut self, route: &Route, listener: &ListenerName) {
        let listeners = &route.matcher.listeners;
        let is_served = listeners.is_empty() || listeners.contains(listener);
        if is_served && let Some(claims) = self.claims_of(&route.matcher.host) {
            if route.matcher.is_of_ingress {
                claims.has_ingress = true;
            } else if listeners.is_empty() {
                claims.has_common_route = true;
            } else {
                claims.has_own_route = true;
            }
        }
    }

    fn claims_of(&mut self, host: &HostPattern) -> Option<&mut Claims> {
        let (by_name, name) = match host {
            HostPattern::Any => return None,
            HostPattern::Exact(name) => (&mut self.exact, name),
            HostPattern::Wildcard(name) => (&mut self.wildcards, name),
            HostPattern::Leading(name) => (&mut self.leading, name),
        };
        Some(by_name.entry(Arc::clone(name)).or_default())
    }

    /// Whether a ClientHello has to be read before a connection's tunnel is known.
    pub fn needs_hello(&self) -> bool {
        self.needs_hello || self.has_starttls
    }

    /// Whether callers may ask for TLS before their ClientHello.
    pub fn has_starttls(&self) -> bool {
        self.has_starttls
    }

    /// `name` is in lower case without a trailing dot, and empty if the caller has sent none.
    pub(super) fn find<'r>(
        &self,
        listener: &ListenerConfig,
        name: &str,
        routes: &'r [Arc<Route>],
    ) -> Option<&'r Arc<Route>> {
        let suffixes = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
        let starts = name.rmatch_indices('.').map(|(dot, _)| &name[..dot]);
        let by_precedence = (self.exact.get(name).into_iter())
            .chain(suffixes.filter_map(|suffix| self.wildcards.get(suffix)))
            .chain(starts.filter_map(|start| self.leading.get(start)));

        // What the Ingresses would do with the name, once one of them has claimed it.
        let mut of_ingresses = None;
        for claims in by_precedence {
            if let Some(position) = claims.tunnel
                && let tunnel = &routes[position as usize]
                && !super::condition::has_too_many_labels(&tunnel.matcher, name)
            {
                if !tunnel.matcher.is_of_ingress {
                    return Some(tunnel);
                }
                of_ingresses.get_or_insert(Some(tunnel));
            }

            // Without certificates, no route can serve a name that comes by TLS.
            if listener.tls.is_none() {
                continue;
            }
            if claims.has_own_route || claims.has_common_route && listener.gateway_port.is_none() {
                return of_ingresses.flatten();
            }
            if claims.has_ingress {
                of_ingresses.get_or_insert(None);
            }
        }

        of_ingresses.unwrap_or_else(|| self.whole.map(|position| &routes[position as usize]))
    }
}
