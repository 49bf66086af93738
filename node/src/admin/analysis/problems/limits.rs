//! Detects limits whose keys have found no room to be counted together with other nodes. That is
//! only a note, because callers can cause it by inventing keys.

use data_plane::{
    live::snapshot::Snapshot,
    telemetry::problems::{FoundProblems, ProblemKind},
};
use std::time::{Duration, Instant};

/// A limit is reported for this long after one of its keys has found no room.
const REPORTED_FOR: Duration = Duration::from_mins(15);

pub(super) fn report(snapshot: &Snapshot, now: Instant, found: &mut FoundProblems) {
    for limited in snapshot.limits() {
        if let Some(unshared) = limited.policy.unshared_keys()
            && now < unshared.last_at + REPORTED_FOR
        {
            found.add(
                ProblemKind::LimitKeysUnshared,
                limited.limit.name.as_str(),
                "each node counts the keys that are furthest from the limit on its own",
            );
        }
    }
}
