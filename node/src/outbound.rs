//! Connections that a node opens: to endpoints, Redis and the API server of Kubernetes, and for requests of its own.

pub(crate) mod added_headers;
pub(crate) mod http_client;
pub(crate) mod kubernetes;
pub(crate) mod redis;
pub(crate) mod request_body;
pub(crate) mod upstream;
pub(crate) mod upstream_credentials;

use self::{
    http_client::ProxySettings,
    kubernetes::PodWatches,
    redis::{RedisDialer, RedisStore},
    upstream::Upstreams,
};
use crate::protocol::tls::SystemRoots;
use cluster::World;
use std::sync::Arc;

/// What a node needs to reach others. It outlives revisions.
pub(crate) struct Outbound {
    pub(crate) world: Arc<dyn World>,
    pub(crate) upstreams: Upstreams,
    /// The pods that are endpoints.
    pub(crate) pods: PodWatches,
    /// Counts the limits with `backend = "redis"`.
    pub(crate) redis_store: Arc<RedisStore>,
    pub(crate) system_roots: SystemRoots,
    /// For [`fetch`](http_client::fetch).
    pub(crate) proxy: ProxySettings,
}

impl Outbound {
    /// Keeps the connection to Redis open until the future is dropped.
    pub(crate) async fn maintain_redis(self: Arc<Self>) {
        let dialer = RedisDialer { world: &*self.world, roots: &self.system_roots, upstreams: &self.upstreams, proxy: &self.proxy };
        self.redis_store.maintain_connection(dialer).await;
    }
}
