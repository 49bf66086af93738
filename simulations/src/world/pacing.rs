//! Limits the bandwidth of one direction of a connection, by making its writer wait.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Sleep, sleep};

/// The most bytes of one write, so that a large write arrives bit by bit.
const SEGMENT: usize = 4 << 10;

/// How far a writer may be ahead of the line. Without this, each small message would wait for a
/// timer.
const AHEAD_MAX: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Pacing {
    /// When the line has carried all that was written.
    busy_until: Duration,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Pacing {
    /// Returns how many bytes may be written, once the line has room.
    pub(super) fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<usize> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
        }
        self.pause = None;
        Poll::Ready(SEGMENT)
    }

    /// Counts a write to a line that carries `bandwidth` bytes per second.
    pub(super) fn charge(&mut self, written: usize, bandwidth: u32, now: Duration) {
        self.busy_until =
            self.busy_until.max(now) + Duration::from_secs(written as u64) / bandwidth;
        self.pause = self
            .busy_until
            .checked_sub(now + AHEAD_MAX)
            .map(|time| Box::pin(sleep(time)));
    }
}
