//! The threads that run the tasks of a process.
//!
//! With several worker threads, the workers serve only callers' connections. Actors, cluster
//! communication and the admin API run on separate threads, so that a busy worker cannot delay
//! heartbeats. With a single worker, that thread runs everything, and so never has to wake another
//! thread.

use crate::workers::{WorkerSet, become_worker};
use std::{io, num::NonZero, sync::mpsc, thread, time::Duration};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::oneshot,
};

/// The process starts one background thread for every this many worker threads, rounded up.
const WORKERS_FOR_BACKGROUND: usize = 4;

/// How long an idle thread of the blocking pool lives. The allocator keeps partly used pages for
/// each thread until the thread exits. With tokio's default of 10 s, periodic work goes to each
/// idle thread in turn, which keeps all threads of the largest burst alive.
const BLOCKING_IDLE_MAX: Duration = Duration::from_millis(50);

/// The stack of each thread that may read a configuration or a body, in bytes. Schemas and templates
/// recurse, within limits that need more than the usual 2 MiB. Only the part in use takes memory.
pub(super) const STACK_SIZE: usize = 16 << 20;

fn runtime(builder: &mut Builder) -> io::Result<Runtime> {
    builder.thread_stack_size(STACK_SIZE).enable_all().build()
}

fn background_runtime(builder: &mut Builder) -> io::Result<Runtime> {
    runtime(builder.thread_keep_alive(BLOCKING_IDLE_MAX))
}

pub struct Threads {
    background: Background,
    workers: Vec<RuntimeThread>,
}

enum Background {
    Several(Runtime),
    /// A single background thread with its own runtime, which saves the cost of work stealing at
    /// every wake-up.
    One(RuntimeThread),
}

/// A thread with a runtime of its own.
struct RuntimeThread {
    runtime: Handle,
    /// A channel that stops the thread. The value is how long it may wait for blocking tasks.
    stop: oneshot::Sender<Duration>,
    /// A channel that is closed when the thread has ended.
    ended: mpsc::Receiver<()>,
}

impl RuntimeThread {
    /// Starts a thread that drives `runtime`. Returns once `prepare` has run on the thread.
    fn start(name: &str, runtime: Runtime, prepare: fn()) -> io::Result<Self> {
        let handle = runtime.handle().clone();
        let ((stop, stopped), (is_running, ended)) = (oneshot::channel(), mpsc::channel());
        let builder = thread::Builder::new().name(name.into());
        builder.stack_size(STACK_SIZE).spawn(move || {
            prepare();
            let _ = is_running.send(());
            let within = runtime.block_on(stopped).unwrap_or_default();
            runtime.shutdown_timeout(within);
            drop(is_running);
        })?;

        ended.recv().map_err(io::Error::other)?;

        Ok(Self {
            runtime: handle,
            stop,
            ended,
        })
    }

    fn stop_all(threads: Vec<Self>, within: Duration) {
        let ending: Vec<_> = threads
            .into_iter()
            .map(|thread| (thread.stop.send(within), thread.ended))
            .collect();

        // Only those that are stuck take their time, and after the first of them the others have
        // had theirs.
        let _ = ending
            .iter()
            .any(|(_, ended)| ended.recv_timeout(within) == Err(mpsc::RecvTimeoutError::Timeout));
    }
}

impl Threads {
    /// Starts the workers and the background threads. `None` starts a worker for each core.
    pub fn start(workers: Option<usize>) -> io::Result<Self> {
        let count =
            workers.unwrap_or_else(|| thread::available_parallelism().map_or(1, NonZero::get));
        let one = |name| {
            RuntimeThread::start(
                name,
                background_runtime(&mut Builder::new_current_thread())?,
                || (),
            )
            .map(Background::One)
        };

        if count == 1 {
            return Ok(Self {
                background: one("worker")?,
                workers: Vec::new(),
            });
        }

        // These keep their threads for blocking work for tokio's time: a request would wait for a
        // new one to start.
        let worker = |_| {
            RuntimeThread::start(
                "worker",
                runtime(&mut Builder::new_current_thread())?,
                become_worker,
            )
        };

        let workers = (0..count).map(worker).collect::<io::Result<_>>()?;
        let background = match count.div_ceil(WORKERS_FOR_BACKGROUND) {
            1 => one("background")?,
            threads => Background::Several(background_runtime(
                Builder::new_multi_thread()
                    .thread_name("background")
                    .worker_threads(threads),
            )?),
        };

        Ok(Self {
            background,
            workers,
        })
    }

    /// Starts one multi-threaded runtime with a thread for each core, and no separate worker
    /// threads.
    pub fn shared() -> io::Result<Self> {
        Ok(Self {
            background: Background::Several(background_runtime(&mut Builder::new_multi_thread())?),
            workers: Vec::new(),
        })
    }

    pub fn workers(&self) -> WorkerSet {
        WorkerSet::new(self.workers.iter().map(|worker| worker.runtime.clone()))
    }

    /// Runs a future on the calling thread, which is outside the runtimes: it may block on a
    /// terminal without holding up requests.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        match &self.background {
            Background::Several(runtime) => runtime.block_on(future),
            Background::One(thread) => thread.runtime.block_on(future),
        }
    }

    /// Stops all tasks. If a task blocks, waits at most `within` for the worker threads, and at
    /// most `within` again for the other threads.
    pub fn stop(self, within: Duration) {
        RuntimeThread::stop_all(self.workers, within);
        match self.background {
            Background::Several(runtime) => runtime.shutdown_timeout(within),
            Background::One(thread) => RuntimeThread::stop_all(vec![thread], within),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealWorld;
    use cluster::World as _;
    use std::{
        cell::RefCell,
        future::{pending, poll_fn},
    };
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    const PATIENCE: Duration = Duration::from_secs(60);

    #[test]
    fn tasks_run_while_the_starting_thread_blocks_and_end_with_the_threads() {
        for count in [1, 2, 5] {
            let threads = Threads::start(Some(count)).expect("threads");
            let (tell, told) = mpsc::channel();
            let task = |tell: mpsc::Sender<()>| async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                tell.send(()).expect("the test waits");
                pending::<()>().await;
            };

            threads.block_on(async {
                tokio::spawn(task(tell.clone()));
                threads.workers().serve(task(tell));
                assert_eq!([told.recv(), told.recv()], [Ok(()); 2]);
            });

            threads.stop(PATIENCE);
            assert_eq!(told.recv(), Err(mpsc::RecvError), "the tasks were dropped");
        }
    }

    #[test]
    fn periodic_work_keeps_no_thread_for_blocking_work_alive() {
        thread_local!(static UNTIL_THE_END: RefCell<Vec<mpsc::Sender<()>>> = RefCell::default());
        for count in [1, 2, 5] {
            let threads = Threads::start(Some(count)).expect("threads");
            let has_ended = (0..PATIENCE.as_secs()).any(|_| {
                let (is_running, ended) = mpsc::channel();
                threads.block_on(RealWorld::new().offload(Box::new(|| {
                    UNTIL_THE_END.with_borrow_mut(|held| held.push(is_running))
                })));
                ended.recv_timeout(Duration::from_secs(1))
                    == Err(mpsc::RecvTimeoutError::Disconnected)
            });
            assert!(has_ended, "with {count} workers");
            threads.stop(PATIENCE);
        }
    }

    #[test]
    fn a_connection_goes_to_the_worker_that_has_the_fewest() {
        let threads = Threads::start(Some(3)).expect("threads");
        let (workers, (tell, told)) = (threads.workers(), mpsc::channel());
        let open = || {
            let (tell, (close, closed)) = (tell.clone(), oneshot::channel::<()>());
            workers.serve(async move {
                tell.send(thread::current().id()).expect("the test waits");
                let _ = closed.await;
            });
            (told.recv().expect("it is served"), close)
        };

        let [first, second, third, fourth] = [(); 4].map(|()| open());
        assert!(
            first.0 != second.0 && second.0 != third.0 && third.0 != first.0 && fourth.0 == first.0
        );
        drop(third.1);

        // Its task has ended when a later one of that worker runs.
        threads.block_on(futures_util::future::join_all(
            workers.on_each(tokio::task::yield_now),
        ));
        assert_eq!(open().0, third.0);
        threads.stop(PATIENCE);
    }

    #[test]
    fn a_socket_moves_to_the_worker_that_uses_it_and_no_longer_needs_the_runtime_that_made_it() {
        let (first, second) = (
            Threads::start(Some(2)).expect("threads"),
            Threads::start(Some(2)).expect("threads"),
        );
        let (mut near, mut far) = first.block_on(async {
            let world = RealWorld::new();
            let mut listener = world
                .listen(([127, 0, 0, 1], 0).into())
                .await
                .expect("a port");
            let near = world.connect(listener.address()).await.expect("a listener");
            (
                near,
                poll_fn(|cx| listener.poll_accept(cx))
                    .await
                    .expect("a connection")
                    .0,
            )
        });

        let ((tell, told), (go_on, may_go_on)) = (mpsc::channel(), oneshot::channel::<()>());
        second.workers().serve(async move {
            while let Ok(byte) = far.read_u8().await {
                far.write_u8(byte + 1).await.expect("it is open");
            }
        });

        second.workers().serve(async move {
            let mut ask = async |byte| {
                near.write_u8(byte).await.expect("it is open");
                tell.send(near.read_u8().await.ok())
                    .expect("the test waits");
            };

            ask(1).await;
            let _ = may_go_on.await;
            ask(5).await;
        });

        assert_eq!(told.recv_timeout(PATIENCE), Ok(Some(2)));
        first.stop(PATIENCE);
        drop(go_on);
        assert_eq!(told.recv_timeout(PATIENCE), Ok(Some(6)));
        second.stop(PATIENCE);
    }
}
