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
mod exclusion;
mod expiry;
mod freshness;
mod gossip_run;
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
mod peer_handler;
mod problems;
mod purge_messages;
mod queue_commands;
mod quota_fetch;
mod rate_handover;
mod record_search;
mod record_sync;
mod repeated_ask;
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
    tls::TlsAuthenticator,
};
use actors::{
    credentials::api_keys::ApiKeyRegistry,
    limiter::{Limiter, RemoteDecisions, SlotSync},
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
    BoxFuture, BoxStream, FileStamp, Listener, World,
    exclusion::Exclusions,
    freshness::{Freshness, PublishedAge},
    gossip::{self, Gossip, Membership},
    join_token::JoinToken,
    keyring::Keyring,
    lock, log,
    log::{LogArea, LogLevel},
    member::{MemberInfo, MemberState},
    offload,
    peer_authenticator::{InsecureAuthenticator, PeerAuthenticator, PeerIdentity},
    peers::{self, LocalPeer, Peers},
    remembered_peers::RememberedPeers,
    store::{NodeStore, StoreError},
};
use config::{GatewayConfig, SeedAddress};
use departed_peers::DepartedPeers;
pub use join_options::JoinOptions;
use limit_messages::MessageRoutes;
pub use limit_messages::RemoteDecisionResult;
use live::{
    bans::Bans, connection_counts::ConnectionCounts, current_snapshot::CurrentSnapshot,
    status::NodeStatus, supervision::Supervision,
};
use log_filter::LogFilter;
use member_log::MemberReport;
use outbound::Outbound;
use queues::SigningKeys;
pub use record_sync::Confirmations;
use record_sync::RecordSync;
use records::ReplicatedRecords;
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use strum::VariantArray;
use telemetry::events::{Event, EventKind, EventLog};
use tls::{ReadFile, TicketKeys};
use tokio::sync::Notify;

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

pub struct ClusterNode {
    world: Arc<dyn World>,
    cluster_config: config::ClusterConfig,
    node_config: config::NodeConfig,
    generation: u64,
    store: Arc<NodeStore>,
    enrolment: EnrolmentServer,
    authenticator: Arc<DeferredAuthenticator>,
    /// Where the certificate comes from.
    certificate_source: Mutex<CertificateSource>,
    peers: Peers,
    gossip: Arc<Gossip>,
    /// The node's limiter, which also counts shared limits together with other nodes.
    limiter: Arc<Limiter>,
    /// The cached next hops by which rate limit messages reach members of other regions.
    message_routes: Mutex<MessageRoutes>,
    record_sync: RecordSync,
    first_sync: catch_up::FirstSync,
    secrets: keyring_use::KeyringState,
    secret_copy: secret_copy::SecretCopy,
    expiry: expiry::ExpiryWatch,
    /// The API key registry, which gets its peppers from the keyring.
    keys: Arc<ApiKeyRegistry>,
    /// The response cache, which gets its secret from the keyring.
    cache: Arc<ResponseCache>,
    /// The keyring's keys for signing messages in brokers.
    pub signing_keys: arc_swap::ArcSwap<SigningKeys>,
    tier_peers: TierPeers,
    /// Extra time that is added to the timeouts of questions to other members. It is zero outside
    /// tests.
    extra_answer_time: Duration,
    /// Whether nodes like this one keep nothing when they end, so that none waits for one that left.
    is_state_temporary: bool,
    /// Whether any peer has ever sent this node a message about cache purges.
    has_purging_peers: AtomicBool,
    other_caches: Mutex<cluster::purges::OtherCaches>,
    remote_decisions: RemoteDecisions,
    slot_sync: Mutex<SlotSync>,
    /// The number of peers that were stored on disk when this node started, and the time of that
    /// start.
    known_at_start: (usize, Instant),
    remembered: Mutex<RememberedPeers>,
    /// Whether there is a link to any peer.
    is_linked: AtomicBool,
    /// The peers stored on disk that have left the cluster or were removed from it, and whose
    /// addresses this node no longer tries.
    departed: Mutex<DepartedPeers>,
    /// The listening socket for peers. It is bound at the start, and kept here until the background
    /// task that accepts peers, `door`, takes it.
    listener: Mutex<Option<Box<dyn Listener>>>,
    bound: SocketAddr,
    /// Addresses that operators have given with `shoal join`.
    operator_seeds: Mutex<Vec<SeedAddress>>,
    /// What the seeds of the configuration have named at the last search; `None` before the first.
    resolved_seeds: Mutex<Option<seeds::ResolvedSeeds>>,
    /// A token for joining the cluster that was not needed, because the node already had a
    /// certificate.
    spare_token: Mutex<Option<JoinToken>>,
    /// Notified when a link fails because the two nodes have different secrets.
    keyring_mismatch: Notify,
    /// Wakes the background task `seeds`, so that it searches for unknown cluster nodes at once.
    seek_now: Notify,
    /// The parts of the node that the cluster's tasks use. Unset until the node has started.
    environment: OnceLock<MemberEnvironment>,
    log_filter: Mutex<LogFilter>,
    renewals: AtomicU64,
    exclusions: Mutex<Exclusions>,
    /// Whether an operator has made this node ready although the cluster refuses it.
    is_exclusion_overridden: AtomicBool,
    /// What has shown this node's state to be older than a peer's tombstones.
    missed_revocation: Mutex<Option<cluster::replica::OldRevocation>>,
    freshness: Mutex<Freshness>,
    /// What `freshness` has last said, for requests to read.
    published_age: arc_swap::ArcSwap<PublishedAge>,
    /// The metadata of the node's state file when it was last read, to detect changes by others.
    file_stamp: Mutex<Option<FileStamp>>,
}

/// Where this node's certificate for peers comes from.
enum CertificateSource {
    /// No certificate is needed: `--insecure-dev`.
    None,
    Token(JoinToken),
    /// A certificate signed by a CA of the cluster, and renewed by this node.
    Cluster(Arc<TlsAuthenticator>),
    /// Certificate files that an operator provides and renews.
    External(Arc<TlsAuthenticator>),
}

/// Authenticates peers once this node has a certificate, and refuses them before.
#[derive(Default)]
struct DeferredAuthenticator(OnceLock<Arc<dyn PeerAuthenticator>>);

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

        let bound = listener.address();
        let mut address = cluster_config.advertise;
        if address.port() == 0 {
            address.set_port(bound.port());
        }
        if address.ip().is_unspecified() {
            let peers = stored_peers.iter().map(|peer| peer.address);
            let found = own_address::find(&**world, &cluster_config, &node_config.dns, peers).await;
            address.set_ip(found.ok_or(ClusterStartError::NoOwnAddress)?);
        }

        let authenticator = Arc::new(DeferredAuthenticator::default());
        let (certificate_source, keyring) = match method {
            JoinMethod::Insecure { keyring } => {
                authenticator.set(Arc::new(InsecureAuthenticator::new(
                    node_config.name.clone(),
                    Some(node_config.region.clone()),
                )));
                (CertificateSource::None, Some(keyring))
            }
            JoinMethod::Certificate {
                tls, keyring, own, ..
            } => {
                let tls = Arc::new(tls);
                authenticator.set(tls.clone());
                (
                    if own {
                        CertificateSource::Cluster(tls)
                    } else {
                        CertificateSource::External(tls)
                    },
                    Some(keyring),
                )
            }
            JoinMethod::Token(token) => (CertificateSource::Token(token), None),
        };

        let token = match certificate_source {
            CertificateSource::Cluster(_) => {
                options.token.as_ref().or(cluster_config.token.as_ref())
            }
            _ => None,
        };

        let spare_token = token.and_then(|token| token.reveal().parse::<JoinToken>().ok());

        // A token that this node has already joined with brings nothing new.
        let spare_token = spare_token.filter(|token| {
            token.unverified_grant().region == node_config.region
                && store.join_token_number() != Some(token.unverified_grant().number)
        });

        // Not the generation, which a disk from a snapshot and a wrong clock could repeat.
        limiter.count_quotas_as(&node_config.name, world.random_u64() as u32);
        keys.has_peers.store(true, Relaxed);
        if let Some(keyring) = &keyring {
            limiter.set_cluster_seed(keyring.limit_hash_seed());
            keys.set_peppers_and_keep(keyring, &store.removed_peppers());
            cache
                .secret
                .store(Arc::new(CacheSecret::of_cluster(keyring)));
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
                authenticator.clone(),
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
            limiter: limiter.clone(),
            message_routes: Mutex::default(),
            record_sync: RecordSync::default(),
            first_sync: catch_up::FirstSync::default(),
            secrets: keyring_use::KeyringState::new(keyring.clone(), store.roles()),
            secret_copy: secret_copy::SecretCopy::new(options.region_secret.clone()),
            expiry: expiry::ExpiryWatch::default(),
            keys: keys.clone(),
            cache: cache.clone(),
            signing_keys: Arc::new(
                keyring
                    .as_ref()
                    .map(SigningKeys::of_cluster)
                    .unwrap_or_default(),
            )
            .into(),
            tier_peers: TierPeers::default(),
            extra_answer_time: options.extra_answer_time,
            is_state_temporary,
            has_purging_peers: AtomicBool::new(false),
            other_caches: Mutex::default(),
            remote_decisions: RemoteDecisions::new(
                node_config.name.clone(),
                node_config.region.clone(),
            ),
            slot_sync: Mutex::new(SlotSync::new(
                limiter,
                &node_config.name,
                stored_peers.len(),
                world.now(),
            )),
            known_at_start: (stored_peers.len(), world.now()),
            remembered: Mutex::new(RememberedPeers::new(stored_peers, world.now())),
            is_linked: AtomicBool::new(false),
            departed: Mutex::default(),
            enrolment: EnrolmentServer::new(cluster_config.name.clone(), store.clone()),
            world: world.clone(),
            cluster_config,
            node_config,
            generation,
            store,
            authenticator,
            certificate_source: Mutex::new(certificate_source),
            listener: Mutex::new(Some(listener)),
            bound,
            operator_seeds: Mutex::default(),
            resolved_seeds: Mutex::default(),
            spare_token: Mutex::new(spare_token),
            keyring_mismatch: Notify::new(),
            seek_now: Notify::new(),
            environment: OnceLock::new(),
            log_filter: Mutex::default(),
            renewals: AtomicU64::new(0),
            exclusions: Mutex::default(),
            is_exclusion_overridden: AtomicBool::new(false),
            missed_revocation: Mutex::default(),
            freshness: Mutex::default(),
            published_age: arc_swap::ArcSwap::default(),
            file_stamp: Mutex::default(),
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
        if let Some(trouble) = self
            .store
            .trouble()
            .filter(|trouble| *trouble != StoreError::NoStateDir)
        {
            self.log(LogLevel::Error, "memory", &trouble.to_string());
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
        (self.peers.me().address, self.bound)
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

    fn file_stamp(&self) -> MutexGuard<'_, Option<FileStamp>> {
        lock(&self.file_stamp)
    }

    fn certificate_source(&self) -> MutexGuard<'_, CertificateSource> {
        lock(&self.certificate_source)
    }

    fn tls(&self) -> Option<Arc<TlsAuthenticator>> {
        match &*self.certificate_source() {
            CertificateSource::None | CertificateSource::Token(_) => None,
            CertificateSource::Cluster(tls) | CertificateSource::External(tls) => Some(tls.clone()),
        }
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

    /// How often this node's certificate was renewed.
    pub(crate) fn renewals(&self) -> u64 {
        self.renewals.load(Relaxed)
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

impl DeferredAuthenticator {
    /// Sets the authenticator, which can replace its own certificate later. Only the first call has
    /// an effect.
    fn set(&self, authenticator: Arc<dyn PeerAuthenticator>) {
        let _ = self.0.set(authenticator);
    }
}

impl PeerAuthenticator for DeferredAuthenticator {
    fn accept(
        &self,
        stream: BoxStream,
    ) -> BoxFuture<'_, io::Result<(BoxStream, Option<PeerIdentity>)>> {
        match self.0.get() {
            Some(authenticator) => authenticator.accept(stream),
            None => Box::pin(async { Err(not_enrolled_yet()) }),
        }
    }

    fn connect(&self, stream: BoxStream) -> BoxFuture<'_, io::Result<(BoxStream, PeerIdentity)>> {
        match self.0.get() {
            Some(authenticator) => authenticator.connect(stream),
            None => Box::pin(async { Err(not_enrolled_yet()) }),
        }
    }
}

/// Returns the error for a peer connection while this node has no certificate yet. It does not
/// count as a failed authentication, because the certificate is expected soon.
fn not_enrolled_yet() -> io::Error {
    io::Error::new(
        io::ErrorKind::NotConnected,
        "this node has no certificate yet",
    )
}
