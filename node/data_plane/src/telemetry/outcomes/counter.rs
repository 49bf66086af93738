//! The counter to which the requests of one subject add their outcomes. Paths and reasons are
//! sampled, so that a flood costs little.

use super::{Outcome, history::Totals};
use crate::telemetry::sums::Sums;
use api::outcomes::OutcomeCounts;
use cluster::{lock, stable_hash};
use std::{
    collections::{BTreeMap, VecDeque},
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

/// The column for refusals at paths unlike those that were served, as of a scanner, and by a
/// caller's own limit.
/// The others are those of `Outcome`.
const UNKNOWN_PATH: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct OutcomeCounter {
    columns: Sums<4>,
    samples: [AtomicU32; 4],
    failed_in_a_row: AtomicU64,
    /// The most seconds that an unserved request of this step has taken.
    longest_wait: AtomicU64,
    /// A Bloom filter of the first segments and extensions of the paths that were served. Once it
    /// is full, all paths count as known.
    paths: [AtomicU64; 8],
    reasons: Mutex<Option<Box<Reasons>>>,
    /// The route of which this is a version or an operation. It gets the successes too, because it
    /// refuses callers before that is known.
    outer: Option<Arc<Self>>,
}

#[derive(Debug, Default)]
struct Reasons {
    by_column: [BTreeMap<String, u64>; 4],
    last_route: Option<Arc<str>>,
    /// The hashes of the known paths that were refused last.
    refused_paths: VecDeque<u64>,
}

/// A request or connection that was not served.
#[derive(Clone, Copy)]
pub(crate) struct Reason<'a> {
    pub(crate) outcome: Outcome,
    /// `None` if no request could be read.
    pub(crate) path: Option<&'a str>,
    pub(crate) route: Option<&'a str>,
    pub(crate) text: &'a dyn Fn() -> String,
    pub(crate) waited: Duration,
    /// Whether the caller has used up a limit of its own, which says nothing about other callers.
    pub(crate) is_over_own_limit: bool,
}

impl<'a> Reason<'a> {
    pub(crate) fn new(outcome: Outcome, text: &'a dyn Fn() -> String) -> Self {
        Self {
            outcome,
            path: None,
            route: None,
            text,
            waited: Duration::ZERO,
            is_over_own_limit: false,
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
    pub(crate) fn count_success<'p>(&self, path: impl FnOnce() -> &'p str) {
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
            let (word, bits) = self.place_of(path_hash(path));
            word.fetch_or(bits, Relaxed);
        }

        if let Some(outer) = &self.outer {
            outer.count_success(|| path);
        }
    }

    pub(crate) fn count(&self, reason: Reason<'_>) {
        let path = if reason.is_over_own_limit {
            None
        } else {
            reason.path.map(path_hash)
        };

        let column = if reason.outcome == Outcome::Refused
            && (reason.is_over_own_limit || path.is_some_and(|path| !self.knows(path)))
        {
            UNKNOWN_PATH
        } else {
            reason.outcome as usize
        };

        self.columns.add(column, 1);
        if reason.waited.as_secs() > self.longest_wait.load(Relaxed) {
            self.longest_wait.store(reason.waited.as_secs(), Relaxed);
        }
        if reason.outcome == Outcome::Failed {
            self.failed_in_a_row.fetch_add(1, Relaxed);
        }

        if self.take_sample(column)
            && let Ok(mut reasons) = self.reasons.try_lock()
        {
            let reasons = reasons.get_or_insert_default();
            reasons.last_route = reason.route.map(Arc::from);
            if let (Some(path), true) = (path, column == Outcome::Refused as usize) {
                reasons.refused_paths.truncate(REASONS_MAX);
                reasons.refused_paths.push_front(path);
            }

            add_reason(&mut reasons.by_column[column], (reason.text)());
        }
    }

    pub(super) fn end_run(&self) {
        if self.failed_in_a_row() > 0 {
            self.failed_in_a_row.store(0, Relaxed);
        }
    }

    fn take_sample(&self, column: usize) -> bool {
        self.samples[column]
            .fetch_update(Relaxed, Relaxed, |taken| {
                (taken < SAMPLES_MAX).then_some(taken + 1)
            })
            .is_ok()
    }

    /// Returns the word of `paths` and its bits that stand for a path.
    fn place_of(&self, hash: u64) -> (&AtomicU64, u64) {
        (
            &self.paths[hash as usize % self.paths.len()],
            1 << (hash >> 8 & 63) | 1 << (hash >> 16 & 63),
        )
    }

    pub(super) fn knows(&self, path: u64) -> bool {
        let (word, bits) = self.place_of(path);
        word.load(Relaxed) & bits == bits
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
            for weight in weights.values_mut() {
                *weight /= 2;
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

    pub(super) fn reasons(&self, outcome: Outcome, are_paths_known: bool) -> BTreeMap<String, u64> {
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

/// Hashes the first segment and the extension of a path. Final digits are left out, because ids
/// differ between requests.
fn path_hash(path: &str) -> u64 {
    let segment = path.split('/').nth(1).unwrap_or_default();
    let extension = path
        .rsplit_once('.')
        .map(|(_, last)| last)
        .filter(|last| last.len() <= 4)
        .unwrap_or_default();
    stable_hash(&[segment, extension].map(|part| {
        part.trim_end_matches(|it: char| it.is_ascii_digit())
            .as_bytes()
    }))
}

fn add_reason(weights: &mut BTreeMap<String, u64>, text: String) {
    if weights.len() >= REASONS_MAX
        && !weights.contains_key(&text)
        && let Some(rarest) = weights
            .iter()
            .min_by_key(|(_, weight)| **weight)
            .map(|(text, _)| text.clone())
    {
        weights.remove(&rarest);
    }

    // One request still weighs something after a few halvings.
    *weights.entry(text).or_default() += 16;
}
