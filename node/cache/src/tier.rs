//! Defines the lookup in the region's shared cache tier that precedes a fetch from an endpoint, and
//! the wire format of shared responses. The tier is either the other nodes
//! (`node/membership/src/cluster_node/cache_tier.rs`) or Redis
//! (`node/outbound/src/redis/responses.rs`).
//!
//! A response is sent with the time elapsed since its fetch began, which the receiver subtracts
//! from the time of its lookup. So no clocks are compared, the receiver never considers a response
//! newer than it is, and a node that has applied a purge rejects a stale copy from a node that has
//! not.

use crate::{
    ResponseCache,
    fetches::{FetchFailure, FetchKey},
    key::CacheKey,
    stored_response::{StoredHead, StoredResponse},
    storing::Freshness,
    tags::{TAGS_MAX, Tag},
    vary,
};
use bytes::Bytes;
use cluster::BoxFuture;
use http::{HeaderName, StatusCode};
use prost::Message as _;
use proto::cache::SharedResponse;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

#[derive(Clone, Copy)]
pub struct TierQuestion {
    pub key: FetchKey,
    /// The cache key of the URL. It decides the owner node, so that all variants of a URL are at
    /// the node that has the first.
    pub url_key: CacheKey,
    /// The earliest time at which the fetch of an acceptable cached response may have begun.
    pub newer_than: Instant,
    /// How long the node waits for any answer from the region's shared cache (other nodes or
    /// Redis).
    pub wait: Duration,
    /// How long fetching the response may take, whether this node or another one fetches it.
    pub fetch_time: Duration,
}

pub enum TierAnswer {
    /// The region's shared cache has no response, so the node fetches one from the endpoint for
    /// itself.
    Nothing,
    /// The region's shared cache has not answered in time, so the node fetches the response from
    /// the endpoint for itself.
    Failed,
    Unstorable,
    Found(SharedItem),
    /// The node is to fetch the response from the endpoint for the region's shared cache. Dropping
    /// the lease lets another node do that.
    Fetch(Box<dyn TierLease>),
}

pub trait TierLease: Send + Sync {
    fn end(
        self: Box<Self>,
        result: Result<Arc<StoredResponse>, FetchFailure>,
    ) -> BoxFuture<'static, ()>;
}

pub enum SharedItem {
    Response(Arc<StoredResponse>),
    Varies(Arc<[HeaderName]>),
}

impl TierAnswer {
    /// Returns the metric label for this result of a lookup in the region's shared cache.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Nothing | Self::Unstorable => "nothing",
            Self::Failed => "failed",
            Self::Found(_) => "found",
            Self::Fetch(_) => "fetch",
        }
    }
}

impl SharedItem {
    pub fn encode(&self) -> Bytes {
        let names = |names: &[HeaderName]| names.iter().map(ToString::to_string).collect();
        let message = match self {
            Self::Varies(vary) => SharedResponse {
                vary: names(vary),
                ..SharedResponse::default()
            },
            Self::Response(response) => {
                let Freshness {
                    initial_age,
                    lifetime,
                    stale_while_revalidate,
                    stale_if_error,
                    must_revalidate,
                    is_public,
                } = response.freshness;

                SharedResponse {
                    vary: names(&response.vary),
                    key: key_bytes(response.key),
                    variant: key_bytes(response.variant),
                    status: response.status.as_u16().into(),
                    headers: response.head.block.clone(),
                    body: Bytes::clone(&response.body.bytes),
                    tags: response.tags.iter().map(|tag| tag.0).collect(),
                    delay: micros(response.received.saturating_duration_since(response.began)),
                    initial_age: micros(initial_age),
                    lifetime: micros(lifetime),
                    stale_while_revalidate: micros(stale_while_revalidate),
                    stale_if_error: micros(stale_if_error),
                    must_revalidate,
                    is_public,
                }
            }
        };

        message.encode_to_vec().into()
    }

    /// Decodes a response, or a URL's `Vary` header names, from the region's shared cache. `began`
    /// must not be later than the beginning of the item's fetch from the endpoint.
    pub fn decode(bytes: Bytes, began: Instant, cache: &ResponseCache) -> Option<Self> {
        let message = SharedResponse::decode(bytes).ok()?;
        if message.vary.len() > vary::NAMES_MAX + 1 || message.tags.len() > TAGS_MAX {
            return None;
        }

        let vary = message
            .vary
            .iter()
            .map(|name| name.parse().ok())
            .collect::<Option<_>>()?;
        if message.status == 0 {
            return Some(Self::Varies(vary));
        }

        let time = Duration::from_micros;
        Some(Self::Response(Arc::new(StoredResponse {
            key: read_key(&message.key)?,
            variant: read_key(&message.variant)?,
            vary,
            status: StatusCode::from_u16(message.status.try_into().ok()?).ok()?,
            // Copied, because slices would keep the whole message alive.
            head: StoredHead::parse(Bytes::copy_from_slice(&message.headers))?,
            body: cache.new_body(message.body[..].into()),
            tags: message.tags.into_iter().map(Tag).collect(),
            began,
            received: began
                .checked_add(time(message.delay))?
                .min(cache.world.now()),
            unpurged_for: 0.into(),
            freshness: Freshness {
                initial_age: time(message.initial_age),
                lifetime: time(message.lifetime),
                stale_while_revalidate: time(message.stale_while_revalidate),
                stale_if_error: time(message.stale_if_error),
                must_revalidate: message.must_revalidate,
                is_public: message.is_public,
            },
        })))
    }
}

pub fn key_bytes(key: CacheKey) -> Bytes {
    Bytes::copy_from_slice(&key.to_le_bytes())
}

pub fn read_key(bytes: &[u8]) -> Option<CacheKey> {
    bytes.try_into().ok().map(CacheKey::from_le_bytes)
}

/// Converts a duration to microseconds, rounded up.
pub fn micros(time: Duration) -> u64 {
    time.as_nanos()
        .div_ceil(1000)
        .try_into()
        .unwrap_or(u64::MAX)
}
