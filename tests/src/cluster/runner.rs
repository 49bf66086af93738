//! Runs the tasks of one node so that a test can end it like a killed process.

use crate::{
    clock,
    memory::{Host, network::Network},
    ports,
    wait::PATIENCE,
};
use std::{net::SocketAddr, sync::Arc};
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
};

pub(super) struct NodeRunner {
    /// On the real clock, each node has a runtime of its own.
    runtime: Option<Runtime>,
    /// On a paused clock, the owner of the node's sockets and files.
    host: Option<Arc<Host>>,
}

impl NodeRunner {
    pub(super) fn new() -> Self {
        let build = || {
            Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .expect("a runtime")
        };

        Self {
            runtime: (!clock::is_paused()).then(build),
            host: None,
        }
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        match &self.runtime {
            Some(runtime) => runtime.spawn(task),
            None => tokio::spawn(task),
        }
    }

    /// Finds the node in memory by an address at which it listens, because a test may have wrapped
    /// its world in another.
    pub(super) fn find_host(&mut self, address: SocketAddr) {
        self.host = Network::for_test().map(|network| {
            network
                .host_at(address)
                .expect("a node on a paused clock listens in memory")
        });
    }

    /// Ends the node and reserves its `addresses`. Its peers keep connecting to them, so no other
    /// test may get them.
    pub(super) async fn end(&mut self, addresses: Vec<SocketAddr>) {
        if let Some(host) = self.host.take() {
            host.kill();
        }

        if let Some(runtime) = self.runtime.take() {
            tokio::task::spawn_blocking(move || runtime.shutdown_timeout(PATIENCE))
                .await
                .expect("a runtime ends");
        }

        for address in addresses {
            // This fails only if another test has been given the port in this very moment.
            let _ = ports::keep(address);
        }
    }
}

impl Drop for NodeRunner {
    fn drop(&mut self) {
        if let Some(host) = self.host.take() {
            host.kill();
        }
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
