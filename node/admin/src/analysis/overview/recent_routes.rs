//! Counts the responses of each route in the last few seconds. Only routes that have responded since
//! the last question are read, so that thousands of idle ones cost next to nothing.

use super::recent_counts::{Counts, PAUSE_MAX};
use crate::node::Node;
use api::outcomes::SubjectKind;
use live::snapshot::Snapshot;
use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};
use telemetry::{histogram::REQUEST_BOUNDS, metrics::RouteTotals, outcomes::OWN_PAGES};

/// The responses of at least this time are counted, once there have been questions for so long.
const WINDOW: Duration = Duration::from_secs(6);

/// Questions that come closer together share one step.
const STEP_MIN: Duration = Duration::from_secs(1);

/// A route's counters are its responses by status class, its duration buckets, and its refused and
/// failed requests.
pub(super) const CLASSES: usize = 5;
pub(super) const REFUSED: usize = CLASSES + REQUEST_BOUNDS.len() + 1;
pub(super) const FAILED: usize = REFUSED + 1;

pub(super) type RouteCounts = Counts<{ FAILED + 1 }>;

/// By the route's id, which is empty for requests without a route.
type ByRoute = HashMap<Arc<str>, RouteCounts>;

#[derive(Default)]
pub(super) struct RecentRoutes {
    /// The totals at the last question, by route and path.
    totals: HashMap<(Arc<str>, Arc<str>), RouteTotals>,
    /// The refused and the failed requests at the last question.
    unserved: HashMap<Arc<str>, [u64; 2]>,
    /// What was counted from each of these times to the next.
    steps: VecDeque<(Instant, ByRoute)>,
    last_question: Option<Instant>,
}

impl RecentRoutes {
    /// Returns the length of the recent time, and the responses in it.
    pub(super) fn advance(
        &mut self,
        node: &Node,
        snapshot: &Snapshot,
        now: Instant,
    ) -> (Duration, ByRoute) {
        let grown = self.growth(node, snapshot);
        match self.last_question.replace(now) {
            Some(last) if now <= last + PAUSE_MAX => match self.steps.back_mut() {
                Some((began, counts)) if last < *began + STEP_MIN => add_all(counts, &grown),
                _ => self.steps.push_back((last, grown)),
            },
            _ => self.steps.clear(),
        }

        while self
            .steps
            .get(1)
            .is_some_and(|(began, _)| *began + WINDOW <= now)
        {
            self.steps.pop_front();
        }

        let mut sums = ByRoute::new();
        for (_, counts) in &self.steps {
            add_all(&mut sums, counts);
        }
        let began = self.steps.front().map_or(now, |(began, _)| *began);
        (now.saturating_duration_since(began), sums)
    }

    /// Returns what was counted since the last question.
    fn growth(&mut self, node: &Node, snapshot: &Snapshot) -> ByRoute {
        let unrouted = &node.telemetry.stats.unrouted;
        let mut changed = vec![
            ((OWN_PAGES.into(), "".into()), unrouted.own_pages()),
            (("".into(), "".into()), unrouted.unmatched()),
        ];
        let mut routes = changed.len();
        for live in snapshot.served_routes() {
            routes += 1;
            if let Some(totals) = live.metrics.take_changed_totals() {
                changed.push((live.metrics.key(), totals));
            }
        }

        let mut grown = ByRoute::new();
        for (key, totals) in changed {
            let id = key.0.clone();
            let before = self.totals.insert(key, totals).unwrap_or_default();
            if totals != before {
                let counts = grown.entry(id).or_default();
                add_growth(&mut counts[..CLASSES], &before.classes, &totals.classes);
                add_growth(
                    &mut counts[CLASSES..REFUSED],
                    &before.durations,
                    &totals.durations,
                );
            }
        }

        for (id, counts) in &mut grown {
            if id.is_empty() {
                (counts[REFUSED], counts[FAILED]) = (counts[3], counts[4]);
            } else {
                let totals = node.telemetry.outcomes.totals(SubjectKind::Route, id);
                let unserved = [totals.refused, totals.failed];
                let before = self
                    .unserved
                    .insert(id.clone(), unserved)
                    .unwrap_or_default();
                add_growth(&mut counts[REFUSED..], &before, &unserved);
            }
        }

        if self.totals.len() > 2 * routes {
            self.forget_removed(snapshot);
        }
        grown
    }

    fn forget_removed(&mut self, snapshot: &Snapshot) {
        let served: HashSet<_> = snapshot
            .served_routes()
            .map(|live| live.metrics.key())
            .collect();
        self.totals
            .retain(|key, _| key.1.is_empty() || served.contains(key));

        let ids: HashSet<_> = self.totals.keys().map(|(id, _)| id).collect();
        self.unserved.retain(|id, _| ids.contains(id));
    }
}

/// Counters begin at zero again if their route was removed and added.
fn add_growth(sums: &mut [u64], before: &[u64], now: &[u64]) {
    let has_restarted = before.iter().zip(now).any(|(before, now)| before > now);
    for ((sum, before), now) in sums.iter_mut().zip(before).zip(now) {
        *sum += if has_restarted { *now } else { now - before };
    }
}

fn add_all(sums: &mut ByRoute, more: &ByRoute) {
    for (id, counts) in more {
        add(sums.entry(id.clone()).or_default(), counts);
    }
}

pub(super) fn add(sums: &mut RouteCounts, more: &RouteCounts) {
    for (sum, more) in sums.iter_mut().zip(more) {
        *sum += more;
    }
}
