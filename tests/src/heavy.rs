//! Lets at most two CPU-heavy tests run at a time: those that use Kubernetes, a browser, a broker
//! or a high load.

use std::cell::OnceCell;
use tokio::sync::{Semaphore, SemaphorePermit};

static TURNS: Semaphore = Semaphore::const_new(2);

thread_local! {
    /// The current test's permit for CPU-heavy work. Each test has its own thread, which releases
    /// the permit when it exits.
    static TURN: OnceCell<SemaphorePermit<'static>> = const { OnceCell::new() };
}

/// Waits for a permit for CPU-heavy work, unless this test has one already. The test keeps the
/// permit until it ends.
pub async fn take_turn() {
    if TURN.with(|turn| turn.get().is_none()) {
        let permit = TURNS
            .acquire()
            .await
            .expect("the semaphore is never closed");
        TURN.with(|turn| _ = turn.set(permit));
    }
}
