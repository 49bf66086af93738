//! Validates a gossip delta (changes of members' state) from a peer before chitchat, the gossip
//! library, reads it.
//!
//! chitchat trusts its peers. Some deltas make it panic (a version that goes back, a key that does
//! not begin with an ASCII character), some grow a thousandfold when they are unpacked, and any
//! peer could overwrite this node's own state. Validated deltas do none of that. A single invalid
//! change is left out, as if its member had not made it. A delta that no chitchat would write is
//! rejected as a whole.

use super::chitchat_format::{ByteReader, IncarnationId};
use std::collections::BTreeSet;

/// The maximum length in bytes of a decompressed gossip delta (changes of members' state). The rest
/// of a longer one is ignored, and the peer sends it again in the next gossip exchange.
const RAW_MAX: usize = 256 << 10;

/// The maximum length in bytes of one decompressed block of a gossip delta.
const BLOCK_MAX: usize = u16::MAX as usize;

/// The maximum number of blocks in a gossip delta. chitchat, the gossip library, fills a block with
/// 16 KiB before it begins another one, so that [`RAW_MAX`] bytes need a quarter of this number.
/// Each block costs time, even an empty one.
const BLOCKS_MAX: usize = 64;

/// The longest gossip key, in bytes. The keys that members really publish are much shorter.
pub(super) const KEY_MAX: usize = 192;
/// The longest gossip value, in bytes. What members publish about themselves or relay about others
/// is much shorter.
pub(super) const VALUE_MAX: usize = 4_096;

pub(super) const NODE: u8 = 0;
pub(super) const CHANGE: u8 = 1;
const VERSION: u8 = 2;

const END: u8 = 0;
const COMPRESSED: u8 = 1;
const PLAIN: u8 = 2;

pub(super) const EMPTY_DELTA: &[u8] = &[END];

#[derive(PartialEq, Eq, Debug)]
pub(super) struct MalformedDelta;

/// A gossip delta (changes of members' state) from a peer, with its invalid parts removed.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct ValidatedDelta {
    /// The validated gossip delta, encoded in blocks for the chitchat library.
    pub(super) blocks: Vec<u8>,
    /// The number of members and key changes that validation has removed from the gossip delta.
    pub(super) left_out: u64,
}

/// Validates the encoded blocks of a gossip delta. `wanted` decides whether changes of a member's
/// incarnation are accepted at all.
pub(super) fn validate(
    blocks: &[u8],
    mut wanted: impl FnMut(&IncarnationId) -> bool,
) -> Result<ValidatedDelta, MalformedDelta> {
    if blocks == EMPTY_DELTA {
        return Ok(ValidatedDelta {
            blocks: EMPTY_DELTA.to_vec(),
            left_out: 0,
        });
    }

    let (raw, cut) = unpack(blocks)?;
    let mut rest = ByteReader(&raw);
    let mut kept = Vec::with_capacity(raw.len());
    let mut left_out = 0;
    let mut named = BTreeSet::new();
    let mut progress: Option<MemberProgress> = None;
    while !rest.0.is_empty() {
        let before = rest.0;
        let operation = match DeltaOperation::take(&mut rest) {
            Some(operation) => operation,
            // The last operation of a truncated delta is incomplete.
            None if cut => break,
            None => return Err(MalformedDelta),
        };

        let bytes = &before[..before.len() - rest.0.len()];
        match operation {
            DeltaOperation::Member(id) => {
                MemberProgress::end(progress.take(), &mut kept);
                let wanted = wanted(&id);
                if !named.insert(id) {
                    return Err(MalformedDelta);
                }

                if wanted {
                    kept.extend(bytes);
                } else {
                    left_out += 1;
                }

                progress = Some(MemberProgress {
                    wanted,
                    version: 0,
                    kept: 0,
                    closed: false,
                });
            }
            DeltaOperation::Change { version, sound } => {
                let member = progress
                    .as_mut()
                    .filter(|member| !member.closed && version > member.version)
                    .ok_or(MalformedDelta)?;
                member.version = version;

                if member.wanted && sound {
                    kept.extend(bytes);
                    member.kept += 1;
                } else if member.wanted {
                    left_out += 1;
                }
            }
            DeltaOperation::Version => {
                // This operation is for a state without changes. Together with changes it could set
                // the version back.
                let member = progress
                    .as_mut()
                    .filter(|member| !member.closed && member.version == 0)
                    .ok_or(MalformedDelta)?;
                member.closed = true;
                if member.wanted {
                    kept.extend(bytes);
                }
            }
        }
    }

    MemberProgress::end(progress, &mut kept);
    Ok(ValidatedDelta {
        blocks: pack(&kept),
        left_out,
    })
}

/// The state of validating one member's changes in a gossip delta.
struct MemberProgress {
    wanted: bool,
    version: u64,
    kept: usize,
    closed: bool,
}

impl MemberProgress {
    /// Ends a member's section of a gossip delta. If validation has removed all its changes, adds
    /// its version alone. Otherwise the peer would resend them for ever.
    fn end(member: Option<Self>, kept: &mut Vec<u8>) {
        if let Some(Self {
            wanted: true,
            kept: 0,
            closed: false,
            version,
        }) = member
            && version > 0
        {
            kept.push(VERSION);
            kept.extend(version.to_le_bytes());
        }
    }
}

enum DeltaOperation {
    Member(IncarnationId),
    Change { version: u64, sound: bool },
    Version,
}

impl DeltaOperation {
    fn take(rest: &mut ByteReader<'_>) -> Option<Self> {
        match rest.u8()? {
            NODE => {
                let id = rest.id()?;
                let (_collected, _from) = (rest.u64()?, rest.u64()?);
                Some(Self::Member(id))
            }
            CHANGE => {
                let (key, value, version) = (rest.text()?, rest.text()?, rest.u64()?);

                // The key is set, deleted, or will be deleted after a while.
                let status = rest.u8().filter(|status| *status <= 2)?;
                Some(Self::Change {
                    version,
                    sound: is_sound(key, value, status),
                })
            }
            VERSION => rest.u64().map(|_| Self::Version),
            _ => None,
        }
    }
}

/// Whether a cluster member of any release could have gossiped this key and value. Unknown keys are
/// accepted, because a newer release may use them.
fn is_sound(key: &str, value: &str, status: u8) -> bool {
    let graphic = |text: &str| {
        text.bytes()
            .all(|byte| byte.is_ascii_graphic() || byte == b' ')
    };

    !key.is_empty()
        && key.len() <= KEY_MAX
        && value.len() <= VALUE_MAX
        && graphic(key)
        && graphic(value)
        && status != 2
}

/// Decompresses a gossip delta into its encoded operations. Returns `None` if it is malformed or
/// longer than [`RAW_MAX`].
pub(super) fn unpacked(blocks: &[u8]) -> Option<Vec<u8>> {
    unpack(blocks)
        .ok()
        .filter(|(_, cut)| !cut)
        .map(|(raw, _)| raw)
}

/// Decompresses the blocks of a gossip delta. Returns its operations as one sequence of bytes, and
/// whether they were truncated.
fn unpack(blocks: &[u8]) -> Result<(Vec<u8>, bool), MalformedDelta> {
    let mut rest = ByteReader(blocks);
    let mut raw = Vec::new();
    let mut block = vec![0; BLOCK_MAX];
    for _ in 0..=BLOCKS_MAX {
        let kind = rest.u8().ok_or(MalformedDelta)?;
        if kind == END {
            return if rest.0.is_empty() {
                Ok((raw, false))
            } else {
                Err(MalformedDelta)
            };
        }

        let length = usize::from(rest.u16().ok_or(MalformedDelta)?);
        let bytes = rest.take(length).ok_or(MalformedDelta)?;
        match kind {
            COMPRESSED => {
                let length = zstd::bulk::decompress_to_buffer(bytes, &mut block)
                    .map_err(|_| MalformedDelta)?;
                raw.extend(&block[..length]);
            }
            PLAIN => raw.extend(bytes),
            _ => return Err(MalformedDelta),
        }

        if raw.len() > RAW_MAX {
            raw.truncate(RAW_MAX);
            return Ok((raw, true));
        }
    }

    Err(MalformedDelta)
}

/// Packs the operations of a gossip delta into blocks. They are not compressed, because only this
/// process's gossip library reads them.
pub(super) fn pack(raw: &[u8]) -> Vec<u8> {
    let mut blocks = Vec::with_capacity(raw.len() + 16);
    for block in raw.chunks(BLOCK_MAX) {
        blocks.push(PLAIN);
        blocks.extend((block.len() as u16).to_le_bytes());
        blocks.extend(block);
    }

    blocks.push(END);
    blocks
}

#[cfg(test)]
mod tests;
