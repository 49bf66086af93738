//! Runs long queue commands as background jobs. Each has its own task, which continues after the
//! operator has stopped waiting.

use api::queues::QueueOrderResult;
use cluster::lock;
use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{sync::watch, time::timeout};

/// How long an operator's queue command waits for its background job before it replies. Less than
/// the time that a cluster member has to reply.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The number of a queue's background jobs, such as replays of dead letters, whose results are
/// kept.
const KEPT_MAX: usize = 16;

#[derive(Default)]
pub struct Jobs(Mutex<VecDeque<Job>>);

#[derive(Clone)]
struct Job {
    id: Option<u64>,
    count: JobCount,
    /// The job's error, if any. The sender is dropped when the job has ended.
    error: watch::Receiver<Option<String>>,
}

/// How many messages a queue's background job, such as a replay of dead letters, has handled so
/// far.
#[derive(Clone, Default)]
pub struct JobCount(Arc<AtomicU64>);

impl JobCount {
    pub fn add(&self, messages: u64) {
        self.0.fetch_add(messages, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Jobs {
    fn jobs(&self) -> MutexGuard<'_, VecDeque<Job>> {
        lock(&self.0)
    }

    /// Starts `work` as a background job, unless a job already has this id. Without an id it waits
    /// for the job's end, and with one only briefly.
    pub async fn run<F>(
        &self,
        id: Option<u64>,
        work: impl FnOnce(JobCount) -> F,
    ) -> QueueOrderResult
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        let known = self
            .jobs()
            .iter()
            .find(|job| id.is_some() && job.id == id)
            .cloned();
        let mut job = known.unwrap_or_else(|| {
            let count = JobCount::default();
            let (ended, error) = watch::channel(Some(
                "internal error; please report this as a bug".to_string(),
            ));
            let working = work(count.clone());
            tokio::spawn(async move { ended.send_replace(working.await.err()) });

            let job = Job { id, count, error };
            let mut jobs = self.jobs();
            jobs.truncate(KEPT_MAX - 1);
            jobs.push_front(job.clone());
            job
        });

        let end = async { while job.error.changed().await.is_ok() {} };
        let running = timeout(id.map_or(Duration::MAX, |_| ANSWER_WITHIN), end)
            .await
            .is_err();
        let error = if running {
            None
        } else {
            job.error.borrow().clone()
        };

        QueueOrderResult {
            count: Some(job.count.get()),
            dead: None,
            error,
            running,
        }
    }

    /// Returns how many messages the running jobs have handled, or `None` if no job runs.
    pub fn progress(&self) -> Option<u64> {
        self.jobs()
            .iter()
            .filter(|job| job.error.has_changed().is_ok())
            .map(|job| job.count.get())
            .reduce(|sum, count| sum + count)
    }
}
