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
    /// For each of them that is gone, the members that were counted when it was lost.
    counted_at_loss: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
}

impl Losses {
    /// Takes the live members, this node included, each with the time of its last heartbeat, and
    /// the gone ones, each with the time at which it was declared gone. `draining` names some of the live ones.
    pub(super) fn update(
        &mut self,
        alive: &BTreeMap<Arc<str>, Instant>,
        draining: &BTreeSet<Arc<str>>,
        gone: &BTreeMap<Arc<str>, Instant>,
    ) {
        self.counted
            .retain(|name| alive.contains_key(name) || gone.contains_key(name));
        let mut lost = BTreeMap::new();
        for name in self.counted.iter().filter(|name| gone.contains_key(*name)) {
            let members = self.counted_at_loss.remove(name);
            lost.insert(
                name.clone(),
                members.unwrap_or_else(|| self.counted.clone()),
            );
        }

        // Members that have joined since a loss count in place of those that drain. Otherwise the
        // overlap of a rollout would give a small side the majority.
        let members_now = alive.len() - draining.len() + lost.len();
        lost.retain(|name, members_then| {
            let heard = alive
                .iter()
                .filter(|(_, at)| **at >= gone[name] + LATE_HEARTBEATS)
                .map(|(name, _)| name);
            let of_then = heard
                .clone()
                .filter(|name| members_then.contains(*name))
                .count();
            let of_now = heard.filter(|name| !draining.contains(*name)).count();
            2 * of_then <= members_then.len() && 2 * of_now <= members_now
        });

        self.counted = alive.keys().chain(lost.keys()).cloned().collect();
        self.counted_at_loss = lost;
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
            losses.update(&alive, &BTreeSet::new(), &gone);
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
    fn a_member_that_drains_counts_for_a_majority_but_not_beside_its_replacement() {
        let start = Instant::now();
        let later = start + Duration::from_secs(60);
        let at = |names: &str, time| -> BTreeMap<Arc<str>, Instant> {
            names.split(' ').map(|name| (name.into(), time)).collect()
        };

        for (before, alive, gone, still_counts) in [
            ("a b c d e", "a b f g", "c d e", true),
            ("a b c d e", "a b e", "c d", false),
            ("a b c", "a b", "c", false),
        ] {
            let mut losses = Losses::default();
            losses.update(&at(before, start), &BTreeSet::new(), &BTreeMap::new());
            losses.update(&at(alive, later), &["b".into()].into(), &at(gone, start));
            assert_eq!(losses.counts("c"), still_counts, "{alive}");
        }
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
