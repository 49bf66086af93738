//! Items between nodes about limits on requests at once, sent as [`Frame::Places`](crate::frame::Frame::Places).
//!
//! Each item names its sender and its recipient, so that a node which forwards between regions can put those of many nodes into one frame.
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
//! All numbers are little-endian. `cluster::limits::place_account` defines what they mean.

use bytes::{Buf as _, BufMut as _, BytesMut};

pub const ITEM_BYTES: usize = 64;

/// The most items in one frame.
pub const ITEMS_MAX: usize = 1_024;

/// The share of a node that only the limit itself restricts.
pub const UNRESTRICTED: u32 = u32::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlaceItem {
    pub from: u64,
    pub to: u64,
    pub hops_left: u8,
    /// Two parts of a hash of the limit's name and the key's values.
    pub key: (u64, u32),
    pub body: PlaceBody,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlaceBody {
    /// The sender counts requests at once, and may own keys. The item's key has no meaning.
    Presence,
    Report(PlaceReport),
    Grant(PlaceGrant),
}

/// What a node reports to the owner of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PlaceReport {
    /// The limit of the node's last request; 0 if it had none.
    pub limit: u32,
    /// Requests in flight.
    pub held: u32,
    /// Those of them that are likely to be in flight still when other nodes learn of them.
    pub lasting: u32,
    /// The most places that the node could have used lately.
    pub wanted: u32,
    /// Requests since the previous report.
    pub admitted: u32,
    pub refused: u32,
    /// The grant in force. Its number is 0 if it came from another owner.
    pub grant: PlaceGrant,
}

/// What the owner of a key allows one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlaceGrant {
    /// The node admits a request while it has fewer than this in flight.
    pub share: u32,
    /// Changes whenever the share rises.
    pub number: u32,
    /// Whether the places are divided, so that no other node may use this share.
    pub is_divided: bool,
}

impl Default for PlaceGrant {
    fn default() -> Self {
        Self { share: UNRESTRICTED, number: 0, is_divided: false }
    }
}

impl PlaceItem {
    pub(crate) fn write(&self, into: &mut BytesMut) {
        let (kind, report) = match self.body {
            PlaceBody::Presence => (1, PlaceReport::default()),
            PlaceBody::Report(report) => (2, report),
            PlaceBody::Grant(grant) => (3, PlaceReport { grant, ..PlaceReport::default() }),
        };
        let PlaceReport { limit, held, lasting, wanted, admitted, refused, grant } = report;
        [self.from, self.to, self.key.0].into_iter().for_each(|number| into.put_u64_le(number));
        into.put_u32_le(self.key.1);
        into.put_slice(&[kind, self.hops_left, grant.is_divided.into(), 0]);
        [grant.share, grant.number, limit, held, lasting, wanted, admitted, refused].into_iter().for_each(|number| into.put_u32_le(number));
    }

    /// Returns `None` if the last item is incomplete.
    pub(crate) fn read_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let (whole, rest) = bytes.as_chunks::<ITEM_BYTES>();
        let mut items = Vec::with_capacity(whole.len());
        items.extend(whole.iter().filter_map(Self::read));
        rest.is_empty().then_some(items)
    }

    fn read(bytes: &[u8; ITEM_BYTES]) -> Option<Self> {
        let mut rest = &bytes[..];
        let (from, to, key) = (rest.get_u64_le(), rest.get_u64_le(), (rest.get_u64_le(), rest.get_u32_le()));
        let [kind, hops_left, is_divided, _] = rest.get_u32_le().to_le_bytes();
        let [share, number, limit, held, lasting, wanted, admitted, refused] = std::array::from_fn(|_| rest.get_u32_le());
        let grant = PlaceGrant { share, number, is_divided: is_divided != 0 };
        let body = match kind {
            1 => PlaceBody::Presence,
            2 => PlaceBody::Report(PlaceReport { limit, held, lasting, wanted, admitted, refused, grant }),
            3 => PlaceBody::Grant(grant),
            _ => return None,
        };
        Some(Self { from, to, hops_left, key, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRANT: PlaceGrant = PlaceGrant { share: 6, number: 7, is_divided: true };
    const REPORT: PlaceReport = PlaceReport { limit: 8, held: 9, lasting: 10, wanted: 11, admitted: 12, refused: 13, grant: GRANT };

    fn written(bodies: &[PlaceBody]) -> (Vec<PlaceItem>, BytesMut) {
        let items: Vec<_> = bodies.iter().map(|body| PlaceItem { from: 1, to: 2, hops_left: 5, key: (3, 4), body: *body }).collect();
        let mut bytes = BytesMut::new();
        items.iter().for_each(|item| item.write(&mut bytes));
        (items, bytes)
    }

    #[test]
    fn a_report_has_these_bytes_in_every_release() {
        let words = [1_u32, 0, 2, 0, 3, 0, 4, 0x01_05_02, 6, 7, 8, 9, 10, 11, 12, 13];
        assert_eq!(written(&[PlaceBody::Report(REPORT)]).1[..], words.map(u32::to_le_bytes).concat());
    }

    #[test]
    fn items_are_read_as_written_and_unknown_kinds_are_skipped() {
        let (items, mut bytes) = written(&[PlaceBody::Presence, PlaceBody::Report(REPORT), PlaceBody::Grant(GRANT)]);
        assert_eq!(PlaceItem::read_all(&bytes).as_ref(), Some(&items));
        assert_eq!(PlaceItem::read_all(&bytes[1..]), None);
        bytes[28] = 99;
        assert_eq!(PlaceItem::read_all(&bytes).as_deref(), Some(&items[1..]));
    }
}
