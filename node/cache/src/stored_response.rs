//! A response in the cache, and the memory that it takes.

use crate::{key::CacheKey, lent::KeptBytes, storing::Freshness, tags::Tag};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use protocol::header_map;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The spare capacity in the header map of a response from the cache, for the headers that are
/// added before it is sent to the caller.
const ADDED_MAX: usize = 6;

/// A response in the cache. Its content never changes: a validation makes a new one with the same
/// body.
pub struct StoredResponse {
    /// The cache key of the URL. `variant` is the key of this response among the URL's `Vary`
    /// variants. The two are equal if `vary` is empty.
    pub key: CacheKey,
    pub variant: CacheKey,
    pub vary: Arc<[HeaderName]>,
    pub status: StatusCode,
    pub head: StoredHead,
    pub body: StoredBody,
    /// The tags by which the response is purged. The first is its route's.
    pub tags: Box<[Tag]>,
    /// When the fetch of the response began, or earlier. Purge times are compared with it.
    pub began: Instant,
    /// When the head of the response arrived.
    pub received: Instant,
    pub freshness: Freshness,
    /// For how many microseconds after the beginning of its fetch (`began`) the cached response is
    /// known not to have been purged.
    pub unpurged_for: AtomicU64,
}

/// The headers of a stored response, copied into one block. Received headers would keep their
/// connection's buffer alive.
pub struct StoredHead {
    /// The names and values of the headers, alternating, each followed by a line feed.
    pub(super) block: Bytes,
    fields: Box<[(HeaderName, HeaderValue)]>,
}

#[derive(Clone)]
pub struct StoredBody {
    pub bytes: KeptBytes,
    /// A random id of the body, under which its compressed forms are stored.
    pub id: u64,
}

impl StoredHead {
    /// Copies the headers except `Age` and `Content-Length`, which are set again for each response.
    pub fn new(headers: &HeaderMap) -> Self {
        let kept = headers
            .iter()
            .filter(|(name, _)| ![header::AGE, header::CONTENT_LENGTH].contains(name));
        let pieces: Vec<&[u8]> = kept
            .flat_map(|(name, value)| [name.as_str().as_bytes(), b"\n", value.as_bytes(), b"\n"])
            .collect();
        Self::parse(pieces.concat().into_boxed_slice().into())
            .expect("no name or value has a line feed")
    }

    pub(super) fn parse(block: Bytes) -> Option<Self> {
        let mut lines = block.split(|byte| *byte == b'\n');
        let mut fields = Vec::new();
        while let (Some(name), Some(value)) = (lines.next(), lines.next()) {
            fields.push((
                HeaderName::from_bytes(name).ok()?,
                HeaderValue::from_maybe_shared(block.slice_ref(value)).ok()?,
            ));
        }

        Some(Self {
            fields: fields.into(),
            block,
        })
    }

    pub fn get(&self, wanted: &HeaderName) -> Option<&HeaderValue> {
        self.fields
            .iter()
            .find(|(name, _)| name == wanted)
            .map(|(_, value)| value)
    }

    pub fn to_headers(&self) -> HeaderMap {
        let mut headers = header_map::with_capacity(self.fields.len() + ADDED_MAX);
        for (name, value) in self.fields.iter() {
            headers.append(name, value.clone());
        }
        headers
    }

    /// Returns the stored headers updated by those of a 304 (RFC 9111, section 3.2), except those
    /// that describe the stored bytes.
    pub fn updated_by(&self, newer: &HeaderMap) -> HeaderMap {
        let mut headers = self.to_headers();
        let newer = || {
            newer.iter().filter(|(name, _)| {
                ![
                    header::CONTENT_LENGTH,
                    header::CONTENT_ENCODING,
                    header::CONTENT_RANGE,
                ]
                .contains(name)
            })
        };

        for (name, _) in newer() {
            headers.remove(name);
        }

        for (name, value) in newer() {
            headers.append(name, value.clone());
        }

        headers
    }
}

impl StoredResponse {
    /// Returns the time from which purges can affect this response.
    #[inline]
    pub(super) fn purgeable_since(&self) -> Instant {
        self.began + Duration::from_micros(self.unpurged_for.load(Relaxed))
    }

    /// Returns the bytes of all allocations of this response.
    pub(super) fn weight(&self) -> usize {
        let StoredHead { block, fields } = &self.head;

        // A name that is no standard one has an allocation and a count of references.
        let names: usize = fields
            .iter()
            .map(|(name, _)| name)
            .chain(&*self.vary)
            .map(|name| name.as_str().len() + 40)
            .sum();

        let parts = [
            size_of::<Self>() + 16,
            block.len(),
            size_of_val(&**fields),
            self.body.bytes.len(),
            size_of_val(&*self.tags),
        ];
        parts.into_iter().map(allocated).sum::<usize>()
            + names
            + size_of_val(&*self.vary)
            + 96
            + KeptBytes::OVERHEAD
    }
}

/// Returns the size that the allocator uses for `bytes`: it has four size classes between two
/// powers of two.
pub(super) fn allocated(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}
