//! Ends a node or a listener in three stages that every connection can see: announced, closed, aborted.
//!
//! An announced listener still accepts and serves, but closes each connection with its next response, so that callers and load balancers can
//! move to other nodes. A closed one accepts nothing and ends idle connections. An aborted one drops the requests that are still in flight.

use crate::{
    lifecycle::{problem_counts::count, running_node::RunningNode},
    membership::quotas,
    telemetry::events::{Event, EventKind},
};
use actors::inspect::Drill;
use cluster::{offload, planted};
use config::format_duration;
use std::{
    pin::pin,
    sync::atomic::{AtomicU8, Ordering::SeqCst},
    time::Duration,
};
use tokio::{
    sync::{Notify, futures::Notified},
    time::{sleep, timeout},
};

/// How often a node that ends looks whether the last connection is gone.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long the last lines of the access log may take.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the disk may take to store that the run has ended.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the last spans and log records may take.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum DrainStage {
    Serving,
    Announced,
    Closed,
    Aborted,
}

/// How a node is to end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShutdownMode {
    /// After `drain_wait`, in which load balancers can notice.
    Graceful,
    Immediate,
}

#[derive(Default)]
pub(crate) struct DrainState {
    stage: AtomicU8,
    changed: Notify,
}

impl DrainState {
    pub(crate) fn stage(&self) -> DrainStage {
        match self.stage.load(SeqCst) {
            0 => DrainStage::Serving,
            1 => DrainStage::Announced,
            2 => DrainStage::Closed,
            _ => DrainStage::Aborted,
        }
    }

    pub(crate) fn is_announced(&self) -> bool {
        self.stage() >= DrainStage::Announced
    }

    /// Moves to a later stage. An earlier one changes nothing.
    pub(crate) fn advance(&self, stage: DrainStage) {
        self.stage.fetch_max(stage as u8, SeqCst);
        if !planted("nobody-is-told") {
            self.changed.notify_waiters();
        }
    }

    /// Resolves at the next change. Poll it once before reading [`DrainState::stage`], so that no change is missed.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Waits until at least `stage` is reached.
    pub(crate) async fn wait_for(&self, stage: DrainStage) {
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

impl RunningNode {
    /// What [`RunningNode::drain`] is going to do, for the log.
    pub(crate) fn drain_plan(&self, wait: Duration, bound: Duration) -> String {
        let open = count(self.connection_count(), "connection");
        let first =
            if wait.is_zero() { String::new() } else { format!("accepting connections for another {}, then ", format_duration(wait)) };
        format!("{first}up to {} for requests in flight; {open} open", format_duration(bound))
    }

    /// Announces for `wait` that the node ends, then accepts nothing more, lets requests in flight take up to `bound`, and ends.
    ///
    /// Returns how many connections had to be cut off.
    pub async fn drain(self, wait: Duration, bound: Duration) -> usize {
        let node = &self.node;
        let name = node.snapshot.load().gateway.node.name.clone();
        let text = format!("{name} leaves: {}", self.drain_plan(wait, bound));
        node.events.add(Event::new(EventKind::Node, "leaves", &*name, text, node.world.wall_time()));
        node.advance_drain(DrainStage::Announced);
        let announced = node.world.now();
        while node.world.now() - announced < wait && node.connection_counts.total() > 0 {
            sleep(POLL_INTERVAL.min(wait)).await;
        }
        // Load balancers without an open connection need the time to notice, too.
        sleep(wait.saturating_sub(node.world.now() - announced)).await;
        node.advance_drain(DrainStage::Closed);
        self.wait_until_idle(bound).await;
        let cut_off = node.connection_counts.total();
        quotas::write_all(node).await;
        if let Some(cluster_node) = &node.cluster_node {
            cluster_node.leave().await;
        }
        node.advance_drain(DrainStage::Aborted);
        // Connections that are cut off write their lines of the access log as they end.
        self.wait_until_idle(LOG_FLUSH_TIMEOUT).await;
        // Before the tasks end, because one of them may be sending at this moment.
        let exporters = async { tokio::join!(node.span_exporter.finish(node), node.access_log.exporter.finish(node)) };
        let _ = timeout(EXPORT_TIMEOUT, exporters).await;
        // An actor that a drill has stalled could not stop.
        for slot in node.supervision.tree().slots() {
            let _ = slot.drill(Drill::Release);
        }
        self.root_watchdog.stop().await;
        for task in self.tasks {
            task.abort();
            // The error says that it was aborted.
            let _ = task.await;
        }
        node.log_unread_counts(true);
        let _ = timeout(LOG_FLUSH_TIMEOUT, node.access_log.exporter.finish(node)).await;
        // Standard output may be blocked for ever: lines are not worth that.
        if !planted("last-lines-lost") {
            let _ = timeout(LOG_FLUSH_TIMEOUT, node.access_log.flush(&*node.world)).await;
        }
        if let Some(store) = node.node_store.clone() {
            // If this fails, the next start reports an unclean end.
            let _ = timeout(STORE_TIMEOUT, offload(&*node.world, move || store.end_run())).await;
        }
        cut_off
    }

    /// Waits until no listener accepts and no connection is open, or for `bound`.
    async fn wait_until_idle(&self, bound: Duration) {
        let node = &self.node;
        let began = node.world.now();
        let is_accepting = || node.listeners().values().any(|live| live.borrow().is_accepting.load(SeqCst));
        while (is_accepting() || node.connection_counts.total() > 0) && node.world.now() - began < bound {
            sleep(POLL_INTERVAL).await;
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
