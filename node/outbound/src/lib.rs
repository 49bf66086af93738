//! A node's outgoing connections: `upstream` has the pools for endpoints, and `http_client` sends
//! the node's own requests. `redis`, `key_vault` and `kubernetes` are the clients of those
//! services, and `upstream_credentials` gets the tokens that endpoints require.
//!
//! It opens sockets through a `World`, and knows neither routes nor callers. [`Outbound`] outlives
//! reloads.

pub mod added_headers;
pub mod answer_cache;
pub mod client_proof;
pub mod failure_log;
pub mod http_client;
pub mod issuer_pause;
pub mod key_vault;
pub mod kubernetes;
pub mod redis;
pub mod request_body;
pub mod upstream;
pub mod upstream_credentials;

pub use upstream_credentials::SubjectToken;

use self::{
    http_client::ProxySettings,
    key_vault::KeyVault,
    kubernetes::PodWatches,
    redis::{RedisDialer, RedisStore},
    upstream::Upstreams,
};
use cluster::World;
use config::{GatewayConfig, LimitBackend, QueueStore, RedisConfig, RegionTier};
use std::sync::Arc;
use telemetry::problems::{FoundProblems, ProblemKind};
use tls::SystemRoots;

/// A node's shared state for outgoing connections: to endpoints, Kubernetes, Redis and Key Vault.
/// It outlives configuration reloads.
pub struct Outbound {
    pub world: Arc<dyn World>,
    pub upstreams: Upstreams,
    /// The watches on the Kubernetes pods that are endpoints of services.
    pub pods: PodWatches,
    /// The connection to Redis in which the rate limits with `backend = "redis"` are counted.
    pub redis_store: Arc<RedisStore>,
    /// A second connection to the same Redis, for cached responses, so that transferring them does
    /// not delay rate limit checks.
    pub redis_responses: Arc<RedisStore>,
    /// A third connection to the same Redis, for the queues of the type `redis`.
    pub redis_queues: Arc<RedisStore>,
    /// The secrets from Azure Key Vault. `None` if the configuration is not read from this
    /// machine's files.
    pub key_vault: Option<Arc<KeyVault>>,
    pub system_roots: SystemRoots,
    /// The HTTP proxy settings for `fetch`.
    pub proxy: ProxySettings,
}

impl Outbound {
    pub fn report_problems(&self, gateway: &GatewayConfig, found: &mut FoundProblems) {
        for (purpose, store) in [
            ("limits", &self.redis_store),
            ("cache", &self.redis_responses),
            ("queues", &self.redis_queues),
        ] {
            if let Some(cause) = store.outage() {
                found.add(ProblemKind::RedisUnreachable, purpose, cause);
            }
        }

        // Not the secrets that only a draft or a refused file has named.
        let secrets = self.key_vault.iter().flat_map(|vault| vault.statuses());
        for status in secrets.filter(|status| {
            status.is_failing && gateway.files.binary_search(&status.secret.path()).is_ok()
        }) {
            found.add(
                ProblemKind::KeyVaultFailing,
                status.secret.as_str(),
                "failed to refresh the secret, using its last known value; see the node's log for \
                 the cause",
            );
        }

        self.pods.report_problems(found);
    }

    pub fn configure_redis(&self, gateway: &GatewayConfig) {
        let for_responses = if gateway.cache.region == RegionTier::Redis {
            gateway.redis.as_ref()
        } else {
            None
        };

        let in_redis = gateway
            .queues
            .iter()
            .filter(|queue| matches!(queue.config.store, QueueStore::Redis { .. }));
        let wait = in_redis.map(|queue| queue.config.wait).max();
        if wait.is_some() || self.redis_queues.is_configured() {
            self.redis_queues
                .keep_for_queues(gateway.redis.as_ref(), wait);
        }

        let has_other_use = for_responses.is_some() || wait.is_some();
        let counts_limits = !has_other_use
            || gateway
                .limits
                .iter()
                .any(|limit| limit.backend == LimitBackend::Redis);

        self.redis_store.configure(if counts_limits {
            gateway.redis.as_ref()
        } else {
            None
        });

        self.redis_responses.configure(
            for_responses
                .map(|it| RedisConfig {
                    wait: gateway.cache.wait,
                    ..it.clone()
                })
                .as_ref(),
        );
    }

    /// Keeps the connections to Redis open until the future is dropped.
    pub async fn maintain_redis(self: Arc<Self>) {
        let dialer = RedisDialer {
            world: &*self.world,
            roots: &self.system_roots,
            upstreams: &self.upstreams,
            proxy: &self.proxy,
        };
        let [limits, responses, queues] =
            [&self.redis_store, &self.redis_responses, &self.redis_queues]
                .map(|it| it.maintain_connection(dialer));
        tokio::join!(limits, responses, queues);
    }
}
