//! The compact wire format of gossip messages between peers. It omits from the chitchat library's
//! digest what both sides already know.
//!
//! ```text
//! u8 format   u8 kind   u32 hash of the ring's name
//! varint n, n full entries:   name, incarnation, address, heartbeat, collected, version
//! varint n, n short entries:  u32 hash of name, incarnation and address, then heartbeat, collected and version
//! the rest: the blocks of the delta, as chitchat wrote them
//! ```
//!
//! Most entries are about incarnations that the other side knows. Four bytes identify them, and
//! four more are enough for a heartbeat counter after weeks. In chitchat's own encoding an entry
//! has about 65 bytes, and compression saves less than this format does. A receiver ignores short
//! entries that it cannot resolve. It gets the full entries with the reply to its own next digest,
//! because the reply names everything that the digest lacks in full.

use super::chitchat_format::{ByteReader, DigestEntry, IncarnationId, MessageKind, put_ip};
use crate::{member::is_name, stable_hash::stable_hash};
use prost::encoding::encode_varint;
use std::net::{IpAddr, SocketAddr};

const FORMAT: u8 = 1;

/// The maximum length in bytes of a gossip message between peers. chitchat, the gossip library,
/// keeps its messages within a datagram, and converting them to this format hardly ever makes them
/// longer. A peer link could carry four times as much, but reading it would cost time.
pub(super) const BYTES_MAX: usize = 64 << 10;

/// The fewest bytes of a gossip digest entry with a member's full id, to check an entry count
/// before memory is allocated.
const FULL_MIN: usize = 1 + 1 + 1 + 4 + 1 + 2 + 3;
/// The fewest bytes of a gossip digest entry with only the hash of a member's id.
const SHORT_MIN: usize = 4 + 3;

/// Returns the hash that replaces a member's name, incarnation and address in gossip digests.
pub(super) fn short_id(id: &IncarnationId) -> u32 {
    let with_ip = |ip: &[u8]| {
        stable_hash(&[
            id.name.as_bytes(),
            &[0xff],
            &id.incarnation.to_le_bytes(),
            ip,
            &id.address.port().to_le_bytes(),
        ]) as u32
    };

    match id.address.ip() {
        IpAddr::V4(ip) => with_ip(&ip.octets()),
        IpAddr::V6(ip) => with_ip(&ip.octets()),
    }
}

/// Returns the hash of a gossip group's name, which each of its messages carries. Messages of other
/// groups are rejected.
pub(super) fn ring_hash(ring: &str) -> u32 {
    stable_hash(&[ring.as_bytes()]) as u32
}

/// A gossip digest entry that names a member's incarnation only by a hash, because the receiver
/// probably knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ShortDigestEntry {
    pub(super) hash: u32,
    pub(super) heartbeat: u64,
    pub(super) collected: u64,
    pub(super) version: u64,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) struct PackedMessage<'a> {
    pub(super) kind: MessageKind,
    pub(super) ring_hash: u32,
    pub(super) full: Vec<DigestEntry>,
    pub(super) short: Vec<ShortDigestEntry>,
    pub(super) delta: &'a [u8],
}

/// Why a peer's gossip message could not be parsed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum UnpackError {
    /// The gossip message is longer than [`BYTES_MAX`].
    Length,
    Format,
    /// The gossip digest declares more entries than are allowed, or than fit into the remaining
    /// bytes.
    Count,
    Entry,
}

impl PackedMessage<'_> {
    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(
            16 + 32 * self.full.len() + 12 * self.short.len() + self.delta.len(),
        );
        bytes.extend([FORMAT, self.kind.code()]);
        bytes.extend(self.ring_hash.to_le_bytes());
        encode_varint(self.full.len() as u64, &mut bytes);

        for DigestEntry {
            id,
            heartbeat,
            collected,
            version,
        } in &self.full
        {
            encode_varint(id.name.len() as u64, &mut bytes);
            bytes.extend(id.name.as_bytes());
            encode_varint(id.incarnation, &mut bytes);
            put_ip(&mut bytes, id.address.ip());
            bytes.extend(id.address.port().to_le_bytes());
            for number in [*heartbeat, *collected, *version] {
                encode_varint(number, &mut bytes);
            }
        }

        encode_varint(self.short.len() as u64, &mut bytes);
        for ShortDigestEntry {
            hash,
            heartbeat,
            collected,
            version,
        } in &self.short
        {
            bytes.extend(hash.to_le_bytes());
            for number in [*heartbeat, *collected, *version] {
                encode_varint(number, &mut bytes);
            }
        }

        bytes.extend(self.delta);
        bytes
    }
}

/// Parses a peer's gossip message, whose digest may have at most `entries_max` entries.
pub(super) fn unpack(bytes: &[u8], entries_max: usize) -> Result<PackedMessage<'_>, UnpackError> {
    if bytes.len() > BYTES_MAX {
        return Err(UnpackError::Length);
    }

    let mut rest = ByteReader(bytes);
    let (kind, ring_hash) = head(&mut rest).ok_or(UnpackError::Format)?;

    let count = |rest: &mut ByteReader<'_>, before: usize, least: usize| {
        let count = rest
            .varint()
            .and_then(|count| usize::try_from(count).ok())
            .ok_or(UnpackError::Count)?;
        let fits = count <= entries_max.saturating_sub(before) && count <= rest.0.len() / least;
        if fits {
            Ok(count)
        } else {
            Err(UnpackError::Count)
        }
    };

    let fulls = count(&mut rest, 0, FULL_MIN)?;
    let mut full = Vec::with_capacity(fulls);
    for _ in 0..fulls {
        full.push(full_entry(&mut rest).ok_or(UnpackError::Entry)?);
    }

    let shorts = count(&mut rest, fulls, SHORT_MIN)?;
    let mut short = Vec::with_capacity(shorts);
    for _ in 0..shorts {
        short.push(short_entry(&mut rest).ok_or(UnpackError::Entry)?);
    }

    Ok(PackedMessage {
        kind,
        ring_hash,
        full,
        short,
        delta: rest.0,
    })
}

fn head(rest: &mut ByteReader<'_>) -> Option<(MessageKind, u32)> {
    if rest.u8()? != FORMAT {
        return None;
    }
    Some((MessageKind::from_code(rest.u8()?)?, rest.u32()?))
}

fn full_entry(rest: &mut ByteReader<'_>) -> Option<DigestEntry> {
    let length = usize::try_from(rest.varint()?).ok()?;
    let name = std::str::from_utf8(rest.take(length)?)
        .ok()
        .filter(|name| is_name(name))?;
    let incarnation = rest.varint()?;
    let address = SocketAddr::new(rest.ip()?, rest.u16()?);
    let id = IncarnationId {
        name: name.into(),
        incarnation,
        address,
    };

    Some(DigestEntry {
        id,
        heartbeat: rest.varint()?,
        collected: rest.varint()?,
        version: rest.varint()?,
    })
}

fn short_entry(rest: &mut ByteReader<'_>) -> Option<ShortDigestEntry> {
    Some(ShortDigestEntry {
        hash: rest.u32()?,
        heartbeat: rest.varint()?,
        collected: rest.varint()?,
        version: rest.varint()?,
    })
}

#[cfg(test)]
mod tests;
