//! Makes the requests of `account` routes, at which callers manage their own API keys, take turns
//! at the cluster's stored clients and keys. Working on those blocks a thread, and this way the
//! requests hold at most one.
//!
//! The requests of one account queue up behind each other first, so that an account with many
//! requests delays another account by at most one of them.

use cluster::lock;
use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};
use tokio::sync::{Mutex, OwnedMutexGuard};

#[derive(Default)]
pub(crate) struct AccountTurns {
    /// A lock for each account with a request in progress, by client name. The requests keep it
    /// alive.
    account_queues: std::sync::Mutex<HashMap<Arc<str>, Weak<Mutex<()>>>>,
    /// The lock for which the first request of each account waits.
    shared_queue: Arc<Mutex<()>>,
}

impl AccountTurns {
    /// Waits for the account's turn, which lasts until the guards are dropped.
    pub(crate) async fn take(&self, client: &Arc<str>) -> [OwnedMutexGuard<()>; 2] {
        [
            self.queue_of(client).lock_owned().await,
            self.shared_queue.clone().lock_owned().await,
        ]
    }

    fn queue_of(&self, client: &Arc<str>) -> Arc<Mutex<()>> {
        let mut queues = lock(&self.account_queues);
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = queues
            .get(client)
            .and_then(Weak::upgrade)
            .unwrap_or_default();
        queues.insert(client.clone(), Arc::downgrade(&queue));
        queue
    }
}
