//! The revision that a node serves, behind one atomic pointer.

use super::snapshot::Snapshot;
use arc_swap::{ArcSwap, Guard};
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) struct CurrentSnapshot {
    snapshot: ArcSwap<Snapshot>,
    changes: watch::Sender<()>,
}

impl CurrentSnapshot {
    pub(crate) fn new(first: Arc<Snapshot>) -> Self {
        Self { snapshot: ArcSwap::new(first), changes: watch::Sender::new(()) }
    }

    /// For a short look. What waits takes [`CurrentSnapshot::load_full`].
    pub(crate) fn load(&self) -> Guard<Arc<Snapshot>> {
        self.snapshot.load()
    }

    pub(crate) fn load_full(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    /// Makes another revision serve, and returns the previous one.
    pub(crate) fn replace(&self, next: Arc<Snapshot>) -> Arc<Snapshot> {
        let previous = self.snapshot.swap(next);
        self.changes.send_replace(());
        previous
    }

    /// Changes when another revision serves.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}
