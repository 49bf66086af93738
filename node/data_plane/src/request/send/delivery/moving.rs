//! Moves a queue's messages to another queue, or to the same queue's new storage backend.
//!
//! The destination confirms each message before the source removes it, so a failure in between causes a duplicate delivery, never a loss.

use crate::{
    membership::member_pages::QueueOrders,
    outbound::redis::RedisQueue,
    queues::{JobCount, Message, Position, Queue, QueueAction, QueueOrder, QueueStatus},
    request::{answer::enqueue, environment::RequestEnvironment},
};
use cluster::BoxFuture;
use config::{QueueConfig, QueueStore};
use serde_json::{Value, json};
use std::sync::Arc;

impl QueueOrders for RequestEnvironment {
    fn carry_out(self: Arc<Self>, order: QueueOrder) -> BoxFuture<'static, Value> {
        Box::pin(async move {
            let QueueAction::Move(to) = &order.action else { return self.queues.carry_out(order).await };
            let Some(from) = self.queues.get(&order.queue) else { return Value::Null };
            let to = to.clone();
            let source = from.clone();
            let result = from.jobs.run(order.job, |count| async move { self.move_files(&source, &to, &count).await }).await;
            json!(result)
        })
    }
}

impl RequestEnvironment {
    fn target(&self, name: &str) -> Result<Arc<QueueConfig>, String> {
        self.snapshot.load().queue(name).map(|live| live.config.clone()).ok_or_else(|| format!("its configuration has no queue `{name}`"))
    }

    async fn move_files(&self, from: &Arc<Queue>, to: &str, count: &JobCount) -> Result<(), String> {
        let failed = |error: std::io::Error| error.to_string();
        if !from.has_files() {
            return Ok(());
        }
        from.with_files(|_| Ok(())).await.map_err(failed)?;
        let QueueStatus { waiting, dead, is_paused, .. } = *from.status();
        if waiting + dead == 0 {
            return Ok(());
        }
        let to = self.target(to)?;
        let is_on_disk = self.target(&from.name).is_ok_and(|config| !config.store.is_broker());
        if is_on_disk && (to.name == from.name || !is_paused) {
            return if to.name == from.name { Ok(()) } else { Err(format!("it delivers from `{}`; pause that queue first", from.name)) };
        }
        for is_dead in [false, true] {
            let mut at = Position::default();
            let end = from.with_files(move |files| Ok(files.end(is_dead))).await.map_err(failed)?;
            while at < end {
                let (found, next) = from.with_files(move |files| files.look(is_dead, at)).await.map_err(failed)?;
                let (mut positions, messages): (Vec<_>, Vec<_>) = found.into_iter().unzip();
                let (given, result) = self.give(messages, is_dead, &to).await;
                positions.truncate(given);
                from.with_files(move |files| files.hand_over(is_dead, &positions)).await.map_err(failed)?;
                count.add(given as u64);
                from.changed.notify_one();
                result?;
                at = if next > at { next } else { end };
            }
        }
        Ok(())
    }

    /// Moves the messages that are left in Redis under the name of the queue `from` to the queue `to`.
    pub async fn move_stream(&self, from: &Queue, to: &str, count: &JobCount) -> Result<(), String> {
        let to = self.target(to)?;
        let stream = RedisQueue { store: &self.redis_queues, queue: from, world: &*self.world };
        let (waiting, dead) = stream.counts().await?;
        for (is_dead, total) in [(false, waiting), (true, dead)] {
            let until = count.get() + total;
            while count.get() < until {
                let mut entries = Vec::new();
                let mut messages = Vec::new();
                for (entry, failure, message) in stream.first_entries(is_dead).await? {
                    let (message, is_forged) = self.read_of_broker(message, &to);
                    if is_forged {
                        let id = message.envelope.id;
                        return Err(format!("message {id} would lose its caller; add the `secret` of the old queue to `{}`", to.name));
                    }
                    entries.push(entry);
                    messages.push(Message { failure, ..message });
                }
                if entries.is_empty() {
                    break;
                }
                let (given, result) = self.give(messages, is_dead, &to).await;
                stream.delete(is_dead, &entries[..given]).await?;
                count.add(given as u64);
                result?;
            }
        }
        Ok(())
    }

    /// Stores messages in the queue `to`. Returns how many it has confirmed, and the error if not all.
    async fn give(&self, messages: Vec<Message>, is_dead: bool, to: &QueueConfig) -> (usize, Result<(), String>) {
        let queue = self.queues.get_or_add(&to.name);
        let all = messages.len();
        if all == 0 {
            return (0, Ok(()));
        }
        if let QueueStore::Disk { size } = to.store {
            let taking = async {
                let is_own = queue.claim(to).await.map_err(|error| error.to_string())?;
                is_own.then_some(()).ok_or_else(|| format!("`{}` has messages of another document", to.name))?;
                let is_taken = queue.with_files(move |files| files.take_over(is_dead, &messages, size.0)).await;
                is_taken.map_err(|error| error.to_string())?.then_some(()).ok_or_else(|| format!("`{}` is full; raise its `size`", to.name))
            };
            let taken = taking.await;
            queue.changed.notify_one();
            return (if taken.is_ok() { all } else { 0 }, taken);
        }
        if is_dead {
            return (0, Err("dead letters are left, because a broker takes none; replay them and move again, or discard them".into()));
        }
        // One after the other, so that they keep their order.
        for (given, mut message) in messages.into_iter().enumerate() {
            let id = message.envelope.id;
            let group = message.envelope.group.map(|hash| format!("{hash:016x}").into_bytes());
            message.envelope.fingerprint = None;
            if let Err(refusal) = enqueue::store_message((message, None), group.as_deref(), &queue, to, self).await {
                return (
                    given,
                    Err(format!("`{}` has not taken message {id}: {}", to.name, crate::request::Rejection::Queue(refusal).title())),
                );
            }
        }
        (all, Ok(()))
    }
}
