//! Publishes for how long this node has been cut off from other members, which requests compare
//! with `stale_ok`.

use super::ClusterNode;
use crate::telemetry::problems::{FoundProblems, ProblemKind};
use cluster::{gossip::Membership as _, limits::MissedNodes, lock, member::REMEMBERED_FOR};
use config::{AuthMethod, format_duration};
use std::{sync::atomic::Ordering::Relaxed, time::Duration};

/// How long gossip may take to bring all members to a restarted node that has a link.
const MEMBERS_FOUND_WITHIN: Duration = Duration::from_secs(10);

impl ClusterNode {
    /// Returns for how long this node has been cut off from another region, or from half of its
    /// own. API keys that were revoked there meanwhile may still be accepted here.
    pub(crate) fn region_silence(&self) -> Duration {
        Duration::from_millis(self.region_silence.load(Relaxed))
    }

    pub(super) fn update_isolation(&self) {
        let view = self.gossip.view();
        let is_in_sync = self.is_in_sync();
        let now = self.world.now();
        let is_meeting =
            self.is_linked.load(Relaxed) && now < self.known_at_start.1 + MEMBERS_FOUND_WITHIN;
        let missed = if is_meeting {
            MissedNodes::default()
        } else {
            self.missed_members()
        };

        let mut isolation = lock(&self.isolation);

        // The members of the previous run are listed for a day. A node that has never reached one
        // stays cut off after that.
        let is_still_alone = self.peers.counts().linked.load(Relaxed) == 0
            && now >= self.known_at_start.1 + REMEMBERED_FOR;
        if !is_still_alone {
            isolation.update(&view, missed, is_in_sync, now);
        }

        let lasts = isolation
            .current(now)
            .map_or(Duration::ZERO, |(_, lasts)| lasts);
        self.region_silence.store(
            u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX),
            Relaxed,
        );
    }

    pub(super) fn report_stale_keys(&self, found: &mut FoundProblems) {
        // The advice would be wrong for a node that the cluster refuses, and which gets no
        // requests.
        if self
            .environment()
            .is_some_and(|environment| environment.status.is_refused())
        {
            return;
        }

        let isolation = lock(&self.isolation);
        let (Some(environment), Some((from, _))) =
            (self.environment(), isolation.current(self.world.now()))
        else {
            return;
        };

        for provider in environment
            .snapshot
            .load()
            .gateway
            .providers
            .iter()
            .filter(|provider| provider.method == AuthMethod::ApiKey)
        {
            if let Some(stale_ok) = provider
                .stale_ok
                .filter(|stale_ok| self.region_silence() > *stale_ok)
            {
                let cause = format!(
                    "it has not reached {from} for longer than `stale_ok` of [auth.{}], {}; \
                     repair the network, or remove dead members with `shoal force-leave`",
                    provider.name,
                    format_duration(stale_ok)
                );
                found.add(ProblemKind::KeysStale, self.node_name(), cause);
            }
        }
    }
}
