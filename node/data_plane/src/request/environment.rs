//! The node-wide state that all connections and requests share.

mod account_turns;
pub(super) mod body_resources;
pub mod page_resources;
pub(super) mod upload_storage;

use self::{
    body_resources::{BodyResources, CopyResources},
    page_resources::ListenerPaths,
};
use actors::{
    credentials::{api_keys::ApiKeyRegistry, login_throttle::LoginThrottle},
    limiter::Limiter,
};
use bodies::memory::MemoryBudget;
use cache::{
    ResponseCache,
    tier::{TierAnswer, TierQuestion},
};
use cluster::World;
use config::{QueueConfig, RegionTier};
use live::{
    bans::Bans,
    connection_counts::{ConnectionCountLimits, ConnectionCounts},
    current_snapshot::CurrentSnapshot,
    pressure::NodePressure,
    status::NodeStatus,
};
use membership::cluster_node::ClusterNode;
use outbound::redis::RedisStore;
use protocol::http2::WindowBudget;
use queues::{Queues, SigningKeys};
use real_world::workers::WorkerSet;
use std::{net::IpAddr, sync::Arc, time::Duration};
use telemetry::{Telemetry, access_log::UnreadableLine, unreadable_requests::UnreadableCause};
use tls::TicketKeys;

/// The parts of the node that requests use. A node has one.
pub struct RequestEnvironment {
    pub world: Arc<dyn World>,
    pub workers: WorkerSet,
    /// The configuration that is being served.
    pub snapshot: Arc<CurrentSnapshot>,
    pub status: Arc<NodeStatus>,
    pub telemetry: Arc<Telemetry>,
    pub connections: Arc<ConnectionCounts>,
    /// The keys that encrypt TLS session tickets.
    pub tickets: Arc<TicketKeys>,
    /// Tells whether the node is overloaded.
    pub pressure: Arc<NodePressure>,
    pub bans: Arc<Bans>,
    /// The memory for receive windows of HTTP/2, which connections to endpoints use as well.
    pub windows: Arc<WindowBudget>,
    /// The memory budget for compression. When it is used up, responses are sent uncompressed.
    pub compression_memory: MemoryBudget,
    pub bodies: BodyResources,
    /// The resources for the copies of requests that are sent to mirrors.
    pub copies: CopyResources,
    pub keys: Arc<ApiKeyRegistry>,
    pub login_throttle: Arc<LoginThrottle>,
    pub limiter: Arc<Limiter>,
    /// The Redis client for rate limits.
    pub redis_store: Arc<RedisStore>,
    pub cache: Arc<ResponseCache>,
    pub queues: Arc<Queues>,
    /// The Redis client for queues.
    pub redis_queues: Arc<RedisStore>,
    /// The Redis client for the cache that the nodes of a region share.
    pub redis_responses: Arc<RedisStore>,
    /// This node's part in the cluster. `None` without a `[cluster]`.
    pub cluster_node: Option<Arc<ClusterNode>>,
    /// What the built-in paths, such as `/auth` and `/metrics`, need.
    pub pages: ListenerPaths,
}

impl RequestEnvironment {
    pub(crate) fn connection_limits(&self) -> ConnectionCountLimits {
        let node = &self.snapshot.load().gateway.node;
        ConnectionCountLimits {
            total: node.max_connections,
            per_address: node.max_connections_per_address,
        }
    }

    /// Returns the signing keys of a queue: from its own secrets, or else those of the cluster or of
    /// this node alone.
    pub(crate) fn signing_keys(&self, queue: &QueueConfig) -> Arc<SigningKeys> {
        if !queue.secrets.is_empty() {
            let secrets = queue.secrets.iter().map(|it| it.reveal().as_bytes());
            return Arc::new(SigningKeys::new(secrets));
        }

        match &self.cluster_node {
            Some(cluster) => cluster.signing_keys(),
            None => {
                let own = self.cache.secret.load();
                Arc::new(SigningKeys::new(std::iter::once(&own.lasting[..])))
            }
        }
    }

    pub(crate) fn is_trusted(&self, address: IpAddr) -> bool {
        self.snapshot.load().is_trusted(address)
    }

    /// Counts a request that was refused before it could be read, and logs it unless there were
    /// many like it.
    pub(crate) fn log_unread(
        &self,
        client_ip: IpAddr,
        cause: UnreadableCause,
        request_id: Option<&str>,
    ) {
        let snapshot = self.snapshot.load();
        if !snapshot.reporting.log.wants_errors() {
            return;
        }

        let unread = &self.telemetry.stats.unread_requests;
        let gets_own_line = unread.count(client_ip, cause, self.world.now());
        if gets_own_line {
            let line = UnreadableLine {
                wall: self.world.wall_time(),
                request_id,
                client_ip: Some(client_ip),
                cause,
                count: 1,
            };
            self.telemetry
                .access_log
                .write_unreadable(&snapshot.reporting.log, &line);
        }
    }

    /// Logs the counts of unparsable requests that got no log line of their own: the counts whose
    /// logging period is over, or with `all` every count.
    pub fn log_unread_counts(&self, all: bool) {
        let snapshot = self.snapshot.load();
        let unread = &self.telemetry.stats.unread_requests;

        for (client_ip, cause, count) in unread.take(self.world.now(), all) {
            let line = UnreadableLine {
                wall: self.world.wall_time(),
                request_id: None,
                client_ip,
                cause,
                count,
            };
            self.telemetry
                .access_log
                .write_unreadable(&snapshot.reporting.log, &line);
        }
    }

    /// Asks the cache that the region's nodes share for a response that this node lacks. Asks a
    /// second time if the first attempt fails.
    pub(crate) async fn ask_region(&self, question: TierQuestion) -> TierAnswer {
        let until = self.world.now() + question.fetch_time;
        match self.ask_tier(question).await {
            // The node that owned the cache key has failed, so the key has another owner now. The
            // other nodes ask that one as well.
            TierAnswer::Failed => {
                self.ask_tier(TierQuestion {
                    fetch_time: until.saturating_duration_since(self.world.now()),
                    ..question
                })
                .await
            }
            answer => answer,
        }
    }

    /// Asks the shared cache once: the peer that owns the key, or Redis.
    async fn ask_tier(&self, question: TierQuestion) -> TierAnswer {
        let tier = self.snapshot.load().gateway.cache.region;
        let answer = match (tier, &self.cluster_node) {
            (RegionTier::Peers, Some(cluster)) => cluster.ask_cache_owner(question).await,
            (RegionTier::Redis, Some(cluster)) => {
                self.redis_responses
                    .ask_for_response(
                        question,
                        cluster.region().clone(),
                        self.cache.clone(),
                        self.world.clone(),
                    )
                    .await
            }
            (RegionTier::None, _) | (_, None) => None,
        };

        let Some(answer) = answer else {
            return TierAnswer::Nothing;
        };
        self.cache.metrics.count_question(answer.as_str());
        answer
    }

    /// Returns the longest time for which any region has been unreachable.
    pub fn region_silence(&self) -> Duration {
        self.cluster_node
            .as_ref()
            .map_or(Duration::ZERO, |cluster| cluster.region_silence())
    }
}
