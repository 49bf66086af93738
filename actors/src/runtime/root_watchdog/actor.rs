//! A task that starts the root supervisor, and restarts it by the same rules as any child of a
//! supervisor.
//!
//! The node's startup code owns this task. If the root keeps failing, its restart is delayed like
//! that of any other child, and requests keep using the state that actors published last. The delay
//! is shorter than for other children, because without the root no actor is restarted.

use crate::runtime::{
    inspect::ActorSlot,
    logic::actor::ActorEnvironment,
    supervisor::{
        Child, Supervisor, SupervisorEffect, SupervisorHandle, SupervisorOutcome, SupervisorPolicy,
    },
};
use ractor::ActorCell;
use std::{
    future::pending,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::watch, task::JoinHandle};

/// The shortest wait before a root supervisor that keeps failing is restarted.
const DOWN_MIN: Duration = Duration::from_secs(3);
/// The longest wait before a root supervisor that keeps failing is restarted.
const DOWN_MAX: Duration = Duration::from_secs(60);

pub struct RootWatchdog {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl RootWatchdog {
    /// Starts the root and the children in its list.
    pub fn start(environment: ActorEnvironment, root: &Arc<SupervisorHandle>) -> Self {
        let (stop, stopping) = watch::channel(false);
        let child = Child::supervisor(root);
        environment.tree.insert(child.slot());

        let mut supervisor = Supervisor::new(SupervisorPolicy {
            stop_within: child.spec().stop_within,
            down_min: DOWN_MIN,
            down_max: DOWN_MAX,
            ..SupervisorPolicy::default()
        });
        supervisor
            .add(child.spec(), environment.world.now())
            .expect("a new supervisor has room for its first child");

        let task = tokio::spawn(
            WatchdogTask {
                supervisor,
                child,
                environment,
                stopping,
                alive: None,
            }
            .run(),
        );

        Self { stop, task }
    }

    /// Stops all actors in reverse order. Takes at most a few seconds longer than the root's policy
    /// allows. Actors that do not stop by then are abandoned.
    pub async fn stop(mut self) {
        self.stop.send_replace(true);

        // Fails only if the task panicked, and then there is nothing left to stop.
        let _ = (&mut self.task).await;
    }
}

impl Drop for RootWatchdog {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct WatchdogTask {
    supervisor: Supervisor,
    child: Child,
    environment: ActorEnvironment,
    stopping: watch::Receiver<bool>,
    alive: Option<RunningRoot>,
}

/// The running root supervisor. Dropping this value kills it.
struct RunningRoot {
    cell: ActorCell,
    slot: Arc<ActorSlot>,
    ended: JoinHandle<()>,
}

impl Drop for RunningRoot {
    fn drop(&mut self) {
        self.slot.set_kill_reason("watchdog exited");
        self.cell.kill();
    }
}

enum WatchdogEvent {
    Ended,
    Stop,
    Deadline,
}

impl WatchdogTask {
    async fn run(mut self) {
        let mut is_stopping = false;
        loop {
            if self.apply_effects().await.is_some() {
                return;
            }

            let event = self.next(is_stopping).await;
            let now = self.environment.world.now();
            match event {
                WatchdogEvent::Ended => {
                    self.alive = None;
                    let failed = self
                        .child
                        .slot()
                        .force_end(now)
                        .is_none_or(|exit| exit.is_failure());

                    self.supervisor.exited(
                        self.child.id(),
                        failed,
                        self.environment.world.random_u64(),
                        now,
                    );
                }
                WatchdogEvent::Stop => {
                    is_stopping = true;
                    self.supervisor.shut_down(now);
                }
                WatchdogEvent::Deadline => self.supervisor.expire(now),
            }
        }
    }

    async fn apply_effects(&mut self) -> Option<SupervisorOutcome> {
        loop {
            let effects = self.supervisor.take_effects();
            if effects.is_empty() {
                return None;
            }

            for effect in effects {
                match effect {
                    SupervisorEffect::Start(_) => self.start_root().await,
                    SupervisorEffect::Stop(_) => self.child.slot().request_stop(),
                    SupervisorEffect::Kill(_) => {
                        if let Some(root) = &self.alive {
                            root.slot.set_kill_reason("graceful stop timed out");
                            root.cell.kill();
                        }
                    }
                    SupervisorEffect::StateChanged { state, until, .. } => {
                        self.child.slot().set_state(state, until)
                    }
                    SupervisorEffect::Forget(_) => {}
                    SupervisorEffect::Ended(outcome) => return Some(outcome),
                }
            }
        }
    }

    async fn start_root(&mut self) {
        let now = self.environment.world.now();
        let random_bits = self.environment.world.random_u64();
        if self.child.slot().is_occupied() {
            return self
                .supervisor
                .start_postponed(self.child.id(), random_bits, now);
        }

        match self.child.spawn(&self.environment, None).await {
            Ok((cell, ended)) => {
                self.alive = Some(RunningRoot {
                    cell,
                    slot: Arc::clone(self.child.slot()),
                    ended,
                });
                self.supervisor.started(self.child.id(), now);
            }
            Err(_) => {
                self.child.slot().force_end(now);
                self.supervisor
                    .exited(self.child.id(), true, random_bits, now);
            }
        }
    }

    async fn next(&mut self, is_stopping: bool) -> WatchdogEvent {
        let deadline = self
            .supervisor
            .deadline()
            .map(|deadline| self.until(deadline));

        let Self {
            alive, stopping, ..
        } = self;
        let ended = async {
            match alive {
                // An error means that the root's task was aborted, so it has ended, too.
                Some(root) => drop((&mut root.ended).await),
                None => pending().await,
            }
        };

        let stop = async {
            match is_stopping {
                // Fails only if the watchdog was dropped, which also aborts this task.
                false => drop(stopping.wait_for(|stop| *stop).await),
                true => pending().await,
            }
        };

        let sleep = async {
            match deadline {
                Some(wait) => tokio::time::sleep(wait).await,
                None => pending().await,
            }
        };

        tokio::select! {
            biased;
            () = ended => WatchdogEvent::Ended,
            () = stop => WatchdogEvent::Stop,
            () = sleep => WatchdogEvent::Deadline,
        }
    }

    fn until(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.environment.world.now())
    }
}
