//! Decides which membership records this node gossips as a representative of its region, so that
//! normally only one node publishes each.
//!
//! The representatives of a region are ranked. The first publishes at once. Each of the others
//! waits one second longer than the one before it, and then publishes only what no live
//! representative has published. When a representative dies, the next one publishes what only the
//! dead one had published.

use super::member_record::MemberRecord;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// How much longer each of a region's representatives waits than the one before it to publish a
/// member record: long enough for gossip to travel between them.
const TURN: Duration = Duration::from_secs(1);

pub(super) type MemberRecords = BTreeMap<Arc<str>, MemberRecord>;

#[derive(Default)]
pub(super) struct RecordRelay {
    written: BTreeMap<Arc<str>, MemberRecord>,
    /// The members whose state no representative of this region has relayed by gossip yet, each
    /// with the time since when.
    unpublished: BTreeMap<Arc<str>, Instant>,
}

impl RecordRelay {
    /// Decides which membership records this node publishes by gossip as a representative of its
    /// region. `known` are all records that it has, and `others` those that other live
    /// representatives publish. `beyond` are those of representatives behind a network partition:
    /// this node corrects them if they are outdated, but does not count on them to inform anyone.
    pub(super) fn step(
        &mut self,
        known: &MemberRecords,
        others: &MemberRecords,
        beyond: &MemberRecords,
        rank: usize,
        now: Instant,
    ) {
        self.written.retain(|name, _| known.contains_key(name));
        self.unpublished.retain(|name, _| known.contains_key(name));
        let delay = TURN * u32::try_from(rank).unwrap_or(u32::MAX);
        for (name, record) in known {
            // A record that this node has published and that is no longer true is corrected at
            // once, whatever the node's rank.
            if self
                .written
                .get(name)
                .is_some_and(|written| !written.is_equivalent_to(record))
            {
                self.written.remove(name);
                if !others
                    .get(name)
                    .is_some_and(|read| read.is_equivalent_to(record))
                {
                    self.written.insert(Arc::clone(name), record.clone());
                }
            }

            let is_enough = |read: &MemberRecord| read.covers(record);

            // What readers learn from all published records, this node's and others'.
            let read = merged(others.get(name), self.written.get(name));
            let all = merged(beyond.get(name), read.as_ref());
            if read.as_ref().is_some_and(is_enough) && all.as_ref().is_some_and(is_enough) {
                self.unpublished.remove(name);
                continue;
            }

            let since = *self.unpublished.entry(Arc::clone(name)).or_insert(now);
            if now >= since + delay {
                self.written.insert(Arc::clone(name), record.clone());
                self.unpublished.remove(name);
            }
        }
    }

    pub(super) fn written(&self) -> impl Iterator<Item = (&Arc<str>, &MemberRecord)> {
        self.written.iter()
    }

    /// Whether there are membership records that this node will publish by gossip unless a
    /// higher-ranked representative of its region does so first.
    pub(super) fn waits(&self) -> bool {
        !self.unpublished.is_empty()
    }
}

fn merged(one: Option<&MemberRecord>, two: Option<&MemberRecord>) -> Option<MemberRecord> {
    let mut merged = one.or(two)?.clone();
    if let Some(two) = two {
        merged.merge(two);
    }
    Some(merged)
}

#[cfg(test)]
mod tests;
