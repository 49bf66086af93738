use super::*;

fn id(incarnation: u64) -> IncarnationId {
    IncarnationId {
        name: "a".into(),
        incarnation,
        address: ([10, 0, 0, 1], 7400).into(),
    }
}

/// Updates a table with one member.
struct Scene {
    table: RingTable,
    began: Instant,
}

impl Scene {
    #[expect(clippy::disallowed_methods, reason = "any instant does")]
    fn new() -> Self {
        Self {
            table: RingTable::default(),
            began: Instant::now(),
        }
    }

    fn look(&mut self, at: u64, live: bool, heartbeat: u64) -> bool {
        let now = self.began + Duration::from_millis(at);
        self.table.begin_update(now);
        self.table.update(
            id(1),
            ChitchatStatus {
                live,
                heartbeat,
                version: 0,
                collected: 0,
            },
            std::iter::empty(),
            now,
        );
        self.table.finish_update();
        self.table.get(&id(1)).is_some_and(|status| status.live)
    }
}

#[test]
fn a_member_heard_recently_is_alive_whatever_chitchat_says() {
    let mut scene = Scene::new();
    assert!(scene.look(0, true, 1));
    assert!(scene.look(250, true, 2));

    for at in (500..3_250).step_by(250) {
        assert!(scene.look(at, false, 2), "{at}");
    }

    assert!(!scene.look(3_250, false, 2));
    assert!(scene.look(3_500, false, 3), "it is heard again");
}

#[test]
fn a_member_that_chitchat_considers_alive_is_alive() {
    let mut scene = Scene::new();
    for look in 0..40 {
        assert!(scene.look(look * 250, true, 1));
    }
}

#[test]
fn a_member_that_was_only_named_is_not_alive() {
    let mut scene = Scene::new();
    assert!(!scene.look(0, false, 7));
    assert!(!scene.look(250, false, 7));
}

#[test]
fn members_do_not_die_while_this_node_is_suspended() {
    let mut scene = Scene::new();
    scene.look(0, true, 1);
    assert!(scene.look(60_000, false, 1), "nothing could be heard");

    for at in (60_250..62_750).step_by(250) {
        assert!(scene.look(at, false, 1), "{at}");
    }
    assert!(!scene.look(63_250, false, 1), "by now it would have been");
}

#[test]
fn only_changed_keys_are_read_unless_the_state_was_reset() {
    let mut table = RingTable::default();
    let now = Scene::new().began;
    let mut see = |version, collected, keys: &[(&str, Option<&str>, u64)]| {
        table.update(
            id(1),
            ChitchatStatus {
                live: true,
                heartbeat: 1,
                version,
                collected,
            },
            keys.iter().copied(),
            now,
        );
        table.finish_update();
        let published = &table.get(&id(1)).expect("it has been seen").published;
        (published.load, published.health.len(), table.take_changed())
    };

    assert_eq!(
        see(2, 0, &[("l", Some("5"), 1), ("h/a", Some("1/1"), 2)]),
        (5, 1, true)
    );
    assert_eq!(
        see(2, 0, &[("l", Some("9"), 1)]),
        (5, 1, false),
        "no version, no news"
    );
    assert_eq!(
        see(3, 0, &[("l", Some("9"), 1), ("h/a", None, 3)]),
        (5, 0, true),
        "an old version is not read again"
    );
    assert_eq!(
        see(4, 3, &[("l", Some("7"), 4)]),
        (7, 0, true),
        "tombstones are gone, and with them what they stood for"
    );
    assert_eq!(see(1, 3, &[("h/b", Some("1/1"), 1)]), (0, 1, true));
}

#[test]
fn an_incarnation_with_too_many_keys_is_marked() {
    let mut table = RingTable::default();
    let now = Scene::new().began;
    let keys: Vec<String> = (0..KEYS_MAX + 1)
        .map(|number| format!("z/{number}"))
        .collect();
    let keys = keys
        .iter()
        .zip(1..)
        .map(|(key, version)| (&**key, Some("x"), version));

    table.update(
        id(1),
        ChitchatStatus {
            live: true,
            heartbeat: 1,
            version: KEYS_MAX as u64 + 1,
            collected: 0,
        },
        keys,
        now,
    );

    assert!(
        table
            .get(&id(1))
            .is_some_and(|status| status.has_too_many_keys)
    );
}

#[test]
fn an_incarnation_is_superseded_by_a_newer_one_with_static_info() {
    let mut table = RingTable::default();
    let now = Scene::new().began;
    let mut see = |incarnation, keys: &[(&str, Option<&str>, u64)]| {
        let version = keys.len() as u64;
        table.update(
            id(incarnation),
            ChitchatStatus {
                live: true,
                heartbeat: 1,
                version,
                collected: 0,
            },
            keys.iter().copied(),
            now,
        );
        table.is_superseded(&id(1))
    };

    assert!(!see(1, &[("f", Some("eu z 1-1 1"), 1)]));
    assert!(!see(2, &[]));
    assert!(see(2, &[("f", Some("eu z 1-1 1"), 1)]));
}
