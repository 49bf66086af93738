//! Flow-control windows: how much the other side of a connection may send before it has to wait.
//!
//! In one round trip, a sender can send at most one window, so a small window makes a connection
//! with a long round trip slow. Large windows for all streams would allow slow readers to fill the
//! node's memory. So windows start small and double for as long as a stream uses up a whole one
//! within a second. The total growth of all windows of a node is bounded.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

/// The maximum window of a stream, in bytes. 4 MiB allow 80 MB/s at a round trip of 50 ms.
const STREAM_MAX: u32 = 4 * 1024 * 1024;

/// The maximum total growth of all windows of a node, in bytes.
const GROWN_MAX: usize = 256 * 1024 * 1024;

#[derive(Default)]
pub struct WindowBudget {
    taken: AtomicUsize,
    is_frozen: AtomicBool,
    is_out_of_memory: AtomicBool,
}

impl WindowBudget {
    /// Stops or resumes the growth of all HTTP/2 flow-control windows. It is stopped on a node that
    /// is short of memory.
    pub fn set_frozen(&self, is_frozen: bool) {
        self.is_frozen.store(is_frozen, Relaxed);
    }

    /// Records whether the node is out of memory. If it is, HTTP/2 connections are read only
    /// slowly, even within the flow-control windows already granted; see
    /// [`ReadBrake`](super::ReadBrake).
    pub fn set_out_of_memory(&self, is_out_of_memory: bool) {
        self.is_out_of_memory.store(is_out_of_memory, Relaxed);
    }

    pub(super) fn is_out_of_memory(&self) -> bool {
        self.is_out_of_memory.load(Relaxed)
    }
}

/// The flow-control window sizes of one HTTP/2 connection. Dropping this returns their growth to
/// the node's `WindowBudget`.
pub struct FlowControlWindows {
    pub stream: u32,
    pub connection: u32,
    grown: usize,
    budget: Arc<WindowBudget>,
}

impl FlowControlWindows {
    pub fn new(stream: u32, connection: u32, budget: Arc<WindowBudget>) -> Self {
        Self {
            stream,
            connection,
            grown: 0,
            budget,
        }
    }

    /// Doubles the window of each stream, and makes the connection's window large enough for
    /// `streams` of them. Returns false if nothing has changed.
    pub fn grow(&mut self, streams: u32) -> bool {
        let stream = self.stream.saturating_mul(2);
        let connection = self.connection.max(stream.saturating_mul(streams.max(1)));
        let more = (stream - self.stream) as usize + (connection - self.connection) as usize;
        let room = |taken: usize| taken.checked_add(more).filter(|taken| *taken <= GROWN_MAX);
        if stream > STREAM_MAX
            || self.budget.is_frozen.load(Relaxed)
            || self
                .budget
                .taken
                .try_update(Relaxed, Relaxed, room)
                .is_err()
        {
            return false;
        }

        self.grown += more;
        (self.stream, self.connection) = (stream, connection);

        true
    }
}

impl Drop for FlowControlWindows {
    fn drop(&mut self) {
        self.budget.taken.fetch_sub(self.grown, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u32 = 1024;

    #[test]
    fn windows_grow_up_to_their_maximum() {
        let mut windows = FlowControlWindows::new(64 * KIB, 1024 * KIB, Arc::default());
        while windows.grow(2) {}
        assert_eq!(
            (windows.stream, windows.connection),
            (STREAM_MAX, 2 * STREAM_MAX)
        );
    }

    #[test]
    fn connections_share_a_budget_and_return_their_part() {
        let budget = Arc::new(WindowBudget::default());
        let grown = || {
            let mut windows = FlowControlWindows::new(64 * KIB, 1024 * KIB, budget.clone());
            while windows.grow(2) {}
            windows
        };

        let mut all: Vec<FlowControlWindows> = (0..100).map(|_| grown()).collect();
        assert!(budget.taken.load(Relaxed) <= GROWN_MAX);
        assert!(all.last().is_some_and(|last| last.stream < STREAM_MAX));

        all.clear();
        assert_eq!(budget.taken.load(Relaxed), 0);
        assert_eq!(grown().stream, STREAM_MAX);
    }
}
