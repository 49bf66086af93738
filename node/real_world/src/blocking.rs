//! The threads that run blocking work: tokio's blocking pool, one thread for each [`WorkQueue`],
//! and a spare thread that is used when the operating system refuses to start more threads.
//!
//! The blocking threads of background tasks end after 50 ms without work, so that the allocator can
//! reuse their memory pages.

use crate::threads::STACK_SIZE;
use arc_swap::ArcSwapOption;
use cluster::{WorkQueue, lock};
use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Mutex, OnceLock},
    thread,
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};

/// How long the blocking thread pool is avoided after it has failed to start a thread. Each such
/// try prints a panic, and leaves an entry in the pool's queue.
const POOL_PAUSE: Duration = Duration::from_secs(60);

pub(super) type BlockingJob = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(super) struct BlockingThreads {
    /// The thread of each work queue. `None` if the system could not start it.
    of_queues: [OnceLock<Option<SerialThread>>; 5],
    /// The spare thread that runs blocking jobs when the operating system refuses to start more
    /// threads. It is started with the first job, because it could not be started by the time it is
    /// needed.
    spare: OnceLock<Option<SerialThread>>,
    pool_paused_until: ArcSwapOption<Instant>,
}

/// A thread that runs blocking jobs one after the other. It ends when this is dropped.
struct SerialThread(mpsc::Sender<BlockingJob>);

impl BlockingThreads {
    pub(super) async fn run(&self, work: BlockingJob) {
        let spare = self.spare.get_or_init(|| SerialThread::start("spare"));
        if let Some(spare) = spare
            && self
                .pool_paused_until
                .load()
                .as_deref()
                .is_some_and(|until| Instant::now() < *until)
        {
            return spare.run(work).await;
        }

        // tokio panics if its pool has no thread and gets none. It keeps the job all the same, and
        // runs it once it has one.
        let work = Arc::new(Mutex::new(Some(work)));
        match catch_unwind(AssertUnwindSafe(|| {
            tokio::task::spawn_blocking(unless_taken(work.clone()))
        })) {
            Ok(task) => match task.await {
                Ok(()) => {}
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                // The runtime is ending and has dropped the work. It drops the waiting task next.
                Err(_) => std::future::pending().await,
            },
            Err(panic) => {
                let Some(spare) = spare else {
                    resume_unwind(panic)
                };
                self.pool_paused_until
                    .store(Some(Arc::new(Instant::now() + POOL_PAUSE)));
                spare.run(Box::new(unless_taken(work))).await;
            }
        }
    }

    pub(super) async fn run_in_order(&self, queue: WorkQueue, work: BlockingJob) {
        let thread = match queue {
            WorkQueue::Records => &self.of_queues[0],
            WorkQueue::RecordStore => &self.of_queues[1],
            WorkQueue::Documents => &self.of_queues[2],
            WorkQueue::Usage => &self.of_queues[3],
            WorkQueue::AccessLog => &self.of_queues[4],
        };

        match thread.get_or_init(|| SerialThread::start("in-turn")) {
            Some(thread) => thread.run(work).await,
            None => self.run(work).await,
        }
    }
}

impl SerialThread {
    fn start(name: &str) -> Option<Self> {
        let (send, mut works) = mpsc::channel::<BlockingJob>(1);
        let work = move || {
            while let Some(work) = works.blocking_recv() {
                work();
            }
        };

        thread::Builder::new()
            .name(name.into())
            .stack_size(STACK_SIZE)
            .spawn(work)
            .ok()
            .map(|_| Self(send))
    }

    async fn run(&self, work: BlockingJob) {
        let (tell, ended) = oneshot::channel();
        let runtime = Handle::current();
        let work = move || {
            let _entered = runtime.enter();

            // Fails if the caller was cancelled.
            let _ = tell.send(catch_unwind(AssertUnwindSafe(work)));
        };

        if self.0.send(Box::new(work)).await.is_ok()
            && let Ok(Err(panic)) = ended.await
        {
            resume_unwind(panic);
        }
    }
}

/// Returns a job that runs `work`, unless another job made from the same `work` has already taken
/// it. The lock is held while `work` runs, so that neither job ends before the work is done.
fn unless_taken(work: Arc<Mutex<Option<BlockingJob>>>) -> impl FnOnce() + Send {
    move || {
        let mut left = lock(&work);
        if let Some(work) = left.take() {
            work();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::RealWorld;
    use cluster::offload;
    use std::thread;
    use tokio::runtime::Builder;

    #[test]
    fn blocking_work_is_done_while_the_system_starts_no_thread() {
        // No system has room for such a stack.
        let runtime = Builder::new_current_thread()
            .thread_stack_size(1 << 60)
            .build()
            .expect("a runtime");
        let world = RealWorld::new();

        // The first is refused by the pool, and the second does not ask it.
        for _ in 0..2 {
            let done_by = runtime.block_on(offload(&world, || {
                thread::current().name().map(String::from)
            }));
            assert_eq!(done_by.as_deref(), Some("spare"));
        }
    }
}
