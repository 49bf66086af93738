//! Compacts (packs) the outgoing messages of chitchat, the gossip library, and validates incoming
//! messages before chitchat reads them.
//!
//! chitchat exchanges three messages: a Syn with a digest, a SynAck with a digest and the changes
//! that the first digest lacks, and an Ack with the changes that the second one lacks. Packing
//! removes from a digest what the other side knows, and validation restores it. Incoming messages
//! were written by an authenticated member, which may still be faulty or malicious. They are
//! rejected, or reduced to what cannot break chitchat, and they never change this node's own state.
//!
//! A malicious member can still spread false information about third members, because gossip passes
//! on state. It can name members that do not exist (up to the bound of the roster). It can raise
//! the heartbeat of a third member or overwrite its state, until that member notices it and starts
//! a new incarnation. It can claim a newer incarnation of a member. What it publishes about itself
//! is only limited in length.

use super::{
    chitchat_format::{self, DigestEntry, IncarnationId, MessageKind},
    delta,
    packing::{self, PackedMessage, ShortDigestEntry, UnpackError, short_id},
    roster::{Roster, RosterAdmission, RosterEntry},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

/// For this time after a member's incarnation appears, gossip carries its full id instead of a
/// hash, because other members may not know it.
const NEW_FOR: Duration = Duration::from_secs(2);

/// About how many new members one gossip Syn names by their full ids. If more are new, as when all
/// nodes start at once, the next Syn names others.
const NAMED_MAX: usize = 16;

/// The largest gossip group in which a node contacts all three peers that the gossip library
/// chooses per interval. In a larger group it contacts fewer, so that the number of bytes that it
/// sends per second does not grow.
const FULL_FAN_OUT: usize = 180;

/// How many entries a received gossip digest may have for each member incarnation that this node
/// knows.
const ENTRIES_FACTOR: usize = 4;
/// How many entries a received gossip digest may have beyond those that `ENTRIES_FACTOR` allows.
const ENTRIES_SPARE: usize = 256;

/// A value above any real state version or heartbeat in a gossip digest. chitchat, the gossip
/// library, sends no changes of a member to a peer that claims to have this version.
const NOTHING_NEWER: u64 = u64::MAX;

pub(super) struct GossipValidator {
    /// The name of the gossip group, as the chitchat library knows it.
    ring: String,
    ring_hash: u32,
    roster: Roster,
    /// The highest heartbeat and state version that this node can have gossiped about itself.
    /// Higher ones from a peer are forged.
    published_max: (u64, u64),
    /// Whether a peer's gossip message has contained a newer state of this node than the node has
    /// published.
    forged: bool,
    /// Counts gossip messages, to choose which members a digest names by their full id instead of a
    /// hash.
    message_count: usize,
    /// The credit for sending gossip Syn messages, in thousandths of one. It limits their rate in a
    /// large ring.
    earned_syn: usize,
    rejections: GossipRejections,
}

/// Counts of incoming gossip that failed validation, by reason.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct GossipRejections {
    /// Gossip messages that are malformed, belong to another gossip group, or come from an
    /// incompatible release.
    pub unreadable: u64,
    /// Gossip messages that are too long or have too many digest entries.
    pub oversized: u64,
    /// New incarnations (runs) of members that were ignored because the gossip digest had no room
    /// for them.
    pub crowded_out: u64,
    /// How often gossip attributed state to this node that it has never published.
    pub forged: u64,
    /// The members and key changes that validation has removed from received gossip deltas.
    pub left_out: u64,
}

impl std::ops::AddAssign for GossipRejections {
    fn add_assign(&mut self, other: Self) {
        self.unreadable += other.unreadable;
        self.oversized += other.oversized;
        self.crowded_out += other.crowded_out;
        self.forged += other.forged;
        self.left_out += other.left_out;
    }
}

/// The part of a gossip request (Syn) that determines the reply: the heartbeat and state version of
/// each member incarnation (run), by the hash of its id.
#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct SynDigest(BTreeMap<u32, (u64, u64)>);

impl SynDigest {
    /// Whether the sender of this gossip digest knows so few members that it has hardly any other
    /// peer to gossip with.
    pub(super) fn is_of_newcomer(&self) -> bool {
        self.0.len() < NAMED_MAX
    }
}

/// A peer's gossip message that has passed validation and may be given to the chitchat library.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct ValidatedMessage {
    pub(super) native: Vec<u8>,
    /// The sender's gossip digest, if the message is a Syn, the request that begins a gossip
    /// exchange.
    pub(super) heard: Option<SynDigest>,
}

/// The recipient of a gossip message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum GossipRecipient<'a> {
    Member(SocketAddr),
    /// The gossip message may go to any member.
    Anyone,
    /// The gossip message is a reply to the peer that has sent a request (Syn) with this digest.
    Asker(&'a SynDigest),
    /// A peer that knows few members and has sent a gossip request (Syn) with this digest, when the
    /// bandwidth budget does not allow a full reply. It only gets a few names of members that it
    /// can ask.
    Newcomer(&'a SynDigest),
}

impl GossipValidator {
    pub(super) fn new(ring: String, me: IncarnationId, now: Instant) -> Self {
        let ring_hash = packing::ring_hash(&ring);
        Self {
            ring,
            ring_hash,
            roster: Roster::new(me, now),
            published_max: (0, 0),
            forged: false,
            message_count: 0,
            earned_syn: 0,
            rejections: GossipRejections::default(),
        }
    }

    pub(super) fn roster(&mut self) -> &mut Roster {
        &mut self.roster
    }

    pub(super) fn rejections(&self) -> GossipRejections {
        self.rejections
    }

    /// Notes a new version of this node's own gossip state, so that it is not taken for forged when
    /// a peer repeats it. A delta may publish it before any digest does.
    pub(super) fn writes(&mut self, version: u64) {
        self.published_max.1 = self.published_max.1.max(version);
    }

    pub(super) fn is_forged(&self) -> bool {
        self.forged
    }

    /// Converts a message of this node's gossip library, chitchat, into the compact format that
    /// peers exchange. Returns `None` if it is not worth sending.
    pub(super) fn pack(
        &mut self,
        message: &[u8],
        recipient: GossipRecipient<'_>,
        now: Instant,
    ) -> Option<Vec<u8>> {
        let message = chitchat_format::read(message)?;
        if message.kind != MessageKind::Ack {
            self.roster.observe(&message.digest, now);
        }
        if message.kind == MessageKind::Syn && !self.is_worthwhile(recipient) {
            return None;
        }

        self.message_count = self.message_count.wrapping_add(1);
        let is_new = |known: &RosterEntry| now.saturating_duration_since(known.since) < NEW_FOR;
        let (nameable, delta) = match recipient {
            GossipRecipient::Newcomer(_) => (self.roster.len(), delta::EMPTY_DELTA),
            GossipRecipient::Member(_) | GossipRecipient::Anyone | GossipRecipient::Asker(_) => {
                (self.roster.newcomers(is_new), message.delta)
            }
        };

        let turns = nameable / NAMED_MAX + 1;
        let (mut full, mut shorts) = (Vec::new(), Vec::new());
        for entry in message.digest {
            if entry.id == *self.roster.me() {
                self.published_max = (
                    self.published_max.0.max(entry.heartbeat),
                    self.published_max.1.max(entry.version),
                );
            }

            if self.roster.is_muted(&entry.id) {
                continue;
            }

            let hash = short_id(&entry.id);
            let known = self.roster.resolve(hash);
            let heard = match recipient {
                GossipRecipient::Asker(heard) | GossipRecipient::Newcomer(heard) => {
                    heard.0.get(&hash)
                }
                GossipRecipient::Member(_) | GossipRecipient::Anyone => None,
            };

            let has_turn = self
                .message_count
                .wrapping_add(hash as usize)
                .is_multiple_of(turns);
            let in_short = match (recipient, heard) {
                // The recipient has at least this version, and concludes that from the missing
                // entry.
                (_, Some((heartbeat, version)))
                    if *heartbeat >= entry.heartbeat && entry.version >= *version =>
                {
                    continue;
                }
                (GossipRecipient::Newcomer(_), heard)
                    if entry.id != *self.roster.me() && (heard.is_some() || !has_turn) =>
                {
                    continue;
                }
                (GossipRecipient::Asker(_) | GossipRecipient::Newcomer(_), heard) => {
                    heard.is_some() && known.is_some()
                }
                (GossipRecipient::Member(_) | GossipRecipient::Anyone, _) => {
                    entry.id != *self.roster.me()
                        && known.is_some_and(|known| !has_turn || !is_new(known))
                }
            };

            if in_short {
                shorts.push(ShortDigestEntry {
                    hash,
                    heartbeat: entry.heartbeat,
                    collected: entry.collected,
                    version: entry.version,
                });
            } else {
                full.push(entry);
            }
        }

        let packed = PackedMessage {
            kind: message.kind,
            ring_hash: self.ring_hash,
            full,
            short: shorts,
            delta,
        };
        Some(packed.bytes())
    }

    /// Validates a peer's gossip message, and converts it from the compact format between peers to
    /// that of chitchat, the gossip library. Returns `None` if it is rejected.
    pub(super) fn validate(&mut self, bytes: &[u8], now: Instant) -> Option<ValidatedMessage> {
        let entries_max = ENTRIES_FACTOR * self.roster.len() + ENTRIES_SPARE;
        let packed = match packing::unpack(bytes, entries_max) {
            Ok(packed) if packed.ring_hash == self.ring_hash => packed,
            Err(UnpackError::Length | UnpackError::Count) => {
                self.rejections.oversized += 1;
                return None;
            }
            Ok(_) | Err(UnpackError::Format | UnpackError::Entry) => {
                self.rejections.unreadable += 1;
                return None;
            }
        };

        let heard = (packed.kind == MessageKind::Syn).then(|| {
            let full = packed
                .full
                .iter()
                .map(|entry| (short_id(&entry.id), (entry.heartbeat, entry.version)));

            let short = packed
                .short
                .iter()
                .map(|entry| (entry.hash, (entry.heartbeat, entry.version)));
            SynDigest(full.chain(short).collect())
        });

        let mut digest = Vec::with_capacity(packed.full.len() + packed.short.len());
        for entry in packed.full {
            self.check_own(&entry.id, entry.heartbeat, entry.version);
            match self.roster.admit(&entry.id, now) {
                RosterAdmission::Added | RosterAdmission::Known => digest.push(entry),
                RosterAdmission::Full => self.rejections.crowded_out += 1,
                RosterAdmission::Muted | RosterAdmission::Outdated => {}
            }
        }

        for ShortDigestEntry {
            hash,
            heartbeat,
            collected,
            version,
        } in packed.short
        {
            let Some(known) = self.roster.resolve(hash) else {
                continue;
            };
            let id = known.id.clone();
            self.check_own(&id, heartbeat, version);

            if !self.roster.is_muted(&id) {
                digest.push(DigestEntry {
                    id,
                    heartbeat,
                    collected,
                    version,
                });
            }
        }

        self.fill(packed.kind, &mut digest);

        let wanted = |id: &IncarnationId| {
            *id != *self.roster.me() && self.roster.knows(id) && !self.roster.is_muted(id)
        };

        let validated = match packed.kind {
            MessageKind::Syn => Ok(delta::ValidatedDelta {
                blocks: Vec::new(),
                left_out: 0,
            }),
            MessageKind::SynAck | MessageKind::Ack => delta::validate(packed.delta, wanted),
        };

        let Ok(delta::ValidatedDelta { blocks, left_out }) = validated else {
            self.rejections.unreadable += 1;
            return None;
        };
        self.rejections.left_out += left_out;

        Some(ValidatedMessage {
            native: chitchat_format::write(packed.kind, &self.ring, &digest, &blocks),
            heard,
        })
    }

    /// Adds entries to a peer's gossip digest so that chitchat, the gossip library, sends it no
    /// unnecessary changes. They are added for member incarnations that are excluded from gossip
    /// (muted), and in a SynAck for all that it does not list, because its sender omits what is the
    /// same on both sides.
    fn fill(&self, kind: MessageKind, digest: &mut Vec<DigestEntry>) {
        let silent = |id: &IncarnationId| DigestEntry {
            id: id.clone(),
            heartbeat: 0,
            collected: 0,
            version: NOTHING_NEWER,
        };

        match kind {
            MessageKind::Syn => digest.extend(
                self.roster
                    .muted()
                    .filter(|id| self.roster.knows(id))
                    .map(silent),
            ),
            MessageKind::SynAck => {
                let named: BTreeSet<IncarnationId> =
                    digest.iter().map(|entry| entry.id.clone()).collect();
                digest.extend(
                    self.roster
                        .ids()
                        .filter(|id| !named.contains(id))
                        .map(silent),
                );
            }
            MessageKind::Ack => {}
        }
    }

    fn check_own(&mut self, id: &IncarnationId, heartbeat: u64, version: u64) {
        if id == self.roster.me()
            && (heartbeat > self.published_max.0 || version > self.published_max.1)
        {
            self.forged = true;
            self.rejections.forged += 1;
        }
    }

    fn is_worthwhile(&mut self, recipient: GossipRecipient<'_>) -> bool {
        match recipient {
            GossipRecipient::Anyone | GossipRecipient::Asker(_) | GossipRecipient::Newcomer(_) => {
                true
            }
            GossipRecipient::Member(address) => {
                self.earned_syn += (1_000 * FULL_FAN_OUT / self.roster.len().max(1)).min(1_000);
                let earned = self.earned_syn >= 1_000;
                if earned {
                    self.earned_syn -= 1_000;
                }
                earned && self.roster.is_worthwhile(address)
            }
        }
    }
}

#[cfg(test)]
mod tests;
