//! Jobs that this node runs for another member and that may outlast the timeout of a call between
//! nodes. The member polls for the result.

use crate::lock;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};

/// How long one call between nodes waits for the result of a job, such as loading a proposed
/// configuration.
pub(super) const CALL_WAIT: Duration = Duration::from_secs(1);

/// How long the result of a job, such as loading a proposed configuration, is kept for the member
/// that has asked for it.
const UNCLAIMED_KEPT: Duration = Duration::from_secs(60);

/// How long a job's result is kept after it was sent to the requesting member, if there is room.
/// The reply may have been lost with the connection.
const ANSWERED_KEPT: Duration = Duration::from_secs(5);

const JOBS_MAX: usize = 256;

/// How a member has lost a job. Earlier releases send and compare these texts, so they cannot
/// change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::Display, strum::EnumString)]
pub(super) enum JobLoss {
    #[strum(serialize = "it has restarted while it loaded the change")]
    Restarted,
    #[strum(serialize = "it has panicked while it loaded the change")]
    Panicked,
}

pub(super) type JobResult = Result<Value, String>;

#[derive(Default)]
pub(super) struct Jobs(Mutex<BTreeMap<u64, Job>>);

struct Job {
    result: watch::Receiver<Option<JobResult>>,
    /// When the job was started, or its result was last asked for.
    asked: Instant,
    /// Whether the result has been sent to the member.
    is_answered: bool,
}

impl Jobs {
    /// Runs `work` in a task, unless a job with this id exists: the member may repeat its call.
    pub(super) fn start(
        &self,
        id: u64,
        now: Instant,
        work: impl Future<Output = JobResult> + Send + 'static,
    ) -> Result<(), String> {
        let mut jobs = lock(&self.0);
        if jobs.contains_key(&id) {
            return Ok(());
        }

        jobs.retain(|_, job| {
            !job.is_answered || now.saturating_duration_since(job.asked) < ANSWERED_KEPT
        });
        if jobs.len() >= JOBS_MAX {
            jobs.retain(|_, job| !job.is_answered);
        }
        if jobs.len() >= JOBS_MAX {
            return Err(format!(
                "the member is already validating {JOBS_MAX} drafts"
            ));
        }

        let (sender, result) = watch::channel(None);
        jobs.insert(
            id,
            Job {
                result,
                asked: now,
                is_answered: false,
            },
        );
        tokio::spawn(async move { sender.send_replace(Some(work.await)) });

        Ok(())
    }

    /// Waits up to `CALL_WAIT` for the result of a job. `None` if the job is still running.
    pub(super) async fn result(&self, id: u64, now: Instant) -> Option<JobResult> {
        let Some(mut receiver) = self.subscribe(id, now) else {
            // Jobs are kept only in memory, so an unknown job was lost in a restart.
            return Some(Err(JobLoss::Restarted.to_string()));
        };

        let result = match timeout(CALL_WAIT, receiver.wait_for(Option::is_some)).await {
            Ok(Ok(result)) => result.clone(),
            Ok(Err(_sender_dropped)) => Some(Err(JobLoss::Panicked.to_string())),
            Err(_still_running) => return None,
        };

        if let Some(job) = lock(&self.0).get_mut(&id) {
            job.is_answered = true;
        }
        result
    }

    /// Records that a job's result has been asked for, and returns the channel that delivers it.
    fn subscribe(&self, id: u64, now: Instant) -> Option<watch::Receiver<Option<JobResult>>> {
        let mut jobs = lock(&self.0);
        let job = jobs.get_mut(&id)?;
        job.asked = now;
        Some(job.result.clone())
    }

    pub(super) fn forget_unclaimed(&self, now: Instant) {
        lock(&self.0).retain(|_, job| now.saturating_duration_since(job.asked) < UNCLAIMED_KEPT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::World as _;
    use real_world::RealWorld;

    #[tokio::test(start_paused = true)]
    async fn a_repeated_call_gets_the_first_result_and_answered_jobs_leave_room_for_new_ones() {
        let (jobs, now) = (Jobs::default(), RealWorld::new().now());
        for id in 0..2 * JOBS_MAX as u64 {
            for result in ["first", "second"] {
                assert_eq!(
                    jobs.start(id, now, async move { Ok(result.into()) }),
                    Ok(())
                );
                assert_eq!(jobs.result(id, now).await, Some(Ok("first".into())));
            }
        }
    }
}
