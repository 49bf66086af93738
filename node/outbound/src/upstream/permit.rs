//! Permits for connections to one endpoint. They bound the number of open connections, and carry a
//! signal that closes all of them.

use cluster::lock;
use futures_util::task::AtomicWaker;
use std::{
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{
            AtomicBool, AtomicUsize,
            Ordering::{Acquire, Relaxed, Release, SeqCst},
            fence,
        },
    },
    task::{Context, Poll},
};
use tokio::sync::Notify;

/// The connection counts of one pool. They are shared with every permit, so that a connection may
/// outlive its upstream.
#[derive(Default)]
pub(super) struct PoolState {
    pub(super) open: AtomicUsize,
    /// How many of the open connections carry a tunnel, or a response that may never end.
    pub(super) streaming: AtomicUsize,
    pub(super) waiting: AtomicUsize,
    pub(super) freed: Notify,
    /// The number of concurrent streams that the endpoint last allowed on an HTTP/2 connection; 0
    /// before it has sent its settings.
    pub(super) streams: AtomicUsize,
    /// The signals by which the pool's open connections can be closed. The list may still have
    /// entries of closed connections.
    close_signals: Mutex<Vec<Weak<CloseSignal>>>,
}

/// A slot in a pool's connection limit. An upstream connection holds it for as long as it is open.
pub struct UpstreamPermit {
    counts: Arc<PoolState>,
    close_signal: Arc<CloseSignal>,
    is_streaming: bool,
}

/// Tells the task that polls a connection to close it.
#[derive(Default)]
struct CloseSignal {
    is_set: AtomicBool,
    waker: AtomicWaker,
}

impl PoolState {
    /// Returns a permit if fewer than `max` are in use.
    pub(super) fn acquire(self: &Arc<Self>, max: usize) -> Option<UpstreamPermit> {
        self.open
            .try_update(Relaxed, Relaxed, |open| (open < max).then_some(open + 1))
            .ok()?;
        let signal = Arc::new(CloseSignal::default());
        let mut signals = self.close_signals();

        // Signals of closed connections are removed in batches, which is cheaper than a search for
        // each.
        if signals.len() > 2 * self.open.load(Relaxed) {
            signals.retain(|signal| signal.strong_count() > 0);
        }

        signals.push(Arc::downgrade(&signal));
        drop(signals);

        Some(UpstreamPermit {
            counts: self.clone(),
            close_signal: signal,
            is_streaming: false,
        })
    }

    /// Wakes one waiting request after a connection or a permit has been freed.
    #[inline]
    pub(super) fn notify_freed(&self) {
        // With the fence in `add_waiter`: either the waiter is seen here, or it sees what was
        // freed.
        fence(SeqCst);
        if self.waiting.load(Relaxed) > 0 {
            self.freed.notify_one();
        }
    }

    pub(super) fn add_waiter(&self) {
        self.waiting.fetch_add(1, Relaxed);
        fence(SeqCst);
    }

    /// Closes all connections, including those with requests in flight.
    pub(super) fn close_all(&self) {
        let signals = std::mem::take(&mut *self.close_signals());
        for signal in signals.iter().filter_map(Weak::upgrade) {
            signal.is_set.store(true, Release);
            signal.waker.wake();
        }
    }

    fn close_signals(&self) -> MutexGuard<'_, Vec<Weak<CloseSignal>>> {
        lock(&self.close_signals)
    }
}

impl UpstreamPermit {
    /// Ready once the connection has to close. The task that polls the connection has to check this
    /// before it waits for anything else.
    #[inline]
    pub fn poll_close(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.close_signal.waker.register(cx.waker());
        if self.close_signal.is_set.load(Acquire) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    pub(super) fn begin_stream(&mut self) {
        if !std::mem::replace(&mut self.is_streaming, true) {
            self.counts.streaming.fetch_add(1, Relaxed);
            self.counts.notify_freed();
        }
    }

    #[inline]
    pub(super) fn end_stream(&mut self) {
        if std::mem::take(&mut self.is_streaming) {
            self.counts.streaming.fetch_sub(1, Relaxed);
        }
    }

    /// Forgets the task that last polled the connection. Called when the connection becomes idle.
    #[inline]
    pub(super) fn clear_waker(&self) {
        drop(self.close_signal.waker.take());
    }
}

impl Drop for UpstreamPermit {
    fn drop(&mut self) {
        self.end_stream();
        self.counts.open.fetch_sub(1, Relaxed);
        self.counts.notify_freed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    #[test]
    fn closing_all_affects_open_connections_and_no_later_ones() {
        let counts = Arc::new(PoolState::default());
        let mut cx = Context::from_waker(Waker::noop());
        let first = counts.acquire(2).expect("room");
        let second = counts.acquire(2).expect("room");
        assert!(counts.acquire(2).is_none());

        drop(second);
        assert!(first.poll_close(&mut cx).is_pending());

        counts.close_all();
        assert!(first.poll_close(&mut cx).is_ready());
        assert!(
            counts
                .acquire(2)
                .expect("room")
                .poll_close(&mut cx)
                .is_pending()
        );
    }

    #[test]
    fn the_number_of_stored_signals_is_bounded_by_open_connections() {
        let counts = Arc::new(PoolState::default());
        let _open: Vec<_> = (0..10).map(|_| counts.acquire(20).expect("room")).collect();
        for _ in 0..1_000 {
            drop(counts.acquire(20));
        }

        assert!(
            counts.close_signals().len() <= 23,
            "{}",
            counts.close_signals().len()
        );
    }
}
