//! What a service has done that its callers' statuses do not show: failures that a fallback has
//! covered, and refusals of shoal's own key.

use cluster::lock;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use telemetry::{answer_counts::RouteAnswers, outcomes::CounterHandle};

/// The number of failures in a row that is a problem.
const RUN_MIN: u64 = 5;

/// How long a run of failures is a problem without a further request, so that one ends when no
/// route uses the service any more.
const RUN_KEPT: Duration = Duration::from_secs(15 * 60);

#[derive(Default)]
pub struct ServiceOutcomes {
    /// The requests that had a fallback behind this service, in all revisions. Only those that went
    /// on count as errors.
    before_fallback: Arc<Mutex<RouteAnswers>>,
    pub counter: CounterHandle,
    pub refused_credentials: FailureRun,
}

/// The failures since the last success.
#[derive(Default)]
pub struct FailureRun {
    /// Spares a success the lock.
    has_begun: AtomicBool,
    last: Mutex<Option<Failures>>,
}

#[derive(Clone, Copy)]
pub struct Failures {
    pub count: u64,
    /// The status that the caller would have got for the last of them.
    pub status: u16,
    at: Instant,
}

impl ServiceOutcomes {
    /// Returns the outcomes for the next revision of the service. The change may have mended it, so
    /// no run goes on.
    pub(super) fn for_next_revision(&self) -> Self {
        Self {
            before_fallback: self.before_fallback.clone(),
            ..Self::default()
        }
    }

    pub fn before_fallback(&self) -> RouteAnswers {
        *lock(&self.before_fallback)
    }

    /// Counts a request that had a fallback behind this service. `failure` is the status for which
    /// it went on.
    pub fn count(&self, failure: Option<u16>) {
        lock(&self.before_fallback).add(failure.unwrap_or(200), 1);
    }

    /// Counts a request that has passed the service over, because it is down. The health of its
    /// endpoints reports that as a problem.
    pub fn count_as_down(&self) {
        lock(&self.before_fallback).add(503, 1);
    }
}

impl FailureRun {
    pub fn add(&self, status: u16, now: Instant) {
        let mut last = lock(&self.last);
        *last = Some(Failures {
            count: last.map_or(0, |last| last.count) + 1,
            status,
            at: now,
        });

        self.has_begun.store(true, Relaxed);
    }

    pub fn end(&self) {
        if self.has_begun.load(Relaxed) {
            let mut last = lock(&self.last);
            *last = None;
            self.has_begun.store(false, Relaxed);
        }
    }

    pub fn problem(&self, now: Instant) -> Option<Failures> {
        lock(&self.last).filter(|last| {
            last.count >= RUN_MIN && now.saturating_duration_since(last.at) < RUN_KEPT
        })
    }
}
