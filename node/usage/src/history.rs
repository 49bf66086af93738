//! Records when the cluster began to count usage and for which periods counts may be missing. This
//! shows whether a report is complete.
//!
//! Members exchange this history. Times are in seconds since 1970.

use crate::file_name::{DAY, Resolution};
use serde::{Deserialize, Serialize};

/// The name of the file in the usage directory that records since when usage was counted, and for
/// which times counts may be missing.
pub const HISTORY_FILE: &str = "history.json";

/// The most time spans with possibly missing usage counts that are kept separately. Further ones
/// are merged into one with the same cause.
const DOUBTS_MAX: usize = 500;

/// The most seconds between the start of a node and the time at which its usage history begins.
const START_TAKES: u64 = 2;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// When the node's usage history begins, in seconds since 1970. The node knows of all usage
    /// files from then on, by itself or from a member.
    pub began: u64,
    pub doubts: Vec<Doubt>,
}

/// A time span, `from` to `until`, for which a node's usage counts may be missing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Doubt {
    pub from: u64,
    pub until: u64,
    pub node: String,
    pub cause: DoubtCause,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DoubtCause {
    /// Usage counts may be missing because the node has started from a backup that was made at this
    /// time.
    Restored(u64),
    /// Usage counts may be missing because a member went away before it had passed its list of
    /// usage files to a node that had started without any. The first value is when that node
    /// started. The second is when the member had started, by its own clock: a node of the same
    /// name whose usage history begins later is a replacement, and knows nothing of those files.
    Unheard(u64, u64),
    /// Usage counts are in doubt because the node's clock and that of another member were far
    /// apart.
    Clock,
    /// Usage was turned off at the node.
    Off,
}

impl Doubt {
    pub(super) fn for_day(node: &str, cause: DoubtCause, time: u64) -> Self {
        let from = Resolution::Day.file_at(time);
        Self {
            from,
            until: from + DAY,
            node: node.into(),
            cause,
        }
    }

    pub(super) fn overlaps(&self, from: u64, until: u64) -> bool {
        self.from < until && from < self.until
    }
}

impl History {
    /// Returns the usage history for a node that starts from a backup, with the time since the
    /// backup marked as a possible gap. A backup without a history has no usage counts at all.
    pub fn restored(of_backup: Option<Self>, node: &str, made: u64, now: u64) -> Self {
        let from = of_backup.as_ref().map_or(0, |_| made);
        let mut history = of_backup.unwrap_or(Self {
            began: now,
            doubts: Vec::new(),
        });
        history.add(Doubt {
            from,
            until: now.max(from + 1),
            node: node.into(),
            cause: DoubtCause::Restored(made),
        });

        history
    }

    pub(super) fn add(&mut self, doubt: Doubt) {
        let is_alike = |other: &Doubt| {
            other.cause == doubt.cause && other.from <= doubt.from && doubt.until <= other.until
        };

        if self.doubts.iter().any(is_alike) {
            return;
        }

        let is_full = self.doubts.len() >= DOUBTS_MAX;
        match self.doubts.iter_mut().find(|other| {
            is_full && std::mem::discriminant(&other.cause) == std::mem::discriminant(&doubt.cause)
        }) {
            Some(other) => {
                (other.from, other.until) =
                    (other.from.min(doubt.from), other.until.max(doubt.until))
            }
            None => self.doubts.push(doubt),
        }
    }

    /// Whether the node with this name and usage history knows of the usage files for the time span
    /// of `doubt`, a possible gap in the counts, so that the gap can be dismissed. Its clock is
    /// `behind` seconds behind that of the node that has recorded the gap.
    fn settles(&self, name: &str, behind: u64, doubt: &Doubt) -> bool {
        let has_begun = match doubt.cause {
            DoubtCause::Restored(made) => self.began <= made,
            // Both times are rounded to seconds.
            DoubtCause::Unheard(started, its_run) => {
                self.began + behind + 1 < started
                    || name == doubt.node && self.began <= its_run + START_TAKES
            }
            DoubtCause::Clock | DoubtCause::Off => false,
        };

        let is_about_files =
            |own: &&Doubt| !matches!(own.cause, DoubtCause::Clock | DoubtCause::Off);
        has_begun
            && !self
                .doubts
                .iter()
                .filter(is_about_files)
                .any(|own| own.overlaps(doubt.from, doubt.until))
    }

    /// Merges another node's usage history (since when usage was counted, and its possible gaps);
    /// to be called once this node knows of all usage files that the other one knows of. Each node
    /// is given with its name and the time by its clock: a new node whose clock is behind must not
    /// pass for an old one.
    pub(super) fn merge(
        &mut self,
        (own_name, own_time): (&str, u64),
        (name, time): (&str, u64),
        other: &Self,
    ) {
        let now = own_time.min(time);
        let adopted: Vec<_> = other
            .doubts
            .iter()
            .filter(|doubt| !self.settles(own_name, time - now, doubt))
            .cloned()
            .collect();

        self.doubts
            .retain(|doubt| !other.settles(name, own_time - now, doubt));
        for doubt in adopted {
            self.add(doubt);
        }

        // A clock that is wrong takes no doubt away.
        self.doubts.retain(|doubt| {
            doubt.until >= Resolution::Day.kept_since(now) || doubt.cause == DoubtCause::Clock
        });
        self.began = self.began.min(other.began + (own_time - now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(mut own: History, other: &History) -> usize {
        own.merge(("a", 1_000), ("b", 1_000), other);
        own.doubts.len()
    }

    #[test]
    fn a_node_that_was_not_heard_ends_the_doubt_only_if_it_comes_back_with_its_disk() {
        let doubt = Doubt {
            from: 0,
            until: 901,
            node: "b".into(),
            cause: DoubtCause::Unheard(800, 850),
        };
        let own = History {
            began: 800,
            doubts: vec![doubt],
        };
        assert_eq!(
            [850, 900].map(|began| merged(
                own.clone(),
                &History {
                    began,
                    doubts: Vec::new()
                }
            )),
            [0, 1]
        );
    }

    #[test]
    fn a_successor_whose_clock_is_behind_does_not_pass_for_a_member_that_was_there_before() {
        let doubt = Doubt {
            from: 0,
            until: 901,
            node: "lone".into(),
            cause: DoubtCause::Unheard(900, 100),
        };
        let mut second = History {
            began: 900,
            doubts: vec![doubt],
        };

        // It has started at 902, and its clock is five seconds behind.
        let mut successor = History {
            began: 897,
            doubts: Vec::new(),
        };
        for _ in 0..2 {
            second.merge(("second", 910), ("lone", 905), &successor);
            successor.merge(("lone", 905), ("second", 910), &second);
        }

        assert_eq!(
            (second.doubts.len(), successor.doubts.len(), second.began),
            (1, 1, 900)
        );
    }

    #[test]
    fn only_a_member_that_has_lived_through_a_restore_ends_its_doubt() {
        let since = |began| History {
            began,
            doubts: Vec::new(),
        };

        let restored = |made| History::restored(Some(since(10)), "a", made, 900);
        for own in [restored(500), History::restored(None, "a", 500, 900)] {
            assert_eq!(
                [merged(own.clone(), &since(10)), merged(since(10), &own)],
                [0, 0],
                "a member that has kept its disk"
            );
            assert_eq!(
                [merged(own.clone(), &since(950)), merged(since(950), &own)],
                [1, 1],
                "a new member"
            );
            assert_eq!(
                merged(own, &restored(600)),
                2,
                "another one that was restored"
            );
        }
    }

    #[test]
    fn doubts_are_bounded_and_none_is_forgotten_for_that() {
        let mut history = History::default();
        for day in 0..2 * DOUBTS_MAX as u64 {
            history.add(Doubt::for_day("a", DoubtCause::Off, day * DAY));
        }

        assert_eq!(history.doubts.len(), DOUBTS_MAX);
        assert!((0..2 * DOUBTS_MAX as u64).all(|day| {
            history
                .doubts
                .iter()
                .any(|doubt| doubt.overlaps(day * DAY, day * DAY + 1))
        }));
    }
}
