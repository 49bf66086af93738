//! Cached responses as the nodes of a region hand them to each other, directly or by way of Redis.
//!
//! Keys are keyed hashes, so no message has a URL or anything of a request. Times are durations in microseconds: no clocks are compared.

use bytes::Bytes;
use prost::{Enumeration, Message};

/// The longest [`CacheQuestion`], and what a response takes beside its body at most.
pub const QUESTION_BYTES_MAX: usize = 128;
pub const HEAD_BYTES_MAX: usize = 128 << 10;

/// The first message of an exchange. One without a key is a probe.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CacheQuestion {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Whether only a response that says `public` will do.
    #[prost(bool, tag = "2")]
    pub needs_public: bool,
    /// Only a response whose fetch began less long ago will do.
    #[prost(uint64, tag = "3")]
    pub fetched_within: u64,
    /// The largest body that the asking node stores.
    #[prost(uint64, tag = "4")]
    pub body_max: u64,
}

/// Every later message, in either direction.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CacheReply {
    #[prost(enumeration = "ReplyKind", tag = "1")]
    pub kind: i32,
    /// An encoded [`SharedResponse`].
    #[prost(bytes = "bytes", tag = "2")]
    pub response: Bytes,
    /// How long before the question came its fetch began, or how long after. One of them is 0.
    #[prost(uint64, tag = "3")]
    pub fetched_ago: u64,
    #[prost(uint64, tag = "4")]
    pub fetched_after: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
#[repr(i32)]
pub enum ReplyKind {
    /// There is nothing to be had; the receiver fetches for itself.
    Nothing = 0,
    /// A fetch is under way, or a response follows.
    Wait = 1,
    /// The receiver fetches for the region, and replies with the result.
    Fetch = 2,
    Response = 3,
    /// The last response could not be stored.
    Unstorable = 4,
}

/// A response, or only the names of the headers by which the responses of a key vary.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SharedResponse {
    #[prost(string, repeated, tag = "1")]
    pub vary: Vec<String>,
    /// Sixteen bytes each: the key of the URL, and that of this variant. They are equal without `vary`.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub variant: Bytes,
    /// 0 without a response.
    #[prost(uint32, tag = "4")]
    pub status: u32,
    /// Names and values in turn, each followed by a line feed.
    #[prost(bytes = "bytes", tag = "5")]
    pub headers: Bytes,
    #[prost(bytes = "bytes", tag = "6")]
    pub body: Bytes,
    /// The first is that of the route.
    #[prost(fixed64, repeated, tag = "7")]
    pub tags: Vec<u64>,
    /// From the beginning of the fetch to the head of the response.
    #[prost(uint64, tag = "8")]
    pub delay: u64,
    /// Its age at that moment.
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
