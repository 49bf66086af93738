//! The state behind the paths that a listener answers itself, such as `/auth` and
//! `/ratelimit/status`.

use super::account_turns::AccountTurns;
use actors::credentials::identity::Credential;
use bytes::Bytes;
use cluster::{World, lock};
use membership::{cluster_node::ClusterNode, limit_usage::LimitUsage};
use outbound::Outbound;
use records::{ReplicatedRecords, passwords::Logins};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use telemetry::metrics::Metrics;
use usage::Usage;

/// How long the page `/ratelimit/status` is cached for one caller. Making it may ask other nodes.
const STATUS_CACHED_FOR: Duration = Duration::from_secs(1);

/// The most `/ratelimit/status` pages that are cached.
const STATUS_PAGES_MAX: usize = 4096;

/// The most used OAuth client assertions that are remembered to prevent replays. Further ones are
/// refused until some have expired.
const ASSERTIONS_MAX: usize = 100_000;

/// What the listener's built-in paths, such as `/auth` and `/metrics`, need in addition to the
/// request's context.
pub struct ListenerPaths {
    pub(crate) token_service: Arc<TokenService>,
    /// Sends requests to the issuers of logins.
    pub(crate) outbound: Arc<Outbound>,
    pub(crate) limit_usage: Arc<LimitUsage>,
    pub(crate) usage: Arc<Usage>,
    pub(crate) account_turns: AccountTurns,
    pub(crate) limit_status_cache: LimitStatusCache,
    /// Updates the metrics whose values are counted elsewhere. Blocks.
    pub(crate) refresh_metrics: Box<dyn Fn() + Send + Sync>,
}

impl ListenerPaths {
    pub fn new(
        token_service: TokenService,
        outbound: Arc<Outbound>,
        limit_usage: Arc<LimitUsage>,
        usage: Arc<Usage>,
        refresh_metrics: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        Self {
            token_service: Arc::new(token_service),
            outbound,
            limit_usage,
            usage,
            account_turns: Default::default(),
            limit_status_cache: LimitStatusCache::default(),
            refresh_metrics: Box::new(refresh_metrics),
        }
    }

    /// The data that the cluster replicates to all nodes, such as clients, keys and revocations.
    pub(crate) fn records(&self) -> &ReplicatedRecords {
        &self.token_service.records
    }
}

/// The key of a cached `/ratelimit/status` page: the caller's credential, and the key that each of
/// its limits counts it by.
type LimitStatusKey = (Credential, Vec<u64>);

/// For each key, when its page was cached, and the page.
type CachedResponses = HashMap<LimitStatusKey, (Instant, Bytes)>;

/// A short-lived cache of the `/ratelimit/status` pages of callers.
#[derive(Default)]
pub(crate) struct LimitStatusCache(Mutex<CachedResponses>);

impl LimitStatusCache {
    pub(crate) fn get(&self, caller: &LimitStatusKey, now: Instant) -> Option<Bytes> {
        let cached = lock(&self.0);
        cached
            .get(caller)
            .filter(|(cached_at, _)| now.saturating_duration_since(*cached_at) < STATUS_CACHED_FOR)
            .map(|(_, page)| page.clone())
    }

    pub(crate) fn insert(&self, caller: LimitStatusKey, page: Bytes, now: Instant) {
        let mut cached = lock(&self.0);
        if cached.len() >= STATUS_PAGES_MAX {
            cached.retain(|_, (cached_at, _)| {
                now.saturating_duration_since(*cached_at) < STATUS_CACHED_FOR
            });
        }
        if cached.len() < STATUS_PAGES_MAX {
            cached.insert(caller, (now, page));
        }
    }
}

/// Issues, revokes and describes the tokens of the cluster.
pub struct TokenService {
    pub world: Arc<dyn World>,
    pub records: Arc<ReplicatedRecords>,
    pub logins: Arc<Logins>,
    pub metrics: Arc<Metrics>,
    pub cluster_node: Option<Arc<ClusterNode>>,
    pub used_assertions: UsedAssertions,
}

/// The client assertions that this node has accepted, with their expiry in seconds since 1970. Each
/// is accepted only once.
#[derive(Debug, Default)]
pub struct UsedAssertions(Mutex<HashMap<u128, u64>>);

pub(crate) struct TooManyAssertions;

impl UsedAssertions {
    /// Remembers an OAuth client assertion as used, and returns whether it is new. `now` is in
    /// seconds since 1970.
    pub(crate) fn insert(
        &self,
        id: u128,
        expires: u64,
        now: u64,
    ) -> Result<bool, TooManyAssertions> {
        let mut used = lock(&self.0);
        if used.len() >= ASSERTIONS_MAX {
            used.retain(|_, expires| *expires > now);
        }

        if used.len() >= ASSERTIONS_MAX {
            return Err(TooManyAssertions);
        }

        Ok(used.insert(id, expires).is_none())
    }
}
