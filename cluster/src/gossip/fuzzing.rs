//! Entry points for fuzzing the parsers of gossip messages and gossip keys, without running a node.
//!
//! Each function calls the same code as a node does, and the matching encoder if there is one.

use super::{
    chitchat_format::{self, IncarnationId},
    delta,
    gossip_validator::GossipValidator,
    member_record,
    packing::{self, PackedMessage},
    published_state::{self, RegionNote, StaticInfo},
};
use chitchat::{ChitchatMessage, Deserializable};
use std::{net::SocketAddr, sync::Arc, time::Instant};

/// A parsed gossip message in the format that peers exchange, exposed to fuzzers.
pub struct FuzzMessage<'a>(PackedMessage<'a>);

impl<'a> FuzzMessage<'a> {
    pub fn read(bytes: &'a [u8], entries_max: usize) -> Option<Self> {
        packing::unpack(bytes, entries_max).ok().map(Self)
    }

    pub fn written(&self) -> Vec<u8> {
        self.0.bytes()
    }
}

/// Validates a gossip delta (changes of members' state), and returns its blocks without the invalid
/// changes; `None` if it is malformed.
pub fn validate_delta(blocks: &[u8]) -> Option<Vec<u8>> {
    delta::validate(blocks, |_| true)
        .ok()
        .map(|validated| validated.blocks)
}

/// Splits a gossip message into the bytes before its delta (the state changes) and the decompressed
/// delta.
pub fn split_delta(bytes: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let packed = packing::unpack(bytes, usize::MAX).ok()?;
    let (head, blocks) = bytes.split_at(bytes.len() - packed.delta.len());
    Some((head.to_vec(), delta::unpacked(blocks)?))
}

/// Packs the operations of a gossip delta into uncompressed blocks.
pub fn blocks(operations: &[u8]) -> Vec<u8> {
    delta::pack(operations)
}

/// Decompresses the blocks of a gossip delta into its encoded operations.
pub fn operations(blocks: &[u8]) -> Option<Vec<u8>> {
    delta::unpacked(blocks)
}

/// A node's validator of incoming gossip messages, exposed to fuzzers.
pub struct FuzzValidator(GossipValidator);

impl FuzzValidator {
    pub fn new(
        ring: &str,
        name: &str,
        incarnation: u64,
        address: SocketAddr,
        now: Instant,
    ) -> Self {
        Self(GossipValidator::new(
            ring.to_owned(),
            IncarnationId {
                name: name.into(),
                incarnation,
                address,
            },
            now,
        ))
    }

    /// Validates a peer's gossip message, and returns it as the gossip library would receive it;
    /// `None` if it is rejected.
    pub fn validate(&mut self, bytes: &[u8], now: Instant) -> Option<Vec<u8>> {
        self.0
            .validate(bytes, now)
            .map(|validated| validated.native)
    }

    /// Returns how many incarnations (runs) of cluster members the gossip validator knows.
    pub fn known(&mut self) -> usize {
        self.0.roster().len()
    }
}

/// Whether chitchat, the gossip library, parses the message to its end, and this node's own parser
/// accepts it, too.
pub fn is_native(bytes: &[u8]) -> bool {
    let mut rest = bytes;
    ChitchatMessage::deserialize(&mut rest).is_ok()
        && rest.is_empty()
        && chitchat_format::read(bytes).is_some()
}

/// The state that one incarnation (run) of a member has published by gossip, exposed to fuzzers.
#[derive(Default)]
pub struct FuzzPublishedState(published_state::PublishedState);

impl FuzzPublishedState {
    /// Sets the value of one of the member's gossip keys, or deletes the key if `value` is `None`.
    pub fn take(&mut self, key: &str, value: Option<&str>) {
        self.0.update(key, value);
    }

    /// Returns the total number of entries in all lists of a member's gossiped state.
    pub fn entries(&self) -> usize {
        let state = &self.0;
        let notes: usize = state
            .notes
            .values()
            .map(|note| note.representatives.len() + note.heard_regions.len())
            .sum();

        let regional: usize = state
            .region_health
            .values()
            .map(|services| services.len())
            .sum();

        let lists = state.health.len()
            + state.forgotten.len()
            + state.forgotten_regions.len()
            + state.diskless_regions.len()
            + state.heard_regions.len();

        lists
            + state.records.len()
            + state.notes.len()
            + notes
            + state.region_health.len()
            + regional
    }

    /// Whether a member's gossiped state is unchanged after it has been serialised and parsed
    /// again.
    pub fn reads_itself(&self, address: SocketAddr) -> bool {
        let Some(info) = self.0.member_info(address) else {
            return true;
        };

        let mut again = Self::default();
        again.take("f", Some(&StaticInfo::text(&info)));
        again.take("s", Some(&info.state.name()[..1]));
        again.take("c", Some(&published_state::to_token(&info.configuration)));
        again.take("l", Some(&info.load.to_string()));

        for (service, summary) in &info.health {
            again.take(
                &format!("h/{service}"),
                Some(&published_state::summary_text(*summary)),
            );
        }

        let notes = self
            .0
            .notes
            .values()
            .all(|note| RegionNote::read(&note.text()).as_ref() == Some(note));

        notes && again.0.unreadable == 0 && again.0.member_info(address) == Some(info)
    }
}

/// The state of one member as gossip relays it between regions, exposed to fuzzers.
#[derive(PartialEq)]
pub struct FuzzRecord(member_record::MemberRecord);

impl FuzzRecord {
    pub fn read(text: &str) -> Option<Self> {
        member_record::MemberRecord::read(text).map(Self)
    }

    pub fn text(&self) -> String {
        self.0.text()
    }

    /// Whether merging two gossiped records of a member gives the same result in both orders.
    pub fn merges(&self, other: &Self) -> bool {
        let (mut one, mut two) = (self.0.clone(), other.0.clone());
        one.merge(&other.0);
        two.merge(&self.0);

        let known = |record: &member_record::MemberRecord| {
            (
                record.incarnation,
                record.version,
                record.heartbeat,
                record.gone,
            )
        };

        known(&one) == known(&two)
    }
}

/// Encodes the operations of a gossip delta in which a member publishes these keys and values, as a
/// seed for a fuzzer.
pub fn operations_of(
    name: &str,
    incarnation: u64,
    address: SocketAddr,
    keys: &[(&str, &str)],
) -> Vec<u8> {
    let mut operations = vec![delta::NODE];
    chitchat_format::put_id(
        &mut operations,
        &IncarnationId {
            name: Arc::from(name),
            incarnation,
            address,
        },
    );

    operations.extend([0; 16]);
    for (version, (key, value)) in (1u64..).zip(keys) {
        operations.push(delta::CHANGE);
        for text in [key, value] {
            operations.extend((text.len() as u16).to_le_bytes());
            operations.extend(text.as_bytes());
        }

        operations.extend(version.to_le_bytes());
        operations.push(0);
    }

    operations
}

/// Builds a gossip message with `delta` and a digest entry that names this member's incarnation in
/// full.
pub fn message_of(
    ring: &str,
    name: &str,
    incarnation: u64,
    address: SocketAddr,
    delta: &[u8],
) -> Vec<u8> {
    let id = IncarnationId {
        name: name.into(),
        incarnation,
        address,
    };
    let entry = chitchat_format::DigestEntry {
        id,
        heartbeat: 3,
        collected: 0,
        version: 0,
    };

    let kind = if delta.is_empty() {
        chitchat_format::MessageKind::Syn
    } else {
        chitchat_format::MessageKind::SynAck
    };

    PackedMessage {
        kind,
        ring_hash: packing::ring_hash(ring),
        full: vec![entry],
        short: Vec::new(),
        delta,
    }
    .bytes()
}
