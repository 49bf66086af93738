//! Declares all metrics of shoal: name, type, unit, labels and help text.
//!
//! `docs/metrics.md` and the `# HELP` lines are generated from this table. Metrics of HTTP have
//! OpenTelemetry's names, converted to Prometheus in the standard way. Others begin with `shoal_`,
//! or with `process_` where all Prometheus clients have the same metric.
//!
//! No label contains a caller, a key, a path or an address, so that the configuration bounds the
//! number of series.

use self::{
    ConfigObject::{
        Ban, Certificate, Limit, Listener, Lookup, Processor, Provider, Queue, Route, Service,
    },
    LabelValues::{Derived, Fixed, Named},
    MetricKind::{Counter, Gauge},
};
use crate::histogram::{self, BucketBounds};

#[derive(Debug)]
pub struct MetricFamily {
    pub name: &'static str,
    pub kind: MetricKind,
    pub unit: MetricUnit,
    pub labels: &'static [MetricLabel],
    help: &'static str,
}

#[derive(Clone, Copy, Debug)]
pub enum MetricKind {
    Counter,
    Gauge,
    Histogram(&'static BucketBounds),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MetricUnit {
    /// The metric is a plain number. Its help text says what it counts.
    Count,
    Bytes,
    /// Counters and histograms in seconds store nanoseconds, and are converted when they are shown.
    Seconds,
}

#[derive(Debug)]
pub struct MetricLabel {
    pub name: &'static str,
    pub values: LabelValues,
}

/// Where the values of a label come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LabelValues {
    /// Names of configured objects. Beyond `max_series` they are counted under `_other`, and their
    /// series are removed with the object.
    Named(ConfigObject),
    /// The label's value depends on another label of the family, and is merged and removed with
    /// that one.
    Derived,
    /// One of a few fixed values, which are never merged.
    Fixed,
}

/// Configured objects whose names are label values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ConfigObject {
    Route,
    Service,
    Limit,
    Listener,
    Provider,
    Certificate,
    Queue,
    Processor,
    Lookup,
    Ban,
}

impl MetricFamily {
    pub fn help(&self) -> &'static str {
        self.help.trim_start()
    }
}

impl MetricKind {
    /// Number of lines of one series in the text format, which `max_series` bounds.
    #[inline]
    pub fn weight(self) -> usize {
        match self {
            Self::Counter | Self::Gauge => 1,
            // The buckets, the one for `+Inf`, the sum and the count.
            Self::Histogram(bounds) => bounds.len() + 3,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Counter => "counter",
            Gauge => "gauge",
            Self::Histogram(_) => "histogram",
        }
    }
}

macro_rules! families {
    ($($(#[doc = $help:literal])+ $constant:ident: $kind:expr, $unit:ident, $name:literal { $($label:ident: $values:expr),* };)*) => {
        $(
            $(#[doc = $help])+
            pub static $constant: MetricFamily = MetricFamily {
                name: $name,
                kind: $kind,
                unit: MetricUnit::$unit,
                labels: &[$(MetricLabel { name: stringify!($label), values: $values }),*],
                help: concat!($($help),+),
            };
        )*

        /// All families, in the order of the text format.
        pub static FAMILIES: &[&MetricFamily] = &[$(&$constant),*];
    };
}

const REQUEST: MetricKind = MetricKind::Histogram(&histogram::REQUEST_BOUNDS);
const OVERHEAD: MetricKind = MetricKind::Histogram(&histogram::OVERHEAD_BOUNDS);

families! {
    /// Duration of requests, from the first byte of the request to the last byte of the response.
    /// For WebSockets and responses without a declared length, such as server-sent events, it is
    /// measured only until the response headers.
    HTTP_SERVER_REQUEST_DURATION: REQUEST, Seconds, "http_server_request_duration_seconds" {
        http_route: Derived, shoal_route: Named(Route), http_request_method: Fixed,
            http_response_status_class: Fixed
    };
    /// Requests from callers that are in progress, by listener.
    HTTP_SERVER_ACTIVE_REQUESTS: Gauge, Count,
        "http_server_active_requests" { shoal_listener: Named(Listener) };
    /// Connections that are open through a tunnel. In the metrics of requests, a connection counts
    /// as one `CONNECT` request when it ends.
    TUNNEL_CONNECTIONS: Gauge, Count, "shoal_tunnel_open_connections" { route: Named(Route) };
    /// Responses to callers, by route and status code. The route is `_none` if no route matched.
    HTTP_RESPONSES: Counter, Count,
        "shoal_http_responses_total" { route: Named(Route), code: Fixed };
    /// Bytes of request bodies, by route. It replaces OpenTelemetry's histogram
    /// `http.server.request.body.size`, which needs 20 times as many series.
    HTTP_REQUEST_BYTES: Counter, Bytes, "shoal_http_request_bytes_total" { route: Named(Route) };
    /// Bytes of response bodies, by route. It replaces OpenTelemetry's histogram
    /// `http.server.response.body.size`, which needs 20 times as many series.
    HTTP_RESPONSE_BYTES: Counter, Bytes, "shoal_http_response_bytes_total" { route: Named(Route) };
    /// Bytes of response bodies that the node compressed, by content encoding. `direction` is `in`
    /// for the size before compression and `out` for the size after it.
    COMPRESSION_BYTES: Counter, Bytes,
        "shoal_compression_bytes_total" { coding: Fixed, direction: Fixed };
    /// Latency that the node itself adds to a request, measured until the response headers. Time
    /// spent waiting for endpoints is not included.
    OVERHEAD_TIME: OVERHEAD, Seconds, "shoal_overhead_seconds" {};
    /// Responses that the node produced itself instead of an endpoint, by error code.
    REJECTIONS: Counter, Count, "shoal_rejections_total" { code: Fixed };

    /// Duration of each attempt to call an upstream endpoint, from sending the request to receiving
    /// the response headers.
    HTTP_CLIENT_REQUEST_DURATION: REQUEST, Seconds,
        "http_client_request_duration_seconds" { shoal_service: Named(Service) };
    /// Open connections to the upstream endpoints of a service, both busy and idle.
    HTTP_CLIENT_OPEN_CONNECTIONS: Gauge, Count,
        "http_client_open_connections" { shoal_service: Named(Service) };
    /// Requests that are in progress at the upstream endpoints of a service.
    HTTP_CLIENT_ACTIVE_REQUESTS: Gauge, Count,
        "http_client_active_requests" { shoal_service: Named(Service) };
    /// Responses to callers by service and status class, whether they came from an endpoint or from
    /// the node itself. The service is `_none` if the request was not for any service.
    SERVICE_RESPONSES: Counter, Count,
        "shoal_service_responses_total" { service: Named(Service), class: Fixed };
    /// Retries of upstream requests, by result: `success` or `failure` for a retry that was sent,
    /// `over_budget` for one that the retry budget did not allow.
    RETRIES: Counter, Count, "shoal_retries_total" { service: Named(Service), result: Fixed };
    /// 1 while the service is overloaded, otherwise 0. It is also reported for services that do not
    /// have the `overload` setting.
    OVERLOADED: Gauge, Count, "shoal_service_overloaded" { service: Named(Service) };
    /// Concurrency limit of an overloaded service that has the `overload` setting: the number of
    /// requests that this region should have in flight to it. 0 while the service is not
    /// overloaded.
    OVERLOAD_LIMIT: Gauge, Count, "shoal_overload_limit" { service: Named(Service) };
    /// Requests that were refused because the service was overloaded (load shedding). With `mode`
    /// `shadow`, requests that would have been refused.
    OVERLOAD_REFUSALS: Counter, Count,
        "shoal_overload_refusals_total" { service: Named(Service), importance: Fixed, mode: Fixed };
    /// Number of upstream endpoints of a service, by region and health state. It is also reported
    /// for services without health probes.
    UPSTREAM_ENDPOINTS: Gauge, Count,
        "shoal_upstream_endpoints" { service: Named(Service), region: Fixed, state: Fixed };
    /// Number of a service's priority levels (groups of endpoints by distance) that are in panic
    /// mode. In such a level, health is ignored, because too few endpoints are healthy and no other
    /// level can take over.
    UPSTREAM_PANIC: Gauge, Count, "shoal_upstream_panic" { service: Named(Service) };
    /// Times that an endpoint was ejected from load balancing because its requests failed, by
    /// reason.
    UPSTREAM_EJECTIONS: Counter, Count,
        "shoal_upstream_ejections_total" { service: Named(Service), reason: Fixed };
    /// Active health checks (probes) of a service's endpoints, by result.
    UPSTREAM_PROBES: Counter, Count,
        "shoal_upstream_probes_total" { service: Named(Service), result: Fixed };
    /// Endpoints that get no requests because their circuit breaker is open.
    BREAKER_OPEN: Gauge, Count, "shoal_breaker_open" { service: Named(Service) };

    /// Rate limit decisions. `shadow_deny` means that the request would have been refused if the
    /// limit were enforced. `basis` is `cluster` if the counts of all nodes were used, and
    /// `local_only` if only this node's count was used. It is `redis` for limits that are counted
    /// in Redis, even while Redis does not respond and the nodes decide by themselves.
    RATELIMIT_DECISIONS: Counter, Count,
        "shoal_ratelimit_decisions_total" { policy: Named(Limit), result: Fixed, basis: Fixed };

    /// Authentication decisions, by result: `granted`; `exempt` for a network in `auth.except`;
    /// `nothing_shown` for a request without credentials; `unknown`, `revoked`, `expired` or
    /// `disabled` for the state of the key; `forbidden` if the key does not allow the request;
    /// `foreign_origin` for a cookie from a web page of another origin; `throttled` after too many
    /// wrong passwords; `malformed`, `too_old`, `too_new` or `wrong_signature` for a webhook;
    /// `stale` if this node has been disconnected from other nodes for too long to know whether the
    /// key is still valid.
    AUTH_DECISIONS: Counter, Count,
        "shoal_auth_decisions_total" { provider: Named(Provider), result: Fixed };
    /// Token introspection requests to issuers, by result: `granted`, `refused` or `failed`.
    /// `throttled` counts those that were not sent because too many tokens were refused.
    INTROSPECTIONS: Counter, Count,
        "shoal_introspections_total" { provider: Named(Provider), result: Fixed };
    /// Decisions of external authorization services that were taken from the cache.
    CACHED_DECISIONS: Counter, Count,
        "shoal_auth_cached_decisions_total" { provider: Named(Provider) };
    /// Requests to issuers to exchange a caller's token, by result: `granted`, `refused` or
    /// `failed`.
    TOKEN_EXCHANGES: Counter, Count,
        "shoal_token_exchanges_total" { service: Named(Service), result: Fixed };
    /// API keys that callers have `created`, `rotated` or `revoked` on routes with `account`.
    ACCOUNT_CHANGES: Counter, Count, "shoal_account_changes_total" { event: Fixed };
    /// Browser logins and their sessions, by result. `begun`, `completed` and `failed` count
    /// logins. `refreshed`, `refresh_refused` and `refresh_failed` count requests to the issuer to
    /// refresh a session. `ended` counts logouts.
    LOGINS: Counter, Count, "shoal_logins_total" { provider: Named(Provider), event: Fixed };
    /// Requests to the token service at `/auth`, by result: `issued`, `revoked`, `introspected`,
    /// `throttled` after too many wrong secrets, or an OAuth 2.0 error code.
    TOKEN_REQUESTS: Counter, Count, "shoal_token_requests_total" { result: Fixed };
    /// API keys that this node knows, including recently revoked ones.
    API_KEYS: Gauge, Count, "shoal_api_keys" {};
    /// API keys that are refused because a pepper that they need is not in the keyring. Restore
    /// the pepper, or create new keys.
    API_KEYS_UNPROVABLE: Gauge, Count, "shoal_api_keys_unprovable" {};
    /// 1 if the node cannot store clients and API keys on disk. They then cannot be changed on this
    /// node, but requests are still served. If they could not be read at startup, the node knows
    /// only those that it receives from other nodes.
    RECORDS_TROUBLE: Gauge, Count, "shoal_records_trouble" {};
    /// Size of the usage statistics files on this node, including its copies of other nodes' files.
    /// Above `size` of `[telemetry.usage]`, the oldest files are deleted.
    USAGE_STORED: Gauge, Bytes, "shoal_usage_stored_bytes" {};
    /// Usage statistics files on this node that are not yet fully replicated to other nodes. It is
    /// above 0 for a while after the cluster's members change.
    USAGE_WITHOUT_COPIES: Gauge, Count, "shoal_usage_files_without_copies" {};
    /// Requests that the usage statistics list under `(others)` instead of their client, because
    /// that day's file had no room for another client.
    USAGE_TOGETHER: Counter, Count, "shoal_usage_counted_together_total" {};
    /// 1 if usage statistics cannot be written to disk. Up to 32 MiB of them are buffered in memory
    /// meanwhile.
    USAGE_TROUBLE: Gauge, Count, "shoal_usage_trouble" {};
    /// Fraction of the storage for clients, API keys and the audit log that is in use, from 0 to 1.
    /// At 1, no API key can be created.
    RECORDS_FILL: Gauge, Count, "shoal_records_fill_ratio" {};
    /// 1 if the audit log had no space for the last admin command. That command is then recorded
    /// only in the access log.
    AUDIT_FULL: Gauge, Count, "shoal_audit_full" {};
    /// Gateway API routes and Ingresses that this node is responsible for.
    KUBERNETES_OBJECTS: Gauge, Count, "shoal_kubernetes_objects" { kind: Fixed };
    /// Gateway API routes and Ingresses that this node is responsible for but does not serve as
    /// written. Their status or their Events give the reason.
    KUBERNETES_FAULTY: Gauge, Count, "shoal_kubernetes_objects_faulty" { kind: Fixed };
    /// 1 while the node cannot watch Kubernetes objects. It keeps serving the objects that it
    /// already knows, and does not update their status.
    KUBERNETES_WATCH_FAILING: Gauge, Count, "shoal_kubernetes_watch_failing" {};
    /// Writes of a status, a Service or an Event to the Kubernetes API, by result: `done`,
    /// `outdated` if another write came first, or `failed`.
    KUBERNETES_WRITES: Counter, Count, "shoal_kubernetes_writes_total" { result: Fixed };
    /// 1 if the last attempt to read the secret from Azure Key Vault failed, or if its new value
    /// cannot be used. The node keeps using the previous value.
    VAULT_FAILING: Gauge, Count, "shoal_key_vault_failing" { secret: Fixed };
    /// Time since the secret was last read successfully from Azure Key Vault.
    VAULT_AGE: Gauge, Seconds, "shoal_key_vault_age_seconds" { secret: Fixed };

    /// Requests that were counted in a rate limit bucket shared by several keys, because the table
    /// of keys was full. Such requests may be refused before their own key reaches the limit.
    RATELIMIT_OVERFLOWED: Counter, Count,
        "shoal_ratelimit_overflowed_total" { policy: Named(Limit) };
    /// Requests in flight on this node that count against a concurrency limit (`concurrent`),
    /// summed over all keys of the limit.
    RATELIMIT_IN_FLIGHT: Gauge, Count, "shoal_ratelimit_in_flight" { policy: Named(Limit) };
    /// Rate limit tokens that were given back to a limit because another limit refused the same
    /// request.
    RATELIMIT_RETURNED: Counter, Count, "shoal_ratelimit_returned_total" { policy: Named(Limit) };

    /// Rate limit keys that this node counts together with other nodes, by whether the node that
    /// coordinates the key (its owner) responds. Keys in the state `alone` get no response, and use
    /// their last lease or this node's share of the limit.
    RATELIMIT_SHARED_KEYS: Gauge, Count, "shoal_ratelimit_shared_keys" { state: Fixed };
    /// Times that this node had no room to count a key of the limit together with other nodes. Each
    /// node then counts that key on its own.
    RATELIMIT_UNSHARED: Counter, Count, "shoal_ratelimit_unshared_total" { policy: Named(Limit) };
    /// Rate limit accounts, which this node keeps for the keys that it coordinates as their owner.
    /// The state is `whole` if all regions are reachable, otherwise `partitioned`.
    RATELIMIT_ACCOUNTS: Gauge, Count, "shoal_ratelimit_accounts" { state: Fixed };

    /// Rate limit tokens that were admitted in excess of a limit and have not been paid back yet,
    /// summed over the keys that this node coordinates as their owner.
    RATELIMIT_OWED: Gauge, Count, "shoal_ratelimit_owed_tokens" {};

    /// 1 if the Redis server of `[redis]` responds; 0 while it does not, and the nodes count its
    /// rate limits themselves. Absent if Redis is not configured.
    RATELIMIT_STORE: Gauge, Count, "shoal_ratelimit_store_answers" {};

    /// Open connections from callers.
    CONNECTIONS: Gauge, Count, "shoal_connections" { listener: Named(Listener) };
    /// Connections from callers that were closed before their first request, by reason.
    CONNECTIONS_REFUSED: Counter, Count,
        "shoal_connections_refused_total" { listener: Named(Listener), reason: Fixed };
    /// Connections from callers that failed, or that the node closed, while they were being served,
    /// by reason.
    CONNECTIONS_ENDED: Counter, Count,
        "shoal_connections_ended_total" { listener: Named(Listener), reason: Fixed };
    /// Time at which a TLS certificate expires, as a Unix timestamp.
    TLS_CERT_NOT_AFTER: Gauge, Seconds,
        "shoal_tls_cert_not_after_timestamp_seconds" { name: Named(Certificate) };
    /// Consecutive failed attempts to obtain an ACME certificate for a name in `tls.acme`.
    /// `shoal certificates` shows the last error.
    ACME_FAILURES: Gauge, Count, "shoal_acme_failures" { name: Named(Certificate) };
    /// Time at which the ACME certificate for a name in `tls.acme` expires, as a Unix timestamp. 0
    /// while there is no certificate.
    ACME_CERT_NOT_AFTER: Gauge, Seconds,
        "shoal_acme_cert_not_after_timestamp_seconds" { name: Named(Certificate) };

    /// Messages waiting in the mailboxes of all actors (the node's internal tasks) of a class.
    ACTOR_MAILBOX_DEPTH: Gauge, Count, "shoal_actor_mailbox_depth" { class: Fixed };
    /// Highest mailbox utilization among the actors (the node's internal tasks) of a class, from 0
    /// to 1.
    ACTOR_MAILBOX_FILL: Gauge, Count, "shoal_actor_mailbox_fill_ratio" { class: Fixed };
    /// Restarts of actors (the node's internal tasks), by how the previous run ended: `panicked`,
    /// `failed`, `killed`, `escalated`, or without a failure.
    ACTOR_RESTARTS: Counter, Count, "shoal_actor_restarts_total" { class: Fixed, reason: Fixed };

    /// Version and hash of the active configuration, as labels. The value is always 1.
    CONFIG_INFO: Gauge, Count, "shoal_config_info" { version: Fixed, hash: Fixed };
    /// Configuration reloads, by result: `applied`; `partly` if the new certificate of `[admin]` is
    /// invalid and the old one stays in use; `rejected` if the node keeps its last good
    /// configuration.
    CONFIG_APPLY: Counter, Count, "shoal_config_apply_total" { result: Fixed };
    /// Changes to configuration documents that were submitted through this node, by result:
    /// `applied`, `taken_back` (rolled back after their trial), or `refused`.
    CONFIG_CHANGES: Counter, Count, "shoal_config_changes_total" { result: Fixed };
    /// Number of configuration documents that the cluster stores.
    CONFIG_DOCUMENTS: Gauge, Count, "shoal_config_documents" {};
    /// Changes to configuration documents that were acknowledged but are not in effect.
    /// `shoal config conflicts` shows why.
    CONFIG_CONFLICTS: Gauge, Count, "shoal_config_conflicts" {};
    /// 1 while the node cannot serve the current version of one or more configuration documents.
    /// `shoal members` shows why.
    CONFIG_HELD: Gauge, Count, "shoal_config_held" {};
    /// 1 for each configuration document whose current version the node cannot serve. The state is
    /// `kept` if the node still serves the previous version, or `closed` if the document's routes
    /// respond with 503.
    CONFIG_DOCUMENT_HELD: Gauge, Count,
        "shoal_config_document_held" { document: Fixed, state: Fixed };

    /// Members of the cluster, including this node, by state: `alive`, `gone` (stopped responding
    /// without leaving), or `left`.
    CLUSTER_MEMBERS: Gauge, Count, "shoal_cluster_members" { seen: Fixed };
    /// Regions of the cluster, including this node's, by whether this node can reach any node that
    /// represents the region: `yes` or `no`.
    CLUSTER_REGIONS: Gauge, Count, "shoal_cluster_regions" { reachable: Fixed };
    /// Connections (links) to other nodes of the cluster, by state: `up`, or `down` if a connection
    /// should exist but does not.
    CLUSTER_LINKS: Gauge, Count, "shoal_cluster_links" { state: Fixed };
    /// Pairs of live members in this node's region in which one member does not see the other as
    /// alive.
    CLUSTER_VIEWS_DISAGREE: Gauge, Count, "shoal_cluster_views_disagree" {};
    /// Number of different configurations that the members of the cluster serve. A value above 1
    /// should be temporary.
    CLUSTER_CONFIGURATIONS: Gauge, Count, "shoal_cluster_configurations" {};
    /// Largest difference between this node's clock and the clock of any node that it is connected
    /// to.
    CLUSTER_CLOCK_OFFSET: Gauge, Seconds, "shoal_cluster_clock_offset_max_seconds" {};
    /// Time at which this node's certificate for connections to other nodes expires, as a Unix
    /// timestamp.
    CLUSTER_CERT_NOT_AFTER: Gauge, Seconds, "shoal_cluster_cert_not_after_timestamp_seconds" {};
    /// Renewals of this node's certificate for connections to other nodes.
    CLUSTER_CERT_RENEWALS: Counter, Count, "shoal_cluster_certificate_renewals_total" {};
    /// 1 if the node cannot write its state to disk (`state_dir`), otherwise 0. Despite its name,
    /// this metric is not about RAM.
    CLUSTER_MEMORY_TROUBLE: Gauge, Count, "shoal_cluster_memory_trouble" {};
    /// Protocol frames exchanged with other nodes of the cluster, by kind and direction (`in` or
    /// `out`).
    CLUSTER_FRAMES: Counter, Count, "shoal_cluster_frames_total" { kind: Fixed, direction: Fixed };
    /// Bytes of the protocol frames exchanged with other nodes of the cluster, by kind and
    /// direction (`in` or `out`).
    CLUSTER_FRAME_BYTES: Counter, Bytes,
        "shoal_cluster_frame_bytes_total" { kind: Fixed, direction: Fixed };
    /// Connections between this node and other nodes that were refused, by reason. `by` is `here`
    /// if this node refused, and `there` if the other node did.
    CLUSTER_REFUSED: Counter, Count,
        "shoal_cluster_links_refused_total" { reason: Fixed, by: Fixed };
    /// Messages from or to other nodes of the cluster that were dropped, by reason.
    CLUSTER_DROPPED: Counter, Count, "shoal_cluster_dropped_total" { why: Fixed };

    /// Telemetry records that were lost, by signal: `access_log` for lines of the access log file,
    /// `logs` for access log lines sent to a collector, `traces` for spans, and `node_log` for lines
    /// of the node's own log. Records are lost when a buffer is full, a file cannot be written, a
    /// collector does not accept them, or `debug` exceeds its bounds.
    TELEMETRY_DROPPED: Counter, Count, "shoal_telemetry_dropped_total" { signal: Fixed };
    /// Failed exports of telemetry to a collector, by signal. Most are retried, so a failure does
    /// not yet mean that data was lost.
    TELEMETRY_TRANSFERS_FAILED: Counter, Count,
        "shoal_telemetry_transfers_failed_total" { signal: Fixed };
    /// Number of time series (lines) in this metrics response. `max_series` limits it.
    METRICS_SERIES: Gauge, Count, "shoal_metrics_series" {};
    /// Time series that exceeded `max_series`. Their values are counted under the label value
    /// `_other`.
    METRICS_SERIES_DROPPED: Counter, Count, "shoal_metrics_series_dropped_total" {};

    /// GET and HEAD requests on routes with `cache`, by result: `hit`, `region` (another node had
    /// fetched the response), `collapsed` (the request waited for another request's fetch),
    /// `stale`, `revalidated`, `miss` or `bypass`.
    CACHE_REQUESTS: Counter, Count,
        "shoal_cache_requests_total" { route: Named(Route), result: Fixed };
    /// Responses that were not stored in the cache, by reason. `shoal cache` explains the reasons.
    CACHE_NOT_STORED: Counter, Count,
        "shoal_cache_not_stored_total" { route: Named(Route), reason: Fixed };
    /// Memory used by the response cache, for stored responses and for fetches in progress.
    CACHE_USED: Gauge, Bytes, "shoal_cache_used_bytes" {};
    /// Maximum memory that the response cache may currently use.
    CACHE_MEMORY: Gauge, Bytes, "shoal_cache_memory_bytes" {};
    /// Cache tags that were purged, by source: `own` for purges made on this node, `peer` for those
    /// made on other nodes. `gap` counts how often the whole cache was emptied because the node
    /// missed purges.
    CACHE_PURGES: Counter, Count, "shoal_cache_purges_total" { source: Fixed };
    /// Fraction of older cached responses, from 0 to 1, that the purges of the last minute removed
    /// as a side effect, although those purges were meant for other responses.
    CACHE_PURGE_COLLISIONS: Gauge, Count, "shoal_cache_purge_collisions" {};
    /// Lookups in the cache that the nodes of a region share, by result: `found`, `fetch` (this
    /// node fetches the response for the whole region), `nothing` (no usable response), or
    /// `failed`.
    CACHE_REGION_QUESTIONS: Counter, Count, "shoal_cache_region_questions_total" { result: Fixed };

    /// Total cost of requests, on routes whose responses report a cost. `basis` says how the cost
    /// was determined: `reported`, `capped`, `partial`, `missing`, `invalid` or `minimum`.
    COST: Counter, Count, "shoal_cost_total" { route: Named(Route), basis: Fixed };
    /// Number of requests whose cost is included in `shoal_cost_total`.
    COST_REQUESTS: Counter, Count,
        "shoal_cost_requests_total" { route: Named(Route), basis: Fixed };
    /// Problems on routes that validate or transform bodies, by result: `invalid` for a request
    /// that failed validation, `shadow` for one that failed it in shadow mode, `request` or
    /// `response` for a body that could not be read, and `dropped` for an error response whose body
    /// was dropped.
    BODY_PROBLEMS: Counter, Count,
        "shoal_body_problems_total" { route: Named(Route), result: Fixed };
    /// Memory used for bodies on routes that validate or transform them, and for lookups.
    BODY_MEMORY_USED: Gauge, Bytes, "shoal_body_memory_used_bytes" {};
    /// Request bodies on routes with `buffer_uploads`, by result: buffered in `memory` or a `file`,
    /// `streamed` because no directory is available, or `refused`.
    BUFFERED_UPLOADS: Counter, Count, "shoal_buffered_uploads_total" { result: Fixed };
    /// Disk space used for buffered uploads. The maximum is `upload_space` of `[node]`.
    UPLOAD_SPACE_USED: Gauge, Bytes, "shoal_upload_space_used_bytes" {};
    /// Requests that failed over to a `fallback` service, by what happened at the previous service:
    /// `unreachable`, `throttled` (429), `failed` (5xx or a broken connection), `refused` (another
    /// of `statuses`) or `timeout`. A service that was not asked was `down`, `drained`, or `paused`
    /// (because of its `Retry-After`).
    FALLBACKS: Counter, Count, "shoal_fallbacks_total" { route: Named(Route), reason: Fixed };

    /// CEL expressions whose evaluation failed for a request, by configuration key. For `require`,
    /// the request is then refused. For `when`, the limit counts the request. For a value in
    /// `request` or `response`, the value is removed.
    EXPRESSION_ERRORS: Counter, Count,
        "shoal_expression_errors_total" { route: Named(Route), key: Fixed };
    /// The [problems](reference/problems.md) and notes that this node reports, by kind. A kind that
    /// does not currently occur has no series.
    PROBLEMS: Gauge, Count, "shoal_problems" { kind: Fixed, severity: Fixed };
    /// Requests that were refused because of one of shoal's own limits or defaults, by the setting
    /// that would have to change to allow them.
    SETTING_REFUSALS: Counter, Count, "shoal_setting_refusals_total" { setting: Fixed };
    /// Requests handled by an external processor, by result: `passed`, `refused`, `shadow_refused`
    /// (would have been refused, but the processor is in shadow mode), `failed` (the processor
    /// failed), or `unread` (the body was too large or incomplete).
    PROCESSOR_RESULTS: Counter, Count,
        "shoal_processor_results_total" { processor: Named(Processor), result: Fixed };
    /// Lookups, by result: `fetched`, `cached`, `refused` (the service responded with one of
    /// `pass_statuses`), `failed`, or `skipped` (a value for its request was missing or invalid).
    LOOKUP_RESULTS: Counter, Count,
        "shoal_lookup_results_total" { lookup: Named(Lookup), result: Fixed };
    /// Callers that are currently banned, by the name of the ban rule, or `operator` for manual
    /// bans.
    BANS: Gauge, Count, "shoal_bans" { ban: Named(Ban) };
    /// Requests from banned callers, by result: `refused`, or `shadow_refused` if the ban is in
    /// shadow mode and the request would otherwise have been refused.
    BAN_REFUSALS: Counter, Count, "shoal_ban_requests_total" { ban: Named(Ban), result: Fixed };
    /// Times that a ban rule could not ban a caller because the ban table was full.
    BANS_OVERFLOWED: Counter, Count, "shoal_bans_overflowed_total" {};

    /// Mirrored copies of a route's requests, by result. For copies that were sent: `compared` (the
    /// responses were compared), `answered` (a response arrived but was not compared), or `failed`
    /// (no response). For copies that were not sent: `full` (the mirror or the memory for copies
    /// was full), `overload`, `too_large` (the body was too large), or `broken_off` (the body was
    /// incomplete).
    MIRROR_COPIES: Counter, Count,
        "shoal_mirror_copies_total" { route: Named(Route), service: Named(Service), result: Fixed };
    /// Memory used for copies of mirrored requests and responses. The maximum is 64 MiB.
    MIRROR_MEMORY_USED: Gauge, Bytes, "shoal_mirror_memory_used_bytes" {};

    /// Requests and messages of a queue, by result. For incoming requests: `stored`, `repeated` (a
    /// duplicate with a known key), or `refused` with 503. For stored messages: `delivered`,
    /// `failed` (will be retried), `postponed` (because of an outage), `dead` (became a dead
    /// letter), or `damaged` (lost because their file was damaged, emptied or deleted).
    QUEUE_MESSAGES: Counter, Count,
        "shoal_queue_messages_total" { queue: Named(Queue), result: Fixed };
    /// 1 if the queue is available; 0 while the node cannot open the queue's files or reach its
    /// broker.
    QUEUE_AVAILABLE: Gauge, Count, "shoal_queue_available" { queue: Named(Queue) };
    /// Messages waiting for delivery, not including dead letters. For a queue on disk, those on
    /// this node; for a queue in Redis, all of them. Absent for AMQP and Service Bus.
    QUEUE_WAITING: Gauge, Count, "shoal_queue_waiting_messages" { queue: Named(Queue) };
    /// Age of the first message that this node holds for the queue. 0 if there is none.
    QUEUE_OLDEST: Gauge, Seconds, "shoal_queue_oldest_age_seconds" { queue: Named(Queue) };
    /// Dead letters (messages whose delivery was given up) of a queue. For a queue on disk, those
    /// on this node; for a queue in Redis, all of them. Absent for AMQP and Service Bus.
    QUEUE_DEAD: Gauge, Count, "shoal_queue_dead_letters" { queue: Named(Queue) };
    /// Queued messages that were confirmed to their callers and then lost from this node's disk,
    /// including losses before the last restart.
    QUEUE_LOST: Gauge, Count, "shoal_queue_lost_messages" { queue: Named(Queue) };
    /// 1 while an operator has paused delivery from the queue.
    QUEUE_PAUSED: Gauge, Count, "shoal_queue_paused" { queue: Named(Queue) };
    /// Queued messages and dead letters that no node is delivering: those on members that are down,
    /// and those on this node whose queue was removed or now has a different `type`.
    QUEUE_STRANDED: Gauge, Count, "shoal_queue_stranded_messages" { queue: Named(Queue) };
    /// Size of the queue's files on this node.
    QUEUE_USED: Gauge, Bytes, "shoal_queue_used_bytes" { queue: Named(Queue) };
    /// Configured maximum size of the queue (`size`). 0 for a queue that still has messages but is
    /// no longer in the configuration.
    QUEUE_SIZE: Gauge, Bytes, "shoal_queue_size_bytes" { queue: Named(Queue) };

    /// Level of load shedding by which the node protects itself, by cause (`memory` or `workers`).
    /// At 0 it refuses nothing. Each further level adds to what is refused: 1, background requests;
    /// 2, requests of low importance; 3 to 12, 10 % to 100 % of normal requests; 13, new
    /// connections; 14, critical requests.
    NODE_OVERLOAD_STEP: Gauge, Count, "shoal_node_overload_step" { cause: Fixed };
    /// Memory use that counts towards the node's memory limit. 0 if the node has no limit.
    NODE_MEMORY_USED: Gauge, Bytes, "shoal_node_memory_used_bytes" {};
    /// The node's memory limit: `[node] memory` if it is set, otherwise the memory that the
    /// cgroup's limits leave for the node. 0 if there is no limit.
    NODE_MEMORY_BOUND: Gauge, Bytes, "shoal_node_memory_bound_bytes" {};
    /// Latest measurement of how long a runnable task waited for a worker thread. 0 without
    /// `[node] overload`.
    NODE_WORKER_DELAY: Gauge, Seconds, "shoal_node_worker_delay_seconds" {};
    /// Resident memory (RSS) of the process.
    PROCESS_RESIDENT_MEMORY: Gauge, Bytes, "process_resident_memory_bytes" {};
    /// Open file descriptors, including sockets.
    PROCESS_OPEN_FDS: Gauge, Count, "process_open_fds" {};
    /// CPU time used by the process, in user and kernel mode.
    PROCESS_CPU: Counter, Seconds, "process_cpu_seconds_total" {};
    /// Time at which the process started, as a Unix timestamp.
    PROCESS_START_TIME: Gauge, Seconds, "process_start_time_seconds" {};
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_follow_their_unit_and_kind() {
        let mut seen = BTreeSet::new();
        for family in FAMILIES {
            assert!(seen.insert(family.name), "{} is there twice", family.name);
            let stem = family.name.trim_end_matches("_total");
            assert_eq!(
                matches!(family.kind, Counter),
                stem != family.name,
                "{}: `_total` is for counters",
                family.name
            );

            match family.unit {
                MetricUnit::Seconds => assert!(stem.ends_with("_seconds"), "{}", family.name),
                MetricUnit::Bytes => assert!(stem.ends_with("_bytes"), "{}", family.name),
                MetricUnit::Count => assert!(
                    !stem.ends_with("_seconds") && !stem.ends_with("_bytes"),
                    "{}",
                    family.name
                ),
            }

            assert!(
                family.help().ends_with('.') && !family.help().contains('\n'),
                "{}",
                family.name
            );

            let derived = family.labels.iter().any(|label| label.values == Derived);
            let named = family
                .labels
                .iter()
                .any(|label| matches!(label.values, Named(_)));
            assert!(named || !derived, "{}: nothing to derive from", family.name);
        }
    }

    /// Returns the content of `docs/metrics.md`.
    fn page() -> String {
        let mut page = String::from(
            "# Metrics\n\n\
             <!-- Written from node/telemetry/src/metrics/families.rs; \
             UPDATE_DOCS=1 cargo test --workspace the_metrics_page regenerates it. -->\n\n\
             `GET /metrics` on the admin listener responds in the Prometheus text format.\n\
             Durations are in seconds, sizes in bytes.\n\
             No label carries a caller, a key, a path or an address.\n\n\
             `max_series` in `[telemetry]` limits the number of series, counted in lines; \
             the series under `_other` come in addition.\n\
             Beyond it, further routes, services, limits, listeners, providers and certificates \
             share the label value `_other`, which has the sum of their values (for timestamps, \
             the earliest);\n\
             methods, status classes, codes and results stay separate, so that error ratios remain \
             correct.\n\
             Series of anything that is removed from the configuration are removed too.\n\n\
             Series with a fixed set of label values start at 0, so that `rate()` and `increase()` \
             see the first error:\n\
             those of services, limits, providers and error codes, and of \
             `shoal_http_responses_total` the codes 200, 500, 502, 503 and 504 of each route.\n\
             Once a quarter of `max_series` is in use, further services and routes get their \
             request metrics only with their first request.\n\n\
             | name | type | unit | labels | meaning |\n| --- | --- | --- | --- | --- |\n",
        );

        for family in FAMILIES {
            let labels: Vec<_> = family
                .labels
                .iter()
                .map(|label| format!("`{}`", label.name))
                .collect();

            let unit = match family.unit {
                MetricUnit::Count => "",
                MetricUnit::Bytes => "bytes",
                MetricUnit::Seconds => "seconds",
            };

            page += &format!(
                "| `{}` | {} | {unit} | {} | {} |\n",
                family.name,
                family.kind.name(),
                labels.join(", "),
                family.help().replace('|', "\\|")
            );
        }

        for (what, bounds) in [
            ("of requests and attempts", &histogram::REQUEST_BOUNDS),
            ("of `shoal_overhead_seconds`", &histogram::OVERHEAD_BOUNDS),
        ] {
            let bounds: Vec<_> = bounds
                .iter()
                .map(|bound| (*bound as f64 / 1e9).to_string())
                .collect();
            page += &format!("\nBuckets {what}, in seconds: {}.\n", bounds.join(", "));
        }

        page
    }

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "the page is a file of the repository, and the person who runs the test decides \
                  whether to write it"
    )]
    fn the_metrics_page_is_current() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/metrics.md");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::create_dir_all(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs"))
                .expect("the repository is writable");
            std::fs::write(path, page()).expect("the repository is writable");
        }

        let written =
            std::fs::read_to_string(path).expect("docs/metrics.md is part of the repository");
        assert!(
            written == page(),
            "docs/metrics.md is out of date: UPDATE_DOCS=1 cargo test --workspace the_metrics_page"
        );
    }
}
