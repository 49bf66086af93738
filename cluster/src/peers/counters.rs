//! Counters of all links of a node, for its metrics.

use proto::{Reason, frame::FrameKind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use strum::{EnumCount, VariantArray};

#[derive(Debug, Default)]
pub struct PeerCounters {
    pub received: FrameCounters,
    pub sent: FrameCounters,
    /// Links refused by this node and by peers, by [`Reason`].
    pub refused: RefusalCounters,
    pub refused_to_us: RefusalCounters,
    /// Frames of kinds that this build does not know.
    pub skipped: AtomicU64,
    /// Frames that were not sent, because newer ones replaced them or there was no room.
    pub dropped: AtomicU64,
    /// Malformed and unexpected frames. Each of them ended its link.
    pub malformed: AtomicU64,
    /// Received heartbeats that echo a time which this node has never sent.
    pub implausible_beats: AtomicU64,
    /// Reads that were delayed because the peer sent too fast.
    pub throttled: AtomicU64,
    /// Peer connections that were closed at once because too many were in the same stage of setup,
    /// such as the handshake.
    pub rejected_connections: AtomicU64,
    /// Connections that ended before the peer was identified.
    pub unfinished_handshakes: AtomicU64,
    /// Attempts to dial that reached no peer.
    pub failed_dials: AtomicU64,
    pub linked: AtomicU64,
    pub lost: AtomicU64,
}

/// Counts the frames and bytes of peer links, by kind of frame.
#[derive(Debug, Default)]
pub struct FrameCounters {
    kinds: [(AtomicU64, AtomicU64); FrameKind::COUNT],
}

impl FrameCounters {
    pub fn add(&self, kind: FrameKind, bytes: usize) {
        let (frames, sum) = &self.kinds[kind as usize];
        frames.fetch_add(1, Relaxed);
        sum.fetch_add(bytes as u64, Relaxed);
    }

    pub fn frames(&self, kind: FrameKind) -> u64 {
        self.kinds[kind as usize].0.load(Relaxed)
    }

    pub fn bytes(&self, kind: FrameKind) -> u64 {
        self.kinds[kind as usize].1.load(Relaxed)
    }

    pub fn total(&self) -> (u64, u64) {
        FrameKind::VARIANTS
            .iter()
            .copied()
            .fold((0, 0), |(frames, bytes), kind| {
                (frames + self.frames(kind), bytes + self.bytes(kind))
            })
    }
}

/// Counts refused links, with one counter for each reason.
#[derive(Debug, Default)]
pub struct RefusalCounters([AtomicU64; Reason::COUNT]);

impl RefusalCounters {
    pub fn add(&self, reason: Reason) {
        self.0[reason as usize].fetch_add(1, Relaxed);
    }

    pub fn get(&self, reason: Reason) -> u64 {
        self.0[reason as usize].load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_and_every_kind_has_its_own_counter() {
        for (n, reason) in Reason::VARIANTS.iter().copied().enumerate() {
            assert_eq!(reason as usize, n);
            assert_eq!(Reason::try_from(n as i32), Ok(reason));
        }

        assert!(
            Reason::try_from(Reason::COUNT as i32).is_err(),
            "a reason is missing in the table"
        );

        for (n, kind) in FrameKind::VARIANTS.iter().copied().enumerate() {
            assert_eq!(kind as usize, n);
        }
    }
}
