use super::*;
use proptest::prelude::*;

/// Builds a member record from the words of `text`: incarnation, version, heartbeat, `a` (alive) or
/// `g` (gone), and the state.
fn record(text: &str) -> MemberRecord {
    let mut words = text.split(' ');
    let mut number = || {
        words
            .next()
            .expect("a case has five words")
            .parse()
            .expect("the first three are numbers")
    };

    let (incarnation, version, heartbeat) = (number(), number(), number());
    let gone = words.next() == Some("g");
    let info = MemberInfo {
        region: "eu".into(),
        zone: "z1".into(),
        address: ([10, 0, 0, 1], 7400).into(),
        protocol: (1, 2),
        build: "0.1.0".into(),
        state: state(words.next().expect("the last one is the state")).expect("a letter"),
        configuration: "c0ffee".into(),
        load: 7,
        forget_after: REMEMBERED_FOR,
        is_diskless: false,
        health: BTreeMap::new(),
    };

    MemberRecord {
        incarnation,
        version,
        heartbeat,
        gone,
        info: Arc::new(info),
    }
}

fn check(one: &str, other: &str, merged: &str) {
    for (one, other) in [(one, other), (other, one)] {
        let mut both = record(one);
        both.merge(&record(other));
        assert_eq!(both, record(merged), "{one} and {other}");
    }
}

#[test]
fn a_later_incarnation_replaces_an_earlier_one() {
    check("2 1 1 a j", "1 9 9 g l", "2 1 1 a j");
}

#[test]
fn info_comes_from_the_higher_version_and_liveness_from_the_later_heartbeat() {
    check("1 5 100 a s", "1 6 90 g d", "1 6 100 a d");
    check("1 5 100 a s", "1 5 101 g s", "1 5 101 g s");
}

#[test]
fn with_equal_heartbeats_a_member_reported_as_gone_is_gone() {
    check("1 5 100 a s", "1 5 100 g s", "1 5 100 g s");
}

#[test]
fn a_heartbeat_or_a_load_alone_is_not_worth_a_message() {
    let known = record("1 5 100 a s");
    let mut later = record("1 6 200 a s");
    Arc::make_mut(&mut later.info).load = 90;
    assert!(known.covers(&later));
    assert!(!known.covers(&record("1 6 200 a d")));
    assert!(!known.covers(&record("1 5 200 g s")));
    assert!(
        known.covers(&record("1 5 99 g s")),
        "what is known is newer"
    );
    assert!(!known.covers(&record("2 1 1 a s")));
}

#[test]
fn a_record_is_this_text() {
    let text = "a 5 64 a s 7 10.0.0.1:7400 1-2 eu z1 0.1.0 c0ffee";
    assert_eq!(record("10 5 100 a s").text(), text);
    assert_eq!(MemberRecord::read(text), Some(record("10 5 100 a s")));
}

#[test]
fn empty_and_invalid_texts_are_published_in_a_valid_form() {
    let mut odd = record("1 1 1 a j");
    let info = Arc::make_mut(&mut odd.info);
    (info.zone, info.build, info.configuration) = ("".into(), "a b\nc".into(), "".into());

    let read = MemberRecord::read(&odd.text()).expect("it is made fit");
    assert_eq!(
        (
            &*read.info.zone,
            &*read.info.build,
            &*read.info.configuration
        ),
        ("", "a_b_c", "")
    );
}

#[test]
fn malformed_records_are_rejected() {
    let good = "a 5 64 a s 7 10.0.0.1:7400 1-2 eu z1 0.1.0 c0ffee";
    assert!(MemberRecord::read(good).is_some());

    let long = "x".repeat(65);
    for (word, instead) in [
        ("a 5", "x 5"),
        ("64 a", "64 q"),
        ("s 7", "q 7"),
        ("s 7", "s 101"),
        ("s 7", "s +7"),
        ("10.0.0.1:7400", "10.0.0.1"),
        ("1-2", "12"),
        ("1-2", "1-70000"),
        ("eu", "e_u"),
        ("z1", ""),
        ("0.1.0", &long),
        ("c0ffee", "c0ffee more"),
        (" c0ffee", ""),
    ] {
        let bad = good.replacen(word, instead, 1);
        assert_eq!(MemberRecord::read(&bad), None, "{bad}");
    }
}

proptest! {
    #[test]
    fn merging_does_not_depend_on_the_order(
        records in proptest::collection::vec((1u64..3, 1u64..4, 1u64..4, any::<bool>()), 1..6),
    ) {
        // Within one incarnation, all records of the same version have the same member info.
        let of = |(incarnation, version, heartbeat, gone): (u64, u64, u64, bool)| {
            record(&format!(
                "{incarnation} {version} {heartbeat} {} {}",
                if gone { 'g' } else { 'a' },
                ["j", "s", "d"][version as usize - 1]
            ))
        };

        let merge = |records: &mut dyn Iterator<Item = MemberRecord>| {
            let first = records.next().expect("there is one");
            records.fold(first, |mut all, next| {
                all.merge(&next);
                all
            })
        };

        let forwards = merge(&mut records.iter().copied().map(of));
        let backwards = merge(&mut records.iter().rev().copied().map(of));
        prop_assert_eq!(forwards, backwards);
    }

    #[test]
    fn reading_never_panics(text in "\\PC{0,120}") {
        let _ = MemberRecord::read(&text);
    }
}
