//! Decides which of a route's services gets a request, and whether the request is bound to one of
//! its endpoints.
//!
//! The order is: a session or an authenticated connection, else the caller's cookie or the weights,
//! and then the fallbacks for as long as a service cannot be used. A side of a split passes on only
//! its own share, and never to another side. The balancer picks the endpoint.

use super::TriedEndpoints;

/// The services that may answer a request: the sides of the route's split, followed by its
/// fallbacks.
pub trait Destinations {
    fn sides(&self) -> usize;
    fn count(&self) -> usize;
    /// The sum of the weights up to and including this side.
    fn weight_up_to(&self, side: usize) -> u64;
    fn obstacle(&self, destination: usize) -> Option<Obstacle>;
}

/// Why a service is passed over without being asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// It has asked for a pause by `Retry-After`.
    Paused,
    /// All its endpoints are drained.
    Drained,
    /// It has no endpoint that is healthy or due for a test.
    Down,
}

/// What is known of a request's destination before the choice.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// Nothing. The number is random, or the hash of a sticky key.
    Number(u64),
    /// The request belongs to this side of the split.
    Side(usize),
    /// This destination has the caller's session or authenticated connection.
    Held(usize),
    /// The request has failed at its side.
    Failed,
}

#[derive(PartialEq, Eq, Debug)]
pub struct Choice {
    pub destination: usize,
    pub skipped: Vec<(usize, Obstacle)>,
}

/// Chooses a destination. After a failure, there has to be a fallback.
pub fn choose(all: &impl Destinations, start: Start) -> Choice {
    let mut skipped = Vec::new();
    let mut destination = match start {
        Start::Held(destination) => {
            return Choice {
                destination,
                skipped,
            };
        }
        Start::Side(side) => side,
        Start::Failed => all.sides(),
        Start::Number(number) => {
            let last = all.sides() - 1;

            // Multiply and shift distribute as evenly as a remainder, and need no division.
            let point = ((u128::from(number) * u128::from(all.weight_up_to(last))) >> 64) as u64;
            (0..last)
                .find(|side| all.weight_up_to(*side) > point)
                .unwrap_or(last)
        }
    };

    for next in all.sides().max(destination + 1)..all.count() {
        // A service that seems down may still answer, so it is asked unless a later one is usable.
        let has_better = || (next..all.count()).any(|later| all.obstacle(later).is_none());
        let Some(obstacle) = all
            .obstacle(destination)
            .filter(|it| *it == Obstacle::Paused || has_better())
        else {
            break;
        };

        skipped.push((destination, obstacle));
        destination = next;
    }

    Choice {
        destination,
        skipped,
    }
}

/// How strongly a request is bound to an endpoint of its service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Affinity {
    None,
    /// A hash, or the id of an endpoint. The balancer follows it as long as that endpoint is in
    /// rotation.
    Prefer(u64),
    /// The endpoint with this id, also while it is ejected for its responses. The request moves if
    /// the endpoint leaves or is unreachable.
    Hold(u64),
    /// The endpoint with this id, or none.
    Require(u64),
}

impl Affinity {
    pub fn preferring(key: Option<u64>) -> Self {
        key.map_or(Self::None, Self::Prefer)
    }

    #[inline]
    pub fn key(self) -> Option<u64> {
        match self {
            Self::None => None,
            Self::Prefer(key) | Self::Hold(key) | Self::Require(key) => Some(key),
        }
    }

    /// Whether an error response of the endpoint is no reason to ask another.
    #[inline]
    pub fn is_bound(self) -> bool {
        matches!(self, Self::Hold(_) | Self::Require(_))
    }

    /// Returns the position in `ids` of the request's endpoint. `is_lost` says whether an endpoint
    /// is leaving or unreachable, and `balance` is the balancer's pick.
    pub fn endpoint(
        self,
        ids: &[u64],
        tried: TriedEndpoints,
        is_lost: impl Fn(usize) -> bool,
        balance: impl FnOnce() -> Option<usize>,
    ) -> Option<usize> {
        let position = |id| ids.iter().position(|own| *own == id);
        match self {
            Self::None | Self::Prefer(_) => balance(),
            Self::Hold(id) => position(id)
                .filter(|at| !tried.contains(*at) && !is_lost(*at))
                .or_else(balance),
            Self::Require(id) => position(id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Obstacle::*, *};

    /// Two sides of equal weight, and then fallbacks.
    impl<const N: usize> Destinations for [Option<Obstacle>; N] {
        fn sides(&self) -> usize {
            2
        }
        fn count(&self) -> usize {
            N
        }
        fn weight_up_to(&self, side: usize) -> u64 {
            side as u64 + 1
        }
        fn obstacle(&self, destination: usize) -> Option<Obstacle> {
            self[destination]
        }
    }

    fn for_both_sides(all: impl Destinations) -> [usize; 2] {
        [0, u64::MAX].map(|number| choose(&all, Start::Number(number)).destination)
    }

    #[test]
    fn a_fallback_takes_only_the_share_of_the_side_that_cannot_be_used() {
        for obstacle in [Paused, Drained, Down].map(Some) {
            assert_eq!(for_both_sides([obstacle, None]), [0, 1]);
            assert_eq!(for_both_sides([obstacle, None, None]), [2, 1]);
            assert_eq!(for_both_sides([None, obstacle, obstacle, None]), [0, 3]);
            assert_eq!(
                choose(&[obstacle, None, None], Start::Held(0)).destination,
                0
            );
        }
    }

    #[test]
    fn if_all_seem_down_each_is_asked_unless_it_has_asked_for_a_pause() {
        assert_eq!(
            for_both_sides([Some(Down), Some(Paused), Some(Down)]),
            [0, 2]
        );
        assert_eq!(
            choose(&[None, None, Some(Paused), Some(Paused)], Start::Failed),
            Choice {
                destination: 3,
                skipped: vec![(2, Paused)]
            }
        );
    }

    #[test]
    fn a_held_request_moves_only_from_a_lost_endpoint_and_a_session_never() {
        let none = TriedEndpoints::default();
        for (id, tried, is_lost, held, required) in [
            (8, none, false, 1, Some(1)),
            (8, none.with(1), false, 0, Some(1)),
            (8, none, true, 0, Some(1)),
            (9, none, false, 0, None),
        ] {
            let picked = [Affinity::Hold(id), Affinity::Require(id)]
                .map(|it| it.endpoint(&[7, 8], tried, |_| is_lost, || Some(0)));
            assert_eq!(picked, [Some(held), required]);
        }
    }
}
