//! Finds peers that can forward a request to a member to which this node has no link.

use super::representatives;
use crate::member::{ClusterView, Member, MemberSource};
use std::{collections::BTreeSet, sync::Arc};

/// Returns linked peers to which this node can send a request about the member `to`, the most
/// promising first: the member itself; representatives and other members of its region; members of
/// regions that reach that region; then representatives and other members of this node's own
/// region. Members that report no link to it come after those that have one.
pub fn next_hops(view: &ClusterView, linked: &BTreeSet<Arc<str>>, to: &str) -> Vec<Arc<str>> {
    let Some(member) = view.members.get(to) else {
        return Vec::new();
    };

    let mut hops: Vec<Arc<str>> = Vec::new();
    let mut add = |name: &Arc<str>| {
        if linked.contains(name)
            && *name != view.me
            && !hops.contains(name)
            && hops.len() < HOPS_MAX
        {
            hops.push(Arc::clone(name));
        }
    };

    add(&member.name);
    let region = &member.info.region;
    if *region == view.region {
        let has_link = |other: &&Member| {
            other.is_alive()
                && view
                    .rows
                    .get(&other.name)
                    .is_some_and(|row| !row.lacks_link_to(to))
        };

        if member.source == MemberSource::Direct {
            for other in view.for_region(region).filter(has_link) {
                add(&other.name);
            }
        }

        // The parts of a split region may still meet through another region.
        if member.is_alive() {
            for other in view.alive().filter(|other| other.info.region != *region) {
                add(&other.name);
            }
        }

        if member.source != MemberSource::Direct {
            for name in &representatives(view, region) {
                add(name);
            }
        }
    } else {
        // If its region is split, the representative that reports the member is on the same side.
        if let MemberSource::Representative(name) = &member.source
            && view
                .members
                .get(name)
                .is_some_and(|reporter| reporter.info.region == *region)
        {
            add(name);
        }

        for name in &representatives(view, region) {
            add(name);
        }

        for other in view.for_region(region) {
            add(&other.name);
        }

        // If two regions cannot reach each other, the request goes through a region that reaches
        // both.
        let between = |name: &&Arc<str>| {
            **name != view.region && view.regions[*name].reachable_regions.contains(region)
        };

        for other in view
            .regions
            .keys()
            .filter(between)
            .flat_map(|name| view.for_region(name))
        {
            add(&other.name);
        }

        for name in &representatives(view, &view.region) {
            add(name);
        }
    }

    for other in view
        .for_region(&view.region)
        .filter(|other| other.is_alive())
    {
        add(&other.name);
    }

    hops
}

/// The maximum number of peers to try as relays for a request to another cluster member. Each one
/// that does not answer costs a second or more.
const HOPS_MAX: usize = 4;

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use crate::member::{
        Member, MemberInfo, MemberLiveness, MemberSource, MemberState, RegionView,
    };
    use std::{collections::BTreeMap, time::Instant};

    /// Builds node `me`'s view of a cluster for tests. `members` are separated by spaces and
    /// written as `region/name`, with a `-` in front if they are gone.
    fn view(me: &str, members: &str) -> ClusterView {
        let mut view = ClusterView {
            version: 1,
            me: me.into(),
            region: "".into(),
            members: BTreeMap::new(),
            regions: BTreeMap::new(),
            rows: BTreeMap::new(),
            losses: Default::default(),
        };

        for word in members.split(' ') {
            let (seen, word) = match word.strip_prefix('-') {
                Some(word) => (
                    MemberLiveness::Gone {
                        since: Instant::now(),
                    },
                    word,
                ),
                None => (MemberLiveness::Alive, word),
            };

            let (region, name) = word.split_once('/').expect("a region and a name");
            if name == me {
                view.region = region.into();
            }

            let info = MemberInfo {
                region: region.into(),
                zone: name.into(),
                address: ([127, 0, 0, 1], 1).into(),
                protocol: (1, 1),
                build: "1".into(),
                state: MemberState::Serving,
                configuration: "c".into(),
                load: 0,
                forget_after: crate::member::REMEMBERED_FOR,
                is_diskless: false,
                health: BTreeMap::new(),
            };

            let member = Member {
                name: name.into(),
                generation: 1,
                info: Arc::new(info),
                liveness: seen,
                source: MemberSource::Direct,
            };
            view.regions.insert(region.into(), RegionView::default());
            view.members.insert(name.into(), member);
        }

        view
    }

    #[track_caller]
    fn check(linked: &str, to: &str, expected: &str) {
        let view = view(
            "e1",
            "eu/e1 eu/e2 eu/e3 eu/e4 eu/e5 us/u1 us/u2 us/u3 us/u4 -us/u5",
        );
        let linked: BTreeSet<Arc<str>> = linked.split_whitespace().map(Arc::from).collect();
        let hops = next_hops(&view, &linked, to);
        assert_eq!(hops.join(" "), expected);
    }

    #[test]
    fn a_request_goes_directly_to_a_linked_member() {
        check("e2 e3 e4 e5", "e2", "e2 e3 e4 e5");
        check("e2 u4", "u4", "u4 e2");
    }

    #[test]
    fn without_a_link_it_goes_through_other_members() {
        check("e3 e4", "e2", "e3 e4");
        check("u2", "u4", "u2");
        check("u2", "u5", "u2");
    }

    #[test]
    fn to_another_region_it_goes_through_representatives() {
        let view = view("e1", "eu/e1 eu/e2 eu/e3 eu/e4 eu/e5 us/u1");
        let linked: BTreeSet<Arc<str>> = ["e2", "e3", "e4", "e5"].map(Arc::from).into();
        let representatives_of_region: Vec<Arc<str>> = representatives(&view, "eu")
            .into_iter()
            .filter(|name| &**name != "e1")
            .collect();
        assert_eq!(
            next_hops(&view, &linked, "u1")[..representatives_of_region.len()],
            representatives_of_region
        );
    }

    #[test]
    fn between_partitioned_regions_it_goes_through_one_that_reaches_both() {
        let mut view = view("e1", "eu/e1 eu/e2 us/u1 ap/a1 sa/s1");
        view.regions
            .get_mut("ap")
            .expect("it is there")
            .reachable_regions = BTreeSet::from(["us".into(), "eu".into()]);

        let linked = BTreeSet::from(["e2", "a1", "s1"].map(Arc::from));
        assert_eq!(next_hops(&view, &linked, "u1").join(" "), "a1 e2");
    }

    #[test]
    fn a_neighbour_that_has_no_link_either_comes_last() {
        let members = "eu/e1 eu/e2 eu/e3 eu/e4";
        let mut own = view("e1", members);
        for (name, linked) in [("e3", ["e1", "e4"]), ("e4", ["e1", "e2"])] {
            let row = crate::visibility::VisibilityRow::new(
                &view(name, members),
                Some(&linked.map(Arc::from).into()),
            );
            own.rows.insert(name.into(), row);
        }

        assert_eq!(
            next_hops(&own, &["e3", "e4"].map(Arc::from).into(), "e2").join(" "),
            "e4 e3"
        );
    }

    #[test]
    fn neighbours_without_a_link_meet_through_another_region() {
        check("u1", "e2", "u1");
    }

    #[test]
    fn there_is_no_way_to_an_unknown_member() {
        check("e2 e3", "x9", "");
        check("", "e2", "");
    }
}
