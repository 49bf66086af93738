//! Moves a queue's messages to another queue, or to the same queue's new storage backend.
//!
//! The destination confirms each message before the source removes it, so a failure in between
//! causes a duplicate delivery, never a loss.

use crate::request::{
    act::enqueue::{self, NewMessage},
    environment::RequestEnvironment,
    rejection::Rejection,
};
use api::queues::QueueOrderResult;
use cluster::BoxFuture;
use config::{QueueConfig, QueueStore};
use membership::member_api::QueueCommands;
use outbound::redis::RedisQueue;
use queues::{
    BrokerMessage, JobCount, Message, MessageId, Position, Queue, QueueAction, QueueCommand,
    QueueRefusal, QueueStatus,
};
use serde_json::{Value, json};
use std::{io, sync::Arc};

/// Why a move has stopped. The messages that were moved until then stay in the destination.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error("queue `{name}` not found in the node's configuration")]
    NoQueue { name: String },
    #[error("queue `{queue}` is still delivering messages; pause it first")]
    NotPaused { queue: Arc<str> },
    #[error(transparent)]
    Files(#[from] io::Error),
    #[error("{why}")]
    Redis { why: String },
    #[error(
        "message {id} would lose its caller identity; add the old queue's `secret` to queue \
         `{queue}`"
    )]
    LosesCaller { id: MessageId, queue: Arc<str> },
    #[error(
        "cannot move messages to queue `{queue}`: its files still hold messages that belong to \
         another configuration document"
    )]
    OtherDocument { queue: Arc<str> },
    #[error("queue `{queue}` is full; discard its dead letters, or increase its `size`")]
    Full { queue: Arc<str> },
    #[error(
        "cannot move dead letters to a broker; replay them and retry the move, or discard them"
    )]
    DeadLetters,
    #[error("queue `{queue}` did not accept message {id}: {}", Rejection::Queue(*refusal).title())]
    NotTaken {
        id: MessageId,
        queue: Arc<str>,
        refusal: QueueRefusal,
    },
}

impl QueueCommands for RequestEnvironment {
    fn carry_out(self: Arc<Self>, command: QueueCommand) -> BoxFuture<'static, Value> {
        Box::pin(async move {
            let QueueAction::Move(to) = &command.action else {
                let replayed =
                    (command.action == QueueAction::Replay).then(|| command.queue.clone());
                let result = self.queues.carry_out(command).await;
                if let Some(queue) = replayed
                    && result["running"] != true
                    && let Err(error) = self.return_to_broker(&queue).await
                {
                    return json!(QueueOrderResult::failed(error));
                }
                return result;
            };
            let Some(from) = self.queues.get(&command.queue) else {
                return Value::Null;
            };

            let to = to.clone();
            let source = from.clone();
            let result = from
                .jobs
                .run(command.job, |count| async move {
                    self.move_files(&source, &to, &count)
                        .await
                        .map_err(|error| error.to_string())
                })
                .await;
            json!(result)
        })
    }
}

impl RequestEnvironment {
    fn queue_config(&self, name: &str) -> Result<Arc<QueueConfig>, MoveError> {
        self.snapshot
            .load()
            .queue(name)
            .map(|live| live.config.clone())
            .ok_or_else(|| MoveError::NoQueue { name: name.into() })
    }

    /// Sends the replayed dead letters in the files of a queue back to its broker.
    async fn return_to_broker(&self, name: &str) -> Result<(), MoveError> {
        let (Ok(config), Some(queue)) = (self.queue_config(name), self.queues.get(name)) else {
            return Ok(());
        };
        if !queue.keeps_dead_letters_of(&config) {
            return Ok(());
        }

        let is_dead = false;
        self.move_batches_of_files(&queue, is_dead, &config, &JobCount::default())
            .await
    }

    /// Moves the messages and dead letters in the files of the queue `from` to the queue `to`.
    async fn move_files(
        &self,
        from: &Arc<Queue>,
        to: &str,
        count: &JobCount,
    ) -> Result<(), MoveError> {
        if !from.has_files() {
            return Ok(());
        }

        // Opening the files brings the counts in the status up to date.
        from.with_files(|_| Ok(())).await?;

        let QueueStatus {
            waiting,
            dead,
            is_paused,
            ..
        } = *from.status();
        if waiting + dead == 0 {
            return Ok(());
        }

        let to = self.queue_config(to)?;

        // The files stay when their queue is removed from the configuration, or changed to use a
        // broker.
        let is_still_configured_for_disk = self
            .queue_config(&from.name)
            .is_ok_and(|config| !config.store.is_broker());

        // The files are the destination already.
        if is_still_configured_for_disk && to.name == from.name {
            return Ok(());
        }

        // Such a queue goes on delivering from its files, so a message could be delivered both from
        // here and from the destination.
        if is_still_configured_for_disk && !is_paused {
            return Err(MoveError::NotPaused {
                queue: from.name.clone(),
            });
        }

        // First the waiting messages, then the dead letters.
        for is_dead in [false, true] {
            self.move_batches_of_files(from, is_dead, &to, count)
                .await?;
        }

        Ok(())
    }

    /// Moves either the waiting messages or the dead letters that the files of `from` have now.
    async fn move_batches_of_files(
        &self,
        from: &Arc<Queue>,
        is_dead: bool,
        to: &QueueConfig,
        count: &JobCount,
    ) -> Result<(), MoveError> {
        let mut at = Position::default();
        let end = from.with_files(move |files| Ok(files.end(is_dead))).await?;
        while at < end {
            // Reads the next batch, and leaves it in the files until the destination has it.
            let (batch, next) = from
                .with_files(move |files| files.look(is_dead, at))
                .await?;
            let (mut positions, messages): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let (stored, result) = self.store_batch(messages, is_dead, to).await;

            // `hand_over` removes from the source what the destination has confirmed, even if the
            // rest of the batch has failed.
            positions.truncate(stored);
            from.with_files(move |files| files.hand_over(is_dead, &positions))
                .await?;
            count.add(stored as u64);
            from.changed.notify_one();
            result?;

            let has_progressed = next > at;
            if !has_progressed {
                break;
            }
            at = next;
        }

        Ok(())
    }

    /// Moves the messages that are left in Redis under the name of the queue `from` to the queue
    /// `to`.
    pub async fn move_stream(
        &self,
        from: &Queue,
        to: &str,
        count: &JobCount,
    ) -> Result<(), MoveError> {
        let to = self.queue_config(to)?;
        let stream = RedisQueue {
            store: &self.redis_queues,
            queue: from,
            world: &*self.world,
        };

        // Only as many are moved as are there now, so that the move ends even if more arrive.
        let (waiting, dead) = stream.counts().await.map_err(redis_error)?;
        for (is_dead, total) in [(false, waiting), (true, dead)] {
            self.move_batches_of_stream(&stream, is_dead, total, &to, count)
                .await?;
        }

        Ok(())
    }

    /// Moves either waiting messages or dead letters out of a Redis stream, until `total` of them
    /// are moved or none is left.
    async fn move_batches_of_stream(
        &self,
        stream: &RedisQueue<'_>,
        is_dead: bool,
        total: u64,
        to: &QueueConfig,
        count: &JobCount,
    ) -> Result<(), MoveError> {
        let until = count.get() + total;
        while count.get() < until {
            let batch = stream.first_entries(is_dead).await.map_err(redis_error)?;
            if batch.is_empty() {
                break;
            }

            let mut entry_ids = Vec::new();
            let mut messages = Vec::new();
            for (entry_id, failure, message) in batch {
                let message = self.read_with_caller(message, to)?;
                entry_ids.push(entry_id);
                messages.push(Message { failure, ..message });
            }

            let (stored, result) = self.store_batch(messages, is_dead, to).await;
            stream
                .delete(is_dead, &entry_ids[..stored])
                .await
                .map_err(redis_error)?;
            count.add(stored as u64);
            result?;
        }

        Ok(())
    }

    /// Reads a broker's message for the queue `to`. Fails if its signature matches no secret of
    /// that queue, because it would then be delivered without its caller.
    fn read_with_caller(
        &self,
        message: BrokerMessage,
        to: &QueueConfig,
    ) -> Result<Message, MoveError> {
        let (message, is_forged) = self.read_broker_message(message, to);
        if is_forged {
            return Err(MoveError::LosesCaller {
                id: message.envelope.id,
                queue: to.name.clone(),
            });
        }

        Ok(message)
    }

    /// Stores messages in the queue `to`. Returns how many it has confirmed, and the error if not
    /// all.
    async fn store_batch(
        &self,
        messages: Vec<Message>,
        is_dead: bool,
        to: &QueueConfig,
    ) -> (usize, Result<(), MoveError>) {
        let queue = self.queues.get_or_add(&to.name);
        let all = messages.len();
        if all == 0 {
            return (0, Ok(()));
        }

        if let QueueStore::Disk { size } = to.store {
            let result = store_on_disk(messages, is_dead, &queue, to, size.0).await;
            queue.changed.notify_one();
            let stored = if result.is_ok() { all } else { 0 };
            return (stored, result);
        }

        if is_dead {
            return (0, Err(MoveError::DeadLetters));
        }

        // One after the other, so that they keep their order.
        for (stored, mut message) in messages.into_iter().enumerate() {
            let id = message.envelope.id;
            let group = message
                .envelope
                .group
                .map(|hash| format!("{hash:016x}").into_bytes());

            // Without a fingerprint, the destination does not drop the message as a repeated
            // request.
            message.envelope.fingerprint = None;

            let new = NewMessage { message, group };
            if let Err(refusal) = enqueue::store_message(new, &queue, to, self).await {
                let queue = to.name.clone();
                return (stored, Err(MoveError::NotTaken { id, queue, refusal }));
            }
        }

        (all, Ok(()))
    }
}

fn redis_error(why: String) -> MoveError {
    MoveError::Redis { why }
}

/// Stores all of the messages in the files of `queue`, or none.
pub(super) async fn store_on_disk(
    messages: Vec<Message>,
    is_dead: bool,
    queue: &Arc<Queue>,
    config: &QueueConfig,
    size_max: u64,
) -> Result<(), MoveError> {
    // A queue's files belong to the configuration document that defines it. Another document may
    // have left messages under the same name, and these must not be mixed with them.
    let owns_files = queue.claim(config).await?;
    if !owns_files {
        return Err(MoveError::OtherDocument {
            queue: config.name.clone(),
        });
    }

    // `take_over` appends the messages, unless the files would then exceed `size_max`.
    let has_room = queue
        .with_files(move |files| files.take_over(is_dead, &messages, size_max))
        .await?;
    if !has_room {
        return Err(MoveError::Full {
            queue: config.name.clone(),
        });
    }

    Ok(())
}
