//! Maintenance of a pool, which its actor runs about once a second: it counts connections, closes
//! idle ones and opens some in advance. Requests use none of this.

use super::{PooledH2, Retirement, TICK, Upstream, lock};
use crate::upstream::{
    connect::{ConnectionPurpose, DialedConnection},
    h1::UpstreamH1,
    h2::STREAMS_MAX,
};
use actors::pool_controller::{PoolObservation, ReapCriteria};
use cluster::World;
use config::PoolPolicy;
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Waker},
    time::{Duration, Instant},
};

impl Upstream {
    pub fn policy(&self) -> PoolPolicy {
        let policy = *lock(&self.policy);
        match *lock(&self.retired) {
            Some(Retirement { within, .. }) => PoolPolicy {
                drain: within,
                ..policy
            },
            None => policy,
        }
    }

    /// How long requests in flight may go on once the endpoint is retired, by the current policy.
    pub fn drain_time(&self) -> Duration {
        lock(&self.policy).drain
    }

    /// Applies the pool settings of a new configuration. Connections stay open.
    pub fn reconfigure(&self, policy: PoolPolicy) {
        *lock(&self.policy) = policy;
        self.bounds.set(&policy);
    }

    /// Retires the endpoint: returned connections are closed, and requests in flight may go on for
    /// `within`.
    pub fn retire(&self, now: Instant, within: Duration) {
        let mut retired = lock(&self.retired);
        let Retirement {
            since,
            within: before,
        } = *retired.get_or_insert(Retirement { since: now, within });

        // An endpoint may be retired twice: first its address disappears, then its service. The
        // shorter time applies.
        let within = before.min(now.saturating_duration_since(since) + within);
        *retired = Some(Retirement { since, within });
        drop(retired);
        self.is_retired.store(true, Relaxed);
    }

    /// Undoes [`Upstream::retire`].
    pub fn reinstate(&self) {
        *lock(&self.retired) = None;
        self.is_retired.store(false, Relaxed);
    }

    pub fn retired_at(&self) -> Option<Instant> {
        lock(&self.retired).map(|retirement| retirement.since)
    }

    pub fn pool_counts(&self) -> PoolObservation {
        let connections = lock(&self.h2_connections);
        let unused = connections
            .iter()
            .filter(|pooled| pooled.connection.streams() == 0)
            .count();
        drop(connections);

        PoolObservation {
            open: self.open_connections(),
            idle: self.idle.load(Relaxed) + unused,
            in_flight: self.load.in_flight() as usize,
            waiting: self.counts.waiting.load(Relaxed),
            streams: if self.prefers_h2() { STREAMS_MAX } else { 1 },
            requests: self.load.picks(),
            lost: self.lost_connections.load(Relaxed),
        }
    }

    /// Closes idle connections that match `reap`, that the endpoint is about to close, or that it
    /// has closed. The oldest are first in their list.
    pub fn close_idle(&self, mut reap: ReapCriteria) {
        let now = self.tick.load(Relaxed);
        let mut cx = Context::from_waker(Waker::noop());
        for list in self.idle_lists.all() {
            // Dropped after the lock is released: closing takes a system call for each connection.
            let mut closed = Vec::new();
            let mut list = lock(list);
            let mut index = 0;
            while let Some(connection) = list.get_mut(index) {
                let [idle, age] =
                    [connection.idle_since, connection.opened_at].map(|since| elapsed(now, since));
                if reap.should_close(idle, age)
                    || connection.is_closing(now)
                    || !connection.is_alive(&mut cx)
                {
                    self.idle.fetch_sub(1, Relaxed);
                    closed.push(list.remove(index));
                } else {
                    index += 1;
                }
            }

            drop(list);
        }

        // An HTTP/2 connection that is removed here gets no new streams, and closes after its last
        // one.
        lock(&self.h2_connections).retain_mut(
            |PooledH2 {
                 connection,
                 opened,
                 used,
                 ..
             }| {
                if connection.streams() > 0 {
                    *used = now;
                }
                connection.is_open()
                    && !reap.should_close(elapsed(now, *used), elapsed(now, *opened))
            },
        );
    }

    /// Opens a connection for the pool before a request needs it, unless the endpoint gets a PROXY
    /// header. Returns `false` if connecting failed or the pool is full.
    pub async fn open_idle(&self, world: &Arc<dyn World>, within: Duration) -> bool {
        // No caller could use a connection whose PROXY header is written already.
        if self.target.proxy_protocol.is_some() {
            return true;
        }
        let Some(permit) = self.permit() else {
            return false;
        };

        let Ok(DialedConnection { stream, is_h2 }) = self
            .dial(&**world, ConnectionPurpose::Requests, within)
            .await
        else {
            return false;
        };

        self.speaks_h2.store(is_h2, Relaxed);
        if is_h2 {
            return tokio::time::timeout(within, self.add_h2(stream, permit, None, world))
                .await
                .is_ok_and(|added| added.is_ok());
        }

        self.give_back(UpstreamH1::open(stream, permit, self.tick.load(Relaxed)));
        true
    }

    /// Closes all connections, including those with requests in flight.
    pub fn close_all(&self) {
        self.counts.close_all();
        for list in self.idle_lists.all() {
            let closed = std::mem::take(&mut *lock(list));
            self.idle.fetch_sub(closed.len(), Relaxed);
        }
        lock(&self.h2_connections).clear();
    }
}

/// Returns the time between the ticks `since` and `now`.
fn elapsed(now: u32, since: u32) -> Duration {
    TICK * now.wrapping_sub(since)
}
