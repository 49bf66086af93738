//! Tracks stored peers that have departed, so that this node stops trying their addresses.
//!
//! A node keeps trying the addresses of its stored peers for as long as it runs. That reunites two
//! halves of a cluster that have forgotten each other. It skips members that have left, or that the
//! cluster forgot after less than a day: those find the cluster themselves when they return.

use cluster::member::{ClusterView, MemberLiveness, REMEMBERED_FOR};
use std::{collections::BTreeSet, sync::Arc, time::Instant};

/// The limit on peers that are remembered as having left the cluster. It exceeds the number of
/// peers that a node stores. The node keeps trying the addresses of any further ones.
const DEPARTED_MAX: usize = 1_024;

#[derive(Clone, Default)]
pub(super) struct DepartedPeers {
    names: BTreeSet<Arc<str>>,
    before: Option<Arc<ClusterView>>,
}

impl DepartedPeers {
    pub(super) fn contains(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// Updates the departed peers from a new membership view. Returns the members that have
    /// vanished from it and can be deleted from the stored peers too.
    pub(super) fn update(&mut self, view: &Arc<ClusterView>, now: Instant) -> BTreeSet<Arc<str>> {
        self.names.retain(|name| !view.members.contains_key(name));
        let mut forgotten = BTreeSet::new();
        let before = self.before.replace(view.clone());
        let lost = before
            .iter()
            .flat_map(|before| before.members.values())
            .filter(|member| !view.members.contains_key(&member.name));

        for member in lost {
            let (is_departed, is_forgotten) = match member.liveness {
                MemberLiveness::Alive => (false, false),
                // One that keeps its name comes back to its address, and may be the only one that
                // is up then.
                MemberLiveness::Left => (true, member.info.forget_after < REMEMBERED_FOR),
                MemberLiveness::Gone { since } => {
                    let is_early = now < since + REMEMBERED_FOR;
                    (is_early, is_early)
                }
            };

            if is_departed && self.names.len() < DEPARTED_MAX {
                self.names.insert(member.name.clone());
            }
            if is_forgotten {
                forgotten.insert(member.name.clone());
            }
        }

        forgotten
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Lets member `b`, in the state `liveness`, vanish from the membership after `gone_for`.
    /// Returns whether its address is still tried, and whether it stays among the stored peers.
    fn afterwards(
        liveness: impl Fn(Instant) -> MemberLiveness,
        forget_after: Duration,
        gone_for: Duration,
    ) -> (bool, bool) {
        let start = Instant::now();
        let mut view = ClusterView::new("a", &[("eu", "a"), ("eu", "b")]);
        let member = view.members.get_mut("b").expect("a member");
        member.liveness = liveness(start);
        Arc::make_mut(&mut member.info).forget_after = forget_after;
        let mut departed = DepartedPeers::default();
        assert!(departed.update(&Arc::new(view.clone()), start).is_empty());
        assert!(!departed.contains("b"), "as long as it is a member");

        let alone = ClusterView::new("a", &[("eu", "a")]);
        let forgotten = departed.update(&Arc::new(alone), start + gone_for);
        let found = (!departed.contains("b"), !forgotten.contains("b"));
        departed.update(&Arc::new(view), start + gone_for);
        assert!(!departed.contains("b"), "once it is back");

        found
    }

    #[test]
    fn only_members_that_may_come_back_to_their_address_are_looked_for_there() {
        let (minute, day) = (Duration::from_secs(60), REMEMBERED_FOR);
        let gone = |since| MemberLiveness::Gone { since };
        assert_eq!(
            afterwards(gone, minute, minute),
            (false, false),
            "forgotten early, or by an operator"
        );

        assert_eq!(
            afterwards(gone, day, day),
            (true, true),
            "it may be a cut of a day"
        );
        assert_eq!(
            afterwards(|_| MemberLiveness::Left, day, minute),
            (false, true)
        );
        assert_eq!(
            afterwards(|_| MemberLiveness::Left, minute, minute),
            (false, false)
        );
        assert_eq!(
            afterwards(|_| MemberLiveness::Alive, minute, minute),
            (true, true),
            "gossip begins again"
        );
    }
}
