//! Refuses a change that gives a message queue's name to another configuration document while this
//! member has messages under that name.

use crate::Documents;
use config::{GatewayConfig, QueueStore, is_among};
use outbound::redis::RedisQueue;
use queues::Queue;
use std::sync::Arc;

impl Documents {
    pub(super) async fn check_queue_owners(
        &self,
        draft: &GatewayConfig,
        changed: &[Arc<str>],
    ) -> Result<(), String> {
        for queue in self.node.queues.all() {
            let mut configs = draft.queues.iter().map(|proposed| &proposed.config);
            if let Some(config) = configs.find(|config| config.name == queue.name)
                && let Some(document) = config.place.document()
                && is_among(changed, document)
            {
                self.check_new_owner(&queue, &config.store, document)
                    .await?;
            }
        }

        Ok(())
    }

    /// Fails if `queue` has messages that belong to another document than `document`.
    async fn check_new_owner(
        &self,
        queue: &Arc<Queue>,
        store: &QueueStore,
        document: &str,
    ) -> Result<(), String> {
        if queue.has_files() && !queue.status().is_open {
            // The status has the owner and the counts only once the files are open. An error is
            // ignored, because no message is delivered from files that cannot be read.
            let _ = queue.with_files(|_| Ok(())).await;
        }

        let name = &queue.name;
        let status = queue.status().clone();
        let Some(owner) = status.owner.filter(|owner| **owner != *document) else {
            return Ok(());
        };

        let mut left = status.waiting + status.dead;
        if matches!(store, QueueStore::Redis { .. }) {
            let stream = RedisQueue {
                store: &self.node.outbound.redis_queues,
                queue,
                world: &*self.world,
            };
            let (waiting, dead) = stream.counts().await.map_err(|why| {
                format!(
                    "cannot check whether queue `{name}` still holds messages from `{owner}` in \
                     Redis: {why}"
                )
            })?;
            left += waiting + dead;
        }

        if left > 0 {
            return Err(format!(
                "queue `{name}` still holds {left} messages from document `{owner}`; choose a \
                 different name, or deliver or discard those messages first"
            ));
        }

        Ok(())
    }
}
