//! Detects health problems of message queues.

use crate::{analysis::queues, node::Node};
use telemetry::problems::{FoundProblems, ProblemKind};

/// A queue's deliveries count as failing if a message has waited this many milliseconds, and an
/// attempt failed within that time.
const LATE_MS: u64 = 30_000;

/// The percentage at which a queue counts as nearly full. The alert `ShoalQueueNearlyFull` uses the
/// same.
const FULL_PERCENT: u64 = 80;

pub(super) fn report(node: &Node, found: &mut FoundProblems) {
    for report in queues::reports(node)
        .into_iter()
        .chain(queues::stranded(node))
    {
        let queue = &report.queue;
        let waiting = report.waiting.unwrap_or_default();
        let last_error = report
            .last_error
            .as_deref()
            .unwrap_or("cause not yet known");

        let is_late = report.oldest_ms.is_some_and(|age| age >= LATE_MS)
            && report.last_error_ago_ms.is_some_and(|age| age < LATE_MS);
        match report.state.as_str() {
            "unavailable" => found.add(ProblemKind::QueueUnavailable, queue, last_error),
            "stranded" if waiting > 0 => found.add(
                ProblemKind::QueueStranded,
                queue,
                format_args!("node {} is down; messages waiting: {waiting}", report.node),
            ),
            "unconfigured" if waiting > 0 => found.add(
                ProblemKind::QueueStranded,
                queue,
                format_args!("queue is no longer configured; messages waiting: {waiting}"),
            ),
            "paused" if waiting > 0 => found.add(
                ProblemKind::QueuePaused,
                queue,
                format_args!("messages waiting: {waiting}"),
            ),
            state if waiting > 0 && (state == "held" || is_late) => {
                found.add(ProblemKind::QueueFailing, queue, last_error)
            }
            _ => {}
        }

        if report.has_lost {
            found.add(
                ProblemKind::QueueLost,
                queue,
                "a queue file was corrupted, emptied or deleted",
            );
        }

        if let Some(dead @ 1..) = report.dead {
            found.add(
                ProblemKind::DeadLetters,
                queue,
                format_args!("dead letters: {dead}"),
            );
        }

        if let Some(percent @ FULL_PERCENT..) = report
            .used
            .zip(report.size)
            .and_then(|(used, size)| (used * 100).checked_div(size))
        {
            found.add(
                ProblemKind::QueueFull,
                queue,
                format_args!("{percent}% of the queue's `size` is used"),
            );
        }
    }
}
