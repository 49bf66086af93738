//! The pool of connections to one endpoint. Requests take connections and return them directly,
//! without a message to an actor.

mod by_caller;
mod maintenance;

use super::{
    SuspectEndpoints, SuspectReporter, Upstreams,
    connect::{ConnectError, ConnectTarget, ConnectionPurpose, DialedConnection},
    first_use::FirstUse,
    h1::UpstreamH1,
    h2::{SilenceWatch, UpstreamH2, UpstreamStream},
    outage::Outage,
    permit::{PoolState, UpstreamPermit},
    private::PrivateConnections,
    proxy_header::CallerAddresses,
};
use actors::service::EndpointState;
use arc_swap::ArcSwapOption;
use cluster::{BoxStream, World, lock, per_worker::LazyPerWorker};
use config::{EndpointProtocol, PoolPolicy, ServiceName};
use protocol::http2::WindowBudget;
use std::{
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Waker},
    time::{Duration, Instant},
};
use telemetry::outcomes::RefusalRun;
use tls::UpstreamTls;
use tokio::sync::Mutex as WaitingMutex;

/// The unit in which the ages of pooled connections are counted, so that returning a connection
/// needs no clock. It is short because some endpoints close idle connections after only one or two
/// seconds.
pub(super) const TICK: Duration = Duration::from_millis(250);

/// Converts a duration to whole ticks (`TICK`) of the pool's coarse clock.
pub(super) fn ticks(time: Duration) -> u32 {
    u32::try_from(time.as_millis() / TICK.as_millis()).unwrap_or(u32::MAX)
}

pub struct Upstream {
    pub target: ConnectTarget,
    tls: ArcSwapOption<UpstreamTls>,
    policy: Mutex<PoolPolicy>,
    bounds: PoolBounds,
    /// The idle HTTP/1.1 connections. Each thread returns connections to its own list, so that
    /// threads rarely wait for a lock, and a connection stays with its worker. A thread whose list
    /// is empty takes from the others before it opens one, so the bounds hold for the node.
    idle_lists: LazyPerWorker<Mutex<IdleList>>,
    /// The number of connections in all idle lists.
    idle: AtomicUsize,
    h2_connections: Mutex<Vec<PooledH2>>,
    /// Held while an HTTP/2 connection is opened, so that a burst of first requests opens one
    /// connection and not one for each.
    opening: WaitingMutex<()>,
    /// Whether ALPN selected HTTP/2 on the last connection.
    speaks_h2: AtomicBool,
    counts: Arc<PoolState>,
    /// The whole node's budget for HTTP/2 flow-control windows.
    windows: Arc<WindowBudget>,
    /// The number of idle connections that the endpoint had closed when a request took them.
    lost_connections: AtomicU64,
    /// Set once the endpoint is no longer part of the configuration or of its name's addresses.
    retired: Mutex<Option<Retirement>>,
    is_retired: AtomicBool,
    /// The node's coarse clock for the ages of connections. It increases by one every [`TICK`].
    tick: Arc<AtomicU32>,
    pub load: Arc<EndpointState>,
    pub outage: Outage,
    pub refusals: RefusalRun,
    pub first_use: FirstUse,
    suspects: Arc<SuspectEndpoints>,
}

/// When an endpoint was removed from its service, and how long its requests may drain.
#[derive(Clone, Copy)]
struct Retirement {
    since: Instant,
    /// How long requests in flight may go on after the endpoint was removed (`since`).
    within: Duration,
}

/// The connection pool's limits and idle timeout, copied from its policy into atomics for requests
/// to read.
#[derive(Default)]
struct PoolBounds {
    connections: AtomicUsize,
    counts_streams: AtomicBool,
    idle: AtomicUsize,
    /// The number of ticks after which an idle connection is no longer used.
    idle_ticks: AtomicU32,
}

impl PoolBounds {
    fn set(&self, policy: &PoolPolicy) {
        self.connections.store(policy.max_connections, Relaxed);
        self.counts_streams.store(policy.counts_streams, Relaxed);
        self.idle.store(policy.max_idle, Relaxed);
        self.idle_ticks.store(ticks(policy.idle).max(1), Relaxed);
    }
}

/// A list of idle HTTP/1.1 connections. They are boxed, because connections are moved between the
/// list, the request and the response.
type IdleList = Vec<Box<UpstreamH1>>;

struct PooledH2 {
    connection: UpstreamH2,
    /// The caller that the connection's PROXY header has named.
    caller: Option<CallerAddresses>,
    opened: u32,
    /// The tick of the pool's coarse clock at which the connection was last seen with a request in
    /// flight.
    used: u32,
}

/// An upstream connection leased to one request: a whole HTTP/1.1 connection, or one stream of an
/// HTTP/2 connection.
pub enum PooledConnection {
    H1(Box<UpstreamH1>),
    H2(UpstreamStream),
}

impl PooledConnection {
    /// Whether the connection was open before this request came.
    #[inline]
    pub fn is_reused(&self) -> bool {
        match self {
            Self::H1(connection) => connection.is_reused,
            Self::H2(_) => true,
        }
    }
}

impl Upstream {
    /// Creates an upstream without connections.
    pub(super) fn new(
        target: ConnectTarget,
        tls: Option<Arc<UpstreamTls>>,
        (service, policy): (&ServiceName, PoolPolicy),
        load: Arc<EndpointState>,
        node: &Upstreams,
    ) -> Self {
        let bounds = PoolBounds::default();
        bounds.set(&policy);

        Self {
            outage: Outage::new(&target.endpoint_name(), service, node.events.clone()),
            refusals: RefusalRun::default(),
            first_use: FirstUse::new(service, &node.used),
            suspects: node.suspects.clone(),
            target,
            tls: ArcSwapOption::new(tls),
            policy: Mutex::new(policy),
            bounds,
            idle_lists: Default::default(),
            idle: AtomicUsize::new(0),
            h2_connections: Mutex::default(),
            opening: WaitingMutex::default(),
            speaks_h2: AtomicBool::new(false),
            counts: Arc::default(),
            windows: node.windows.clone(),
            lost_connections: AtomicU64::new(0),
            retired: Mutex::default(),
            is_retired: AtomicBool::new(false),
            tick: node.tick.clone(),
            load,
        }
    }

    /// Sets the TLS settings of future connections. Certificates may have been renewed.
    pub fn renew_tls(&self, tls: Option<Arc<UpstreamTls>>) {
        if tls.is_some() {
            self.tls.store(tls);
        }
    }

    pub fn tls(&self) -> Option<Arc<UpstreamTls>> {
        self.tls.load_full()
    }

    pub(super) fn suspect_reporter(&self) -> SuspectReporter {
        self.suspects.reporter(
            self.first_use.service.clone().into(),
            self.target.endpoint_name().into(),
        )
    }

    /// Checks whether the endpoint still responds on its HTTP/2 connections.
    pub fn check_connections(&self) {
        for pooled in lock(&self.h2_connections).iter() {
            pooled.connection.suspect();
        }
    }

    /// Makes the next request open a new HTTP/2 connection. Requests in flight continue.
    pub fn forget_shared(&self) {
        lock(&self.h2_connections).clear();
    }

    pub(super) fn current_tick(&self) -> u32 {
        self.tick.load(Relaxed)
    }

    pub fn open_connections(&self) -> usize {
        self.counts.open.load(Relaxed)
    }

    /// Returns a connection that is already open: an idle one, or a stream of an HTTP/2 connection.
    /// For an endpoint that gets a PROXY header, use [`Upstream::lease_for`] instead of this
    /// function, `lease` or `lease_new`.
    #[inline]
    pub fn lease_open(&self) -> Option<PooledConnection> {
        if self.prefers_h2() {
            self.take_stream().map(PooledConnection::H2)
        } else {
            self.take_idle().map(PooledConnection::H1)
        }
    }

    /// Returns a connection for a request after `Upstream::lease_open` found none.
    pub async fn lease(
        &self,
        world: &Arc<dyn World>,
        within: Duration,
    ) -> Result<PooledConnection, ConnectError> {
        if self.prefers_h2() {
            self.lease_h2(world, within).await
        } else {
            self.lease_new(world, ConnectionPurpose::Requests, within)
                .await
        }
    }

    #[inline]
    fn prefers_h2(&self) -> bool {
        self.target.protocol == EndpointProtocol::H2 || self.speaks_h2.load(Relaxed)
    }

    /// Returns a connection that has not been idle, for requests that must not be sent on one that
    /// the endpoint may be about to close. If the pool is full, it waits for whatever becomes free.
    pub async fn lease_new(
        &self,
        world: &Arc<dyn World>,
        purpose: ConnectionPurpose,
        within: Duration,
    ) -> Result<PooledConnection, ConnectError> {
        let permit = match self.permit() {
            Some(permit) => permit,
            None => {
                self.log_pool(&**world, "pool is full, waiting for a connection");
                let _waiting = self
                    .load
                    .breaker()
                    .acquire_waiting()
                    .map_err(|_| ConnectError::WaitingFull)?;

                match self.wait_for_room(purpose, within).await? {
                    FreedRoom::Connection(connection) => {
                        return Ok(PooledConnection::H1(connection));
                    }
                    FreedRoom::Stream(stream) => return Ok(PooledConnection::H2(stream)),
                    FreedRoom::Permit(permit) => permit,
                }
            }
        };

        let DialedConnection { stream, is_h2 } = self.dial(&**world, purpose, within).await?;
        if is_h2 {
            self.speaks_h2.store(true, Relaxed);
            return self.add_h2(stream, permit, None, world).await;
        }

        if purpose == ConnectionPurpose::Requests {
            self.speaks_h2.store(false, Relaxed);
        }

        Ok(PooledConnection::H1(UpstreamH1::open(
            stream,
            permit,
            self.tick.load(Relaxed),
        )))
    }

    async fn lease_h2(
        &self,
        world: &Arc<dyn World>,
        within: Duration,
    ) -> Result<PooledConnection, ConnectError> {
        let Ok(_opening) = tokio::time::timeout(within, self.opening.lock()).await else {
            // The task that holds the lock may itself wait for a free connection, which is no fault
            // of the endpoint.
            let full = self.open_connections() >= self.connections_max();
            return Err(if full {
                ConnectError::PoolFull
            } else {
                ConnectError::TimedOut
            });
        };

        match self.take_stream() {
            Some(stream) => Ok(PooledConnection::H2(stream)),
            None => {
                self.lease_new(world, ConnectionPurpose::Requests, within)
                    .await
            }
        }
    }

    async fn add_h2(
        &self,
        stream: BoxStream,
        permit: UpstreamPermit,
        caller: Option<CallerAddresses>,
        world: &Arc<dyn World>,
    ) -> Result<PooledConnection, ConnectError> {
        let silence = SilenceWatch::new(self.suspect_reporter(), self.load.clone(), world.clone());
        let connection =
            UpstreamH2::open(stream, permit, &self.counts, world, &self.windows, silence).await?;
        let stream = connection
            .open_stream()
            .expect("a new connection has room for a stream");

        let now = self.tick.load(Relaxed);
        lock(&self.h2_connections).push(PooledH2 {
            connection,
            caller,
            opened: now,
            used: now,
        });

        Ok(PooledConnection::H2(stream))
    }

    fn take_stream(&self) -> Option<UpstreamStream> {
        let mut connections = lock(&self.h2_connections);
        connections.retain_mut(|pooled| pooled.connection.is_open());
        let (used, stream) = connections
            .iter_mut()
            .find_map(|pooled| Some((&mut pooled.used, pooled.connection.open_stream()?)))?;
        *used = self.tick.load(Relaxed);
        Some(stream)
    }

    /// Returns the idle connection that was returned last, because the endpoint is least likely to
    /// have closed it. Connections that exceed our idle timeout or the endpoint's are skipped, even
    /// if the pool's actor has not closed them yet.
    #[inline]
    fn take_idle(&self) -> Option<Box<UpstreamH1>> {
        self.take_from(self.idle_lists.own()).or_else(|| {
            self.idle_lists
                .others()
                .find_map(|list| self.take_from(list))
        })
    }

    #[inline]
    fn take_from(&self, list: &Mutex<IdleList>) -> Option<Box<UpstreamH1>> {
        let now = self.tick.load(Relaxed);
        let idle_max = self.bounds.idle_ticks.load(Relaxed);
        let mut cx = Context::from_waker(Waker::noop());
        loop {
            let mut connection = lock(list).pop()?;
            self.idle.fetch_sub(1, Relaxed);
            if now.wrapping_sub(connection.idle_since) > idle_max || connection.is_closing(now) {
                continue;
            }

            if connection.is_alive(&mut cx) {
                connection.taken_at = now;
                return Some(connection);
            }

            self.lost_connections.fetch_add(1, Relaxed);
        }
    }

    /// Returns a connection to the pool after an exchange. If it cannot carry another request, it
    /// is closed.
    #[inline]
    pub fn give_back(&self, mut connection: Box<UpstreamH1>) {
        if !connection.is_ready() || self.is_retired.load(Relaxed) {
            return;
        }

        connection.set_idle(self.tick.load(Relaxed));
        if connection.is_private {
            return PrivateConnections::give_back(connection);
        }

        if self.idle.fetch_add(1, Relaxed) < self.bounds.idle.load(Relaxed) {
            lock(self.idle_lists.own()).push(connection);
        } else {
            self.idle.fetch_sub(1, Relaxed);
        }

        self.counts.notify_freed();
    }

    fn connections_max(&self) -> usize {
        let uncounted = if self.bounds.counts_streams.load(Relaxed) {
            0
        } else {
            self.counts.streaming.load(Relaxed)
        };
        self.bounds.connections.load(Relaxed) + uncounted
    }

    fn permit(&self) -> Option<UpstreamPermit> {
        let permit = self.counts.acquire(self.connections_max());
        self.first_use.note();
        permit
    }

    async fn wait_for_room(
        &self,
        purpose: ConnectionPurpose,
        within: Duration,
    ) -> Result<FreedRoom, ConnectError> {
        self.counts.add_waiter();
        let _waiting = WaiterGuard(&self.counts.waiting);
        let room = async {
            loop {
                // Registered before the checks, so that nothing is missed that is freed in between:
                // two waiters may be notified at once.
                let mut freed = pin!(self.counts.freed.notified());
                freed.as_mut().enable();
                if let Some(connection) = self.take_idle() {
                    return FreedRoom::Connection(connection);
                }

                if purpose == ConnectionPurpose::Requests
                    && let Some(stream) = self.take_stream()
                {
                    return FreedRoom::Stream(stream);
                }

                if let Some(permit) = self.permit() {
                    return FreedRoom::Permit(permit);
                }
                freed.await;
            }
        };

        tokio::time::timeout(within, room)
            .await
            .map_err(|_elapsed| ConnectError::PoolFull)
    }
}

struct WaiterGuard<'a>(&'a AtomicUsize);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

enum FreedRoom {
    Connection(Box<UpstreamH1>),
    Stream(UpstreamStream),
    Permit(UpstreamPermit),
}
