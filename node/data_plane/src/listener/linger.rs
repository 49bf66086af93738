//! Limits how long a caller may go on sending a request that has been answered.
//!
//! Many clients read the response only after they have sent the whole request. If the connection or
//! the stream is reset before, they report a broken pipe in place of the refusal. The limits are
//! those of nginx's `lingering_time` and `lingering_timeout`.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{Sleep, sleep};

const TOTAL_MAX: Duration = Duration::from_secs(30);

/// What is left of that time once the node stops, so that no refused caller holds it up.
const REST_AT_STOP: Duration = Duration::from_secs(1);

/// How long a caller may pause within its request.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(5);

pub(super) struct Linger {
    pause_max: Duration,
    pause: Pin<Box<Sleep>>,
    total: Pin<Box<Sleep>>,
}

impl Linger {
    pub(super) fn new(pause_max: Duration) -> Self {
        Self {
            pause_max,
            pause: Box::pin(sleep(pause_max)),
            total: Box::pin(sleep(TOTAL_MAX)),
        }
    }

    /// Calls `discard` until it returns `false` because the caller has no more, or the time is up.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        is_end_awaited: bool,
        mut discard: impl FnMut(&mut Context<'_>) -> Poll<bool>,
    ) -> Poll<()> {
        if is_end_awaited {
            let rest = sleep(REST_AT_STOP);
            if rest.deadline() < self.total.deadline() {
                self.total.set(rest);
            }
        }

        // First, because a caller that never pauses uses up the task's budget for polling.
        if self.total.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }

        while let Poll::Ready(has_more) = discard(cx) {
            if !has_more {
                return Poll::Ready(());
            }
            self.pause.set(sleep(self.pause_max));
        }

        self.pause.as_mut().poll(cx)
    }
}
