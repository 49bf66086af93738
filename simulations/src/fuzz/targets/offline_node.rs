//! A real node without a network, for the targets that send requests to its admin API.

use super::membership;
use crate::world::SimWorld;
use admin::fuzzing;
use cluster::{BoxFuture, BoxStream, Disk, Listener, World, dns};
use node::RunningNode;
use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant, SystemTime},
};
use tokio::runtime::Runtime;

const CONFIGURATION: &str = r#"
admin.enabled = false
listen.main.bind = "127.0.0.1:8080"
service.shop.endpoints = ["http://10.0.0.1:80"]

[[route]]
id = "shop"
match = "/shop/**"
service = "shop"

[[route]]
id = "stock"
match = "/stock/**"
service = "shop"
"#;

/// A started node, whose tasks run only while a request waits for one of them.
pub(super) struct OfflineNode {
    running: RunningNode,
    runtime: Runtime,
}

impl OfflineNode {
    pub(super) fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without sockets can always be built");

        let running = runtime.block_on(async {
            let world = membership::world();
            let loaded = config_reader::load_text(Path::new("shoal.toml"), CONFIGURATION, &*world);
            let gateway = loaded.gateway.expect("the configuration is valid");
            let started = node::start(Arc::new(OfflineWorld(world)), gateway).await;

            // Lets the actors start.
            tokio::time::sleep(Duration::from_millis(10)).await;
            started.expect("the node starts")
        });

        Self { running, runtime }
    }

    /// See [`fuzzing::peer_request_status`].
    pub(super) fn peer_request_status(&self, path: &str, query: &str) -> Option<u16> {
        self.runtime.block_on(fuzzing::peer_request_status(
            &self.running.node,
            &self.running.admin_state,
            path,
            query,
        ))
    }
}

/// The simulated clocks and disk, without the simulated network, which needs a running simulation.
struct OfflineWorld(Arc<SimWorld>);

impl World for OfflineWorld {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall_time(&self) -> SystemTime {
        self.0.wall_time()
    }

    fn random_u64(&self) -> u64 {
        self.0.random_u64()
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(Box::new(SilentListener(address)) as Box<dyn Listener>) })
    }

    fn connect(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }

    fn lookup<'a>(
        &'a self,
        _: &'a [SocketAddr],
        _: &'a dns::DnsQuery,
    ) -> BoxFuture<'a, dns::DnsResponse> {
        Box::pin(async { dns::DnsResponse::NotFound(dns::DnsNotFound::NoName) })
    }

    fn offload(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move { work() })
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.0.disk()
    }
}

/// A listener that never gets a connection.
struct SilentListener(SocketAddr);

impl Listener for SilentListener {
    fn poll_accept(&mut self, _: &mut Context<'_>) -> Poll<io::Result<(BoxStream, SocketAddr)>> {
        Poll::Pending
    }

    fn address(&self) -> SocketAddr {
        self.0
    }
}
