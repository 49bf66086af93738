//! Decides when strikes (responses that match a ban rule) are sent to other nodes and where they
//! are relayed, and estimates the age of received strikes.

use super::{BanKey, StrikeBatch, millis};
use proto::bans::STRIKES_MAX;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A node with ban rules sends a batch of strikes at least this often, even an empty one, so that
/// peers can tell when a later batch has been delayed.
const HEARTBEAT: Duration = Duration::from_secs(10);

/// A node that has been silent for this long is forgotten.
const SILENCE_MAX: Duration = Duration::from_secs(600);

const ORIGINS_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct StrikeExchange {
    id: u64,
    begun: Instant,
    number: u64,
    sent_at: Option<Instant>,
    /// Strike counts not yet sent to other nodes. Those that do not fit into a batch are counted by
    /// this node alone.
    untold: BTreeMap<BanKey, u32>,
    origins: BTreeMap<u64, Origin>,
}

#[derive(Debug)]
struct Origin {
    number: u64,
    /// This node's clock minus the sending node's, in milliseconds, as measured by the batch of
    /// strikes that arrived fastest.
    offset: i64,
    heard_at: Instant,
}

/// The peers to which a batch of strikes (responses that match a ban rule) is relayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relay {
    OwnRegion,
    OtherRegions,
}

impl Relay {
    /// Returns on which links to relay a batch of strikes, if any. Only a region's representatives
    /// have links to other regions, so they pass on what comes from each side.
    pub(super) fn new(batch: &StrikeBatch, is_of_other_region: bool) -> Option<Self> {
        if is_of_other_region {
            Some(Self::OwnRegion)
        } else {
            (!batch.has_crossed).then_some(Self::OtherRegions)
        }
    }
}

impl StrikeExchange {
    pub(super) fn new(id: u64, now: Instant) -> Self {
        Self {
            id,
            begun: now,
            number: 0,
            sent_at: None,
            untold: BTreeMap::new(),
            origins: BTreeMap::new(),
        }
    }

    pub(super) fn add(&mut self, key: &BanKey) {
        if let Some(count) = self.untold.get_mut(key) {
            *count = count.saturating_add(1);
        } else if self.untold.len() < STRIKES_MAX {
            self.untold.insert(key.clone(), 1);
        }
    }

    pub(super) fn take(&mut self, has_rules: bool, now: Instant) -> Option<StrikeBatch> {
        if self.untold.is_empty()
            && !(has_rules && self.sent_at.is_none_or(|at| now >= at + HEARTBEAT))
        {
            return None;
        }

        (self.number, self.sent_at) = (self.number + 1, Some(now));
        let sent_ms = millis(now.saturating_duration_since(self.begun));
        let strikes = std::mem::take(&mut self.untold);
        Some(StrikeBatch {
            origin: self.id,
            number: self.number,
            sent_ms,
            has_crossed: false,
            strikes: strikes.into_iter().collect(),
        })
    }

    /// Records the arrival of a batch of strikes (responses that match a ban rule), and returns how
    /// much longer it took than its sender's fastest batch; `None` if it is ignored, for example as
    /// a duplicate. A link that hangs delivers the batches of several seconds at once, which must
    /// not count as one burst.
    pub(super) fn hear(&mut self, batch: &StrikeBatch, now: Instant) -> Option<Duration> {
        if batch.origin == self.id
            || self.origins.len() >= ORIGINS_MAX && !self.origins.contains_key(&batch.origin)
        {
            return None;
        }

        let offset = millis(now.saturating_duration_since(self.begun))
            .cast_signed()
            .saturating_sub(batch.sent_ms.cast_signed());
        let origin = self.origins.entry(batch.origin).or_insert(Origin {
            number: 0,
            offset,
            heard_at: now,
        });
        if batch.number <= origin.number {
            return None;
        }

        // Clocks may drift apart by a thousandth.
        let drift = millis(now.saturating_duration_since(origin.heard_at))
            .div_ceil(1000)
            .cast_signed();
        *origin = Origin {
            number: batch.number,
            offset: offset.min(origin.offset.saturating_add(drift)),
            heard_at: now,
        };

        Some(Duration::from_millis(offset.abs_diff(origin.offset)))
    }

    pub(super) fn sweep(&mut self, now: Instant) {
        self.origins
            .retain(|_, origin| now < origin.heard_at + SILENCE_MAX);
    }
}
