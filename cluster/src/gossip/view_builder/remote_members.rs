//! Decides which members of other regions stay in the view, from the reports that
//! `other_regions.rs` has collected.

use super::{
    ENTRY_COUNT_BITS, GONE_MAX, LEFT_FOR, OtherRegionMember, ViewBuilder,
    other_regions::OtherRegions,
};
use crate::{
    gossip::member_record::MemberRecord,
    member::{MemberState, REMEMBERED_FOR},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

impl ViewBuilder {
    pub(super) fn update_other_regions(&mut self, other_regions: &OtherRegions, now: Instant) {
        let before = std::mem::take(&mut self.others);
        let mut others: BTreeMap<Arc<str>, OtherRegionMember> = BTreeMap::new();
        for (name, (record, by)) in &other_regions.records {
            let (record, by) = (record.clone(), Arc::clone(by));
            others.insert(
                Arc::clone(name),
                OtherRegionMember {
                    record,
                    by,
                    since: None,
                },
            );
        }

        // No generation goes back: if reports name an older process than before, their authors do
        // not know the later one, which is gone.
        let generation = |other: &OtherRegionMember| other.record.incarnation >> ENTRY_COUNT_BITS;
        for (name, known) in &before {
            if let Some(other) = others
                .get_mut(name)
                .filter(|other| generation(other) < generation(known))
            {
                other.record = MemberRecord {
                    gone: true,
                    ..known.record.clone()
                };
            }
        }

        // There are no reports about an unreachable region. Its last known members are kept.
        for (name, other) in before
            .iter()
            .filter(|(_, other)| !other_regions.has_reports_of(&other.record.info.region))
        {
            if !others.contains_key(name) && others.len() < 2 * GONE_MAX {
                let (record, by) = (other.record.clone(), Arc::clone(&other.by));
                others.insert(
                    Arc::clone(name),
                    OtherRegionMember {
                        record,
                        by,
                        since: None,
                    },
                );
            }
        }

        // For each unreachable region one member is kept until an operator has it forgotten.
        let mut missed: BTreeSet<Arc<str>> = BTreeSet::new();
        others.retain(|name, other| {
            let generation = other.record.incarnation >> ENTRY_COUNT_BITS;
            other.record.info =
                self.with_announced_leave(name, generation, Arc::clone(&other.record.info));

            let region = &other.record.info.region;
            let (left, cut) = (
                other.record.info.state == MemberState::Left,
                !other_regions.reachable(region),
            );
            let away = left || other.record.gone || cut;
            other.since = away.then(|| {
                before
                    .get(name)
                    .and_then(|before| before.since)
                    .unwrap_or(now)
            });

            if self.ours.contains_key(name) || self.forgotten.contains(name, region, generation) {
                return false;
            }

            // All nodes keep the same member, the first by name.
            let first = !left && cut && missed.insert(Arc::clone(region));
            first
                || other.since.is_none_or(|since| {
                    now < since + if left { 2 * LEFT_FOR } else { REMEMBERED_FOR }
                })
        });

        self.others = others;
    }
}
