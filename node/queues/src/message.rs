//! A queued request, and its encoding in a queue file.
//!
//! Numbers are little-endian. The [`Envelope`] is followed by strings, each prefixed with its
//! length in four bytes: the failure, the method, the target, the raw query, and a name and a value
//! for each header. An empty name ends the headers. The rest is the body.

use bytes::{Buf as _, BufMut as _, Bytes};
use config::unix_time;
use http::{HeaderMap, HeaderName, HeaderValue, Method, uri::PathAndQuery};
use std::{
    fmt,
    num::{NonZeroU32, NonZeroU64},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MessageId(pub u128);

/// The metadata of a queued message: its id, the time at which it was stored, and hashes for
/// ordering, balancing and deduplication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Envelope {
    pub id: MessageId,
    /// When the message was stored, to the millisecond.
    pub stored: SystemTime,
    /// A hash of the message's `group` key. Messages of one group are delivered one after the
    /// other.
    pub group: Option<NonZeroU64>,
    /// The hash by which a hashing balancer chooses the endpoint.
    pub affinity: Option<NonZeroU64>,
    /// A checksum of the request, if its caller has chosen the id and may send it again.
    pub fingerprint: Option<NonZeroU32>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    pub envelope: Envelope,
    /// Why the message is a dead letter; empty for other messages.
    pub failure: String,
    pub method: Method,
    pub target: PathAndQuery,
    pub raw_query: Option<Bytes>,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl Envelope {
    /// Parses a queued message's metadata (its envelope) from the start of the encoded message, and
    /// advances `bytes` past it.
    pub(super) fn read(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            id: MessageId(bytes.try_get_u128_le().ok()?),
            stored: UNIX_EPOCH.checked_add(Duration::from_millis(bytes.try_get_u64_le().ok()?))?,
            group: NonZeroU64::new(bytes.try_get_u64_le().ok()?),
            affinity: NonZeroU64::new(bytes.try_get_u64_le().ok()?),
            fingerprint: NonZeroU32::new(bytes.try_get_u32_le().ok()?),
        })
    }

    pub fn age(&self, wall: SystemTime) -> Duration {
        wall.duration_since(self.stored).unwrap_or_default()
    }
}

impl Message {
    pub(super) fn encode(&self) -> Vec<u8> {
        let Envelope {
            id,
            stored,
            group,
            affinity,
            fingerprint,
        } = self.envelope;

        let mut out = Vec::with_capacity(self.body.len() + 512);
        out.put_u128_le(id.0);
        out.put_u64_le(unix_time(stored).as_millis() as u64);
        for hash in [group, affinity] {
            out.put_u64_le(hash.map_or(0, NonZeroU64::get));
        }

        out.put_u32_le(fingerprint.map_or(0, NonZeroU32::get));
        let head = [&*self.failure, self.method.as_str(), self.target.as_str()].map(str::as_bytes);
        let headers = self
            .headers
            .iter()
            .flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]);

        for text in head
            .into_iter()
            .chain([self.raw_query.as_deref().unwrap_or_default()])
            .chain(headers)
            .chain([&[][..]])
        {
            out.put_u32_le(text.len() as u32);
            out.put_slice(text);
        }

        out.put_slice(&self.body);
        out
    }

    pub fn decode(encoded: &Bytes) -> Option<Self> {
        let mut rest = &encoded[..];
        let envelope = Envelope::read(&mut rest)?;
        let mut text = || {
            let length = rest.try_get_u32_le().ok()?;
            rest.split_off(..length as usize)
        };

        let failure = String::from_utf8_lossy(text()?).into();
        let method = text()?.try_into().ok()?;
        let target = text()?.try_into().ok()?;
        let raw_query = Some(encoded.slice_ref(text()?)).filter(|query| !query.is_empty());
        let mut headers = HeaderMap::new();
        while let name @ [_, ..] = text()? {
            headers
                .try_append(
                    HeaderName::from_bytes(name).ok()?,
                    HeaderValue::from_bytes(text()?).ok()?,
                )
                .ok()?;
        }

        Some(Self {
            envelope,
            failure,
            method,
            target,
            raw_query,
            headers,
            body: encoded.slice_ref(rest),
        })
    }
}
