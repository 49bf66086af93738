//! Lets a node that is shutting down deliver its queued messages, and tells the cluster how many
//! remain on its disk.

use crate::problem_counts::count;
use admin::node::Node;
use cluster::log::{LogArea, LogLevel};
use queues::{Queue, QueueStatus};
use records::backlogs::NodeBacklog;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use telemetry::events::{Event, EventKind};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The least time that a stopping node gives its last deliveries of queued messages to end and be
/// recorded. Unfinished ones are repeated after the next start.
const LAST_DELIVERIES: Duration = Duration::from_secs(2);

/// How long a leaving node keeps running after it has delivered its last queued message, so that
/// `shoal drain --wait` and the other members can read its final message counts.
const LAST_WORD: Duration = Duration::from_millis(300);

/// The interval at which a node tells the cluster its backlog of queued messages, and the age from
/// which a waiting message counts as backlog.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);

fn backlog_of(node: &Node, is_counted: impl Fn(&QueueStatus) -> bool) -> NodeBacklog {
    let queues = node
        .requests
        .queues
        .all()
        .into_iter()
        .map(|queue| (queue.name.to_string(), queue.status().clone()));
    let queues =
        queues.filter(|(_, status)| status.waiting + status.dead > 0 && is_counted(status));

    NodeBacklog {
        node: node.records.origin.to_string(),
        queues: queues
            .map(|(name, status)| (name, (status.waiting, status.dead)))
            .collect(),
    }
}

/// Publishes the node's backlog of queued messages until the node ends, so that the cluster knows
/// of it even if the node is killed.
pub(super) async fn keep_publishing(node: Arc<Node>) {
    let mut is_first = true;
    while let Some(cluster) = &node.cluster_node {
        sleep(PUBLISH_INTERVAL).await;
        let queues = node.requests.queues.all();

        // Its last word has to stay until the files are read, and after it has left.
        let is_unsure = |queue: &Arc<Queue>| {
            queue.has_files() && !queue.status().is_open || queue.status().is_stopped
        };

        if node.records.catching_up().is_some() || queues.iter().any(is_unsure) {
            continue;
        }

        let wall = node.world.wall_time();
        let name = &node.records.origin;
        if is_first {
            for (queue, (waiting, dead)) in node.records.backlog_of(name).queues {
                if node
                    .requests
                    .queues
                    .get(&queue)
                    .is_none_or(|queue| queue.status().is_new)
                {
                    let text = format!(
                        "queue {queue}: {name} last reported {} messages, but now uses a different \
                         `state_dir`; only a node using the old directory can deliver them",
                        waiting + dead
                    );
                    node.telemetry.events.log(
                        LogLevel::Info,
                        LogArea::Queues,
                        Event::new(EventKind::Node, "backlog_gone", &queue, text, wall),
                    );
                }
            }
        }

        is_first = false;
        let is_passing = |status: &QueueStatus| {
            status
                .delivery
                .oldest
                .is_some_and(|oldest| oldest + PUBLISH_INTERVAL > wall)
        };

        // The records log a disk that fails.
        let _ = cluster
            .publish_backlog(
                &node.records,
                backlog_of(&node, |status| status.dead > 0 || !is_passing(status)),
            )
            .await;
    }

    std::future::pending().await
}

pub(super) async fn deliver_until(node: &Node, deadline: Instant) {
    let queues = node.requests.queues.all();
    let had_backlog = !backlog_of(node, |_| true).queues.is_empty();
    let can_deliver = |queue: &Arc<Queue>| {
        let status = queue.status();
        let is_in_time = status
            .delivery
            .idle_until
            .is_none_or(|time| time < deadline);

        // Other nodes deliver what a broker has.
        status.broker.is_none()
            && status.waiting > 0
            && status.delivers()
            && is_in_time
            && node.snapshot.load().queue(&queue.name).is_some()
    };

    while queues.iter().any(can_deliver) && node.world.now() < deadline {
        sleep(POLL_INTERVAL).await;
    }

    for queue in &queues {
        queue.status().is_stopped = true;
    }

    let deadline = deadline.max(node.world.now() + LAST_DELIVERIES);
    let is_busy = |queue: &Arc<Queue>| {
        Some(queue.status().delivery).is_some_and(|it| it.in_flight > 0 || it.is_recording)
    };

    while queues.iter().any(is_busy) && node.world.now() < deadline {
        sleep(POLL_INTERVAL).await;
    }

    let name = node.snapshot.load().gateway.node.name.clone();
    for (queue, status) in queues
        .iter()
        .map(|queue| (queue, queue.status().clone()))
        .filter(|(_, status)| status.waiting + status.dead > 0)
    {
        let waiting = count(status.waiting as usize, "message");
        let dead = count(status.dead as usize, "dead letter");
        let text = format!(
            "{waiting} and {dead} from queue {} remain in the `state_dir` of {name}; only a node \
             that uses that directory can recover them",
            queue.name
        );

        node.telemetry.events.log(
            LogLevel::Warn,
            LogArea::Queues,
            Event::new(
                EventKind::Node,
                "backlog",
                &*name,
                text,
                node.world.wall_time(),
            ),
        );
    }

    if let Some(cluster) = &node.cluster_node
        && queues.iter().all(|queue| queue.status().is_open)
    {
        let _ = timeout(
            LAST_WORD,
            cluster.publish_backlog(&node.records, backlog_of(node, |_| true)),
        )
        .await;
    }

    if had_backlog {
        sleep(LAST_WORD).await;
    }
}
