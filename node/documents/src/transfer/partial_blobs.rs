//! The beginnings of blobs whose transfer is under way or was interrupted.

use super::Piece;
use bytes::{Bytes, BytesMut};
use cluster::documents::BlobId;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The most bytes that are kept. Beyond that, the blob that has waited longest for its next piece
/// is dropped.
const BYTES_MAX: usize = 256 << 20;
const BLOBS_MAX: usize = 1_024;

/// How long the beginning of a blob is kept after its last piece.
const KEPT_FOR: Duration = Duration::from_secs(10 * 60);

#[derive(Default)]
pub(crate) struct PartialBlobs(BTreeMap<BlobId, PartialBlob>);

struct PartialBlob {
    bytes: BytesMut,
    last_piece_at: Instant,
}

impl PartialBlobs {
    /// The offset at which the transfer of a blob continues.
    pub(super) fn length(&self, id: BlobId) -> usize {
        self.0.get(&id).map_or(0, |blob| blob.bytes.len())
    }

    /// Adds a piece that begins at `offset`, and returns the blob if it is complete. Two transfers
    /// of one blob may bring the same bytes.
    pub(super) fn add(&mut self, piece: &Piece, offset: usize, now: Instant) -> Option<Bytes> {
        // The piece is ignored if it would leave a gap, or ends before what has arrived already.
        let overlap = self.length(piece.id).checked_sub(offset)?;
        let new_bytes = piece.bytes.get(overlap..)?;

        let mut bytes = self
            .0
            .remove(&piece.id)
            .map(|blob| blob.bytes)
            .unwrap_or_default();
        bytes.extend_from_slice(new_bytes);
        if bytes.len() >= piece.length {
            return Some(bytes.freeze());
        }

        while !self.has_room_for(bytes.len()) {
            let (&oldest, _) = self.0.iter().min_by_key(|(_, blob)| blob.last_piece_at)?;
            self.0.remove(&oldest);
        }

        self.0.insert(
            piece.id,
            PartialBlob {
                bytes,
                last_piece_at: now,
            },
        );
        None
    }

    fn has_room_for(&self, length: usize) -> bool {
        let used: usize = self.0.values().map(|blob| blob.bytes.len()).sum();
        self.0.len() < BLOBS_MAX && used + length <= BYTES_MAX
    }

    pub(super) fn last_progress(&self) -> Option<Instant> {
        self.0.values().map(|blob| blob.last_piece_at).max()
    }

    pub(crate) fn forget_old(&mut self, now: Instant) {
        self.0.retain(|_, blob| now < blob.last_piece_at + KEPT_FOR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::World as _;

    #[test]
    fn pieces_that_overlap_repeat_or_leave_a_gap_give_the_same_blob() {
        let now = real_world::RealWorld::new().now();
        let blob = Bytes::from_static(b"0123456789");
        let id = BlobId::from_bytes(&blob);
        let mut partial = PartialBlobs::default();
        let piece = |from, to| Piece {
            id,
            length: blob.len(),
            bytes: blob.slice(from..to),
        };

        for (from, to, continues_at) in [(0, 4, 4), (0, 2, 4), (6, 10, 4), (2, 7, 7)] {
            assert_eq!(
                (partial.add(&piece(from, to), from, now), partial.length(id)),
                (None, continues_at)
            );
        }

        assert_eq!(
            (partial.add(&piece(7, 10), 7, now), partial.last_progress()),
            (Some(blob.clone()), None)
        );
    }
}
