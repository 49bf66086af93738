//! Decides whether a connection to an address arrives at a listener of this node.

use crate::{Endpoint, ListenerConfig, ServiceConfig, allowances::known_socket_address};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Whether an endpoint of the service is an address of the listener, with or without TLS.
pub(crate) fn reaches_socket_of(service: &ServiceConfig, listener: &ListenerConfig) -> bool {
    let endpoints = service.endpoints.iter();
    endpoints
        .filter_map(|endpoint| known_socket_address(&endpoint.host, endpoint.port))
        .any(|address| arrives_at(address, listener, &|_| false))
}

/// Whether a connection to `address` arrives at the listener. `is_of_machine` knows the addresses
/// of this machine other than loopback.
pub(crate) fn arrives_at(
    address: SocketAddr,
    listener: &ListenerConfig,
    is_of_machine: &dyn Fn(SocketAddr) -> bool,
) -> bool {
    // A connection to the unspecified address goes to loopback.
    let ip = match address.ip().to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    let address = SocketAddr::new(ip, address.port());

    listener.bind.iter().any(|bind| {
        reaches(address, *bind) || is_bound_to_all(address, *bind) && is_of_machine(address)
    })
}

impl ServiceConfig {
    /// Whether an endpoint of the service is the socket that is bound to `bind`.
    pub fn leads_to(&self, bind: SocketAddr) -> bool {
        self.endpoints
            .iter()
            .filter_map(address)
            .any(|address| reaches(address, bind))
    }
}

/// Returns the address of an endpoint, if that is known without DNS.
pub fn address(endpoint: &Endpoint) -> Option<SocketAddr> {
    if let Some(address) = endpoint.address() {
        return Some(address);
    }

    let is_localhost = endpoint.host.eq_ignore_ascii_case("localhost");
    is_localhost.then(|| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), endpoint.port))
}

/// Returns whether a connection to `address` reaches a socket bound to `bind`. A socket bound to an
/// unspecified address is assumed to be reachable only at loopback addresses.
pub fn reaches(address: SocketAddr, bind: SocketAddr) -> bool {
    let is_same = (address.ip(), address.port()) == (bind.ip(), bind.port());
    is_same || is_bound_to_all(address, bind) && address.ip().is_loopback()
}

/// Whether `bind` has the port of `address` at all addresses of its machine in that family.
fn is_bound_to_all(address: SocketAddr, bind: SocketAddr) -> bool {
    // `[::]` accepts IPv4, too.
    let accepts_family = bind.is_ipv6() || address.is_ipv4();
    address.port() == bind.port() && bind.ip().is_unspecified() && accepts_family
}
