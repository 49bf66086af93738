//! Decides whether this node should be in the cross-region gossip group (the world ring), either as
//! a representative of its region or because it has a link into a region that no other member
//! hears.
//!
//! There are no elections: each node computes the representatives from its own view. Views change
//! often while a cluster starts or restarts, so a node waits a little before it enters the ring,
//! and longer before it leaves it.

use crate::stable_hash::stable_hash;
use std::time::{Duration, Instant};

/// How long a node has to be a representative of its region before it joins the cross-region gossip
/// group.
pub(super) const ELECTED_FOR: Duration = Duration::from_secs(1);
/// How long after it has ceased to represent its region a node leaves the cross-region gossip
/// group.
const UNELECTED_FOR: Duration = Duration::from_secs(5);

/// A node that joined the cross-region gossip group because of a peer link into an unknown region
/// stays for this time after that region is heard. By then the representatives of both regions have
/// links of their own.
pub(super) const BRIDGES_FOR: Duration = Duration::from_secs(20);

/// A node with a peer link into an unknown region waits before it joins the cross-region gossip
/// group, to see whether another node does. The wait differs between nodes, and is at most this
/// time multiplied by the number of members of the region.
const TURN_STEP: Duration = Duration::from_millis(250);
/// The cap on the staggered wait before joining the cross-region gossip group, however many members
/// the region has.
const TURN_MOST: Duration = Duration::from_secs(6);

/// After this time in the cross-region gossip group, a node assumes that it has received all
/// membership records that it has to relay.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

/// How long a node announces that it leaves the cross-region gossip group (the world ring).
pub(super) const GOODBYE_FOR: Duration = Duration::from_millis(1_500);

#[derive(Default)]
pub(super) struct RepresentativeRole {
    elected_since: Option<Instant>,
    unelected_since: Option<Instant>,
    /// Since when this node has had a peer link into an unknown region. `bridged` is the last time
    /// that such a link was old enough to justify being in the cross-region gossip group.
    bridges_since: Option<Instant>,
    bridged: Option<Instant>,
    entered: Option<Instant>,
    /// Whether this node knows all membership records that it has to relay to other nodes by
    /// gossip.
    settled: bool,
    /// This node's last rank among the representatives of its region while it was in the
    /// cross-region gossip group.
    place: Option<usize>,
    leaving: Option<Instant>,
}

impl RepresentativeRole {
    pub(super) fn entered(&mut self, now: Instant) {
        (self.entered, self.leaving, self.settled, self.place) = (Some(now), None, false, None);
    }

    pub(super) fn left(&mut self) {
        (self.entered, self.leaving, self.settled, self.place) = (None, None, false, None);
    }

    /// Whether the node announces that it leaves the cross-region gossip group (the world ring).
    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    pub(super) fn is_settled(&self, now: Instant) -> bool {
        self.settled || lasts(self.entered, SETTLED_AFTER, now)
    }

    pub(super) fn settle(&mut self) {
        self.settled = self.entered.is_some();
    }

    /// Returns the rank with which this node gossips for its region, given its current position
    /// among the region's representatives. A replaced representative keeps its rank until the next
    /// one has taken over, as long as it would wait before it leaves.
    pub(super) fn speaks_as(&mut self, place: Option<usize>, now: Instant) -> Option<usize> {
        if self.entered.is_some()
            && (place.is_some() || lasts(self.unelected_since, UNELECTED_FOR, now))
        {
            self.place = place;
        }
        place.or(self.place)
    }

    /// Whether the node should be in the cross-region gossip group. `elected` says that it
    /// represents its region, `bridges` that it has a peer link into an unknown region, which
    /// counts after `patience`.
    pub(super) fn decide(
        &mut self,
        elected: bool,
        bridges: bool,
        patience: Duration,
        now: Instant,
    ) -> bool {
        if elected {
            (self.elected_since, self.unelected_since) = (self.elected_since.or(Some(now)), None);
        } else {
            (self.elected_since, self.unelected_since) = (None, self.unelected_since.or(Some(now)));
        }

        self.bridges_since = if bridges {
            self.bridges_since.or(Some(now))
        } else {
            None
        };

        if lasts(self.bridges_since, patience, now) {
            self.bridged = Some(now);
        }

        let bridges = self
            .bridged
            .is_some_and(|bridged| now < bridged + BRIDGES_FOR);
        if self.entered.is_none() {
            return bridges || lasts(self.elected_since, ELECTED_FOR, now);
        }

        let leaves = lasts(self.unelected_since, UNELECTED_FOR, now) && !bridges;
        self.leaving = if leaves {
            self.leaving.or(Some(now))
        } else {
            None
        };

        !lasts(self.leaving, GOODBYE_FOR, now)
    }

    /// Whether the decision to be in the cross-region gossip group may change with time alone,
    /// without new input.
    pub(super) fn is_undecided(&self) -> bool {
        let elections = if self.entered.is_some() {
            self.unelected_since
        } else {
            self.elected_since
        };
        self.bridges_since.is_some() || elections.is_some()
    }
}

/// Returns how long a member with a peer link into an unknown region waits before it joins the
/// cross-region gossip group. All members may have such a link, as when all start with one seed. So
/// half of them wait for the longest time, half of the rest one step less, and so on. However many
/// there are, about one joins at once, and few others join before they hear of it.
pub(super) fn bridge_delay(name: &str, members: usize) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    let steps = members
        .checked_next_power_of_two()
        .map_or(u32::BITS, u32::ilog2);
    let halvings = stable_hash(&[name.as_bytes()]).leading_zeros().min(steps);
    TURN_STEP.saturating_mul(members).min(TURN_MOST) * (steps - halvings) / steps.max(1)
}

fn lasts(since: Option<Instant>, long: Duration, now: Instant) -> bool {
    since.is_some_and(|since| now >= since + long)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character of `seconds` is one second: `e` representative, `b` link into an unknown
    /// region, `.` neither. `expected` has `+` if the node is then in the ring, else `-`.
    fn check(seconds: &str, expected: &str) {
        #[expect(clippy::disallowed_methods, reason = "any instant does")]
        let mut now = Instant::now();
        let mut role = RepresentativeRole::default();
        let mut inside = false;
        let mut seen = String::new();
        for second in seconds.chars() {
            let decided = role.decide(second == 'e', second == 'b', Duration::from_secs(1), now);
            match (inside, decided) {
                (false, true) => role.entered(now),
                (true, false) => role.left(),
                (true, true) | (false, false) => {}
            }

            inside = decided;
            seen.push(if inside { '+' } else { '-' });
            now += Duration::from_secs(1);
        }

        assert_eq!(seen, expected, "{seconds}");
    }

    #[test]
    fn a_node_that_is_a_representative_only_briefly_does_not_enter() {
        check("e.e.e", "-----");
        check("eee", "-++");
    }

    #[test]
    fn a_node_that_is_no_representative_only_briefly_does_not_leave() {
        check("eee....e....e", "-++++++++++++");
        check("eee........", "-+++++++++-");
    }

    #[test]
    fn of_many_nodes_with_the_same_link_few_enter_at_once() {
        assert_eq!(
            bridge_delay("a", 1),
            Duration::ZERO,
            "there is no other member"
        );

        for members in [2, 3, 10, 30, 100, 300, 1_000] {
            let mut turns: Vec<Duration> = (0..members)
                .map(|number| bridge_delay(&format!("n-{number:03}"), members))
                .collect();
            turns.sort();

            let soon = turns[0] + Duration::from_secs(1);
            let early = turns.iter().filter(|turn| **turn < soon).count();
            assert!(
                turns[0] <= Duration::from_secs(1),
                "{members}: the first waits for {:?}",
                turns[0]
            );
            assert!(
                members < 10 || early <= 12,
                "{members}: {early} within a second"
            );
            assert!(turns[members - 1] <= TURN_MOST);
        }

        assert!(bridge_delay("a", usize::MAX) <= TURN_MOST);
    }

    #[test]
    fn a_node_with_a_link_to_an_unknown_region_enters_and_stays_for_a_while() {
        check("b.b.b.", "------");
        check("bb.........................", "-++++++++++++++++++++++----");
    }
}
