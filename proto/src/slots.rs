//! Items that nodes exchange about concurrency limits, sent as
//! [`Frame::Slots`](crate::frame::Frame::Slots).
//!
//! Each item names its sender and its recipient, so that a node which forwards between regions can
//! put those of many nodes into one frame.
//!
//! | bytes | content |
//! |---|---|
//! | 8, 8 | hashes of the names of the sender and the recipient |
//! | 8, 4 | the hash of the key |
//! | 1 | the kind; items of an unknown kind are skipped |
//! | 1 | how many more times the item may be forwarded |
//! | 1, 1 | whether the key is divided, and a reserved byte |
//! | 8 × 4 | the numbers of the body, and zeros after them |
//!
//! All numbers are little-endian. `cluster::limits::slot_account` defines what they mean.

use bytes::{Buf as _, BufMut as _, BytesMut};

pub const ITEM_BYTES: usize = 64;

/// The most items about concurrency limits in one frame.
pub const ITEMS_MAX: usize = 1_024;

/// The value of a node's share of a concurrency limit which means that only the limit itself
/// restricts the node.
pub const UNRESTRICTED: u32 = u32::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotItem {
    pub from: u64,
    pub to: u64,
    pub hops_left: u8,
    /// Identifies a key of a concurrency limit by two parts of a hash of the limit's name and the
    /// key's values.
    pub key: (u64, u32),
    pub body: SlotBody,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotBody {
    /// Announces that the sender enforces concurrency limits, and may coordinate (own) their keys.
    /// The item's key has no meaning.
    Presence,
    Report(SlotReport),
    Grant(SlotGrant),
}

/// A node's use of one key of a concurrency limit, as reported to the node that coordinates the key
/// (its owner).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SlotReport {
    /// The concurrency limit that applied to the node's last request for this key; 0 if it had
    /// none.
    pub limit: u32,
    /// The number of the node's requests in flight for this key of the concurrency limit.
    pub held: u32,
    /// The number of the node's requests in flight under the concurrency limit that will likely
    /// still be running when other nodes learn of them.
    pub lasting: u32,
    /// The most slots of the concurrency limit that the node could have used lately.
    pub wanted: u32,
    /// The number of requests that the node has admitted since its previous report.
    pub admitted: u32,
    pub refused: u32,
    /// The share of the concurrency limit that is in force at the reporting node. Its `number` is 0
    /// if it was granted by another node than the one that coordinates the key now (its owner).
    pub grant: SlotGrant,
}

/// The share of a concurrency limit that the node which coordinates a key (its owner) grants to one
/// node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotGrant {
    /// The node's share of the concurrency limit: it admits a request while it has fewer than this
    /// in flight.
    pub share: u32,
    /// Identifies this grant of a node's share of a concurrency limit. It changes whenever the
    /// share rises.
    pub number: u32,
    /// Whether the slots of the concurrency limit are divided among the nodes, so that no other
    /// node may use this share.
    pub is_divided: bool,
}

impl Default for SlotGrant {
    fn default() -> Self {
        Self {
            share: UNRESTRICTED,
            number: 0,
            is_divided: false,
        }
    }
}

impl SlotItem {
    pub(crate) fn write(&self, into: &mut BytesMut) {
        let (kind, report) = match self.body {
            SlotBody::Presence => (1, SlotReport::default()),
            SlotBody::Report(report) => (2, report),
            SlotBody::Grant(grant) => (
                3,
                SlotReport {
                    grant,
                    ..SlotReport::default()
                },
            ),
        };

        let SlotReport {
            limit,
            held,
            lasting,
            wanted,
            admitted,
            refused,
            grant,
        } = report;

        [self.from, self.to, self.key.0]
            .into_iter()
            .for_each(|number| into.put_u64_le(number));
        into.put_u32_le(self.key.1);
        into.put_slice(&[kind, self.hops_left, grant.is_divided.into(), 0]);

        [
            grant.share,
            grant.number,
            limit,
            held,
            lasting,
            wanted,
            admitted,
            refused,
        ]
        .into_iter()
        .for_each(|number| into.put_u32_le(number));
    }

    /// Decodes the items about concurrency limits in a frame. Returns `None` if the last item is
    /// incomplete.
    pub(crate) fn read_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let (whole, rest) = bytes.as_chunks::<ITEM_BYTES>();
        let mut items = Vec::with_capacity(whole.len());
        items.extend(whole.iter().filter_map(Self::read));
        rest.is_empty().then_some(items)
    }

    fn read(bytes: &[u8; ITEM_BYTES]) -> Option<Self> {
        let mut rest = &bytes[..];
        let (from, to, key) = (
            rest.get_u64_le(),
            rest.get_u64_le(),
            (rest.get_u64_le(), rest.get_u32_le()),
        );
        let [kind, hops_left, is_divided, _] = rest.get_u32_le().to_le_bytes();

        let [
            share,
            number,
            limit,
            held,
            lasting,
            wanted,
            admitted,
            refused,
        ] = std::array::from_fn(|_| rest.get_u32_le());

        let grant = SlotGrant {
            share,
            number,
            is_divided: is_divided != 0,
        };
        let body = match kind {
            1 => SlotBody::Presence,
            2 => SlotBody::Report(SlotReport {
                limit,
                held,
                lasting,
                wanted,
                admitted,
                refused,
                grant,
            }),
            3 => SlotBody::Grant(grant),
            _ => return None,
        };

        Some(Self {
            from,
            to,
            hops_left,
            key,
            body,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRANT: SlotGrant = SlotGrant {
        share: 6,
        number: 7,
        is_divided: true,
    };
    const REPORT: SlotReport = SlotReport {
        limit: 8,
        held: 9,
        lasting: 10,
        wanted: 11,
        admitted: 12,
        refused: 13,
        grant: GRANT,
    };

    fn written(bodies: &[SlotBody]) -> (Vec<SlotItem>, BytesMut) {
        let items: Vec<_> = bodies
            .iter()
            .map(|body| SlotItem {
                from: 1,
                to: 2,
                hops_left: 5,
                key: (3, 4),
                body: *body,
            })
            .collect();

        let mut bytes = BytesMut::new();
        items.iter().for_each(|item| item.write(&mut bytes));

        (items, bytes)
    }

    #[test]
    fn a_report_has_these_bytes_in_every_release() {
        let words = [
            1_u32, 0, 2, 0, 3, 0, 4, 0x01_05_02, 6, 7, 8, 9, 10, 11, 12, 13,
        ];
        assert_eq!(
            written(&[SlotBody::Report(REPORT)]).1[..],
            words.map(u32::to_le_bytes).concat()
        );
    }

    #[test]
    fn items_are_read_as_written_and_unknown_kinds_are_skipped() {
        let (items, mut bytes) = written(&[
            SlotBody::Presence,
            SlotBody::Report(REPORT),
            SlotBody::Grant(GRANT),
        ]);
        assert_eq!(SlotItem::read_all(&bytes).as_ref(), Some(&items));
        assert_eq!(SlotItem::read_all(&bytes[1..]), None);

        bytes[28] = 99;
        assert_eq!(SlotItem::read_all(&bytes).as_deref(), Some(&items[1..]));
    }
}
