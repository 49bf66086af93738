//! Collects each route's response counts by status from the existing request metrics.

use crate::snapshot::Snapshot;
use config::RoutingTable;
use telemetry::{Telemetry, answer_counts::AnswerCounts};

/// Returns the response counts of each route. It visits every metric series of responses, so it
/// should not run on a thread that serves requests. A route that was removed and added again counts
/// from zero.
pub fn answer_counts(snapshot: &Snapshot, telemetry: &Telemetry) -> AnswerCounts {
    let mut counts = AnswerCounts::new();

    // The published series of requests without a route have the health probes, too.
    for (route, status, count) in telemetry.metrics.response_counts() {
        // An operation counts for its route.
        let route = route.split(':').next().unwrap_or_default();
        if is_served(snapshot.routing_table(), route) {
            counts.entry(route.into()).or_default().add(status, count);
        }
    }

    for (_, status, count) in telemetry.stats.unrouted.unpublished().response_counts() {
        counts.entry(String::new()).or_default().add(status, count);
    }

    counts
}

/// Whether `id` names a route or route version that is served. A route with API versions counts its
/// responses under the ids of those versions, which have the form `ROUTE@VERSION`.
fn is_served(routes: &RoutingTable, id: &str) -> bool {
    let mut versions = id
        .match_indices('@')
        .filter_map(|(at, _)| routes.get(&id[..at])?.versions.as_ref())
        .flat_map(|it| &it.routes);
    routes.get(id).is_some_and(|route| route.versions.is_none())
        || versions.any(|version| version.id.as_str() == id)
}
