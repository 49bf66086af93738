//! The table `[cache]`, and `cache` of a route.

use super::{
    KIB, MIB,
    quantity::{BoundedSize, DurationOrZero},
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::{OneOrMany, SpannedMap},
    value_schema::{TextSchema, ValueSchema},
};
use crate::{CacheSharing, RegionTier, header_names::ClaimRead, pattern::is_claim_name, problem::codes};
use std::time::Duration;
use toml::de::DeValue;

section! {
    /// What the node spends on the responses that routes with `cache` store.
    NodeCacheTable {
        /// Memory for stored responses and for those that are being fetched. Default: 256MiB, or a quarter of the node's memory bound if
        /// that is less.
        memory: BoundedSize<MIB, { 1 << 40 }>,
        /// The largest body that is stored; larger ones pass through. It counts up to a sixteenth of `memory`.
        body_max: BoundedSize<KIB, { 64 * MIB }> = "1MiB",
        /// What a node of a cluster asks before it fetches a response: `peers`, the other nodes of its region; `redis`, the server of
        /// `[redis]`; or `none`.
        region: RegionTier = "peers",
        /// How long that may take, up to 1s. After that the node fetches the response itself, and does not ask again until the other side
        /// has answered a probe in time.
        wait: Duration = "100ms",
        /// How long stored responses are used while a whole region is unreachable and may have purged them. Default: until they expire.
        stale_ok: Duration,
    }
}

section! {
    /// How the responses of a route are stored.
    RouteCacheTable {
        /// How long a response is fresh if it has neither `max-age` nor `Expires`. It never overrides `no-store`, `no-cache` or `private`.
        ttl: Duration,
        /// The same for single statuses, as in `{ 302 = "10m", 410 = "1h" }`. `ttl` is for the others among 200, 203, 204, 300, 301, 308, 404,
        /// 405, 410, 414 and 501.
        ttl_by_status: SpannedMap<DurationOrZero> = {},
        /// Which callers share a response: `caller` (none do), `client`, `claim:NAME` or `all`. Default: `caller` on a route with `auth`.
        /// Without `auth` all share it, but a request with a credential or a cookie only if the response says `public`.
        per: CacheSharing,
        /// Headers of the request by which responses differ although the endpoint does not say so in `Vary`, such as `x-tenant-id`.
        vary: OneOrMany<SharedStr> = [],
        /// Tags by which responses can be purged, with the placeholders of `request.set`, as in `["product:{id}"]`.
        tags: OneOrMany<SharedStr> = [],
        /// How long after its expiry a response is still served while a new one is fetched, unless it has a directive of that name.
        stale_while_revalidate: DurationOrZero = "0s",
        /// How long after its expiry a response is served if the service fails or is overloaded, unless it has a directive of that name.
        stale_if_error: DurationOrZero = "0s",
    }
}

/// `true`, `false`, or a table.
#[derive(Clone, Debug)]
pub(crate) struct CacheChoice(pub(crate) Option<Box<RouteCacheTable>>);

impl ConfigValue for CacheChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![ValueSchema::Boolean, RouteCacheTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Boolean(is_on) => Some(Self(is_on.then(|| Box::new(r.read_empty_table(node.at))))),
            DeValue::Table(_) => RouteCacheTable::read(node, r).map(|table| Self(Some(Box::new(table)))),
            DeValue::String(_) | DeValue::Integer(_) => {
                let problem = r.problems.error(codes::WRONG_TYPE, node.at, "`cache` must be true, false or a table");
                problem.help("write cache = true, or cache = { ttl = \"5m\" }");
                None
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

impl ConfigValue for CacheSharing {
    fn schema() -> ValueSchema {
        let pattern = Some("^(caller|client|all|claim:.+)$");
        ValueSchema::Text(TextSchema { what: "a group of callers", example: "client", pattern })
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
                let problem = r.problems.error(codes::BAD_TEXT, node.at, format!("`{text}` is no group of callers"));
                problem.help("write \"caller\", \"client\", \"all\" or \"claim:NAME\"");
                None
            }
        }
    }
}
