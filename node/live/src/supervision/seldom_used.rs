//! Maintains low-traffic services without starting actors (background tasks) for them, once many
//! other services have actors.
//!
//! The three actors of a service use about 30 kB, mostly for their channels. For a healthy
//! low-traffic service they only close idle connections, so the shared task `resting` does that for
//! all such services. A service gets its own actors when it becomes busy or has a failing endpoint.

use super::{Supervision, resting::try_rest};
use crate::snapshot::LiveService;
use actors::{pool_controller::ReapCriteria, service::EndpointVerdict};
use cluster::lock;
use config::ServiceName;
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

/// While fewer than this many services have actors, a service's actors start with its first
/// upstream connection. Beyond that, they start only once the service is busy or has a failing
/// endpoint.
const AWAKE_AT_ONCE: usize = 200;

/// A service without actors counts as busy, and gets them, once it has had this many requests
/// within [`BUSY_WITHIN`].
const BUSY_REQUESTS: u64 = 20;
const BUSY_WITHIN: Duration = Duration::from_secs(10);

/// Counts the recent requests of a service without actors.
pub(super) struct RecentUse {
    /// When the current period of counting the service's requests began. `count` is its total
    /// number of requests at that time.
    since: Instant,
    count: u64,
}

impl RecentUse {
    /// Whether the service has had enough recent requests to need actors. `count` is its total
    /// number of requests.
    fn is_busy(&mut self, count: u64, now: Instant) -> bool {
        let is_busy = count.saturating_sub(self.count) >= BUSY_REQUESTS;
        if now >= self.since + BUSY_WITHIN {
            *self = Self { since: now, count };
        }
        is_busy
    }
}

fn request_count(live: &LiveService) -> u64 {
    live.endpoints
        .load()
        .upstreams
        .iter()
        .map(|upstream| upstream.load.picks())
        .sum()
}

/// Whether an endpoint is out of rotation, or its last connection has failed. Only services that
/// are in use are searched for problems.
fn has_failing_endpoint(live: &LiveService, now: Instant) -> bool {
    live.endpoints
        .load()
        .upstreams
        .iter()
        .any(|upstream| upstream.outage.last_failure(now).is_some())
        || live
            .state
            .report(now)
            .endpoints
            .iter()
            .any(|report| report.verdict != EndpointVerdict::Healthy)
}

impl Supervision {
    /// Handles services without actors that have opened an upstream connection. Starts their actors
    /// while fewer than `AWAKE_AT_ONCE` services have any, and begins to count the requests of the
    /// rest.
    pub(super) fn note_first_use(self: &Arc<Self>, mut names: BTreeSet<ServiceName>) {
        let room = AWAKE_AT_ONCE.saturating_sub(self.lock_services().len());
        self.wake(
            (0..room)
                .map_while(|_| names.pop_first())
                .collect::<Vec<_>>(),
        );

        let now = self.environment.world.now();
        let snapshot = self.snapshot.load_full();
        let mut seldom_used = lock(&self.seldom_used);
        for name in names {
            if let Some(live) = snapshot.service(&name) {
                seldom_used.entry(name).or_insert_with(|| RecentUse {
                    since: now,
                    count: request_count(live),
                });
            }
        }
    }

    /// Closes the idle connections of services that are in use without actors, and starts actors
    /// for those that have become busy or have a failing endpoint.
    pub(super) fn maintain_seldom_used(self: &Arc<Self>) {
        let now = self.environment.world.now();
        let snapshot = self.snapshot.load_full();
        let mut need_actors = Vec::new();
        let services = self.lock_services();
        lock(&self.seldom_used).retain(|name, recent| {
            let Some(live) = snapshot.service(name) else {
                return false;
            };
            if services.contains_key(name) {
                return false;
            }

            let upstreams = &live.endpoints.load().upstreams;
            for upstream in upstreams {
                upstream.close_idle(ReapCriteria::from_policy(&upstream.policy()));
            }

            // Before the look at failures, because a connection counts as open until its failure is
            // recorded.
            let is_in_use = upstreams
                .iter()
                .any(|upstream| upstream.open_connections() > 0)
                || !try_rest(live);

            if has_failing_endpoint(live, now) || recent.is_busy(request_count(live), now) {
                need_actors.push(name.clone());
                return false;
            }

            is_in_use
        });

        drop(services);
        self.wake(need_actors);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any moment will do")]
    fn a_request_a_second_never_makes_a_service_busy_and_a_burst_does() {
        let start = Instant::now();
        let mut recent = RecentUse {
            since: start,
            count: 0,
        };
        assert!(
            (1..100).all(|second| !recent.is_busy(second, start + Duration::from_secs(second)))
        );
        assert!(recent.is_busy(99 + BUSY_REQUESTS, start + Duration::from_secs(100)));
    }
}
