//! Reports how many messages a configuration change would leave undelivered, in queues that it
//! removes, renames or gives another `type`.

use crate::{ChangeError, Documents, draft::Draft};
use config::{QueueConfig, QueueStore};
use outbound::redis::RedisQueue;
use queues::{Queue, QueueAction, QueueCommand};
use std::sync::Arc;

/// The messages that are stored in a queue.
#[derive(Default)]
struct MessageCounts {
    waiting: u64,
    /// Dead letters: messages whose delivery has been given up.
    dead: u64,
    /// Whether every store that may have messages could be asked.
    is_complete: bool,
}

impl Documents {
    /// Describes the messages that would be left in these queues, in a sentence for each that may
    /// have some. `is_for_cluster` counts the disks of all members, not only this node's.
    pub async fn left_behind(
        &self,
        queues: &[Arc<QueueConfig>],
        is_for_cluster: bool,
    ) -> Vec<String> {
        let mut sentences = Vec::new();
        for config in queues {
            let name = &config.name;
            let queue = self.node.queues.get_or_add(&config.name);
            let (counts, place) = match config.store {
                QueueStore::Disk { .. } => {
                    (self.count_on_disks(name, is_for_cluster).await, "on disk")
                }
                QueueStore::Redis { .. } => (self.count_in_redis(&queue).await, "in Redis"),
                QueueStore::Amqp(_) | QueueStore::Servicebus(_) => {
                    if config.deliver.is_some() {
                        sentences.push(format!(
                            "messages in queue `{name}` will remain undelivered in the broker"
                        ));
                    }
                    continue;
                }
            };

            let MessageCounts {
                waiting,
                dead,
                is_complete,
            } = counts;
            if is_complete && waiting + dead == 0 {
                continue;
            }

            let caveat = if is_complete {
                ""
            } else {
                " (counts may be incomplete)"
            };
            sentences.push(format!(
                "queue `{name}` leaves behind {waiting} waiting messages and {dead} dead letters \
                 {place}{caveat}; move them with `shoal queues move {name} --to QUEUE`"
            ));
        }

        sentences
    }

    /// Extends the error of a failed trial with the messages that its rollback leaves behind. A
    /// queue that the change has added may have accepted messages, which nothing delivers now.
    pub(super) async fn with_stranded_messages(
        &self,
        mut error: ChangeError,
        draft: &Draft,
    ) -> ChangeError {
        if let ChangeError::TakenBack((_, why)) | ChangeError::UnexpectedRefusals((_, why)) =
            &mut error
        {
            // The rollback is a change from the new configuration to the old one.
            let queues = config_reader::abandoned_queues(&draft.new_gateway, &draft.old_gateway);
            for sentence in self.left_behind_in_cluster(&queues).await {
                *why = format!("{why}; after the rollback, {sentence}");
            }
        }

        error
    }

    /// Describes the messages that would be left in these queues on any member.
    pub(super) async fn left_behind_in_cluster(&self, queues: &[Arc<QueueConfig>]) -> Vec<String> {
        let is_for_cluster = true;
        self.left_behind(queues, is_for_cluster).await
    }

    async fn count_on_disks(&self, queue: &str, is_for_cluster: bool) -> MessageCounts {
        let command = QueueCommand::new(queue, QueueAction::Count);
        let mut replies = vec![Ok(self.node.queues.carry_out(command.clone()).await)];
        if let Some(cluster) = &self.node.cluster_node
            && is_for_cluster
        {
            let mut answers = cluster.command_queue(&command).await;
            answers.extend(cluster.gone_members(self.world.now()));
            replies.extend(answers.into_iter().map(|answer| answer.reply));
        }

        let mut counts = MessageCounts {
            is_complete: true,
            ..MessageCounts::default()
        };
        for reply in replies {
            let Ok(reply) = reply else {
                counts.is_complete = false;
                continue;
            };

            counts.waiting += reply["waiting"].as_u64().unwrap_or(0);
            counts.dead += reply["dead"].as_u64().unwrap_or(0);
            counts.is_complete &= reply["error"].is_null();
        }

        counts
    }

    async fn count_in_redis(&self, queue: &Queue) -> MessageCounts {
        let stream = RedisQueue {
            store: &self.node.outbound.redis_queues,
            queue,
            world: &*self.world,
        };

        match stream.counts().await {
            Ok((waiting, dead)) => MessageCounts {
                waiting,
                dead,
                is_complete: true,
            },
            Err(_) => MessageCounts::default(),
        }
    }
}
