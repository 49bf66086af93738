//! Messages between nodes about the keys of limits, sent as
//! [`Frame::Limits`](crate::frame::Frame::Limits).
//!
//! A message holds items about any number of keys. It is either for the peer that receives it, or
//! names its sender and its recipient and is forwarded, because not all nodes of different regions
//! have a link to each other.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | how many more times the message may be forwarded |
//! | 1, n | length and text of the sender's name; empty if the link identifies the sender |
//! | 1, n | length and text of the recipient's name |
//! | 8 | the sender's incarnation |
//! | … | items: one byte for the kind, an [`ItemHeader`], and the body |
//!
//! All numbers have the width of their type and are little-endian. `cluster::limits` defines what
//! they mean and acts on them.

use bincode::{
    Decode, Encode,
    config::{Configuration, Fixint, Limit, LittleEndian},
};
use bytes::{BufMut, BytesMut};

/// The size limit of an encoded message between nodes about rate limits, in bytes.
pub const BYTES_MAX: usize = 64 << 10;

/// The longest node name of a rate limit message's sender or recipient, in bytes.
pub const NAME_MAX: usize = 63;

/// The size of the longest encoded item in a rate limit message, in bytes, including the byte for
/// its kind.
pub const ITEM_BYTES_MAX: usize = 1 + 24 + 32;

/// The largest usage of a quota that an item may report.
pub const QUOTA_USED_MAX: u64 = 1 << 48;

/// The longest header in front of the items of a rate limit message, in bytes.
pub const HEADER_BYTES_MAX: usize = 1 + 2 * (1 + NAME_MAX) + 8;

/// The number of items that always fit into one rate limit message.
pub const ITEMS_MAX: usize = (BYTES_MAX - HEADER_BYTES_MAX) / ITEM_BYTES_MAX;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct LimitMessage {
    pub hops_left: u8,
    pub from: String,
    pub to: String,
    /// Identifies the run of the sending node's process. Rate limit items from a later run replace
    /// those from the same node's earlier runs.
    pub incarnation: u64,
    pub items: Vec<LimitItem>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct LimitItem {
    pub header: ItemHeader,
    pub body: ItemBody,
}

/// The header of an item in a rate limit message: the limit and key that the item is about, and its
/// sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct ItemHeader {
    /// The part of the hash of a limit's name and key values that is used to look the key up.
    /// `check` is a second part, which verifies the match.
    pub key: u64,
    pub check: u32,
    /// A hash of the limit's name.
    pub limit: u64,
    /// The item's sequence number, which orders the items that a node sends about one rate limit
    /// key between two restarts.
    pub number: u32,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum ItemBody {
    UsageReport(LimitTerms, UsageReport),
    LeaseGrant(LeaseGrant),
    /// The number of tokens in a rate limit key's bucket, sent to nodes that have not reported any
    /// use of the key.
    LevelHint(f32),
    RegionReport(LimitTerms, RegionReport),
    DecisionRequest(DecisionRequest),
    DecisionReply(DecisionReply),
    QuotaUsed(QuotaUsed),
    QuotaTotal(QuotaTotal),
    KeyReset(KeyReset),
    RegainedUsage(LimitTerms, RegainedUsage),
}

/// The refill rate and burst size of the token bucket that a rate limit has for each key.
#[derive(Clone, Copy, PartialEq, Debug, Encode, Decode)]
pub struct LimitTerms {
    /// The rate at which the limit's token bucket refills, in tokens per second.
    pub rate: f32,
    pub burst: f32,
}

/// A node's use of one rate limit key, as reported to the key's owner: the node that coordinates
/// the key in its region.
#[derive(Clone, Copy, PartialEq, Debug, Encode, Decode)]
pub struct UsageReport {
    /// The rate limit tokens admitted since the node began to count this key; wraps around at 2³².
    pub admitted: u32,
    /// The rate limit tokens requested per second at the node for this key, granted or not.
    pub demand: f32,
    /// How many tokens the node believes to be left in the bucket.
    pub tokens_left: f32,
    /// The tokens per second of the lease (the node's share of the rate limit) that restricts the
    /// node; zero if none does.
    pub lease_rate: f32,
    /// The value of `admitted` that the rate limit key's coordinating node (its owner) acknowledged
    /// last. A new owner may not know of anything admitted after it.
    pub confirmed: u32,
    /// Whether the node has refused a request for lack of tokens since the previous report.
    pub refused: bool,
}

/// Tokens that a node has admitted without a report, and that its own bucket has regained since.
/// The shared bucket may not have, because its refill is for the tokens of all nodes.
#[derive(Clone, Copy, PartialEq, Debug, Encode, Decode)]
pub struct RegainedUsage {
    pub tokens: f32,
    /// None of the tokens was admitted more than this many seconds ago.
    pub age: f32,
}

/// The reply of the node that coordinates a rate limit key to a [`UsageReport`]: the level of the
/// token bucket, and the reporting node's share of the limit (its lease).
#[derive(Clone, Copy, PartialEq, Debug, Encode, Decode)]
pub struct LeaseGrant {
    /// The tokens in the region's bucket for the rate limit key, after subtracting what the node
    /// has admitted up to `confirmed`; negative if the bucket is in debt.
    pub level: f32,
    /// The last [`UsageReport::admitted`] that the node which coordinates the rate limit key has
    /// received.
    pub confirmed: u32,
    pub lease: Lease,
    /// Whether the lease (the node's share of the rate limit) is in force now. If not, it comes
    /// into force once the key's owner is silent and the node has had to refuse the key.
    pub is_binding: bool,
}

/// The part of a rate limit that a node may admit without asking the node that coordinates the key
/// (its owner).
#[derive(Clone, Copy, PartialEq, Default, Debug, Encode, Decode)]
pub struct Lease {
    /// The tokens per second that the lease lets the node admit. This limit applies while the key's
    /// owner is silent.
    pub rate: f32,
    /// The fraction of the requested rate limit tokens that may be admitted, from 0 to 1. It
    /// replaces the lease's rate where a node's share would be less than about one token at a time.
    /// Zero if the rate applies.
    pub portion: f32,
}

/// A region's use of one rate limit key, as the key's owner reports it to the owners of the same
/// key in other regions.
#[derive(Clone, Copy, PartialEq, Debug, Encode, Decode)]
pub struct RegionReport {
    /// The rate limit tokens that the region has admitted for the key, as far as the node that
    /// coordinates the key there knows.
    pub admitted: f64,
    /// The rate limit tokens requested per second for the key in the region.
    pub demand: f32,
    /// The number of tokens in the key's bucket, as far as the reporting node knows. It is negative
    /// while the key is over its limit.
    pub level: f32,
    /// How many milliseconds ago the reporting node began to track this rate limit key for its
    /// region.
    pub age: u32,
}

/// Asks the node that coordinates a rate limit key (its owner) whether to admit a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct DecisionRequest {
    /// The number of tokens that the request takes from the rate limit's bucket.
    pub cost: u32,
    /// The time until the token bucket is full, in microseconds, as the requesting node last heard
    /// from the rate limit key's coordinating node. That may have been another node than now.
    pub time_to_full_us: u64,
}

/// The reply to a [`DecisionRequest`]: whether the owner of the rate limit key admits the request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct DecisionReply {
    /// The sequence number ([`ItemHeader::number`]) of the request for a rate limit decision that
    /// this reply answers.
    pub request_number: u32,
    /// Whether the node that coordinates the key has this rate limit. If not, the requesting node
    /// decides by itself.
    pub has_limit: bool,
    pub granted: bool,
    /// The time until the bucket is full, in microseconds.
    pub time_to_full_us: u64,
}

/// What a member has used of a quota, reported by itself or by another node that has learned it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct QuotaUsed {
    /// Identifies the quota's window: its start in seconds since 1970, times 2³¹, plus a number
    /// that encodes when the key was last reset within the window.
    pub window_start: u64,
    /// A hash of the member's name, combined with a number for its run.
    pub member: u64,
    pub used: u64,
}

/// The reply to [`QuotaUsed`]: the known usage of this member, and of all others together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct QuotaTotal {
    pub window_start: u64,
    pub member: u64,
    pub used: u64,
    pub others: u64,
}

/// Tells a node that an operator has reset the count of one key of a rate limit or quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct KeyReset {
    /// The quota's window after the reset, encoded as in [`QuotaUsed::window_start`]. For a
    /// rate, the time of the reset in milliseconds since 1970.
    pub stamp: u64,
}

/// What a member has used of one key of a quota, as stored on a node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct QuotaRow {
    pub header: ItemHeader,
    pub used: QuotaUsed,
}

/// The length of an encoded [`QuotaRow`] or [`RateRow`].
const ROW: usize = 24 + 24;

impl QuotaRow {
    /// The value of [`member`](QuotaUsed::member) in the stored quota rows that have this node's
    /// own usage, unless it counts that for each of its runs.
    pub const THIS_NODE: u64 = 0;

    /// Set in the [window start](QuotaUsed::window_start) of a stored quota row that has the usage
    /// of all other nodes together. A node that does not track each node's usage of a key knows
    /// only this sum. It includes the node's own usage if there is no row of [`Self::THIS_NODE`].
    pub const OTHER_NODES_FLAG: u64 = 1 << 63;

    /// Converts stored rows of quota usage for another node's disk. What this node stored about
    /// itself becomes usage of `member`. The sum of all other nodes is dropped, because it includes
    /// the node that gets the rows.
    pub fn for_other_node(rows: Vec<Self>, member: u64) -> Vec<Self> {
        let kept = rows
            .into_iter()
            .filter(|row| row.used.window_start & Self::OTHER_NODES_FLAG == 0);
        let moved = |Self { header, used }| Self {
            header,
            used: if used.member == Self::THIS_NODE {
                QuotaUsed { member, ..used }
            } else {
                used
            },
        };

        kept.map(moved).collect()
    }

    pub fn write_all(rows: &[Self]) -> Vec<u8> {
        write_rows(rows)
    }

    /// Decodes stored quota rows. Returns `None` for bytes that [`QuotaRow::write_all`] did not
    /// write.
    pub fn read_all(bytes: &[u8]) -> Option<Vec<Self>> {
        read_rows(bytes)
    }
}

/// What a node knows of one key of a rate limit, for a node that takes over from it. Amounts are
/// fractions of the burst, because the other node may have another one.
#[derive(Clone, Copy, PartialEq, Debug, Encode, Decode)]
pub struct RateRow {
    /// Its `number` is for how many more seconds the reset is remembered.
    pub header: ItemHeader,
    /// What is missing from the bucket, without `unreported`. Other nodes may know of it too.
    pub settled: f64,
    /// What the node has admitted without telling any other.
    pub unreported: f64,
    /// The stamp of the key's last reset; 0 for none.
    pub reset: u64,
}

impl RateRow {
    pub fn write_all(rows: &[Self]) -> Vec<u8> {
        write_rows(rows)
    }

    /// Returns `None` for bytes that [`RateRow::write_all`] did not write, and for amounts that are
    /// no fractions.
    pub fn read_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let is_fraction = |amount: f64| (0.0..=1.0).contains(&amount);
        let rows: Vec<Self> = read_rows(bytes)?;
        rows.iter()
            .all(|row| is_fraction(row.settled) && is_fraction(row.unreported))
            .then_some(rows)
    }
}

fn write_rows(rows: &[impl Encode]) -> Vec<u8> {
    let mut bytes = BytesMut::with_capacity(rows.len() * ROW);

    // Writing numbers of a fixed width to memory cannot fail.
    for row in rows {
        let _ = put(row, &mut bytes);
    }
    bytes.to_vec()
}

fn read_rows<T: Decode<()>>(bytes: &[u8]) -> Option<Vec<T>> {
    let (rows, rest) = bytes.as_chunks::<ROW>();
    if rest.is_empty() {
        rows.iter().map(|row| get(&mut &row[..]).ok()).collect()
    } else {
        None
    }
}

type ItemEncoding = Configuration<LittleEndian, Fixint, Limit<ITEM_BYTES_MAX>>;
const LAYOUT: ItemEncoding = bincode::config::standard()
    .with_little_endian()
    .with_fixed_int_encoding()
    .with_limit::<ITEM_BYTES_MAX>();

impl LimitMessage {
    /// The length of the message on the wire.
    pub fn size(&self) -> usize {
        1 + 2
            + self.from.len()
            + self.to.len()
            + 8
            + self.items.iter().map(|item| item.size()).sum::<usize>()
    }

    /// Encodes the message into a buffer. Skips items with invalid numbers: a peer would reject the
    /// whole message because of one of them, and close the link.
    pub(crate) fn write(&self, into: &mut BytesMut) -> Result<(), String> {
        into.put_u8(self.hops_left);
        for name in [&self.from, &self.to] {
            let length = u8::try_from(name.len())
                .ok()
                .filter(|length| usize::from(*length) <= NAME_MAX);
            into.put_u8(length.ok_or_else(|| format!("node name too long: {} bytes", name.len()))?);
            into.put_slice(name.as_bytes());
        }

        into.put_u64_le(self.incarnation);
        for item in self.items.iter().filter(|item| item.body.is_sound()) {
            item.write(into)?;
        }

        Ok(())
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<Self, String> {
        let mut rest = bytes;
        let hops_left = take(&mut rest, 1)?[0];
        let [from, to] = [name(&mut rest)?, name(&mut rest)?];
        let incarnation = take(&mut rest, 8)?;
        let incarnation = u64::from_le_bytes(
            incarnation
                .try_into()
                .map_err(|_| "the incarnation field must be 8 bytes")?,
        );

        let mut items = Vec::new();
        while !rest.is_empty() {
            items.push(LimitItem::read(&mut rest)?);
        }
        items.shrink_to_fit();

        Ok(Self {
            hops_left,
            from,
            to,
            incarnation,
            items,
        })
    }
}

impl LimitItem {
    pub fn size(&self) -> usize {
        25 + match self.body {
            ItemBody::UsageReport(..) => 29,
            ItemBody::LeaseGrant(_) => 17,
            ItemBody::LevelHint(_) => 4,
            ItemBody::RegionReport(..) => 28,
            ItemBody::DecisionRequest(_) => 12,
            ItemBody::DecisionReply(_) => 14,
            ItemBody::QuotaUsed(_) => 24,
            ItemBody::QuotaTotal(_) => 32,
            ItemBody::KeyReset(_) => 8,
            ItemBody::RegainedUsage(..) => 16,
        }
    }

    fn write(&self, into: &mut BytesMut) -> Result<(), String> {
        into.put_u8(self.body.kind());
        put(&self.header, into)?;

        match &self.body {
            ItemBody::UsageReport(terms, report) => {
                put(terms, into)?;
                put(report, into)
            }
            ItemBody::LeaseGrant(grant) => put(grant, into),
            ItemBody::LevelHint(level) => put(level, into),
            ItemBody::RegionReport(terms, report) => {
                put(terms, into)?;
                put(report, into)
            }
            ItemBody::DecisionRequest(request) => put(request, into),
            ItemBody::DecisionReply(reply) => put(reply, into),
            ItemBody::QuotaUsed(used) => put(used, into),
            ItemBody::QuotaTotal(sum) => put(sum, into),
            ItemBody::KeyReset(reset) => put(reset, into),
            ItemBody::RegainedUsage(terms, usage) => {
                put(terms, into)?;
                put(usage, into)
            }
        }
    }

    fn read(rest: &mut &[u8]) -> Result<Self, String> {
        let kind = take(rest, 1)?[0];
        let header = get(rest)?;
        let body = match kind {
            1 => ItemBody::UsageReport(get(rest)?, get(rest)?),
            2 => ItemBody::LeaseGrant(get(rest)?),
            3 => ItemBody::LevelHint(get(rest)?),
            4 => ItemBody::RegionReport(get(rest)?, get(rest)?),
            5 => ItemBody::DecisionRequest(get(rest)?),
            6 => ItemBody::DecisionReply(get(rest)?),
            7 => ItemBody::QuotaUsed(get(rest)?),
            8 => ItemBody::QuotaTotal(get(rest)?),
            9 => ItemBody::KeyReset(get(rest)?),
            10 => ItemBody::RegainedUsage(get(rest)?, get(rest)?),
            other => return Err(format!("unknown item kind {other}")),
        };

        if body.is_sound() {
            Ok(Self { header, body })
        } else {
            Err(format!("item of kind {kind} contains out-of-range values"))
        }
    }
}

impl ItemBody {
    pub fn kind(&self) -> u8 {
        match self {
            Self::UsageReport(..) => 1,
            Self::LeaseGrant(_) => 2,
            Self::LevelHint(_) => 3,
            Self::RegionReport(..) => 4,
            Self::DecisionRequest(_) => 5,
            Self::DecisionReply(_) => 6,
            Self::QuotaUsed(_) => 7,
            Self::QuotaTotal(_) => 8,
            Self::KeyReset(_) => 9,
            Self::RegainedUsage(..) => 10,
        }
    }

    /// The first of the [protocols](crate::PROTOCOLS) that has this item. A node with an older one
    /// closes the link on which it gets the item, even if it only has to forward it.
    pub fn first_protocol(&self) -> u32 {
        match self {
            Self::RegainedUsage(..) => 3,
            _ => 1,
        }
    }

    /// Whether the item has the usage or the level of a rate limit key, which a reset outdates.
    pub fn is_about_rate(&self) -> bool {
        matches!(
            self,
            Self::UsageReport(..)
                | Self::LeaseGrant(_)
                | Self::LevelHint(_)
                | Self::RegionReport(..)
                | Self::RegainedUsage(..)
        )
    }

    /// Whether the numbers of this item of a rate limit message are in the range that a correct
    /// node sends.
    fn is_sound(&self) -> bool {
        let amount = |number: f32| number.is_finite() && number >= 0.0;
        let terms = |terms: &LimitTerms| {
            amount(terms.rate) && terms.rate > 0.0 && terms.burst.is_finite() && terms.burst >= 1.0
        };

        match self {
            Self::UsageReport(agreed, report) => {
                terms(agreed)
                    && amount(report.demand)
                    && amount(report.lease_rate)
                    && report.tokens_left.is_finite()
            }
            Self::LeaseGrant(LeaseGrant { level, lease, .. }) => {
                level.is_finite() && amount(lease.rate) && (0.0..=1.0).contains(&lease.portion)
            }
            Self::LevelHint(level) => level.is_finite(),
            Self::RegionReport(agreed, report) => {
                let admitted = report.admitted.is_finite() && report.admitted >= 0.0;
                terms(agreed) && admitted && amount(report.demand) && report.level.is_finite()
            }
            Self::RegainedUsage(agreed, usage) => {
                terms(agreed) && amount(usage.tokens) && amount(usage.age)
            }
            Self::DecisionRequest(request) => request.cost > 0,
            // The bound keeps sums over thousands of members from overflowing.
            Self::QuotaUsed(used) => used.used <= QUOTA_USED_MAX,
            Self::QuotaTotal(sum) => sum.used <= QUOTA_USED_MAX && sum.others <= QUOTA_USED_MAX,
            Self::DecisionReply(_) | Self::KeyReset(_) => true,
        }
    }
}

fn put(value: &impl Encode, into: &mut BytesMut) -> Result<(), String> {
    let written = bincode::encode_into_std_write(value, &mut into.writer(), LAYOUT);
    written.map(|_| ()).map_err(|error| error.to_string())
}

fn get<T: Decode<()>>(rest: &mut &[u8]) -> Result<T, String> {
    let (value, length) =
        bincode::decode_from_slice(rest, LAYOUT).map_err(|_| "the last item is truncated")?;
    *rest = &rest[length..];
    Ok(value)
}

fn take<'a>(rest: &mut &'a [u8], length: usize) -> Result<&'a [u8], String> {
    let (taken, left) = rest
        .split_at_checked(length)
        .ok_or("the message is truncated")?;
    *rest = left;
    Ok(taken)
}

fn name(rest: &mut &[u8]) -> Result<String, String> {
    let length = usize::from(take(rest, 1)?[0]);
    if length > NAME_MAX {
        return Err(format!("node name too long: {length} bytes"));
    }
    let name =
        std::str::from_utf8(take(rest, length)?).map_err(|_| "node name is not valid UTF-8")?;
    Ok(name.to_owned())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    const TERMS: LimitTerms = LimitTerms {
        rate: 100.0,
        burst: 20.0,
    };

    fn body(kind: u8, [a, b, c]: [f32; 3], [n, m]: [u32; 2], flag: bool) -> ItemBody {
        let terms = LimitTerms {
            rate: a.abs() + 1.0,
            burst: b.abs() + 1.0,
        };

        match kind {
            1 => ItemBody::UsageReport(
                terms,
                UsageReport {
                    admitted: n,
                    demand: a.abs(),
                    tokens_left: b,
                    lease_rate: c.abs(),
                    confirmed: m,
                    refused: flag,
                },
            ),
            2 => ItemBody::LeaseGrant(LeaseGrant {
                level: a,
                confirmed: n,
                lease: Lease {
                    rate: b.abs(),
                    portion: c.abs() % 1.0,
                },
                is_binding: flag,
            }),
            3 => ItemBody::LevelHint(a),
            4 => ItemBody::DecisionRequest(DecisionRequest {
                cost: n.max(1),
                time_to_full_us: m.into(),
            }),
            5 => ItemBody::DecisionReply(DecisionReply {
                request_number: n,
                has_limit: !flag,
                granted: flag,
                time_to_full_us: m.into(),
            }),
            7 => ItemBody::QuotaUsed(QuotaUsed {
                window_start: n.into(),
                member: m.into(),
                used: u64::from(n) << 8,
            }),
            8 => ItemBody::QuotaTotal(QuotaTotal {
                window_start: n.into(),
                member: m.into(),
                used: m.into(),
                others: n.into(),
            }),
            9 => ItemBody::KeyReset(KeyReset { stamp: n.into() }),
            10 => ItemBody::RegainedUsage(
                terms,
                RegainedUsage {
                    tokens: a.abs(),
                    age: c.abs(),
                },
            ),
            _ => ItemBody::RegionReport(
                terms,
                RegionReport {
                    admitted: f64::from(n),
                    demand: a.abs(),
                    level: b,
                    age: m,
                },
            ),
        }
    }

    fn written(message: &LimitMessage) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        message.write(&mut bytes).expect("names are short");
        bytes.to_vec()
    }

    /// Pins the wire encoding of a rate limit message, which has to be the same in every release.
    #[test]
    fn an_item_has_these_bytes_in_every_release() {
        let header = ItemHeader {
            key: 0x0102,
            check: 3,
            limit: 4,
            number: 5,
        };

        let report = UsageReport {
            admitted: 7,
            demand: 1.0,
            tokens_left: -2.0,
            lease_rate: 0.0,
            confirmed: 6,
            refused: true,
        };
        let message = LimitMessage {
            hops_left: 2,
            from: "a".into(),
            to: "bc".into(),
            incarnation: 9,
            items: vec![
                LimitItem {
                    header,
                    body: ItemBody::UsageReport(TERMS, report),
                },
                LimitItem {
                    header,
                    body: ItemBody::LevelHint(0.5),
                },
            ],
        };

        let header = [
            2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0,
        ];
        let expected = [
            &[2, 1, b'a', 2, b'b', b'c', 9, 0, 0, 0, 0, 0, 0, 0, 1][..],
            &header,
            &[0, 0, 0xc8, 0x42, 0, 0, 0xa0, 0x41],
            &[
                7, 0, 0, 0, 0, 0, 0x80, 0x3f, 0, 0, 0, 0xc0, 0, 0, 0, 0, 6, 0, 0, 0, 1,
            ],
            &[3],
            &header,
            &[0, 0, 0, 0x3f],
        ];
        assert_eq!(written(&message), expected.concat());
        assert_eq!(LimitMessage::read(&expected.concat()), Ok(message));
    }

    #[test]
    fn invalid_numbers_are_neither_sent_nor_accepted() {
        let header = ItemHeader {
            key: 1,
            check: 1,
            limit: 1,
            number: 1,
        };

        for body in [
            ItemBody::LevelHint(f32::NAN),
            ItemBody::RegionReport(
                LimitTerms { rate: 0.0, ..TERMS },
                RegionReport {
                    admitted: 1.0,
                    demand: 1.0,
                    level: 1.0,
                    age: 0,
                },
            ),
            ItemBody::RegionReport(
                TERMS,
                RegionReport {
                    admitted: f64::INFINITY,
                    demand: 1.0,
                    level: 1.0,
                    age: 0,
                },
            ),
            ItemBody::UsageReport(
                TERMS,
                UsageReport {
                    admitted: 0,
                    demand: -1.0,
                    tokens_left: 0.0,
                    lease_rate: 0.0,
                    confirmed: 0,
                    refused: false,
                },
            ),
            ItemBody::LeaseGrant(LeaseGrant {
                level: 0.0,
                confirmed: 0,
                lease: Lease {
                    rate: 1.0,
                    portion: 1.5,
                },
                is_binding: true,
            }),
            ItemBody::QuotaUsed(QuotaUsed {
                window_start: 0,
                member: 0,
                used: u64::MAX,
            }),
            ItemBody::QuotaTotal(QuotaTotal {
                window_start: 0,
                member: 0,
                used: 0,
                others: QUOTA_USED_MAX + 1,
            }),
        ] {
            let message = LimitMessage {
                items: vec![LimitItem { header, body }],
                ..LimitMessage::default()
            };
            assert_eq!(
                written(&message),
                written(&LimitMessage::default()),
                "{body:?}"
            );

            let mut bytes = BytesMut::from(&written(&LimitMessage::default())[..]);
            message.items[0]
                .write(&mut bytes)
                .expect("it can be written");
            assert!(LimitMessage::read(&bytes).is_err(), "{body:?}");
        }
    }

    #[test]
    fn rows_are_read_as_they_were_written() {
        let row = |key| QuotaRow {
            header: ItemHeader {
                key,
                check: 1,
                limit: 2,
                number: 0,
            },
            used: QuotaUsed {
                window_start: 3,
                member: 4,
                used: 5,
            },
        };

        let rows = [row(1), row(2)];
        let mut bytes = QuotaRow::write_all(&rows);
        assert_eq!(QuotaRow::read_all(&bytes).as_deref(), Some(&rows[..]));

        bytes.pop();
        assert_eq!(QuotaRow::read_all(&bytes), None);
        assert_eq!(QuotaRow::read_all(&[]), Some(Vec::new()));
    }

    pub(crate) fn messages() -> impl Strategy<Value = LimitMessage> {
        let numbers = (vec(-1e9..1e9_f32, 3), any::<[u32; 2]>(), any::<bool>());
        let item = (1..=10_u8, numbers, any::<(u64, u32, u64, u32)>()).prop_map(
            |(kind, (floats, ints, flag), (key, check, limit, number))| LimitItem {
                header: ItemHeader {
                    key,
                    check,
                    limit,
                    number,
                },
                body: body(kind, [floats[0], floats[1], floats[2]], ints, flag),
            },
        );

        (
            "[a-z]{0,63}",
            "[a-z]{0,63}",
            any::<(u8, u64)>(),
            vec(item, 0..40),
        )
            .prop_map(|(from, to, (hops_left, incarnation), items)| LimitMessage {
                hops_left,
                from,
                to,
                incarnation,
                items,
            })
    }

    proptest! {
        #[test]
        fn messages_are_read_as_written_and_have_the_announced_size(message in messages()) {
            let bytes = written(&message);
            prop_assert_eq!(bytes.len(), message.size());
            prop_assert!(
                message
                    .items
                    .iter()
                    .all(|item| item.size() <= ITEM_BYTES_MAX)
            );
            prop_assert_eq!(LimitMessage::read(&bytes), Ok(message));
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in vec(any::<u8>(), 0..400)) {
            if let Ok(message) = LimitMessage::read(&bytes) {
                prop_assert_eq!(message.size(), bytes.len());
            }
        }
    }
}
