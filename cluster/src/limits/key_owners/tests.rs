#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

use super::*;
use crate::member::{MemberInfo, MemberSource};
use std::time::Duration;

/// Members are written as `region/name`, with a `-` in front if they are gone, `~` if they drain,
/// and `!` if they have left.
fn view(version: u64, members: &str, now: Instant) -> ClusterView {
    let me: Arc<str> = "e1".into();
    let region: Arc<str> = "eu".into();
    let members_of = BTreeMap::new();
    let regions = BTreeMap::new();
    let rows = BTreeMap::new();
    let mut view = ClusterView {
        version,
        me,
        region,
        members: members_of,
        regions,
        rows,
        losses: Default::default(),
    };

    for word in members.split_whitespace() {
        let (seen, state, word) = match word.split_at(1) {
            ("-", word) => (
                MemberLiveness::Gone { since: now },
                MemberState::Serving,
                word,
            ),
            ("~", word) => (MemberLiveness::Alive, MemberState::Draining, word),
            ("!", word) => (MemberLiveness::Left, MemberState::Left, word),
            _ => (MemberLiveness::Alive, MemberState::Serving, word),
        };

        let (region, name) = word.split_once('/').expect("a region and a name");
        let info = MemberInfo {
            region: region.into(),
            zone: "z".into(),
            address: ([127, 0, 0, 1], 1).into(),
            protocol: (1, 1),
            build: "1".into(),
            state,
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
        let known = view.regions.entry(region.into()).or_default();
        known.reachable |= seen == MemberLiveness::Alive;
        view.members.insert(name.into(), member);
    }

    view
}

fn key_owners() -> KeyOwners {
    KeyOwners::new("e1".into(), "eu".into())
}

#[test]
fn a_single_node_owns_all_keys() {
    let mut key_owners = key_owners();
    assert_eq!(
        (
            &*key_owners.owner_in_region(7),
            key_owners.has_other_nodes(),
            key_owners.node_count()
        ),
        ("e1", false, 1)
    );
}

#[test]
fn a_key_has_one_owner_in_each_region_which_is_not_draining() {
    let now = Instant::now();
    let mut key_owners = key_owners();
    key_owners.apply_view(
        &view(1, "eu/e1 eu/e2 ~eu/e3 -eu/e4 us/u1 us/u2 ~ap/a1", now),
        now,
    );

    let keys = || (0..1_024_u64).map(|part| part << 54);
    let owners: BTreeSet<Arc<str>> = keys().map(|key| key_owners.owner_in_region(key)).collect();
    assert_eq!(owners, ["e1", "e2"].map(Arc::from).into());

    let owners: BTreeSet<Vec<Arc<str>>> = keys()
        .map(|key| key_owners.owners_in_other_regions(key))
        .collect();
    assert_eq!(
        owners,
        [["a1", "u1"], ["a1", "u2"]]
            .map(|names| names.map(Arc::from).to_vec())
            .into(),
        "a draining node is better than none"
    );
}

#[test]
fn a_region_is_unreachable_until_it_is_heard_again() {
    let start = Instant::now();
    let at = |second: u64| start + Duration::from_secs(second);
    let mut key_owners = key_owners();
    let us = key_owners.region_number(&"us".into());
    for (second, members, cut) in [
        (0, "eu/e1 us/u1", None),
        (1, "eu/e1 -us/u1", Some(1)),
        (2, "eu/e1 -us/u1 eu/e2", Some(1)),
        (3, "eu/e1 us/u1", None),
        (4, "eu/e1 -us/u1", Some(4)),
    ] {
        key_owners.apply_view(&view(second + 1, members, at(second)), at(second));
        assert_eq!(key_owners.region_number(&"us".into()), us);
        assert_eq!(
            key_owners
                .account_context(at(9))
                .unreachable_regions
                .get(&us)
                .copied(),
            cut.map(at),
            "{members}"
        );
    }
}

#[test]
fn a_region_that_has_left_is_not_unreachable() {
    let now = Instant::now();
    let mut key_owners = key_owners();
    key_owners.apply_view(&view(1, "eu/e1 us/u1", now), now);
    key_owners.apply_view(&view(2, "eu/e1 !us/u1", now), now);

    let context = key_owners.account_context(now);
    assert_eq!(
        (
            context.regions,
            context.unreachable_regions.len(),
            key_owners.owners_in_other_regions(1).len()
        ),
        (1, 0, 0)
    );
}

#[test]
fn a_node_that_sees_half_of_its_region_takes_a_part() {
    let now = Instant::now();
    for (members, part) in [
        ("eu/e1 eu/e2", 1.0),
        ("eu/e1 eu/e2 -eu/e3", 1.0),
        ("eu/e1 ~eu/e2", 1.0),
        ("eu/e1 -eu/e2", 0.7),
        ("eu/e1 -eu/e2 -eu/e3 -eu/e4", 0.25),
    ] {
        let mut key_owners = key_owners();
        key_owners.apply_view(&view(1, members, now), now);
        assert_eq!(
            key_owners.account_context(now).reachable_share,
            part,
            "{members}"
        );
    }
}

/// A dead member's usage is stored in the accounts of the limit keys, on the nodes that own those
/// keys, so removing the member loses none.
#[test]
fn forgetting_a_dead_member_changes_neither_owners_nor_shares() {
    let now = Instant::now();
    let mut key_owners = key_owners();
    let [before, after] =
        [(1, "eu/e1 eu/e2 -eu/e3 us/u1"), (2, "eu/e1 eu/e2 us/u1")].map(|(version, members)| {
            key_owners.apply_view(&view(version, members, now), now);
            let holders: Vec<Vec<LimitNode>> = (0..64_u64)
                .map(|part| key_owners.quota_holders(part << 58))
                .collect();
            let context = key_owners.account_context(now);
            (
                holders,
                context.reachable_share,
                context.live_nodes,
                context.regions,
                context.unreachable_regions,
            )
        });
    assert_eq!(before, after);
}

#[test]
fn a_restarted_node_brings_no_second_limit() {
    let now = Instant::now();
    let mut key_owners = key_owners().with_remembered_nodes(3, now);
    key_owners.apply_view(&view(1, "eu/e1", now), now);
    assert!(key_owners.has_other_nodes());
    assert_eq!(key_owners.account_context(now).reachable_share, 0.25);

    key_owners.apply_view(&view(2, "eu/e1 eu/e2", now), now);
    assert_eq!(key_owners.account_context(now).reachable_share, 1.0);
}

#[test]
fn a_restarted_node_that_finds_no_other_takes_the_whole_limit() {
    let now = Instant::now();
    for (is_linked, millis, share) in [
        (false, 1_999, 0.25),
        (false, 2_000, 1.0),
        (true, 4_999, 0.25),
        (true, 5_000, 1.0),
    ] {
        let mut key_owners = key_owners().with_remembered_nodes(3, now);
        key_owners.apply_view(&view(1, "eu/e1", now), now);
        key_owners.set_linked(is_linked);
        assert_eq!(
            key_owners
                .account_context(now + Duration::from_millis(millis))
                .reachable_share,
            share,
            "{is_linked} {millis}"
        );
    }
}

#[test]
fn numbers_are_given_once() {
    let now = Instant::now();
    let mut key_owners = key_owners();
    let e2 = Arc::from("e2");
    let e3 = Arc::from("e3");
    key_owners.apply_view(&view(1, "eu/e1 eu/e2", now), now);
    let before = key_owners.node_number(&e2);
    key_owners.apply_view(&view(2, "eu/e1 eu/e3", now), now);
    assert_eq!(key_owners.node_name(before), None);

    let other = key_owners.node_number(&e3);
    key_owners.apply_view(&view(3, "eu/e1 eu/e2 eu/e3", now), now);
    assert!(key_owners.node_number(&e2) > other && other > before);
    assert_eq!(key_owners.node_name(other), Some(&e3));
}

#[test]
fn quota_accounts_have_holders_by_the_size_of_the_cluster() {
    let now = Instant::now();
    let mut key_owners = key_owners();
    let keys = || (0..1_024_u64).map(|part| part << 54);
    assert_eq!(
        key_owners.quota_holders(0),
        [key_owners.limit_node(&"e1".into(), false)]
    );

    key_owners.apply_view(&view(1, "eu/e1 eu/e2 us/u1 us/u2 ap/a1", now), now);
    assert!(keys().all(|key| key_owners.quota_holders(key).len() == 5
        && key_owners.quota_holders(key)[0].name == key_owners.owner_in_region(key)));

    key_owners.apply_view(&view(2, "eu/e1 eu/e2 eu/e3 eu/e4 eu/e5 eu/e6", now), now);
    assert!(keys().all(|key| key_owners.quota_holders(key).len() == 3
        && key_owners.quota_holders(key)[0].name == key_owners.owner_in_region(key)));

    key_owners.apply_view(&view(3, "eu/e1 eu/e2 eu/e3 us/u1 us/u2 ap/a1", now), now);
    for key in keys() {
        let holders: Vec<(Arc<str>, bool)> = key_owners
            .quota_holders(key)
            .into_iter()
            .map(|node| (node.name, node.in_other_region))
            .collect();

        let elsewhere = key_owners
            .owners_in_other_regions(key)
            .into_iter()
            .map(|name| (name, true));
        assert_eq!(
            holders,
            std::iter::once((key_owners.owner_in_region(key), false))
                .chain(elsewhere)
                .collect::<Vec<_>>()
        );
    }

    key_owners.apply_view(&view(4, "eu/e1 eu/e2 eu/e3 -us/u1 -us/u2 -ap/a1", now), now);
    assert!(
        keys().all(|key| key_owners
            .quota_holders(key)
            .iter()
            .all(|node| !node.in_other_region)),
        "a node that is not heard holds nothing"
    );
    assert_eq!(key_owners.reachable_nodes().len(), 3);
}

#[test]
fn a_restarted_node_knows_its_part_beside_the_members_that_it_misses() {
    let now = Instant::now();
    let mut key_owners = key_owners();
    key_owners.apply_view(&view(1, "eu/e1", now), now);

    for (in_region, regions, part) in [
        (0, 0, None),
        (0, 1, Some(0.5)),
        (3, 0, Some(0.25)),
        (3, 1, Some(0.125)),
    ] {
        key_owners.set_missed(MissedNodes { in_region, regions });
        assert_eq!(
            key_owners
                .account_context(now + Duration::from_secs(3_600))
                .share_beside_missed,
            part
        );
    }
}

fn shares(view: &ClusterView, now: Instant) -> (f64, f64) {
    let mut key_owners = key_owners();
    key_owners.apply_view(view, now);
    let context = key_owners.account_context(now);
    (context.reachable_share, context.kept_share)
}

#[test]
fn members_that_are_presumed_dead_take_no_share() {
    let now = Instant::now();
    let mut view = view(1, "eu/e1 eu/e2 -eu/e3 -eu/e4 -eu/e5", now);
    view.losses.presumed_dead = ["e4", "e5"].map(Arc::from).into();
    assert_eq!(shares(&view, now), (1.0, 1.0));
}

#[test]
fn a_new_loss_does_not_renew_an_expired_claim_and_with_keep_none_expires() {
    let start = Instant::now();
    let later = start + Duration::from_secs(3_600);
    let mut view = view(
        1,
        "eu/e1 eu/e2 eu/e3 -eu/e4 -eu/e5 -eu/e6 -eu/e7 -eu/e8",
        start,
    );
    assert_eq!(
        (shares(&view, start), shares(&view, later)),
        ((0.375, 0.375), (1.0, 0.375))
    );

    view.members.get_mut("e3").expect("a member").liveness = MemberLiveness::Gone { since: later };
    assert_eq!(shares(&view, later), (1.0, 0.25));
}

#[test]
fn with_keep_a_node_that_starts_in_a_partition_takes_the_share_of_its_side() {
    let now = Instant::now();
    let mut view = view(1, "eu/e1 eu/e2", now);
    view.losses.reported = 6;
    assert_eq!(shares(&view, now).1, 0.25);
}

#[test]
fn all_members_choose_the_same_three_holders_of_a_quota_in_at_least_two_zones() {
    let now = Instant::now();
    for members in [
        "eu/e1 eu/e2 eu/e3 eu/e4 eu/e5 eu/x1",
        "eu/e1 eu/e2 eu/e3 eu/e4 us/x1 us/x2",
    ] {
        let mut view = view(1, members, now);
        for member in view.members.values_mut() {
            Arc::make_mut(&mut member.info).zone = member.name[..1].into();
        }

        let [here, there] = ["e1", "x1"].map(|me| {
            let view = ClusterView {
                me: me.into(),
                region: view.members[me].info.region.clone(),
                ..view.clone()
            };
            let mut owners = KeyOwners::new(view.me.clone(), view.region.clone());
            owners.apply_view(&view, now);

            let names = |slot: u64| {
                owners
                    .quota_holders(slot << 54)
                    .into_iter()
                    .map(|node| node.name)
                    .collect()
            };

            (0..1_024).map(names).collect::<Vec<BTreeSet<_>>>()
        });
        assert_eq!(here, there);
        assert!(here.iter().all(|names| {
            names.len() == 3
                && ["e", "x"]
                    .iter()
                    .all(|zone| names.iter().any(|name| name.starts_with(zone)))
        }));
    }
}

#[test]
fn the_successor_of_a_key_is_its_owner_once_the_owner_is_gone() {
    let now = Instant::now();
    let (mut before, mut after) = (key_owners(), key_owners());
    before.apply_view(&view(1, "eu/e1 eu/e2 eu/e3 eu/e4", now), now);
    after.apply_view(&view(1, "eu/e1 eu/e2 eu/e3 -eu/e4", now), now);
    for key in (0..1_024_u64).map(|slot| slot << 54) {
        assert_eq!(
            before.successor_in_region(key) == after.owner_in_region(key),
            &*before.owner_in_region(key) == "e4"
        );
    }
}
