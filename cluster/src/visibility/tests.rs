use super::*;
use crate::member::{Member, MemberInfo, MemberSource, MemberState, RegionView};
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::time::Instant;

/// Each word is a member: its name, followed by `-` if it is gone or `!` if it has left. The first
/// one is the node that has the view.
fn view(words: &str) -> ClusterView {
    #[expect(clippy::disallowed_methods, reason = "any instant does")]
    let now = Instant::now();
    let one = |word: &str| {
        let (name, seen) = match (word.strip_suffix('-'), word.strip_suffix('!')) {
            (Some(name), _) => (name, MemberLiveness::Gone { since: now }),
            (_, Some(name)) => (name, MemberLiveness::Left),
            _ => (word, MemberLiveness::Alive),
        };

        let info = MemberInfo {
            region: "eu".into(),
            zone: "z".into(),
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

        Member {
            name: name.into(),
            generation: 1,
            info: Arc::new(info),
            liveness: seen,
            source: MemberSource::Direct,
        }
    };

    let members: Vec<Member> = words.split_whitespace().map(one).collect();
    ClusterView {
        version: 1,
        me: Arc::clone(&members[0].name),
        region: "eu".into(),
        members: members
            .into_iter()
            .map(|member| (Arc::clone(&member.name), member))
            .collect(),
        regions: BTreeMap::from([("eu".into(), RegionView::default())]),
        rows: BTreeMap::new(),
        losses: Default::default(),
    }
}

/// Checks how a reader that knows `names` reconstructs the row of a node with this view. One sign
/// for each name: `L` linked, `h` alive without a link, `-` gone, `?` unknown, `~` unsure.
fn check(view_of_member: &str, linked: Option<&str>, names: &str, expected: &str) {
    let view_of_member = view(view_of_member);
    let linked = linked.map(|linked| {
        linked
            .split_whitespace()
            .map(Arc::from)
            .collect::<BTreeSet<Arc<str>>>()
    });
    let row = VisibilityRow::new(&view_of_member, linked.as_ref());
    let read = VisibilityRow::read(&row.text());
    assert_eq!(read.as_ref(), Some(&row), "what is written is what is read");

    let names: Vec<Arc<str>> = names.split_whitespace().map(Arc::from).collect();
    let drawn: String = row
        .cells(&view_of_member.me, &names)
        .iter()
        .map(|cell| sign(*cell))
        .collect();
    assert_eq!(drawn, expected, "{view_of_member:?} {names:?}");
}

fn sign(cell: Visibility) -> char {
    match cell {
        Visibility::Linked => 'L',
        Visibility::AliveWithoutLink => 'h',
        Visibility::Gone => '-',
        Visibility::Unknown => '?',
        Visibility::Unsure => '~',
    }
}

#[test]
fn readers_with_the_same_members_reconstruct_the_row_exactly() {
    check("a", None, "a", "L");
    check("a b c", None, "a b c", "LLL");
    check("a b- c", None, "a b c", "L-L");
    check("a b- c- d-", None, "a b c d", "L---");
    check("a b! c", None, "a c", "LL");
}

#[test]
fn a_member_without_a_link_is_alive_without_link() {
    check("a b c d-", Some("b"), "a b c d", "LLh-");
    check("a b", Some(""), "a b", "Lh");
}

#[test]
fn one_or_two_members_that_only_the_reader_knows_are_found() {
    check("a b", None, "a b c", "LL?");
    check("a b", None, "a b c d", "LL??");
    check("a b d-", None, "a b c d", "LL?-");
}

#[test]
fn cells_that_cannot_be_reconstructed_are_unsure() {
    check("a b c", None, "a b", "~~");
    check("a b x c-", None, "a b c", "~~-");
    check("a", None, "a b c d", "~~~~");
}

#[test]
fn rows_agree_when_all_see_the_same() {
    let mut seen = view("a b c-");
    let row = |words: &str| VisibilityRow::new(&view(words), None);
    seen.rows = BTreeMap::from([("a".into(), row("a b c-")), ("b".into(), row("b a c-"))]);
    assert!(VisibilityMatrix::from_view(&seen).agrees());
    assert_eq!(VisibilityMatrix::from_view(&seen).rows["c"], None);

    seen.rows.insert("b".into(), row("b a c"));
    assert!(!VisibilityMatrix::from_view(&seen).agrees());
}

#[test]
fn malformed_rows_are_rejected() {
    for text in [
        "",
        "1",
        "1 0 g : : :",
        "x 0 g : :",
        "1 0 q : :",
        "1 0 g AAAA :",
        "1 0 g :AAA :",
        "-1 0 g : :",
    ] {
        assert_eq!(VisibilityRow::read(text), None, "{text:?}");
    }

    let long = format!("1 0 g :{} :", "AAAA".repeat(400));
    assert!(long.len() < ROW_MAX);
    assert_eq!(
        VisibilityRow::read(&long),
        None,
        "a list is at most as long as a member writes it"
    );
}

proptest! {
    #[test]
    fn a_row_stays_short_whatever_the_size_of_the_region(
        alive in 1usize..700,
        gone in 0usize..700,
    ) {
        let words: Vec<String> = (0..alive)
            .map(|n| format!("alive{n}"))
            .chain((0..gone).map(|n| format!("gone{n}-")))
            .collect();
        let row = VisibilityRow::new(&view(&words.join(" ")), Some(&BTreeSet::new()));
        prop_assert!(row.text().len() <= ROW_MAX);
        prop_assert_eq!(VisibilityRow::read(&row.text()), Some(row));
    }

    #[test]
    fn reading_never_panics(text in "\\PC{0,80}") {
        let _ = VisibilityRow::read(&text);
    }
}
