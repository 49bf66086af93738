//! Counts open connections: in total, for each listener and for each address. Counts change when a
//! connection opens or closes, never for a request.

use crate::listeners::LiveListener;
use cluster::{World, lock, log};
use protocol::caller_address::address_key;
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use telemetry::{log_throttle::LogThrottle, metrics::ConnectionRefusal};

/// The minimum time between two log lines about the limit per address, across all addresses.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum numbers of connections.
#[derive(Clone, Copy)]
pub struct ConnectionCountLimits {
    pub total: usize,
    pub per_address: usize,
}

/// The key of the per-address connection limit. An IPv6 address counts as its /64 network, because
/// a caller usually controls the whole network.
type AddressKey = [u8; 17];

#[derive(Default)]
pub struct ConnectionCounts {
    total: AtomicUsize,
    /// The number of open connections by address. Addresses without any are removed, so it has at
    /// most `total` entries.
    addresses: Mutex<HashMap<AddressKey, usize>>,
    full_address_log: Mutex<LogThrottle<{ LOG_INTERVAL.as_secs() }>>,
    /// Requests that a panic has ended.
    panics: AtomicU64,
}

/// A counted connection. Dropping it decreases the counts.
pub struct CountedConnection {
    counts: Arc<ConnectionCounts>,
    listener: Arc<LiveListener>,
    address: Option<AddressKey>,
}

impl ConnectionCounts {
    /// Counts a panic if the thread is unwinding. To be called for a request that ends without a
    /// response.
    #[cold]
    pub fn count_if_panicking(&self) {
        self.panics
            .fetch_add(std::thread::panicking().into(), Relaxed);
    }

    pub fn panics(&self) -> u64 {
        self.panics.load(Relaxed)
    }

    pub fn admit(
        self: &Arc<Self>,
        listener: &Arc<LiveListener>,
        listener_max: usize,
        limits: &ConnectionCountLimits,
    ) -> Result<CountedConnection, ConnectionRefusal> {
        if self.total.fetch_add(1, Relaxed) >= limits.total {
            self.total.fetch_sub(1, Relaxed);
            return Err(ConnectionRefusal::NodeFull);
        }

        if listener.open_connections.fetch_add(1, Relaxed) >= listener_max {
            listener.open_connections.fetch_sub(1, Relaxed);
            self.total.fetch_sub(1, Relaxed);
            return Err(ConnectionRefusal::ListenerFull);
        }

        listener.metrics.connections.add(1);

        Ok(CountedConnection {
            counts: self.clone(),
            listener: listener.clone(),
            address: None,
        })
    }

    pub fn total(&self) -> usize {
        self.total.load(Relaxed)
    }

    /// Logs a connection that the limit per address has refused. Behind a load balancer that hides
    /// client addresses, this limit refuses all callers, and they see only a closed connection.
    fn log_full_address(&self, address: IpAddr, limit: usize, world: &dyn World) {
        let now = world.now();
        let Some(unlogged) = lock(&self.full_address_log).admit(now) else {
            return;
        };

        let address = address.to_canonical();
        let network = if address.is_ipv6() {
            "the /64 network of "
        } else {
            ""
        };

        let others = if unlogged > 0 {
            format!(" ({unlogged} more rejected across all addresses since the last message)")
        } else {
            String::new()
        };

        log!(
            world.log(),
            Warn,
            Connections,
            "rejected a connection from {network}{address}: limit of {limit} open \
             connections reached{others}; raise `max_connections_per_address` in [node], or add \
             the address to `trusted_proxies` if it is a proxy that sets X-Forwarded-For"
        );
    }

    fn addresses(&self) -> MutexGuard<'_, HashMap<AddressKey, usize>> {
        lock(&self.addresses)
    }
}

impl CountedConnection {
    /// Also counts the connection for its address, or for the /64 network of an IPv6 address.
    pub fn count_address(
        &mut self,
        address: IpAddr,
        limit: usize,
        world: &dyn World,
    ) -> Result<(), ConnectionRefusal> {
        let key = address_key(address);
        let mut addresses = self.counts.addresses();
        let count = addresses.entry(key).or_insert(0);
        if *count >= limit {
            drop(addresses);
            self.counts.log_full_address(address, limit, world);
            return Err(ConnectionRefusal::AddressFull);
        }

        *count += 1;
        drop(addresses);
        self.address = Some(key);

        Ok(())
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.counts.total.fetch_sub(1, Relaxed);
        self.listener.open_connections.fetch_sub(1, Relaxed);
        self.listener.metrics.connections.sub(1);

        let Some(address) = self.address else { return };
        let mut addresses = self.counts.addresses();
        if let Some(count) = addresses.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                addresses.remove(&address);
            }
        }
    }
}
