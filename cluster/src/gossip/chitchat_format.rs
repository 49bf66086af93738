//! Reads and writes the parts of the chitchat gossip library's wire format (version 0) that shoal
//! has to handle itself.
//!
//! A digest is a count followed by one entry for each incarnation (run) of a member. A delta, which
//! carries state changes, is a stream of blocks. Messages written by chitchat are parsed only to
//! encode them more compactly. Messages for chitchat to read are always rebuilt here from validated
//! content.

use prost::encoding::{decode_varint, encoded_len_varint};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

const MAGIC: u16 = 45_139;
const VERSION: u8 = 0;

/// Identifies one run (incarnation) of a cluster member in one gossip group. chitchat, the gossip
/// library, treats each as a separate node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct IncarnationId {
    pub(super) name: Arc<str>,
    pub(super) incarnation: u64,
    pub(super) address: SocketAddr,
}

impl IncarnationId {
    /// Returns the encoded length in bytes of this member's entry in a gossip digest, in the format
    /// of the chitchat library.
    pub(super) fn entry_len(&self) -> usize {
        let address = if self.address.is_ipv4() { 7 } else { 19 };
        2 + self.name.len() + 8 + address + 24
    }
}

/// An entry of a gossip digest: the heartbeat and state version of one incarnation (run) of a
/// member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct DigestEntry {
    pub(super) id: IncarnationId,
    pub(super) heartbeat: u64,
    /// The version of the member's state up to which the tombstones of deleted gossip keys have
    /// been removed.
    pub(super) collected: u64,
    pub(super) version: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MessageKind {
    Syn,
    SynAck,
    Ack,
}

impl MessageKind {
    pub(super) fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Syn),
            1 => Some(Self::SynAck),
            2 => Some(Self::Ack),
            _ => None,
        }
    }

    pub(super) fn code(self) -> u8 {
        self as u8
    }
}

/// A parsed gossip message that this node's own gossip library, chitchat, has written.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct ParsedMessage<'a> {
    pub(super) kind: MessageKind,
    /// The gossip message's digest: the heartbeat and state version of each member that it lists.
    /// Empty in an Ack, the last message of an exchange.
    pub(super) digest: Vec<DigestEntry>,
    /// The gossip message's delta (changes of members' state), still encoded in blocks. Empty in a
    /// Syn, the first message of an exchange.
    pub(super) delta: &'a [u8],
}

/// Parses a chitchat message. Returns `None` unless it is a valid Syn, SynAck or Ack of the
/// supported version.
pub(super) fn read(bytes: &[u8]) -> Option<ParsedMessage<'_>> {
    let mut rest = ByteReader(bytes);
    if rest.u16()? != MAGIC || rest.u8()? != VERSION {
        return None;
    }

    let kind = MessageKind::from_code(rest.u8()?)?;
    let mut digest = Vec::new();
    if kind != MessageKind::Ack {
        let count = usize::from(rest.u16()?);
        digest.reserve(count.min(rest.0.len() / 32));
        for _ in 0..count {
            digest.push(DigestEntry {
                id: rest.id()?,
                heartbeat: rest.u64()?,
                collected: rest.u64()?,
                version: rest.u64()?,
            });
        }
    }

    // The rest of a Syn is the name of the ring, which the receiver adds itself.
    let delta = if kind == MessageKind::Syn {
        &[]
    } else {
        rest.0
    };

    Some(ParsedMessage {
        kind,
        digest,
        delta,
    })
}

/// Encodes a gossip message in the format of chitchat, the gossip library, for this node's own
/// instance of it to read. `delta` has the changes of members' state, already encoded in blocks.
pub(super) fn write(
    kind: MessageKind,
    ring: &str,
    digest: &[DigestEntry],
    delta: &[u8],
) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64 + digest.len() * 64 + delta.len());
    bytes.extend(MAGIC.to_le_bytes());
    bytes.extend([VERSION, kind.code()]);

    if kind != MessageKind::Ack {
        let count = u16::try_from(digest.len()).expect("the roster bounds a digest far below this");
        bytes.extend(count.to_le_bytes());
        for entry in digest {
            put_id(&mut bytes, &entry.id);
            for number in [entry.heartbeat, entry.collected, entry.version] {
                bytes.extend(number.to_le_bytes());
            }
        }
    }

    match kind {
        MessageKind::Syn => put_text(&mut bytes, ring),
        MessageKind::SynAck | MessageKind::Ack => bytes.extend(delta),
    }

    bytes
}

fn put_text(bytes: &mut Vec<u8>, text: &str) {
    let length = u16::try_from(text.len()).expect("names are short");
    bytes.extend(length.to_le_bytes());
    bytes.extend(text.as_bytes());
}

pub(super) fn put_id(bytes: &mut Vec<u8>, id: &IncarnationId) {
    put_text(bytes, &id.name);
    bytes.extend(id.incarnation.to_le_bytes());
    put_ip(bytes, id.address.ip());
    bytes.extend(id.address.port().to_le_bytes());
}

pub(super) fn put_ip(bytes: &mut Vec<u8>, ip: IpAddr) {
    match ip {
        IpAddr::V4(ip) => {
            bytes.push(4);
            bytes.extend(ip.octets());
        }
        IpAddr::V6(ip) => {
            bytes.push(6);
            bytes.extend(ip.octets());
        }
    }
}

/// Reads values from the front of a byte slice. Each method returns `None` if too few bytes are
/// left.
pub(super) struct ByteReader<'a>(pub(super) &'a [u8]);

impl<'a> ByteReader<'a> {
    pub(super) fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(super) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// A number with seven bits in each byte, the lowest first. Encodings that are longer than
    /// necessary are rejected.
    pub(super) fn varint(&mut self) -> Option<u64> {
        let before = self.0.len();
        let number = decode_varint(&mut self.0).ok()?;
        (before - self.0.len() == encoded_len_varint(number)).then_some(number)
    }

    /// Reads a UTF-8 string that follows its two-byte length.
    pub(super) fn text(&mut self) -> Option<&'a str> {
        let length = usize::from(self.u16()?);
        std::str::from_utf8(self.take(length)?).ok()
    }

    pub(super) fn ip(&mut self) -> Option<IpAddr> {
        match self.u8()? {
            4 => self
                .array()
                .map(|octets: [u8; 4]| Ipv4Addr::from(octets).into()),
            6 => self
                .array()
                .map(|octets: [u8; 16]| Ipv6Addr::from(octets).into()),
            _ => None,
        }
    }

    pub(super) fn id(&mut self) -> Option<IncarnationId> {
        let name = self.text()?;
        let incarnation = self.u64()?;
        let address = SocketAddr::new(self.ip()?, self.u16()?);
        Some(IncarnationId {
            name: name.into(),
            incarnation,
            address,
        })
    }
}
