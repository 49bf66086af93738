//! Looks for nodes that are not known yet.

use super::{ClusterNode, background_tasks::PUBLISH_INTERVAL};
use cluster::{gossip::Membership, lock, resolve};
use config::{ColdCollect as _, SeedAddress};
use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

/// The interval of the search for unknown cluster nodes while this node is connected to no peer.
const SEEK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of the search for unknown cluster nodes while this node is connected to a peer. The search never stops, because two halves
/// of a cluster that have forgotten each other have no other way to find each other.
const SEEK_INTERVAL_LINKED: Duration = Duration::from_secs(15);

/// The most seed addresses that one search for unknown cluster nodes tries.
const SEEDS_MAX: usize = 256;

impl ClusterNode {
    /// Looks for nodes that are not known yet, and connects to them.
    pub(super) async fn seek_peers(&self) -> String {
        loop {
            let seeds = self.seed_addresses().await;
            let view = self.gossip.view();
            let known: BTreeSet<SocketAddr> = view.alive().map(|member| member.info.address).cold_collect();
            let unknown: Vec<SocketAddr> = seeds.into_iter().filter(|seed| !known.contains(seed)).take(SEEDS_MAX).collect();
            self.peers.dial_seeds(unknown);
            let mut changes = self.peers.changes();
            let wait = if self.peers.links().is_empty() { SEEK_INTERVAL } else { SEEK_INTERVAL_LINKED };
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                // The interval depends on whether there is a link.
                _ = changes.changed() => {}
                () = self.seek_now.notified() => {}
            }
            tokio::time::sleep(PUBLISH_INTERVAL).await;
        }
    }

    /// Returns addresses where nodes of the cluster may be: from operators, the configuration, DNS, and peers that were known before.
    pub(super) async fn seed_addresses(&self) -> Vec<SocketAddr> {
        let mut found = Vec::new();
        let published = lock(&self.operator_seeds).clone();
        for seed in published.iter().chain(&self.cluster_config.join) {
            match self.addresses_of(seed).await {
                Ok(addresses) => found.extend(addresses),
                Err(why) => self.log(&format!("seed {seed}"), &format!("no node is found at {seed}: {why}")),
            }
        }
        let is_alone = self.peers.links().is_empty();
        let departed = lock(&self.departed).clone();
        let stored = self.store.peers().into_iter().filter(|peer| is_alone || !departed.contains(&peer.name));
        found.extend(stored.map(|peer| peer.address));
        let us = self.peers.me().address;
        let mut once = BTreeSet::new();
        found.retain(|address| *address != us && once.insert(*address));
        found
    }

    async fn addresses_of(&self, seed: &SeedAddress) -> Result<Vec<SocketAddr>, String> {
        let servers = &self.node_config.dns[..];
        match seed {
            SeedAddress::Host { host, port } => resolve(&*self.world, servers, host, *port).await.map_err(|error| error.to_string()),
            SeedAddress::Dns { name, port } => resolve(&*self.world, servers, name, *port).await.map_err(|error| error.to_string()),
            SeedAddress::Srv { name } => cluster::resolve_srv(&*self.world, servers, name).await.map_err(|error| error.to_string()),
        }
    }
}
