//! Refuses a change that gives a message queue's name to another configuration document while this
//! member has messages under that name.

use super::Documents;
use config::{GatewayConfig, QueueStore, is_among};
use data_plane::outbound::redis::RedisQueue;
use std::sync::Arc;

impl Documents {
    pub(super) async fn check_queue_owners(
        &self,
        draft: &GatewayConfig,
        changed: &[Arc<str>],
    ) -> Result<(), String> {
        for queue in self.node.queues.all() {
            let mut configs = draft.queues.iter().map(|it| &it.config);
            let Some(config) = configs.find(|it| it.name == queue.name) else {
                continue;
            };

            let Some(document) = config
                .place
                .document()
                .filter(|document| is_among(changed, document))
            else {
                continue;
            };

            if queue.has_files() && !queue.status().is_open {
                // Files that cannot be read are not delivered from either.
                let _ = queue.with_files(|_| Ok(())).await;
            }

            let status = queue.status().clone();
            let Some(owner) = status.owner.filter(|owner| **owner != *document) else {
                continue;
            };

            let mut left = status.waiting + status.dead;
            if matches!(config.store, QueueStore::Redis { .. }) {
                let stream = RedisQueue {
                    store: &self.node.outbound.redis_queues,
                    queue: &queue,
                    world: &*self.world,
                };
                left += stream
                    .counts()
                    .await
                    .map(|(waiting, dead)| waiting + dead)
                    .map_err(|why| {
                        format!(
                            "Redis may have messages of `{owner}` in the queue `{}`: {why}",
                            queue.name
                        )
                    })?;
            }

            if left > 0 {
                let way = "choose another name, or let that document deliver or discard them first";
                return Err(format!(
                    "the queue `{}` still has {left} messages of the document `{owner}`; {way}",
                    queue.name
                ));
            }
        }

        Ok(())
    }
}
