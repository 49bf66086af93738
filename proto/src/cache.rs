//! The messages in which the nodes of a region share cached responses, directly or through Redis.
//!
//! Cache keys are keyed hashes, so no message contains a URL or other request data. Times are
//! durations in microseconds, so the clocks of different nodes are never compared.

use bytes::Bytes;
use prost::{Enumeration, Message};

/// The size limit of an encoded [`CacheQuestion`]. `HEAD_BYTES_MAX` is that of a cached response
/// without its body.
pub const QUESTION_BYTES_MAX: usize = 128;
pub const HEAD_BYTES_MAX: usize = 128 << 10;

/// Asks another node for a cached response; the first message of an exchange. A question without a
/// key is a probe.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CacheQuestion {
    /// The cache key to look up: a hash of sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Whether the asking node accepts only a cached response with `Cache-Control: public`.
    #[prost(bool, tag = "2")]
    pub needs_public: bool,
    /// The asking node accepts only a cached response whose fetch began less than this many
    /// microseconds ago.
    #[prost(uint64, tag = "3")]
    pub fetched_within: u64,
    /// The size of the largest response body that the asking node stores in its cache, in bytes.
    #[prost(uint64, tag = "4")]
    pub body_max: u64,
}

/// Any message of a cache lookup between two nodes after the first one, in either direction.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CacheReply {
    #[prost(enumeration = "ReplyKind", tag = "1")]
    pub kind: i32,
    /// An encoded [`SharedResponse`].
    #[prost(bytes = "bytes", tag = "2")]
    pub response: Bytes,
    /// How long before the arrival of the other node's cache lookup the upstream fetch of this
    /// response began, in microseconds. If the fetch began later, this is 0 and `fetched_after` has
    /// the difference.
    #[prost(uint64, tag = "3")]
    pub fetched_ago: u64,
    #[prost(uint64, tag = "4")]
    pub fetched_after: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
#[repr(i32)]
pub enum ReplyKind {
    /// No cached response is available, so the receiver fetches the response from the endpoint for
    /// itself.
    Nothing = 0,
    /// The node that asked for a cached response has to wait for another message: the response is
    /// being fetched, or follows.
    Wait = 1,
    /// The receiver has to fetch the response from the endpoint for all nodes of the region, and to
    /// reply with the result.
    Fetch = 2,
    Response = 3,
    /// The last response for this cache key could not be stored in the cache.
    Unstorable = 4,
}

/// A cached response as nodes pass it to each other. It may also hold only the header names in
/// `Vary` for a cache key.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SharedResponse {
    #[prost(string, repeated, tag = "1")]
    pub vary: Vec<String>,
    /// The cache key of the URL. `variant` is the key of this response among those that `Vary`
    /// distinguishes. Each has sixteen bytes, and they are equal without `vary`.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub variant: Bytes,
    /// The HTTP status of the cached response. 0 if the message has no response.
    #[prost(uint32, tag = "4")]
    pub status: u32,
    /// The headers of the cached response: names and values in turn, each followed by a line feed.
    #[prost(bytes = "bytes", tag = "5")]
    pub headers: Bytes,
    #[prost(bytes = "bytes", tag = "6")]
    pub body: Bytes,
    /// The hashes of the tags by which the cached response can be purged. The first is the tag of
    /// its route.
    #[prost(fixed64, repeated, tag = "7")]
    pub tags: Vec<u64>,
    /// The time from the beginning of the fetch until the response head arrived, in microseconds.
    #[prost(uint64, tag = "8")]
    pub delay: u64,
    /// The age of the cached response when its head arrived, in microseconds.
    #[prost(uint64, tag = "9")]
    pub initial_age: u64,
    #[prost(uint64, tag = "10")]
    pub lifetime: u64,
    #[prost(uint64, tag = "11")]
    pub stale_while_revalidate: u64,
    #[prost(uint64, tag = "12")]
    pub stale_if_error: u64,
    #[prost(bool, tag = "13")]
    pub must_revalidate: bool,
    #[prost(bool, tag = "14")]
    pub is_public: bool,
}
