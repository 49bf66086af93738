#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

use super::*;
use crate::member::MemberLiveness;

/// The view of the first of the live members. Each letter is a member, and earlier letters were
/// started earlier.
fn view(alive: &str, gone: &str) -> ClusterView {
    let names: Vec<String> = alive
        .chars()
        .chain(gone.chars())
        .map(String::from)
        .collect();
    let mut view = ClusterView::new(
        &names[0],
        &names.iter().map(|name| ("eu", &**name)).collect::<Vec<_>>(),
    );

    for member in view.members.values_mut() {
        member.generation = member.name.as_bytes()[0].into();
        if gone.contains(&*member.name) {
            member.liveness = MemberLiveness::Gone {
                since: Instant::now(),
            };
        }
    }

    view
}

fn refusal(by: &str, reason: Reason, side: Side) -> LinkRefusal {
    LinkRefusal {
        by_us: false,
        node: Some(by.into()),
        address: ([192, 0, 2, 1], 1).into(),
        reason,
        message: String::new(),
        side: Some(side),
    }
}

/// Whether a node that has been a member gives way after it was refused at these seconds, at the
/// last of them.
fn gives_way(view: &ClusterView, refusal: &LinkRefusal, seconds: &[u64]) -> bool {
    let start = Instant::now();
    let mut exclusions = Exclusions::default();
    exclusions.linked("z");
    for second in seconds {
        exclusions.refused(refusal, &view.me, start + Duration::from_secs(*second));
    }

    exclusions
        .blocking_refusal(view, view.alive().count() > 1)
        .is_some()
}

#[test]
fn of_two_sides_with_different_secrets_only_the_smaller_or_younger_gives_way() {
    for (stays, yields) in [("bc", "a"), ("a", "b"), ("da", "bc"), ("cde", "ab")] {
        let verdicts = [(stays, yields), (yields, stays)].map(|(own, other)| {
            gives_way(
                &view(own, other),
                &refusal(
                    &other[..1],
                    Reason::Secrets,
                    side_of(&view(other, own), true),
                ),
                &[0, 10],
            )
        });
        assert_eq!(verdicts, [false, true], "{stays} and {yields}");
    }
}

#[test]
fn only_lasting_refusals_of_an_authenticated_and_ready_member_count() {
    let alone = view("c", "ab");
    for reason in [Reason::Secrets, Reason::Generation] {
        let good = refusal(
            "a",
            reason,
            Side {
                members: 2,
                oldest: 1,
            },
        );
        assert_eq!(
            [&[0, 10][..], &[0], &[0, 1], &[0, 40]]
                .map(|seconds| gives_way(&alone, &good, seconds)),
            [true, false, false, false]
        );

        for other in [
            LinkRefusal {
                node: None,
                ..good.clone()
            },
            LinkRefusal {
                side: Some(Side::default()),
                ..good.clone()
            },
            LinkRefusal {
                reason: Reason::Cluster,
                ..good.clone()
            },
        ] {
            assert!(!gives_way(&alone, &other, &[0, 10]), "{other:?}");
        }
    }
}

#[test]
fn one_node_cannot_take_out_a_cluster_by_claiming_many_members() {
    assert!(!gives_way(
        &view("abc", "d"),
        &refusal(
            "d",
            Reason::Secrets,
            Side {
                members: 500,
                oldest: 0
            }
        ),
        &[0, 10]
    ));
}

#[test]
fn the_member_that_refuses_a_twin_names_it_and_stays_ready() {
    let twin = LinkRefusal {
        by_us: true,
        ..refusal(
            "b",
            Reason::Generation,
            Side {
                members: 9,
                oldest: 0,
            },
        )
    };

    let mut exclusions = Exclusions::default();
    exclusions.refused(&twin, "a", Instant::now());
    let view = view("ab", "");
    assert!(exclusions.blocking_refusal(&view, true).is_none());
    assert_eq!(
        exclusions
            .for_others(&view)
            .iter()
            .map(|node| (&*node.name, node.is_twin))
            .collect::<Vec<_>>(),
        [("b", true)]
    );
}

#[test]
fn a_node_that_has_given_way_does_not_take_over_when_the_others_are_restarted() {
    let (outdated, restarted) = (view("a", "bc"), view("c", "ab"));
    let mut exclusions = Exclusions::default();
    for side in [side_of(&view("cb", "a"), true), side_of(&restarted, false)] {
        exclusions.refused(&refusal("c", Reason::Secrets, side), "a", Instant::now());
        assert!(exclusions.blocking_refusal(&outdated, false).is_some());
    }

    assert!(!gives_way(
        &restarted,
        &refusal("a", Reason::Secrets, exclusions.side(&outdated, false)),
        &[0, 10]
    ));
}
