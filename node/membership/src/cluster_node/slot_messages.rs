//! Runs the periodic rounds that synchronise cluster-wide concurrency limits, and sends and
//! receives their messages over the peer links.

use super::ClusterNode;
use actors::limiter::{SLOT_ROUND_INTERVAL, SlotSync};
use cluster::{
    gossip::Membership,
    limits::slot_account::{REPEAT_INTERVAL, SlotItem},
    lock,
    peers::{Frame, PeerInfo},
};
use config::{Limit, LimitScope};
use std::sync::{Arc, MutexGuard};

impl ClusterNode {
    pub(super) async fn sync_slots(&self) -> String {
        let is_shared =
            |limit: &Arc<Limit>| limit.concurrent.is_some() && limit.scope == LimitScope::Cluster;
        loop {
            let has_limits = self.environment().is_some_and(|environment| {
                let gateway = &environment.snapshot.load().gateway;
                gateway
                    .limits
                    .iter()
                    .chain(gateway.queues.iter().flat_map(|queue| &queue.route.limits))
                    .any(is_shared)
            });

            // A node without such limits only forwards, and only if no other peer does.
            let interval = if has_limits {
                SLOT_ROUND_INTERVAL
            } else {
                REPEAT_INTERVAL
            };

            for _ in 0..REPEAT_INTERVAL.as_millis() / interval.as_millis() {
                self.send_slots(has_limits);
                tokio::time::sleep(interval).await;
            }
        }
    }

    pub(super) fn receive_slots(&self, from: &PeerInfo, items: Vec<SlotItem>) {
        self.slot_sync()
            .receive(&self.limiter, &from.node, items, self.world.now());
    }

    pub(crate) fn slot_sync(&self) -> MutexGuard<'_, SlotSync> {
        lock(&self.slot_sync)
    }

    fn send_slots(&self, has_limits: bool) {
        let view = self.gossip.view();
        let now = self.world.now();
        let frames = self.slot_sync().round(
            &self.limiter,
            &view,
            has_limits,
            |member| self.cached_next_hops(member),
            now,
        );

        for (peer, items) in frames {
            // Lost items are repeated.
            self.peers.send_to_node(&peer, Frame::Slots(items));
        }
    }
}
