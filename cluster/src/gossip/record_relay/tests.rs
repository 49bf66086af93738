use super::*;
use crate::member::{MemberInfo, MemberState};

fn record(version: u64, heartbeat: u64, gone: bool) -> MemberRecord {
    let info = MemberInfo {
        region: "eu".into(),
        zone: "z".into(),
        address: ([10, 0, 0, 1], 7400).into(),
        protocol: (1, 1),
        build: "1".into(),
        state: if version > 1 {
            MemberState::Serving
        } else {
            MemberState::Joining
        },
        configuration: "c".into(),
        load: 0,
        forget_after: crate::member::REMEMBERED_FOR,
        is_diskless: false,
        health: BTreeMap::new(),
    };

    MemberRecord {
        incarnation: 1,
        version,
        heartbeat,
        gone,
        info: Arc::new(info),
    }
}

fn all(records: &[(&str, MemberRecord)]) -> BTreeMap<Arc<str>, MemberRecord> {
    records
        .iter()
        .map(|(name, record)| (Arc::from(*name), record.clone()))
        .collect()
}

fn written(relay: &RecordRelay) -> String {
    relay
        .written()
        .map(|(name, record)| {
            format!(
                "{name}{}{}",
                record.version,
                if record.gone { "g" } else { "" }
            )
        })
        .collect::<Vec<_>>()
        .join(" ")
}

#[expect(clippy::disallowed_methods, reason = "any instant does")]
fn start() -> Instant {
    Instant::now()
}

#[test]
fn the_first_representative_publishes_at_once_and_the_next_waits() {
    let (now, known) = (start(), all(&[("a", record(1, 5, false))]));
    let (mut first, mut second) = (RecordRelay::default(), RecordRelay::default());
    first.step(&known, &BTreeMap::new(), &BTreeMap::new(), 0, now);
    assert_eq!(written(&first), "a1");

    second.step(&known, &BTreeMap::new(), &BTreeMap::new(), 1, now);
    assert_eq!(written(&second), "");
    assert!(second.waits());

    second.step(
        &known,
        &all(&[("a", record(1, 3, false))]),
        &BTreeMap::new(),
        1,
        now + TURN,
    );
    assert_eq!(written(&second), "", "it has been published");
    assert!(!second.waits());
}

#[test]
fn a_record_that_is_not_published_in_time_is_published_by_the_next() {
    let (now, known) = (
        start(),
        all(&[("a", record(1, 5, false)), ("b", record(2, 5, false))]),
    );

    let mut third = RecordRelay::default();
    let others = all(&[("a", record(1, 5, false)), ("b", record(1, 5, false))]);
    third.step(&known, &others, &BTreeMap::new(), 2, now);
    third.step(
        &known,
        &others,
        &BTreeMap::new(),
        2,
        now + 2 * TURN - Duration::from_millis(1),
    );
    assert_eq!(written(&third), "");

    third.step(&known, &others, &BTreeMap::new(), 2, now + 2 * TURN);
    assert_eq!(written(&third), "b2");
}

#[test]
fn when_a_representative_is_gone_the_next_publishes_its_records() {
    let (now, known) = (start(), all(&[("a", record(1, 5, false))]));
    let mut second = RecordRelay::default();
    second.step(&known, &known, &BTreeMap::new(), 1, now);
    second.step(&known, &BTreeMap::new(), &BTreeMap::new(), 0, now + TURN);
    assert_eq!(written(&second), "a1");
}

#[test]
fn a_heartbeat_is_only_published_to_contradict_another_record() {
    let now = start();
    let mut relay = RecordRelay::default();
    relay.step(
        &all(&[("a", record(1, 5, false))]),
        &BTreeMap::new(),
        &BTreeMap::new(),
        0,
        now,
    );

    relay.step(
        &all(&[("a", record(1, 50, false))]),
        &BTreeMap::new(),
        &BTreeMap::new(),
        0,
        now,
    );
    assert!(relay.written().all(|(_, record)| record.heartbeat == 5));

    relay.step(
        &all(&[("a", record(1, 60, false))]),
        &all(&[("a", record(1, 55, true))]),
        &BTreeMap::new(),
        0,
        now,
    );
    assert!(
        relay.written().all(|(_, record)| record.heartbeat == 60),
        "another representative reports as gone what is alive here"
    );
}

#[test]
fn records_of_forgotten_members_are_deleted() {
    let now = start();
    let mut relay = RecordRelay::default();
    relay.step(
        &all(&[("a", record(1, 5, false)), ("b", record(1, 5, false))]),
        &BTreeMap::new(),
        &BTreeMap::new(),
        0,
        now,
    );

    relay.step(
        &all(&[("b", record(1, 5, false))]),
        &BTreeMap::new(),
        &BTreeMap::new(),
        0,
        now,
    );
    assert_eq!(written(&relay), "b1");
}

#[test]
fn a_representative_corrects_its_own_records_at_once() {
    // A member that was unreachable for a while has published nothing newer about itself.
    let (now, no_records) = (start(), BTreeMap::new());
    let (gone, back) = (
        all(&[("a", record(1, 5, true))]),
        all(&[("a", record(1, 5, false))]),
    );
    for (others, expected) in [(&no_records, "a1"), (&back, "")] {
        let mut second = RecordRelay::default();
        second.step(&gone, &no_records, &BTreeMap::new(), 1, now);
        second.step(&gone, &no_records, &BTreeMap::new(), 1, now + TURN);
        assert_eq!(written(&second), "a1g");

        second.step(&back, others, &BTreeMap::new(), 1, now + 2 * TURN);
        assert_eq!(written(&second), expected);
        assert!(!second.waits());
    }
}

#[test]
fn records_from_behind_a_partition_are_contradicted_but_not_relied_upon() {
    let (now, no_records) = (start(), BTreeMap::new());
    let known = all(&[("a", record(1, 50, false))]);
    let mut relay = RecordRelay::default();
    relay.step(&known, &no_records, &known, 0, now);
    assert_eq!(
        written(&relay),
        "a1",
        "members of this part may be unable to reach the other representatives"
    );

    let later = all(&[("a", record(1, 60, false))]);
    relay.step(
        &later,
        &no_records,
        &all(&[("a", record(1, 49, true))]),
        0,
        now,
    );
    assert!(
        relay.written().all(|(_, record)| record.heartbeat == 50),
        "readers of both records use the newer one"
    );

    relay.step(
        &later,
        &no_records,
        &all(&[("a", record(1, 55, true))]),
        0,
        now,
    );
    assert!(
        relay.written().all(|(_, record)| record.heartbeat == 60),
        "they report as gone what is alive here"
    );
}
