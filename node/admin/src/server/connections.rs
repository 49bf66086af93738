//! The open connections of an admin listener, at most [`CONNECTIONS_MAX`].
//!
//! At that limit, a new connection replaces the oldest one that has not sent a valid token. So a
//! caller without a token cannot lock operators out by holding connections.

use cluster::lock;
use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::sync::Notify;

const CONNECTIONS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct AdminConnections(Mutex<VecDeque<Arc<AdminConnection>>>);

#[derive(Default)]
pub(super) struct AdminConnection {
    authenticated: AtomicBool,
    evicted: Notify,
}

impl AdminConnections {
    /// Registers a new admin connection. At the connection limit, it closes the oldest connection
    /// that has not sent a valid token, or returns `None` if all of them have sent one.
    pub(super) fn add(&self) -> Option<Arc<AdminConnection>> {
        let mut connections = self.lock();
        if connections.len() >= CONNECTIONS_MAX {
            let oldest = connections
                .iter()
                .position(|connection| !connection.is_authenticated())?;
            if let Some(oldest) = connections.remove(oldest) {
                oldest.evicted.notify_one();
            }
        }

        let connection = Arc::new(AdminConnection::default());
        connections.push_back(connection.clone());

        Some(connection)
    }

    pub(super) fn remove(&self, connection: &Arc<AdminConnection>) {
        self.lock().retain(|other| !Arc::ptr_eq(other, connection));
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<AdminConnection>>> {
        // A panic cannot leave the list in a broken state, so a poisoned lock is usable.
        lock(&self.0)
    }
}

impl AdminConnection {
    pub(super) fn is_authenticated(&self) -> bool {
        self.authenticated.load(Relaxed)
    }

    /// Records that the connection has sent a valid token.
    pub(super) fn set_authenticated(&self) {
        self.authenticated.store(true, Relaxed);
    }

    /// Waits until this admin connection has to close to make room for a new one.
    pub(super) async fn wait_for_eviction(&self) {
        self.evicted.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn the_oldest_connection_without_a_token_is_closed_first() {
        let connections = AdminConnections::default();
        let open: Vec<_> = (0..CONNECTIONS_MAX)
            .map(|_| connections.add().expect("there is room"))
            .collect();
        let closed = || {
            open.iter()
                .map(|connection| connection.wait_for_eviction().now_or_never().is_some())
                .collect::<Vec<_>>()
        };
        assert!(closed().iter().all(|closed| !closed));

        open[0].set_authenticated();
        assert!(connections.add().is_some());
        assert_eq!(closed().iter().position(|closed| *closed), Some(1));

        connections.remove(&open[1]);
        connections.remove(&open[2]);
        assert!(connections.add().is_some(), "there is room again");
        assert!(closed().iter().all(|closed| !closed));
    }

    #[test]
    fn connections_with_a_token_stay() {
        let connections = AdminConnections::default();
        let open: Vec<_> = (0..CONNECTIONS_MAX)
            .map(|_| connections.add().expect("there is room"))
            .collect();
        for connection in &open {
            connection.set_authenticated();
        }

        assert!(connections.add().is_none());
        connections.remove(&open[0]);
        assert!(connections.add().is_some());
    }
}
