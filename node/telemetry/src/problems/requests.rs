//! Counts failed, slow and refused requests by subject, such as a route, a limit or a host. Other
//! requests are not counted.

use cluster::lock;
use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};

/// The length of the time buckets in which failed, slow and refused requests are counted. A recent
/// count covers one to two buckets.
const STEP: Duration = Duration::from_secs(15);

/// How long the count of failed, slow or refused requests for a route, host or other subject is
/// kept after the last such request.
const KEPT: Duration = Duration::from_secs(5 * 60);

/// The most subjects, such as routes, for which one kind of failure or refusal is counted. Callers
/// choose some of them, such as hosts.
const SUBJECTS_MAX: usize = 200;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Symptom {
    SlowRoute,
    /// Slow responses, counted by `ENDPOINT of SERVICE`.
    SlowEndpoint,
    /// Refused requests, counted by the configuration setting that would have let the request pass.
    Refusal,
    /// Requests that a limit has refused, counted by limit.
    Limited,
    /// Failures of processors, counted by processor.
    ProcessorFailure,
    /// Logins that fail because the issuer or this node cannot sign anybody in, counted by host.
    LoginFailure,
    /// Refused logins, counted by host. The browser or the user may be the cause.
    LoginRefusal,
    /// Refused connections, counted by listener.
    RefusedConnection,
    /// Uploads for which there was no space, counted by node.
    RefusedUpload,
    /// Uploads that should have been buffered and were streamed, counted by node.
    StreamedUpload,
}

#[derive(Default)]
pub struct RequestTallies(Mutex<BTreeMap<Symptom, BTreeMap<String, Tally>>>);

#[derive(Clone, Debug)]
pub struct Tally {
    /// The number of failed, slow or refused requests for this route, host or other subject since
    /// its count last expired.
    pub total: u64,
    pub last: Instant,
    /// Why one of the requests counted in the last seconds has failed, was slow or was refused.
    pub cause: String,
    step_began: Instant,
    in_step: u64,
    in_step_before: u64,
}

impl RequestTallies {
    pub fn count(
        &self,
        symptom: Symptom,
        subject: &str,
        now: Instant,
        cause: impl FnOnce() -> String,
    ) {
        let mut all = lock(&self.0);
        let subjects = all.entry(symptom).or_default();
        if !subjects.contains_key(subject) {
            if subjects.len() >= SUBJECTS_MAX {
                let oldest = subjects
                    .iter()
                    .min_by_key(|(_, tally)| tally.last)
                    .map(|(subject, _)| subject.clone());
                subjects.remove(&oldest.unwrap_or_default());
            }

            subjects.insert(
                subject.into(),
                Tally {
                    total: 0,
                    last: now,
                    cause: String::new(),
                    step_began: now,
                    in_step: 0,
                    in_step_before: 0,
                },
            );
        }

        let tally = subjects.get_mut(subject).expect("it has just been added");
        tally.advance(now);

        // A flood of equal requests makes few texts.
        if tally.in_step < 10 {
            tally.cause = cause();
        }

        tally.total += 1;
        tally.in_step += 1;
        tally.last = now;
    }

    /// Returns the counts of failed, slow and refused requests by symptom and subject (such as a
    /// route), and forgets the expired ones.
    pub fn all(&self, now: Instant) -> Vec<(Symptom, String, Tally)> {
        let mut all = Vec::new();
        for (symptom, subjects) in lock(&self.0).iter_mut() {
            subjects.retain(|_, tally| now.saturating_duration_since(tally.last) < KEPT);
            for (subject, tally) in subjects {
                tally.advance(now);
                all.push((*symptom, subject.clone(), tally.clone()));
            }
        }

        all
    }
}

impl Tally {
    /// Returns the number of requests in the last 15 to 30 seconds.
    pub fn recent(&self) -> u64 {
        self.in_step + self.in_step_before
    }

    fn advance(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.step_began);
        if age >= 2 * STEP {
            self.in_step_before = 0;
            self.in_step = 0;
            self.step_began = now;
        } else if age >= STEP {
            self.in_step_before = std::mem::take(&mut self.in_step);
            self.step_began += STEP;
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_recent_for_half_a_minute_at_most_and_forgotten_after_five() {
        let (tallies, start) = (RequestTallies::default(), Instant::now());
        tallies.count(Symptom::SlowRoute, "shop", start, String::new);

        let recent = |second| {
            tallies
                .all(start + Duration::from_secs(second))
                .first()
                .map(|(.., tally)| tally.recent())
        };

        assert_eq!(
            [0, 29, 30, 299, 300].map(recent),
            [Some(1), Some(1), Some(0), Some(0), None]
        );
    }

    #[test]
    fn invented_subjects_take_bounded_memory_and_keep_no_new_one_out() {
        let (tallies, start) = (RequestTallies::default(), Instant::now());
        for host in 0..1_000 {
            tallies.count(
                Symptom::LoginRefusal,
                &host.to_string(),
                start + Duration::from_millis(host),
                String::new,
            );
        }

        let all = tallies.all(start + Duration::from_secs(1));
        assert!(all.len() == SUBJECTS_MAX && all.iter().any(|(_, host, _)| host == "999"));
    }
}
