//! Connection pooling for endpoints that use the PROXY protocol. A connection is reused only for
//! the caller named in its PROXY header, or only for the node's own requests.
//!
//! When the pool is full, an idle connection of another caller is closed to make room.

use super::{PooledConnection, Upstream, WaiterGuard, lock};
use crate::upstream::{
    connect::{ConnectError, ConnectionPurpose, DialedConnection},
    h1::UpstreamH1,
    permit::UpstreamPermit,
    proxy_header::CallerAddresses,
};
use cluster::World;
use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Waker},
    time::Duration,
};
use tls::UpstreamTls;

impl Upstream {
    /// Returns an open upstream connection whose PROXY header named `caller`. `None` as `caller`
    /// stands for the node itself.
    pub fn lease_open_for(&self, caller: Option<CallerAddresses>) -> Option<PooledConnection> {
        let now = self.tick.load(Relaxed);
        let mut connections = lock(&self.h2_connections);
        for pooled in connections
            .iter_mut()
            .filter(|pooled| pooled.caller == caller)
        {
            if pooled.connection.is_open()
                && let Some(stream) = pooled.connection.open_stream()
            {
                pooled.used = now;
                return Some(PooledConnection::H2(stream));
            }
        }

        drop(connections);
        let mut cx = Context::from_waker(Waker::noop());
        while let Some(mut connection) = self.remove_idle(caller) {
            let is_old = now.wrapping_sub(connection.idle_since)
                > self.bounds.idle_ticks.load(Relaxed)
                || connection.is_closing(now);
            if !is_old && connection.is_alive(&mut cx) {
                connection.taken_at = now;
                return Some(PooledConnection::H1(connection));
            }
        }

        None
    }

    /// Opens an upstream connection whose PROXY header names `caller`. If the pool is full of busy
    /// connections, waits for one to become unused.
    pub async fn lease_for(
        &self,
        caller: Option<CallerAddresses>,
        world: &Arc<dyn World>,
        tls: Option<Arc<UpstreamTls>>,
        purpose: ConnectionPurpose,
        within: Duration,
    ) -> Result<PooledConnection, ConnectError> {
        // Otherwise the connections of callers that have gone would keep those of others out of the
        // pool.
        if self.pool_counts().idle >= self.bounds.idle.load(Relaxed) {
            self.close_unused();
        }

        let permit = match self.permit() {
            Some(permit) => permit,
            None => {
                let _waiting = self
                    .load
                    .breaker()
                    .acquire_waiting()
                    .map_err(|_| ConnectError::WaitingFull)?;
                tokio::time::timeout(within, self.make_room())
                    .await
                    .map_err(|_elapsed| ConnectError::PoolFull)?
            }
        };

        let dialed = self
            .target
            .dial_for(caller, &**world, tls.as_deref(), purpose, within)
            .await;
        self.outage.record(&dialed, &**world);

        let DialedConnection { stream, is_h2 } = dialed?;
        if is_h2 {
            return self.add_h2(stream, permit, caller, world).await;
        }

        let mut connection = UpstreamH1::open(stream, permit, self.tick.load(Relaxed));
        connection.caller = caller;

        Ok(PooledConnection::H1(connection))
    }

    async fn make_room(&self) -> UpstreamPermit {
        self.counts.add_waiter();
        let _waiting = WaiterGuard(&self.counts.waiting);

        loop {
            let mut freed = pin!(self.counts.freed.notified());
            freed.as_mut().enable();
            if let Some(permit) = self.permit() {
                return permit;
            }

            // Its permit is freed at once, or by its task.
            self.close_unused();
            freed.await;
        }
    }

    fn remove_idle(&self, caller: Option<CallerAddresses>) -> Option<Box<UpstreamH1>> {
        let found = self.idle_lists.all().find_map(|list| {
            let mut list = lock(list);
            list.iter()
                .rposition(|connection| connection.caller == caller)
                .map(|at| list.remove(at))
        });
        found.inspect(|_| _ = self.idle.fetch_sub(1, Relaxed))
    }

    /// Closes the connection that has been unused for longest, if there is one.
    fn close_unused(&self) {
        let now = self.tick.load(Relaxed);
        let oldest_of = |list| {
            Some((
                now.wrapping_sub(lock::<super::IdleList>(list).first()?.idle_since),
                list,
            ))
        };

        if let Some((_, list)) = self
            .idle_lists
            .all()
            .filter_map(oldest_of)
            .max_by_key(|(idle, _)| *idle)
        {
            let mut list = lock(list);
            let closed = (!list.is_empty()).then(|| list.remove(0));

            // Closing takes a system call.
            drop(list);
            if closed.is_some() {
                self.idle.fetch_sub(1, Relaxed);
                return;
            }
        }

        let mut connections = lock(&self.h2_connections);
        let unused = connections
            .iter()
            .enumerate()
            .filter(|(_, pooled)| pooled.connection.streams() == 0);
        if let Some((at, _)) = unused.max_by_key(|(_, pooled)| now.wrapping_sub(pooled.used)) {
            connections.remove(at);
        }
    }
}
