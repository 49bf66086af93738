//! The queue commands that operators send to each node, such as pause, replay and move.

use crate::{
    Queue,
    files::QueueFiles,
    jobs::JobCount,
    log::Position,
    message::{Message, MessageId},
};
use api::queues::{DeadLetter, QueueOrderResult};
use config::unix_time;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{io, sync::Arc};
use telemetry::request_id::X_REQUEST_ID;

/// The most dead letters that one node lists.
pub const LISTED_MAX: usize = 100;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueueCommand {
    pub queue: String,
    pub action: QueueAction,
    /// The hexadecimal id of the one message that the command applies to, if it is limited to one.
    pub id: Option<String>,
    /// The id under which the command runs as a background job. If set, the reply may say `running`
    /// instead of waiting for the end. Repeating the command with the same id then asks for the
    /// result and starts nothing.
    pub job: Option<u64>,
}

/// For dead letters in a broker. An id limits the command to one of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeadLetterCommand {
    List,
    Take {
        id: Option<MessageId>,
        replays: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueAction {
    Pause,
    Resume,
    ListDead,
    Replay,
    Discard,
    /// Deletes waiting messages.
    Remove,
    /// Gives all messages to the queue with this name.
    Move(String),
    /// Stops reporting the queued messages that the node with this name has left behind.
    Forget(String),
    /// Asks how many of the queue's messages are on the node's disk.
    Count,
    /// Asks for the delivery state of a queued request, and whether the node knows the given hash
    /// (hexadecimal) of its status id and its caller.
    State(String),
}

impl QueueCommand {
    pub fn new(queue: &str, action: QueueAction) -> Self {
        Self {
            queue: queue.into(),
            action,
            id: None,
            job: None,
        }
    }

    pub fn message_id(&self) -> Option<MessageId> {
        self.id
            .as_ref()
            .map(|id| MessageId(u128::from_str_radix(id, 16).unwrap_or_default()))
    }

    /// Returns the command as an operation on dead letters, or `None` if it is not about them.
    pub fn for_dead_letters(&self) -> Option<DeadLetterCommand> {
        match self.action {
            QueueAction::ListDead => Some(DeadLetterCommand::List),
            QueueAction::Replay | QueueAction::Discard => Some(DeadLetterCommand::Take {
                id: self.message_id(),
                replays: self.action == QueueAction::Replay,
            }),
            _ => None,
        }
    }

    /// Runs an operator's queue command, and returns the reply that cluster members exchange: a
    /// [`QueueOrderResult`], except for `Count` and `State`, which have fields of their own.
    pub(super) async fn carry_out(self, queue: Arc<Queue>) -> Value {
        if matches!(
            self.action,
            QueueAction::Replay | QueueAction::Discard | QueueAction::Remove
        ) {
            let job = self.job;
            let own = queue.clone();
            let result = queue
                .jobs
                .run(job, |count| async move {
                    self.take(&own, &count)
                        .await
                        .map_err(|error| error.to_string())
                })
                .await;
            return json!(result);
        }

        self.answer(queue)
            .await
            .unwrap_or_else(|error| json!(QueueOrderResult::failed(error)))
    }

    /// Replays or discards dead letters, or removes waiting messages, in chunks, so that new
    /// messages can be stored in between. Those that arrive meanwhile stay.
    async fn take(self, queue: &Arc<Queue>, count: &JobCount) -> io::Result<()> {
        let id = self.message_id();
        let removes = self.action == QueueAction::Remove;
        let replays = self.action == QueueAction::Replay;
        if !queue.has_files() {
            return Ok(());
        }

        let end = queue
            .with_files(move |files| Ok(files.end(!removes)))
            .await?;
        let mut from = Some(Position::default());
        while let Some(at) = from.filter(|at| *at < end) {
            let taking = move |files: &mut QueueFiles| match removes {
                true => files.remove_waiting((at, end), id),
                false => files.take_dead((at, end), id, replays),
            };

            let (taken, next) = queue.with_files(taking).await?;
            from = Some(next).filter(|next| *next > at);
            count.add(taken);
            queue.changed.notify_one();
        }

        Ok(())
    }

    async fn answer(self, queue: Arc<Queue>) -> io::Result<Value> {
        let id = self.message_id();
        let pauses = self.action == QueueAction::Pause;
        let done = match &self.action {
            QueueAction::State(ticket) => {
                if queue.has_files() && !queue.status().is_open {
                    queue.with_files(|_| Ok(())).await?;
                }

                let states = queue.states();
                let ticket = u128::from_str_radix(ticket, 16).unwrap_or_default();
                return Ok(json!({
                    "has_ticket": states.get(ticket).is_some(),
                    "outcome": id.and_then(|id| states.get(id.0)),
                }));
            }
            QueueAction::Pause | QueueAction::Resume if !queue.has_files() => {
                queue.status().is_paused = pauses;
                Ok(json!({}))
            }
            QueueAction::Pause | QueueAction::Resume => queue
                .with_files(move |files| files.set_paused(pauses))
                .await
                .map(|()| json!({})),
            QueueAction::ListDead if queue.has_files() => {
                list_dead(&queue).await.map(|result| json!(result))
            }
            QueueAction::Count if queue.has_files() => {
                queue
                    .with_files(|files| {
                        Ok(json!({
                            "waiting": files.waiting.counts.waiting,
                            "dead": files.dead.counts.waiting,
                        }))
                    })
                    .await
            }
            _ => Ok(json!({})),
        };

        queue.changed.notify_one();
        done
    }
}

pub fn describe_dead(letter: &Message) -> DeadLetter {
    DeadLetter {
        id: letter.envelope.id.to_string(),
        request_id: letter
            .headers
            .get(&X_REQUEST_ID)
            .and_then(|id| id.to_str().ok())
            .map(String::from),
        stored_ms: unix_time(letter.envelope.stored).as_millis() as u64,
        method: letter.method.to_string(),
        path: letter.target.path().chars().take(200).collect(),
        bytes: letter.body.len(),
        failure: letter.failure.clone(),
    }
}

async fn list_dead(queue: &Arc<Queue>) -> io::Result<QueueOrderResult> {
    let (end, count) = queue
        .with_files(|files| Ok((files.dead.end(), files.dead.counts.waiting)))
        .await?;
    let mut from = Some(Position::default());
    let mut listed = Vec::new();
    while let Some(at) = from.filter(|at| *at < end && listed.len() < LISTED_MAX) {
        let (letters, next) = queue.with_files(move |files| files.look(true, at)).await?;
        listed.extend(
            letters
                .iter()
                .take(LISTED_MAX - listed.len())
                .map(|(_, letter)| describe_dead(letter)),
        );
        from = Some(next).filter(|next| *next > at);
    }

    Ok(QueueOrderResult {
        count: Some(count),
        dead: Some(listed),
        ..QueueOrderResult::default()
    })
}
