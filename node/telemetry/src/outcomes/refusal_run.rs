//! Counts the requests that one endpoint has refused in a row. An endpoint that answers only 404
//! passes its probes and is never ejected, so nothing else would notice it.

use cluster::lock;
use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// A run is evidence once it has this many requests and has lasted this long, and for `ENDS_AFTER`
/// after its last request.
const REFUSALS_MIN: u64 = 12;
const LASTS_MIN: Duration = Duration::from_secs(10);
const ENDS_AFTER: Duration = Duration::from_secs(30);

/// The service has to have served this many requests for each of its endpoints meanwhile, so that it
/// is no accident that this one has got none of them.
const SERVED_FOR_EACH: u64 = 8;

#[derive(Default)]
pub struct RefusalRun {
    is_ongoing: AtomicBool,
    run: Mutex<Option<Run>>,
}

struct Run {
    began: Instant,
    last: Instant,
    count: u64,
    status: u16,
    /// The successes of the whole service at the first and at the last refusal.
    served_before: u64,
    served: u64,
}

pub struct RefusingEndpoint {
    pub count: u64,
    /// The status of the last one, or 499 if its caller has given up.
    pub status: u16,
}

impl RefusalRun {
    #[inline(always)]
    pub fn end(&self) {
        if self.is_ongoing.load(Relaxed) {
            self.is_ongoing.store(false, Relaxed);
        }
    }

    /// `served` is the number of the service's successes so far.
    pub fn add(&self, status: u16, served: u64, now: Instant) {
        let Ok(mut run) = self.run.try_lock() else {
            return;
        };
        if !self.is_ongoing.swap(true, Relaxed) {
            *run = None;
        }

        let run = run.get_or_insert(Run {
            began: now,
            last: now,
            count: 0,
            status,
            served_before: served,
            served,
        });
        run.last = now;
        run.count += 1;
        run.status = status;
        run.served = served;
    }

    /// Returns the run if the service's other endpoints serve what this one refuses.
    pub fn evidence(&self, endpoints: usize, now: Instant) -> Option<RefusingEndpoint> {
        if !self.is_ongoing.load(Relaxed) {
            return None;
        }

        let run = lock(&self.run);
        let run = run.as_ref()?;
        let is_evidence = run.count >= REFUSALS_MIN
            && run.last >= run.began + LASTS_MIN
            && now < run.last + ENDS_AFTER
            && run.served.saturating_sub(run.served_before) >= SERVED_FOR_EACH * endpoints as u64;
        is_evidence.then_some(RefusingEndpoint {
            count: run.count,
            status: run.status,
        })
    }
}
