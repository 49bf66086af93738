//! Stores the peers that this node knows, so that it finds them after a restart.

use super::{
    ClusterNode,
    background_tasks::{CHECK_INTERVAL, GOSSIP_ENDED, PUBLISH_INTERVAL},
};
use cluster::{
    gossip::Membership,
    log::LogLevel,
    member::{ClusterView, Member},
    offload,
    store::{KnownPeer, PEERS_MAX, StoreError},
};
use config::unix_time;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How often the known peers are saved to disk if there are new ones. It is short, because a node
/// may stop soon after its start.
const SAVE_INTERVAL_NEW: Duration = Duration::from_secs(1);
/// How often the known peers are saved to disk if new ones would replace others, or if the last
/// write failed.
const SAVE_INTERVAL_FULL: Duration = Duration::from_secs(10);
/// How often the known peers are saved to disk if only the time at which they were last seen has
/// changed.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);

impl ClusterNode {
    /// Stores the known peers, and reloads the keyring if an operator has changed the file.
    pub(super) async fn update_store(&self) -> String {
        let mut changed = self.gossip.changed();
        let mut saved: Option<Instant> = None;
        let mut checked: Option<Instant> = None;
        loop {
            changed.borrow_and_update();
            let view = self.gossip.view();
            let now = self.world.now();
            self.forget_departed_peers(&view, now).await;
            self.mark_former_peers().await;
            self.mark_dead_peers(&view).await;

            let interval = match self.has_room_for_new_peers(&view) {
                Some(true) => SAVE_INTERVAL_NEW,
                Some(false) => SAVE_INTERVAL_FULL,
                None if self.store.last_error().is_some() => SAVE_INTERVAL_FULL,
                None => SAVE_INTERVAL,
            };

            if saved.is_none_or(|at| now - at >= interval) && self.save_known_peers(&view).await {
                saved = Some(now);
            }

            if checked.is_none_or(|at| now - at >= CHECK_INTERVAL) {
                checked = Some(now);
                self.reload_keyring().await;
            }

            let wait = time_until_due(now, [(saved, interval), (checked, CHECK_INTERVAL)]);
            if let Ok(Err(_)) = tokio::time::timeout(wait, changed.changed()).await {
                return GOSSIP_ENDED.into();
            }
        }
    }

    /// Stops trying the addresses of members that have left or are forgotten, and deletes the
    /// forgotten ones from the stored peers.
    async fn forget_departed_peers(&self, view: &Arc<ClusterView>, now: Instant) {
        let forgotten = self.earlier_peers.departed().update(view, now);
        if !forgotten.is_empty() {
            let store = self.store.clone();

            // If the disk does not take it, their addresses are tried in vain after the next start.
            let _ = offload(&*self.world, move || {
                store.forget(|peer| forgotten.contains(&peer.name))
            })
            .await;
        }
    }

    async fn mark_dead_peers(&self, view: &ClusterView) {
        let dead = view.losses.presumed_dead.clone();
        let has_majority = view.losses.reported < view.live_in_region();
        if has_majority
            && self
                .store
                .peers()
                .iter()
                .any(|peer| !peer.is_presumed_dead && dead.contains(&peer.name))
        {
            let store = self.store.clone();

            // A failed write is repeated with the next one.
            let _ = offload(&*self.world, move || store.mark_presumed_dead(&dead)).await;
        }
    }

    /// If a live member is not yet stored on disk with its current address and generation, returns
    /// whether the list of stored peers has room for more. Otherwise returns `None`.
    pub(super) fn has_room_for_new_peers(&self, view: &ClusterView) -> Option<bool> {
        let saved = self.store.peers();
        let is_saved = |member: &Member| {
            let is_current = |peer: &KnownPeer| {
                !peer.is_former
                    && !peer.is_presumed_dead
                    && (peer.address, peer.generation) == (member.info.address, member.generation)
            };

            saved
                .iter()
                .any(|peer| peer.name == member.name && is_current(peer))
        };

        let mut others = view.alive().filter(|member| member.name != view.me);
        others
            .any(|member| !is_saved(member))
            .then_some(saved.len() < PEERS_MAX)
    }

    /// Stores the live members. Returns false if there are none besides this node.
    async fn save_known_peers(&self, view: &ClusterView) -> bool {
        let seen = unix_time(self.world.wall_time()).as_millis() as u64;
        let peers: Vec<KnownPeer> = view
            .alive()
            .filter(|member| member.name != view.me)
            .map(|member| KnownPeer {
                name: member.name.clone(),
                address: member.info.address,
                region: member.info.region.clone(),
                zone: member.info.zone.clone(),
                seen,
                generation: member.generation,
                is_former: false,
                is_presumed_dead: false,
            })
            .collect();

        if peers.is_empty() {
            return false;
        }

        let store = self.store.clone();
        let saved = offload(&*self.world, move || store.save_peers(peers)).await;
        if let Err(error) = saved
            && error != StoreError::NoStateDir
        {
            self.log(
                LogLevel::Warn,
                "memory",
                &format!(
                    "failed to save the list of known peers: {error}; this node may not find them \
                     after a restart"
                ),
            );
        }

        true
    }
}

/// How long until the first of several recurring jobs is due, each given by when it was last done
/// and its interval.
fn time_until_due<const COUNT: usize>(
    now: Instant,
    done: [(Option<Instant>, Duration); COUNT],
) -> Duration {
    let until = |(at, interval): (Option<Instant>, Duration)| {
        at.map_or(CHECK_INTERVAL, |at| {
            interval.saturating_sub(now.saturating_duration_since(at))
        })
    };

    done.map(until)
        .into_iter()
        .min()
        .unwrap_or(CHECK_INTERVAL)
        .max(PUBLISH_INTERVAL)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn the_wait_ends_with_the_first_job_and_after_ten_seconds_at_the_latest() {
        let start = Instant::now();
        let at = |second: u64| start + Duration::from_secs(second);
        let table = [
            (100, [Some(100), Some(95)], 5),
            (100, [Some(92), Some(100)], 2),
            (100, [None, Some(99)], 9),
            (100, [None, None], 10),
        ];
        for (now, done, expected) in table {
            let waits = time_until_due(at(now), done.map(|done| (done.map(at), CHECK_INTERVAL)));
            assert_eq!(waits, Duration::from_secs(expected), "{done:?} at {now}");
        }

        assert_eq!(
            time_until_due(
                at(100),
                [(Some(at(80)), CHECK_INTERVAL), (None, CHECK_INTERVAL)]
            ),
            PUBLISH_INTERVAL,
            "an overdue job does not run in a loop"
        );
    }
}
