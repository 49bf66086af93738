//! Connections from shoal to the endpoints of services.
//!
//! An [`Upstream`] holds the connections to one endpoint. It is identified by its service, host,
//! address, TLS settings and protocol, and outlives reloads: if a revision does not change an
//! endpoint, all of its connections stay, even idle ones.
//!
//! HTTP/1.1 connections have no tasks of their own. The request that holds one also polls it, so
//! that an exchange needs no wake-up between tasks. An idle connection costs nothing until a
//! request takes it or the pool's actor checks it. HTTP/2 connections are shared by many requests,
//! and each has a task.

mod connect;
mod first_use;
mod h1;
mod h2;
mod outage;
mod permit;
mod pool;
mod private;
mod probe;
mod proxy_header;
mod suspects;

use actors::service::{Breaker, EndpointState, endpoint_list::LocatedEndpoint};
use arc_swap::ArcSwap;
use cluster::lock;
use config::{
    Endpoint, EndpointProtocol, EndpointTls, PoolPolicy, ProxyProtocolVersion, ServiceConfig,
    ServiceName,
};
pub(crate) use connect::DialedConnection;
pub use connect::{ConnectError, ConnectTarget, ConnectionPurpose};
pub use h1::{
    ExchangeError, RESPONSE_FIELDS_MAX, RESPONSE_HEAD_MAX, RequestHead, ResponseHeadError, Tunnel,
    UpstreamH1,
};
pub use h2::{UploadTask, UpstreamStream};
pub use outage::OutageHistory;
pub use permit::UpstreamPermit;
pub use pool::PooledConnection;
pub use pool::Upstream;
pub use private::{PrivateConnections, signs_in_connection};
pub use probe::EndpointProber;
use protocol::http2::WindowBudget;
pub use proxy_header::CallerAddresses;
use real_world::{address_guard::ConnectingPart, resolve::NameServers};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::SocketAddr,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Instant,
};
pub use suspects::Suspect;
use suspects::{SuspectEndpoints, SuspectReporter};
use telemetry::events::EventLog;
use tls::UpstreamTls;

/// Identifies an upstream. Endpoints with equal keys share one.
#[derive(Clone, PartialEq, Eq, Hash)]
struct UpstreamKey {
    /// The endpoint's service. Services that name the same endpoint do not share an upstream: each
    /// has its own limits and its own view of the endpoint's health.
    service: ServiceName,
    endpoint: Endpoint,
    /// The resolved address. A host with several addresses may be several endpoints.
    address: Option<SocketAddr>,
    fallback_address: Option<SocketAddr>,
    protocol: EndpointProtocol,
    tls: Option<Box<EndpointTls>>,
    proxy_protocol: Option<ProxyProtocolVersion>,
}

/// All upstreams of a node. A new revision of the configuration finds those of the previous one
/// here.
#[derive(Default)]
pub struct Upstreams {
    // Weak, so that an upstream closes its connections once no revision and no request uses it.
    known: Mutex<HashMap<Box<UpstreamKey>, Weak<Upstream>>>,
    pub name_servers: NameServers,
    /// Regions whose members report the service as unhealthy there, by service.
    pub unhealthy_regions: ArcSwap<UnhealthyRegions>,
    /// A coarse clock that increases every [`pool::TICK`]. Ages of connections are counted in
    /// ticks, so that returning one to the pool reads no time.
    tick: Arc<AtomicU32>,
    /// Bounds the growth of all HTTP/2 windows of the node, including those of callers'
    /// connections.
    pub windows: Arc<WindowBudget>,
    pub(super) events: Arc<EventLog>,
    pub used: Arc<first_use::UsedServices>,
    pub suspects: Arc<SuspectEndpoints>,
}

/// The names of the regions in which a service is unhealthy, by service name.
pub type UnhealthyRegions = BTreeMap<Arc<str>, BTreeSet<Arc<str>>>;

impl Upstreams {
    /// Creates an empty set of upstreams. Outages of endpoints are added to `events`.
    pub fn new(events: Arc<EventLog>) -> Self {
        Self {
            events,
            ..Self::default()
        }
    }

    /// Whether the service is reported as unhealthy in this region. Its endpoints there then rank
    /// after those of other remote regions.
    pub fn is_region_unhealthy(&self, service: &ServiceConfig, region: Option<&Arc<str>>) -> bool {
        region.is_some_and(|region| {
            self.unhealthy_regions
                .load()
                .get(service.name.as_str())
                .is_some_and(|regions| regions.contains(region))
        })
    }

    /// Returns the upstream of an endpoint, or creates one without connections.
    ///
    /// `tls` is set if the endpoint speaks TLS. An existing upstream keeps its own TLS settings
    /// until the new revision is live and calls [`Upstream::renew_tls`]. `breaker` belongs to the
    /// service.
    pub fn find_or_create(
        &self,
        service: &ServiceConfig,
        located: &LocatedEndpoint,
        tls: Option<Arc<UpstreamTls>>,
        breaker: &Arc<Breaker>,
        now: Instant,
    ) -> Arc<Upstream> {
        let key = UpstreamKey {
            service: service.name.clone(),
            tls: located.endpoint.tls.then(|| Box::new(service.tls.clone())),
            endpoint: located.endpoint.identity(),
            address: located.address,
            fallback_address: located.fallback_address,
            protocol: service.protocol,
            proxy_protocol: service.proxy_protocol,
        };
        let mut known = lock(&self.known);

        // Only before the table would grow: a pass for each new endpoint would take the square of
        // their number.
        if known.len() == known.capacity() {
            known.retain(|_, upstream| upstream.strong_count() > 0);
            let kept = known.len();
            known.reserve(kept);
        }

        // A service that was removed and added again has a new breaker, which an old upstream does
        // not report to.
        let same = |upstream: &Arc<Upstream>| Arc::ptr_eq(upstream.load.breaker(), breaker);
        if let Some(upstream) = known.get(&key).and_then(Weak::upgrade).filter(same) {
            return upstream;
        }

        let mut target = ConnectTarget::new(
            located,
            service.protocol,
            self.name_servers
                .for_part(ConnectingPart::Service(service.name.clone())),
        );
        target.proxy_protocol = service.proxy_protocol;

        let load = Arc::new(EndpointState::with_breaker(breaker.clone(), now));

        let upstream = Arc::new(Upstream::new(
            target,
            tls,
            (&service.name, service.pool),
            load,
            self,
        ));
        known.insert(Box::new(key), Arc::downgrade(&upstream));

        upstream
    }

    /// Creates an upstream that is no endpoint of a service, and so has no actors, health or
    /// events. `name` is for the log.
    pub fn without_service(
        &self,
        name: &str,
        target: ConnectTarget,
        tls: Option<UpstreamTls>,
        policy: PoolPolicy,
        now: Instant,
    ) -> Arc<Upstream> {
        let apart = Self {
            tick: self.tick.clone(),
            windows: self.windows.clone(),
            ..Self::default()
        };

        Arc::new(Upstream::new(
            target,
            tls.map(Arc::new),
            (&ServiceName::new(name), policy),
            Arc::new(EndpointState::new(now)),
            &apart,
        ))
    }

    /// The state of every endpoint that a revision or a request still uses, with the name of its
    /// service.
    pub fn states(&self) -> Vec<(ServiceName, Arc<EndpointState>)> {
        let known = lock(&self.known);
        known
            .iter()
            .filter_map(|(key, upstream)| {
                Some((key.service.clone(), upstream.upgrade()?.load.clone()))
            })
            .collect()
    }

    /// Counts ticks for as long as the node runs. No actor does this, so that connections age even
    /// while actors restart.
    pub async fn count_ticks(&self) {
        // An interval makes up for late ticks. With sleeps, the count would fall behind the clocks
        // of endpoints.
        let mut interval = tokio::time::interval(pool::TICK);
        loop {
            interval.tick().await;
            self.tick.fetch_add(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests;
