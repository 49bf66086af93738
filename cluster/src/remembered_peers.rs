//! Tracks the cluster members that a node knew before its restart and has not heard of since.
//!
//! Gossip state is empty after each start, so after an outage of all nodes the first one to return
//! would not notice that any member is missing. Operators see these peers as gone. Links, gossip
//! and limits ignore them, except for limits with `partitioned = "keep"`.

use crate::{
    member::{
        ClusterView, Member, MemberInfo, MemberLiveness, MemberSource, MemberState, REMEMBERED_FOR,
    },
    store::KnownPeer,
};
use std::{collections::BTreeMap, sync::Arc, time::Instant};

#[derive(Debug)]
pub struct RememberedPeers {
    started: Instant,
    /// The cluster members that this node knew when its previous run ended.
    previous: Vec<KnownPeer>,
    missing: BTreeMap<Arc<str>, KnownPeer>,
}

impl RememberedPeers {
    pub fn new(mut stored: Vec<KnownPeer>, started: Instant) -> Self {
        stored.retain(|peer| !peer.is_former);

        Self {
            started,
            missing: stored
                .iter()
                .map(|peer| (Arc::clone(&peer.name), peer.clone()))
                .collect(),
            previous: stored,
        }
    }

    /// Removes the peers that gossip lists again from the missing peers of the previous run.
    /// Removes all others once `REMEMBERED_FOR` has passed since this node's start.
    pub fn update(&mut self, view: &ClusterView, now: Instant) {
        let is_over = now >= self.started + REMEMBERED_FOR;
        self.retain(|peer| !is_over && !view.members.contains_key(&peer.name));
    }

    pub fn retain(&mut self, keep: impl Fn(&KnownPeer) -> bool) {
        self.missing.retain(|_, peer| keep(peer));
    }

    /// Returns the peers of the previous run that have not been heard of in this one, sorted by
    /// name.
    pub fn missing(&self) -> impl Iterator<Item = &KnownPeer> {
        self.missing.values()
    }

    /// Returns a live member that has been running since before this node last stopped, and so
    /// knows which members have left meanwhile.
    pub fn survivor<'a>(&self, view: &'a ClusterView) -> Option<&'a Member> {
        self.previous
            .iter()
            .filter(|peer| peer.name != view.me)
            .find_map(|peer| {
                let member = view
                    .members
                    .get(&peer.name)
                    .filter(|member| member.is_alive())?;

                (member.generation == peer.generation).then_some(member)
            })
    }

    /// Returns the view of the cluster with the peers added that this node knew before its restart
    /// and has not heard of since. They count as gone since its start, and fields that only they
    /// could report are empty.
    pub fn add_to(&self, mut view: Arc<ClusterView>) -> Arc<ClusterView> {
        for peer in self.missing() {
            let info = MemberInfo {
                region: Arc::clone(&peer.region),
                zone: Arc::clone(&peer.zone),
                address: peer.address,
                protocol: (0, 0),
                build: "".into(),
                state: MemberState::Serving,
                configuration: "".into(),
                load: 0,
                forget_after: REMEMBERED_FOR,
                is_diskless: false,
                health: BTreeMap::new(),
            };

            let name = Arc::clone(&peer.name);
            let liveness = MemberLiveness::Gone {
                since: self.started,
            };
            let member = Member {
                name,
                generation: 0,
                info: Arc::new(info),
                liveness,
                source: MemberSource::Direct,
            };

            let view = Arc::make_mut(&mut view);
            view.members.entry(Arc::clone(&peer.name)).or_insert(member);
            view.regions.entry(Arc::clone(&peer.region)).or_default();
        }

        view
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    const DAY: u64 = REMEMBERED_FOR.as_millis() as u64;

    fn peer(region: &str, name: &str) -> KnownPeer {
        let address = ([10, 0, 0, 1], 7900).into();
        KnownPeer {
            name: name.into(),
            address,
            region: region.into(),
            zone: "z".into(),
            seen: 2 * DAY,
            generation: 1,
            is_former: false,
            is_presumed_dead: false,
        }
    }

    fn missing(remembered: &RememberedPeers) -> Vec<&str> {
        remembered.missing().map(|peer| &*peer.name).collect()
    }

    #[test]
    fn a_remembered_peer_is_gone_until_gossip_brings_it_or_a_day_is_over() {
        let start = Instant::now();
        let mut remembered = RememberedPeers::new(vec![peer("eu", "b"), peer("us", "c")], start);
        let alone = ClusterView::new("a", &[("eu", "a")]);
        let shown = remembered.add_to(Arc::new(alone.clone()));
        assert!(
            ["b", "c"]
                .iter()
                .all(|name| shown.members[*name].liveness == MemberLiveness::Gone { since: start })
        );
        assert_eq!(
            (shown.regions["eu"].reachable, shown.regions["us"].reachable),
            (true, false)
        );

        remembered.update(&ClusterView::new("a", &[("eu", "a"), ("eu", "b")]), start);
        remembered.update(&alone, start);
        assert_eq!(missing(&remembered), ["c"], "b has come back and left");

        remembered.update(&alone, start + REMEMBERED_FOR);
        assert_eq!(remembered.missing().count(), 0);
    }

    #[test]
    fn former_members_are_not_missed() {
        let stored = vec![
            peer("eu", "b"),
            KnownPeer {
                is_former: true,
                ..peer("eu", "c")
            },
        ];
        assert_eq!(
            missing(&RememberedPeers::new(stored, Instant::now())),
            ["b"]
        );
    }

    #[test]
    fn only_a_member_that_was_not_restarted_knows_which_members_have_left() {
        for (stored, running, expected) in [(7, 7, true), (7, 8, false)] {
            let mut view = ClusterView::new("a", &[("eu", "a"), ("eu", "b")]);
            view.members.get_mut("b").expect("a member").generation = running;

            let remembered = RememberedPeers::new(
                vec![KnownPeer {
                    generation: stored,
                    ..peer("eu", "b")
                }],
                Instant::now(),
            );
            assert_eq!(
                remembered.survivor(&view).is_some(),
                expected,
                "{stored} {running}"
            );
        }
    }
}
