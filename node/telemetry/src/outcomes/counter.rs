//! The counter to which the requests of one subject add their outcomes. Paths and reasons are
//! sampled, so that a flood costs little.

use super::{
    Outcome,
    history::Totals,
    paths::{KnownPaths, kind_of},
};
use crate::sums::Sums;
use api::outcomes::{OutcomeCounts, Reason, WeightedReason};
use cluster::{lock, stable_hash};
use std::cmp::Reverse;
use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

/// How many requests of each column are looked at more closely in one step of the history.
const SAMPLES_MAX: u32 = 64;

/// The most reasons that are kept for one column.
const REASONS_MAX: usize = 6;

/// The most endpoints that are named for one reason.
const ENDPOINTS_MAX: usize = 8;

/// The weight of one request. It still weighs something after a few halvings.
const WEIGHT: u64 = 16;

/// After this many 404s in a row for one path, they are taken for a job that waits for it.
const POLLS_MIN: u32 = 3;

/// The column for refusals at paths unlike those that were served, as of a scanner, and by a
/// caller's own limit.
/// The others are those of `Outcome`.
const UNKNOWN_PATH: usize = 3;

#[derive(Debug, Default)]
pub struct OutcomeCounter {
    columns: Sums<4>,
    samples: [AtomicU32; 4],
    failed_in_a_row: AtomicU64,
    /// The most seconds that an unserved request of this step has taken.
    longest_wait: AtomicU64,
    pub(super) paths: KnownPaths,
    polls: Polls,
    reasons: Mutex<Option<Box<Reasons>>>,
    /// The route of which this is a version or an operation. It gets the successes too, because it
    /// refuses callers before that is known.
    outer: Option<Arc<Self>>,
}

/// Recognises a job that asks for one missing path again and again.
#[derive(Debug, Default)]
struct Polls {
    /// The hashes of the whole paths of the last sampled success and of the last 404.
    served: AtomicU32,
    missing: AtomicU32,
    /// How often that path was missing since any other request.
    count: AtomicU32,
}

impl Polls {
    #[inline]
    fn note_success(&self, path: &str) {
        self.served.store(whole_hash(path), Relaxed);
        self.count.store(0, Relaxed);
    }

    /// Notes a 404, and returns whether it is a poll. A path that was just served is really lost.
    fn note_missing(&self, path: &str) -> bool {
        let path = whole_hash(path);
        if self.missing.swap(path, Relaxed) != path {
            self.count.store(0, Relaxed);
        }

        let count = self.count.load(Relaxed).saturating_add(1);
        self.count.store(count, Relaxed);
        count > POLLS_MIN && path != self.served.load(Relaxed)
    }
}

#[inline]
fn whole_hash(path: &str) -> u32 {
    stable_hash(&[path.as_bytes()]) as u32
}

#[derive(Debug, Default)]
struct Reasons {
    by_column: [Vec<WeightedReason>; 4],
    last_route: Option<Arc<str>>,
    /// The hashes of the known paths that were refused last.
    refused_paths: VecDeque<u64>,
}

/// A request or connection that was not served.
#[derive(Clone, Copy)]
pub struct Unserved<'a> {
    pub outcome: Outcome,
    /// `None` if no request could be read, or its path says nothing about who has sent it.
    pub path: Option<&'a str>,
    pub route: Option<&'a str>,
    pub endpoint: Option<&'a str>,
    pub reason: &'a dyn Fn() -> Reason,
    pub waited: Duration,
    /// Whether the caller has used up a limit of its own, which says nothing about other callers.
    pub is_over_own_limit: bool,
    /// Whether an endpoint has answered 404.
    pub is_missing: bool,
    /// The paths of routes whose requests may now arrive here.
    pub moved_paths: Option<&'a KnownPaths>,
}

impl<'a> Unserved<'a> {
    pub fn new(outcome: Outcome, reason: &'a dyn Fn() -> Reason) -> Self {
        Self {
            outcome,
            path: None,
            route: None,
            endpoint: None,
            reason,
            waited: Duration::ZERO,
            is_over_own_limit: false,
            is_missing: false,
            moved_paths: None,
        }
    }
}

impl OutcomeCounter {
    pub(super) fn within(outer: Option<Arc<Self>>) -> Self {
        Self {
            outer,
            ..Self::default()
        }
    }

    #[inline(always)]
    pub fn count_success<'p>(&self, path: impl FnOnce() -> &'p str) {
        self.columns.add(Outcome::Served as usize, 1);
        if self.samples[Outcome::Served as usize].load(Relaxed) < SAMPLES_MAX
            || self.failed_in_a_row() > 0
            || self.outer.is_some()
        {
            self.note_success(path());
        }
    }

    #[inline(never)]
    fn note_success(&self, path: &str) {
        self.end_run();
        if self.take_sample(Outcome::Served as usize) {
            self.paths.add(kind_of(path));
            self.polls.note_success(path);
        }

        if let Some(outer) = &self.outer {
            outer.count_success(|| path);
        }
    }

    /// Counts a request that was not served. Returns whether it is like those that were.
    pub fn count(&self, request: Unserved<'_>) -> bool {
        let is_unusual = request.outcome == Outcome::Refused && self.is_unusual(&request);
        let column = if is_unusual {
            UNKNOWN_PATH
        } else {
            request.outcome as usize
        };

        self.columns.add(column, 1);
        if request.waited.as_secs() > self.longest_wait.load(Relaxed) {
            self.longest_wait.store(request.waited.as_secs(), Relaxed);
        }
        if request.outcome == Outcome::Failed {
            self.failed_in_a_row.fetch_add(1, Relaxed);
        }

        if self.take_sample(column)
            && let Ok(mut reasons) = self.reasons.try_lock()
        {
            let reasons = reasons.get_or_insert_default();
            reasons.last_route = request.route.map(Arc::from);
            if column == Outcome::Refused as usize
                && let Some(path) = request.path
            {
                reasons.refused_paths.truncate(REASONS_MAX);
                reasons.refused_paths.push_front(kind_of(path));
            }

            add_reason(
                &mut reasons.by_column[column],
                (request.reason)(),
                request.endpoint,
            );
        }

        !is_unusual
    }

    /// Whether a refusal says nothing about the subject's usual callers.
    fn is_unusual(&self, request: &Unserved<'_>) -> bool {
        if request.is_over_own_limit {
            return true;
        }
        let Some(path) = request.path else {
            return false;
        };

        let kind = kind_of(path);
        if !self.paths.has(kind) {
            return !request.moved_paths.is_some_and(|moved| moved.has(kind));
        }

        // Beside other callers, a path that is missing for all of them looks the same.
        let is_alone = self.samples[Outcome::Served as usize].load(Relaxed) == 0;
        request.is_missing && self.polls.note_missing(path) && is_alone
    }

    pub fn served(&self) -> u64 {
        self.columns.get(Outcome::Served as usize)
    }

    #[inline]
    pub(super) fn end_run(&self) {
        if self.failed_in_a_row() > 0 {
            self.failed_in_a_row.store(0, Relaxed);
        }
    }

    #[inline]
    fn take_sample(&self, column: usize) -> bool {
        self.samples[column]
            .try_update(Relaxed, Relaxed, |taken| {
                (taken < SAMPLES_MAX).then_some(taken + 1)
            })
            .is_ok()
    }

    pub(super) fn last_refused_paths(&self) -> Vec<u64> {
        lock(&self.reasons)
            .iter()
            .flat_map(|reasons| &reasons.refused_paths)
            .copied()
            .collect()
    }

    /// Allows new samples. The weights of reasons are halved in each step with refusals or
    /// failures, so that the recent ones lead.
    pub(super) fn begin_step(&self) {
        self.longest_wait.store(0, Relaxed);
        let taken = self
            .samples
            .each_ref()
            .map(|samples| samples.swap(0, Relaxed));

        let mut reasons = lock(&self.reasons);
        let Some(reasons) = reasons.as_mut() else {
            return;
        };

        for (weights, _) in reasons
            .by_column
            .iter_mut()
            .zip(taken)
            .filter(|(_, taken)| *taken > 0)
        {
            for weighted in weights {
                weighted.weight /= 2;
                weighted.endpoints.retain(|_, weight| {
                    *weight /= 2;
                    *weight > 0
                });
            }
        }
    }

    pub(super) fn longest_wait(&self) -> Duration {
        Duration::from_secs(self.longest_wait.load(Relaxed))
    }

    pub(super) fn totals(&self) -> Totals {
        let [served, known, failed, unknown] =
            std::array::from_fn(|column| self.columns.get(column));
        Totals {
            counts: OutcomeCounts {
                served,
                refused: known + unknown,
                failed,
            },
            refused_at_known_paths: known,
        }
    }

    #[inline(always)]
    pub(super) fn failed_in_a_row(&self) -> u64 {
        self.failed_in_a_row.load(Relaxed)
    }

    pub(super) fn reasons(&self, outcome: Outcome, are_paths_known: bool) -> Vec<WeightedReason> {
        let column = if are_paths_known {
            outcome as usize
        } else {
            UNKNOWN_PATH
        };

        lock(&self.reasons)
            .as_ref()
            .map(|reasons| reasons.by_column[column].clone())
            .unwrap_or_default()
    }

    pub(super) fn last_route(&self) -> Option<Arc<str>> {
        lock(&self.reasons).as_ref()?.last_route.clone()
    }
}

fn add_reason(all: &mut Vec<WeightedReason>, reason: Reason, endpoint: Option<&str>) {
    let known = all.iter().position(|known| known.reason == reason);
    let position = known.unwrap_or_else(|| {
        // The rarest makes room.
        all.sort_by_key(|known| Reverse(known.weight));
        all.truncate(REASONS_MAX - 1);
        all.push(WeightedReason {
            reason,
            ..WeightedReason::default()
        });
        all.len() - 1
    });

    let WeightedReason {
        weight, endpoints, ..
    } = &mut all[position];
    *weight += WEIGHT;
    if let Some(endpoint) = endpoint
        && (endpoints.len() < ENDPOINTS_MAX || endpoints.contains_key(endpoint))
    {
        *endpoints.entry(endpoint.into()).or_default() += WEIGHT;
    }
}
