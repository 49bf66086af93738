//! The checked configuration: names resolved, defaults filled in, every quantity in its own type.
//!
//! The other crates work with these types. `check` builds a [`GatewayConfig`] only if there is no error, and it never changes afterwards.

mod admin;
mod api;
mod auth;
mod cluster;
mod credentials;
mod describe;
mod grpc;
mod health;
mod kubernetes;
mod listener;
mod otlp;
mod route;
mod tokens;
mod value_template;

pub use admin::*;
pub use api::*;
pub use auth::*;
pub use cluster::*;
pub use credentials::*;
pub(crate) use describe::UndescribedKeys;
pub use grpc::*;
pub use health::*;
pub use kubernetes::*;
pub use listener::*;
pub use otlp::*;
pub use route::*;
pub use tokens::*;
pub use value_template::*;

use crate::{ByteSize, LimitName, Quota, Rate, Ratio, RoutingTable, Secret, ServiceName, SourceLocation, TimeZone, format_duration};
use http::{HeaderName, HeaderValue};
use ipnet::IpNet;
use serde::{Serialize, Serializer};
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

/// The whole configuration of a node.
#[derive(Debug)]
pub struct GatewayConfig {
    /// Hash of the parts that all nodes share; equal configurations have equal revisions on every node.
    pub revision: Revision,
    pub node: NodeConfig,
    /// `None` if the node is not part of a cluster.
    pub cluster: Option<ClusterConfig>,
    pub listeners: Vec<Arc<ListenerConfig>>,
    pub services: Vec<Arc<ServiceConfig>>,
    /// Limits from `[limit.NAME]`. Inline limits are in their route.
    pub limits: Vec<Arc<Limit>>,
    /// Ways to authenticate callers, from `[auth.NAME]`.
    pub providers: Vec<Arc<AuthProvider>>,
    /// APIs with several versions.
    pub apis: Vec<Arc<ApiConfig>>,
    /// What this cluster's own tokens are like.
    pub tokens: TokensConfig,
    pub routes: RoutingTable,
    /// Counts the limits that have `backend = "redis"`.
    pub redis: Option<RedisConfig>,
    /// `None` if no service has pods as its endpoints.
    pub kubernetes: Option<KubernetesConfig>,
    pub admin: AdminConfig,
    pub telemetry: TelemetryConfig,
    pub drills: DrillsConfig,
    /// Every file that was read, including secrets and certificates. Changes to them trigger a reload.
    pub files: Vec<PathBuf>,
    /// Path and text of the main file and of the files that it includes.
    pub sources: Vec<(PathBuf, Arc<str>)>,
}

/// Hash of a configuration, in hexadecimal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(transparent)]
pub struct Revision(pub Arc<str>);

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct NodeConfig {
    pub name: Arc<str>,
    pub region: Arc<str>,
    pub zone: Arc<str>,
    pub state_dir: Option<PathBuf>,
    /// Threads that serve requests; `None` means one per core.
    pub workers: Option<usize>,
    /// On all listeners together.
    pub max_connections: usize,
    /// Per client address, except loopback and trusted proxies.
    pub max_connections_per_address: usize,
    /// Networks whose `X-Forwarded-*`, `Forwarded` and PROXY headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// DNS servers, asked in this order. If empty, those of the system.
    pub dns: Vec<SocketAddr>,
    /// How long a draining node still accepts connections, so that load balancers notice.
    #[serde(serialize_with = "serialize_duration")]
    pub drain_wait: Duration,
    /// How long requests in flight may take after that.
    #[serde(serialize_with = "serialize_duration")]
    pub drain_bound: Duration,
}

impl NodeConfig {
    /// The zone as other nodes are told it. Gossip carries only DNS labels with dots between them, so `-` replaces what does not fit.
    /// Endpoints are compared with `zone` itself.
    pub fn announced_zone(&self) -> Arc<str> {
        let zone = self.zone.replace('_', "-");
        let has_bad_label = ["..", ".-", "-."].iter().any(|pair| zone.contains(pair));
        if has_bad_label { zone.replace('.', "-").into() } else { zone.into() }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ServiceConfig {
    pub name: ServiceName,
    /// Each address of a host name is an endpoint. Empty only if `discovery` looks up SRV records, or if all endpoints are `pods`.
    pub endpoints: Vec<Endpoint>,
    /// Services of Kubernetes whose pods are endpoints. Left out where there are none, so that nodes of earlier versions compute the same
    /// revision.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<PodEndpoints>,
    pub discovery: DiscoveryPolicy,
    pub balance: BalancePolicy,
    pub spread: SpreadPolicy,
    pub protocol: EndpointProtocol,
    pub tls: EndpointTls,
    /// The `Host` header that endpoints receive.
    pub host: HostHeaderPolicy,
    pub query: QueryEncoding,
    /// Whether requests to endpoints carry a `Via` header.
    pub via: bool,
    pub deadlines: Deadlines,
    pub retry: RetryPolicy,
    pub pool: PoolPolicy,
    /// `None` if endpoints are not probed.
    pub health: Option<HealthPolicy>,
    /// `None` if endpoints are not ejected for failed requests.
    pub outlier: Option<OutlierPolicy>,
    pub breaker: BreakerPolicy,
    /// Left out where there are none, so that nodes of earlier versions compute the same revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<UpstreamCredentials>,
    /// `None` if only calls of gRPC reach the endpoints as such. Left out then, for the same reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc: Option<GrpcTranscoding>,
    pub place: SourceLocation,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct Endpoint {
    pub tls: bool,
    /// A host name or an IP address, without brackets.
    pub host: Arc<str>,
    pub port: u16,
    /// Applies to each address of the host.
    pub weight: u32,
    /// `None` means the node's region.
    pub region: Option<Arc<str>>,
    /// `None` means the node's zone.
    pub zone: Option<Arc<str>>,
    /// Endpoints with a higher number are used when those with lower numbers cannot carry the load.
    pub priority: u16,
    /// Whether the endpoint gets no new requests.
    pub drain: bool,
}

/// How far away an endpoint is, nearest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Locality {
    Zone,
    Region,
    Elsewhere,
}

impl Endpoint {
    /// An endpoint with default weight, priority and place.
    pub fn new(tls: bool, host: Arc<str>, port: u16) -> Self {
        Self { tls, host, port, weight: 1, region: None, zone: None, priority: 0, drain: false }
    }

    /// Returns the endpoint without weight, priority, place and drain state: only what its connections depend on.
    pub fn identity(&self) -> Self {
        Self::new(self.tls, Arc::clone(&self.host), self.port)
    }

    /// Returns the address if the host is an IP address.
    pub fn address(&self) -> Option<SocketAddr> {
        self.host.parse().ok().map(|ip: IpAddr| SocketAddr::new(ip, self.port))
    }

    /// Returns how far the endpoint is from a node. An endpoint without region or zone counts as being in those of the node.
    pub fn locality(&self, node: &NodeConfig) -> Locality {
        let same = |place: &Option<Arc<str>>, of_node: &Arc<str>| place.as_ref().is_none_or(|place| place == of_node);
        match (same(&self.region, &node.region), same(&self.zone, &node.zone)) {
            (true, true) => Locality::Zone,
            (true, false) => Locality::Region,
            (false, _) => Locality::Elsewhere,
        }
    }

    /// `host:port`, with brackets around an IPv6 address. A trailing dot of the host is removed, because many servers do not recognise
    /// their name with it.
    pub fn authority(&self) -> String {
        let host = self.host.strip_suffix('.').unwrap_or(&self.host);
        if host.contains(':') { format!("[{host}]:{}", self.port) } else { format!("{host}:{}", self.port) }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BalancePolicy {
    /// The better of two random endpoints, by peak-EWMA latency times requests in flight.
    PeakEwma,
    RoundRobin,
    LeastRequests,
    /// Requests with the same key go to the same endpoint, unless it carries more than `bound` times its fair share.
    Hash {
        key: KeyPart,
        bound: f64,
    },
}

/// How requests are distributed over endpoints that differ in health, age and distance.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct SpreadPolicy {
    /// If a smaller share of a level is healthy, health is ignored there; Envoy's `healthy_panic_threshold`.
    pub panic_threshold: Ratio,
    pub slow_start: SlowStart,
    /// How many times its normal load a healthy endpoint may get before a farther level is used; Envoy's `overprovisioning_factor`.
    pub spill: f64,
    /// How long a level must have had more capacity before it gets more requests.
    #[serde(serialize_with = "serialize_duration")]
    pub hysteresis: Duration,
}

/// How the weight of a new or recovered endpoint increases.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct SlowStart {
    /// Time until the full weight is reached; zero turns slow start off.
    #[serde(serialize_with = "serialize_duration")]
    pub window: Duration,
    /// Share of the weight at the start.
    pub weight_min: Ratio,
}

/// How endpoints are looked up in DNS.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct DiscoveryPolicy {
    /// If set, all endpoints come from these SRV records.
    pub srv: Option<SrvLookup>,
    pub family: AddressFamily,
    /// Bounds of the time for which a DNS answer is used, whatever its TTL.
    #[serde(serialize_with = "serialize_duration")]
    pub ttl_min: Duration,
    #[serde(serialize_with = "serialize_duration")]
    pub ttl_max: Duration,
    /// How long the last addresses stay in use after DNS reports that the name does not exist.
    #[serde(serialize_with = "serialize_duration")]
    pub stale: Duration,
}

/// A lookup of SRV records (RFC 2782).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct SrvLookup {
    pub name: Arc<str>,
    /// Whether the endpoints found are reached over TLS.
    pub tls: bool,
}

/// Which addresses of a name are used.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AddressFamily {
    /// IPv4 if there is any, otherwise IPv6. Using both would count one host as two endpoints.
    Auto,
    Ipv4,
    Ipv6,
    Both,
}

/// HTTP version used with an endpoint.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EndpointProtocol {
    /// HTTP/1.1 without TLS; chosen by ALPN with TLS.
    Auto,
    H1,
    /// With prior knowledge if there is no TLS, otherwise by ALPN.
    H2,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct EndpointTls {
    /// PEM file with trusted authorities; `None` means those of the system.
    pub ca: Option<PathBuf>,
    /// Client certificate that is presented to endpoints.
    pub identity: Option<ClientCertificateFiles>,
    /// Name for SNI and certificate verification; `None` means the endpoint's host.
    pub server_name: Option<Arc<str>>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct ClientCertificateFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HostHeaderPolicy {
    /// The caller's `Host`.
    Keep,
    /// The endpoint's own authority.
    Endpoint,
    Name(#[serde(serialize_with = "header_value")] HeaderValue),
}

/// How the query of a request is passed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum QueryEncoding {
    /// Characters that are invalid in a query are percent-encoded (RFC 3986, section 3.4).
    Escaped,
    /// Unchanged.
    Raw,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Deadlines {
    /// From the first byte of the request to the last of the response; `None` for no limit.
    #[serde(serialize_with = "serialize_duration_or_none")]
    pub total: Option<Duration>,
    #[serde(serialize_with = "serialize_duration")]
    pub connect: Duration,
    /// From the end of the request to the response headers.
    #[serde(serialize_with = "serialize_duration")]
    pub first_byte: Duration,
    /// Whether the file sets `first_byte`. The default does not apply to a gRPC call with a deadline of its own. Not described, so that
    /// nodes of earlier releases compute the same revision for the same file.
    #[serde(skip)]
    pub is_first_byte_written: bool,
    /// Between two parts of the response body.
    #[serde(serialize_with = "serialize_duration")]
    pub idle: Duration,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct RetryPolicy {
    /// Number of retries after the first attempt.
    pub max: u32,
    /// Response statuses that may be retried. Connection failures always may.
    pub statuses: Vec<u16>,
    /// Share of the service's requests that may be retries, in addition to `budget_min` per second.
    pub budget: Ratio,
    pub budget_min: u32,
    #[serde(serialize_with = "serialize_duration")]
    pub backoff_min: Duration,
    #[serde(serialize_with = "serialize_duration")]
    pub backoff_max: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct PoolPolicy {
    /// Connections per endpoint, busy and idle.
    pub max_connections: usize,
    pub max_idle: usize,
    /// Connections that are opened in advance and kept open; at most `max_idle`.
    pub warm: usize,
    #[serde(serialize_with = "serialize_duration")]
    pub idle: Duration,
    #[serde(serialize_with = "serialize_duration")]
    pub age_max: Duration,
    /// How long requests in flight may take after their endpoint was removed.
    #[serde(serialize_with = "serialize_duration")]
    pub drain: Duration,
}

/// A rate limit: `rate` on average and `burst` at once, separately for every value of `key`.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Limit {
    pub name: LimitName,
    pub rate: Rate,
    /// At least 1.
    pub burst: u64,
    /// If set, requests are counted per calendar window. `rate` and `burst` then describe the longest such window.
    pub quota: Option<Quota>,
    /// Time zone in which the windows of the quota begin.
    pub time_zone: TimeZone,
    pub key: Vec<KeyPart>,
    /// If set, only callers with this plan are limited.
    pub plan: Option<Arc<str>>,
    pub mode: LimitMode,
    pub missing: MissingKeyPolicy,
    pub scope: LimitScope,
    pub backend: LimitBackend,
    /// `None` if each node decides by itself, without waiting.
    pub strict: Option<StrictMode>,
    pub partitioned: PartitionPolicy,
    pub place: SourceLocation,
}

impl Limit {
    /// A limit that each node enforces by itself and that counts all requests together.
    pub fn new(name: LimitName, rate: Rate, burst: u64) -> Self {
        Self {
            name,
            rate,
            burst,
            quota: None,
            time_zone: TimeZone::UTC,
            key: Vec::new(),
            plan: None,
            mode: LimitMode::Enforce,
            missing: MissingKeyPolicy::Share,
            scope: LimitScope::Node,
            backend: LimitBackend::Memory,
            strict: None,
            partitioned: PartitionPolicy::Share,
            place: SourceLocation::default(),
        }
    }

    /// Returns what the limit allows, as in a file: `100/s burst 20` or `100000/month`.
    pub fn rate_text(&self) -> String {
        match self.quota {
            Some(quota) => quota.to_string(),
            None => format!("{} burst {}", self.rate, self.burst),
        }
    }
}

/// Where a limit is counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitBackend {
    Memory,
    /// In Redis, and in the nodes while Redis does not answer.
    Redis,
}

/// One member decides about all requests for a value of the key; other nodes ask it for each request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct StrictMode {
    pub within: StrictScope,
    /// Longest time that a request waits for the decision.
    #[serde(serialize_with = "serialize_duration")]
    pub wait: Duration,
}

/// How many members decide.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StrictScope {
    /// One in each region.
    Region,
    /// One for the whole cluster.
    Cluster,
}

/// What nodes may admit while they cannot reach others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PartitionPolicy {
    /// Their share of the limit, which grows once the unreachable members count as dead.
    Share,
    /// Their share of the limit, however long it takes.
    Keep,
    /// The whole limit.
    Local,
    /// Nothing. For strict limits only.
    Deny,
}

/// Address of a Redis server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RedisServer {
    pub host: Arc<str>,
    pub port: u16,
}

impl fmt::Display for RedisServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl Serialize for RedisServer {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

/// The Redis that counts limits. Requests wait for it at most `wait`.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct RedisConfig {
    /// Tried in this order until one answers.
    pub servers: Vec<RedisServer>,
    pub tls: bool,
    /// PEM file with trusted authorities; `None` means those of the system.
    pub ca: Option<PathBuf>,
    /// Client certificate for servers that ask for one.
    pub identity: Option<ClientCertificateFiles>,
    pub user: Option<Arc<str>>,
    #[serde(skip)]
    pub password: Option<Secret>,
    /// Of a type that fetches tokens, which take the place of `password`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<UpstreamCredentials>,
    /// Prefix of all keys in Redis.
    pub prefix: Arc<str>,
    pub database: u16,
    /// Longest time that a request waits for Redis.
    pub wait: Duration,
}

/// Which nodes count a limit together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitScope {
    /// Each node by itself.
    Node,
    /// All nodes of the cluster.
    Cluster,
}

/// The part of a request by which limits, sticky splits and hash balancing distinguish callers.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyPart {
    /// The caller's address, or its /64 network for IPv6.
    ClientIp,
    /// The client that the request's credential belongs to.
    Client,
    /// The credential itself: an API key, or what a token says of its subject.
    ApiKey,
    /// A claim of the caller's token.
    Claim(Arc<str>),
    Header(#[serde(serialize_with = "header_name")] HeaderName),
    /// A cookie's value.
    Cookie(Arc<str>),
    /// A capture of the route's path.
    Path(Arc<str>),
    Host,
    Route,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitMode {
    Enforce,
    /// Counts and reports, refuses nothing.
    Shadow,
}

/// What happens to requests without a value for the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingKeyPolicy {
    /// They share one bucket.
    Share,
    Skip,
    Refuse,
}

/// Returns whether two sockets cannot be bound to these addresses at the same time. An unspecified address includes all addresses of its
/// family. Port 0 never conflicts, because the system picks a free port.
pub fn is_bind_conflict(a: SocketAddr, b: SocketAddr) -> bool {
    let family = a.is_ipv4() == b.is_ipv4();
    let includes = a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified();
    a.port() == b.port() && a.port() != 0 && family && includes
}

/// Fault injection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct DrillsConfig {
    /// Whether operators may kill and stall parts of the node.
    pub allow: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct TelemetryConfig {
    pub access_log: AccessLogConfig,
    pub requests: RecentRequestsConfig,
    /// `None` if nothing is sent by OTLP.
    pub otlp: Option<OtlpConfig>,
    /// Maximum number of time series; further ones are counted under `_other`.
    pub max_series: usize,
}

/// Which requests `shoal requests` can show.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct RecentRequestsConfig {
    /// 0 turns this off.
    pub memory: ByteSize,
    /// A request is slow if its response begins later.
    #[serde(serialize_with = "serialize_duration")]
    pub slow: Duration,
    /// Share of all other requests that are remembered as well.
    pub share: Ratio,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct AccessLogConfig {
    pub to: AccessLogTarget,
    /// Share of requests with a status below 400 that are logged.
    pub success: Ratio,
    /// Share of all other requests that are logged.
    pub errors: Ratio,
    /// Request headers to log in addition to the fixed fields.
    #[serde(serialize_with = "header_names")]
    pub headers: Vec<HeaderName>,
    /// Claims of the caller's token to log.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<Arc<str>>,
    /// Headers whose values are masked.
    #[serde(serialize_with = "header_names")]
    pub redact: Vec<HeaderName>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessLogTarget {
    Off,
    Stdout,
    File(PathBuf),
}

fn serialize_duration<S: Serializer>(duration: &Duration, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_str(&format_duration(*duration))
}

fn serialize_duration_or_none<S: Serializer>(duration: &Option<Duration>, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_str(&duration.map_or("none".to_string(), format_duration))
}

fn serialize_duration_or_forever<S: Serializer>(duration: &Option<Duration>, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_str(&duration.map_or("forever".to_string(), format_duration))
}

fn header_name<S: Serializer>(name: &HeaderName, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_str(name.as_str())
}

fn header_names<S: Serializer>(names: &[HeaderName], s: S) -> Result<S::Ok, S::Error> {
    s.collect_seq(names.iter().map(HeaderName::as_str))
}

fn header_value<S: Serializer>(value: &HeaderValue, s: S) -> Result<S::Ok, S::Error> {
    s.collect_str(&String::from_utf8_lossy(value.as_bytes()))
}
