//! Judges tunnels that lead to a listener of the same node, where their callers have the node's own
//! address.
//!
//! `check` asks for the endpoints whose address it knows. The node asks again before each
//! connection, when names are resolved and the addresses of its machine are known.

use crate::{
    GatewayConfig, Input, ListenerConfig, ListenerName, NetworkRules, NodeConfig, RequestVariable,
    Route, RoutingTable, ServiceConfig, ServiceName,
    own_addresses::{arrives_at, reaches_socket_of},
};
use ipnet::IpNet;
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

/// A service of a tunnel that leads to a listener of the same node.
#[derive(Debug)]
pub struct WayBack {
    service: ServiceName,
    listener: ListenerName,
    pub effect: Effect,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    Loop,
    PassesRules,
    HidesCallers,
}

impl std::error::Error for WayBack {}

impl fmt::Display for WayBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effect = match self.effect {
            Effect::Loop => "a tunnel may take the connection again",
            Effect::PassesRules => {
                "all its callers have the node's own address and would get past rules for networks"
            }
            Effect::HidesCallers => "all its callers have the node's own address",
        };
        write!(
            f,
            "service `{}` points back to listener `{}`, where {effect}",
            self.service, self.listener
        )
    }
}

/// The parts of a configuration that decide what becomes of a connection to the node.
pub struct OwnNode<'g> {
    pub listeners: Vec<&'g Arc<ListenerConfig>>,
    pub table: &'g RoutingTable,
    pub node: &'g NodeConfig,
}

impl GatewayConfig {
    /// Checks that a tunnel to `service` may connect to `address`. `is_of_machine` says whether an
    /// address is one of this machine, and is only asked if the port is that of a listener.
    pub fn check_tunnel_address(
        &self,
        service: &ServiceName,
        address: SocketAddr,
        is_of_machine: &dyn Fn(SocketAddr) -> bool,
    ) -> Result<(), WayBack> {
        let mut listeners = self.listeners.iter();
        let Some(target) = listeners.find(|it| arrives_at(address, it, is_of_machine)) else {
            return Ok(());
        };
        let Some(service) = self.services.iter().find(|it| it.name == *service) else {
            return Ok(());
        };

        let own = OwnNode {
            listeners: self.listeners.iter().collect(),
            table: &self.routes,
            node: &self.node,
        };
        match own.way_back(service, target, Some(address.ip().to_canonical())) {
            Some(way) if way.effect != Effect::HidesCallers => Err(way),
            _ => Ok(()),
        }
    }
}

impl OwnNode<'_> {
    /// Returns the ways from the services of a tunnel to the listeners of the node, as far as their
    /// addresses are known without DNS.
    pub fn ways_back(&self, tunnel: &Route) -> Vec<WayBack> {
        let mut ways = Vec::new();
        for service in tunnel.sides() {
            let targets = self.listeners.iter();
            let targets = targets.filter(|target| reaches_socket_of(service, target));
            ways.extend(targets.filter_map(|target| self.way_back(service, target, None)));
        }

        ways
    }

    /// Returns what is wrong with relaying to `target` by `service`. `source` is the address that
    /// the node connects from, if that is known.
    fn way_back(
        &self,
        service: &ServiceConfig,
        target: &ListenerConfig,
        source: Option<IpAddr>,
    ) -> Option<WayBack> {
        let effect = if self.leads_round(service, target) {
            Effect::Loop
        } else if !target.proxy_protocol.is_empty() && service.proxy_protocol.is_some() {
            return None;
        } else if self.judges_addresses(target, source) {
            Effect::PassesRules
        } else {
            Effect::HidesCallers
        };

        Some(WayBack {
            service: service.name.clone(),
            listener: target.name.clone(),
            effect,
        })
    }

    /// Whether a tunnel of `start`, or of the listeners that those lead to, uses `service`.
    fn leads_round(&self, service: &ServiceConfig, start: &ListenerConfig) -> bool {
        let mut reached = vec![&start.name];
        let mut next = 0;
        while let Some(name) = reached.get(next).copied() {
            next += 1;

            let is_there = |it: &&Arc<Route>| it.is_tunnel() && it.matcher.listeners.contains(name);
            for onward in self.table.iter().filter(is_there).flat_map(|it| it.sides()) {
                if onward.name == service.name {
                    return true;
                }

                for listener in &self.listeners {
                    if reaches_socket_of(onward, listener) && !reached.contains(&&listener.name) {
                        reached.push(&listener.name);
                    }
                }
            }
        }

        false
    }

    /// Whether a caller of `target` may gain by coming from the node's own address.
    fn judges_addresses(&self, target: &ListenerConfig, source: Option<IpAddr>) -> bool {
        let has_own_address = |network: &IpNet| {
            let bound = target.bind.iter().map(SocketAddr::ip).chain(source);
            let mut own = bound.chain([Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
            own.any(|address| network.contains(&address))
        };
        if !target.proxy_protocol.is_empty()
            || self.node.trusted_proxies.iter().any(has_own_address)
        {
            return true;
        }

        let is_served = |route: &&Arc<Route>| {
            let named = &route.matcher.listeners;
            named.is_empty() || named.contains(&target.name)
        };
        let mut routes = self.table.iter().filter(is_served);
        routes
            .any(|route| passes_address_on(route) || route.with_inner_routes().any(judges_address))
    }
}

fn passes_address_on(route: &Route) -> bool {
    route.is_tunnel() && route.sides().any(|to| to.proxy_protocol.is_some())
}

fn judges_address(route: &Route) -> bool {
    let mut reads = route.conditions().iter().flat_map(|it| it.reads());
    *route.networks != NetworkRules::default()
        || !route.access.exempt.is_empty()
        || reads.any(|read| read.input == Input::Variable(RequestVariable::ClientIp))
}
