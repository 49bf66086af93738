//! The interface between an actor's logic and the code that runs it.
//!
//! An actor's logic handles one message after the other in plain functions, which cannot wait. Work
//! that has to wait, such as a probe or a DNS lookup, is passed to the [`ActorContext`] as a task,
//! and its result arrives as a message. A task that panics ends its actor, and an actor that ends
//! aborts its tasks. So no result is lost unnoticed, and none reaches a later incarnation of the
//! actor.
//!
//! `logic/actor.rs` provides the counters, drills, inspection, timer and history of every actor.

pub(super) mod actor;

pub use self::actor::ActorEnvironment;

use crate::runtime::mailbox::ActorMessage;
use cluster::BoxFuture;
use serde_json::Value;
use std::time::Instant;

pub trait ActorLogic: Send + 'static {
    type Message: ActorMessage;

    /// Most tasks that may run at the same time. Each ends with one message.
    const TASKS_MAX: usize = 64;

    fn handle(&mut self, message: Self::Message, context: &mut ActorContext<'_, Self::Message>);

    /// When to call [`ActorLogic::expire`]. Read after every call of the logic.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// Called when the deadline has passed. If the logic does not set a later one, the next call
    /// follows after a millisecond.
    fn expire(&mut self, _turn: &mut ActorContext<'_, Self::Message>) {}

    /// The internal state for operators. Must not contain secrets.
    fn inspect(&self, now: Instant) -> Value;

    /// Called last, after the actor was asked to stop.
    fn stop(&mut self, _now: Instant) {}
}

/// The context of one call of an actor's logic: the time, random numbers, and what the logic wants
/// to happen afterwards.
pub struct ActorContext<'a, M> {
    now: Instant,
    random_u64: &'a dyn Fn() -> u64,
    tasks: Vec<BoxFuture<'static, M>>,
    /// How many more tasks may be added.
    room: usize,
    is_finished: bool,
    failure: Option<String>,
}

/// The actor has as many tasks as it may have. The new one was not started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TaskLimitReached;

impl<'a, M> ActorContext<'a, M> {
    /// A context with room for `room` tasks.
    pub fn new(now: Instant, random_u64: &'a dyn Fn() -> u64, room: usize) -> Self {
        Self {
            now,
            random_u64,
            tasks: Vec::new(),
            room,
            is_finished: false,
            failure: None,
        }
    }

    pub fn now(&self) -> Instant {
        self.now
    }

    pub fn random_u64(&self) -> u64 {
        (self.random_u64)()
    }

    /// Starts a task after this call. Its result arrives as a message, ahead of those from other
    /// senders.
    pub fn spawn(&mut self, task: BoxFuture<'static, M>) -> Result<(), TaskLimitReached> {
        self.room = self.room.checked_sub(1).ok_or(TaskLimitReached)?;
        self.tasks.push(task);
        Ok(())
    }

    /// Ends the actor after this call, without a failure.
    pub fn finish(&mut self) {
        self.is_finished = true;
    }

    /// Ends the actor after this call with a failure. Its supervisor decides about a restart.
    pub fn fail(&mut self, reason: String) {
        self.failure = Some(reason);
    }

    pub fn take_tasks(&mut self) -> Vec<BoxFuture<'static, M>> {
        std::mem::take(&mut self.tasks)
    }

    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }
}
