//! Detects request headers that defeat a route's cache. That is only a note, because callers choose
//! their headers.

use live::snapshot::Snapshot;
use std::time::Instant;
use telemetry::problems::{FoundProblems, ProblemKind};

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
