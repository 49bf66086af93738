//! Drains a node or a listener in three stages, which every connection can observe: announced,
//! closed and aborted.
//!
//! In the announced stage, a listener still accepts connections and serves requests, but closes
//! each connection after its next response, so that callers and load balancers can move to other
//! nodes. In the closed stage, it stops accepting and closes idle connections. In the aborted
//! stage, it drops the requests that are still in flight.

use std::{
    pin::pin,
    sync::atomic::{AtomicU8, Ordering::SeqCst},
};
use tokio::sync::{Notify, futures::Notified};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DrainStage {
    Serving,
    Announced,
    Closed,
    Aborted,
}

/// How a node shuts down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShutdownMode {
    /// Shuts down after `drain_wait`, which gives load balancers time to notice.
    Graceful,
    Immediate,
}

#[derive(Default)]
pub struct DrainState {
    stage: AtomicU8,
    changed: Notify,
}

impl DrainState {
    #[inline]
    pub fn stage(&self) -> DrainStage {
        match self.stage.load(SeqCst) {
            0 => DrainStage::Serving,
            1 => DrainStage::Announced,
            2 => DrainStage::Closed,
            _ => DrainStage::Aborted,
        }
    }

    #[inline]
    pub fn is_announced(&self) -> bool {
        self.stage() >= DrainStage::Announced
    }

    /// Advances the drain to `stage` and wakes the tasks that wait for a change. The drain never
    /// returns to an earlier stage.
    pub fn advance(&self, stage: DrainStage) {
        self.stage.fetch_max(stage as u8, SeqCst);
        self.changed.notify_waiters();
    }

    /// Resolves at the next change of the drain stage. Poll it once before reading
    /// [`DrainState::stage`], so that no change is missed.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Waits until at least `stage` is reached.
    pub async fn wait_for(&self, stage: DrainStage) {
        loop {
            let mut changed = pin!(self.changed());
            changed.as_mut().enable();
            if self.stage() >= stage {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[tokio::test]
    async fn a_later_stage_includes_the_earlier_ones() {
        let drain = Arc::new(DrainState::default());
        let waiting = tokio::spawn({
            let drain = drain.clone();
            async move {
                drain.wait_for(DrainStage::Announced).await;
                drain.wait_for(DrainStage::Closed).await;
            }
        });

        drain.advance(DrainStage::Closed);
        waiting.await.expect("the waiting task ends");
        drain.advance(DrainStage::Announced);
        assert_eq!(drain.stage(), DrainStage::Closed);
    }
}
