use super::*;
use crate::inputs::input_size;
use proptest::prelude::*;
use std::time::UNIX_EPOCH;

const HOUR: u64 = 60 * 60;

fn wall(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_700_000_000 + seconds)
}

fn id(name: u8) -> RecordId {
    RecordId::from_name(RecordKind::CLIENT, &[name])
}

fn edit(name: u8, groups: &[(u32, &str)], end: bool) -> RecordEdit {
    let groups = groups
        .iter()
        .map(|(number, content)| (*number, Bytes::copy_from_slice(content.as_bytes())))
        .collect();
    RecordEdit {
        id: id(name),
        kind: RecordKind::API_KEY,
        author: "ops".into(),
        groups,
        end,
    }
}

/// A node that edits records and exchanges them with others.
struct Node {
    name: Arc<str>,
    replica: Replica,
    /// How many seconds this test node's clock is ahead.
    ahead: u64,
}

impl Node {
    fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            replica: Replica::default(),
            ahead: 0,
        }
    }

    fn edit(&mut self, edit: RecordEdit, at: u64) -> Record {
        let record = self
            .replica
            .prepare_edit(edit, &self.name, wall(at + self.ahead))
            .expect("it may be written");
        self.replica
            .merge(record, wall(at + self.ahead))
            .expect("its own record")
            .record
    }

    fn content(&self, name: u8) -> String {
        match self.replica.get(id(name)) {
            None => "-".into(),
            Some(record) if record.end.is_some() => "over".into(),
            Some(record) => record
                .groups
                .values()
                .map(|group| String::from_utf8_lossy(&group.content).into_owned())
                .collect::<Vec<_>>()
                .join(" "),
        }
    }
}

/// Synchronises two nodes until they hold the same records. Returns the number of transferred
/// bytes.
fn meet(a: &mut Node, b: &mut Node, at: u64) -> usize {
    let mut bytes = 0;
    for _ in 0..3 {
        bytes += pull(a, b, at) + pull(b, a, at);
        if a.replica.root() == b.replica.root() {
            return bytes;
        }
    }

    panic!("{} and {} do not agree", a.name, b.name)
}

fn pull(to: &mut Node, from: &Node, at: u64) -> usize {
    let ours = to.replica.branches();
    let theirs = from.replica.branches();
    let mut bytes = theirs.len() * 16;
    let branches: Vec<u8> = (0..BRANCHES as u8)
        .filter(|at| ours[usize::from(*at)] != theirs[usize::from(*at)])
        .collect();
    for branch in branches {
        let leaves = differing_leaves(
            branch,
            to.replica.leaves(branch),
            from.replica.leaves(branch),
        );
        bytes += BRANCHES * 16;

        for leaf in leaves {
            let versions = from.replica.versions(leaf);
            bytes += versions.len() * 24;
            let batch = from
                .replica
                .batch(to.replica.missing(&versions), usize::MAX);
            bytes += batch.len();

            for record in read_batch(&batch) {
                to.replica
                    .merge(record.expect("a record"), wall(at + to.ahead))
                    .expect("it is taken");
            }
        }
    }

    bytes
}

#[test]
fn the_later_edit_counts_for_each_group() {
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    a.edit(edit(1, &[(1, "name"), (2, "free")], false), 0);
    meet(&mut a, &mut b, 1);
    a.edit(edit(1, &[(1, "new-name")], false), 2);
    b.edit(edit(1, &[(2, "gold")], false), 3);

    meet(&mut a, &mut b, 4);
    assert_eq!(
        (a.content(1), b.content(1)),
        ("new-name gold".into(), "new-name gold".into())
    );
    assert_eq!(
        a.replica.lost().count() + b.replica.lost().count(),
        0,
        "no edit was lost"
    );
}

#[test]
fn an_end_from_a_clock_far_ahead_counts_at_once() {
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    a.edit(edit(1, &[(1, "leaked")], false), 0);
    meet(&mut a, &mut b, 1);
    a.ahead = 40 * 24 * HOUR;

    let merged = b
        .replica
        .merge(a.edit(edit(1, &[], true), 2), wall(2))
        .expect("an end is accepted");
    assert!(merged.is_sender_behind && b.content(1) == "over");

    a.ahead = 0;
    meet(&mut a, &mut b, 3);
    assert_eq!(a.replica.root(), b.replica.root());
}

#[test]
fn a_record_from_a_clock_far_ahead_can_be_ended() {
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    a.ahead = 30 * 24 * HOUR;
    a.edit(edit(1, &[(1, "made too early")], false), 0);
    a.ahead = 0;

    let refused = a
        .replica
        .prepare_edit(edit(1, &[(1, "changed")], false), &a.name, wall(1));
    assert_eq!(refused, Err(RecordRefusal::Ahead));

    a.edit(edit(1, &[], true), 2);
    meet(&mut a, &mut b, 3);
    assert_eq!((a.content(1), b.content(1)), ("over".into(), "over".into()));
}

#[test]
fn edits_lost_in_a_conflict_are_kept() {
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    a.edit(edit(1, &[(1, "free")], false), 0);
    meet(&mut a, &mut b, 1);

    a.edit(edit(1, &[(1, "silver")], false), 2);
    b.edit(edit(1, &[(1, "gold")], false), 3);
    b.edit(edit(1, &[(1, "platinum")], false), 4);
    meet(&mut a, &mut b, 5);
    assert_eq!(
        (a.content(1), b.content(1)),
        ("platinum".into(), "platinum".into())
    );

    let lost: Vec<_> = a
        .replica
        .lost()
        .map(|lost| lost.group.content.clone())
        .collect();
    assert_eq!(lost, ["silver"], "where it was written");

    // An edit by an author who knows the current value causes no conflict.
    a.edit(edit(1, &[(1, "free")], false), 6);
    meet(&mut a, &mut b, 7);
    assert_eq!(
        (
            b.content(1),
            a.replica.lost().count() + b.replica.lost().count()
        ),
        ("free".into(), 1)
    );
}

#[test]
fn creating_a_record_twice_does_not_undo_edits() {
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    a.edit(edit(1, &[(1, "good")], false), 0);
    a.edit(edit(1, &[(1, "disabled")], false), 1);
    b.edit(edit(1, &[(1, "good")], false), 2);
    meet(&mut a, &mut b, 3);
    assert_eq!(
        (a.content(1), b.content(1)),
        ("disabled".into(), "disabled".into())
    );

    b.edit(edit(1, &[(1, "good")], false), 4);
    meet(&mut a, &mut b, 5);
    assert_eq!(
        (a.content(1), b.content(1)),
        ("good".into(), "good".into()),
        "now it is one"
    );
}

#[test]
fn an_end_wins_whatever_the_clocks_say() {
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    a.edit(edit(1, &[(1, "x")], false), 0);
    meet(&mut a, &mut b, 1);
    a.edit(edit(1, &[], true), 2);
    b.ahead = 20 * HOUR;
    b.edit(edit(1, &[(1, "alive")], false), 3);
    meet(&mut a, &mut b, 4);
    assert_eq!((a.content(1), b.content(1)), ("over".into(), "over".into()));

    b.edit(edit(1, &[(1, "again")], false), 5);
    assert_eq!(b.content(1), "over");
}

#[test]
fn a_known_edit_from_a_fast_clock_can_be_replaced() {
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    b.ahead = 10 * HOUR;
    b.edit(edit(1, &[(1, "fast")], false), 0);
    meet(&mut a, &mut b, 1);
    a.edit(edit(1, &[(1, "slow")], false), 2);
    meet(&mut a, &mut b, 3);
    assert_eq!((a.content(1), b.content(1)), ("slow".into(), "slow".into()));
}

#[test]
fn invalid_records_are_refused() {
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    b.ahead = 25 * HOUR;
    let record = b.edit(edit(1, &[(1, "x")], false), 0);
    assert_eq!(a.replica.merge(record, wall(0)), Err(RecordRefusal::Ahead));
    assert_eq!((a.content(1), a.replica.root()), ("-".into(), 0));

    let other = Record {
        kind: RecordKind::CLIENT,
        ..a.edit(edit(2, &[(1, "x")], false), 0)
    };
    assert_eq!(a.replica.merge(other, wall(0)), Err(RecordRefusal::Kind));

    let long = RecordEdit {
        groups: vec![(1, vec![b'x'; records::BYTES_MAX].into())],
        ..edit(3, &[], false)
    };
    assert_eq!(
        a.replica.prepare_edit(long, &a.name, wall(0)),
        Err(RecordRefusal::TooLong)
    );
}

#[test]
fn audit_records_take_at_most_half_of_the_room() {
    let mut a = Node::new("a");
    let large = Bytes::from(vec![b'x'; records::BYTES_MAX - 500]);
    let mut fill = |kind: RecordKind| {
        let mut written = 0;
        loop {
            let edit = RecordEdit {
                id: RecordId::from_name(
                    kind,
                    &[written as u8, (written >> 8) as u8, (written >> 16) as u8],
                ),
                kind,
                ..edit(0, &[], false)
            };

            let edited = a.replica.prepare_edit(
                RecordEdit {
                    groups: vec![(1, large.clone())],
                    ..edit
                },
                &a.name,
                wall(0),
            );

            match edited.and_then(|record| a.replica.merge(record, wall(0))) {
                Ok(_) => written += 1,
                Err(why) => return (written * large.len(), why),
            }
        }
    };

    for kind in [RecordKind::AUDIT, RecordKind::API_KEY] {
        let (bytes, why) = fill(kind);
        assert!(
            why == RecordRefusal::Full
                && (BYTES_MAX * 2 / 5..=BYTES_MAX / 2 + large.len()).contains(&bytes),
            "{kind:?}: {bytes}, {why:?}"
        );
    }
}

#[test]
fn without_room_records_can_still_be_changed_and_ended() {
    let mut a = Node::new("a");
    a.edit(edit(1, &[(1, "short")], false), 0);
    let mut may = |bytes: usize, edit: RecordEdit| {
        a.replica.bytes = bytes;
        a.replica.prepare_edit(edit, &a.name, wall(1)).err()
    };

    let longer = || edit(1, &[(1, &"long".repeat(50))], false);
    assert_eq!(
        (
            may(BYTES_MAX, longer()),
            may(BYTES_MAX, edit(2, &[(1, "x")], false))
        ),
        (None, Some(RecordRefusal::Full))
    );
    assert_eq!(
        (may(GROWN_MAX, longer()), may(GROWN_MAX, edit(1, &[], true))),
        (Some(RecordRefusal::Full), None)
    );
}

#[test]
fn a_single_leaf_has_a_bound() {
    let mut a = Node::new("a");
    let large = "x".repeat(records::BYTES_MAX - 500);
    let mut may = |number: u16| {
        let [high, low] = number.to_be_bytes();
        let edit = RecordEdit {
            id: RecordId(
                [[7, 7, high, low]; 4]
                    .concat()
                    .try_into()
                    .expect("16 bytes"),
            ),
            ..edit(0, &[(1, &large)], false)
        };
        a.replica
            .prepare_edit(edit, &a.name, wall(0))
            .and_then(|record| a.replica.merge(record, wall(0)))
    };

    let taken = (0..100).take_while(|number| may(*number).is_ok()).count();
    assert!(
        (64..=67).contains(&taken) && may(200) == Err(RecordRefusal::Full),
        "{taken}"
    );
}

#[test]
fn a_merged_record_that_is_too_long_is_refused_unless_it_has_ended() {
    let long = "x".repeat(records::BYTES_MAX * 2 / 3);
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    a.edit(edit(1, &[(1, &long)], false), 0);
    let other = b.edit(edit(1, &[(2, &long)], false), 0);
    assert_eq!(a.replica.merge(other, wall(0)), Err(RecordRefusal::TooLong));

    let over = b.edit(edit(1, &[], true), 1);
    assert!(
        a.replica
            .merge(over.clone(), wall(1))
            .is_ok_and(|heard| heard.changed && heard.record.end == over.end)
    );

    let written = a
        .replica
        .get(id(1))
        .expect("it is known to be over")
        .encode();
    assert!(
        Record::decode(&written).is_some_and(|read| read.end == over.end),
        "what is held can be read again"
    );
    assert_eq!(a.replica.root(), b.replica.root());
}

#[test]
fn all_nodes_forget_within_the_same_hour() {
    let mut a = Node::new("a");
    a.edit(edit(1, &[(1, "x")], true), 0);
    a.edit(edit(2, &[(1, "the newest tombstone stays")], true), 1);
    let day = 24 * HOUR;

    // The result is the same at the beginning and at the end of an hour.
    let full = hour_of(wall(400 * day)) * HOUR - 1_700_000_000;
    for (at, held) in [(full + HOUR - 1, 2), (full + HOUR, 1)] {
        a.replica.remove_expired(wall(at), true);
        assert_eq!(a.replica.len(), held, "{at}");
    }
}

#[test]
fn loading_restores_the_replica_in_any_order() {
    let mut a = Node::new("a");
    let mut records: Vec<Record> = (0..50)
        .map(|name| a.edit(edit(name, &[(1, "x")], name % 7 == 0), 0))
        .collect();
    records.push(records[3].clone());

    for _ in 0..2 {
        let mut again = Replica::default();
        for record in records.iter() {
            again.load(record);
        }

        assert_eq!(
            (again.len(), again.root(), again.bytes, again.audit_bytes),
            (50, a.replica.root(), a.replica.bytes, a.replica.audit_bytes)
        );

        records.sort_by_key(|record| record.id);
    }
}

#[test]
fn an_empty_node_does_not_empty_others() {
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    for name in 0..200 {
        a.edit(edit(name, &[(1, "x")], false), 0);
    }

    meet(&mut a, &mut b, 1);
    assert_eq!((a.replica.len(), b.replica.len()), (200, 200));
}

#[test]
fn one_change_among_many_costs_little() {
    let mut a = Node::new("a");
    let mut b = Node::new("b");
    for name in 0..input_size(4_000, 100_000_u32) {
        let edit = RecordEdit {
            id: RecordId::from_name(RecordKind::API_KEY, &name.to_le_bytes()),
            ..edit(0, &[(1, &"x".repeat(300))], false)
        };
        let record = a.edit(edit, 0);
        b.replica.merge(record, wall(0)).expect("it is taken");
    }

    a.edit(edit(1, &[(1, &"y".repeat(300))], false), 1);
    let bytes = pull(&mut b, &a, 2);
    assert!(
        a.replica.root() == b.replica.root() && bytes < 4_000,
        "{bytes} bytes"
    );
}

#[test]
fn ended_records_are_removed_in_two_steps() {
    let mut a = Node::new("a");
    a.edit(edit(1, &[(1, "x")], false), 0);
    a.edit(edit(2, &[(1, "x")], false), 0);
    let ended = a.edit(edit(1, &[], true), 1);
    let day = 24 * HOUR;
    assert_eq!(a.replica.remove_expired(wall(29 * day), true).0, []);

    let root = a.replica.root();
    let (changed, _) = a.replica.remove_expired(wall(31 * day), true);
    assert!(matches!(&changed[..], [(of, Some(_))] if *of == id(1)));
    assert_eq!(
        a.replica.root(),
        root,
        "nodes do not differ by what one of them has forgotten sooner"
    );
    assert!(
        a.replica
            .get(id(1))
            .is_some_and(|record| record.groups.is_empty() && record.end == ended.end)
    );

    a.edit(edit(3, &[], true), 2);
    assert_eq!(
        a.replica.remove_expired(wall(401 * day), true).0,
        [(id(1), None)]
    );
    assert_eq!((a.replica.len(), a.content(2)), (2, "x".into()));

    let heard = a
        .replica
        .merge(ended, wall(401 * day))
        .expect("it is old, and no mistake");
    assert!(
        !heard.changed && a.replica.len() == 2,
        "it does not come back"
    );
}

#[test]
fn an_expired_key_stays_while_its_disabled_client_holds_it() {
    let mut a = Node::new("a");
    for (name, hold) in [(1, r#"{"owner":"acme"}"#), (2, "{}")] {
        let groups = [
            (API_KEY_PROOF_GROUP, "proof"),
            (FILE_TERMS_GROUP, r#"{"expires":1700000001000}"#),
            (HOLD_GROUP, hold),
        ];
        a.edit(edit(name, &groups, false), 0);
    }

    a.replica.remove_expired(wall(1_000 * 24 * HOUR), true);
    let is_kept = [1, 2].map(|name| a.replica.get(id(name)).is_some());
    assert_eq!(is_kept, [true, false]);
}

#[test]
fn keys_that_expired_long_ago_are_removed_on_all_nodes() {
    const DAY: u64 = 24 * HOUR;

    let expires = |day: u64| {
        format!(
            r#"{{"scopes":["x"],"expires":{}}}"#,
            (1_700_000_000 + day * DAY) * 1_000
        )
    };

    let retires = expires(1).replace("expires", "retires");
    let mut a = Node::new("a");
    let mut b = Node::new("b");

    for (name, terms) in [
        (1, &*expires(1)),
        (2, &retires),
        (3, &expires(50)),
        (4, "{}"),
        (5, "unreadable"),
    ] {
        a.edit(
            edit(name, &[(1, "proof"), (API_KEY_TERMS_GROUP, terms)], false),
            0,
        );
    }

    let old = a.replica.get(id(1)).expect("it was just made");

    // This key is extended and expires later than the others were removed.
    meet(&mut a, &mut b, 1);
    b.edit(
        edit(2, &[(API_KEY_TERMS_GROUP, &expires(60))], false),
        DAY / 2,
    );
    let held = |node: &Node| [1, 2, 3, 4, 5].map(|name| node.replica.get(id(name)).is_some());

    a.edit(
        edit(8, &[(1, "by a clock that has jumped")], false),
        3_000 * DAY,
    );
    a.replica.remove_expired(wall(3_000 * DAY), false);
    assert_eq!(
        held(&a),
        [true; 5],
        "a clock alone says that they have expired"
    );

    a.replica = Replica::default();
    meet(&mut a, &mut b, 2 * HOUR);
    b.edit(edit(9, &[], true), DAY);
    meet(&mut a, &mut b, DAY);

    for (day, expected) in [
        (7, [true; 5]),
        (9, [false, true, true, true, true]),
        (459, [false, true, false, true, true]),
        (461, [false, false, false, true, true]),
    ] {
        assert!(matches!(
            a.replica
                .remove_expired_at_fill(0.5, wall(day * DAY), true)
                .0
                .len(),
            0..=2
        ));
        assert_eq!(held(&a), expected, "day {day}");

        // A node that has not removed expired records yet does not bring them back.
        pull(&mut a, &b, day * DAY);
        assert_eq!(
            held(&a),
            expected,
            "day {day}, after an exchange with a node that still has them"
        );

        b.replica.remove_expired_at_fill(0.5, wall(day * DAY), true);
        assert_eq!(a.replica.root(), b.replica.root(), "day {day}");
    }

    assert!(
        !a.replica
            .merge(old, wall(461 * DAY))
            .expect("it is old, and no mistake")
            .changed
    );
}

#[test]
fn an_expired_key_can_be_renewed_for_400_days_while_there_is_room() {
    const DAY: u64 = 24 * HOUR;

    let mut a = Node::new("a");
    let terms = format!(r#"{{"expires":{}}}"#, (1_700_000_000 + DAY) * 1_000);
    a.edit(
        edit(1, &[(1, "proof"), (API_KEY_TERMS_GROUP, &terms)], false),
        0,
    );

    for (day, is_held) in [(9, true), (400, true), (402, false)] {
        a.replica.remove_expired(wall(day * DAY), true);
        assert_eq!(a.replica.get(id(1)).is_some(), is_held, "day {day}");
    }
}

#[test]
fn a_clock_that_has_jumped_removes_nothing_until_a_later_record_bears_it_out() {
    let mut a = Node::new("a");
    for (name, kind) in (0..).zip([
        RecordKind::AUDIT,
        RecordKind::SIGNING_KEY,
        RecordKind::REVOKED_TOKEN,
        RecordKind::API_KEY,
    ]) {
        a.edit(
            RecordEdit {
                kind,
                ..edit(name, &[(1, "x")], kind == RecordKind::API_KEY)
            },
            0,
        );
    }

    a.edit(edit(9, &[(1, "after the jump")], false), 500 * 24 * HOUR);
    let changes = [502, 504].map(|day| {
        a.replica
            .remove_expired(wall(day * 24 * HOUR), false)
            .0
            .len()
    });
    assert_eq!(changes, [0, 4]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
fn a_clock_is_steady_three_days_after_its_last_jump() {
    let (mut clock, start) = (SteadyClock::default(), std::time::Instant::now());
    for (day, ahead, expected) in [
        (0, 0, false),
        (3, 0, true),
        (4, 1, false),
        (6, 1, false),
        (7, 1, true),
        (8, 0, false),
    ] {
        assert_eq!(
            clock.read(start + DAY * day, wall(0) + DAY * (day + ahead)),
            expected,
            "day {day}"
        );
    }
}

#[test]
fn an_end_from_a_clock_far_behind_is_kept_as_long_as_any() {
    let mut a = Node::new("a");
    a.edit(edit(1, &[(1, "leaked")], false), 900 * 24 * HOUR);
    let ended = a.edit(edit(1, &[], true), 0);
    assert_eq!(
        ended.end.map(|end| end.stamp),
        Some(Hlc::at(wall(900 * 24 * HOUR)))
    );
}

#[test]
fn only_a_node_with_keys_from_before_a_removed_tombstone_has_missed_it() {
    let [mut living, mut early, mut late, mut new] = ["a", "b", "c", "d"].map(Node::new);
    living.edit(edit(1, &[(1, "leaked")], false), 0);
    living.edit(edit(2, &[(1, "valid")], false), 0);
    meet(&mut living, &mut early, 1);
    living.edit(edit(1, &[], true), 2);
    living.edit(edit(3, &[], true), 3);
    meet(&mut living, &mut late, 4);
    assert_eq!(living.replica.old_revocation(wall(399 * 24 * HOUR)), None);

    let now = wall(402 * 24 * HOUR);
    living.replica.remove_expired(now, true);

    let old = living
        .replica
        .old_revocation(now)
        .expect("the newest stays");
    assert_eq!(
        [&early, &late, &new].map(|node| node.replica.has_missed(old, now)),
        [true, false, false]
    );
    assert!(
        !living
            .replica
            .has_missed(late.replica.old_revocation(now).expect("it has both"), now)
    );

    new.replica.remove_expired(now, true);
    meet(&mut living, &mut new, 402 * 24 * HOUR);
    assert_eq!(new.replica.old_revocation(now), Some(old));
}

#[test]
fn a_full_replica_has_room_for_signing_keys_revocations_and_operators() {
    let replica = Replica {
        bytes: GROWN_MAX,
        ..Replica::default()
    };
    let fits = |kind, proof| {
        replica
            .prepare_edit(
                RecordEdit {
                    kind,
                    ..edit(1, &[(1, proof)], false)
                },
                &"a".into(),
                wall(0),
            )
            .is_ok()
    };

    assert!(
        fits(RecordKind::SIGNING_KEY, "")
            && fits(RecordKind::REVOKED_TOKEN, "")
            && fits(RecordKind::API_KEY, r#"{"env":"admin"}"#)
    );
    assert!(!fits(RecordKind::API_KEY, r#"{"env":"live"}"#) && !fits(RecordKind::CLIENT, ""));
}

#[test]
fn the_end_of_a_client_is_kept_for_ever() {
    let mut a = Node::new("a");
    for end in [false, true] {
        a.edit(
            RecordEdit {
                kind: RecordKind::CLIENT,
                ..edit(1, &[(1, "x")], end)
            },
            0,
        );
    }

    a.replica.remove_expired(wall(4_000 * 24 * HOUR), true);
    assert_eq!(a.content(1), "over");
}

fn edits() -> impl Strategy<Value = Vec<(usize, u8, u32, u8, bool, u64)>> {
    proptest::collection::vec(
        (
            0..3_usize,
            0..4_u8,
            1..3_u32,
            any::<u8>(),
            proptest::bool::weighted(0.1),
            0..5_u64,
        ),
        0..40,
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(input_size(32, 256)))]

    #[test]
    fn all_nodes_converge_in_any_order_of_exchanges(
        edits in edits(),
        meetings in proptest::collection::vec((0..3_usize, 0..3_usize, 0..40_usize), 0..20),
    ) {
        let mut nodes: Vec<Node> = ["a", "b", "c"].map(Node::new).into();
        nodes[2].ahead = 3 * HOUR;
        let mut ended = BTreeSet::new();
        for (at, (node, name, number, content, end, later)) in edits.iter().enumerate() {
            for (a, b, _) in meetings.iter().filter(|(a, b, when)| *when == at && a != b) {
                let first = *a.min(b);
                let last = *a.max(b);
                let (before, behind) = nodes.split_at_mut(last);
                meet(&mut before[first], &mut behind[0], at as u64);
            }

            if *end {
                ended.insert(*name);
            }

            nodes[*node].edit(
                edit(*name, &[(*number, &content.to_string())], *end),
                at as u64 + later,
            );
        }

        for (a, b) in [(0, 1), (1, 2), (0, 1)] {
            let (before, behind) = nodes.split_at_mut(b);
            meet(&mut before[a], &mut behind[0], 100);
        }

        for name in 0..4 {
            let contents: Vec<String> = nodes.iter().map(|node| node.content(name)).collect();
            prop_assert!(
                contents.iter().all(|one| *one == contents[0]),
                "{contents:?}"
            );
            prop_assert_eq!(contents[0] == "over", ended.contains(&name));
        }

        for node in &nodes {
            let again: Vec<Record> = node.replica.iter().collect();
            prop_assert!(
                again
                    .iter()
                    .all(|record| Record::decode(&record.encode()).as_ref() == Some(record))
            );
        }
    }
}
