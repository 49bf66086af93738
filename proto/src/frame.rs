//! The frames that two nodes exchange over their long-lived connection (link), and the only decoder
//! for them.
//!
//! A frame is an envelope of four bytes, whose layout never changes, and a body:
//!
//! | byte | content |
//! |---|---|
//! | 0 | the layout of the envelope, [`LAYOUT`] |
//! | 1 | reserved: written as zero, ignored when read |
//! | 2, 3 | the kind, little-endian |
//! | 4 … | the body: protobuf for messages that evolve, a fixed layout for frequent ones |
//!
//! Each kind limits the length of its body, which is checked before decoding. A decoded frame takes
//! at most three times the memory of its bytes: a repeated protobuf field can grow a string, and a
//! short limit item takes the memory of a long one. A frame of an unknown kind is no error: a newer
//! peer may send it, and it is skipped.

use crate::{
    Hello, LinkAsk, Refusal,
    limits::{self, LimitMessage},
    slots::{self, SlotItem},
};
use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use std::fmt;
use strum::{EnumCount, VariantArray};

#[cfg(test)]
mod tests;

/// The longest frame in bytes, envelope included.
pub const BYTES_MAX: usize = 256 << 10;

pub const LAYOUT: u8 = 1;

const ENVELOPE: usize = 4;

/// The length of a [`Beat`] in bytes.
const BEAT: usize = 32;

/// The length in bytes of the prefix of a gossip message that identifies its gossip group (ring).
const RING: usize = 1;

/// The length in bytes of the hash over all of the sender's replicated records (the root hash),
/// which precedes a batch of records.
const ROOT: usize = 16;

/// The size limit of a frame body with replicated records, in bytes. It is kept small because
/// heartbeats wait behind such a frame.
const RECORDS_MAX: usize = 64 << 10;

/// The size limit of the batch of replicated records in one frame, in bytes.
pub const BATCH_MAX: usize = RECORDS_MAX - ROOT;

/// The size limit of a frame body with a request, in bytes: the longest request and its number.
const ASK_MAX: usize = (16 << 10) + 32;

#[derive(Clone, PartialEq, Debug)]
pub enum Frame {
    /// Introduces the sender: the first frame in both directions, sent once.
    Hello(Hello),
    /// The reason why the sender refuses this connection between two nodes. No frame follows.
    Refusal(Refusal),
    Gossip {
        ring: Ring,
        bytes: Bytes,
    },
    Beat(Beat),
    /// The peer leaves the cluster on purpose.
    Leave,
    /// A message about rate limits and quotas: usage reports, leases and totals.
    Limits(LimitMessage),
    /// Replicates records, such as clients and API keys: the root hash over all records of the
    /// sender, and some records that the receiver may lack. [`crate::records`] decodes them.
    Records {
        root: u128,
        batch: Bytes,
    },
    /// Reports or decisions about the load of services. [`crate::load`] decodes them.
    Load(Bytes),
    /// Messages about concurrency limits: reports of requests in flight, and the share of a limit
    /// that a node may use.
    Slots(Vec<SlotItem>),
    /// Purges of cached responses, or how far the sender has read each node's log of purges.
    /// [`crate::purges`] decodes them.
    Purges(Bytes),
    /// Bans, or responses that count towards one. [`crate::bans`] decodes them.
    Bans(Bytes),
    /// A request of the side that was dialed. The reply comes by the call `Answer`.
    Ask(LinkAsk),
    /// A frame of a kind that this build does not know, with the length of its body.
    Unknown {
        kind: u16,
        size: usize,
    },
}

/// The group of members among which a gossip message circulates.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, EnumCount, VariantArray)]
pub enum Ring {
    /// Gossip among the members of one region.
    Region,
    /// Gossip between regions, among the members that represent their region to the others.
    World,
}

/// A heartbeat. Both ends compute the round trip time and the offset of their wall clocks from it.
///
/// The first three fields are readings of a monotonic clock, which only the node that owns the
/// clock can interpret.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, bincode::Encode, bincode::Decode)]
pub struct Beat {
    /// When the sender sent this beat, in microseconds of its own clock; never zero.
    pub sent: u64,
    /// The [`Beat::sent`] value of the last heartbeat that the sender has received from its peer;
    /// zero if there was none.
    pub echo: u64,
    /// The microseconds between the arrival of the heartbeat that `echo` refers to and the sending
    /// of this one.
    pub echo_delay: u64,
    /// The sender's wall clock, in microseconds since 1970.
    pub wall_time: u64,
}

/// The kinds of frames that counters distinguish.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Debug,
    strum::Display,
    EnumCount,
    VariantArray,
)]
#[strum(serialize_all = "snake_case")]
pub enum FrameKind {
    Hello,
    Refusal,
    Gossip,
    Beat,
    Leave,
    Limits,
    Records,
    Load,
    #[strum(serialize = "places")]
    Slots,
    Purges,
    Bans,
    Ask,
    Unknown,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FrameError {
    /// The frame is longer than the limit for all frames, or than that for its kind.
    TooLong { length: usize, max: usize },
    /// The frame is too short for its four-byte envelope, or for the fixed-size body that its kind
    /// has.
    TooShort { length: usize },
    /// The frame's envelope names a layout version that no release has written.
    Layout(u8),
    /// The frame's body cannot be decoded as the kind of frame that its envelope names.
    Body { kind: FrameKind, why: String },
}

/// Decodes one frame, which has to take up all of `bytes`.
///
/// ```
/// # use shoal_proto as proto;
/// use proto::frame::{self, Frame};
///
/// let bytes = Frame::Leave.encode()?;
/// assert_eq!(bytes[..], [1, 0, 5, 0]);
/// assert_eq!(frame::decode(&bytes), Ok(Frame::Leave));
/// # Ok::<(), proto::frame::FrameError>(())
/// ```
pub fn decode(bytes: &[u8]) -> Result<Frame, FrameError> {
    at_most(bytes.len(), BYTES_MAX)?;
    let Some((envelope, body)) = bytes.split_at_checked(ENVELOPE) else {
        return Err(FrameError::TooShort {
            length: bytes.len(),
        });
    };

    if envelope[0] != LAYOUT {
        return Err(FrameError::Layout(envelope[0]));
    }

    let number = u16::from_le_bytes([envelope[2], envelope[3]]);
    let Some(kind) = FrameKind::from_number(number) else {
        return Ok(Frame::Unknown {
            kind: number,
            size: body.len(),
        });
    };

    at_most(body.len(), kind.body_max())?;

    match kind {
        FrameKind::Hello => Hello::decode(body)
            .map(Frame::Hello)
            .map_err(|error| kind.malformed(error)),
        FrameKind::Refusal => Refusal::decode(body)
            .map(Frame::Refusal)
            .map_err(|error| kind.malformed(error)),
        FrameKind::Gossip => {
            let Some((ring, bytes)) = body.split_first() else {
                return Err(FrameError::TooShort { length: body.len() });
            };

            let ring = Ring::from_number(*ring)
                .ok_or_else(|| kind.malformed(format_args!("unknown gossip ring {ring}")))?;
            Ok(Frame::Gossip {
                ring,
                bytes: Bytes::copy_from_slice(bytes),
            })
        }
        FrameKind::Beat if body.len() < BEAT => Err(FrameError::TooShort { length: body.len() }),
        FrameKind::Beat => {
            let read = bincode::decode_from_slice(body, FIXED);
            read.map(|(beat, _)| Frame::Beat(beat))
                .map_err(|error| kind.malformed(error))
        }
        // The body is ignored: later releases may add one.
        FrameKind::Leave => Ok(Frame::Leave),
        FrameKind::Limits => LimitMessage::read(body)
            .map(Frame::Limits)
            .map_err(|error| kind.malformed(error)),
        FrameKind::Records => {
            let Some((root, batch)) = body.split_first_chunk::<ROOT>() else {
                return Err(FrameError::TooShort { length: body.len() });
            };
            Ok(Frame::Records {
                root: u128::from_le_bytes(*root),
                batch: Bytes::copy_from_slice(batch),
            })
        }
        FrameKind::Load => Ok(Frame::Load(Bytes::copy_from_slice(body))),
        FrameKind::Slots => SlotItem::read_all(body)
            .map(Frame::Slots)
            .ok_or(FrameError::TooShort { length: body.len() }),
        FrameKind::Purges => Ok(Frame::Purges(Bytes::copy_from_slice(body))),
        FrameKind::Bans => Ok(Frame::Bans(Bytes::copy_from_slice(body))),
        FrameKind::Ask => LinkAsk::decode(body)
            .map(Frame::Ask)
            .map_err(|error| kind.malformed(error)),
        FrameKind::Unknown => Ok(Frame::Unknown {
            kind: number,
            size: body.len(),
        }),
    }
}

impl Frame {
    /// Encodes the frame for the wire. Fails if a peer would reject the frame.
    pub fn encode(&self) -> Result<Bytes, FrameError> {
        let size = self.size();
        at_most(size, BYTES_MAX)?;
        let mut into = BytesMut::with_capacity(size);
        into.put_slice(&[LAYOUT, 0]);
        into.put_u16_le(self.number());

        match self {
            Self::Hello(hello) => hello.encode_raw(&mut into),
            Self::Refusal(refusal) => refusal.encode_raw(&mut into),
            Self::Ask(ask) => ask.encode_raw(&mut into),
            Self::Gossip { ring, bytes } => {
                into.put_u8(ring.number());
                into.put_slice(bytes);
            }
            Self::Beat(beat) => {
                let mut body = [0; BEAT];
                bincode::encode_into_slice(beat, &mut body, FIXED)
                    .map_err(|error| FrameKind::Beat.malformed(error))?;
                into.put_slice(&body);
            }
            Self::Leave => {}
            Self::Limits(message) => message
                .write(&mut into)
                .map_err(|error| FrameKind::Limits.malformed(error))?,
            Self::Records { root, batch } => {
                into.put_u128_le(*root);
                into.put_slice(batch);
            }
            Self::Load(bytes) | Self::Purges(bytes) | Self::Bans(bytes) => into.put_slice(bytes),
            Self::Slots(items) => items.iter().for_each(|item| item.write(&mut into)),
            // Only tests send this kind, to check that it is skipped.
            Self::Unknown { size, .. } => into.put_bytes(0, *size),
        }

        at_most(into.len() - ENVELOPE, self.kind().body_max())?;
        Ok(into.freeze())
    }

    /// The length of the frame on the wire.
    pub fn size(&self) -> usize {
        ENVELOPE
            + match self {
                Self::Hello(hello) => hello.encoded_len(),
                Self::Refusal(refusal) => refusal.encoded_len(),
                Self::Ask(ask) => ask.encoded_len(),
                Self::Gossip { bytes, .. } => RING + bytes.len(),
                Self::Beat(_) => BEAT,
                Self::Leave => 0,
                Self::Limits(message) => message.size(),
                Self::Records { batch, .. } => ROOT + batch.len(),
                Self::Load(bytes) | Self::Purges(bytes) | Self::Bans(bytes) => bytes.len(),
                Self::Slots(items) => items.len() * slots::ITEM_BYTES,
                Self::Unknown { size, .. } => *size,
            }
    }

    pub fn kind(&self) -> FrameKind {
        match self {
            Self::Hello(_) => FrameKind::Hello,
            Self::Refusal(_) => FrameKind::Refusal,
            Self::Gossip { .. } => FrameKind::Gossip,
            Self::Beat(_) => FrameKind::Beat,
            Self::Leave => FrameKind::Leave,
            Self::Limits(_) => FrameKind::Limits,
            Self::Records { .. } => FrameKind::Records,
            Self::Load(_) => FrameKind::Load,
            Self::Slots(_) => FrameKind::Slots,
            Self::Purges(_) => FrameKind::Purges,
            Self::Bans(_) => FrameKind::Bans,
            Self::Ask(_) => FrameKind::Ask,
            Self::Unknown { .. } => FrameKind::Unknown,
        }
    }

    fn number(&self) -> u16 {
        match self {
            Self::Hello(_) => 1,
            Self::Refusal(_) => 2,
            Self::Gossip { .. } => 3,
            Self::Beat(_) => 4,
            Self::Leave => 5,
            Self::Limits(_) => 6,
            Self::Records { .. } => 7,
            Self::Load(_) => 8,
            Self::Slots(_) => 9,
            Self::Purges(_) => 10,
            Self::Bans(_) => 11,
            Self::Ask(_) => 12,
            Self::Unknown { kind, .. } => *kind,
        }
    }
}

impl FrameKind {
    fn from_number(number: u16) -> Option<Self> {
        Some(match number {
            1 => Self::Hello,
            2 => Self::Refusal,
            3 => Self::Gossip,
            4 => Self::Beat,
            5 => Self::Leave,
            6 => Self::Limits,
            7 => Self::Records,
            8 => Self::Load,
            9 => Self::Slots,
            10 => Self::Purges,
            11 => Self::Bans,
            12 => Self::Ask,
            _ => return None,
        })
    }

    /// The size limit of the body for this kind of frame, in bytes.
    fn body_max(self) -> usize {
        match self {
            Self::Hello | Self::Refusal => 1 << 10,
            Self::Beat => BEAT,
            Self::Leave => 256,
            Self::Limits => limits::BYTES_MAX,
            Self::Records => RECORDS_MAX,
            Self::Load => crate::load::BYTES_MAX,
            Self::Slots => slots::ITEMS_MAX * slots::ITEM_BYTES,
            Self::Purges => crate::purges::BYTES_MAX,
            Self::Bans => crate::bans::BYTES_MAX,
            Self::Ask => ASK_MAX,
            Self::Gossip | Self::Unknown => BYTES_MAX - ENVELOPE,
        }
    }

    fn malformed(self, why: impl fmt::Display) -> FrameError {
        FrameError::Body {
            kind: self,
            why: why.to_string(),
        }
    }
}

impl Ring {
    /// The longest gossip message in one frame.
    pub const BYTES_MAX: usize = BYTES_MAX - ENVELOPE - RING;

    fn from_number(number: u8) -> Option<Self> {
        Self::VARIANTS
            .iter()
            .copied()
            .find(|ring| ring.number() == number)
    }

    fn number(self) -> u8 {
        match self {
            Self::Region => 1,
            Self::World => 2,
        }
    }
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLong { length, max } => {
                write!(f, "frame too large: {length} bytes (limit is {max})")
            }
            Self::TooShort { length } => write!(f, "incomplete frame: only {length} bytes"),
            Self::Layout(layout) => write!(
                f,
                "unsupported envelope layout {layout} (expected {LAYOUT})"
            ),
            Self::Body { kind, why } => write!(f, "malformed {kind} body: {why}"),
        }
    }
}

impl std::error::Error for FrameError {}

/// The bincode encoding of frame bodies with a fixed layout: fixed-width little-endian integers, at
/// most [`BEAT`] bytes in all.
const FIXED: Configuration<LittleEndian, Fixint, Limit<BEAT>> = bincode::config::standard()
    .with_little_endian()
    .with_fixed_int_encoding()
    .with_limit::<BEAT>();

fn at_most(length: usize, max: usize) -> Result<(), FrameError> {
    if length > max {
        Err(FrameError::TooLong { length, max })
    } else {
        Ok(())
    }
}
