//! Messages between nodes about banned callers, and about strikes (responses that count towards a
//! ban).
//!
//! The wire format is fixed; changing it requires a new kind of frame.

use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use bytes::Bytes;
use std::sync::Arc;

/// The size limit of an encoded message about bans, in bytes.
pub const BYTES_MAX: usize = 200 << 10;

/// The most strikes (responses that count towards a ban) in one message. `BANS_MAX` is the most
/// bans in one message.
pub const STRIKES_MAX: usize = 512;
pub const BANS_MAX: usize = 256;

/// The longest client name, and the longest reason, in a message about bans, in bytes.
pub const TEXT_MAX: usize = 256;

const FIXED: Configuration<LittleEndian, Fixint, Limit<{ 4 * BYTES_MAX }>> =
    bincode::config::legacy().with_limit();

/// The caller that a ban applies to: an IP network with the length of its prefix, or a client by
/// its name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, bincode::Encode, bincode::Decode)]
pub enum BanSubject {
    V4(u32, u8),
    V6(u128, u8),
    Client(Arc<str>),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, bincode::Encode, bincode::Decode)]
pub struct BanKey {
    pub subject: BanSubject,
    /// The name of the rule that has caused the ban. `None` if an operator has made the ban.
    pub rule: Option<Arc<str>>,
}

/// The version of a ban, which resolves conflicts between nodes: of two versions, the greater one
/// wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, bincode::Encode, bincode::Decode)]
pub struct BanVersion {
    /// The most significant part of a ban's version. Only operators raise it, so their decisions
    /// win against those of a ban rule.
    pub generation: u32,
    /// Whether this version bans the caller. False if the ban was lifted.
    pub is_ban: bool,
    /// When the ban ends, in milliseconds since 1970 by the clock of the node that made it. It is
    /// only used to tell versions apart.
    pub ends_at_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, bincode::Encode, bincode::Decode)]
pub struct SentBan {
    pub key: BanKey,
    pub version: BanVersion,
    /// The remaining time of the ban, in milliseconds. Zero if the ban has ended or was lifted.
    pub left_ms: u64,
    /// How much longer nodes have to remember this version of the ban, even after it has ended or
    /// was lifted, in milliseconds.
    pub kept_ms: u64,
    pub reason: Option<Arc<str>>,
}

/// The strikes (responses that count towards a ban) that one node has counted since it sent its
/// last batch.
#[derive(Clone, PartialEq, Eq, Debug, bincode::Encode, bincode::Decode)]
pub struct StrikeBatch {
    /// Identifies the node that has counted the strikes (responses that count towards a ban): a
    /// random number that it has drawn at its start.
    pub origin: u64,
    pub number: u64,
    /// When this batch of strikes (responses that count towards a ban) was sent, in milliseconds by
    /// the monotonic clock of the node that has made it.
    pub sent_ms: u64,
    /// Whether this batch of strikes (responses that count towards a ban) has been forwarded to
    /// another region.
    pub has_crossed: bool,
    pub strikes: Vec<(BanKey, u32)>,
}

#[derive(Clone, PartialEq, Eq, Debug, bincode::Encode, bincode::Decode)]
pub enum BanMessage {
    Strikes(StrikeBatch),
    /// The bans that have changed in the sender's ban table after change number `after`, up to
    /// change number `upto`.
    Changes {
        table: u64,
        after: u64,
        upto: u64,
        bans: Vec<SentBan>,
    },
    /// Asks a peer to send the changes of its ban table again: the sender lacks those after change
    /// number `after`.
    Resend {
        table: u64,
        after: u64,
    },
}

impl BanMessage {
    pub fn encode(&self) -> Bytes {
        bincode::encode_to_vec(self, FIXED)
            .expect("memory can be written")
            .into()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        bincode::decode_from_slice(bytes, FIXED)
            .ok()
            .map(|(message, _)| message)
    }
}

/// The bans of a node in its `state_dir`.
#[derive(Clone, PartialEq, Eq, Debug, bincode::Encode, bincode::Decode)]
pub struct SavedBans {
    /// When the bans were saved, in milliseconds since 1970. Their remaining times count from then.
    pub saved_at_ms: u64,
    pub bans: Vec<SentBan>,
}

impl SavedBans {
    /// The magic bytes at the start of the file of saved bans. Another layout gets another number.
    const HEAD: &[u8] = b"shoal bans 1\n";
    const LAYOUT: Configuration<LittleEndian, Fixint, Limit<{ 64 << 20 }>> =
        bincode::config::legacy().with_limit();

    pub fn encode(&self) -> Vec<u8> {
        let content = bincode::encode_to_vec(self, Self::LAYOUT).expect("memory can be written");
        [
            Self::HEAD,
            &crc32fast::hash(&content).to_le_bytes(),
            &content,
        ]
        .concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (checksum, content) = bytes.strip_prefix(Self::HEAD)?.split_first_chunk()?;
        if crc32fast::hash(content) != u32::from_le_bytes(*checksum) {
            return None;
        }

        bincode::decode_from_slice(content, Self::LAYOUT)
            .ok()
            .map(|(saved, _)| saved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_messages_fit_into_a_frame() {
        let text: Arc<str> = "x".repeat(TEXT_MAX).into();
        let key = BanKey {
            subject: BanSubject::Client(text.clone()),
            rule: Some("r".repeat(64).into()),
        };

        let version = BanVersion {
            generation: 1,
            is_ban: true,
            ends_at_ms: 2,
        };
        let ban = SentBan {
            key: key.clone(),
            version,
            left_ms: 3,
            kept_ms: 4,
            reason: Some(text),
        };

        for message in [
            BanMessage::Strikes(StrikeBatch {
                origin: 1,
                number: 2,
                sent_ms: 3,
                has_crossed: true,
                strikes: vec![(key, 1); STRIKES_MAX],
            }),
            BanMessage::Changes {
                table: 1,
                after: 2,
                upto: 3,
                bans: vec![ban; BANS_MAX],
            },
        ] {
            let bytes = message.encode();
            assert!(bytes.len() <= BYTES_MAX, "{} bytes", bytes.len());
            assert_eq!(BanMessage::decode(&bytes), Some(message));
        }
    }
}
