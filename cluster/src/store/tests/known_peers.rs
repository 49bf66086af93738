//! Which peers a node stores.

use super::*;

#[test]
fn peers_seen_last_are_kept_but_not_all_from_one_zone() {
    let crowd = (0..100)
        .map(|index| peer(&format!("a{index}"), "1", 1000 + index))
        .collect();
    let few = vec![peer("b", "2", 1), peer("c", "3", 2), peer("a99", "1", 3)];
    let kept = select_peers(few, crowd);
    let names: Vec<&str> = kept.iter().map(|peer| &*peer.name).collect();
    assert_eq!(names.len(), PEERS_MAX);
    assert_eq!((names[0], &names[62..]), ("a99", &["c", "b"][..]));
    assert_eq!(
        kept[0].seen, 1099,
        "the last that was heard of a peer counts"
    );

    let moved = KnownPeer {
        address: ([10, 0, 0, 9], 1).into(),
        ..peer("a", "1", 5)
    };
    assert_eq!(
        select_peers(vec![peer("a", "1", 9_999)], vec![moved.clone()]),
        [moved],
        "and not what a clock has said that ran ahead"
    );
}
