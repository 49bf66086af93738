use super::*;
use proptest::prelude::*;

/// The state of a member that has published these keys, each as `key=value`, or `key!` if it was
/// deleted.
fn published(words: &[&str]) -> PublishedState {
    let mut published = PublishedState::default();
    for word in words {
        match (word.split_once('='), word.strip_suffix('!')) {
            (Some((key, value)), _) => published.update(key, Some(value)),
            (None, Some(key)) => published.update(key, None),
            (None, None) => panic!("a case is written as key=value or key!"),
        }
    }

    published
}

fn here() -> SocketAddr {
    ([10, 0, 0, 1], 7400).into()
}

#[test]
fn a_member_exists_once_its_region_and_state_are_published() {
    for (words, there) in [
        (&["f=eu z1 1-2 0.1.0"][..], false),
        (&["s=s"], false),
        (&["f=eu z1 1-2 0.1.0", "s=s"], true),
        (&["f=eu - 1-2 -", "s=j"], true),
        (&["f=e_u z1 1-2 0.1.0", "s=s"], false),
        (&["f=eu z1 1 0.1.0", "s=s"], false),
        (&["f=eu z1 1-2 0.1.0 more", "s=s"], false),
        (&["f=eu z1 1-2 0.1.0", "s=serving"], false),
    ] {
        assert_eq!(
            published(words).member_info(here()).is_some(),
            there,
            "{words:?}"
        );
    }
}

#[test]
fn published_text_is_parsed_to_the_same_value() {
    let info = MemberInfo {
        region: "eu".into(),
        zone: "z1".into(),
        address: here(),
        protocol: (1, 2),
        build: "0.1.0".into(),
        state: MemberState::Draining,
        configuration: "c0ffee".into(),
        load: 42,
        forget_after: REMEMBERED_FOR,
        is_diskless: false,
        health: BTreeMap::from([(
            "shop".into(),
            ServiceHealth {
                usable: 2,
                total: 3,
            },
        )]),
    };
    let base = format!("f={}", StaticInfo::text(&info));
    let words = [&base[..], "s=d", "c=c0ffee", "l=42", "h/shop=2/3"];
    assert_eq!(published(&words).member_info(here()), Some(info));

    let note = RegionNote {
        representatives: ["a".into(), "b".into()].into(),
        heard_regions: BTreeSet::new(),
    };
    assert_eq!(RegionNote::read(&note.text()), Some(note));
}

#[test]
fn an_invalid_key_does_not_affect_the_others() {
    let published = published(&[
        "f=eu z1 1-2 0.1.0",
        "s=s",
        "l=101",
        "h/shop=3/2",
        "h/cart=1/2",
        "m/x=nonsense",
        "v=nonsense",
        "q/us=1/2",
        "x/a=-1",
    ]);
    assert!(published.member_info(here()).is_some());
    assert_eq!(published.health.len(), 1);
    assert_eq!(published.unreadable, 6);
}

#[test]
fn unknown_keys_are_ignored() {
    let published = published(&["f=eu z1 1-2 0.1.0", "s=s", "Z=1", "zz/a=1"]);
    assert_eq!(published.unreadable, 0);
}

#[test]
fn deleted_keys_have_no_value() {
    let published = published(&[
        "h/shop=1/2",
        "h/shop!",
        "w=1",
        "w!",
        "x/a=5",
        "x/a!",
        "h/cart=1/2",
        "h/cart=nonsense",
    ]);
    assert_eq!(
        (
            published.health.len(),
            published.forgotten.len(),
            published.is_representative
        ),
        (0, 0, false)
    );
}

#[test]
fn no_list_grows_without_bound() {
    let mut published = PublishedState::default();
    for number in 0..3_000 {
        published.update(&format!("h/s{number}"), Some("1/1"));
        published.update(&format!("x/n{number}"), Some("1"));
        published.update(&format!("X/n{number}"), Some("1"));
        published.update(&format!("r/n{number}"), Some("- -"));
        published.update(&format!("q/n{number}/s"), Some("1/1"));
        published.update(
            &format!("m/n{number}"),
            Some("a 5 64 a s 7 10.0.0.1:7400 1-2 eu z1 0.1.0 c0ffee"),
        );
    }

    assert_eq!(published.health.len(), SERVICES_MAX);
    assert_eq!(
        (published.forgotten.len(), published.forgotten_regions.len()),
        (FORGOTTEN_MAX, FORGOTTEN_MAX)
    );
    assert_eq!(
        (published.notes.len(), published.region_health.len()),
        (REGIONS_MAX, REGIONS_MAX)
    );
    assert_eq!(published.records.len(), RECORDS_MAX);

    published.update("n", Some(&["a"; 10].join(",")));
    assert_eq!(published.heard_regions.len(), 1);

    published.update(
        "n",
        Some(
            &(0..100)
                .map(|number| format!("r{number}"))
                .collect::<Vec<_>>()
                .join(","),
        ),
    );

    assert_eq!(
        published.heard_regions.len(),
        1,
        "a list that is too long is not read"
    );
}

proptest! {
    #[test]
    fn no_key_or_value_causes_a_panic(
        key in "[fsclvwne]|[hxXmrq]/[ -~]{0,20}",
        value in proptest::option::of("[ -~]{0,60}"),
    ) {
        PublishedState::default().update(&key, value.as_deref());
    }
}
