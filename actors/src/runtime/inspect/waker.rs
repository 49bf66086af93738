//! Wakes an actor when it has work. Further wake-ups are suppressed until the actor has checked for
//! work.
//!
//! ractor's mailbox has no bound. Therefore only wake messages go through it, and at most one of
//! them is waiting, however much is sent to the actor. Losing a wake-up while the actor is not
//! running is harmless, because an actor checks for work when it starts.

use cluster::lock;
use std::sync::{Arc, Mutex, MutexGuard};

type WakeCallback = Arc<dyn Fn() + Send + Sync>;

#[derive(Default)]
pub(crate) struct ActorWaker {
    state: Mutex<WakerState>,
}

#[derive(Default)]
struct WakerState {
    is_woken: bool,
    callback: Option<WakeCallback>,
}

impl ActorWaker {
    pub(crate) fn wake(&self) {
        let mut state = self.locked();
        if state.is_woken {
            return;
        }
        let Some(callback) = state.callback.clone() else {
            return;
        };
        state.is_woken = true;

        // Released first, because the callback may take other locks.
        drop(state);
        callback();
    }

    /// Clears the actor's wake-up flag. Called before the actor looks for work, so that anything
    /// that arrives meanwhile wakes it again.
    pub(crate) fn acknowledge(&self) {
        self.locked().is_woken = false;
    }

    pub(crate) fn connect(&self, callback: WakeCallback) {
        *self.locked() = WakerState {
            is_woken: false,
            callback: Some(callback),
        };
    }

    pub(crate) fn disconnect(&self) {
        *self.locked() = WakerState::default();
    }

    fn locked(&self) -> MutexGuard<'_, WakerState> {
        lock(&self.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    #[test]
    fn an_actor_is_woken_once_until_it_acknowledges() {
        let waker = ActorWaker::default();
        let calls = Arc::new(AtomicU32::new(0));
        let check = |expected: u32| assert_eq!(calls.load(Relaxed), expected);
        waker.wake();

        let counted = Arc::clone(&calls);
        waker.connect(Arc::new(move || {
            counted.fetch_add(1, Relaxed);
        }));
        waker.wake();
        waker.wake();

        check(1);
        waker.acknowledge();
        waker.wake();
        check(2);
        waker.acknowledge();
        waker.disconnect();
        waker.wake();
        check(2);
    }
}
