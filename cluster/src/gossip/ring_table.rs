//! The member table of one gossip group (ring). It has every incarnation (run) of a member that the
//! chitchat library knows, with its published keys and the time of its last heartbeat.
//!
//! A member whose heartbeats stop is marked as gone in the `ClusterView` (`view_builder.rs`). Other
//! members then take over the limit keys that it coordinated.

use super::{chitchat_format::IncarnationId, published_state::PublishedState};
use crate::member::{MemberInfo, MemberState};
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
    time::{Duration, Instant},
};

/// A member whose heartbeat arrived this recently is alive, whatever chitchat concludes. In a small
/// ring heartbeats are so frequent that chitchat declares a member dead after one second of
/// silence.
pub(super) const HEARD_FOR: Duration = Duration::from_secs(3);

/// The last heartbeats of a member that has died may reach this node through others up to this much
/// later.
const LATE_FOR: Duration = Duration::from_secs(2);

/// If more time than this passes between two updates of the gossip member table, this node itself
/// is assumed to have been suspended.
const STALLED: Duration = Duration::from_secs(1);

/// The most gossip keys that one incarnation (run) of a member may publish. Gossip about one with
/// more is neither accepted nor passed on.
const KEYS_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct RingTable {
    incarnations: BTreeMap<IncarnationId, IncarnationStatus>,
    changed: bool,
    round: u64,
    updated_at: Option<Instant>,
}

pub(super) struct IncarnationStatus {
    pub(super) live: bool,
    pub(super) heartbeat: u64,
    /// When the member's heartbeat counter was last seen to increase in gossip.
    pub(super) heard_at: Instant,
    /// Since when the member's heartbeat counter has kept increasing, without a pause longer than
    /// `HEARD_FOR`.
    steady_since: Instant,
    pub(super) version: u64,
    /// The version of the member's state up to which the tombstones of deleted gossip keys have
    /// been removed. If this value changes, deletions may have been missed.
    collected: u64,
    pub(super) published: PublishedState,
    /// What the member publishes about itself; `None` until it has published all required gossip
    /// keys.
    pub(super) info: Option<Arc<MemberInfo>>,
    pub(super) first: Instant,
    /// Whether this incarnation (run) of the member was ever seen alive, and not only named in the
    /// gossip of others.
    pub(super) was_live: bool,
    /// Since when gossip has not shown this incarnation (run) of the member as alive.
    pub(super) quiet_since: Option<Instant>,
    /// Since when this incarnation (run) of the member has announced that it leaves the cluster or
    /// this gossip group.
    pub(super) over_since: Option<Instant>,
    /// Whether the incarnation has published more keys than any correct member does.
    pub(super) has_too_many_keys: bool,
    round: u64,
}

/// What chitchat, the gossip library, knows about one incarnation (run) of a member.
pub(super) struct ChitchatStatus {
    pub(super) live: bool,
    pub(super) heartbeat: u64,
    pub(super) version: u64,
    pub(super) collected: u64,
}

impl RingTable {
    /// Begins an update of the table of members from gossip. Time in which this node was suspended
    /// does not count as silence of others.
    pub(super) fn begin_update(&mut self, now: Instant) {
        let since = self
            .updated_at
            .replace(now)
            .map_or(Duration::ZERO, |updated_at| {
                now.saturating_duration_since(updated_at)
            });
        if since > STALLED {
            for status in self.incarnations.values_mut().filter(|status| status.live) {
                status.heard_at += since;
            }
        }
    }

    /// Updates the gossiped state of one incarnation (run) of a member. `keys` are all its gossip
    /// keys with their versions; deleted ones have no value.
    pub(super) fn update<'a>(
        &mut self,
        id: IncarnationId,
        chitchat_status: ChitchatStatus,
        keys: impl Iterator<Item = (&'a str, Option<&'a str>, u64)>,
        now: Instant,
    ) {
        let ChitchatStatus {
            mut live,
            heartbeat,
            version,
            collected,
        } = chitchat_status;

        let round = self.round;
        let new = || {
            let (published, quiet_since) = (PublishedState::default(), (!live).then_some(now));
            let (over_since, has_too_many_keys, was_live) = (None, false, live);

            // Zero, so that all keys are read below.
            let (heard_at, steady_since, first, version) = (now, now, now, 0);
            let info = None;
            IncarnationStatus {
                live,
                heartbeat,
                heard_at,
                steady_since,
                version,
                collected,
                published,
                info,
                first,
                was_live,
                quiet_since,
                over_since,
                has_too_many_keys,
                round,
            }
        };

        let new_here = !self.incarnations.contains_key(&id);
        let address = id.address;
        let status = self.incarnations.entry(id).or_insert_with(new);
        status.round = round;
        if heartbeat > status.heartbeat {
            if now > status.heard_at + HEARD_FOR {
                status.steady_since = now;
            }
            (status.heartbeat, status.heard_at) = (heartbeat, now);
        }

        live |= status.was_live && now < status.heard_at + HEARD_FOR;
        self.changed |= new_here;
        if status.live != live {
            (status.live, status.was_live) = (live, true);
            status.quiet_since = (!live).then_some(now);
            self.changed = true;
        }

        if (status.version, status.collected) == (version, collected) {
            return;
        }

        self.changed = true;
        if version < status.version || collected != status.collected {
            status.published = PublishedState::default();
            status.version = 0;
        }

        let mut count = 0;
        for (key, value, changed) in keys {
            count += 1;
            if changed > status.version {
                status.published.update(key, value);
            }
        }

        status.has_too_many_keys |= count > KEYS_MAX;
        (status.version, status.collected) = (version, collected);
        let info = status.published.member_info(address);
        if status.info.as_deref() != info.as_ref() {
            status.info = info.map(Arc::new);
        }

        let over = status.published.ended || status.published.state == Some(MemberState::Left);
        status.over_since = if over {
            status.over_since.or(Some(now))
        } else {
            None
        };
    }

    /// Ends an update of the gossip member table, and removes the entries that the update did not
    /// include.
    pub(super) fn finish_update(&mut self) {
        let (before, round) = (self.incarnations.len(), self.round);
        self.incarnations.retain(|_, status| status.round == round);
        self.changed |= self.incarnations.len() != before;
        self.round += 1;
    }

    /// Whether anything in this table of members' gossiped state, except heartbeats, has changed
    /// since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    pub(super) fn clear(&mut self) {
        self.changed |= !self.incarnations.is_empty();
        self.incarnations.clear();
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&IncarnationId, &IncarnationStatus)> {
        self.incarnations.iter()
    }

    pub(super) fn get(&self, id: &IncarnationId) -> Option<&IncarnationStatus> {
        self.incarnations.get(id)
    }

    /// Returns the incarnations (runs) of one cluster member that gossip knows, the newest last.
    pub(super) fn incarnations_of(
        &self,
        name: &Arc<str>,
    ) -> impl DoubleEndedIterator<Item = (&IncarnationId, &IncarnationStatus)> + use<'_> {
        let least = IncarnationId {
            name: Arc::clone(name),
            incarnation: 0,
            address: ([0; 4], 0).into(),
        };
        let most = IncarnationId {
            name: Arc::clone(name),
            incarnation: u64::MAX,
            address: ([u16::MAX; 8], u16::MAX).into(),
        };
        self.incarnations.range(least..=most)
    }

    /// Whether a newer incarnation (a later run) of the same member is known, and has gossiped its
    /// static info, such as its region and zone.
    pub(super) fn is_superseded(&self, id: &IncarnationId) -> bool {
        let newer = self
            .incarnations
            .range((Excluded(id), Unbounded))
            .take_while(|(other, _)| other.name == id.name);
        newer
            .map(|(_, status)| status)
            .any(|status| status.published.static_info.is_some())
    }
}

impl IncarnationStatus {
    /// Whether this incarnation (run) of the member is alive and has not announced that it leaves.
    pub(super) fn is_present(&self) -> bool {
        self.live && self.over_since.is_none()
    }

    /// Whether a member's heartbeats continued in this gossip group after they ended in the other
    /// group, where its status is `other`. The last heartbeats of a dead member may arrive late
    /// through other members, but all within a moment, so they do not count.
    pub(super) fn outlives(&self, other: &Self) -> bool {
        self.heard_at >= other.heard_at + HEARD_FOR && self.heard_at >= self.steady_since + LATE_FOR
    }

    pub(super) fn quiet_for(&self, now: Instant) -> Duration {
        self.quiet_since
            .map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    pub(super) fn over_for(&self, now: Instant) -> Duration {
        self.over_since
            .map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests;
