//! The threads that run the tasks of a process.

use std::{io, num::NonZero, sync::mpsc, thread, time::Duration};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::oneshot,
};

pub(super) enum Workers {
    Several(Runtime),
    /// A single worker has no other to share tasks with, and saves what that costs at every wake-up.
    One {
        runtime: Handle,
        /// Ends the worker, and tells it how long it may wait for tasks that block.
        stop: oneshot::Sender<Duration>,
        /// Closed when the worker has ended.
        ended: mpsc::Receiver<()>,
    },
}

impl Workers {
    /// `None` starts one for each core.
    pub(super) fn start(count: Option<usize>) -> io::Result<Self> {
        if count.or_else(|| thread::available_parallelism().ok().map(NonZero::get)) != Some(1) {
            let mut builder = Builder::new_multi_thread();
            if let Some(count) = count {
                builder.worker_threads(count);
            }
            return builder.enable_all().build().map(Self::Several);
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let ((stop, stopped), (is_running, ended)) = (oneshot::channel(), mpsc::channel());
        thread::Builder::new().name("worker".into()).spawn(move || {
            let within = runtime.block_on(stopped).unwrap_or_default();
            runtime.shutdown_timeout(within);
            drop(is_running);
        })?;
        Ok(Self::One { runtime: handle, stop, ended })
    }

    /// Runs a future on the calling thread, which is no worker: it may block on a terminal without holding up requests.
    pub(super) fn block_on<F: Future>(&self, future: F) -> F::Output {
        match self {
            Self::Several(runtime) => runtime.block_on(future),
            Self::One { runtime, .. } => runtime.block_on(future),
        }
    }

    /// Ends all tasks, and waits no longer than `within` for those that block.
    pub(super) fn stop(self, within: Duration) {
        match self {
            Self::Several(runtime) => runtime.shutdown_timeout(within),
            Self::One { stop, ended, .. } => {
                let _ = stop.send(within);
                let _ = ended.recv_timeout(within);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_run_while_the_starting_thread_blocks_and_end_with_the_workers() {
        for count in [1, 2] {
            let workers = Workers::start(Some(count)).expect("threads");
            let (tell, told) = mpsc::channel();
            workers.block_on(async {
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    tell.send(()).expect("the test waits");
                    std::future::pending::<()>().await;
                });
                assert_eq!(told.recv(), Ok(()));
            });
            workers.stop(Duration::from_secs(60));
            assert_eq!(told.recv(), Err(mpsc::RecvError), "the task was dropped");
        }
    }
}
