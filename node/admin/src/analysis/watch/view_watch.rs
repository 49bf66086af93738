//! Decides when to report that members disagree about the cluster's membership: not at once,
//! because gossip takes some seconds to reach all of them.

use cluster::{
    member::{ClusterView, Member},
    visibility::{Visibility, VisibilityMatrix},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long the nodes' views of the cluster's membership must differ, or agree again, before that
/// is reported.
const SETTLED: Duration = Duration::from_secs(10);

/// The most "A does not see B" pairs of members that an event names. Further ones are only counted.
const PAIRS_MAX: usize = 5;

/// The names of two members: the first does not see the second as alive, although this node does.
pub(super) type UnseenMember = (Arc<str>, Arc<str>);

#[derive(Default)]
pub(super) struct ViewWatch {
    is_reported: bool,
    /// Since when the current state (whether the members' views of the cluster agree) has differed
    /// from the state that was last reported.
    changed: Option<Instant>,
}

impl ViewWatch {
    /// Takes whether the nodes' views of the cluster's membership differ now. Returns that value
    /// once it has contradicted the last report for `SETTLED`, so that it should be reported, and
    /// otherwise `None`.
    pub(super) fn update(&mut self, differ: bool, now: Instant) -> Option<bool> {
        if differ == self.is_reported {
            self.changed = None;
            return None;
        }

        let since = *self.changed.get_or_insert(now);
        if now.saturating_duration_since(since) < SETTLED {
            return None;
        }

        (self.is_reported, self.changed) = (differ, None);
        Some(differ)
    }
}

/// Returns the pairs of live members in which the first, a member of this region, has published
/// that it does not see the second.
pub(super) fn unseen_members(view: &ClusterView) -> Vec<UnseenMember> {
    let matrix = VisibilityMatrix::from_view(view);
    let is_alive = |name: &Arc<str>| view.members.get(name).is_some_and(Member::is_alive);
    let rows = matrix
        .rows
        .iter()
        .filter(|(by, _)| is_alive(by))
        .filter_map(|(by, cells)| Some((by, cells.as_ref()?)));

    rows.flat_map(|(by, cells)| {
        let unseen = matrix
            .names
            .iter()
            .zip(cells)
            .filter(|(_, cell)| matches!(cell, Visibility::Gone | Visibility::Unknown));
        unseen
            .filter(|(name, _)| is_alive(name))
            .map(|(name, _)| (by.clone(), name.clone()))
    })
    .collect()
}

pub(super) fn difference_text(unseen: &[UnseenMember]) -> String {
    let more = unseen.len().saturating_sub(PAIRS_MAX);
    let pairs: Vec<String> = unseen
        .iter()
        .take(PAIRS_MAX)
        .map(|(by, not)| format!("{by} cannot see {not}"))
        .collect();

    format!(
        "membership views disagree: {}{}",
        pairs.join(", "),
        if more > 0 {
            format!(" and {more} more")
        } else {
            String::new()
        }
    )
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_differences_are_reported() {
        let (mut watch, start) = (ViewWatch::default(), Instant::now());
        for (second, differ, expected) in [
            (0, false, None),
            (1, true, None),
            (5, false, None),
            (6, true, None),
            (15, true, None),
            (16, true, Some(true)),
            (17, true, None),
            (18, false, None),
            (30, false, Some(false)),
            (31, false, None),
        ] {
            assert_eq!(
                watch.update(differ, start + Duration::from_secs(second)),
                expected,
                "after {second} s"
            );
        }
    }

    #[test]
    fn a_few_pairs_are_named() {
        let pairs: Vec<UnseenMember> = (0..7)
            .map(|number| (Arc::from("a"), Arc::from(format!("b{number}"))))
            .collect();
        assert_eq!(
            difference_text(&pairs[..1]),
            "membership views disagree: a cannot see b0"
        );
        assert!(difference_text(&pairs).ends_with("a cannot see b4 and 2 more"));
    }
}
