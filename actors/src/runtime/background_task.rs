//! Supervised tasks that run for the whole life of a node, such as gossip or the connections to its
//! peers.
//!
//! A [`BackgroundTask`] holds no state of its own. It works on shared state that outlives it, so
//! that it continues there after a restart. It is not meant to end: if it does, that is a failure,
//! and its supervisor restarts it.

mod actor;

pub use self::actor::child;

use cluster::BoxFuture;
use serde_json::Value;
use std::{sync::Arc, time::Instant};

pub trait BackgroundTask: Send + Sync + 'static {
    /// Runs the task. Returns the reason why it could not continue, in one sentence.
    fn run(self: Arc<Self>) -> BoxFuture<'static, String>;

    /// The state for operators. Must not contain secrets.
    fn inspect(&self, now: Instant) -> Value;
}
