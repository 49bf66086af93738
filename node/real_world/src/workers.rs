//! The threads that serve callers' connections. Each has a runtime of its own, so that a request
//! wakes no other thread.
//!
//! Connection pools belong to the node. A worker takes its own idle connections first. A connection
//! that it takes from another worker moves to its runtime (`stream.rs`).

use futures_util::FutureExt as _;
use std::{
    cell::Cell,
    num::NonZeroUsize,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};
use tokio::{runtime::Handle, task::JoinHandle};

thread_local!(static OWN: Cell<Option<WorkerId>> = const { Cell::new(None) });

/// Identifies a worker thread within the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct WorkerId(NonZeroUsize);

/// The worker threads of a node. Without any, as with `workers = 1` and in tests, connections are
/// served by the runtime that has accepted them.
#[derive(Clone, Default, Debug)]
pub struct WorkerSet(Arc<[Worker]>);

#[derive(Debug)]
struct Worker {
    runtime: Handle,
    connections: Arc<AtomicUsize>,
}

/// Counts a connection for its worker until it is dropped.
struct Assignment(Arc<AtomicUsize>);

/// Returns the id of the worker that runs on this thread. `None` on other threads.
#[inline]
pub(super) fn own_worker() -> Option<WorkerId> {
    OWN.get()
}

/// Makes the calling thread a worker. Sockets that it uses move to its runtime.
pub(crate) fn become_worker() {
    static COUNT: AtomicUsize = AtomicUsize::new(0);

    OWN.set(Some(WorkerId(
        NonZeroUsize::MIN.saturating_add(COUNT.fetch_add(1, Relaxed)),
    )));

    // Before other threads take theirs, so that workers have different ones.
    cluster::per_worker::own_slot();
}

impl WorkerSet {
    pub fn new(runtimes: impl Iterator<Item = Handle>) -> Self {
        Self(
            runtimes
                .map(|runtime| Worker {
                    runtime,
                    connections: Arc::default(),
                })
                .collect(),
        )
    }

    /// Assigns a connection to the worker with the fewest connections. The connection stays on that
    /// worker.
    pub fn serve(&self, connection: impl Future<Output = ()> + Send + 'static) {
        let Some(worker) = self
            .0
            .iter()
            .min_by_key(|worker| worker.connections.load(Relaxed))
        else {
            return drop(tokio::spawn(connection));
        };

        worker.connections.fetch_add(1, Relaxed);
        let assignment = Assignment(worker.connections.clone());

        // An `async` block around the connection would have room for it twice.
        worker
            .runtime
            .spawn(connection.map(move |()| drop(assignment)));
    }

    /// Starts a task on each worker; none if there are no workers.
    pub fn on_each<F>(&self, task: impl Fn() -> F) -> Vec<JoinHandle<F::Output>>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.0
            .iter()
            .map(|worker| worker.runtime.spawn(task()))
            .collect()
    }
}

impl Drop for Assignment {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
