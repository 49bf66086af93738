//! The background tasks that a node runs for its cluster. Each can fail and is restarted on its own.

use super::{ClusterNode, MemberEnvironment, member_info, member_log::MemberLog};
use crate::{live::supervision, outbound::upstream::UnhealthyRegions};
use actors::{background_task::BackgroundTask, service::endpoint_list::LocatedEndpoint};
use cluster::{
    BoxFuture,
    gossip::{GossipEndReason, Membership},
    health::{self, ServiceHealth},
    member::{ClusterView, Member, MemberInfo, MemberState},
    offload,
    peers::DialTarget,
    resolve,
    store::{KnownPeer, PEERS_MAX, StoreError},
    topology,
};
use config::{Locality, Revision, SeedAddress};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, PoisonError},
    time::{Duration, Instant, UNIX_EPOCH},
};

/// How often this node looks for changes about itself that it should publish.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(250);

/// Interval of the search for unknown nodes, without and with a link. It never stops, because two halves of a cluster that have forgotten
/// each other find each other only by this search.
const SEEK_INTERVAL: Duration = Duration::from_secs(1);
const SEEK_INTERVAL_LINKED: Duration = Duration::from_secs(15);

/// Longest wait for the disk to store a new generation.
const GENERATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// Largest assumed error of a node's clock.
const CLOCK_ERROR_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

/// How often the known peers are stored: soon if there are new ones, because a node may stop shortly after its start; less often if new
/// ones would replace others, or if the last write failed; and rarely if only the time has changed at which they were last seen.
const SAVE_INTERVAL_NEW: Duration = Duration::from_secs(1);
const SAVE_INTERVAL_FULL: Duration = Duration::from_secs(10);
const SAVE_INTERVAL: Duration = Duration::from_secs(600);

/// How often the store's file is checked for changes by others.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Addresses that one search uses at most.
const SEEDS_MAX: usize = 256;

const GOSSIP_ENDED: &str = "gossip has ended";

/// Interval of attempts to bind the address for peers.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long until the first of several recurring jobs is due, each given by when it was last done and its interval.
fn time_until_due<const COUNT: usize>(now: Instant, done: [(Option<Instant>, Duration); COUNT]) -> Duration {
    let until = |(at, interval): (Option<Instant>, Duration)| {
        at.map_or(CHECK_INTERVAL, |at| interval.saturating_sub(now.saturating_duration_since(at)))
    };
    done.map(until).into_iter().min().unwrap_or(CHECK_INTERVAL).max(PUBLISH_INTERVAL)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClusterTask {
    Certificate,
    Door,
    Links,
    Seeds,
    Membership,
    Records,
    Course,
    Memory,
    News,
}

impl ClusterTask {
    pub(super) const ALL: [Self; 9] =
        [Self::Certificate, Self::Door, Self::Links, Self::Seeds, Self::Membership, Self::Records, Self::Course, Self::Memory, Self::News];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Door => "door",
            Self::Links => "links",
            Self::Seeds => "seeds",
            Self::Membership => "membership",
            Self::Records => "records",
            Self::Course => "course",
            Self::Memory => "memory",
            Self::News => "news",
        }
    }
}

struct ClusterBackgroundTask {
    cluster_node: Arc<ClusterNode>,
    work: ClusterTask,
}

pub(super) fn background_task(cluster_node: &Arc<ClusterNode>, work: ClusterTask) -> Arc<dyn BackgroundTask> {
    Arc::new(ClusterBackgroundTask { cluster_node: cluster_node.clone(), work })
}

impl BackgroundTask for ClusterBackgroundTask {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        let cluster_node = self.cluster_node.clone();
        Box::pin(async move {
            match self.work {
                ClusterTask::Certificate => cluster_node.certify().await,
                ClusterTask::Door => cluster_node.accept_peers().await,
                ClusterTask::Links => {
                    cluster_node.peers.run().await;
                    "dialing ended".into()
                }
                ClusterTask::Seeds => tokio::join!(cluster_node.seek_peers(), cluster_node.watch_missing_peers()).0,
                ClusterTask::Membership => cluster_node.run_gossip().await,
                ClusterTask::Records => cluster_node.sync_records().await,
                ClusterTask::Course => cluster_node.apply_membership().await,
                ClusterTask::Memory => cluster_node.update_store().await,
                ClusterTask::News => cluster_node.publish_own_info().await,
            }
        })
    }

    fn inspect(&self, now: Instant) -> Value {
        let cluster_node = &self.cluster_node;
        match self.work {
            ClusterTask::Certificate => cluster_node.certificate_json(),
            ClusterTask::Door => {
                json!({ "bound": cluster_node.bound.to_string(), "advertised": cluster_node.peers.me().address.to_string() })
            }
            ClusterTask::Links => json!({ "links": cluster_node.links_json(now), "unlinked": cluster_node.failed_links_json() }),
            ClusterTask::Seeds => json!({ "join": cluster_node.cluster_config.join.iter().map(ToString::to_string).collect::<Vec<_>>() }),
            ClusterTask::Membership => cluster_node.gossip_json(),
            ClusterTask::Records => cluster_node.records_json(),
            ClusterTask::Course => json!({ "version": cluster_node.gossip.view().version }),
            ClusterTask::Memory => {
                let trouble = cluster_node.store.trouble().map(|trouble| trouble.to_string());
                json!({ "peers": cluster_node.store.peers().len(), "trouble": trouble })
            }
            ClusterTask::News => json!({ "state": cluster_node.state().name() }),
        }
    }
}

impl ClusterNode {
    async fn accept_peers(&self) -> String {
        let held = self.listener.lock().unwrap_or_else(PoisonError::into_inner).take();
        let listener = match held {
            Some(listener) => listener,
            // An earlier run of this task used the listener from the start.
            None => loop {
                match self.world.listen(self.bound).await {
                    Ok(listener) => break listener,
                    Err(error) => self.log("door", &format!("{} cannot be bound: {error}; no peer can connect", self.bound)),
                }
                tokio::time::sleep(BIND_RETRY_INTERVAL).await;
            },
        };
        self.peers.serve(listener).await;
        "the listener for peers has ended".into()
    }

    async fn run_gossip(&self) -> String {
        match self.gossip.run().await {
            GossipEndReason::Stopped(why) => format!("gossip stopped: {why}"),
            GossipEndReason::Forged => "another member has sent false data about this node; gossip starts again".into(),
            GossipEndReason::Superseded { generation, alive: false } => {
                self.raise_generation(generation).await;
                format!(
                    "generation {generation} of this node is known to others and later than its own; gossip starts again with a later one"
                )
            }
            GossipEndReason::Superseded { alive: true, .. } => {
                let name = &self.node_config.name;
                self.log("name", &format!("another node is called {name} as well, and was started later; rename one of them"));
                format!("another node is called {name} as well")
            }
            GossipEndReason::Forgotten { generation } => {
                self.raise_generation(generation).await;
                "an operator has removed this node although it is alive; it joins again".into()
            }
        }
    }

    /// Continues with a later generation than the one that others know.
    async fn raise_generation(&self, generation: u64) {
        let generation = cluster::store::next_generation(Some(generation), self.world.wall_time());
        self.gossip.raise_generation(generation);
        // A generation that no wrong clock explains was made up. It is not stored, so that the next start uses the clock again.
        if generation > cluster::store::next_generation(None, self.world.wall_time() + CLOCK_ERROR_MAX) {
            return;
        }
        let store = self.store.clone();
        // A disk that hangs must not keep this node out of the cluster.
        let _ = tokio::time::timeout(GENERATION_WAIT_MAX, offload(&*self.world, move || store.raise_generation(generation))).await;
    }

    /// Looks for nodes that are not known yet, and connects to them.
    async fn seek_peers(&self) -> String {
        loop {
            let seeds = self.seed_addresses().await;
            let view = self.gossip.view();
            let known: BTreeSet<SocketAddr> = view.alive().map(|member| member.info.address).collect();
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
        let published = self.operator_seeds.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for seed in published.iter().chain(&self.cluster_config.join) {
            match self.addresses_of(seed).await {
                Ok(addresses) => found.extend(addresses),
                Err(why) => self.log(&format!("seed {seed}"), &format!("no node is found at {seed}: {why}")),
            }
        }
        let is_alone = self.peers.links().is_empty();
        let departed = self.departed.lock().unwrap_or_else(PoisonError::into_inner).clone();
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

    /// Applies changes of the membership. Never waits for the disk.
    async fn apply_membership(&self) -> String {
        let mut changed = self.gossip.changed();
        let mut member_log = MemberLog::default();
        loop {
            changed.borrow_and_update();
            let view = self.gossip.view();
            let now = self.world.now();
            member_log.update(&view, now);
            member_log.take_reports(now).iter().for_each(|report| self.log_members(report));
            let targets = topology::link_targets(&view).into_iter().map(|target| DialTarget { name: target.name, address: target.address });
            self.peers.set_targets(targets.collect());
            self.apply_region_health(&view);
            // Services may have changed as well, which does not change the membership.
            let wait = member_log.next_report_in(now).unwrap_or(CHECK_INTERVAL);
            if let Ok(Err(_)) = tokio::time::timeout(wait, changed.changed()).await {
                return GOSSIP_ENDED.into();
            }
        }
    }

    /// Stores the known peers, and reloads the keyring if an operator has changed the file.
    async fn update_store(&self) -> String {
        let mut changed = self.gossip.changed();
        let (mut saved, mut checked): (Option<Instant>, Option<Instant>) = (None, None);
        loop {
            changed.borrow_and_update();
            let view = self.gossip.view();
            let now = self.world.now();
            self.forget_departed_peers(&view, now).await;
            self.mark_former_peers().await;
            let interval = match self.has_room_for_new_peers(&view) {
                Some(true) => SAVE_INTERVAL_NEW,
                Some(false) => SAVE_INTERVAL_FULL,
                None if self.store.trouble().is_some() => SAVE_INTERVAL_FULL,
                None => SAVE_INTERVAL,
            };
            if saved.is_none_or(|at| now - at >= interval) && self.save_known_peers(&view).await {
                saved = Some(now);
            }
            if checked.is_none_or(|at| now - at >= CHECK_INTERVAL) {
                checked = Some(now);
                self.reload_keyring().await;
            }
            let wait = time_until_due(now, [(saved, interval), (checked, CHECK_INTERVAL)]);
            if let Ok(Err(_)) = tokio::time::timeout(wait, changed.changed()).await {
                return GOSSIP_ENDED.into();
            }
        }
    }

    /// Stops looking for members that have left or are forgotten, where they were.
    async fn forget_departed_peers(&self, view: &Arc<ClusterView>, now: Instant) {
        let forgotten = self.departed.lock().unwrap_or_else(PoisonError::into_inner).update(view, now);
        if !forgotten.is_empty() {
            let store = self.store.clone();
            // If the disk does not take it, their addresses are tried in vain after the next start.
            let _ = offload(&*self.world, move || store.forget(|peer| forgotten.contains(&peer.name))).await;
        }
    }

    /// Uses what other regions report about their own endpoints: endpoints of an unhealthy region are used after those of other regions
    /// at the same distance. What this node observes itself still counts.
    fn apply_region_health(&self, view: &ClusterView) {
        let (Some(environment), Some(supervision)) = (self.environment(), self.supervision()) else { return };
        let before = environment.outbound.upstreams.unhealthy_regions.load_full();
        let mut all_unhealthy = UnhealthyRegions::new();
        for live in &environment.snapshot.load().services {
            let service = live.service.name.as_str();
            let unhealthy = health::unhealthy_regions(view, service, before.get(service).unwrap_or(&BTreeSet::new()));
            if !unhealthy.is_empty() {
                all_unhealthy.insert(service.into(), unhealthy);
            }
        }
        let differ = |service: &&Arc<str>| before.get(*service) != all_unhealthy.get(*service);
        let changed: BTreeSet<Arc<str>> = before.keys().chain(all_unhealthy.keys()).filter(differ).cloned().collect();
        if !changed.is_empty() {
            environment.outbound.upstreams.unhealthy_regions.store(Arc::new(all_unhealthy));
            supervision::log_unsupervised(&supervision.reorder(&changed));
        }
    }

    /// Whether the store has room for all live members that it does not have as they are now; `None` if there are none.
    fn has_room_for_new_peers(&self, view: &ClusterView) -> Option<bool> {
        let saved = self.store.peers();
        let is_saved = |member: &Member| {
            let is_current =
                |peer: &KnownPeer| !peer.is_former && (peer.address, peer.generation) == (member.info.address, member.generation);
            saved.iter().any(|peer| peer.name == member.name && is_current(peer))
        };
        let mut others = view.alive().filter(|member| member.name != view.me);
        others.any(|member| !is_saved(member)).then_some(saved.len() < PEERS_MAX)
    }

    /// Stores the live members. Returns false if there are none besides this node.
    async fn save_known_peers(&self, view: &ClusterView) -> bool {
        let seen = self.world.wall_time().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
        let peers: Vec<KnownPeer> = view
            .alive()
            .filter(|member| member.name != view.me)
            .map(|member| KnownPeer {
                name: member.name.clone(),
                address: member.info.address,
                region: member.info.region.clone(),
                zone: member.info.zone.clone(),
                seen,
                generation: member.generation,
                is_former: false,
            })
            .collect();
        if peers.is_empty() {
            return false;
        }
        let store = self.store.clone();
        let saved = offload(&*self.world, move || store.save_peers(peers)).await;
        if let Err(error) = saved
            && error != StoreError::NoStateDir
        {
            self.log("memory", &format!("{error}; the known peers are not stored, and this node may not find them after a restart"));
        }
        true
    }

    /// Publishes changes of this node by gossip.
    async fn publish_own_info(&self) -> String {
        let mut published: Option<MemberInfo> = None;
        let mut hashed: Option<(Revision, Arc<str>)> = None;
        loop {
            self.update_region_silence();
            if let Some(environment) = self.environment() {
                let gateway = environment.snapshot.load().gateway.clone();
                let configuration = match hashed.take().filter(|(revision, _)| *revision == gateway.revision) {
                    Some((_, configuration)) => configuration,
                    // Hashing thousands of routes takes a while, so it does not run on a thread that serves requests.
                    None => {
                        offload(&*self.world, {
                            let gateway = gateway.clone();
                            move || gateway.shared_revision().0
                        })
                        .await
                    }
                };
                hashed = Some((gateway.revision.clone(), configuration.clone()));
                let info = self.own_info(environment, configuration);
                if published.as_ref() != Some(&info) {
                    self.gossip.publish(info.clone());
                    published = Some(info);
                }
            }
            tokio::time::sleep(PUBLISH_INTERVAL).await;
        }
    }

    fn own_info(&self, environment: &MemberEnvironment, configuration: Arc<str>) -> MemberInfo {
        let snapshot = environment.snapshot.load();
        let now = self.world.now();
        let health = snapshot
            .services
            .iter()
            .map(|live| {
                let endpoints = live.endpoints.load();
                let here = |located: &LocatedEndpoint| located.endpoint.locality(&snapshot.gateway.node) != Locality::Elsewhere;
                let ours = || endpoints.located.iter().zip(&endpoints.upstreams).filter(|(located, _)| here(located));
                let usable = ours().filter(|(_, upstream)| upstream.load.is_serving(now)).count();
                let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
                (Arc::from(live.service.name.as_str()), ServiceHealth { usable: number(usable), total: number(ours().count()) })
            })
            // A region reports only its own endpoints.
            .filter(|(_, summary): &(Arc<str>, ServiceHealth)| summary.total > 0)
            .collect::<BTreeMap<_, _>>();
        // In steps of ten percent, because each change is sent to all members.
        let share = environment.connections.total() * 10 / snapshot.gateway.node.max_connections.max(1);
        let load = u8::try_from(share.min(10) * 10).unwrap_or(100);
        let info = member_info(&self.cluster_config, &self.node_config, self.peers.me().address, configuration, self.state());
        MemberInfo { load, health, ..info }
    }

    pub(super) fn state(&self) -> MemberState {
        match self.environment() {
            Some(environment) if environment.status.drain.is_announced() => MemberState::Draining,
            Some(environment) if environment.status.is_started() => MemberState::Serving,
            _ => MemberState::Joining,
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn the_wait_ends_with_the_first_job_and_after_ten_seconds_at_the_latest() {
        let start = Instant::now();
        let at = |second: u64| start + Duration::from_secs(second);
        let table = [(100, [Some(100), Some(95)], 5), (100, [Some(92), Some(100)], 2), (100, [None, Some(99)], 9), (100, [None, None], 10)];
        for (now, done, expected) in table {
            let waits = time_until_due(at(now), done.map(|done| (done.map(at), CHECK_INTERVAL)));
            assert_eq!(waits, Duration::from_secs(expected), "{done:?} at {now}");
        }
        assert_eq!(
            time_until_due(at(100), [(Some(at(80)), CHECK_INTERVAL), (None, CHECK_INTERVAL)]),
            PUBLISH_INTERVAL,
            "an overdue job does not run in a loop"
        );
    }
}
