//! The table `[service.NAME]`: endpoints, and how requests are sent to them.

use super::{
    COUNT_MAX,
    bodies::OpenApiChoice,
    choice::BalanceChoice,
    credentials::CredentialsTable,
    endpoint::{
        EndpointChoice, EndpointScheme, EndpointTarget, HostChoice, LookupName, ServerName,
    },
    grpc::GrpcTable,
    health::{BreakerTable, HealthTable, OutlierTable},
    kubernetes::PortChoice,
    overload::OverloadChoice,
    quantity::{BoundedInt, DurationOrNone, DurationOrZero, LoadFactor},
    reader::SharedStr,
    reference::{InputFile, PublicFile},
    section::section,
    value::{LookupKind, SpannedList},
};
use config::{
    AddressFamily, EndpointProtocol, KeyPart, ProxyProtocolVersion, QueryEncoding, Ratio,
};
use std::time::Duration;

section! {
    /// A set of interchangeable endpoints.
    ServiceTable {
        /// The endpoints (upstream servers) of the service: `http://host:port`, `https://…`,
        /// `h2c://…` for HTTP/2 without TLS, or `unix:/path`. Each address of a host name becomes
        /// an endpoint. `k8s://name.namespace:port` stands for the pods of a Kubernetes Service,
        /// with a port of that Service. Tunnels also use `tcp://host:port` and `tls://host:port`. A
        /// service has either `endpoints` or `discovery.name`.
        endpoints: SpannedList<EndpointChoice>,
        /// Service discovery: how the host names in `endpoints` are resolved, or one `name` that is
        /// looked up to find all endpoints.
        discovery: DiscoveryTable,
        /// Load balancing algorithm. `peak_ewma` picks the better of two random endpoints by
        /// latency and load, `least_requests` picks the one with the fewest requests in flight, and
        /// `round_robin` takes them in turn. A table selects hashing by a key, or sticky sessions
        /// with a cookie.
        balance: BalanceChoice = "peak_ewma",
        /// Share of healthy endpoints below which requests go to all endpoints, including unhealthy
        /// ones, unless more distant endpoints can take over. This avoids overloading the few
        /// healthy ones. `"0%"` turns this off.
        panic_threshold: Ratio = "50%",
        /// Gradual increase of traffic to endpoints that are new or healthy again.
        slow_start: SlowStartTable = {},
        /// When requests fail over to endpoints in other zones and regions.
        locality: LocalityTable = {},
        /// HTTP version used for connections to the endpoints. `auto` uses HTTP/1.1 without TLS,
        /// and negotiates by ALPN with TLS. `tcp` is for tunnels, and follows from `tcp://` and
        /// `tls://`.
        protocol: EndpointProtocol = "auto",
        /// Translates JSON, gRPC-Web and Connect requests to gRPC calls (transcoding); see
        /// [grpc.md](grpc.md). Default: off.
        grpc: GrpcTable,
        /// TLS settings for connections to `https://` and `tls://` endpoints.
        tls: ServiceTlsTable,
        /// Credentials that shoal sends to the endpoints, instead of the caller's `Authorization`
        /// header. Default: none.
        credentials: CredentialsTable,
        /// `Host` header sent to the endpoints: the caller's (`keep`), the endpoint's own
        /// (`endpoint`), or a fixed name.
        host: HostChoice = "keep",
        /// Prefix added to the path of every request, after the route's changes: with `"/api"`,
        /// `/orders` becomes `/api/orders`. Does not apply to `health.path` or to gRPC calls.
        /// Default: none.
        base_path: SharedStr,
        /// Version of the PROXY protocol header that is sent at the start of each connection to an
        /// endpoint, with the caller's address. Callers then do not share connections. Default:
        /// none.
        proxy_protocol: ProxyProtocolVersion,
        /// OpenAPI document against which requests to this service are validated, on every route;
        /// only the operations that it defines are allowed.
        openapi: OpenApiChoice,
        /// How the query string is sent to endpoints. `escaped` percent-encodes characters that are
        /// invalid in a query; `raw` passes the query unchanged, for endpoints that verify a
        /// signature over it.
        query: QueryEncoding = "escaped",
        /// Whether to send a `Via` header to the endpoints. nginx, for example, does not compress
        /// responses to such requests by default.
        via: bool = false,
        /// Timeouts for requests to the service.
        deadlines: DeadlinesTable = {},
        /// Retries of failed requests on another endpoint.
        retry: RetryTable = {},
        /// The pool of connections to the endpoints.
        pool: PoolTable = {},
        /// Active health checks. Default: none.
        health: HealthTable,
        /// Passive health checks (outlier detection), which eject endpoints whose requests fail.
        /// The keys are named as in Envoy.
        outlier: OutlierTable = {},
        /// Circuit breakers, and limits on concurrent requests to the service.
        breaker: BreakerTable = {},
        /// Load shedding: refuses requests that the service cannot handle in time, the least
        /// important first; see [overload.md](overload.md).
        overload: OverloadChoice = false,
    }
}

section! {
    /// An endpoint with its settings.
    EndpointTable {
        /// URL of the endpoint: `http://host:port`, `https://…`, `h2c://…`, `unix:/path` or
        /// `k8s://name.namespace:port`.
        url: EndpointTarget as HttpsUrl = required,
        /// Share of requests that this endpoint gets, relative to the other weights; `0` gets none.
        /// Applies to each address of a host name, and to each pod.
        weight: BoundedInt<0, 65_535> = 1,
        /// Region of the endpoint. Default: the node's region.
        region: SharedStr,
        /// Availability zone of the endpoint. Default: the node's zone or, for a pod, the pod's
        /// zone.
        zone: SharedStr,
        /// Failover priority of the endpoint. Endpoints with higher numbers are used only when
        /// those with lower numbers cannot carry the load. Within one priority, the node's zone is
        /// preferred, then its region, then the rest. Levels beyond the eighth count as the eighth.
        priority: BoundedInt<0, 127> = 0,
        /// Whether the endpoint is drained: it gets no new requests as long as another endpoint can
        /// take them. Requests in flight finish.
        drain: bool = false,
    }
}

section! {
    /// Finds endpoints by a name. Without `name`, the settings apply to the host names in
    /// `endpoints`.
    DiscoveryTable {
        /// Discovery method. `dns` looks up addresses (A and AAAA records), `srv` looks up SRV
        /// records with ports, weights and priorities, and `kubernetes` finds the pods of a
        /// Service. Default: `dns`.
        kind: LookupKind,
        /// Name to look up to find the endpoints, such as `orders.shop.internal` or
        /// `_http._tcp.orders.shop.internal`. For `kubernetes`, the Service and its namespace:
        /// `orders.shop`.
        name: LookupName,
        /// Port of the discovered endpoints. Required for `dns`, not allowed for `srv`. For
        /// `kubernetes`, the number or name of a port of the Service.
        port: PortChoice,
        /// Protocol of the discovered endpoints; `h2c` is HTTP/2 without TLS. Default: `http`.
        scheme: EndpointScheme,
        /// IP address family of the endpoints. `auto`: IPv4 if there are any such addresses,
        /// otherwise IPv6. With `both`, a host or pod with an address of each kind counts as two
        /// endpoints.
        family: AddressFamily = "auto",
        /// Minimum time between DNS lookups, even if the record's TTL is shorter.
        ttl_min: Duration = "1s",
        /// Maximum time between DNS lookups, even if the record's TTL is longer. A high value
        /// delays changes.
        ttl_max: Duration = "60s",
        /// How long addresses stay in use after the DNS server says that the name no longer exists.
        /// If the server fails, they stay in use.
        stale: DurationOrZero = "5m",
    }
}

section! {
    /// Gradual increase of traffic to endpoints with cold caches.
    SlowStartTable {
        /// Time over which a new or recovered endpoint ramps up to its full weight; `"0s"` turns
        /// slow start off. Does not apply when the whole service is new.
        window: DurationOrZero = "30s",
        /// Share of its full weight that an endpoint has at the beginning of slow start.
        weight_min: Ratio = "10%",
    }
}

section! {
    /// Locality-aware load balancing: when requests spill over from nearby endpoints to other zones
    /// and regions.
    LocalityTable {
        /// Multiple of its normal load that a healthy nearby endpoint may get before requests spill
        /// over to more distant endpoints. 1.4 tolerates up to 29 % unhealthy endpoints, and 1
        /// tolerates none. A high value overloads the remaining endpoints.
        spill: LoadFactor = 1.4,
        /// How long nearby endpoints must be healthy before requests return to them. A short time
        /// causes flapping.
        hysteresis: DurationOrZero = "30s",
        /// Whether endpoints in the node's own zone are preferred to the others of its region.
        zones: bool = true,
    }
}

section! {
    /// Consistent hashing or sticky sessions: requests with the same key or cookie go to the same
    /// endpoint.
    BalanceTable {
        /// Key whose hash selects the endpoint, such as `client_ip`. Requests with the same value
        /// go to the same endpoint.
        hash: KeyPart,
        /// Multiple of its fair share of the load that an endpoint may carry before its requests
        /// overflow to other endpoints. A low value moves keys often; a high value lets a popular
        /// key overload an endpoint.
        bound: LoadFactor = 1.25,
        /// Name of a cookie that shoal sets for [sticky
        /// sessions](services.md#sticky-sessions-session-affinity-and-consistent-hashing), which
        /// keep a caller on one endpoint. Use it instead of `hash`.
        cookie: SharedStr,
        /// How long browsers keep the sticky session cookie. Default: until the browser is closed.
        max_age: Duration,
    }
}

section! {
    /// TLS settings for outgoing connections.
    ServiceTlsTable {
        /// PEM file with the CA certificates used to verify the server. Default: the system's CA
        /// certificates.
        ca: PublicFile,
        /// PEM file with the client certificate to present to the server (mutual TLS).
        cert: InputFile,
        /// PEM file with the private key of the client certificate in `cert`.
        key: InputFile,
        /// Server name for SNI and certificate verification. Default: the endpoint's host.
        server_name: ServerName,
    }
}

section! {
    /// Timeouts of a service.
    DeadlinesTable {
        /// Timeout from the first byte of the request to the last byte of the response. Default:
        /// none, so that streams can stay open.
        total: DurationOrNone as LongTime,
        /// Timeout for establishing a connection to an endpoint. Below one second, a single lost
        /// packet causes a timeout.
        connect: Duration = "2s",
        /// Timeout from the end of the request to the response headers. Unless it is set
        /// explicitly, a gRPC call with its own deadline may wait up to `idle` for its first
        /// message. On a `transparent` route, the default is 1h.
        first_byte: DurationOrNone = "30s",
        /// Maximum time without data in either direction during a response or in a tunnel. On a
        /// `transparent` route, the default is 1h.
        idle: DurationOrNone = "300s",
    }
}

section! {
    /// Retries on another endpoint, only if the request cannot take effect twice.
    RetryTable {
        /// Maximum number of retries per request; `0` turns retries off.
        max: BoundedInt<0, 10> = 1,
        /// Response statuses to retry, for idempotent methods only. `[]` retries none. The gRPC
        /// status `UNAVAILABLE` counts as 503, and `UNKNOWN`, `INTERNAL` and `DATA_LOSS` as 500.
        statuses: SpannedList<BoundedInt<400, 599>> = [500, 502, 503, 504],
        /// Retry budget: the maximum share of the service's requests that may be retries. A high
        /// value makes an outage worse.
        budget: Ratio = "20%",
        /// Retries per second that are allowed in addition to `budget`, for services with little
        /// traffic.
        budget_min: BoundedInt<0, 1_000_000> = 10,
        /// Delay before the first retry; it doubles with each retry, with jitter.
        backoff_min: DurationOrZero = "25ms",
        /// Maximum delay between retries.
        backoff_max: DurationOrZero as LongTime = "250ms",
        /// Once every endpoint has been tried, try them again. For an endpoint that is itself a
        /// load balancer.
        same_endpoint: bool = false,
    }
}

section! {
    /// The pool of connections to a service's endpoints.
    PoolTable {
        /// Maximum number of connections per endpoint, busy or idle. Further requests wait for a
        /// free connection, for up to `deadlines.connect`. The default does not count WebSockets
        /// and other upgrades, or responses without a declared length, such as event streams. A
        /// written value counts all.
        max_connections: BoundedInt<1, COUNT_MAX> = 1024,
        /// Maximum number of idle connections per endpoint.
        max_idle: BoundedInt<0, COUNT_MAX> = 512,
        /// Number of connections per endpoint that are opened in advance and kept open.
        warm: BoundedInt<0, COUNT_MAX> = 0,
        /// How long a connection to an endpoint may be idle before it is closed. Must be shorter
        /// than the endpoint's own keep-alive timeout.
        idle: Duration = "60s",
        /// Maximum age of a connection to an endpoint, after which it is replaced.
        age_max: Duration = "10m",
        /// How long requests in flight may take to finish after their endpoint is removed from the
        /// configuration. If the endpoint disappeared from DNS instead, they may take up to one
        /// day.
        drain: DurationOrZero = "30s",
    }
}
