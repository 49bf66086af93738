//! Slows down reading from an endpoint while the node is out of memory.
//!
//! A flow-control window cannot be revoked once it is granted, and the codec buffers all data that
//! arrives within it, even for callers that are not reading. Reading does not stop altogether, so
//! that small responses and health check responses still arrive.

use super::WindowBudget;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::Sleep;

/// While the node is out of memory, a connection pauses for `PAUSE` after reading this many bytes.
const READ_MAX: usize = 8 * 1024;
const PAUSE: Duration = Duration::from_millis(100);

pub struct ReadBrake {
    budget: Arc<WindowBudget>,
    read: usize,
    pause: Option<Pin<Box<Sleep>>>,
}

impl ReadBrake {
    pub fn new(budget: Arc<WindowBudget>) -> Self {
        Self {
            budget,
            read: 0,
            pause: None,
        }
    }

    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        Poll::Ready(())
    }

    pub fn count_read(&mut self, bytes: usize) {
        self.read += bytes;
        if self.read >= READ_MAX {
            self.read = 0;
            self.pause = self
                .budget
                .is_out_of_memory()
                .then(|| Box::pin(tokio::time::sleep(PAUSE)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{future::poll_fn, task::Waker};

    #[tokio::test(start_paused = true)]
    async fn only_a_node_without_memory_pauses_and_only_after_large_reads() {
        let budget = Arc::new(WindowBudget::default());
        let mut brake = ReadBrake::new(budget.clone());
        for (is_out_of_memory, read, pauses) in [
            (false, 1 << 20, false),
            (true, 100, false),
            (true, READ_MAX, true),
        ] {
            budget.set_out_of_memory(is_out_of_memory);
            brake.count_read(read);
            assert_eq!(
                brake
                    .poll_ready(&mut Context::from_waker(Waker::noop()))
                    .is_pending(),
                pauses
            );

            poll_fn(|cx| brake.poll_ready(cx)).await;
        }
    }
}
