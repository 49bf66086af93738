//! Tells `representative_role.rs` what the cluster view and the peer links say about whether this
//! node belongs in the cross-region gossip group (the world ring).

use super::{ViewBuilder, other_regions::OtherRegions, representative_role};
use crate::member::MemberState;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// The minimum delay before a node with a peer link into an unknown region joins the cross-region
/// gossip group. It allows for the node's links to its own region, which may be set up this much
/// later than that link.
const BRIDGE_LEAST: Duration = Duration::from_millis(250);

/// How long a node listens in its region's gossip group before it may join the cross-region one. By
/// then it has received what its first peer in the region knows.
const LISTENS_FOR: Duration = Duration::from_millis(1_500);

impl ViewBuilder {
    /// Notes that a member of `region` tries to reach this node in the cross-region gossip group,
    /// which it is not in. Returns whether the cluster view needs an update because of that.
    pub(crate) fn record_contact(&mut self, region: &Arc<str>) -> bool {
        let linked = || {
            self.linked
                .iter()
                .flat_map(BTreeMap::values)
                .any(|linked| linked == region)
        };

        let news = !self.contacting_regions.contains(region)
            && !self
                .view
                .regions
                .get(region)
                .is_some_and(|region| region.reachable)
            && linked();
        if news {
            self.contacting_regions.insert(Arc::clone(region));
            self.needs_update = true;
        }

        news
    }

    /// Returns whether this node should be in the cross-region gossip group, and its rank among the
    /// members that represent its region there.
    pub(super) fn decide_role(
        &mut self,
        other_regions: &OtherRegions,
        now: Instant,
    ) -> (bool, Option<usize>) {
        let rank = self.rank();
        let contacting_regions = std::mem::take(&mut self.contacting_regions);
        let was_contacted = contacting_regions
            .iter()
            .any(|region| !other_regions.is_noticed(region));
        let listening_time = self.listening_time(now);
        let patience = if was_contacted {
            Duration::ZERO
        } else {
            BRIDGE_LEAST
                + representative_role::bridge_delay(&self.me, self.ours.len())
                + listening_time
        };

        let bridges = was_contacted || self.is_bridge(other_regions);
        let in_world = self.role.decide(
            rank.is_some() && listening_time.is_zero(),
            bridges,
            patience,
            now,
        );

        (in_world, self.role.speaks_as(rank, now))
    }

    /// Returns this node's rank among the members that represent its region in cross-region gossip.
    /// A node that leaves the cluster keeps the first rank to announce that.
    fn rank(&self) -> Option<usize> {
        if self.info.state == MemberState::Left {
            return self.world_id.is_some().then_some(0);
        }

        self.view
            .regions
            .get(&self.info.region)?
            .representatives
            .iter()
            .position(|name| *name == self.me)
    }

    /// Whether this node has a peer link into a region from which no member of its own region
    /// receives gossip.
    fn is_bridge(&self, other_regions: &OtherRegions) -> bool {
        let mut regions = self
            .linked
            .iter()
            .flat_map(BTreeMap::values)
            .filter(|region| **region != self.info.region);
        regions.any(|region| !other_regions.is_noticed(region))
    }

    /// For how much longer this node only listens to its region's gossip before it may join the
    /// cross-region gossip group. A node that has just started may know too few members to
    /// determine the representatives. Without connected peers in its region there is nothing to
    /// wait for.
    fn listening_time(&self, now: Instant) -> Duration {
        let accompanied = self
            .linked
            .iter()
            .flat_map(BTreeMap::values)
            .any(|region| *region == self.info.region);
        if !accompanied {
            return Duration::ZERO;
        }

        let listened = self.entered.map(|entered| entered + LISTENS_FOR);
        listened.map_or(Duration::ZERO, |listened| {
            listened.saturating_duration_since(now)
        })
    }
}
