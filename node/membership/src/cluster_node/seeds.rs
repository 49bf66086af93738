//! Looks for nodes that are not known yet.

use super::{ClusterNode, background_tasks::PUBLISH_INTERVAL};
use cluster::{World, gossip::Membership, lock, log::LogLevel, resolve};
use config::SeedAddress;
use std::{collections::BTreeSet, io, net::SocketAddr, sync::Mutex, time::Duration};
use tokio::sync::Notify;

/// The interval of the search for unknown cluster nodes while this node is connected to no peer.
const SEEK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of the search for unknown cluster nodes while this node is connected to a peer. The
/// search never stops, because two halves of a cluster that have forgotten each other have no other
/// way to find each other.
const SEEK_INTERVAL_LINKED: Duration = Duration::from_secs(15);

/// The most seed addresses that one search for unknown cluster nodes tries.
const SEEDS_MAX: usize = 256;

/// The limit on stored seed addresses that operators have given.
const OPERATOR_SEEDS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Seeds {
    /// Addresses that operators have given with `shoal join`.
    from_operators: Mutex<Vec<SeedAddress>>,
    /// `None` before the first search.
    resolved: Mutex<Option<ResolvedSeeds>>,
    search_wanted: Notify,
}

impl Seeds {
    pub(super) fn add(&self, seed: SeedAddress) {
        let mut seeds = lock(&self.from_operators);
        if !seeds.contains(&seed) {
            if seeds.len() >= OPERATOR_SEEDS_MAX {
                seeds.remove(0);
            }
            seeds.push(seed);
        }

        drop(seeds);
        self.search_now();
    }

    /// Wakes the background task `seeds`.
    pub(super) fn search_now(&self) {
        self.search_wanted.notify_one();
    }

    /// Returns what the seeds of the configuration have named at the last search.
    pub(super) fn resolved(&self) -> Option<ResolvedSeeds> {
        lock(&self.resolved).clone()
    }
}

/// What the seeds in `[cluster] join` name.
#[derive(Clone, Default)]
pub(super) struct ResolvedSeeds {
    pub(super) addresses: Vec<SocketAddr>,
    /// The seeds that cannot be resolved, each with the reason. A name without records is among
    /// them, because DNS also gives that answer during an outage.
    pub(super) failures: Vec<String>,
}

impl ClusterNode {
    /// Looks for nodes that are not known yet, and connects to them.
    pub(super) async fn seek_peers(&self) -> String {
        loop {
            let seeds = self.seed_addresses().await;
            let view = self.gossip.view();
            let known: BTreeSet<SocketAddr> =
                view.alive().map(|member| member.info.address).collect();
            let unknown: Vec<SocketAddr> = seeds
                .into_iter()
                .filter(|seed| !known.contains(seed))
                .take(SEEDS_MAX)
                .collect();

            // Without a certificate every attempt fails, and delays the first one that could
            // succeed.
            if self.has_joined() {
                self.peers.dial_seeds(unknown);
            }

            let mut changes = self.peers.changes();
            let wait = if self.peers.links().is_empty() || self.first_sync.is_pending() {
                SEEK_INTERVAL
            } else {
                SEEK_INTERVAL_LINKED
            };

            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                // The interval depends on whether there is a link.
                _ = changes.changed() => {}
                () = self.seeds.search_wanted.notified() => {}
            }

            tokio::time::sleep(PUBLISH_INTERVAL).await;
        }
    }

    /// Returns addresses where nodes of the cluster may be: from operators, the configuration, DNS,
    /// and peers that were known before.
    pub(super) async fn seed_addresses(&self) -> Vec<SocketAddr> {
        let of_operators = lock(&self.seeds.from_operators).clone();
        let mut found = self.resolve_seeds(&of_operators).await.addresses;
        let configured = self.resolve_seeds(&self.cluster_config.join).await;
        found.extend(&configured.addresses);
        *lock(&self.seeds.resolved) = Some(configured);

        let is_alone = self.peers.links().is_empty();
        let departed = self.earlier_peers.departed().clone();
        let stored = self
            .store
            .peers()
            .into_iter()
            .filter(|peer| is_alone || !departed.contains(&peer.name));
        found.extend(stored.map(|peer| peer.address));

        let us = self.peers.me().address;
        let mut once = BTreeSet::new();
        found.retain(|address| *address != us && once.insert(*address));
        found
    }

    async fn resolve_seeds(&self, seeds: &[SeedAddress]) -> ResolvedSeeds {
        let mut resolved = ResolvedSeeds::default();
        for seed in seeds {
            let mut failure = None;
            for host in hosts_of(&*self.world, &self.node_config.dns, seed).await {
                match host {
                    Ok(addresses) => resolved.addresses.extend(addresses),
                    Err(why) => failure = Some(why),
                }
            }

            // One host that cannot be resolved may be the one with the records.
            if let Some(why) = failure {
                self.log(
                    LogLevel::Warn,
                    &format!("seed {seed}"),
                    &format!("failed to resolve seed {seed}: {why}"),
                );
                resolved.failures.push(format!("{seed} ({why})"));
            }
        }

        resolved
    }
}

/// Returns the addresses of each host that a seed names.
pub(super) async fn hosts_of(
    world: &dyn World,
    servers: &[SocketAddr],
    seed: &SeedAddress,
) -> Vec<io::Result<Vec<SocketAddr>>> {
    match seed {
        SeedAddress::Host { host: name, port } | SeedAddress::Dns { name, port } => {
            vec![resolve(world, servers, name, *port).await]
        }
        SeedAddress::Srv { name } => cluster::resolve_srv(world, servers, name)
            .await
            .unwrap_or_else(|error| vec![Err(error)]),
    }
}
