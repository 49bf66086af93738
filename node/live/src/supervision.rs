//! The node's supervision tree of actors (supervised background tasks). It is built at startup,
//! updated on each configuration change, and stopped when the node drains.
//!
//! Each service has an actor, and so has the connection pool of each endpoint. Requests do not
//! depend on them: they read connection pools, load counters and other shared state, which outlive
//! the actors. An actor keeps its id in the tree through reloads and restarts.
//!
//! When an endpoint is removed, the actor of its pool runs until the last connection has closed.
//! When a service is removed, its subtree stays until its last pool has closed. An idle service has
//! no running actors, but its actors are still listed (`resting.rs`, `seldom_used.rs`). This module
//! also decides how long requests may continue at an address that DNS no longer lists.

mod pool_slot;
mod resting;
mod seldom_used;
mod service_environment;

use self::{
    pool_slot::PoolSlot, resting::UseWatch, seldom_used::RecentUse,
    service_environment::NodeServiceEnvironment,
};
use crate::{
    current_snapshot::CurrentSnapshot,
    grpc_methods::GrpcMethods,
    grpc_reflection::{ReflectedMethods, ReflectionTask},
    snapshot::{LiveService, differing},
};
use actors::{
    limiter::{self, ClusterHandle, Limiter, ShardHandles},
    runtime::{
        ActorEnvironment,
        background_task::{self, BackgroundTask},
        inspect::{ActorPath, ActorTree},
        mailbox::MailboxSender,
        root_watchdog::RootWatchdog,
        supervisor::{AddChildError, Child, SupervisorHandle, SupervisorPolicy},
    },
    service::{self, DrainCommand, DrainError, DrainResult, endpoint_list::LocatedEndpoint},
};
use cluster::{lock, log};
use config::{PoolPolicy, ServiceConfig, ServiceName};
use outbound::{
    Outbound,
    upstream::Upstream,
    upstream_credentials::{ServiceCredentials, TokenKeeper, TokenTask},
};
use real_world::address_guard::ConnectingPart;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::{Duration, Instant},
};

/// How long the actors of one service may take to stop. Each higher level of the supervision tree
/// has more time than those below it.
const STOP_SERVICE: Duration = Duration::from_secs(2);
const STOP_GROUP: Duration = Duration::from_secs(5);
const STOP_ROOT: Duration = Duration::from_secs(10);

/// How long requests may go on at an address that DNS no longer lists. The endpoint may well be
/// healthy: for names of large services each DNS response lists only some of the addresses.
const REMOVED_ENDPOINT_DRAIN: Duration = Duration::from_secs(24 * 60 * 60);

/// The limit on services that have actors at the same time.
const SERVICES_MAX: usize = 50_000;

pub struct Supervision {
    environment: ActorEnvironment,
    snapshot: Arc<CurrentSnapshot>,
    outbound: Arc<Outbound>,
    cluster: Option<Arc<dyn ClusterHandle>>,
    root: Arc<SupervisorHandle>,
    services: Arc<SupervisorHandle>,
    /// The actors of the limiter, one for each shard.
    pub shards: ShardHandles,
    /// The actors of each service that has any at present, by service name. An unused service may
    /// have none.
    services_by_name: Mutex<BTreeMap<ServiceName, ServiceActors>>,
    /// The services that have connections and no actors. Locked after `services_by_name`.
    seldom_used: Mutex<BTreeMap<ServiceName, RecentUse>>,
    /// The services of the revision that was applied last. Locked after `services_by_name`.
    applied: Mutex<Arc<[Arc<LiveService>]>>,
}

/// The actors of one service.
struct ServiceActors {
    branch: Arc<SupervisorHandle>,
    /// The mailbox of the service's actor. `None` once the configuration does not have the service
    /// any more.
    service_actor: Option<MailboxSender<service::ServiceCommand>>,
    /// The id of the actor that renews the access token for the service's endpoints, and the holder
    /// of that token.
    tokens: Option<(ActorPath, Arc<TokenKeeper>)>,
    /// The id of the actor that fetches the service's methods by gRPC reflection, and those
    /// methods.
    methods: Option<(ActorPath, Arc<ReflectedMethods>)>,
    /// The service's connection pools, by endpoint name.
    pools: BTreeMap<String, Arc<PoolSlot>>,
    use_watch: UseWatch,
    is_configured: bool,
    /// The prepared service for which these actors were set up. If a new configuration revision
    /// reuses it, the actors need no update.
    applied: Weak<LiveService>,
}

/// An actor that could not be added to the supervision tree, and why. The service or pool that it
/// would maintain still handles requests.
#[derive(Debug)]
pub struct UnsupervisedActor {
    id: ActorPath,
    why: AddChildError,
}

impl fmt::Display for UnsupervisedActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, why } = self;
        write!(
            f,
            "failed to start actor {id} (its service or pool continues to handle requests \
             without it): {why}"
        )
    }
}

impl Supervision {
    /// Logs the first actor that could not be started, and how many others there are.
    pub fn log_unsupervised(&self, failed: &[UnsupervisedActor]) {
        let log = self.outbound.world.log();
        match failed {
            [] => {}
            [only] => log!(log, Error, Node, "{only}"),
            [first, more @ ..] => log!(log, Error, Node, "{first} (and {} others)", more.len()),
        }
    }
}

impl Supervision {
    /// Creates a node's supervision tree, with the limiter's actors and no services. No actor runs
    /// before [`Supervision::start`].
    pub fn new(
        snapshot: Arc<CurrentSnapshot>,
        outbound: Arc<Outbound>,
        limiter: &Arc<Limiter>,
        cluster: Option<Arc<dyn ClusterHandle>>,
    ) -> Arc<Self> {
        let within = |stop_within| SupervisorPolicy {
            stop_within,
            ..SupervisorPolicy::default()
        };

        let root = SupervisorHandle::new(ActorPath::root(), within(STOP_ROOT));
        let limits = SupervisorHandle::new(root.id().child("limits"), within(STOP_GROUP));
        let services = SupervisorHandle::new(
            root.id().child("services"),
            SupervisorPolicy {
                children_max: SERVICES_MAX,
                ..within(STOP_GROUP)
            },
        );

        let add_shard = |shard| {
            let (child, shard) = limiter::child(&limits, limiter, shard, cluster.clone());
            limits
                .add(child)
                .expect("a new branch has room for the shards");
            shard
        };

        let shards = (0..limiter::SHARDS).map(add_shard).collect();
        for branch in [&limits, &services] {
            root.add(Child::supervisor(branch))
                .expect("a new branch has room for two others");
        }

        let environment = ActorEnvironment {
            world: outbound.world.clone(),
            tree: Arc::new(ActorTree::new()),
        };

        Arc::new(Self {
            environment,
            snapshot,
            outbound,
            cluster,
            root,
            services,
            shards,
            services_by_name: Mutex::default(),
            seldom_used: Mutex::default(),
            applied: Mutex::default(),
        })
    }

    /// Adds a task that runs for as long as the node does.
    pub fn add_task(&self, name: &str, task: Arc<impl BackgroundTask>) -> Vec<UnsupervisedActor> {
        let added = self
            .root
            .add(background_task::child(&self.root, name, "duty", task));
        added
            .err()
            .map(|why| UnsupervisedActor {
                id: self.root.id().child(name),
                why,
            })
            .into_iter()
            .collect()
    }

    /// Adds a supervisor named `name` below the root of the supervision tree. `fill` adds its
    /// children.
    pub fn add_branch(
        &self,
        name: &str,
        fill: impl FnOnce(&Arc<SupervisorHandle>) -> Result<(), AddChildError>,
    ) -> Vec<UnsupervisedActor> {
        let branch = SupervisorHandle::new(
            self.root.id().child(name),
            SupervisorPolicy {
                stop_within: STOP_GROUP,
                ..SupervisorPolicy::default()
            },
        );
        let added = fill(&branch).and_then(|()| self.root.add(Child::supervisor(&branch)));

        added
            .err()
            .map(|why| UnsupervisedActor {
                id: branch.id().clone(),
                why,
            })
            .into_iter()
            .collect()
    }

    pub fn start(&self) -> RootWatchdog {
        RootWatchdog::start(self.environment.clone(), &self.root)
    }

    pub fn tree(&self) -> &ActorTree {
        &self.environment.tree
    }

    /// Adds and removes actors to match the services of the current configuration. Returns the
    /// actors that could not be added.
    pub fn apply(self: &Arc<Self>) -> Vec<UnsupervisedActor> {
        let now = self.environment.world.now();
        let mut failed = Vec::new();
        let mut services = self.lock_services();
        let snapshot = self.snapshot.load_full();
        let before = std::mem::replace(&mut *lock(&self.applied), snapshot.services.clone());
        let (gone, new) = differing(&before, &snapshot.services);
        for live in gone {
            let current = snapshot.service(&live.service.name);
            self.retire_without_actors(live, current, services.get(&live.service.name), now);
            if current.is_some() {
                continue;
            }
            let Some(entry) = services.get_mut(&live.service.name) else {
                continue;
            };

            entry.is_configured = false;
            entry.applied = Weak::new();
            if let Some(actor) = entry.service_actor.take() {
                entry.branch.remove(actor.id());
            }

            if let Some((id, _)) = entry.tokens.take() {
                entry.branch.remove(&id);
            }
            if let Some((id, _)) = entry.methods.take() {
                entry.branch.remove(&id);
            }

            // Addresses that DNS dropped earlier may have up to a day left. They now end with their
            // service.
            for upstream in entry.pools.values().map(|slot| slot.upstream()) {
                upstream.retire(now, upstream.drain_time());
            }
            self.update_pools(entry, &[], None, now, &mut failed);
        }

        let incomplete = services
            .iter()
            .filter(|(_, entry)| entry.applied.strong_count() == 0)
            .filter_map(|(name, _)| snapshot.service(name));
        for live in new.into_iter().chain(incomplete).collect::<Vec<_>>() {
            if services.contains_key(&live.service.name) || !resting::try_rest(live) {
                self.update_service(&mut services, live, now, &mut failed);
            } else {
                self.activate(live);
            }
        }

        self.remove_unused_services(&mut services);
        failed
    }

    /// Adds the actors that a service does not have yet, and sends the new configuration to the
    /// actor of the service itself.
    fn update_service(
        self: &Arc<Self>,
        services: &mut BTreeMap<ServiceName, ServiceActors>,
        live: &Arc<LiveService>,
        now: Instant,
        failed: &mut Vec<UnsupervisedActor>,
    ) {
        let name = &live.service.name;
        if !services.contains_key(name) {
            let policy = SupervisorPolicy {
                stop_within: STOP_SERVICE,
                ..SupervisorPolicy::default()
            };
            let branch = SupervisorHandle::new(self.services.id().child(name.as_str()), policy);
            if let Err(why) = self.services.add(Child::supervisor(&branch)) {
                return failed.push(UnsupervisedActor {
                    id: branch.id().clone(),
                    why,
                });
            }

            let actors = ServiceActors {
                branch,
                service_actor: None,
                tokens: None,
                methods: None,
                pools: BTreeMap::new(),
                use_watch: UseWatch::default(),
                is_configured: true,
                applied: Weak::new(),
            };
            services.insert(name.clone(), actors);
        }

        let entry = services
            .get_mut(name)
            .expect("a service without an entry has just been given one");
        if entry.applied.as_ptr() == Arc::as_ptr(live) {
            return;
        }

        let failed_before = failed.len();
        entry.is_configured = true;
        self.update_endpoints(entry, live, None, now, failed);
        self.update_tokens(entry, live, failed);
        self.update_methods(entry, live, failed);

        match &entry.service_actor {
            // Fails only if the supervisor has stopped, with the node.
            Some(actor) => drop(actor.send(service::ServiceCommand::EndpointsChanged)),
            None => {
                let (child, actor) = service::child(
                    &entry.branch,
                    &live.state,
                    NodeServiceEnvironment::new(self),
                );
                match entry.branch.add(child) {
                    Ok(()) => entry.service_actor = Some(actor),
                    Err(why) => failed.push(UnsupervisedActor {
                        id: actor.id().clone(),
                        why,
                    }),
                }
            }
        }

        // What could not be added is tried again with the next revision.
        entry.applied = if failed.len() == failed_before {
            Arc::downgrade(live)
        } else {
            Weak::new()
        };
    }

    /// Starts, replaces or removes the actor that renews the access token for the service's
    /// endpoints. An unchanged token keeps its actor.
    fn update_tokens(
        &self,
        entry: &mut ServiceActors,
        live: &LiveService,
        failed: &mut Vec<UnsupervisedActor>,
    ) {
        let wanted = live
            .credentials
            .as_ref()
            .and_then(ServiceCredentials::tokens);
        let is_same = match (&entry.tokens, wanted) {
            (Some((_, tokens)), Some(wanted)) => Arc::ptr_eq(tokens, wanted),
            (before, wanted) => before.is_none() && wanted.is_none(),
        };

        if is_same {
            return;
        }
        if let Some((id, _)) = entry.tokens.take() {
            entry.branch.remove(&id);
        }
        let Some(tokens) = wanted else { return };
        let id = entry.branch.id().child("credentials");

        let task = TokenTask {
            service: live.service.name.clone(),
            tokens: tokens.clone(),
            world: self.outbound.world.clone(),
            name_servers: self
                .outbound
                .upstreams
                .name_servers
                .for_part(ConnectingPart::Service(live.service.name.clone())),
            proxy: self.outbound.proxy.clone(),
        };

        match entry.branch.add(background_task::child(
            &entry.branch,
            "credentials",
            "duty",
            Arc::new(task),
        )) {
            Ok(()) => entry.tokens = Some((id, tokens.clone())),
            Err(why) => failed.push(UnsupervisedActor { id, why }),
        }
    }

    /// Starts, replaces or removes the actor that fetches the service's methods by gRPC reflection.
    /// Unchanged settings keep their actor.
    fn update_methods(
        &self,
        entry: &mut ServiceActors,
        live: &LiveService,
        failed: &mut Vec<UnsupervisedActor>,
    ) {
        let wanted = live.methods.as_ref().and_then(GrpcMethods::reflected);
        if entry
            .methods
            .as_ref()
            .map(|(_, methods)| Arc::as_ptr(methods))
            == wanted.map(Arc::as_ptr)
        {
            return;
        }

        if let Some((id, _)) = entry.methods.take() {
            entry.branch.remove(&id);
        }
        let Some(methods) = wanted else { return };
        let id = entry.branch.id().child("methods");
        let task = ReflectionTask {
            service: live.service.name.clone(),
            methods: methods.clone(),
            snapshot: self.snapshot.clone(),
            world: self.environment.world.clone(),
        };

        match entry.branch.add(background_task::child(
            &entry.branch,
            "methods",
            "duty",
            Arc::new(task),
        )) {
            Ok(()) => entry.methods = Some((id, methods.clone())),
            Err(why) => failed.push(UnsupervisedActor { id, why }),
        }
    }

    /// Replaces the endpoints of a service with `located`, unless a reload has replaced `service`
    /// since they were looked up.
    ///
    /// The lock on the services keeps a reload from being applied at the same time.
    fn publish(
        self: &Arc<Self>,
        service: &Arc<ServiceConfig>,
        located: Arc<[LocatedEndpoint]>,
    ) -> Vec<UnsupervisedActor> {
        let now = self.environment.world.now();
        let mut failed = Vec::new();
        let mut services = self.lock_services();
        let snapshot = self.snapshot.load_full();
        let live = snapshot
            .service(&service.name)
            .filter(|live| Arc::ptr_eq(&live.service, service));

        if let (Some(live), Some(entry)) = (live, services.get_mut(&service.name)) {
            live.set_endpoints(
                located,
                &self.outbound.upstreams,
                &snapshot.gateway.node,
                now,
            );
            self.update_endpoints(entry, live, Some(REMOVED_ENDPOINT_DRAIN), now, &mut failed);
        }

        failed
    }

    /// Applies an operator's drain command to one endpoint, and notifies the service's actor so
    /// that it updates load balancing.
    pub fn drain(
        self: &Arc<Self>,
        live: &LiveService,
        endpoint: &str,
        command: DrainCommand,
    ) -> Result<DrainResult, DrainError> {
        let drained = live
            .state
            .drain(endpoint, command, self.environment.world.now())?;
        self.wake([live.service.name.clone()]);

        if let Some(entry) = self.lock_services().get(&live.service.name) {
            // Fails only if the supervisor has stopped, with the node.
            let _ = entry
                .service_actor
                .as_ref()
                .map(|actor| actor.send(service::ServiceCommand::EndpointsChanged));

            if let Some(slot) = entry.pools.get(endpoint) {
                slot.wake();
            }
        }

        Ok(drained)
    }

    /// Recomputes the order in which load balancing prefers the endpoints of these services,
    /// because the health of a region has changed.
    pub fn reorder(self: &Arc<Self>, names: &BTreeSet<Arc<str>>) -> Vec<UnsupervisedActor> {
        let now = self.environment.world.now();
        let mut failed = Vec::new();
        let mut services = self.lock_services();
        let snapshot = self.snapshot.load_full();
        for live in snapshot
            .services
            .iter()
            .filter(|live| names.contains(live.service.name.as_str()))
        {
            let located = live.endpoints.load().located.clone();
            live.set_endpoints(
                located,
                &self.outbound.upstreams,
                &snapshot.gateway.node,
                now,
            );

            if let Some(entry) = services.get_mut(&live.service.name) {
                self.update_endpoints(entry, live, None, now, &mut failed);

                // The actor decides the shares of priority levels. It is gone only if the node
                // ends.
                let _ = entry
                    .service_actor
                    .as_ref()
                    .map(|actor| actor.send(service::ServiceCommand::EndpointsChanged));
            } else {
                self.activate(live);
            }
        }

        failed
    }

    /// Updates health checks and pools for the endpoints that the service has now.
    ///
    /// Requests at endpoints that are gone may go on for `within`, or for the `drain` time of their
    /// pool if it is `None`.
    fn update_endpoints(
        self: &Arc<Self>,
        entry: &mut ServiceActors,
        live: &LiveService,
        within: Option<Duration>,
        now: Instant,
        failed: &mut Vec<UnsupervisedActor>,
    ) {
        self.activate(live);
        self.update_pools(entry, &live.endpoints.load().upstreams, within, now, failed);
    }

    /// Switches a service to its current endpoints and applies its settings to their connection
    /// pools, whether or not the service has actors.
    fn activate(&self, live: &LiveService) {
        live.activate(&self.environment.world);
        let endpoints = live.endpoints.load();
        for (at, upstream) in endpoints.upstreams.iter().enumerate() {
            let pool = live.service.pool;

            // An endpoint without weight gets no requests, and needs no idle connections.
            let gets_requests = endpoints.balancer.level_of(at).is_some();
            upstream.reconfigure(if gets_requests {
                pool
            } else {
                PoolPolicy { warm: 0, ..pool }
            });

            upstream.reinstate();
        }
    }

    /// Gives the connection pool of each of these endpoints an actor, and drains the service's
    /// other pools.
    fn update_pools(
        self: &Arc<Self>,
        entry: &mut ServiceActors,
        upstreams: &[Arc<Upstream>],
        within: Option<Duration>,
        now: Instant,
        failed: &mut Vec<UnsupervisedActor>,
    ) {
        let mut others: BTreeMap<String, Arc<PoolSlot>> = std::mem::take(&mut entry.pools);
        for upstream in upstreams {
            let endpoint = upstream.target.endpoint_name();
            let slot = match others.remove(&endpoint) {
                Some(slot) if Arc::ptr_eq(slot.upstream(), upstream) => {
                    slot.wake();
                    Ok(slot)
                }
                Some(before) => {
                    // The way to connect has changed, for instance its TLS: the new connections get
                    // the actor's id.
                    entry.branch.remove(before.id());
                    pool_slot::drain_detached(
                        before.upstream().clone(),
                        now,
                        self.environment.world.clone(),
                    );
                    PoolSlot::add(self, &entry.branch, &endpoint, upstream)
                }
                None => PoolSlot::add(self, &entry.branch, &endpoint, upstream),
            };

            match slot {
                Ok(slot) => drop(entry.pools.insert(endpoint, slot)),
                Err(why) => failed.push(UnsupervisedActor {
                    id: pool_slot::pool_id(entry.branch.id(), &endpoint),
                    why,
                }),
            }
        }

        for (endpoint, slot) in others {
            let upstream = slot.upstream();
            upstream.retire(now, within.unwrap_or_else(|| upstream.policy().drain));
            slot.wake();
            entry.pools.insert(endpoint, slot);
        }
    }

    /// Removes the actor of a removed endpoint's connection pool once its last connection has
    /// ended, unless the endpoint has been added again.
    fn pool_closed(&self, id: &ActorPath) {
        let mut services = self.lock_services();
        for entry in services
            .values_mut()
            .filter(|entry| entry.branch.id().covers(id))
        {
            let branch = &entry.branch;
            entry.pools.retain(|_, slot| {
                let over = slot.id() == id && slot.upstream().retired_at().is_some();
                if over {
                    branch.remove(id);
                }
                !over
            });
        }

        self.remove_unused_services(&mut services);
    }

    fn remove_unused_services(&self, services: &mut BTreeMap<ServiceName, ServiceActors>) {
        services.retain(|_, entry| {
            let kept = entry.is_configured || !entry.pools.is_empty();
            if !kept {
                self.services.remove(entry.branch.id());
            }
            kept
        });
    }

    fn lock_services(&self) -> MutexGuard<'_, BTreeMap<ServiceName, ServiceActors>> {
        lock(&self.services_by_name)
    }
}
