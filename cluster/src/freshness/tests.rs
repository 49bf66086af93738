#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

fn region_of(name: &str) -> &'static str {
    if *name.to_lowercase() < *"x" {
        "eu"
    } else {
        "us"
    }
}

/// Members from `x` on are in another region, and capitals are gone.
fn view_of(members: &str, now: Instant) -> ClusterView {
    let named: Vec<_> = members.split(' ').map(|it| (region_of(it), it)).collect();
    let mut view = ClusterView::new("a", &named);
    for member in view.members.values_mut() {
        if member.name.starts_with(char::is_uppercase) {
            member.liveness = MemberLiveness::Gone { since: now };
        }
    }
    view
}

/// The node `a`, which looks at its cluster once a second.
struct Node {
    freshness: Freshness,
    missed: MissedNodes,
    started: Instant,
    now: Instant,
}

impl Node {
    fn running() -> Self {
        Self {
            freshness: Freshness::default(),
            missed: MissedNodes::default(),
            started: Instant::now(),
            now: Instant::now(),
        }
    }

    fn starting_with(stored: RecordAge) -> Self {
        let node = Self::running();
        Self {
            freshness: Freshness::starting_with(stored, node.now),
            ..node
        }
    }

    /// A new node that has fetched the records of `peer`.
    fn following(peer: &Self) -> Self {
        let mut node = Self::starting_with(RecordAge::default());
        node.freshness.adopt(peer.record_age(), node.now);
        node
    }

    fn record_age(&self) -> RecordAge {
        self.freshness.record_age(self.now)
    }

    /// Takes the answer of a peer that reaches the members in `theirs`.
    fn hears(&mut self, peer: &str, age: RecordAge, theirs: &str, own: &str) {
        let live_members: Vec<_> = theirs
            .split(' ')
            .map(|name| (name.into(), region_of(name).into()))
            .collect();
        let answer = PeerAnswer {
            peer: &peer.into(),
            age,
            live_members: &live_members,
        };
        self.freshness
            .take_answer(&answer, &view_of(own, self.now), self.now);
    }

    /// Returns the age in seconds after so many with this view.
    fn sees(&mut self, members: &str, seconds: u64) -> u64 {
        self.sees_view(&view_of(members, self.now), seconds)
    }

    fn sees_view(&mut self, view: &ClusterView, seconds: u64) -> u64 {
        let seen = Observation {
            view,
            missed: self.missed,
            started: self.started,
            is_meeting: false,
            has_forgotten: false,
            has_records: true,
            is_in_sync: true,
        };
        let mut published = self.freshness.update(&seen, self.now);
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            published = self.freshness.update(&seen, self.now);
        }

        published.at(self.now).as_secs()
    }
}

#[test]
fn each_new_node_on_a_side_that_is_cut_off_goes_on_with_the_age_of_the_one_before() {
    for lost in ["a X", "a B C"] {
        let mut node = Node::running();
        assert_eq!(node.sees(lost, 100), 100);

        // The new nodes never see the lost members.
        for age in [160, 220, 280] {
            node = Node::following(&node);
            assert_eq!(node.sees("a", 60), age, "{lost}");
        }
    }
}

#[test]
fn a_new_node_is_fresh_once_a_peer_is_or_the_lost_members_are_back() {
    let mut old = Node::running();
    old.sees("a X", 100);

    let mut node = Node::following(&old);
    assert_eq!(node.sees("a", 10), 110);
    assert_eq!(node.sees("a x", 5), 0);

    let mut node = Node::following(&old);
    node.freshness.adopt(Node::running().record_age(), node.now);
    assert_eq!(node.sees("a b", 0), 0);
}

#[test]
fn inherited_losses_end_when_an_operator_removes_members() {
    let mut old = Node::running();
    old.sees("a B C", 100);

    let mut node = Node::following(&old);
    assert_eq!(node.sees("a", 10), 110);
    node.freshness.forget_inherited_losses();
    assert_eq!(node.sees("a", 5), 0);
}

/// Returns a node that has been cut off for a day with the view `before`, and has then forgotten
/// all but the members in `after`.
fn having_forgotten(before: &str, after: &str) -> Node {
    let day = REMEMBERED_FOR.as_secs();
    let mut node = Node::running();
    node.sees(before, day);
    assert_eq!(node.sees(after, 60), day + 60, "{before}");
    node
}

#[test]
fn a_side_stays_cut_off_when_it_forgets_the_lost_members_and_after_a_restart() {
    for (before, after) in [("a B C", "a B"), ("a b C D E", "a b"), ("a b X", "a b")] {
        let node = having_forgotten(before, after);
        let mut restarted = Node::starting_with(node.record_age().after(HOUR));
        assert!(restarted.sees(after, 60) > REMEMBERED_FOR.as_secs());
    }
}

#[test]
fn a_member_that_was_lost_hours_before_the_others_counts_when_it_is_forgotten() {
    let mut node = Node::running();
    let mut view = view_of("a B C", node.now);
    node.sees("a B c", 2 * 3_600);

    let later = view.members.get_mut("C").expect("a member");
    later.liveness = MemberLiveness::Gone { since: node.now };
    node.sees_view(&view, 22 * 3_600);
    view.members.remove("B");
    assert!(node.sees_view(&view, 60) > 22 * 3_600);
}

#[test]
fn the_members_of_a_previous_run_count_after_a_day_until_most_are_back() {
    let stored = having_forgotten("a B C", "a B").record_age().after(HOUR);
    let missing_two = || {
        let mut node = Node::starting_with(stored);
        node.missed.in_region = 2;
        node
    };

    let mut node = missing_two();
    node.sees("a", REMEMBERED_FOR.as_secs());
    node.missed.in_region = 0;
    assert_ne!(node.sees("a", 60), 0);

    let mut node = missing_two();
    node.sees("a", 1);
    node.missed.in_region = 1;
    assert_eq!(node.sees("a b", 10), 0);
}

#[test]
fn forgotten_members_stop_counting_by_their_return_a_peer_or_an_operator() {
    let cut_off = || having_forgotten("a b C D E", "a b");
    assert_eq!(cut_off().sees("a b c d e", 5), 0);

    let mut node = cut_off();
    node.hears("c", Node::running().record_age(), "a b c", "a b c");
    assert_eq!(node.sees("a b c", 5), 0);

    let mut node = cut_off();
    node.freshness.confirm();
    assert_eq!(node.sees("a b", 5), 0);

    // The view shows the removal a moment later.
    let mut node = having_forgotten("a B C", "a B");
    node.freshness.forget_inherited_losses();
    node.sees("a B", 1);
    assert_eq!(node.sees("a", 5), 0);
}

#[test]
fn a_restart_does_not_make_the_records_younger() {
    let stored = Node::running().record_age().after(HOUR);
    let mut node = Node::starting_with(stored);
    node.missed.regions = 1;
    assert_eq!(node.sees("a", 20), 3_620);

    // A neighbour has been in contact for longer.
    let mut neighbour = Node::running();
    neighbour.sees("a X", 100);
    node.freshness.adopt(neighbour.record_age(), node.now);
    assert_eq!(node.sees("a b", 0), 100);
}

#[test]
fn nodes_that_all_come_back_from_an_outage_confirm_their_records_together() {
    let stored = Node::running().record_age().after(HOUR);
    let mut node = Node::starting_with(stored);
    node.freshness.adopt(stored, node.now);
    assert_eq!(node.sees("a b x", 1), 3_601);
    assert_eq!(node.sees("a b x", 2), 0);
}

#[test]
fn a_pause_counts_before_the_node_has_noticed_it_and_until_a_peer_answers_a_later_question() {
    let mut node = Node::running();
    assert_eq!(node.sees("a b x", 10), 0);

    let (asked_before, confirmed) = (node.now, node.record_age());
    node.now += HOUR;
    assert_eq!(node.freshness.published.at(node.now), HOUR);
    assert_eq!(node.sees("a b x", 5), 3_600);

    node.freshness.adopt(confirmed, asked_before);
    assert_eq!(node.sees("a b x", 0), 3_600);
    node.freshness.adopt(confirmed, node.now);
    assert_eq!(node.sees("a b x", 0), 0);
}

#[test]
fn a_pause_of_the_only_member_does_not_count() {
    let mut node = Node::running();
    node.sees("a", 1);
    node.now += HOUR;
    assert_eq!(node.freshness.published.at(node.now), Duration::ZERO);
    assert_eq!(node.sees("a", 0), 0);
}

#[test]
fn short_pauses_of_a_whole_cluster_do_not_make_its_records_old() {
    let mut node = Node::running();
    node.sees("a b x", 1);
    for _ in 0..20 {
        node.now += Duration::from_secs(3);
        assert!(node.sees("a b x", 9) <= 6);
    }
}

#[test]
fn a_node_that_finds_itself_cut_off_after_a_pause_counts_all_the_time_since() {
    let mut node = Node::running();
    node.sees("a b x", 1);
    node.now += HOUR;
    node.sees("a b x", 8);
    assert_eq!(node.sees("a b X", 20), 3_628);
}

#[test]
fn a_new_node_that_is_cut_off_before_it_has_met_the_members_knows_that() {
    let confirmed = Node::running().record_age();
    for (theirs, own) in [("b c d", "a"), ("b x", "a b")] {
        let mut node = Node::starting_with(RecordAge::default());
        node.hears("b", confirmed, theirs, own);
        assert_eq!(node.sees(own, 60), 60, "{theirs}");
    }

    // One member may have died a moment ago.
    let mut node = Node::starting_with(RecordAge::default());
    node.hears("b", confirmed, "b c d", "a b c");
    assert!(!node.freshness.is_in_doubt());
}

#[test]
fn members_that_were_paused_together_confirm_each_other_once_enough_have_answered() {
    let members = "a b c d e";
    let mut node = Node::running();
    node.sees(members, 1);
    node.now += HOUR;
    node.sees(members, 0);

    let in_doubt = node.record_age();
    node.hears("b", in_doubt, members, members);
    assert_eq!(node.sees(members, 1), 3_600);
    node.hears("c", in_doubt, members, members);
    assert_eq!(node.sees(members, 0), 0);
}

#[test]
fn a_peer_that_is_cut_off_does_not_confirm_the_records_of_a_node_that_was_paused() {
    let mut peer = Node::running();
    peer.sees("a b C D E", 100);

    let mut node = Node::running();
    node.sees("a b c", 1);
    node.now += HOUR;
    node.sees("a b c", 0);
    node.hears("b", peer.record_age(), "a b", "a b c");
    assert_eq!(node.sees("a b C", 60), 160);
}
