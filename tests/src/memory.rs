//! The `World` of a node on a [paused clock](crate::clock): a loopback network in memory, real
//! files, and no threads.
//!
//! All nodes of a test share its runtime, because each runtime has a clock of its own. So a node's
//! tasks cannot be ended. A node that is killed loses its sockets and files instead, and whatever
//! it then asks of its world never completes.

mod disk;
mod host;
pub(crate) mod network;
pub(crate) mod pipe;
#[cfg(test)]
mod tests;

pub(crate) use host::Host;

use self::{disk::HostDisk, network::Network};
use crate::clock;
use cluster::{
    BoxFuture, BoxStream, Disk, Listener, World,
    dns::{DnsNotFound, DnsQuery, DnsRecord, DnsRecordType, DnsResponse},
    log::NodeLog,
};
use real_world::RealWorld;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

/// Returns a world for one node: in memory if the test's clock is paused, and the real one
/// otherwise.
pub fn world() -> Arc<dyn World> {
    let real = RealWorld::new().with_log(telemetry::log::to_standard_error());
    match Network::for_test() {
        Some(network) => Arc::new(MemoryWorld {
            real,
            network,
            host: Host::for_node(),
        }),
        None => Arc::new(real),
    }
}

struct MemoryWorld {
    /// Provides the files and the random numbers.
    real: RealWorld,
    network: Network,
    host: Arc<Host>,
}

impl World for MemoryWorld {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn wall_time(&self) -> SystemTime {
        clock::wall_time()
    }

    fn random_u64(&self) -> u64 {
        self.real.random_u64()
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            self.host.stop_if_killed().await;
            Ok(Box::new(self.network.listen(&self.host, address)?) as Box<dyn Listener>)
        })
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            Ok(Box::new(self.network.connect(&self.host, address).await?) as BoxStream)
        })
    }

    /// Knows only `localhost`.
    fn lookup<'a>(
        &'a self,
        _: &'a [SocketAddr],
        query: &'a DnsQuery,
    ) -> BoxFuture<'a, DnsResponse> {
        let found = |ip: IpAddr| DnsResponse::Records {
            records: vec![DnsRecord::Address(ip)],
            ttl: Duration::from_secs(30),
        };

        Box::pin(std::future::ready(
            match (query.name.trim_end_matches('.'), query.kind) {
                ("localhost", DnsRecordType::A) => found(Ipv4Addr::LOCALHOST.into()),
                ("localhost", DnsRecordType::Aaaa) => found(Ipv6Addr::LOCALHOST.into()),
                _ => DnsResponse::NotFound(DnsNotFound::NoName),
            },
        ))
    }

    fn offload(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.host.stop_if_killed().await;
            work();
        })
    }

    fn log(&self) -> &NodeLog {
        self.real.log()
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(HostDisk {
            real: self.real.disk(),
            host: self.host.clone(),
        })
    }
}
