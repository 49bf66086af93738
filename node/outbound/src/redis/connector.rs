//! Keeps a [`RedisStore`] connected to the server that has shoal's keys: one in `address`, the
//! primary that Sentinels name, or the node of a Redis Cluster that has their slot.
//!
//! The clients for Sentinel and Redis Cluster in the `redis` crate open their own sockets, so only
//! its connection and its replies are used.

use super::{
    ENDED, PROBE_INTERVAL, PROBE_TIMEOUT, RedisConnection, RedisDialer, RedisPurpose, RedisStore,
    UNEXPECTED_REPLY,
    cluster_nodes::ClusterNodes,
    dialer::{RedisLink, RedisTarget},
    log_change, parse_reply, redirect_target, redis_key,
    sentinels::Sentinels,
    sign_in::SignIn,
};
use crate::upstream_credentials::TokenKeeper;
use cluster::{
    backoff::Backoff,
    log::{LogArea, LogLevel},
};
use config::RedisServer;
use redis::{Script, aio::MultiplexedConnection};
use std::{
    sync::{Arc, LazyLock, OnceLock, atomic::AtomicU32},
    time::Duration,
};
use telemetry::events::{Event, EventKind};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// The Lua script that probes the Redis connection for queues. It fails on a replica, but succeeds
/// on a server that is out of memory, because messages still have to be consumed from that. Its
/// reply has the same form as that of [`TAKE`].
static QUEUE_PROBE: LazyLock<Script> =
    LazyLock::new(|| Script::new("redis.call('DEL', KEYS[1]) return {1, 0}"));

/// How many redirections of a Redis Cluster are followed in a row.
const REDIRECTS_MAX: u32 = 4;

/// The first wait between two attempts to connect to Redis. It doubles with each.
const RETRY_WAIT_MIN: Duration = Duration::from_millis(100);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(2);

/// How often a node of a Redis Cluster is probed, because another may take its place within
/// seconds.
const CLUSTER_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Connects under one set of settings.
struct Connector<'a> {
    store: &'a RedisStore,
    sign_in: SignIn<'a>,
    dialer: RedisDialer<'a>,
    sentinels: Sentinels<'a>,
    nodes: ClusterNodes<'a>,
}

impl RedisStore {
    /// Keeps a connection open for as long as the node runs.
    pub(crate) async fn maintain_connection(&self, dialer: RedisDialer<'_>) {
        let mut tokens = None;
        let mut is_reported = false;

        // What was learned from these addresses outlives other changes, because the named node may
        // have died since.
        let mut learned = None;
        loop {
            let Some(settings) = self.settings.load_full() else {
                tokens = None;
                is_reported = false;
                self.changed.notified().await;
                continue;
            };

            tokens = settings.credentials.as_ref().and_then(|credentials| {
                TokenKeeper::new(credentials, tokens.as_ref(), dialer.world.now())
            });

            let sign_in = SignIn {
                settings: &settings,
                tokens: tokens.as_deref(),
                world: dialer.world,
            };
            let sentinels = Sentinels::new(self, sign_in, dialer);
            learned.take_if(|(servers, _)| *servers != settings.servers);

            let (_, slots) =
                learned.get_or_insert_with(|| (settings.servers.clone(), Default::default()));
            let connector = Connector {
                store: self,
                sign_in,
                dialer,
                sentinels,
                nodes: ClusterNodes::new(sign_in, dialer, slots),
            };
            tokio::select! {
                biased;
                () = self.changed.notified() => self.connection.store(None),
                never = sign_in.fetch_tokens(dialer) => match never {},
                never = connector.sentinels.follow() => match never {},
                never = connector.keep_connected(&mut is_reported) => match never {},
            }
        }
    }
}

impl Connector<'_> {
    /// `is_reported` is whether the latest log line says that Redis is unusable.
    async fn keep_connected(&self, is_reported: &mut bool) -> ! {
        let mut servers = self.sign_in.settings.servers.iter().cycle();
        let mut retries = Backoff::new(RETRY_WAIT_MIN, RETRY_WAIT_MAX);

        // Other settings may fail for another reason, which gets a line of its own.
        let mut has_reported = false;
        let (again, meanwhile) = match self.store.purpose {
            RedisPurpose::Limits => (
                "recovered; limits are counted in Redis again",
                "each node counts these limits locally",
            ),
            RedisPurpose::Responses => (
                "recovered; responses are cached in Redis again",
                "each node uses only its local cache",
            ),
            RedisPurpose::Queues => (
                "recovered; queues are available again",
                "routes to these queues return 503",
            ),
        };

        let mut redirected = None;
        let mut redirects = 0;
        let mut last_used: Option<RedisServer> = None;
        loop {
            let target = match redirected.take().or(self.sentinels.primary().await) {
                Some(target) => target,
                None => RedisTarget::configured(servers.next().expect("there is an address")),
            };

            let on_stable = || {
                if let Some(before) = last_used.replace(target.server.clone()) {
                    self.note_failover(&before, &target.server);
                }

                retries.reset();
                has_reported = false;
                if std::mem::take(is_reported) {
                    log_change(self.dialer.world, LogLevel::Info, &target.server, again);
                }
            };

            let failure = tokio::select! {
                biased;
                () = self.sentinels.until_switch_from(&target.server) => ServerFailure::Switched,
                Err(failure) = self.run_connection(&target, on_stable) => failure,
            };
            let was_in_use = self.store.connection.swap(None).is_some();

            // Only redirections in a row count: keys may move any number of times.
            redirects = if was_in_use { 1 } else { redirects + 1 };

            let why = match failure {
                ServerFailure::Switched => continue,
                ServerFailure::Moved(server) if redirects <= REDIRECTS_MAX => {
                    redirected = Some(RedisTarget { server, ..target });
                    sleep(RETRY_WAIT_MIN).await;
                    continue;
                }
                ServerFailure::Moved(to) => format!("too many redirects (last to {to})"),
                ServerFailure::Failed(why) => why,
            };

            self.store
                .last_failure
                .store(Some(Arc::new(format!("redis {}: {why}", target.server))));

            if !has_reported {
                log_change(
                    self.dialer.world,
                    LogLevel::Error,
                    &target.server,
                    &format!("{why}; {meanwhile} until Redis recovers"),
                );
                has_reported = true;
                *is_reported = true;
            }

            redirects = 0;
            redirected = tokio::select! {
                biased;
                () = self.sentinels.until_switch_from(&target.server) => None,
                () = sleep(retries.next_delay()) => None,
                server = self.nodes.other_owner(&target, false) => {
                    Some(RedisTarget {
                        server,
                        configured: target.configured.clone(),
                    })
                }
            };
        }
    }

    fn note_failover(&self, before: &RedisServer, server: &RedisServer) {
        if before != server {
            let text = format!("Redis failed over from {before} to {server}");
            let wall = self.dialer.world.wall_time();
            let event = Event::new(
                EventKind::Endpoint,
                "failed_over",
                server.to_string(),
                text,
                wall,
            );
            self.dialer
                .upstreams
                .events
                .log(LogLevel::Warn, LogArea::Redis, event);
        }
    }

    /// Opens one connection, and keeps it in use until it fails.
    async fn run_connection(
        &self,
        target: &RedisTarget,
        on_stable: impl FnOnce(),
    ) -> Result<!, ServerFailure> {
        let server = &target.server;
        let login = self.sign_in.login().await?;
        let (link, mut driver) = self
            .dialer
            .dial(self.sign_in, target, &login, self.store.purpose)
            .await?;

        let proved = async {
            // The first probe also loads the script, which may take longer.
            self.probe(&link.commands, server, PROBE_TIMEOUT).await?;
            self.probe(&link.commands, server, self.sign_in.settings.wait)
                .await
        };

        tokio::select! {
            biased;
            proved = self.unless_replaced(target, proved) => proved?,
            () = &mut driver => return Err(ServerFailure::Failed(ENDED.into())),
        }

        let connection = Arc::new(RedisConnection {
            link: link.commands.clone(),
            misses: AtomicU32::new(0),
            failure: OnceLock::new(),
            refused_write: Default::default(),
            given_up: Notify::new(),
        });
        self.store.connection.store(Some(connection.clone()));

        // Without a failure, messages wait for the next connection when the keys move.
        self.store.last_failure.store(None);

        tokio::select! {
            biased;
            () = connection.given_up.notified() => {
                Err(connection.failure.get().cloned().unwrap_or_default().into())
            }
            () = driver => Err(ServerFailure::Failed(ENDED.into())),
            failed = self.keep_probing(&link, target, on_stable) => failed,
            never = self.sign_in.stay_signed_in(link.commands.clone(), server, login) => {
                match never {}
            }
        }
    }

    async fn keep_probing(
        &self,
        link: &RedisLink,
        target: &RedisTarget,
        on_stable: impl FnOnce(),
    ) -> Result<!, ServerFailure> {
        let world = self.dialer.world;
        let mut on_stable = Some(on_stable);
        let mut learnt_at = world.now();
        let mut may_be_cluster = self.sign_in.settings.sentinel.is_none()
            && self.nodes.learn(link, &target.server).await;

        loop {
            let _ = timeout(
                if may_be_cluster {
                    CLUSTER_PROBE_INTERVAL
                } else {
                    PROBE_INTERVAL
                },
                self.store.doubted.notified(),
            )
            .await;

            self.unless_replaced(
                target,
                self.probe(&link.commands, &target.server, PROBE_TIMEOUT),
            )
            .await?;

            if world.now() >= learnt_at + PROBE_INTERVAL {
                if let Some(on_stable) = on_stable.take() {
                    on_stable();
                }
                learnt_at = world.now();
                may_be_cluster = may_be_cluster && self.nodes.learn(link, &target.server).await;
            }
        }
    }

    /// Waits for a probe. While it is late, other nodes of a Redis Cluster are asked whether the
    /// server has been replaced.
    async fn unless_replaced(
        &self,
        target: &RedisTarget,
        probe: impl Future<Output = Result<(), ServerFailure>>,
    ) -> Result<(), ServerFailure> {
        tokio::select! {
            biased;
            result = probe => result,
            owner = self.nodes.other_owner(target, self.store.is_connected()) => {
                Err(ServerFailure::Moved(owner))
            }
        }
    }

    /// Checks that a Redis server replies within `limit`, by running a script on a key that only
    /// probes use.
    async fn probe(
        &self,
        link: &MultiplexedConnection,
        server: &RedisServer,
        limit: Duration,
    ) -> Result<(), ServerFailure> {
        let settings = self.sign_in.settings;
        let mut script = self.store.script.prepare_invoke();
        let mut limit = limit;
        if self.store.purpose == RedisPurpose::Queues {
            (script, limit) = (QUEUE_PROBE.prepare_invoke(), settings.wait.max(limit));
        }

        script
            .key(redis_key(settings, "probe"))
            .arg(1)
            .arg(1_000_000)
            .arg(1)
            .arg(1);

        let reply = timeout(limit, script.invoke_async::<Vec<i64>>(&mut link.clone())).await;
        let reply = reply.map_err(|_| format!("timed out after {limit:?} waiting for a reply"))?;
        let reply = reply.map_err(|error| {
            match error
                .redirect_node()
                .and_then(|(to, _)| redirect_target(to, server))
            {
                Some(to) => ServerFailure::Moved(to),
                None if settings.sentinel.is_none()
                    && error
                        .detail()
                        .is_some_and(|it| it.starts_with("unknown command")) =>
                {
                    ServerFailure::Failed(
                        "the server does not support scripts; if it is a Sentinel, set `sentinel` \
                         to the name of the primary"
                            .into(),
                    )
                }
                None => ServerFailure::Failed(error.to_string()),
            }
        })?;

        parse_reply(&reply, 1)
            .map(|_| ())
            .ok_or_else(|| ServerFailure::Failed(UNEXPECTED_REPLY.into()))
    }
}

/// Why a Redis server cannot be used.
enum ServerFailure {
    Failed(String),
    /// A Redis Cluster has redirected to this other server, which holds shoal's keys.
    Moved(RedisServer),
    /// The Sentinels have named another primary, or have begun a failover.
    Switched,
}

impl From<String> for ServerFailure {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}
