//! Lets only two of the tests that keep a processor busy run at a time: those with Kubernetes, a browser, a broker or much load.

use std::cell::OnceCell;
use tokio::sync::{Semaphore, SemaphorePermit};

static TURNS: Semaphore = Semaphore::const_new(2);

thread_local! {
    /// Each test has a thread of its own, which gives the turn back when it ends.
    static TURN: OnceCell<SemaphorePermit<'static>> = const { OnceCell::new() };
}

/// Waits for a turn, unless this test has one already. The test keeps it until it ends.
pub async fn take_turn() {
    if TURN.with(|turn| turn.get().is_none()) {
        let permit = TURNS.acquire().await.expect("the semaphore is never closed");
        TURN.with(|turn| _ = turn.set(permit));
    }
}
