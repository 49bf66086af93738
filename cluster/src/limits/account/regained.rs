//! Charges tokens that nodes have admitted without a report, and that their own buckets have
//! regained.
//!
//! Each node's bucket refills at the whole rate, so all of them together regain more than the
//! shared bucket does. The tokens are therefore replayed through one bucket, at the earliest times
//! at which they can have been used. Only the refill before the shared bucket was last full counts
//! in their favour: it has kept all later refill.

use super::{Account, ItemStamp, RegainedUsage};
use std::time::{Duration, Instant};

/// The last [`RegainedUsage`] of one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct RegainedRecord {
    stamp: ItemStamp,
    tokens: f64,
    /// In seconds since the account was opened, so usually negative.
    used_at: f64,
}

impl Account {
    /// Charges what the shared bucket has not regained of a node's tokens. Late and repeated items
    /// change nothing.
    pub fn apply_regained_usage(&mut self, stamp: ItemStamp, usage: RegainedUsage, now: Instant) {
        let known = self.regained.get(&stamp.sender);
        if known.is_some_and(|known| stamp.is_stale(known.stamp)) {
            return;
        }

        self.regained.retain(|node, _| *node != stamp.sender);
        let before = self.owed_when_last_full();
        let record = RegainedRecord {
            stamp,
            tokens: usage.tokens.into(),
            used_at: self.age_at(now).as_secs_f64() - f64::from(usage.age),
        };
        self.regained.insert(stamp.sender, record);

        let charged = self.owed_when_last_full() - before;
        self.level.tokens -= charged;
        self.admitted += charged;
        self.has_new_charges |= charged > 0.0;
        self.last_report_at = now;
    }

    /// The tokens of all records that one bucket would have lacked when the shared bucket was last
    /// full, plus those that were used later.
    fn owed_when_last_full(&self) -> f64 {
        let full_at = self.age_at(self.last_full_at).as_secs_f64();
        let mut records: Vec<_> = self.regained.values().collect();
        records.sort_by(|one, other| other.used_at.total_cmp(&one.used_at));

        let (mut used, mut owed) = (0.0, 0.0_f64);
        for record in records {
            used += record.tokens;
            owed = owed.max(used - self.terms.rate * (full_at - record.used_at).max(0.0));
        }
        owed
    }

    fn age_at(&self, at: Instant) -> Duration {
        at.saturating_duration_since(self.opened_at)
    }
}
