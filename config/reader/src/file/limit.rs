//! The tables `[limit.NAME]` and `[redis]`.

use super::{
    credentials::CredentialsTable,
    expression::ConditionText,
    quantity::BoundedInt,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::{InputFile, PublicFile},
    section::section,
    value::{LimitBackendKeyword, LimitScopeKeyword, OneOrMany, SpannedList},
    value_schema::ValueSchema,
};
use config::{
    FixedVerdict, KeyPart, LimitMode, MissingKeyPolicy, PartitionPolicy, Quota, Rate, Secret,
    StrictScope, TimeZone, source_text::Spanned,
};
use std::time::Duration;
use toml::de::DeValue;

pub(crate) type Burst = BoundedInt<1, { config::pattern::BURST_MAX as i64 }>;

section! {
    /// A rate limit, a quota or a concurrency limit that several routes can share.
    LimitTable {
        /// Average rate of requests that the limit allows, such as `"100/s"`. A limit has exactly
        /// one of `rate`, `quota` and `concurrent`.
        rate: Rate,
        /// Number of requests that a rate limit allows in a burst. Default: the whole count for
        /// rates per minute or longer (100 for `100/min`), otherwise one second's worth of the
        /// rate, at least 1.
        burst: Burst,
        /// Number of requests allowed per clock `minute` or `hour`, or per calendar `day`, `week`
        /// or `month`. Above an hour, it needs a `state_dir` or a cluster to keep the count.
        quota: Quota,
        /// Maximum number of concurrent requests. A request counts until its response or WebSocket
        /// connection has ended. A low value refuses browsers, which send several requests at once;
        /// a high value lets one caller occupy the service.
        concurrent: BoundedInt<1, 1_000_000>,
        /// Time zone in which the days of a `quota` begin, such as `Europe/Berlin`. Default: `UTC`.
        time_zone: TimeZone,
        /// Key by which requests are counted, such as `client_ip`; each value gets its own bucket.
        /// A list combines several keys, and `all` is one bucket for all callers.
        key: LimitKeyChoice = "client_ip",
        /// Applies the limit only to callers with this plan. The plan comes from the API key, its
        /// client, or `plan` in `[auth.NAME]`.
        plan: SharedStr,
        /// Applies the limit only to requests that meet this
        /// [condition](rules.md#conditional-rate-limits), or for which it cannot be evaluated.
        when: ConditionText,
        /// Name of a limit in the same file that takes precedence over this one, or a pattern
        /// `TEXT*` for several. This limit does not count a request that meets the `when` condition
        /// of such a limit on the same route.
        yields_to: SharedStr,
        /// Whether the limit is enforced. `shadow` only counts the requests that would be refused.
        mode: LimitMode = "enforce",
        /// How requests without a value for the limit's `key` are handled: they `share` one bucket,
        /// they `skip` the limit, or `refuse` rejects them.
        missing: MissingKeyPolicy = "share",
        /// Whether the limit is counted across the whole cluster or separately on each node.
        /// Default: `cluster` if there is a `[cluster]` section.
        scope: LimitScopeKeyword,
        /// Where the limit is counted: in the memory of the nodes, or in the server in `[redis]`.
        backend: LimitBackendKeyword = "memory",
        /// Makes one node per `region`, or one in the `cluster`, decide on every request for a key.
        /// The limit is then exact even if a caller uses all nodes at once, but requests wait for
        /// that node's reply. Use it for infrequent requests such as logins.
        strict: StrictScope,
        /// How long a request waits for the deciding node of a `strict` limit, at most 10 seconds.
        /// Default: `"5ms"` for `region`, `"300ms"` for `cluster`.
        wait: Duration,
        /// How much of the limit nodes admit during a network partition. `share`: their share of
        /// the limit, which grows after about a minute. `keep`: only their share, however long the
        /// partition lasts. `local`: the whole limit. `deny`: nothing (for `strict` limits only).
        partitioned: PartitionPolicy = "share",
        /// Makes the limit count the descriptors that Envoy sends to a listener with
        /// `serve = ["envoy_ratelimit"]`, instead of requests on routes.
        envoy: EnvoyTable,
    }
}

section! {
    /// The Envoy rate limit descriptors that a limit counts.
    EnvoyTable {
        /// The `domain` configured in Envoy's rate limit filter.
        domain: SharedStr = required,
        /// All entries of the Envoy descriptor to match, in order: `KEY=VALUE`, where `*` matches
        /// any characters, or `KEY` for any value. Each value is counted separately.
        descriptor: OneOrMany<SharedStr> = required,
        /// Descriptor keys whose values share one counter instead of being counted separately.
        shared: SpannedList<SharedStr> = [],
        /// Descriptor keys whose values are shown in usage reports and in `shoal limits top`. Other
        /// values are shown as a hash, because they may be credentials.
        show: SpannedList<SharedStr> = ["remote_address"],
        /// A fixed verdict that allows or denies all matching descriptors, instead of a `rate` or
        /// `quota`.
        verdict: FixedVerdict,
        /// Names of limits in the same domain that are skipped for a call from Envoy that this
        /// limit matches.
        replaces: SpannedList<SharedStr> = [],
        /// Whether Envoy reports hits after the response (`apply_on_stream_done`). The hits are
        /// then counted even if the call is refused.
        reported: bool = false,
        /// Whether the limit matches only descriptors with a limit override that asks for exactly
        /// this `rate` or `quota`.
        by_override: bool = false,
    }
}

/// The parts of a limit's key.
#[derive(Clone, Debug)]
pub(crate) struct LimitKeyChoice(pub(crate) Vec<Spanned<KeyPart>>);

impl ConfigValue for LimitKeyChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            KeyPart::schema(),
            ValueSchema::list(KeyPart::schema()),
            ValueSchema::Keywords(&["all"]),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "all" => Some(Self(vec![Spanned {
                value: KeyPart::All,
                at: node.at,
            }])),
            _ => OneOrMany::read(node, r).map(|parts| Self(parts.0)),
        }
    }
}

section! {
    /// A Redis server, or one with the same protocol. While it does not respond, the nodes count
    /// its limits themselves.
    RedisTable {
        /// Address of Redis as `host:port`, or a list: a server and its failover servers, nodes of
        /// a Redis Cluster, or with `sentinel` the Sentinels.
        address: OneOrMany<SharedStr> = required,
        /// Name under which Redis Sentinel monitors the primary, such as `mymaster`. `address` then
        /// lists the Sentinels, whose default port is 26379.
        sentinel: SharedStr,
        /// User name at the Sentinels. Default: their default user.
        sentinel_user: SharedStr,
        /// Password at the Sentinels, which never get `password`.
        sentinel_password: Secret,
        /// Whether to connect to Redis with TLS.
        tls: bool = false,
        /// PEM file with the CA certificates used to verify Redis. Default: the system's CA
        /// certificates.
        ca: PublicFile,
        /// PEM file with the client certificate to present to Redis.
        cert: InputFile,
        /// PEM file with the private key of the client certificate in `cert`.
        key: InputFile,
        /// Redis user name. Default: the default user or, with `credentials`, the object ID (`oid`)
        /// in the token.
        user: SharedStr,
        /// Password of the Redis user.
        password: Secret,
        /// Authenticates to Redis with a token instead of a password, such as a Microsoft Entra ID
        /// token for `https://redis.azure.com`. `type` must be `azure_managed_identity`,
        /// `azure_workload_identity` or `oauth2`.
        credentials: CredentialsTable,
        /// Prefix of all keys in Redis. Gateways that share a Redis server but not their limits
        /// need different prefixes.
        prefix: SharedStr = "shoal",
        /// Number of the Redis database to use.
        database: BoundedInt<0, 65535> = 0,
        /// How long a request waits for Redis, at most 10 seconds. If it is too short, the nodes
        /// often decide without Redis; if it is too long, requests are delayed when Redis hangs.
        wait: Duration = "5ms",
    }
}
