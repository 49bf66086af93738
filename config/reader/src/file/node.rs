//! The tables about the node itself: `[node]`, `[admin]`, `[telemetry]` and `[drills]`.

use super::{
    COUNT_MAX,
    auth::ClaimChoice,
    choice::{AccessLogChoice, TlsChoice},
    otlp::OtlpTable,
    quantity::{BoundedInt, BoundedSize, DurationOrZero},
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::{ExternalText, OutputPath},
    section::section,
    value::{DnsServer, MetricsAccess, OneOrMany, SpannedList, SpannedMap},
    value_schema::ValueSchema,
};
use config::{AdminRole, LogFilter, Ratio, Secret, problem::codes, source_text::Spanned};
use ipnet::IpNet;
use std::{net::SocketAddr, time::Duration};

section! {
    /// The `[node]` section: this node's name, location, state directory and resource limits.
    NodeTable {
        /// Name of the node in logs and metrics. In a cluster it must be unique, and is required
        /// unless `[cluster]` has `authority`: the host name is the default then.
        name: ExternalText = "node",
        /// Region where the node runs, such as `westeurope`. With `authority` in `[cluster]`, the
        /// region of that secret is the default.
        region: ExternalText = "local",
        /// Availability zone of the node within its region. In a cluster, it must be a valid
        /// Kubernetes label value.
        zone: ExternalText = "local",
        /// Directory for data that must survive a restart, such as API keys and quotas. Each node
        /// needs its own. Default: `--state-dir` or `SHOAL_STATE_DIR`, which is `/var/lib/shoal` in
        /// the systemd unit.
        state_dir: OutputPath,
        /// Number of worker threads that serve requests. Default: one per CPU core; more only add
        /// context switches.
        workers: BoundedInt<1, 1024>,
        /// Maximum number of connections on all listeners together; further connections are closed
        /// immediately. An idle connection takes about 3 KiB of memory, or 11 KiB with TLS.
        max_connections: BoundedInt<1, COUNT_MAX> = 50000,
        /// Maximum number of connections per caller IP address (for IPv6, per /64). Loopback and
        /// trusted proxies are exempt. A low value affects offices that share one address.
        max_connections_per_address: BoundedInt<1, COUNT_MAX> = 256,
        /// Limit on the node's resident memory. Near the limit, the node refuses the least
        /// important requests first, then new connections. Default: derived from the cgroup's
        /// memory limit, if there is one. A low value refuses requests that the machine could
        /// handle.
        memory: BoundedSize<{ 64 << 20 }, { 1 << 44 }>,
        /// Directory for the unnamed files of [buffered uploads](timeouts.md#buffer-uploads). It
        /// should be on a disk, and not in memory. Default: `/var/tmp`.
        upload_dir: OutputPath,
        /// Disk space for all buffered uploads together; beyond it, they get 503. With `"0B"`,
        /// bodies over 64 KiB are streamed.
        upload_space: BoundedSize<0, { 1 << 50 }> = "4GiB",
        /// Whether the node sheds load while its worker threads cannot keep up: it refuses the
        /// least important requests so that the others stay fast.
        overload: bool = false,
        /// Networks of the proxies whose `X-Forwarded-*` and `Forwarded` headers are trusted. For
        /// other callers, these headers are replaced.
        trusted_proxies: SpannedList<IpNet> = [],
        /// Headers in which trusted proxies send the caller's IP address, such as
        /// `cf-connecting-ip`; the first one present is used. List only headers that the proxy
        /// always sets or removes. If empty, `x-forwarded-for` and then `forwarded` are used.
        client_ip_headers: SpannedList<SharedStr> = [],
        /// DNS servers that resolve the host names of endpoints, such as `"10.0.0.10:53"`, tried in
        /// this order. If empty, those in `/etc/resolv.conf` are used.
        dns: SpannedList<DnsServer> = [],
        /// Timing of a graceful shutdown.
        drain: DrainTable = {},
    }
}

section! {
    /// Graceful shutdown.
    DrainTable {
        /// How long the node continues to serve normally at shutdown while `/readyz` already fails.
        /// Must be long enough for load balancers to notice.
        wait: DurationOrZero = "15s",
        /// How long requests in flight may take to finish at shutdown, after `wait` has passed.
        /// Until they have finished, the node also serves new requests.
        bound: DurationOrZero = "30s",
    }
}

section! {
    /// The admin API.
    AdminTable {
        /// Whether the admin API is on.
        enabled: bool = true,
        /// Address and port on which the admin API listens.
        bind: SocketAddr as AdminAddress = "127.0.0.1:9901",
        /// Bearer token with full access to the admin API; use 32 random characters. Default: a new
        /// token at every start.
        token: Secret,
        /// Additional named admin tokens, one per operator or program, besides those from
        /// `shoal admin token`. The audit log shows their names.
        tokens: SpannedMap<AdminTokenTable> = {},
        /// Operators who authenticate to the admin API with a token from your identity provider,
        /// such as Entra ID, instead of an admin token. The audit log shows their names.
        operators: SpannedList<OperatorTable> = [],
        /// Whether `/metrics` on the admin API requires a token.
        metrics: MetricsAccess = "token",
        /// TLS settings of the admin API. `"none"` allows plaintext even from other machines. Use
        /// that only where the network itself is encrypted, as in a service mesh: an intercepted
        /// token gives full access.
        tls: TlsChoice,
    }
}

section! {
    /// A token with a name in the audit log.
    AdminTokenTable {
        /// Bearer token for the admin API; use 32 random characters.
        token: Secret = required,
        /// Admin roles of this token. `metrics` reads `/metrics`. `viewer` reads everything except
        /// tokens and the audit log. `client-admin` manages clients, their keys and users.
        /// `config-admin` is a viewer that can also change the cluster's configuration. `operator`
        /// is a viewer that can also control nodes. `admin` has full access.
        roles: OneOrMany<AdminRole> = required,
        /// Restricts this token's `config-admin` role to these documents, such as `["orders*"]`;
        /// `*` matches any characters. Default: all documents.
        documents: OneOrMany<SharedStr>,
    }
}

section! {
    /// Operators who authenticate with a token from an identity provider. If several entries match,
    /// their roles are combined.
    OperatorTable {
        /// Name of the `[auth.NAME]` provider, of type `jwt` or `entra`, that verifies operators'
        /// tokens. Give it an audience that no other application uses.
        auth: SharedStr = required,
        /// Claims that an operator's token must have, with the same syntax as in a route:
        /// `{ groups = { is = "platform" } }`.
        claims: SpannedMap<ClaimChoice> = required,
        /// Admin roles granted to operators who match this entry. The roles are the same as in
        /// `[admin.tokens]`.
        roles: OneOrMany<AdminRole> = required,
        /// Restricts this entry's `config-admin` role to these documents, such as `["orders*"]`;
        /// `*` matches any characters. Default: all documents.
        documents: OneOrMany<SharedStr>,
    }
}

section! {
    /// Logs, metrics and traces.
    TelemetryTable {
        /// Level of the [node's own log](logs.md#log-levels): `error`, `warn`, `info` or `debug`,
        /// for all areas or for some, such as `"info,dns=debug"`. `SHOAL_LOG` overrides it.
        log: LogFilter = "info",
        /// Access log, one line per request.
        access_log: AccessLogTable = {},
        /// Recent requests that the node remembers for `shoal requests`.
        requests: RecentRequestsTable = {},
        /// Usage counts by client and route, for `shoal usage`.
        usage: UsageTable = {},
        /// Export of traces, and optionally of the access log, to an OpenTelemetry collector
        /// (OTLP).
        otlp: OtlpTable = {},
        /// Maximum number of time series in `/metrics`; further ones are counted under `_other`.
        /// Each costs memory, also in Prometheus.
        max_series: BoundedInt<100, 10_000_000> = 10000,
    }
}

section! {
    /// Usage counts by client and route, which are kept for 400 days: see [usage.md](usage.md).
    UsageTable {
        /// Whether usage is recorded. If `false`, no further requests are counted, and reports for
        /// the affected days say so.
        enabled: bool = true,
        /// Whether usage of API versions records the IP addresses of anonymous callers. If `false`,
        /// these callers are counted together.
        addresses: bool = true,
        /// Maximum disk space for usage data in `state_dir`, including this node's copies of other
        /// nodes' data. Beyond it, the oldest data is deleted. Without a `state_dir`, up to 32MiB
        /// is kept in memory.
        size: BoundedSize<{ 1 << 20 }, { 1 << 44 }> = "2GiB",
    }
}

section! {
    /// Which requests `shoal requests` can show: those that failed, were refused, slow or retried,
    /// and a share of all others.
    RecentRequestsTable {
        /// Memory for the recent requests that `shoal requests` shows. When it is full, the oldest
        /// are dropped. `"0B"` turns recording off.
        memory: BoundedSize<0, { 1 << 30 }> = "4MiB",
        /// Time to the start of the response above which a request counts as slow and is recorded
        /// for `shoal requests`.
        slow: Duration = "1s",
        /// Share of ordinary requests (not failed, refused, slow or retried) that are recorded for
        /// `shoal requests`.
        share: Ratio = "1%",
    }
}

section! {
    /// The access log.
    AccessLogTable {
        /// Where the access log is written.
        to: AccessLogChoice = "stdout",
        /// Share of requests with a status below 400 that are logged.
        success: Ratio = "100%",
        /// Share of requests with a status of 400 or above that are logged.
        errors: Ratio = "100%",
        /// Format of the access log: `json`, `combined` (as in Apache and nginx), or a template
        /// with placeholders, such as `"{client_ip} {status} {path}"`; see
        /// [logs.md](logs.md#choose-fields-or-a-custom-log-format).
        format: SharedStr = "json",
        /// Fields to write in the `json` access log format: a list, as in `["ts", "status"]`, or a
        /// table with your own field names, as in `{ code = "{status}" }`. Default: all fields.
        fields: LogFieldsChoice,
        /// Request headers to include in the access log.
        headers: SpannedList<SharedStr> = [],
        /// Claims of the caller's token to include in the access log. Use dots for nested claims.
        claims: SpannedList<SharedStr> = [],
        /// Query parameters whose values are logged, where a `format` has the query or `Referer`.
        /// All others are masked. `"*"` shows all but those in `redact` and those of providers.
        show_query: SpannedList<SharedStr> = [],
        /// Headers whose values are masked in the access log. The four default headers are always
        /// masked.
        redact: SpannedList<SharedStr> = ["authorization", "cookie", "set-cookie", "x-api-key"],
    }
}

impl ConfigValue for LogFilter {
    fn schema() -> ValueSchema {
        ValueSchema::text("log levels", "info,dns=debug")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match r.text(node, &Self::schema())?.parse::<Self>() {
            Ok(filter) => Some(filter),
            Err(error) => {
                r.problems
                    .error(codes::UNKNOWN_WORD, node.at, error.to_string())
                    .help(error.help());
                None
            }
        }
    }
}

/// `fields` of the access log: a list of field names, or a table of names and their templates.
#[derive(Clone, Debug)]
pub(crate) struct LogFieldsChoice(pub(crate) Vec<(Spanned<SharedStr>, Option<Spanned<SharedStr>>)>);

impl ConfigValue for LogFieldsChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            SpannedList::<SharedStr>::schema(),
            SpannedMap::<SharedStr>::schema(),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        Some(Self(if node.value.is_table() {
            SpannedMap::read(node, r)?
                .0
                .into_iter()
                .map(|(name, template)| (name, Some(template)))
                .collect()
        } else {
            SpannedList::read(node, r)?
                .into_iter()
                .map(|name| (name, None))
                .collect()
        }))
    }
}

section! {
    /// Fault injection.
    DrillsTable {
        /// Whether operators may kill and stall parts of the node through the admin API. For test
        /// clusters and planned exercises.
        allow: bool = false,
    }
}

section! {
    /// An output file.
    OutputTable {
        /// Path of the file to write to.
        file: OutputPath = required,
    }
}
