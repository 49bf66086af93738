//! The share of an endpoint's recent responses that were refusals (4xx).
//!
//! A refusal takes no work, so an endpoint that refuses looks fast and idle to a balancer. Refusals
//! that callers cause are spread evenly, so only the difference between two endpoints counts.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

const ALL: u32 = 1 << 16;

/// Each response has a weight of one in this many in the moving average of an endpoint's share of
/// 4xx responses.
const RESPONSES: u32 = 16;

/// The least difference between two endpoints' shares of 4xx responses that is not treated as
/// noise. Five 4xx in a row exceed it.
const MARGIN: u32 = ALL / 4;

/// The recent share of an endpoint's responses that were 4xx, in parts of [`ALL`]. Of concurrent
/// updates one may be lost.
#[derive(Debug, Default)]
pub(super) struct RefusalShare(AtomicU32);

impl RefusalShare {
    /// Adds a response to the moving average of the endpoint's share of refusals (4xx). It writes
    /// nothing while the share stays zero.
    #[inline]
    pub(super) fn count(&self, is_refusal: bool) {
        let share = self.0.load(Relaxed);
        if is_refusal {
            self.0.store(share + (ALL - share) / RESPONSES, Relaxed);
        } else if share != 0 {
            self.0.store(share - share.div_ceil(RESPONSES), Relaxed);
        }
    }

    #[inline]
    pub(super) fn exceeds(&self, other: &Self) -> bool {
        self.0.load(Relaxed) > other.0.load(Relaxed) + MARGIN
    }
}
