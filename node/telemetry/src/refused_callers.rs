//! The callers that each limit has refused most often in the last minutes, for operators.
//!
//! Only refusals are counted, in bounded memory. Counting never waits for the lock, so that one of
//! two simultaneous refusals may not be counted.

use cluster::lock;
use config::LimitName;
use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};

/// The most callers that are counted for each limit in each period.
pub const CALLERS_MAX: usize = 64;
/// The most limits whose refusals are counted at the same time.
const LIMITS_MAX: usize = 1_024;
/// The length of the periods in which each limit's most refused callers are counted. Results
/// include the current period and the one before.
const PERIOD: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct RefusedCallers(Mutex<BTreeMap<LimitName, RecentRefusals>>);

struct RecentRefusals {
    began: Instant,
    now: TopCallers,
    before: TopCallers,
}

/// The most frequent callers (Metwally, Agrawal and El Abbadi, "Efficient Computation of Frequent
/// and Top-k Elements in Data Streams", 2005): a new caller replaces the least frequent one and
/// continues its count. `error_bound` is the part of a count that was taken over.
#[derive(Default)]
struct TopCallers(BTreeMap<Vec<String>, RefusalCount>);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RefusalCount {
    pub refused: u64,
    /// The most by which a caller's count of refusals may be too high, because it was taken over
    /// from other callers.
    pub error_bound: u64,
}

impl RefusedCallers {
    /// Counts a limit's refusal of a caller. `caller` returns the parts of the limit's key, with
    /// secrets hidden.
    pub fn count(&self, limit: &LimitName, caller: impl FnOnce() -> Vec<String>, now: Instant) {
        let Ok(mut limits) = self.0.try_lock() else {
            return;
        };

        if limits.len() >= LIMITS_MAX && !limits.contains_key(limit) {
            limits.retain(|_, recent| now < recent.began + 2 * PERIOD);
            if limits.len() >= LIMITS_MAX {
                return;
            }
        }

        let recent = limits
            .entry(limit.clone())
            .or_insert_with(|| RecentRefusals {
                began: now,
                now: TopCallers::default(),
                before: TopCallers::default(),
            });
        recent.advance(now);
        recent.now.count(caller());
    }

    /// Returns the callers that were refused most often in the last one to two minutes.
    pub fn top(
        &self,
        limit: &LimitName,
        count: usize,
        now: Instant,
    ) -> Vec<(Vec<String>, RefusalCount)> {
        let mut limits = lock(&self.0);
        let Some(recent) = limits.get_mut(limit) else {
            return Vec::new();
        };
        recent.advance(now);

        let mut all: BTreeMap<&Vec<String>, RefusalCount> = BTreeMap::new();
        for (
            caller,
            RefusalCount {
                refused,
                error_bound,
            },
        ) in recent.now.0.iter().chain(&recent.before.0)
        {
            let sum = all.entry(caller).or_default();
            *sum = RefusalCount {
                refused: sum.refused + refused,
                error_bound: sum.error_bound + error_bound,
            };
        }

        let mut all: Vec<(Vec<String>, RefusalCount)> = all
            .into_iter()
            .map(|(caller, count)| (caller.clone(), count))
            .collect();
        all.sort_by(|(one, mine), (other, others)| {
            others
                .refused
                .cmp(&mine.refused)
                .then_with(|| one.cmp(other))
        });

        all.truncate(count);
        all
    }
}

impl RecentRefusals {
    fn advance(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.began);
        if passed >= PERIOD {
            let ended = std::mem::take(&mut self.now);
            self.before = if passed < 2 * PERIOD {
                ended
            } else {
                TopCallers::default()
            };

            self.began = now;
        }
    }
}

impl TopCallers {
    fn count(&mut self, caller: Vec<String>) {
        if let Some(known) = self.0.get_mut(&caller) {
            known.refused += 1;
            return;
        }

        let mut error_bound = 0;
        if self.0.len() >= CALLERS_MAX
            && let Some((least, count)) = self
                .0
                .iter()
                .min_by_key(|(_, count)| count.refused)
                .map(|(least, count)| (least.clone(), *count))
        {
            error_bound = count.refused;
            self.0.remove(&least);
        }

        self.0.insert(
            caller,
            RefusalCount {
                refused: error_bound + 1,
                error_bound,
            },
        );
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    fn named(caller: usize) -> Vec<String> {
        vec![caller.to_string()]
    }

    #[test]
    fn the_most_refused_callers_are_found_among_thousands() {
        let refused = RefusedCallers::default();
        let limit = LimitName::from("a");
        let now = Instant::now();
        for caller in 0..5_000 {
            refused.count(&limit, || named(100 + caller), now);
            for often in 0..3 {
                for _ in 0..=often {
                    refused.count(&limit, || named(often), now);
                }
            }
        }

        let most = refused.top(&limit, 3, now);
        assert_eq!(
            most.iter()
                .map(|(caller, _)| caller.clone())
                .collect::<Vec<_>>(),
            [named(2), named(1), named(0)]
        );

        for (
            (
                _,
                RefusalCount {
                    refused,
                    error_bound,
                },
            ),
            really,
        ) in most.into_iter().zip([15_000, 10_000, 5_000])
        {
            assert!(
                (refused - error_bound..=refused).contains(&really),
                "{really} are counted as {refused}, {error_bound} of them other callers'"
            );
        }

        assert_eq!(refused.top(&limit, 100, now).len(), CALLERS_MAX);
        assert_eq!(refused.top(&LimitName::from("b"), 9, now), []);
    }

    #[test]
    fn refusals_expire_after_two_minutes() {
        let refused = RefusedCallers::default();
        let limit = LimitName::from("a");
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        refused.count(&limit, || named(1), at(0));
        refused.count(&limit, || named(2), at(70));

        let callers = |second| {
            refused
                .top(&limit, 9, at(second))
                .into_iter()
                .map(|(caller, _)| caller)
                .collect::<Vec<_>>()
        };

        assert_eq!(callers(71), [named(1), named(2)]);
        assert_eq!(callers(131), [named(2)]);
        assert!(callers(400).is_empty());
    }
}
