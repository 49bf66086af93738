//! Tests of the cluster view when a network partition splits a region, and when a region's
//! representatives change.

use super::*;

#[test]
fn a_member_of_this_region_heard_only_in_the_world_ring_is_alive() {
    let mut scene = Scene::new();
    scene.step(0.0);
    scene.step(2.0);
    scene.representative("b", "eu", &[]);
    scene.step(1.0);
    assert_eq!(scene.seen(), "b+ me+");
}

#[test]
fn a_split_region_stays_connected_through_another_region() {
    let mut scene = Scene::new();
    for name in ["a", "b", "c"] {
        scene.member(name, 1, &[]);
    }

    let a = record_of("a", "eu", "a s 0");
    let c = record_of("c", "eu", "a s 0");

    // It is no news that nodes behind the partition do not hear this node, and `b` is heard here.
    let b = record_of("b", "eu", "g s 0");
    let me = record_of("me", "eu", "g s 0");
    scene.representative(
        "a",
        "eu",
        &[
            ("w", "1"),
            (&a.0, &a.1),
            (&b.0, &b.1),
            (&c.0, &c.1),
            (&me.0, &me.1),
        ],
    );
    scene.step(0.0);
    scene.step(2.0);

    let in_region = |scene: &mut Scene, name: &str, live: bool| {
        scene
            .region
            .get_mut(&id(name, 1))
            .expect("it is there")
            .live = live
    };

    for name in ["a", "c"] {
        in_region(&mut scene, name, false);
    }

    for _ in 0..2 {
        scene.step(1.0);
    }

    let mut steps = vec![scene.step(1.0)];
    assert_eq!(scene.seen(), "a+ b+ c+ me+");
    assert_eq!(
        scene.builder.view().members["c"].source,
        MemberSource::Representative("a".into())
    );

    let representatives = &scene.builder.view().regions["eu"].representatives;
    assert!(
        ["a", "c"]
            .iter()
            .all(|beyond| !representatives.contains(&Arc::from(*beyond))),
        "{representatives:?} speak for this part"
    );

    steps.extend((0..40).map(|_| scene.step(0.25)));
    let has_published = |ring: fn(&GossipActions) -> &[GossipKeyChange], key: &str| {
        steps
            .iter()
            .any(|step| published(ring(step), key).is_some())
    };

    assert!(
        has_published(|step| &step.region, "m/a") && has_published(|step| &step.region, "m/c"),
        "records of members behind the partition are passed on"
    );
    assert!(
        !has_published(|step| &step.region, "m/b"),
        "this part hears its own members itself"
    );
    assert!(
        !has_published(|step| &step.world, "m/c"),
        "other representatives publish the members that they hear"
    );

    scene.representative("a", "eu", &[(&c.0, "")]);
    scene.step(1.0);
    assert_eq!(
        scene.seen(),
        "a+ b+ c- me+",
        "beyond the split it is not heard any more either"
    );

    scene.silent("a");
    scene.step(1.0);
    assert_eq!(scene.seen(), "a- b+ c- me+", "the way around is cut");

    for name in ["a", "c"] {
        in_region(&mut scene, name, true);
    }

    scene.step(1.0);
    assert_eq!(scene.seen(), "a+ b+ c+ me+");
    assert_eq!(
        scene.builder.view().members["c"].source,
        MemberSource::Direct
    );
}

#[test]
fn late_heartbeats_do_not_make_a_dead_member_look_partitioned() {
    let mut scene = Scene::new();
    for name in ["a", "b"] {
        scene.member(name, 1, &[]);
    }

    let b = record_of("b", "eu", "a s 0");
    scene.representative("a", "eu", &[("w", "1"), (&b.0, &b.1)]);
    scene.step(0.0);
    scene.step(2.0);

    // The world ring was silent for a while, and the heartbeats that then arrive are old.
    for fed in scene.region.values_mut() {
        fed.live = false;
    }

    scene.now += ring_table::HEARD_FOR;
    for _ in 0..4 {
        scene.step(0.5);
        assert_eq!(scene.seen(), "a- b- me+");
    }
}

#[test]
fn a_new_representative_publishes_once_it_hears_the_known_regions() {
    for (is_representative, expected) in [("1", true), ("", false)] {
        let mut scene = Scene::new();
        let u1 = record_of("u1", "us", "a s 0");
        scene.member("a", 1, &[("w", "1"), ("r/us", "u1 eu"), (&u1.0, &u1.1)]);
        scene.step(0.0);
        scene.step(ELECTED_FOR.as_secs_f64());
        assert!(scene.builder.world_id.is_some());

        scene.representative("u1", "us", &[("w", is_representative), (&u1.0, &u1.1)]);
        let step = scene.step(0.5);
        assert_eq!(
            published(&step.region, "r/us").is_some(),
            expected,
            "{step:?}"
        );
    }
}

#[test]
fn a_replaced_representative_continues_until_the_next_has_taken_over() {
    let mut scene = Scene::new();
    let u1 = record_of("u1", "us", "a s 0");
    scene.step(0.0);
    scene.representative("u1", "us", &[("w", "1"), (&u1.0, &u1.1)]);
    assert!((0..8).any(|_| published(&scene.step(0.5).region, "m/u1").is_some()));

    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    for name in names.iter() {
        scene.member(name, 1, &[]);
    }

    let silent = |step: &GossipActions| {
        step.region
            .contains(&GossipKeyChange::Delete("w".to_owned()))
    };

    assert!((0..8).all(|_| !silent(&scene.step(0.5))));
    assert!(
        !scene.builder.view().regions["eu"]
            .representatives
            .contains(&"me".into())
    );
    assert!((0..8).any(|_| silent(&scene.step(0.5))));
}

#[test]
fn members_learn_of_the_other_parts_of_a_split_region() {
    let mut scene = Scene::new();
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    for name in names.iter() {
        scene.member(name, 1, &[]);
    }

    scene.member("z", 1, &[]);
    scene.step(0.0);
    scene.silent("z");
    scene.step(1.0);
    assert!(scene.seen().ends_with(" z-"), "{}", scene.seen());

    let representative = scene.builder.view().regions["eu"].representatives[0].clone();
    let z = record_of("z", "eu", "a s 0");
    scene.member(&representative, 1, &[("w", "1"), (&z.0, &z.1)]);
    scene.step(1.0);
    assert!(scene.seen().ends_with(" z+"), "{}", scene.seen());

    scene.member(&representative, 1, &[(&z.0, "")]);
    scene.step(1.0);
    assert!(scene.seen().ends_with(" z-"), "{}", scene.seen());
}

#[test]
fn live_representatives_override_dead_ones() {
    let mut scene = Scene::new();
    scene.step(0.0);
    scene.step(2.0);

    let has_published = |name: &str, heartbeat: u64, what: &str| {
        let id = id(name, 1);
        (
            format!("m/{name}"),
            format!(
                "{:x} 1 {heartbeat:x} {what} {} 1-1 us z 1 c",
                id.incarnation, id.address
            ),
        )
    };

    let u1 = has_published("u1", 9, "a s 0");
    let u2 = has_published("u2", 9, "a s 0");
    let u3 = has_published("u3", 9, "a s 0");
    let u4 = has_published("u4", 9, "a s 0");
    let u1_gone = has_published("u1", 5, "g s 0");
    let u4_gone = has_published("u4", 5, "g s 0");

    // The region is split: what the other part hears is news.
    scene.representative(
        "u1",
        "us",
        &[("w", "1"), (&u1.0, &u1.1), (&u3.0, &u3.1), (&u4.0, &u4.1)],
    );

    scene.representative(
        "u2",
        "us",
        &[
            ("w", "1"),
            (&u2.0, &u2.1),
            (&u1_gone.0, &u1_gone.1),
            (&u4_gone.0, &u4_gone.1),
        ],
    );
    scene.step(1.0);
    assert_eq!(scene.seen(), "me+ u1+ u2+ u3+ u4+");

    scene.silent("u1");
    scene.step(1.0);
    assert_eq!(
        scene.seen(),
        "me+ u1- u2+ u3+ u4-",
        "the last records of a dead representative count for a while"
    );

    let restarted = (
        u4.0.clone(),
        u4.1.replacen(
            &format!("{:x}", id("u4", 1).incarnation),
            &format!("{:x}", id("u4", 2).incarnation),
            1,
        ),
    );
    scene.representative("u1", "us", &[(&restarted.0, &restarted.1)]);
    scene.step(1.0);
    assert_eq!(
        scene.seen(),
        "me+ u1- u2+ u3+ u42+",
        "a newer process counts, whichever representative reports it"
    );

    scene.step(11.0);
    assert_eq!(
        scene.seen(),
        "me+ u1- u2+ u42-",
        "no generation goes back, whatever records are left"
    );
}
