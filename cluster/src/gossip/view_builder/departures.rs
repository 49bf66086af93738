//! Handles members that announce that they are leaving the cluster, and members that an operator
//! has removed from it.

use super::{ENTRY_COUNT_BITS, LEFT_FOR, ViewBuilder};
use crate::{
    gossip::{
        chitchat_format::IncarnationId,
        ring_table::{IncarnationStatus, RingTable},
    },
    member::{ForgetScope, MemberInfo, MemberState},
};
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

/// If a member still sends heartbeats this long after a message on a link said that it leaves, the
/// message is ignored.
pub(super) const DOUBTED_AFTER: Duration = Duration::from_secs(10);

impl ViewBuilder {
    pub(crate) fn peer_left(&mut self, name: &Arc<str>, generation: u64, now: Instant) {
        let known = self
            .leaving_peers
            .get(name)
            .is_some_and(|(known, _)| *known >= generation);
        if !known && (self.ours.contains_key(name) || self.others.contains_key(name)) {
            self.leaving_peers
                .insert(Arc::clone(name), (generation, now));
            self.needs_update = true;
        }
    }

    /// Drops announcements of leaving if the member still sends heartbeats: another process has
    /// sent them in its name.
    pub(super) fn drop_forged_leaves(&mut self, now: Instant) {
        let tables = [&self.region, &self.world];
        let unchanged_actions = |name: &Arc<str>| {
            tables
                .iter()
                .flat_map(|table| table.incarnations_of(name))
                .any(|(_, status)| status.live && status.over_since.is_none())
        };

        self.leaving_peers
            .retain(|name, (_, at)| now < *at + DOUBTED_AFTER || !unchanged_actions(name));
    }

    /// Returns `info`, with the state [`MemberState::Left`] if the member has announced on its peer
    /// link that it leaves the cluster, but gossip does not say so yet.
    pub(super) fn with_announced_leave(
        &self,
        name: &str,
        generation: u64,
        info: Arc<MemberInfo>,
    ) -> Arc<MemberInfo> {
        let goodbye = self
            .leaving_peers
            .get(name)
            .is_some_and(|(goodbye, _)| *goodbye >= generation);

        if goodbye && info.state != MemberState::Left {
            Arc::new(MemberInfo {
                state: MemberState::Left,
                ..(*info).clone()
            })
        } else {
            info
        }
    }

    pub(super) fn has_left_for_long(&self, id: &IncarnationId, now: Instant) -> bool {
        let over = |(goodbye, at): &(u64, Instant)| {
            *goodbye >= id.incarnation >> ENTRY_COUNT_BITS && now >= *at + LEFT_FOR
        };
        self.leaving_peers.get(&id.name).is_some_and(over)
    }

    /// Removes a member or region from the cluster at an operator's request, for all its runs so
    /// far. Returns whether it was known and had not been removed already.
    pub(crate) fn forget(&mut self, scope: &ForgetScope, now: Instant) -> bool {
        let generation = match scope {
            ForgetScope::Member(name) => {
                self.view.members.get(name).map(|member| member.generation)
            }
            ForgetScope::Region(region) => self
                .view
                .for_region(region)
                .map(|member| member.generation)
                .max(),
        };

        generation.is_some_and(|generation| self.forget_up_to(scope, generation, now))
    }

    /// Removes a member or region from the cluster at an operator's request, for all its runs up to
    /// the number `generation`. Returns whether that was new. This node and its region are never
    /// removed.
    pub(crate) fn forget_up_to(
        &mut self,
        scope: &ForgetScope,
        generation: u64,
        now: Instant,
    ) -> bool {
        self.needs_update = true;
        match scope {
            ForgetScope::Member(name) => {
                *name != self.me && self.forgotten.forget_member(name, generation, true, now)
            }
            ForgetScope::Region(region) => {
                *region != self.info.region
                    && self.forgotten.forget_region(region, generation, true, now)
            }
        }
    }

    pub(crate) fn is_forgotten(&self, name: &str, region: &str, generation: u64) -> bool {
        self.forgotten.contains(name, region, generation)
    }

    pub(super) fn learn_forgotten(&mut self, now: Instant) {
        self.forgotten.expire(now);
        let tables = self
            .region
            .iter()
            .chain(self.world.iter())
            .filter(|(id, _)| id.name != self.me);

        for (_, status) in tables {
            for (name, generation) in status
                .published
                .forgotten
                .iter()
                .filter(|(name, _)| **name != self.me)
            {
                self.forgotten.forget_member(name, *generation, false, now);
            }

            for (region, generation) in status
                .published
                .forgotten_regions
                .iter()
                .filter(|(region, _)| **region != self.info.region)
            {
                self.forgotten
                    .forget_region(region, *generation, false, now);
            }
        }
    }

    /// Returns the member incarnations to stop gossiping about: those that have left, are
    /// superseded or forgotten, or have too many keys.
    pub(super) fn to_mute(&self, table: &RingTable, now: Instant) -> BTreeSet<IncarnationId> {
        let own = [self.region_id.as_ref(), self.world_id.as_ref()];
        let over = |id: &IncarnationId, status: &IncarnationStatus| {
            let region = status
                .published
                .static_info
                .as_ref()
                .map_or(&self.info.region, |base| &base.region);
            status.has_too_many_keys
                || status.over_for(now) >= LEFT_FOR
                || table.is_superseded(id)
                || self.has_left_for_long(id, now)
                || self
                    .forgotten
                    .contains(&id.name, region, id.incarnation >> ENTRY_COUNT_BITS)
        };

        table
            .iter()
            .filter(|(id, status)| !own.contains(&Some(*id)) && over(id, status))
            .map(|(id, _)| id.clone())
            .collect()
    }
}
