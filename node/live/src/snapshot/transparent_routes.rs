//! Information about transparent routes that is needed before a request is routed. A transparent
//! route forwards requests as they were sent.

use config::{GatewayConfig, HostPattern, ListenerName};
use protocol::head_checks::hyphened;
use std::collections::{HashMap, HashSet};

pub struct TransparentRoutes {
    /// The listeners that have transparent routes. `None` stands for all listeners.
    listeners: Option<HashSet<ListenerName>>,
    /// The names of the request headers that any route matches on or that identify a caller, with
    /// underscores replaced by hyphens. Each has the hosts at which it does.
    deciding_headers: HashMap<String, HashSet<HostPattern>>,
}

impl TransparentRoutes {
    /// Collects the listeners of transparent routes, which pass requests on as they were sent, and
    /// the headers that select a route or identify a caller. `None` if no route is transparent.
    pub(super) fn from_gateway(gateway: &GatewayConfig) -> Option<Self> {
        let named = || {
            gateway
                .routes
                .iter()
                .filter(|route| route.transparent)
                .map(|route| &route.matcher.listeners)
        };

        named().next()?;
        let matched = gateway.routes.iter().flat_map(|route| {
            route
                .matcher
                .headers
                .iter()
                .map(|(name, _)| (name, &route.matcher.host))
        });

        let identifying = gateway
            .providers
            .iter()
            .flat_map(|provider| provider.headers())
            .chain(&gateway.node.client_ip_headers);

        let mut deciding_headers = HashMap::<_, HashSet<_>>::new();
        for (name, host) in matched.chain(identifying.map(|name| (name, &HostPattern::Any))) {
            deciding_headers
                .entry(hyphened(name))
                .or_default()
                .insert(host.clone());
        }

        Some(Self {
            listeners: named()
                .all(|names| !names.is_empty())
                .then(|| named().flatten().cloned().collect()),
            deciding_headers,
        })
    }

    pub fn are_at(&self, listener: &ListenerName) -> bool {
        self.listeners
            .as_ref()
            .is_none_or(|names| names.contains(listener))
    }

    pub fn decides_by(&self, hyphened: &str, host: &str) -> bool {
        self.deciding_headers
            .get(hyphened)
            .is_some_and(|hosts| hosts.iter().any(|own| own.covers(host)))
    }
}
