//! Reports the peers that this node knows from an earlier run but has not found since its start,
//! and finds out which of them have left.

use super::{
    ClusterNode,
    admin_backend::{SEES_PATH, read_seen_members},
};
use cluster::{
    gossip::Membership,
    limits::MissedNodes,
    log::LogLevel,
    member::{ClusterView, ForgetScope},
    offload,
    remembered_peers::RememberedPeers,
    store::KnownPeer,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, MutexGuard},
    time::Duration,
};
use telemetry::events::{Event, EventKind};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Peers from an earlier run that this node has not found this long after its start are logged.
const LOGGED_AFTER: Duration = Duration::from_secs(8);

impl ClusterNode {
    /// Returns the membership for the admin API, metrics and commands that members have to confirm:
    /// that of gossip, plus the peers from an earlier run that were not found, listed as gone.
    pub fn operator_view(&self) -> Arc<ClusterView> {
        let view = self.gossip.view();
        self.remembered_peers(&view).add_to(view.clone())
    }

    /// Counts the peers in this region, and the whole regions, that this node knows from an earlier
    /// run and has not found since its start. This is cheap once none is missing.
    pub(super) fn missed_members(&self) -> MissedNodes {
        let remembered = self.earlier_peers.remembered();
        if remembered.missing().next().is_none() {
            return MissedNodes::default();
        }

        drop(remembered);
        let view = self.gossip.view();
        let remembered = self.remembered_peers(&view);
        let regions: BTreeSet<_> = remembered
            .missing()
            .map(|peer| &peer.region)
            .filter(|region| !view.regions.contains_key(*region))
            .collect();

        let in_region = remembered
            .missing()
            .filter(|peer| peer.region == view.region && !peer.is_presumed_dead)
            .count();

        MissedNodes {
            in_region,
            regions: regions.len(),
        }
    }

    fn remembered_peers(&self, view: &ClusterView) -> MutexGuard<'_, RememberedPeers> {
        let mut remembered = self.earlier_peers.remembered();
        remembered.update(view, self.world.now());
        remembered.retain(|peer| {
            !self
                .gossip
                .is_forgotten(&peer.name, &peer.region, peer.generation)
        });

        remembered
    }

    /// Removes from the cluster's membership the peers in `scope` (one member or a region) that
    /// this node knows from an earlier run and has not found since its start. Returns whether there
    /// are any.
    pub(super) fn forget_missing_peers(&self, scope: &ForgetScope) -> bool {
        let is_meant = |peer: &&KnownPeer| match scope {
            ForgetScope::Member(name) => peer.name == *name,
            ForgetScope::Region(region) => peer.region == *region,
        };

        // Other nodes may remember a later generation, which began before it was last seen.
        let latest = self
            .remembered_peers(&self.gossip.view())
            .missing()
            .filter(is_meant)
            .map(|peer| peer.generation.max(peer.seen))
            .max();

        latest
            .inspect(|generation| self.gossip.forget_unseen(scope, *generation))
            .is_some()
    }

    /// Asks a member about missing peers, and logs those that stay missing. Returns once none is
    /// missing.
    pub(super) async fn watch_missing_peers(&self) {
        let mut has_asked = false;
        let mut has_logged = false;
        loop {
            let view = self.gossip.view();
            let (missing, survivor) = {
                let remembered = self.remembered_peers(&view);
                (
                    remembered
                        .missing()
                        .map(|peer| peer.name.clone())
                        .collect::<Vec<_>>(),
                    remembered.survivor(&view),
                )
            };

            if missing.is_empty() {
                return;
            }

            if let Some(survivor) = survivor
                && !has_asked
                && let Ok(page) = self
                    .ask_member(survivor.name.clone(), SEES_PATH, "")
                    .await
                    .reply
                && let Some(seen) = read_seen_members(&page)
            {
                self.remembered_peers(&view)
                    .retain(|peer| seen.sees.contains_key(&*peer.name));
                has_asked = true;
                continue;
            }

            if !has_logged && self.world.now() >= self.earlier_peers.loaded_at() + LOGGED_AFTER {
                has_logged = true;
                let names = missing.join(", ");
                let line =
                    format!("members known from the previous run are not responding: {names}");
                self.log(LogLevel::Warn, "missing members", &line);

                self.add_event(Event::new(
                    EventKind::Member,
                    "missing",
                    names,
                    line,
                    self.world.wall_time(),
                ));
            }

            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Marks the stored peers that are no longer cluster members, so that they are not reported as
    /// missing after a restart.
    pub(super) async fn mark_former_peers(&self) {
        let view = self.operator_view();
        let is_former = move |peer: &KnownPeer| !view.members.contains_key(&peer.name);
        if self
            .store
            .peers()
            .iter()
            .any(|peer| !peer.is_former && is_former(peer))
        {
            let store = self.store.clone();

            // A failed write is repeated with the next one.
            let _ = offload(&*self.world, move || store.mark_former(is_former)).await;
        }
    }
}
