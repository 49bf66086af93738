//! Decides whether this node is cut off from members that may revoke keys or purge responses.
//! `freshness` derives the age of the records from that.
//!
//! That is the case while another region is unreachable. Within a single region it is the case on a
//! side that has lost at least as many members as it has left. One lost neighbour never counts,
//! because a second node is there so that one may fail.

use crate::{
    limits::MissedNodes,
    member::{ClusterView, Member, MemberState},
};
use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

/// After a partition, a node counts as cut off until its records have matched those of its peers
/// for this long. Revocations from another region may come through a neighbour that is still
/// fetching them.
const IN_SYNC_FOR: Duration = Duration::from_secs(3);

/// The longest wait for that, because records that change all the time never match.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// The current isolation of a node, or the last one while the node fetches what it has missed.
#[derive(Default)]
pub struct IsolationState {
    isolation: Option<Isolation>,
    /// When the isolation has ended, and since when the records have been in sync.
    recovery: Option<(Instant, Instant)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Isolation {
    since: Instant,
    from: Unreached,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unreached {
    Region(Arc<str>),
    Neighbours {
        lost: usize,
        of: usize,
    },
    /// A region that the node has not reached since its start, and knows of from its disk or a peer.
    RememberedRegion,
}

impl IsolationState {
    pub fn update(
        &mut self,
        view: &ClusterView,
        missed: MissedNodes,
        is_in_sync: bool,
        now: Instant,
    ) {
        if let Some(mut isolation) = Isolation::new(view, missed, self.isolation.as_ref(), now) {
            // A node that is cut off again before it has caught up is as far behind as before.
            if let Some(before) = self
                .isolation
                .as_ref()
                .filter(|before| before.from == isolation.from)
            {
                isolation.since = isolation.since.min(before.since);
            }

            *self = Self {
                isolation: Some(isolation),
                recovery: None,
            };
        } else if self.isolation.is_some() {
            let (ended, in_sync_since) = self.recovery.get_or_insert((now, now));
            if !is_in_sync {
                *in_sync_since = now;
            }
            if now >= (*in_sync_since + IN_SYNC_FOR).min(*ended + RECOVERY_MAX) {
                *self = Self::default();
            }
        }
    }

    /// Whether the isolation still lasts.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.isolation.is_some() && self.recovery.is_none()
    }

    /// Returns from which members this node may lack changes, and those of how long a time.
    pub fn current(&self, now: Instant) -> Option<(&Unreached, Duration)> {
        let until = self.recovery.map_or(now, |(ended, _)| ended);
        self.isolation.as_ref().map(|isolation| {
            (
                &isolation.from,
                until.saturating_duration_since(isolation.since),
            )
        })
    }
}

impl Isolation {
    /// Judges a view. `missed` counts the members of the node's previous run that it has not found,
    /// and `before` is the last result.
    fn new(
        view: &ClusterView,
        missed: MissedNodes,
        before: Option<&Self>,
        now: Instant,
    ) -> Option<Self> {
        let lost_region = |region: &Arc<str>| {
            let since = view
                .for_region(region)
                .filter_map(Member::gone_since)
                .max()?;
            (!view.for_region(region).any(Member::is_alive)).then(|| Self {
                since,
                from: Unreached::Region(Arc::clone(region)),
            })
        };

        let other_regions = view.regions.keys().filter(|region| **region != view.region);
        if let Some(longest) = other_regions
            .filter_map(lost_region)
            .min_by_key(|isolation| isolation.since)
        {
            return Some(longest);
        }

        let since = before.map_or(now, |before| before.since);
        if missed.regions > 0 {
            return Some(Self {
                since,
                from: Unreached::RememberedRegion,
            });
        }

        // Lost neighbours that still run reach no other region either, and so know that they are
        // the side that is cut off.
        if view.alive().any(|member| member.info.region != view.region) {
            return None;
        }

        // In a rollout, a member that drains and its replacement run side by side.
        let is_staying =
            |member: &&Member| member.is_alive() && member.info.state != MemberState::Draining;
        let live = view
            .for_region(&view.region)
            .filter(is_staying)
            .count()
            .max(1);
        let lost = lost_in_region(view, missed);

        if (live, lost) == (1, 1) {
            return None;
        }

        (lost >= live).then_some(Self {
            since,
            from: Unreached::Neighbours {
                lost,
                of: lost + live,
            },
        })
    }
}

/// Counts the members of this region that may be serving on the other side of a partition.
pub(crate) fn lost_in_region(view: &ClusterView, missed: MissedNodes) -> usize {
    let known = view.lost_neighbours().count() + missed.in_region;
    known.max(view.losses.reported)
}

impl fmt::Display for Unreached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Region(region) => write!(f, "region {region}"),
            Self::Neighbours { lost, of } => {
                write!(f, "{lost} of the {of} members in the local region")
            }
            Self::RememberedRegion => {
                f.write_str("a region that was already unreachable at startup")
            }
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use crate::member::MemberLiveness;

    /// The view of `a`. Members from `x` on are in another region, capitals are gone, and `D` is
    /// presumed dead.
    fn view(members: &str, now: Instant) -> ClusterView {
        let named: Vec<_> = members
            .split(' ')
            .map(|name| {
                (
                    if *name.to_lowercase() < *"x" {
                        "eu"
                    } else {
                        "us"
                    },
                    name,
                )
            })
            .collect();

        let mut view = ClusterView::new("a", &named);
        for member in view
            .members
            .values_mut()
            .filter(|member| member.name.starts_with(char::is_uppercase))
        {
            member.liveness = MemberLiveness::Gone { since: now };
        }

        view.losses.presumed_dead.insert("D".into());
        view
    }

    #[test]
    fn a_side_without_a_majority_is_cut_off_but_never_by_one_neighbour() {
        let now = Instant::now();
        for (members, (in_region, regions), expected) in [
            ("a B", (0, 0), ""),
            ("a B D", (0, 0), ""),
            ("a B C x", (0, 0), ""),
            ("a b c E F", (0, 0), ""),
            ("a x Y", (0, 0), ""),
            ("a", (1, 0), ""),
            ("a B C", (0, 0), "2 of the 3 members in the local region"),
            ("a b E F", (0, 0), "2 of the 4 members in the local region"),
            ("a b", (3, 0), "3 of the 5 members in the local region"),
            ("a b c X", (0, 0), "region us"),
            (
                "a b x",
                (0, 1),
                "a region that was already unreachable at startup",
            ),
        ] {
            let isolation = Isolation::new(
                &view(members, now),
                MissedNodes { in_region, regions },
                None,
                now,
            );
            assert_eq!(
                isolation.map(|it| it.from.to_string()).unwrap_or_default(),
                expected,
                "{members}"
            );
        }
    }

    #[test]
    fn a_node_stays_stale_until_it_has_fetched_what_it_missed() {
        let start = Instant::now();
        let mut state = IsolationState::default();
        for (second, members, is_in_sync, expected) in [
            (60, "a X", true, Some(60)),
            (61, "a x", true, Some(61)),
            (70, "a x", false, Some(61)),
            (72, "a x", true, Some(61)),
            (73, "a x", true, None),
        ] {
            let now = start + Duration::from_secs(second);
            state.update(
                &view(members, start),
                MissedNodes::default(),
                is_in_sync,
                now,
            );

            assert_eq!(
                state.current(now).map(|(_, lasts)| lasts.as_secs()),
                expected,
                "{second}"
            );
        }
    }

    #[test]
    fn a_node_is_not_cut_off_once_an_operator_has_removed_all_lost_neighbours_but_one() {
        let now = Instant::now();
        let first = Isolation::new(&view("a B C", now), MissedNodes::default(), None, now);
        assert_eq!(
            Isolation::new(
                &view("a B", now),
                MissedNodes::default(),
                first.as_ref(),
                now + Duration::from_secs(60)
            ),
            None
        );
    }

    #[test]
    fn members_that_drain_do_not_give_a_side_the_majority() {
        let now = Instant::now();
        let mut view = view("a b c d E F G", now);
        assert_eq!(
            Isolation::new(&view, MissedNodes::default(), None, now),
            None
        );

        let member = view.members.get_mut("d").expect("a member");
        Arc::make_mut(&mut member.info).state = MemberState::Draining;
        assert!(Isolation::new(&view, MissedNodes::default(), None, now).is_some());
    }

    #[test]
    fn a_further_loss_does_not_restart_the_time() {
        let start = Instant::now();
        let later = start + Duration::from_secs(60);
        let first = Isolation::new(&view("a b E F", start), MissedNodes::default(), None, start);
        let second = Isolation::new(
            &view("a B E F", later),
            MissedNodes::default(),
            first.as_ref(),
            later,
        );
        assert_eq!(second.map(|it| it.since), Some(start));
    }
}
