//! Computes how much cumulative counters have increased in the last few seconds.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// The interval at which counter totals are saved for computing recent rates. The measured window
/// is one to two intervals long, plus the time between two queries.
const STEP: Duration = Duration::from_secs(4);

/// The longest time between two queries for recent request counts. After a longer one, counting
/// starts again.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(15);

pub(super) type Counts<const N: usize> = [u64; N];

/// Two earlier snapshots of named counters, from which their recent increase is computed. Counters
/// at zero are left out.
#[derive(Default)]
pub(super) struct CountWindow<const N: usize> {
    older: Option<Totals<N>>,
    newer: Option<Totals<N>>,
}

struct Totals<const N: usize> {
    at: Instant,
    by_name: HashMap<Box<str>, Counts<N>>,
}

impl<const N: usize> CountWindow<N> {
    /// Takes the current totals of named counters, and returns the length of the recent time window
    /// and each counter's increase in it. Totals with the same name are added up.
    pub(super) fn advance<'a>(
        &mut self,
        totals: impl Iterator<Item = (&'a str, Counts<N>)>,
        now: Instant,
    ) -> (Duration, Vec<(&'a str, Counts<N>)>) {
        let mut current = HashMap::<&str, Counts<N>>::new();
        for (name, counts) in totals.filter(|(_, counts)| *counts != [0; N]) {
            for (sum, more) in current.entry(name).or_insert([0; N]).iter_mut().zip(counts) {
                *sum += more;
            }
        }

        let age = self.newer.as_ref().map_or(Duration::MAX, |newer| {
            now.saturating_duration_since(newer.at)
        });
        if age >= STEP {
            let by_name = current
                .iter()
                .map(|(name, counts)| ((*name).into(), *counts))
                .collect();
            let replaced = self.newer.replace(Totals { at: now, by_name });
            self.older = if age <= PAUSE_MAX { replaced } else { None };
        }

        let Some(before) = self.older.as_ref().or(self.newer.as_ref()) else {
            return Default::default();
        };

        let grown = current.into_iter().map(|(name, counts)| {
            // Counters begin at zero again if their route or limit was removed and added.
            let earlier = before
                .by_name
                .get(name)
                .filter(|earlier| earlier.iter().zip(counts).all(|(then, now)| *then <= now));
            (
                name,
                earlier.map_or(counts, |earlier| {
                    std::array::from_fn(|at| counts[at] - earlier[at])
                }),
            )
        });
        let mut grown: Vec<_> = grown.filter(|(_, counts)| *counts != [0; N]).collect();
        grown.sort_by_key(|(name, _)| *name);

        (now.saturating_duration_since(before.at), grown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn a_window_has_only_what_was_counted_in_its_seconds() {
        let (mut window, start) = (CountWindow::<1>::default(), Instant::now());
        let mut ask = |second, totals: &[(&'static str, u64)]| {
            let (span, grown) = window.advance(
                totals.iter().map(|(name, count)| (*name, [*count])),
                start + Duration::from_secs(second),
            );
            (
                span.as_secs(),
                grown
                    .into_iter()
                    .map(|(name, [count])| (name, count))
                    .collect::<Vec<_>>(),
            )
        };

        assert_eq!(ask(0, &[("a", 100), ("idle", 7)]), (0, vec![]));
        assert_eq!(
            ask(2, &[("a", 120), ("idle", 7), ("new", 1), ("new", 2)]),
            (2, vec![("a", 20), ("new", 3)])
        );
        assert_eq!(ask(4, &[("a", 140)]), (4, vec![("a", 40)]));
        assert_eq!(ask(9, &[("a", 190)]), (5, vec![("a", 50)]));
        assert_eq!(
            ask(10, &[("a", 3)]),
            (6, vec![("a", 3)]),
            "it was removed and added"
        );
        assert_eq!(ask(60, &[("a", 900)]), (0, vec![]), "after a pause");
    }
}
