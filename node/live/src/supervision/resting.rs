//! Suspends the actors of idle services and connection pools, and wakes them when requests arrive.
//! This adds no cost to requests.
//!
//! After a few idle seconds, actors just poll less often. A service that needs no probes, lookups
//! or warm connections has no actors at all before its first request and after a long idle period.
//! Its actors are still listed, and start when an operator asks for one of them.

use super::{
    ServiceActors, Supervision,
    pool_slot::{drain_detached, pool_id},
};
use crate::snapshot::{LiveService, Snapshot};
use actors::{
    pool_controller::OBSERVE_INTERVAL,
    runtime::inspect::{ActorPath, ActorSlot, ActorState, ActorStatus, TreeEntry},
    service::{EndpointVerdict, REST_AFTER, ServiceCommand},
};
use cluster::{lock, offload};
use config::ServiceName;
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

const INTERVAL: Duration = Duration::from_millis(500);

/// The number of checks without a new request after which an idle service's actor may already be
/// polling less often, and so has to be woken. It spans half of `REST_AFTER`, because the actor
/// checks for idleness at other moments.
const QUIET_LOOKS: u32 = (REST_AFTER.as_millis() / INTERVAL.as_millis() / 2) as u32;

/// An idle service's actors are stopped after this many periodic checks have found no new request,
/// which takes five minutes.
const UNUSED_LOOKS: u32 = 600;

/// Watches the request count of a service or connection pool, to decide when its idle actor has to
/// be woken.
#[derive(Default)]
pub(super) struct UseWatch {
    count: u64,
    quiet_looks: u32,
}

impl UseWatch {
    /// Takes the current request count, and returns whether requests have arrived after an idle
    /// period, so that an actor has to be woken.
    fn update(&mut self, count: u64) -> bool {
        if std::mem::replace(&mut self.count, count) == count {
            self.quiet_looks = self.quiet_looks.saturating_add(1);
            return false;
        }
        std::mem::take(&mut self.quiet_looks) >= QUIET_LOOKS
    }
}

/// Returns whether the service can run without actors: it needs no background work such as lookups
/// or health checks, and has no open connection. If so, its next upstream connection is reported,
/// so that the actors can start.
pub(super) fn try_rest(live: &LiveService) -> bool {
    let service = &live.service;
    let finds_endpoints = !service.pods.is_empty()
        || service.discovery.srv.is_some()
        || service.endpoints.iter().any(config::Endpoint::needs_lookup);
    let has_tasks = live.credentials.iter().any(|it| it.tokens().is_some())
        || live.methods.iter().any(|it| it.reflected().is_some());
    if finds_endpoints || has_tasks || service.health.is_some() || service.pool.warm > 0 {
        return false;
    }

    let upstreams = &live.endpoints.load().upstreams;
    for upstream in upstreams {
        upstream.first_use.expect();
    }

    upstreams
        .iter()
        .all(|upstream| upstream.open_connections() == 0)
}

impl ServiceActors {
    fn slots(&self) -> impl Iterator<Item = &Arc<ActorSlot>> {
        let service = self.service_actor.iter().map(|actor| actor.slot());
        [self.branch.slot()]
            .into_iter()
            .chain(service)
            .chain(self.pools.values().map(|pool| pool.slot()))
    }

    /// Whether the service's actors can be stopped without loss: no ejection to end, no pool to
    /// drain, no failure to report.
    fn are_needless(&self, live: &LiveService, now: Instant) -> bool {
        let is_uneventful = |status: ActorStatus| {
            status.restarts == 0 && status.state == ActorState::Running && status.busy.is_none()
        };

        self.pools
            .values()
            .all(|pool| pool.upstream().retired_at().is_none())
            && self.slots().map(|slot| slot.status()).all(is_uneventful)
            && live
                .state
                .report(now)
                .endpoints
                .iter()
                .all(|report| report.verdict == EndpointVerdict::Healthy)
    }
}

impl Supervision {
    /// Starts or wakes the actors of idle services when requests for them arrive. Runs for as long
    /// as the node does.
    pub async fn wake_used(self: Arc<Self>) {
        let used = &self.outbound.upstreams.used;
        let start_actors = async {
            loop {
                let it = self.clone();

                // This may wait for a reload that is being applied.
                offload(&*self.environment.world, move || {
                    it.note_first_use(it.outbound.upstreams.used.take())
                })
                .await;
                used.wait().await;
            }
        };

        let look = async {
            loop {
                tokio::time::sleep(INTERVAL).await;
                self.look_at_use();
            }
        };

        let maintain = async {
            loop {
                tokio::time::sleep(OBSERVE_INTERVAL).await;
                if !lock(&self.seldom_used).is_empty() {
                    let it = self.clone();
                    offload(&*self.environment.world, move || it.maintain_seldom_used()).await;
                }
            }
        };

        tokio::join!(start_actors, look, maintain);
    }

    fn look_at_use(&self) {
        let now = self.environment.world.now();
        self.lock_services().retain(|_, entry| {
            let mut all = 0;
            for slot in entry.pools.values() {
                let picks = slot.upstream().load.picks();
                all += picks;
                if slot.use_watch().update(picks) {
                    slot.wake();
                }
            }

            if entry.use_watch.update(all) {
                // Fails only if the supervisor has stopped, with the node.
                let _ = entry
                    .service_actor
                    .as_ref()
                    .map(|actor| actor.send(ServiceCommand::EndpointsChanged));
            }

            let quiet_looks = entry.use_watch.quiet_looks;
            let unused = (quiet_looks > 0 && quiet_looks.is_multiple_of(UNUSED_LOOKS))
                .then(|| entry.applied.upgrade())
                .flatten();
            let Some(live) = unused.filter(|live| entry.are_needless(live, now) && try_rest(live))
            else {
                return true;
            };

            live.state.set_unwatched(true);
            entry.branch.slot().mark_going_to_rest();
            self.services.remove(entry.branch.id());
            false
        });
    }

    /// Starts actors for those of the named services that have none.
    pub(super) fn wake(self: &Arc<Self>, names: impl IntoIterator<Item = ServiceName>) {
        let now = self.environment.world.now();
        let mut failed = Vec::new();
        let mut services = self.lock_services();
        let snapshot = self.snapshot.load_full();
        let start_at_once = self.services.slot().status().state == ActorState::Running;
        for name in names {
            if let Some(live) = snapshot.service(&name)
                && !services.contains_key(&name)
            {
                self.update_service(&mut services, live, now, &mut failed);
                if start_at_once {
                    for slot in services
                        .get(&name)
                        .into_iter()
                        .flat_map(ServiceActors::slots)
                    {
                        slot.mark_waking();
                    }
                }
            }
        }

        self.log_unsupervised(&failed);
    }

    /// Drains the connection pools that a changed or removed service no longer uses, in place of
    /// its actors, which are not running because the service is idle.
    pub(super) fn retire_without_actors(
        &self,
        before: &LiveService,
        current: Option<&Arc<LiveService>>,
        actors: Option<&ServiceActors>,
        now: Instant,
    ) {
        let (mut kept, ids) = current
            .map(|live| {
                (
                    live.endpoints.load().upstreams.clone(),
                    self.actors_of(live),
                )
            })
            .unwrap_or_default();

        kept.extend(
            actors
                .iter()
                .flat_map(|actors| actors.pools.values())
                .map(|pool| pool.upstream().clone()),
        );
        let kept: BTreeSet<_> = kept.iter().map(Arc::as_ptr).collect();

        // The first connection may have come just now.
        for upstream in before
            .endpoints
            .load()
            .upstreams
            .iter()
            .filter(|upstream| !kept.contains(&Arc::as_ptr(upstream)))
        {
            drain_detached(upstream.clone(), now, self.environment.world.clone());
        }

        for (id, kind, _) in self
            .actors_of(before)
            .into_iter()
            .filter(|actor| actors.is_none() && !ids.contains(actor))
        {
            self.tree().note_removed(id, kind);
        }
    }

    /// Lists the id, kind and mailbox capacity of each actor that an idle service without actors
    /// would get once it is used.
    fn actors_of(&self, live: &LiveService) -> Vec<(ActorPath, &'static str, u64)> {
        let branch = self.services.id().child(live.service.name.as_str());
        let endpoints = live.endpoints.load();
        let pools = endpoints.upstreams.iter().map(|upstream| {
            (
                pool_id(&branch, &upstream.target.endpoint_name()),
                "pool",
                1,
            )
        });

        pools
            .chain([
                (branch.child("service"), "service", 1),
                (branch.clone(), "supervisor", 0),
            ])
            .collect()
    }

    /// Returns the configured services that are in use: those with actors or upstream connections.
    /// In the other services, no endpoint is excluded from load balancing.
    pub fn awake<'s>(&self, snapshot: &'s Snapshot) -> Vec<&'s Arc<LiveService>> {
        let services = self.lock_services();
        let seldom_used = lock(&self.seldom_used);
        let without_actors = seldom_used
            .keys()
            .filter(|name| !services.contains_key(*name));
        services
            .keys()
            .chain(without_actors)
            .filter_map(|name| snapshot.service(name))
            .collect()
    }

    /// Returns the status of all actors, including resting ones. Parents come before their
    /// children, siblings are sorted by name.
    pub fn statuses(&self) -> Vec<ActorStatus> {
        let mut all = self.tree().statuses();
        let present: BTreeSet<ActorPath> = all.iter().map(|status| status.id.clone()).collect();
        let snapshot = self.snapshot.load_full();
        let resting = snapshot
            .services
            .iter()
            .flat_map(|live| self.actors_of(live))
            .filter(|(id, ..)| !present.contains(id));
        all.extend(resting.map(|(id, kind, bound)| ActorSlot::resting_status(id, kind, bound)));
        all.sort_by(|a, b| a.id.cmp(&b.id));
        all
    }

    /// Finds an actor by its id, and starts it if it was suspended because its service is idle.
    pub fn find(self: &Arc<Self>, id: &ActorPath) -> Option<TreeEntry> {
        let snapshot = self.snapshot.load_full();
        let name = if self.services.id().covers(id) {
            id.segments().nth(2)
        } else {
            None
        };

        let live = snapshot
            .services
            .iter()
            .find(|live| Some(live.service.name.as_str()) == name);
        let slot = live.and_then(|live| {
            self.wake([live.service.name.clone()]);
            self.lock_services()
                .get(&live.service.name)?
                .slots()
                .find(|slot| slot.id() == id)
                .cloned()
        });

        slot.map(TreeEntry::Present)
            .or_else(|| self.tree().find(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_request_after_a_quiet_time_wakes_an_actor() {
        let mut watch = UseWatch::default();
        let counts = [1, 2, 2, 3, 3, 3, 3, 3, 3, 4, 5];
        let woken: Vec<u64> = counts
            .into_iter()
            .filter(|count| watch.update(*count))
            .collect();
        assert_eq!(woken, [4]);
    }
}
