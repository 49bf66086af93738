//! Decides which lost members of this region may still be serving on the other side of a network
//! partition.
//!
//! No node can tell a dead member from an unreachable one. But if most members are still heard
//! after one was lost, this side is the majority and takes over. The lost member is then presumed
//! dead, and does not count when the next one is lost: each majority is one of the previous
//! majority. On a side without a majority, the lost members keep counting.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// Heartbeats that arrive this soon after a member was declared gone may have been sent before a
/// partition began.
const LATE_HEARTBEATS: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Losses {
    /// The members that this node has seen alive, and does not presume dead.
    counted: BTreeSet<Arc<str>>,
}

impl Losses {
    /// Takes the live members, this node included, each with the time of its last heartbeat, and
    /// the gone ones, each with the time at which it was declared gone.
    pub(super) fn update(
        &mut self,
        alive: &BTreeMap<Arc<str>, Instant>,
        gone: &BTreeMap<Arc<str>, Instant>,
    ) {
        self.counted.retain(|name| gone.contains_key(name));
        let members = alive.len() + self.counted.len();
        let heard_after = |lost: Instant| {
            alive
                .values()
                .filter(|heard| **heard >= lost + LATE_HEARTBEATS)
                .count()
        };

        self.counted
            .retain(|name| 2 * heard_after(gone[name]) <= members);
        self.counted.extend(alive.keys().cloned());
    }

    /// Whether a member that is gone may belong to the larger or equal side of a partition.
    pub(super) fn counts(&self, name: &str) -> bool {
        self.counted.contains(name)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    /// Plays steps that are ten seconds apart, and returns the gone members that count afterwards.
    /// In a step, a small letter is a member that is heard, and a capital one is silent but not
    /// declared gone yet. All other members of earlier steps are gone, and so is `z`.
    fn counted_after(steps: &[&str]) -> String {
        let mut now = Instant::now();
        let mut losses = Losses::default();
        let mut gone = BTreeMap::from([(Arc::from("z"), now)]);
        let mut alive: BTreeMap<Arc<str>, Instant> = BTreeMap::new();
        for step in steps {
            let before = now;
            now += Duration::from_secs(10);
            gone.extend(alive.keys().map(|name| (name.clone(), before)));

            let heard = |letter: char| {
                let name: Arc<str> = letter.to_lowercase().to_string().into();
                (
                    name.clone(),
                    if letter.is_lowercase() {
                        now
                    } else {
                        alive[&name]
                    },
                )
            };

            alive = step.chars().map(heard).collect();
            gone.retain(|name, _| !alive.contains_key(name));
            losses.update(&alive, &gone);
        }

        gone.keys()
            .filter(|name| losses.counts(name))
            .map(|name| &**name)
            .collect()
    }

    #[test]
    fn members_that_a_majority_has_lost_never_count_again() {
        assert_eq!(
            counted_after(&["abcde", "abc", "abcfg", "abc", "abchi", "abc", "ab"]),
            ""
        );
        assert_eq!(counted_after(&["abcde", "abc", "a"]), "bc");
    }

    #[test]
    fn half_or_more_keep_counting_until_this_side_has_grown() {
        assert_eq!(counted_after(&["abcd", "ab", "ab"]), "cd");
        assert_eq!(counted_after(&["abcd", "ab", "abe"]), "");
    }

    #[test]
    fn a_partition_that_is_noticed_member_by_member_is_one_loss() {
        assert_eq!(counted_after(&["abcde", "abCD", "abC", "ab"]), "cde");
    }

    #[test]
    fn a_member_that_was_presumed_dead_counts_again_after_it_has_come_back() {
        assert_eq!(counted_after(&["abc", "ab", "abc", "a"]), "bc");
    }
}
