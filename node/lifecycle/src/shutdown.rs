//! Shuts a node down: drains its listeners, leaves its cluster, and saves or sends any pending
//! data.

use crate::{
    backlog, problem_counts::count, rollout::serve_late_callers, running_node::RunningNode,
};
use actors::runtime::inspect::Drill;
use cluster::{log, offload};
use config::format_duration;
use live::drain::DrainStage;
use std::{sync::atomic::Ordering::SeqCst, time::Duration};
use telemetry::events::{Event, EventKind};
use tokio::time::{sleep, timeout};

/// How often a node that is shutting down checks whether its last connection has closed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long requests that arrived during the drain may take after the earlier ones have ended. It
/// counts towards `LAST_STEPS_MAX`.
const LATE_REQUESTS: Duration = Duration::from_secs(5);

/// How long a node waits for the next connection that is cut off to end, and for the export of
/// their records.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for the last step of a shutdown: writing the remaining log lines, and recording that
/// this run of the node has ended.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// How much of that time the access log gets. The node's own log gets the rest afterwards.
const ACCESS_LOG_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a node that ends may take to export its last spans and log records.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The time limit for all shutdown steps after `drain.bound` together. The systemd unit and the
/// Helm chart wait 15 seconds for them.
const LAST_STEPS_MAX: Duration = Duration::from_secs(14);

impl RunningNode {
    /// What [`RunningNode::drain`] is going to do, for the log.
    pub fn drain_plan(&self, wait: Duration, bound: Duration) -> String {
        let open = count(self.connection_count(), "connection");
        let first = if wait.is_zero() {
            String::new()
        } else {
            format!(
                "accepting connections for another {}, then ",
                format_duration(wait)
            )
        };

        format!(
            "{first}waiting up to {} for in-flight requests; {open} open",
            format_duration(bound)
        )
    }

    /// Shuts the node down gracefully. It announces the shutdown for `wait`, so that load balancers
    /// notice, and then gives requests in flight and queued messages up to `bound` to finish.
    ///
    /// Returns how many connections had to be cut off.
    pub async fn drain(mut self, wait: Duration, bound: Duration) -> usize {
        let node = &self.node;
        let name = node.snapshot.load().gateway.node.name.clone();
        let text = format!("{name} is shutting down: {}", self.drain_plan(wait, bound));
        node.telemetry.events.add(Event::new(
            EventKind::Node,
            "leaves",
            &*name,
            text,
            node.world.wall_time(),
        ));
        node.advance_drain(DrainStage::Announced);

        let announced = node.world.now();
        if let Some(cluster_node) = &node.cluster_node {
            let _ = timeout(wait, cluster_node.share_rates()).await;
        }

        while node.world.now() - announced < wait && node.listeners.connections.total() > 0 {
            sleep(POLL_INTERVAL.min(wait)).await;
        }

        // Load balancers without an open connection need the time to notice, too.
        sleep(wait.saturating_sub(node.world.now() - announced)).await;

        let closed = node.world.now();
        self.finish_requests(bound).await;
        backlog::deliver_until(node, closed + bound).await;
        let cut_off = node.listeners.connections.total();
        let left = || {
            (closed + bound + LAST_STEPS_MAX - STORE_TIMEOUT)
                .saturating_duration_since(node.world.now())
        };

        let rates = async {
            if let Some(cluster_node) = &node.cluster_node {
                cluster_node.hand_over_rates().await;
            }
        };
        let _ = timeout(left(), async {
            tokio::join!(biased; node.quotas.save_all(), node.usage.finish(), rates)
        })
        .await;

        if let Some(cluster_node) = &node.cluster_node {
            let _ = timeout(left(), cluster_node.leave()).await;
        }
        node.telemetry.access_log.keep_all_lines();
        node.advance_drain(DrainStage::Aborted);

        // Connections that are cut off write their lines of the access log as they end. On a busy
        // machine that takes longer, so the wait goes on while some do.
        let mut open = usize::MAX;
        while node.listeners.connections.total() < open {
            open = node.listeners.connections.total();
            self.wait_until_idle(LOG_FLUSH_TIMEOUT.min(left())).await;
        }
        if cut_off > 0 {
            let _ = timeout(left(), node.usage.store_last()).await;
        }

        // Before the tasks end, because one of them may be sending at this moment.
        let exporters = async {
            tokio::join!(
                self.tasks.span_exporter.finish(),
                self.tasks.log_exporter.finish()
            )
        };

        let _ = timeout(EXPORT_TIMEOUT.min(left()), exporters).await;

        // An actor that a drill has stalled could not stop.
        for slot in node.supervision.tree().slots() {
            let _ = slot.drill(Drill::Release);
        }

        let _ = timeout(left(), self.root_watchdog.stop()).await;
        self.tasks.stop().await;
        node.requests.log_unread_counts(true);

        let _ = timeout(
            LOG_FLUSH_TIMEOUT.min(left()),
            self.tasks.log_exporter.finish(),
        )
        .await;
        let last_lines = async {
            let access_log = &node.telemetry.access_log;
            let _ = timeout(ACCESS_LOG_TIMEOUT, access_log.flush(&*node.world)).await;
            let lost = access_log.unwritten();
            if lost > 0 {
                log!(
                    node.world.log(),
                    Warn,
                    Node,
                    "access log: up to {} lost since the start",
                    count(lost as usize, "line")
                );
            }
        };

        let end_of_run = async {
            node.documents.stop().await;
            if let Some(directory) = &node.state_dir {
                // If this fails, only the last bans are lost.
                let _ = node.requests.bans.save(&*node.world, directory).await;
            }

            if let Some(store) = node.node_store.clone() {
                // If this fails, the next start reports an unclean end.
                let _ = offload(&*node.world, move || store.end_run()).await;
            }
        };

        // The disk may be blocked for ever.
        let _ = timeout(STORE_TIMEOUT, async {
            tokio::join!(biased; last_lines, end_of_run)
        })
        .await;

        cut_off
    }

    /// Waits up to `bound` for the requests in flight to end, and then closes the listeners. They
    /// keep accepting during the wait: a restart begins only after this process has ended, so one
    /// long stream would otherwise leave all other callers without service.
    async fn finish_requests(&self, bound: Duration) {
        let listeners = &self.node.listeners;
        if listeners.connections.total() == 0 || bound.is_zero() {
            self.node.advance_drain(DrainStage::Closed);
            return self.wait_until_idle(bound).await;
        }

        let began = self.node.world.now();
        let earlier = serve_late_callers(&self.node);
        let late = || {
            listeners
                .lock()
                .values()
                .map(|live| live.borrow().open_connections.load(SeqCst))
                .sum::<usize>()
        };

        self.wait_while(bound, || {
            earlier
                .iter()
                .any(|live| live.open_connections.load(SeqCst) > 0)
        })
        .await;
        self.node.advance_drain(DrainStage::Closed);
        self.wait_while(LATE_REQUESTS.min(bound), || {
            self.is_accepting() || late() > 0
        })
        .await;

        // What is left now are the connections of listeners that a reload has removed.
        let of_earlier = || {
            earlier
                .iter()
                .map(|live| live.open_connections.load(SeqCst))
                .sum::<usize>()
        };

        let left = bound.saturating_sub(self.node.world.now() - began);
        self.wait_while(left, || {
            listeners.connections.total() > of_earlier() + late()
        })
        .await;
    }

    /// Waits until no listener accepts and no connection is open, or for `bound`.
    async fn wait_until_idle(&self, bound: Duration) {
        self.wait_while(bound, || {
            self.is_accepting() || self.node.listeners.connections.total() > 0
        })
        .await;
    }

    fn is_accepting(&self) -> bool {
        self.node
            .listeners
            .lock()
            .values()
            .any(|live| live.borrow().is_accepting.load(SeqCst))
    }

    async fn wait_while(&self, bound: Duration, condition: impl Fn() -> bool) {
        let began = self.node.world.now();
        while condition() && self.node.world.now() - began < bound {
            sleep(POLL_INTERVAL).await;
        }
    }
}
