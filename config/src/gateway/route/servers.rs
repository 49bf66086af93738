//! Decides whether two services lead to the same server, as far as that is known without DNS.

use crate::{Endpoint, KubernetesService, KubernetesServicePort, ServiceConfig, allowances};
use std::{
    iter::once,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
};

/// What answers the requests to a service. Different spellings of one server are equal.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Server<'s> {
    Service(&'s str),
    Address(SocketAddr),
    Host(String, u16),
    Socket(&'s Path),
    Pods(&'s KubernetesService),
    Srv(String),
}

impl<'s> Server<'s> {
    fn from_endpoint(endpoint: &'s Endpoint) -> Self {
        if let Some(path) = endpoint.socket() {
            return Self::Socket(path);
        }

        match allowances::known_socket_address(&endpoint.host, endpoint.port) {
            // A server usually listens at all loopback addresses.
            Some(address) if address.ip().is_loopback() => Self::Address(SocketAddr::new(
                IpAddr::V4(Ipv4Addr::LOCALHOST),
                address.port(),
            )),
            Some(address) => Self::Address(address),
            None => Self::Host(normal_name(&endpoint.host), endpoint.port),
        }
    }
}

fn normal_name(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

impl ServiceConfig {
    /// Returns the servers of this service. The pods of a Service come with their port.
    pub fn servers(&self) -> impl Iterator<Item = (Server<'_>, Option<&KubernetesServicePort>)> {
        let endpoints = self.endpoints.iter().map(Server::from_endpoint);
        let srv = self.discovery.srv.iter();
        let without_port = once(Server::Service(self.name.as_str()))
            .chain(endpoints)
            .chain(srv.map(|srv| Server::Srv(normal_name(&srv.name))));

        let pods = self.pods.iter();
        without_port
            .map(|server| (server, None))
            .chain(pods.map(|pods| (Server::Pods(&pods.service), Some(&pods.port))))
    }
}
