//! Detects request headers that defeat a route's cache. That is only a note, because callers choose
//! their headers.

use data_plane::{
    live::snapshot::Snapshot,
    telemetry::problems::{FoundProblems, ProblemKind},
};
use std::time::Instant;

pub(super) fn report(snapshot: &Snapshot, now: Instant, found: &mut FoundProblems) {
    for live in snapshot.all_routes() {
        if let Some(header) = live
            .cache
            .as_ref()
            .and_then(|it| it.header_misses.worst(now))
        {
            found.add(
                ProblemKind::CacheDefeated,
                live.route.id.as_str(),
                format!(
                    "if `{header}` does not change responses, add it to `cache.ignore_headers`"
                ),
            );
        }
    }
}
