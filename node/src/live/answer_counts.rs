//! Reads what each route has answered from the counters that its requests keep anyway.

use crate::{
    live::snapshot::Snapshot,
    telemetry::{Telemetry, answer_counts::AnswerCounts},
};
use std::collections::HashSet;

/// Visits every series of responses, so it is not for a thread that serves. A route that was removed and has returned counts from zero.
pub(crate) fn answer_counts(snapshot: &Snapshot, telemetry: &Telemetry) -> AnswerCounts {
    let served: HashSet<&str> = snapshot.served_routes().map(|live| live.route.id.as_str()).collect();
    let mut counts = AnswerCounts::new();
    // The published series of requests without a route have the health probes, too.
    for (route, status, count) in telemetry.metrics.response_counts().filter(|(route, ..)| served.contains(&**route)) {
        counts.entry(route.into()).or_default().add(status, count);
    }
    for (_, status, count) in telemetry.stats.unrouted.unpublished().response_counts() {
        counts.entry(String::new()).or_default().add(status, count);
    }
    counts
}
