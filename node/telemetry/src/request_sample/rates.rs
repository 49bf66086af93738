//! Decides which share of each route's requests is sampled. At sampling level `n`, one in 2ⁿ
//! requests is sampled.
//!
//! The node has a counter, called its debt, that rises with each sampled request and falls over
//! time. While the debt is small, all requests are sampled. Beyond that, each route gets its own
//! debt, and its level rises with that debt. A flood on one route therefore adds only a few samples
//! each time the traffic doubles, and does not affect other routes. If very many routes are in use,
//! the node's debt grows further and sets a minimum level for all routes.
//!
//! The level is fixed before the random choice is made, so weighting a request by 2ⁿ gives an
//! unbiased estimate even when levels change.

use cluster::stable_hash;
use std::collections::BTreeMap;

/// The node samples all requests while its sampling debt is at most this; beyond it, the rates of
/// individual routes are lowered. The debt is a counter that rises with each sampled request and
/// falls every second.
const NODE_BURST: u32 = 500;

/// The sampling rate of all routes is lowered once the node's sampling debt exceeds this. The debt
/// is a counter that rises with each sampled request and falls every second.
const NODE_DEBT_TOLERATED: u32 = 1_500;

/// How much the node's sampling debt, a counter that rises with each sampled request, falls per
/// second. `BUSY_ROUTES_RATE` is how much the debts of all busy routes fall together.
const NODE_RATE: u32 = 5;
const BUSY_ROUTES_RATE: u32 = 2;

/// The sampling rate of all routes is halved each time the node's sampling debt, a counter that
/// rises with each sampled request, grows by this much. `ROUTE_STEP` is the same for the debt and
/// rate of one route.
const NODE_STEP: u32 = 16;
const ROUTE_STEP: u32 = 4;

const LEVEL_MAX: u32 = 24;

/// A route's index in the sampler, the same in all revisions. Routes with the same slot are sampled
/// at the same rate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct SampleSlot(u16);

impl SampleSlot {
    pub(super) const COUNT: usize = 1 << 14;

    pub const NO_ROUTE: Self = Self(0);

    pub fn for_route(id: &str) -> Self {
        Self((1 + stable_hash(&[id.as_bytes()]) % (Self::COUNT as u64 - 1)) as u16)
    }

    /// Returns the route's sampling slot as an array index. The modulo lets the compiler omit the
    /// bounds check.
    #[inline(always)]
    pub(super) fn index(self) -> usize {
        usize::from(self.0) % Self::COUNT
    }
}

#[derive(Default)]
pub(super) struct SamplingRates {
    node_debt: u32,
    route_debts: BTreeMap<SampleSlot, u32>,
    /// The busy route whose sampling debt (a counter of sampled requests that lowers its sampling
    /// rate) was reduced last. The routes' debts are reduced in turn.
    last_paid: SampleSlot,
}

impl SamplingRates {
    /// Adds the `cost` of a sampled request to the sampling debts of the node and the route:
    /// counters that lower the sampling rates as they grow. Returns the route's new level: at level
    /// `n`, one in 2ⁿ requests is sampled.
    #[inline]
    pub(super) fn charge(&mut self, slot: SampleSlot, cost: u32) -> u32 {
        // A route that is drawn in spite of the node's level is probably busy. Its own level takes
        // over, so that the node's can fall.
        let least = self.node_level() * ROUTE_STEP;
        self.node_debt = (self.node_debt + cost).min(NODE_DEBT_TOLERATED + LEVEL_MAX * NODE_STEP);
        if self.node_debt <= NODE_BURST && !self.route_debts.contains_key(&slot) {
            return 0;
        }

        let debt = self.route_debts.entry(slot).or_default();
        *debt = (least.max(*debt) + cost).min(LEVEL_MAX * ROUTE_STEP);
        *debt / ROUTE_STEP
    }

    /// Returns the least sampling level that applies to all routes. At level `n`, one in 2ⁿ
    /// requests is sampled.
    #[inline]
    pub(super) fn node_level(&self) -> u32 {
        self.node_debt.saturating_sub(NODE_DEBT_TOLERATED) / NODE_STEP
    }

    /// Reduces the sampling debts (counters of sampled requests that lower the sampling rates) for
    /// one second that has passed. `set_level` receives each route whose level may have changed: at
    /// level `n`, one in 2ⁿ requests is sampled.
    pub(super) fn pass_second(&mut self, mut set_level: impl FnMut(SampleSlot, u32)) {
        self.node_debt = self.node_debt.saturating_sub(NODE_RATE);
        if self.node_debt == 0 {
            // The node has room, so routes need not wait for their turn.
            let each = if self.route_debts.len() == 1 {
                BUSY_ROUTES_RATE
            } else {
                1
            };

            self.route_debts.retain(|slot, debt| {
                *debt = debt.saturating_sub(each);
                set_level(*slot, *debt / ROUTE_STEP);
                *debt > 0
            });

            return;
        }

        for _ in 0..BUSY_ROUTES_RATE {
            let Some(slot) = self.next_busy_route() else {
                return;
            };
            let debt = self.route_debts.entry(slot).or_default();
            *debt -= 1;
            set_level(slot, *debt / ROUTE_STEP);
            self.last_paid = slot;
        }
    }

    fn next_busy_route(&self) -> Option<SampleSlot> {
        let next = SampleSlot(self.last_paid.0 + 1);
        let mut in_turn = self
            .route_debts
            .range(next..)
            .chain(self.route_debts.range(..next));
        in_turn
            .find(|(_, debt)| **debt >= ROUTE_STEP)
            .map(|(slot, _)| *slot)
    }
}
