//! Counts each caller's strikes (responses that match a ban rule) within the rule's time window.

use super::{BanKey, millis};
use config::BanRule;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// The maximum number of callers whose strikes are counted. When another caller arrives, the half
/// with the fewest strikes is evicted.
pub(super) const COUNTED_MAX: usize = 65_536;

/// The number of time slots into which a ban rule's sliding window is divided. A slot counts only
/// while all of it lies in the window, so no caller is banned too early.
const SLOTS: u64 = 16;

#[derive(Debug)]
pub(super) struct StrikeCounts {
    begun: Instant,
    windows: BTreeMap<BanKey, Window>,
}

#[derive(Debug)]
struct Window {
    /// The ban rule's period, over which strikes are counted in time slots.
    per: Duration,
    newest: u64,
    slots: [u32; SLOTS as usize],
}

impl StrikeCounts {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            begun: now,
            windows: BTreeMap::new(),
        }
    }

    /// Adds `count` strikes (responses that match a ban rule) that occurred `age` ago. Returns
    /// whether the caller has reached the rule's threshold; its count then starts again.
    pub(super) fn add(
        &mut self,
        rule: &BanRule,
        key: &BanKey,
        count: u32,
        age: Duration,
        now: Instant,
    ) -> bool {
        if self.windows.len() >= COUNTED_MAX && !self.windows.contains_key(key) {
            self.forget_fewest();
        }

        // One period is added, so that strikes from before this node's start have a slot.
        let per = rule.after.per;
        let elapsed = now.saturating_duration_since(self.begun) + rule.after.per;
        let empty = Window {
            per,
            newest: 0,
            slots: [0; SLOTS as usize],
        };

        let window = self
            .windows
            .entry(key.clone())
            .or_insert(Window { ..empty });
        if window.per != per {
            *window = empty;
        }

        window.advance(slot(elapsed, per));
        let then = slot(elapsed.saturating_sub(age), per);
        if window.newest.saturating_sub(then) < SLOTS {
            let strikes = &mut window.slots[(then % SLOTS) as usize];
            *strikes = strikes.saturating_add(count);
        }

        window.total() >= rule.after.count && self.windows.remove(key).is_some()
    }

    pub(super) fn forget(&mut self, key: &BanKey) {
        self.windows.remove(key);
    }

    pub(super) fn sweep(&mut self, rules: &[Arc<BanRule>], now: Instant) {
        let elapsed = now.saturating_duration_since(self.begun);
        self.windows.retain(|key, window| {
            window.advance(slot(elapsed + window.per, window.per));
            window.total() > 0
                && rules
                    .iter()
                    .any(|rule| key.rule.as_ref() == Some(&rule.name))
        });
    }

    pub(super) fn len(&self) -> usize {
        self.windows.len()
    }

    /// Evicts the half of the callers with the fewest strikes (responses that match a ban rule).
    /// Otherwise a caller with many addresses could fill the table, and then guess credentials from
    /// another address without being counted.
    fn forget_fewest(&mut self) {
        let mut totals: Vec<u64> = self.windows.values().map(Window::total).collect();
        let half = totals.len() / 2;
        let (fewer, median, _) = totals.select_nth_unstable(half);
        let mut equal = fewer.iter().filter(|total| **total == *median).count();
        self.windows.retain(|_, window| match window.total() {
            total if total == *median && equal > 0 => {
                equal -= 1;
                false
            }
            total => total >= *median,
        });
    }
}

fn slot(elapsed: Duration, per: Duration) -> u64 {
    millis(elapsed).saturating_mul(SLOTS) / millis(per).max(1)
}

impl Window {
    fn advance(&mut self, to: u64) {
        for slot in (self.newest + 1..=to).take(SLOTS as usize) {
            self.slots[(slot % SLOTS) as usize] = 0;
        }
        self.newest = self.newest.max(to);
    }

    fn total(&self) -> u64 {
        self.slots.iter().copied().map(u64::from).sum()
    }
}
