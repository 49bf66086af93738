//! The cluster side of a node: its certificate, its links to peers, gossip, and the data that it
//! shares with them.
//!
//! Requests need none of this. A node without peers is a complete gateway, and so is one whose
//! certificate is still missing, whose disk is full, or whose gossip has failed. Each of these is a
//! background task below `root/cluster`, which is restarted on its own and logs its errors.
//!
//! | task          | what it does                                                                            |
//! |---------------|-----------------------------------------------------------------------------------------|
//! | `certificate` | gets a certificate with a token, renews it before it expires, reloads files that changed |
//! | `door`        | accepts connections of peers                                                            |
//! | `links`       | connects to peers                                                                       |
//! | `seeds`       | looks for unknown nodes, and reports peers from an earlier run that are still missing   |
//! | `membership`  | runs gossip                                                                             |
//! | `records`     | keeps the replicated records of this node and its peers in sync                         |
//! | `course`      | applies changes of the membership: which peers to link, which regions are healthy       |
//! | `memory`      | stores the known peers and the keyring, and shares that and the keys of TLS tickets     |
//! | `news`        | publishes changes of this node by gossip, and reports failing endpoints to members      |
//! | `places`      | synchronises cluster-wide concurrency limits with other nodes                           |
//! | `cache`       | spreads purges, and keeps the connections over which the region shares responses        |

mod acme_orders;
mod admin_backend;
mod background_tasks;
mod ban_messages;
mod cache_owner;
mod cache_tier;
mod catch_up;
mod certificate;
mod charged_work;
mod departed_peers;
mod document_api;
mod drain_requests;
mod earlier_peers;
mod exclusion;
mod expiry;
mod freshness;
mod gossip_run;
mod identity;
mod issuer_keys;
mod join_options;
mod keyring_survey;
mod keyring_sync;
mod keyring_use;
mod known_peers;
mod limit_messages;
mod load_messages;
mod lock_out;
mod log_filter;
mod log_orders;
mod lookup_key;
mod member_log;
mod metrics;
mod missing_peers;
mod mutual_view;
mod own_address;
mod own_info;
mod peer_call;
mod peer_handler;
mod peer_port;
mod problems;
mod purge_messages;
mod queue_commands;
mod quota_fetch;
mod rate_handover;
mod record_search;
mod record_sync;
mod rotation;
mod secret_copy;
mod seeds;
mod session_refreshes;
mod slot_messages;
mod start_error;
mod suspect_endpoints;
mod ticket_sync;
mod usage_peers;
mod view_changes;

pub use catch_up::needs_records;
pub use keyring_survey::KeyringRefusal;
pub use secret_copy::KubernetesSecret;
pub use start_error::ClusterStartError;

use crate::{
    enrolment::EnrolmentServer,
    join_method::{JoinMethod, JoinMethodError},
    member_api::{AdminApiForMembers, DocumentApi, DrainRequests, QueueCommands},
};
use actors::{
    credentials::api_keys::ApiKeyRegistry,
    limiter::{Limiter, SlotSync},
    overload::RegionLoad,
    runtime::{
        background_task,
        supervisor::{AddChildError, SupervisorHandle},
    },
};
use background_tasks::ClusterTask;
use cache::{ResponseCache, key::CacheSecret};
use cache_tier::TierPeers;
use cluster::{
    World,
    gossip::{self, Gossip, Membership},
    join_token::JoinToken,
    keyring::Keyring,
    lock, log,
    log::{LogArea, LogLevel},
    member::{MemberInfo, MemberState},
    offload,
    peers::{self, LocalPeer, Peers},
    store::{NodeStore, StoreError},
};
use config::GatewayConfig;
use earlier_peers::EarlierPeers;
use identity::{CertificateSource, Identity};
pub use join_options::JoinOptions;
pub use limit_messages::RemoteDecisionResult;
use live::{
    bans::Bans, connection_counts::ConnectionCounts, current_snapshot::CurrentSnapshot,
    status::NodeStatus, supervision::Supervision,
};
use log_filter::LogFilter;
use member_log::MemberReport;
use outbound::Outbound;
use peer_port::PeerPort;
pub use record_sync::Confirmations;
use record_sync::RecordSync;
use records::ReplicatedRecords;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use strum::VariantArray;
use telemetry::events::{Event, EventKind, EventLog};
use tls::{ReadFile, TicketKeys};

const BUILD: &str = env!("CARGO_PKG_VERSION");

/// How long a node that leaves the cluster waits for its announcement to be sent to its peers.
const LEAVE_WAIT: Duration = Duration::from_millis(300);

/// Handles to the parts of a node that the cluster code reports to peers or changes for them, such
/// as the status, records and bans.
pub struct MemberEnvironment {
    pub snapshot: Arc<CurrentSnapshot>,
    pub status: Arc<NodeStatus>,
    pub connections: Arc<ConnectionCounts>,
    pub records: Arc<ReplicatedRecords>,
    pub outbound: Arc<Outbound>,
    pub events: Arc<EventLog>,
    pub load: Arc<Mutex<RegionLoad>>,
    pub bans: Arc<Bans>,
    pub tickets: Arc<TicketKeys>,
    /// The node's tree of actors. It and the handlers for peers' API requests are weak references,
    /// because they hold the [`ClusterNode`].
    pub supervision: Weak<Supervision>,
    pub usage: Weak<usage::Usage>,
    pub charged_work: Arc<bodies::cost::background::ChargedWork>,
    pub queue_commands: Weak<dyn QueueCommands>,
    pub drain_requests: Weak<dyn DrainRequests>,
    pub admin_api: Weak<dyn AdminApiForMembers>,
    pub document_api: Weak<dyn DocumentApi>,
}

/// What all parts of the membership need, and those parts. Each keeps its state to itself.
pub struct ClusterNode {
    world: Arc<dyn World>,
    cluster_config: config::ClusterConfig,
    node_config: config::NodeConfig,
    generation: u64,
    store: Arc<NodeStore>,
    peers: Peers,
    /// Whether there is a link to any peer.
    is_linked: AtomicBool,
    gossip: Arc<Gossip>,
    /// The node's limiter, which also counts shared limits together with other nodes.
    limiter: Arc<Limiter>,
    /// The API key registry, which gets its peppers from the keyring.
    keys: Arc<ApiKeyRegistry>,
    /// The response cache, which gets its secret from the keyring.
    cache: Arc<ResponseCache>,
    /// The parts of the node that the cluster's tasks use. Unset until the node has started.
    environment: OnceLock<MemberEnvironment>,
    /// Is added to the timeouts of calls to other members. It is zero outside tests.
    extra_answer_time: Duration,
    /// Whether nodes like this one keep nothing when they end, so that none waits for one that left.
    is_state_temporary: bool,

    // Joining, and finding peers.
    port: PeerPort,
    identity: Identity,
    enrolment: EnrolmentServer,
    seeds: seeds::Seeds,
    earlier_peers: EarlierPeers,
    exclusions: exclusion::ExclusionWatch,
    expiry: expiry::ExpiryWatch,

    // Secrets and records.
    secrets: keyring_use::KeyringState,
    secret_copy: secret_copy::SecretCopy,
    record_sync: RecordSync,
    first_sync: catch_up::FirstSync,
    record_age: freshness::RecordAgeWatch,

    // Limits and the cache.
    limit_exchange: limit_messages::LimitExchange,
    slot_sync: Mutex<SlotSync>,
    tier_peers: TierPeers,
    peer_caches: purge_messages::PeerCaches,

    log_filter: Mutex<LogFilter>,
}

impl ClusterNode {
    /// Sets up this node's cluster membership: chooses how to join, and binds the address for
    /// peers. `None` without `[cluster]`. Problems that can be solved while the node runs are not
    /// errors.
    pub async fn open(
        world: &Arc<dyn World>,
        gateway: &GatewayConfig,
        options: &JoinOptions,
        store: Option<&Arc<NodeStore>>,
        limiter: &Arc<Limiter>,
        keys: &Arc<ApiKeyRegistry>,
        cache: &Arc<ResponseCache>,
    ) -> Result<Option<Arc<Self>>, ClusterStartError> {
        let (Some(cluster_config), Some(store)) = (gateway.cluster.clone(), store.cloned()) else {
            return Ok(None);
        };

        let node_config = gateway.node.clone();
        let (method, generation, stored_peers) = offload(&**world, {
            let world = world.clone();
            let cluster_config = cluster_config.clone();
            let node_config = node_config.clone();
            let options = options.clone();
            let store = store.clone();
            move || {
                let disk = world.disk();
                let read = |path: &Path| disk.read(path);
                let read: ReadFile<'_> = &read;
                let method = JoinMethod::choose(
                    &cluster_config,
                    &node_config,
                    options.insecure_dev,
                    options.token.as_ref(),
                    &store,
                    read,
                    &world,
                );

                let method = method.map_err(ClusterStartError::JoinMethod)?;
                let generation = store.begin_generation(world.wall_time());
                Ok((method, generation, store.peers()))
            }
        })
        .await?;

        let listener =
            world
                .listen(cluster_config.bind)
                .await
                .map_err(|error| ClusterStartError::Bind {
                    address: cluster_config.bind,
                    error,
                })?;

        let is_state_temporary = options.is_state_temporary
            || (cluster_config.authority.is_some() && node_config.state_dir.is_none());

        let port = PeerPort::new(listener);
        let mut address = cluster_config.advertise;
        if address.port() == 0 {
            address.set_port(port.address().port());
        }
        if address.ip().is_unspecified() {
            let peers = stored_peers.iter().map(|peer| peer.address);
            let found = own_address::find(&**world, &cluster_config, &node_config.dns, peers).await;
            address.set_ip(found.ok_or(ClusterStartError::NoOwnAddress)?);
        }

        // A token that this node has already joined with brings nothing new.
        let token = options.token.as_ref().or(cluster_config.token.as_ref());
        let token = token.and_then(|token| token.reveal().parse::<JoinToken>().ok());
        let unused_token = token.filter(|token| {
            token.unverified_grant().region == node_config.region
                && store.join_token_number() != Some(token.unverified_grant().number)
        });
        let (identity, keyring) = Identity::new(method, &node_config, unused_token);

        // Not the generation, which a disk from a snapshot and a wrong clock could repeat.
        limiter.count_quotas_as(&node_config.name, world.random_u64() as u32);
        keys.has_peers.store(true, Relaxed);
        if let Some(keyring) = &keyring {
            limiter.set_cluster_seed(keyring.limit_hash_seed());
            keys.set_peppers_and_keep(keyring, &store.removed_peppers());
            cache
                .secret
                .store(Arc::new(CacheSecret::for_cluster(keyring)));
        }

        let me = local_node(
            &cluster_config,
            &node_config,
            generation,
            address,
            keyring.as_ref(),
        );

        let info = member_info(
            &cluster_config,
            &node_config,
            address,
            gateway.shared_revision().0,
            MemberState::Joining,
        );

        Ok(Some(Arc::new_cyclic(|cluster_node: &Weak<Self>| Self {
            peers: Peers::new(
                world.clone(),
                identity.authenticator(),
                me,
                Arc::new(peer_handler::ClusterPeerHandler(cluster_node.clone())),
                peers::PeerOptions::default().with_extra_time(options.extra_answer_time),
            ),
            gossip: Arc::new(Gossip::new(
                world.clone(),
                Arc::new(peer_handler::LinkGossipTransport(cluster_node.clone())),
                gossip::GossipIdentity {
                    cluster: cluster_config.name.clone(),
                    node: node_config.name.clone(),
                    generation,
                },
                info,
            )),
            is_linked: AtomicBool::new(false),
            limiter: limiter.clone(),
            keys: keys.clone(),
            cache: cache.clone(),
            environment: OnceLock::new(),
            extra_answer_time: options.extra_answer_time,
            is_state_temporary,
            port,
            identity,
            enrolment: EnrolmentServer::new(cluster_config.name.clone(), store.clone()),
            seeds: Default::default(),
            exclusions: Default::default(),
            expiry: Default::default(),
            secrets: keyring_use::KeyringState::new(keyring, store.roles()),
            secret_copy: secret_copy::SecretCopy::new(options.region_secret.clone()),
            record_sync: Default::default(),
            first_sync: Default::default(),
            record_age: Default::default(),
            limit_exchange: limit_messages::LimitExchange::new(&node_config),
            slot_sync: Mutex::new(SlotSync::new(
                limiter,
                &node_config.name,
                stored_peers.len(),
                world.now(),
            )),
            earlier_peers: EarlierPeers::new(stored_peers, world.now()),
            tier_peers: Default::default(),
            peer_caches: Default::default(),
            log_filter: Mutex::default(),
            world: world.clone(),
            cluster_config,
            node_config,
            generation,
            store,
        })))
    }

    /// Starts the background tasks, as children of `branch`.
    pub fn start(
        self: &Arc<Self>,
        environment: MemberEnvironment,
        branch: &Arc<SupervisorHandle>,
    ) -> Result<(), AddChildError> {
        environment
            .tickets
            .set_keyring(self.keyring().map_or(0, |keyring| keyring.history_digest()));
        self.environment.get_or_init(|| environment);

        // A missing `state_dir` is reported by the check of the configuration.
        if let Some(failure) = self
            .store
            .last_error()
            .filter(|failure| *failure != StoreError::NoStateDir)
        {
            self.log(LogLevel::Error, "memory", &failure.to_string());
        }

        for damaged in self.store.damaged() {
            self.log(
                LogLevel::Warn,
                &format!("memory {damaged}"),
                &format!("ignored the stored {damaged}: data is corrupt"),
            );
        }

        self.report_missing_peppers();
        for &work in ClusterTask::VARIANTS {
            branch.add(background_task::child(
                branch,
                work.name(),
                "duty",
                background_tasks::background_task(self, work),
            ))?;
        }

        Ok(())
    }

    /// Returns the address that other nodes connect to, and the one that is bound.
    pub fn addresses(&self) -> (SocketAddr, SocketAddr) {
        (self.peers.me().address, self.port.address())
    }

    pub(crate) fn node_name(&self) -> &Arc<str> {
        &self.node_config.name
    }

    pub fn region(&self) -> &Arc<str> {
        &self.node_config.region
    }

    pub fn membership(&self) -> &dyn Membership {
        &*self.gossip
    }

    pub fn cluster_name(&self) -> &Arc<str> {
        &self.cluster_config.name
    }

    /// Announces by gossip and on all links that this node leaves, so that peers do not wait for
    /// it.
    pub async fn leave(&self) {
        self.hold_last_record_age();
        self.push_purges();
        self.gossip.leave();
        self.peers.leave();
        if !self.peers.links().is_empty() {
            tokio::time::sleep(LEAVE_WAIT).await;
        }
    }

    fn environment(&self) -> Option<&MemberEnvironment> {
        self.environment.get()
    }

    fn supervision(&self) -> Option<Arc<Supervision>> {
        self.environment()?.supervision.upgrade()
    }

    /// Logs a line on standard error. The same line `about` the same thing is logged once a minute,
    /// and the total is limited: see [`LogFilter`].
    fn log(&self, level: LogLevel, about: &str, line: &str) {
        self.log_as(level, about, line, line);
    }

    /// Logs a line that contains changing values, such as counts. Repeats are suppressed as in
    /// [`Self::log`], but are recognised by `gist`, a text that stays the same, instead of by the
    /// whole line.
    fn log_as(&self, level: LogLevel, about: &str, gist: &str, line: &str) {
        let log = self.world.log();
        let admitted = lock(&self.log_filter).admit(about, gist, self.world.now());
        let Some(suppressed) = admitted else {
            return log!(log, Debug, Cluster, "{line}");
        };

        let more = if suppressed > 0 {
            format!(" ({suppressed} earlier messages suppressed)")
        } else {
            String::new()
        };
        log.write(level, LogArea::Cluster, format_args!("{line}{more}"));

        let (kind, what) = match about {
            "certificate" => (EventKind::Certificate, "not_renewed"),
            "keyring" => (EventKind::Config, "keyring_changed"),
            "name" => (EventKind::Member, "same_name"),
            // Members are reported one by one, and all else is for this node's log only.
            _ => return,
        };

        self.add_event(Event::new(
            kind,
            what,
            &*self.node_config.name,
            line,
            self.world.wall_time(),
        ));
    }

    /// Logs which members have come or gone, also as events.
    fn log_members(&self, report: &MemberReport) {
        self.log(report.level(), "members", &report.line());
        let at = self.world.wall_time() - self.world.now().saturating_duration_since(report.at);
        for (about, text) in report.events() {
            self.add_event(Event::new(
                EventKind::Member,
                report.what(),
                about,
                text,
                at,
            ));
        }
    }

    fn add_event(&self, event: Event) {
        if let Some(environment) = self.environment() {
            environment.events.add(event);
        }
    }
}

fn local_node(
    cluster_config: &config::ClusterConfig,
    node_config: &config::NodeConfig,
    generation: u64,
    address: SocketAddr,
    keyring: Option<&Keyring>,
) -> LocalPeer {
    LocalPeer {
        cluster: cluster_config.name.clone(),
        node: node_config.name.clone(),
        generation,
        region: node_config.region.clone(),
        zone: node_config.announced_zone(),
        address,
        keyring_fingerprint: keyring.map(Keyring::fingerprint).unwrap_or_default(),
        accepted_fingerprints: keyring
            .map(|keyring| keyring.fingerprints().collect())
            .unwrap_or_default(),
        build: BUILD.into(),
    }
}

fn member_info(
    cluster_config: &config::ClusterConfig,
    node_config: &config::NodeConfig,
    address: SocketAddr,
    configuration: Arc<str>,
    state: MemberState,
) -> MemberInfo {
    MemberInfo {
        region: node_config.region.clone(),
        zone: node_config.announced_zone(),
        address,
        protocol: peers::protocols(),
        build: BUILD.into(),
        state,
        configuration,
        load: 0,
        forget_after: cluster_config.forget_after,
        is_diskless: node_config.state_dir.is_none(),
        health: BTreeMap::new(),
    }
}
