//! Forgets unresponsive members of this region once their own `forget_after` time has passed,
//! unless they may be behind a network partition.
//!
//! No member can distinguish dead members from unreachable ones, but members behind a partition
//! stop responding together. A member is therefore forgotten early only if the reachable members
//! outnumber those that stopped responding with it. If a region splits in two, at most one side
//! forgets the other, and the forgotten side keeps trying to connect. Other regions follow what
//! this region reports. If the whole region stops responding, they remember it for a day.

use super::{IncarnationId, OwnRegionMember, RingTable};
use crate::member::MemberSource;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// Cluster members that stopped responding within this time of each other may be cut off by the
/// same network partition.
const TOGETHER: Duration = Duration::from_secs(30);

/// How long other cluster members may still mention a dead member in their gossip.
const NAMED_AFTERWARDS: Duration = Duration::from_secs(15 * 60);

/// Returns the members of this region that can be forgotten: they have been gone for their
/// `forget_after` time, and more members are in contact than fell silent with them. `ours` includes
/// this node.
pub(super) fn due(ours: &BTreeMap<Arc<str>, OwnRegionMember>, now: Instant) -> BTreeSet<Arc<str>> {
    let silent_since = |known: &OwnRegionMember| known.member.gone_since();
    let gone: Vec<Instant> = ours.values().filter_map(silent_since).collect();
    let in_contact = ours
        .values()
        .filter(|known| known.member.is_alive() && known.member.source == MemberSource::Direct)
        .count();

    let is_due = |known: &OwnRegionMember| {
        let Some(since) =
            silent_since(known).filter(|since| now >= *since + known.member.info.forget_after)
        else {
            return false;
        };

        let together = gone
            .iter()
            .filter(|other| since.max(**other).duration_since(since.min(**other)) < TOGETHER)
            .count();
        in_contact > together
    };

    ours.iter()
        .filter(|(_, known)| is_due(known))
        .map(|(name, _)| Arc::clone(name))
        .collect()
}

/// The members that were removed from the member list after being unresponsive for their
/// `forget_after` time. They stay removed while peers still mention them in gossip, unless their
/// heartbeats resume.
#[derive(Default)]
pub(super) struct EarlyForgotten(BTreeMap<Arc<str>, (u64, Instant)>);

impl EarlyForgotten {
    pub(super) fn insert(&mut self, name: Arc<str>, incarnation: u64, now: Instant) {
        self.0.insert(name, (incarnation, now));
    }

    /// Stops tracking members that were removed for being unresponsive, if they are alive again or
    /// gossip can no longer mention them.
    pub(super) fn update(&mut self, region: &RingTable, now: Instant) {
        let is_back = |name: &Arc<str>| region.incarnations_of(name).any(|(_, status)| status.live);
        self.0
            .retain(|name, (_, at)| now < *at + NAMED_AFTERWARDS && !is_back(name));
    }

    pub(super) fn contains(&self, id: &IncarnationId) -> bool {
        self.0
            .get(&id.name)
            .is_some_and(|(incarnation, _)| id.incarnation <= *incarnation)
    }
}
