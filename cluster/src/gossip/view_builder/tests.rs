mod split_regions;

use super::{
    super::ring_table,
    departures::DOUBTED_AFTER,
    own_region::RESUMES_FOR,
    representative_role::{BRIDGES_FOR, ELECTED_FOR, GOODBYE_FOR},
    *,
};
use crate::member::{ForgetScope, REMEMBERED_FOR};

/// The view builder of node `me` in region `eu`, with simulated chitchat state.
struct Scene {
    builder: ViewBuilder,
    now: Instant,
    region: BTreeMap<IncarnationId, Fed>,
    world: BTreeMap<IncarnationId, Fed>,
}

struct Fed {
    live: bool,
    heartbeat: u64,
    keys: BTreeMap<String, (Option<String>, u64)>,
    version: u64,
}

fn id(name: &str, generation: u64) -> IncarnationId {
    IncarnationId {
        name: name.into(),
        incarnation: generation << ENTRY_COUNT_BITS,
        address: ([10, 0, 0, name.as_bytes()[name.len() - 1]], 7400).into(),
    }
}

fn info(region: &str) -> MemberInfo {
    MemberInfo {
        region: region.into(),
        zone: "z".into(),
        address: id("me", 1).address,
        protocol: (1, 1),
        build: "1".into(),
        state: MemberState::Serving,
        configuration: "c".into(),
        load: 0,
        forget_after: REMEMBERED_FOR,
        is_diskless: false,
        health: BTreeMap::new(),
    }
}

impl Scene {
    #[expect(clippy::disallowed_methods, reason = "any instant does")]
    fn new() -> Self {
        let mut builder = ViewBuilder::new("me".into(), 1, info("eu"));
        let now = Instant::now();
        builder.enters_region(id("me", 1), now);
        Self {
            builder,
            now: now + RESUMES_FOR,
            region: BTreeMap::new(),
            world: BTreeMap::new(),
        }
    }

    /// Adds a member to the region ring, or changes its keys.
    fn member(&mut self, name: &str, generation: u64, more: &[(&str, &str)]) {
        tell(&mut self.region, id(name, generation), "eu", more);
    }

    /// Adds a member of any region to the world ring, or changes its keys.
    fn representative(&mut self, name: &str, region: &str, more: &[(&str, &str)]) {
        tell(&mut self.world, id(name, 1), region, more);
    }

    fn silent(&mut self, name: &str) {
        self.now += ring_table::HEARD_FOR;
        let all = self.region.iter_mut().chain(self.world.iter_mut());
        for (_, fed) in all.filter(|(id, _)| &*id.name == name) {
            fed.live = false;
        }
    }

    fn step(&mut self, seconds: f64) -> GossipActions {
        self.now += Duration::from_secs_f64(seconds);

        // Live members send heartbeats.
        for fed in self
            .region
            .values_mut()
            .chain(self.world.values_mut())
            .filter(|fed| fed.live)
        {
            fed.heartbeat += 1;
        }

        feed(&mut self.builder.region, &self.region, self.now);
        feed(&mut self.builder.world, &self.world, self.now);
        let step = self.builder.step(self.now);
        if step.in_world && self.builder.world_id.is_none() {
            self.builder.enters_world(id("me", 1), self.now);
        }

        step
    }

    /// The members of the view: `name+` is alive, `name-` is gone, `name!` has left. A generation
    /// other than 1 follows the name.
    fn seen(&self) -> String {
        let one = |member: &Member| {
            let generation = if member.generation == 1 {
                String::new()
            } else {
                member.generation.to_string()
            };

            let sign = match member.liveness {
                MemberLiveness::Alive => '+',
                MemberLiveness::Gone { .. } => '-',
                MemberLiveness::Left => '!',
            };

            format!("{}{generation}{sign}", member.name)
        };

        self.builder
            .view()
            .members
            .values()
            .map(one)
            .collect::<Vec<_>>()
            .join(" ")
    }
}

fn tell(
    ring: &mut BTreeMap<IncarnationId, Fed>,
    id: IncarnationId,
    region: &str,
    more: &[(&str, &str)],
) {
    let fed = ring.entry(id).or_insert_with(|| Fed {
        live: true,
        heartbeat: 1,
        keys: BTreeMap::new(),
        version: 0,
    });

    let base = format!("{region} z 1-1 1");
    let first: &[(&str, &str)] = if fed.version == 0 {
        &[("f", &base), ("s", "s")]
    } else {
        &[]
    };

    for (key, value) in first.iter().chain(more) {
        fed.version += 1;
        fed.keys.insert(
            (*key).to_owned(),
            (
                (!value.is_empty()).then(|| (*value).to_owned()),
                fed.version,
            ),
        );
    }
}

fn feed(table: &mut RingTable, ring: &BTreeMap<IncarnationId, Fed>, now: Instant) {
    for (id, fed) in ring {
        let standing = ring_table::ChitchatStatus {
            live: fed.live,
            heartbeat: fed.heartbeat,
            version: fed.version,
            collected: 0,
        };
        let keys = fed
            .keys
            .iter()
            .map(|(key, (value, version))| (&**key, value.as_deref(), *version));
        table.update(id.clone(), standing, keys, now);
    }

    table.finish_update();
}

/// A member record as a representative publishes it.
fn record_of(name: &str, region: &str, what: &str) -> (String, String) {
    let id = id(name, 1);
    (
        format!("m/{name}"),
        format!(
            "{:x} 1 1 {what} {} 1-1 {region} z 1 c",
            id.incarnation, id.address
        ),
    )
}

fn published<'a>(writes: &'a [GossipKeyChange], key: &str) -> Option<&'a str> {
    writes.iter().find_map(|write| match write {
        GossipKeyChange::Set(set, value) if set == key => Some(&**value),
        GossipKeyChange::Set(..) | GossipKeyChange::Delete(_) => None,
    })
}

#[test]
fn a_single_node_represents_its_region() {
    let mut scene = Scene::new();
    assert_eq!(scene.seen(), "me+", "before anything has happened");

    let step = scene.step(0.0);
    assert_eq!(scene.seen(), "me+");
    assert_eq!(published(&step.region, "s"), Some("s"));
    assert!(!step.in_world);

    scene.step(ELECTED_FOR.as_secs_f64());
    assert!(scene.builder.world_id.is_some());
}

#[test]
fn a_silent_member_is_gone_and_one_that_announced_it_has_left() {
    let mut scene = Scene::new();
    for name in ["a", "b", "c"] {
        scene.member(name, 1, &[]);
    }

    scene.step(0.0);
    assert_eq!(scene.seen(), "a+ b+ c+ me+");

    scene.silent("a");
    scene.member("b", 1, &[("s", "l")]);
    scene.builder.peer_left(&"c".into(), 1, scene.now);
    scene.step(1.0);
    assert_eq!(scene.seen(), "a- b! c! me+");

    scene.silent("c");
    scene.step(LEFT_FOR.as_secs_f64() + 1.0);
    assert_eq!(
        scene.seen(),
        "a- me+",
        "members that have left disappear after a while"
    );
}

#[test]
fn a_member_whose_leaving_was_forged_is_alive_again() {
    let mut scene = Scene::new();
    scene.member("a", 1, &[]);
    scene.step(0.0);
    scene.builder.peer_left(&"a".into(), u64::MAX, scene.now);
    scene.step(1.0);
    assert_eq!(scene.seen(), "a! me+");

    scene.step(DOUBTED_AFTER.as_secs_f64());
    assert_eq!(scene.seen(), "a+ me+");

    scene.step(LEFT_FOR.as_secs_f64());
    scene.step(1.0);
    assert_eq!(scene.seen(), "a+ me+", "it is not muted either");
}

#[test]
fn a_member_that_has_left_is_not_missed_because_of_an_earlier_crash() {
    let mut scene = Scene::new();
    scene.member("a", 1, &[]);
    scene.step(0.0);
    scene.silent("a");
    scene.member("a", 2, &[]);
    scene.step(0.0);
    assert_eq!(scene.seen(), "a2+ me+");

    scene.member("a", 2, &[("s", "l")]);
    scene.step(1.0);
    assert_eq!(scene.seen(), "a2! me+");

    scene.step(LEFT_FOR.as_secs_f64() + 1.0);
    scene.step(1.0);
    assert_eq!(scene.seen(), "me+");
}

#[test]
fn a_member_that_is_only_named_is_ignored_at_first() {
    let mut scene = Scene::new();
    scene.member("a", 1, &[]);
    scene.silent("a");
    scene.step(0.0);
    assert_eq!(scene.seen(), "me+");

    scene.step(NAMED_FOR.as_secs_f64());
    scene.step(NAMED_FOR.as_secs_f64());
    assert_eq!(scene.seen(), "a- me+");
}

#[test]
fn the_newer_generation_counts_and_the_older_is_muted() {
    let mut scene = Scene::new();
    scene.member("a", 1, &[]);
    scene.step(0.0);
    scene.member("a", 2, &[]);

    let step = scene.step(1.0);
    assert_eq!(scene.seen(), "a2+ me+");
    assert!(
        step.to_mute
            .is_some_and(|to_mute| to_mute.region.contains(&id("a", 1)))
    );
}

#[test]
fn a_member_that_chitchat_has_dropped_stays_gone_until_it_is_forgotten() {
    let mut scene = Scene::new();
    scene.member("a", 1, &[]);
    scene.step(0.0);
    scene.silent("a");
    scene.step(1.0);
    scene.region.clear();
    scene.step(600.0);

    assert_eq!(scene.seen(), "a- me+");
    assert!(
        !scene
            .builder
            .forget(&ForgetScope::Member("unknown".into()), scene.now)
    );
    assert!(
        !scene
            .builder
            .forget(&ForgetScope::Member("me".into()), scene.now)
    );
    assert!(
        scene
            .builder
            .forget(&ForgetScope::Member("a".into()), scene.now)
    );

    let step = scene.step(0.1);
    assert_eq!(scene.seen(), "me+");
    assert_eq!(
        published(&step.region, "x/a"),
        Some("1"),
        "the others are told"
    );

    scene.member("a", 1, &[]);
    scene.step(1.0);
    assert_eq!(
        scene.seen(),
        "me+",
        "it does not come back with the same generation"
    );

    scene.member("a", 2, &[]);
    scene.step(1.0);
    assert_eq!(scene.seen(), "a2+ me+");
}

#[test]
fn a_dead_member_is_forgotten_after_the_time_that_it_has_asked_for() {
    let mut scene = Scene::new();
    scene.member("a", 1, &[("g", "600")]);
    scene.member("b", 1, &[]);
    scene.step(0.0);
    scene.silent("a");
    scene.step(0.0);
    scene.step(590.0);
    assert_eq!(scene.seen(), "a- b+ me+");

    scene.step(10.0);
    assert_eq!(scene.seen(), "b+ me+");

    scene.silent("b");
    scene.step(1.0);
    assert_eq!(
        scene.seen(),
        "b- me+",
        "it stays forgotten while others still name it"
    );

    for fed in scene.region.values_mut() {
        fed.live = true;
    }

    scene.step(1.0);
    assert_eq!(scene.seen(), "a+ b+ me+", "it is welcome as it was");

    scene.silent("a");
    scene.step(0.0);
    scene.step(590.0);
    assert_eq!(scene.seen(), "a- b+ me+", "and its time begins anew");
}

#[test]
fn members_that_may_be_behind_a_cut_are_not_forgotten_early() {
    for (lost, remembered) in [
        (&["a"][..], false),
        (&["a", "b"], true),
        (&["a", "b", "c"], true),
    ] {
        let mut scene = Scene::new();
        for name in ["a", "b", "c"] {
            scene.member(name, 1, &[("g", "60")]);
        }

        scene.step(0.0);
        for name in lost.iter() {
            scene.silent(name);
        }

        scene.step(0.0);
        scene.step(3_600.0);
        assert_eq!(
            scene.seen().contains("a-"),
            remembered,
            "{lost:?}: {}",
            scene.seen()
        );
    }
}

#[test]
fn members_that_die_one_after_the_other_are_all_forgotten() {
    let mut scene = Scene::new();
    for name in ["a", "b", "c"] {
        scene.member(name, 1, &[("g", "600")]);
    }

    scene.step(0.0);
    for (dead, next) in [("a", "d"), ("b", "e")] {
        scene.silent(dead);
        scene.member(next, 1, &[("g", "600")]);
        scene.step(60.0);
    }

    assert_eq!(scene.seen(), "a- b- c+ d+ e+ me+");
    scene.step(600.0);
    assert_eq!(scene.seen(), "c+ d+ e+ me+");
}

#[test]
fn a_request_to_forget_a_member_is_followed() {
    let mut scene = Scene::new();
    scene.member("a", 3, &[]);
    scene.member("b", 1, &[]);
    scene.step(0.0);
    scene.member("b", 1, &[("x/a", "3")]);

    let step = scene.step(1.0);
    assert_eq!(scene.seen(), "b+ me+");
    assert!(
        step.to_mute
            .is_some_and(|to_mute| to_mute.region.contains(&id("a", 3)))
    );
}

#[test]
fn a_forgotten_or_superseded_node_detects_the_conflict() {
    let mut scene = Scene::new();
    scene.member("b", 1, &[("x/me", "1")]);
    assert_eq!(
        scene.step(0.0).conflict,
        Some(IdentityConflict::Forgotten { generation: 1 })
    );

    scene.member("b", 1, &[("x/me", "")]);
    assert_eq!(scene.step(1.0).conflict, None);

    scene.member("me", 4, &[]);
    assert_eq!(
        scene.step(1.0).conflict,
        Some(IdentityConflict::Superseded {
            generation: 4,
            alive: true
        })
    );
}

#[test]
fn an_older_or_dead_namesake_is_no_reason_to_stop_at_once() {
    let mut scene = Scene::new();
    scene.member("me", 0, &[]);
    assert_eq!(scene.step(1.0).conflict, None);

    scene.member("me", 4, &[]);
    scene.silent("me");
    assert_eq!(scene.step(1.0).conflict, None);
    assert_eq!(
        scene.step(NAMED_FOR.as_secs_f64()).conflict,
        Some(IdentityConflict::Superseded {
            generation: 4,
            alive: false
        })
    );
}

#[test]
fn a_region_without_a_reachable_representative_is_gone() {
    let mut scene = Scene::new();
    scene.step(0.0);
    scene.step(2.0);

    let u1 = record_of("u1", "us", "a s 0");
    let u2 = record_of("u2", "us", "g s 0");
    let wrong = record_of("x", "ap", "a s 0");
    scene.representative(
        "u1",
        "us",
        &[
            ("w", "1"),
            (&u1.0, &u1.1),
            (&u2.0, &u2.1),
            (&wrong.0, &wrong.1),
        ],
    );

    scene.step(1.0);
    assert_eq!(
        scene.seen(),
        "me+ u1+ u2-",
        "its records about a third region are ignored"
    );
    assert!(scene.builder.view().regions["us"].reachable);

    scene.silent("u1");
    scene.step(1.0);
    assert_eq!(scene.seen(), "me+ u1- u2-");
    assert!(!scene.builder.view().regions["us"].reachable);

    scene.world.clear();
    scene.step(600.0);
    assert_eq!(scene.seen(), "me+ u1- u2-", "there is no other information");
    assert!(
        scene
            .builder
            .forget(&ForgetScope::Region("us".into()), scene.now)
    );

    scene.step(0.1);
    assert_eq!(scene.seen(), "me+");
}

#[test]
fn one_member_of_an_unreachable_region_is_remembered_until_forgotten() {
    let mut scene = Scene::new();
    scene.step(0.0);
    scene.step(2.0);

    let u1 = record_of("u1", "us", "a s 0");
    let u2 = record_of("u2", "us", "a s 0");
    scene.representative("u2", "us", &[("w", "1"), (&u1.0, &u1.1), (&u2.0, &u2.1)]);
    scene.step(1.0);
    scene.silent("u2");
    scene.step(1.0);
    assert_eq!(scene.seen(), "me+ u1- u2-");

    scene.world.clear();
    scene.step(2.0 * REMEMBERED_FOR.as_secs_f64());
    assert_eq!(scene.seen(), "me+ u1-", "two days later");

    scene.representative("u2", "us", &[("w", "1"), (&u2.0, &u2.1), (&u1.0, "")]);
    scene.step(1.0);
    assert_eq!(
        scene.seen(),
        "me+ u2+",
        "a representative that is back knows which members are not"
    );

    scene.silent("u2");
    scene.step(1.0);
    scene.world.clear();
    scene.step(REMEMBERED_FOR.as_secs_f64());
    assert_eq!(scene.seen(), "me+ u2-");
    assert!(
        scene
            .builder
            .forget(&ForgetScope::Region("us".into()), scene.now)
    );

    scene.step(0.1);
    assert_eq!(scene.seen(), "me+");
}

#[test]
fn the_last_member_of_a_region_remembers_one_of_the_others() {
    let mut scene = Scene::new();
    for name in ["a", "b"] {
        scene.member(name, 1, &[]);
    }

    scene.step(0.0);
    for name in ["a", "b"] {
        scene.silent(name);
    }

    scene.step(1.0);
    scene.region.clear();
    scene.step(2.0 * REMEMBERED_FOR.as_secs_f64());
    assert_eq!(scene.seen(), "a- me+", "two days later");

    scene.member("c", 1, &[]);
    scene.step(1.0);
    assert_eq!(scene.seen(), "c+ me+", "it is not alone any more");
}

#[test]
fn other_members_rely_on_the_representatives_of_their_region() {
    let mut scene = Scene::new();

    // There are so many others that this node is no representative.
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    for name in names.iter() {
        scene.member(name, 1, &[]);
    }

    scene.step(0.0);
    let representatives = scene.builder.view().regions["eu"].representatives.clone();
    assert!(
        !representatives.contains(&"me".into()),
        "another name has to be chosen for this test"
    );

    let u1 = record_of("u1", "us", "a s 0");
    let own = record_of("a", "eu", "g s 0");
    scene.member(
        &representatives[0],
        1,
        &[
            ("w", "1"),
            ("r/us", "u1 eu"),
            (&u1.0, &u1.1),
            (&own.0, &own.1),
            ("q/us/shop", "1/2"),
        ],
    );

    scene.step(1.0);
    assert!(scene.seen().ends_with(" u1+"), "{}", scene.seen());
    assert!(
        !scene.seen().contains('-'),
        "every node hears its own region directly"
    );

    let region = &scene.builder.view().regions["us"];
    assert_eq!(
        (region.reachable, region.health["shop"]),
        (
            true,
            ServiceHealth {
                usable: 1,
                total: 2
            }
        )
    );

    scene.member(&representatives[0], 1, &[("r/us", "- -")]);
    scene.step(1.0);
    assert!(scene.seen().ends_with(" u1-"), "{}", scene.seen());
}

#[test]
fn the_first_representative_publishes_its_records_in_both_rings() {
    let mut scene = Scene::new();
    scene.member("a", 1, &[("h/shop", "1/2")]);
    scene.step(0.0);

    let mut world = BTreeMap::new();
    let mut region = BTreeMap::new();
    let u1 = record_of("u1", "us", "a s 0");
    scene.representative(
        "u1",
        "us",
        &[("w", "1"), ("n", "eu"), ("h/shop", "3/4"), (&u1.0, &u1.1)],
    );

    for _ in 0..40 {
        let step = scene.step(0.25);
        for (writes, published) in [(step.world, &mut world), (step.region, &mut region)] {
            for write in writes {
                match write {
                    GossipKeyChange::Set(key, value) => _ = published.insert(key, value),
                    GossipKeyChange::Delete(key) => _ = published.remove(&key),
                }
            }
        }
    }

    for key in ["m/a", "m/me", "w", "n"] {
        assert!(world.contains_key(key), "{key} of {world:?}");
    }
    assert_eq!(world["n"], "us");

    for key in ["m/u1", "r/us", "v", "w"] {
        assert!(region.contains_key(key), "{key} of {region:?}");
    }

    assert_eq!(region["r/us"], "u1 eu");
    assert!(
        !region.contains_key("m/a"),
        "the region hears its own members itself"
    );
}

#[test]
fn a_link_into_an_unknown_region_makes_a_node_enter_the_world_ring() {
    let mut scene = Scene::new();
    for name in ["a", "b", "c", "d", "e", "f", "g", "h", "i"] {
        scene.member(name, 1, &[]);
    }

    scene.step(0.0);
    scene.builder.linked([("a".into(), "eu".into())].into());
    scene.step(5.0);
    assert!(scene.builder.world_id.is_none());

    scene
        .builder
        .linked([("a".into(), "eu".into()), ("u1".into(), "us".into())].into());
    assert!(!scene.step(0.1).in_world, "another one may come first");
    assert!(scene.step(7.0).in_world);
    assert!(scene.step(60.0).in_world, "it is still not heard");

    scene.representative("u1", "us", &[]);
    assert!(scene.step(1.0).in_world);
    assert!(scene.step(BRIDGES_FOR.as_secs_f64() - 5.0).in_world);

    let step = scene.step(10.0);
    assert_eq!(
        published(&step.world, "e"),
        Some("1"),
        "it says goodbye to the ring"
    );
    assert!(!scene.step(GOODBYE_FOR.as_secs_f64()).in_world);
}

#[test]
fn a_node_does_not_enter_for_a_region_that_another_member_hears() {
    let mut scene = Scene::new();
    for name in ["a", "b", "c", "d", "e", "f", "g", "h", "i"] {
        scene.member(name, 1, &[]);
    }

    scene.step(0.0);
    scene
        .builder
        .linked([("a".into(), "eu".into()), ("u1".into(), "us".into())].into());
    scene.member("b", 1, &[("n", "us")]);
    assert!(!scene.step(0.1).in_world);
    assert!(!scene.step(9.0).in_world, "b is in touch with us");

    scene.member("b", 1, &[("n", "")]);
    scene.step(0.1);
    assert!(scene.step(9.0).in_world);
}

#[test]
fn a_new_node_listens_to_its_region_before_it_enters_the_world_ring() {
    for (own, waits) in [(true, 2.0), (false, 0.1)] {
        let mut scene = Scene::new();
        let started = scene.now;
        scene.builder.enters_region(id("me", 1), started);

        let peers = [
            ("u1".into(), "us".into()),
            ("a".into(), if own { "eu" } else { "us" }.into()),
        ];
        scene.builder.linked(peers.into());
        assert!(!scene.step(waits).in_world, "own {own}");
        assert!(scene.step(2.0).in_world, "own {own}");
    }
}

#[test]
fn a_node_that_enters_its_ring_again_keeps_its_view() {
    let mut scene = Scene::new();
    for name in ["a", "b"] {
        scene.member(name, 1, &[]);
    }

    scene.step(0.0);
    scene.step(2.0);
    let u1 = record_of("u1", "us", "a s 0");
    scene.representative("u1", "us", &[("w", "1"), (&u1.0, &u1.1)]);
    scene.step(1.0);
    assert_eq!(scene.seen(), "a+ b+ me+ u1+");

    scene.builder.leaves_world();
    scene.builder.enters_region(id("me", 1), scene.now);
    scene.region.remove(&id("b", 1));
    scene.world.clear();
    scene.step(1.0);
    assert_eq!(scene.seen(), "a+ b+ me+ u1+");

    scene.step(RESUMES_FOR.as_secs_f64());
    assert_eq!(scene.seen(), "a+ b- me+ u1-");
}

#[test]
fn nothing_is_done_where_nothing_has_changed() {
    let mut scene = Scene::new();
    scene.member("a", 1, &[]);
    for _ in 0..60 {
        scene.step(0.25);
    }

    let version = scene.builder.view().version;
    for _ in 0..40 {
        for fed in scene.region.values_mut() {
            fed.heartbeat += 5;
        }

        let step = scene.step(0.25);
        assert!(
            !step.changed && step.region.is_empty() && step.world.is_empty(),
            "{step:?}"
        );
    }

    assert_eq!(scene.builder.view().version, version);
}
