//! The peers that were stored on disk when this node started, and what has become of them.

use super::departed_peers::DepartedPeers;
use cluster::{lock, remembered_peers::RememberedPeers, store::KnownPeer};
use std::{
    sync::{Mutex, MutexGuard},
    time::Instant,
};

pub(super) struct EarlierPeers {
    count: usize,
    loaded_at: Instant,
    remembered: Mutex<RememberedPeers>,
    departed: Mutex<DepartedPeers>,
}

impl EarlierPeers {
    pub(super) fn new(stored: Vec<KnownPeer>, now: Instant) -> Self {
        Self {
            count: stored.len(),
            loaded_at: now,
            remembered: Mutex::new(RememberedPeers::new(stored, now)),
            departed: Mutex::default(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// When the node has started.
    pub(super) fn loaded_at(&self) -> Instant {
        self.loaded_at
    }

    /// Those that the node still expects.
    pub(super) fn remembered(&self) -> MutexGuard<'_, RememberedPeers> {
        lock(&self.remembered)
    }

    /// Those that have left the cluster or were removed, and whose addresses are no longer tried.
    pub(super) fn departed(&self) -> MutexGuard<'_, DepartedPeers> {
        lock(&self.departed)
    }
}
