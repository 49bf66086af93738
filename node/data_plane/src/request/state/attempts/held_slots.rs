//! The slots of concurrency limits that a request holds until it ends.

use actors::limiter::{KeyHash, Slot};
use live::snapshot::LiveRoute;
use smallvec::SmallVec;

/// The slots that one request holds in concurrency limits. Dropping them gives them back. Most
/// requests hold none, and then nothing is allocated.
#[derive(Default)]
pub(crate) struct HeldSlots(pub(crate) Option<Box<SmallVec<HeldSlot, 2>>>);

pub(crate) struct HeldSlot {
    /// The index of the limit among the route's concurrency limits.
    pub(crate) limit_index: usize,
    pub(crate) key: KeyHash,
    /// Gives the slot back when it is dropped.
    pub(crate) _place: Slot,
}

impl HeldSlots {
    /// Counts the request as granted by its concurrency limits, now that no later step has refused
    /// it, and moves the held slots out of `self`.
    #[inline]
    pub(crate) fn confirm(&mut self, live: &LiveRoute) -> Self {
        if let Some(slots) = &self.0 {
            let is_granted = true;
            for held in slots.iter() {
                live.concurrent_limits[held.limit_index]
                    .policy
                    .count_decision(held.key, is_granted);
            }
        }

        std::mem::take(self)
    }
}
