//! The queues of a node. `data_plane` fills them in `request/act/enqueue.rs`, and its
//! `request/delivery.rs` empties them.
//!
//! `segment` defines the file format, `log` manages a sequence of such files, `files` holds all
//! files of one queue, and `queue` shares them among tasks. `counters` counts messages by outcome. A
//! queue in a broker has a `broker_link` instead of files for its waiting messages. For both kinds
//! of queue, `schedule` decides which message is delivered when.
//!
//! It needs only a `World` and its disk. `amqp` and `outbound::redis` speak to the brokers.

mod broker_link;
mod broker_message;
mod commands;
mod counters;
mod files;
mod jobs;
mod log;
mod message;
mod moves;
mod queue;
mod recent_ids;
mod request_states;
mod schedule;
mod segment;
#[cfg(test)]
mod tests;

pub use broker_link::Outgoing;
pub use broker_message::{BrokerMessage, MessageReader, SigningKeys};
pub use commands::{DeadLetterCommand, QueueAction, QueueCommand};
pub use commands::{LISTED_MAX, describe_dead};
pub use files::{Progress, QueueRefusal, Stored};
pub use jobs::JobCount;
pub use log::{Chunk, Position};
pub use message::{Envelope, Message, MessageId};
pub use queue::{BrokerStatus, DeliveryStatus};
pub use queue::{Queue, QueueStatus};
pub use request_states::RequestState;
pub use schedule::{Entry, Outcome, Schedule};

pub use counters::DIRECTORY as BOOKS_DIRECTORY;

use cluster::{World, lock, offload};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use telemetry::Telemetry;
use tokio::sync::Semaphore;

/// How many requests for the status of a queued request may be querying other nodes at the same
/// time.
const QUESTIONS_MAX: usize = 256;

/// The most bytes that the queued messages being delivered may take of the node's memory for
/// bodies. A larger message is delivered alone.
pub const DELIVERED_BYTES_MAX: usize = 64 << 20;

/// The directory of the queues' files, within `state_dir`.
pub const DIRECTORY: &str = "queues";

/// The queues that are or were in the node's configuration. A queue that is removed keeps its
/// files.
pub struct Queues {
    world: Arc<dyn World>,
    telemetry: Arc<Telemetry>,
    directory: Option<PathBuf>,
    by_name: Mutex<BTreeMap<Arc<str>, Arc<Queue>>>,
    has_listed: AtomicBool,
    pub questions: Semaphore,
    pub delivered_bytes: Arc<Semaphore>,
}

impl Queues {
    pub fn new(world: Arc<dyn World>, telemetry: Arc<Telemetry>, state_dir: Option<&Path>) -> Self {
        let directory = state_dir.map(|directory| directory.join(DIRECTORY));
        let questions = Semaphore::new(QUESTIONS_MAX);
        let delivered_bytes = Arc::new(Semaphore::new(DELIVERED_BYTES_MAX));
        Self {
            world,
            telemetry,
            directory,
            by_name: Mutex::default(),
            has_listed: AtomicBool::new(false),
            questions,
            delivered_bytes,
        }
    }

    fn by_name(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Arc<Queue>>> {
        lock(&self.by_name)
    }

    pub fn get_or_add(&self, name: &Arc<str>) -> Arc<Queue> {
        let new = || {
            Arc::new(Queue::new(
                name.clone(),
                self.directory.clone(),
                self.world.clone(),
                self.telemetry.clone(),
            ))
        };

        self.by_name()
            .entry(name.clone())
            .or_insert_with(new)
            .clone()
    }

    pub fn all(&self) -> Vec<Arc<Queue>> {
        self.by_name().values().cloned().collect()
    }

    pub fn get(&self, name: &str) -> Option<Arc<Queue>> {
        self.by_name().get(name).cloned()
    }

    /// Adds the queues that have files or message counters on disk from an earlier run. A directory
    /// that cannot be read is logged.
    pub async fn add_stored(&self) {
        let (Some(directory), disk) = (self.directory.clone(), self.world.disk()) else {
            return;
        };

        let list = move || {
            [counters::directory_of(&directory), directory].map(|it| {
                disk.list(&it)
                    .or_else(cluster::unless_missing)
                    .map_err(|error| (it, error))
            })
        };

        match offload(&*self.world, list).await {
            [Ok(counters), Ok(files)] => {
                let locks = files
                    .iter()
                    .filter(|path| path.extension().is_some_and(|ending| ending == files::LOCK));
                let names = locks
                    .filter_map(|path| path.file_stem())
                    .chain(counters.iter().filter_map(|path| path.file_name()));
                for name in names.filter_map(|name| name.to_str()) {
                    self.get_or_add(&name.into());
                }
                self.has_listed.store(true, Relaxed);
            }
            [Err((directory, error)), _] | [_, Err((directory, error))] => {
                cluster::log!(
                    self.world.log(),
                    Error,
                    Queues,
                    "cannot read {}: {error}; messages may be missing",
                    directory.display()
                );
            }
        }
    }

    /// Whether [`Self::add_stored`] has found the queues that earlier runs left on disk. Always
    /// true on a node without a `state_dir`.
    pub fn has_listed(&self) -> bool {
        self.directory.is_none() || self.has_listed.load(Relaxed)
    }

    /// Runs an operator's command on a queue. The result is null if this node has no such queue,
    /// and has `error` if the command failed.
    pub async fn carry_out(&self, order: QueueCommand) -> Value {
        let Some(queue) = self.get(&order.queue) else {
            return Value::Null;
        };
        order.carry_out(queue).await
    }
}
