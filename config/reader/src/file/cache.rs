//! The table `[cache]`, and `cache` of a route.

use super::{
    KIB, MIB,
    quantity::{BoundedSize, DurationOrZero},
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::{OneOrMany, SpannedMap},
    value_schema::{TextSchema, ValueSchema},
};
use config::{
    CacheSharing, RegionTier, header_names::ClaimRead, pattern::is_claim_name, problem::codes,
};
use std::time::Duration;
use toml::de::DeValue;

section! {
    /// Settings of the node's response cache, which routes with `cache` use.
    NodeCacheTable {
        /// Maximum memory for cached responses, including those that are being fetched. Default:
        /// 256MiB, or a quarter of the node's memory limit if that is less.
        memory: BoundedSize<MIB, { 1 << 40 }>,
        /// Maximum size of a cached response body, capped at a sixteenth of `memory`. Larger
        /// responses are forwarded without being cached.
        body_max: BoundedSize<KIB, { 64 * MIB }> = "1MiB",
        /// Where a cluster node looks for a response that is not in its own cache, before it asks
        /// the endpoint: `peers` (the other nodes in its region), `redis` (the server in `[redis]`)
        /// or `none`.
        region: RegionTier = "peers",
        /// Timeout for a cache lookup at a peer or in Redis, at most 1s. When it expires, the node
        /// fetches the response itself, and skips such lookups until the peer or Redis has
        /// responded to a probe in time.
        wait: Duration = "100ms",
        /// How long cached responses are still served while the node is cut off from another
        /// region, or from half of its own, where they may have been purged. Default: until they
        /// expire.
        stale_ok: Duration,
    }
}

section! {
    /// How the responses of a route are cached.
    RouteCacheTable {
        /// How long a cached response stays fresh if it has neither `max-age` nor `Expires`. It
        /// never overrides `no-store`, `no-cache` or `private`.
        ttl: Duration,
        /// How long a cached response without `max-age` or `Expires` stays fresh, by status, as in
        /// `{ 302 = "10m", 410 = "1h" }`. Unless they are listed here, 200, 203, 204, 300, 301,
        /// 308, 404, 405, 410, 414 and 501 use `ttl`.
        ttl_by_status: SpannedMap<DurationOrZero> = {},
        /// Which callers share a cached response: `caller` (no sharing), `client`, `claim:NAME` or
        /// `all`. Default: `caller` on a route with `auth`. Without `auth`, all callers share
        /// responses, but requests with a credential or a cookie only share those marked `public`.
        per: CacheSharing,
        /// Request headers to add to the cache key, such as `x-tenant-id`. Use this if responses
        /// depend on a header that the endpoint does not list in `Vary`.
        vary: OneOrMany<SharedStr> = [],
        /// Request headers that do not change the response, such as `x-app-version`. Any other header
        /// that is not a standard one is in the cache key, unless the response is marked `public`.
        ignore_headers: OneOrMany<SharedStr> = [],
        /// Tags by which cached responses can be purged, as in `["product:{id}"]`. They may contain
        /// the same placeholders as `request.set`.
        tags: OneOrMany<SharedStr> = [],
        /// How long an expired response is still served from the cache while a new one is fetched.
        /// The response's own `stale-while-revalidate` directive takes precedence.
        stale_while_revalidate: DurationOrZero = "0s",
        /// How long an expired response is still served from the cache if the service fails or is
        /// overloaded. The response's own `stale-if-error` directive takes precedence.
        stale_if_error: DurationOrZero = "0s",
    }
}

/// The value of a route's `cache` key: `true`, `false` (`None`), or a table of cache settings.
#[derive(Clone, Debug)]
pub(crate) struct CacheChoice(pub(crate) Option<Box<RouteCacheTable>>);

impl ConfigValue for CacheChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![ValueSchema::Boolean, RouteCacheTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Boolean(is_on) => {
                Some(Self(is_on.then(|| Box::new(r.read_empty_table(node.at)))))
            }
            DeValue::Table(_) => {
                RouteCacheTable::read(node, r).map(|table| Self(Some(Box::new(table))))
            }
            DeValue::String(_) | DeValue::Integer(_) => {
                let problem = r.problems.error(
                    codes::WRONG_TYPE,
                    node.at,
                    "`cache` must be true, false or a table",
                );
                problem.help("use cache = true or cache = { ttl = \"5m\" }");
                None
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

impl ConfigValue for CacheSharing {
    fn schema() -> ValueSchema {
        let pattern = Some("^(caller|client|all|claim:.+)$");
        ValueSchema::Text(TextSchema {
            what: "a cache sharing scope",
            example: "client",
            pattern,
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        match (text, text.strip_prefix("claim:")) {
            ("caller", _) => Some(Self::Caller),
            ("client", _) => Some(Self::Client),
            ("all", _) => Some(Self::All),
            (_, Some(name)) if is_claim_name(name) => {
                r.header_names.read_claim(ClaimRead::Named(name.into()));
                Some(Self::Claim(name.into()))
            }
            _ => {
                let problem = r.problems.error(
                    codes::BAD_TEXT,
                    node.at,
                    format!("invalid cache sharing scope `{text}`"),
                );
                problem.help("use \"caller\", \"client\", \"all\" or \"claim:NAME\"");
                None
            }
        }
    }
}
