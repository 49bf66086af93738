//! Finds the address that a node tells the others if it listens on all of its addresses.

use super::seeds::hosts_of;
use cluster::World;
use config::ClusterConfig;
use futures_util::future::join_all;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Addresses that are reserved for documentation, so that only a default route leads to them.
const BY_DEFAULT_ROUTE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Returns the local address that leads to the first seed on another machine. Without such a seed,
/// as while DNS lists none yet, it is the one that leads to a remembered peer, to a name server, or
/// along the default route.
pub(super) async fn find(
    world: &dyn World,
    cluster: &ClusterConfig,
    name_servers: &[SocketAddr],
    peers: impl Iterator<Item = SocketAddr>,
) -> Option<IpAddr> {
    let lookups = cluster
        .join
        .iter()
        .map(|seed| hosts_of(world, name_servers, seed));
    let hosts = join_all(lookups).await.into_iter().flatten();

    let mut targets: Vec<SocketAddr> = hosts.flatten().flatten().collect();
    targets.extend(peers);
    targets.extend(name_servers);
    targets.extend(BY_DEFAULT_ROUTE.map(|ip| SocketAddr::new(ip, 9)));

    // Many machines resolve their own name to a loopback address.
    targets.retain(|target| !target.ip().is_loopback());
    targets.retain(|target| target.is_ipv4() || cluster.bind.is_ipv6());
    targets
        .into_iter()
        .find_map(|target| world.source_address(target).ok())
}
