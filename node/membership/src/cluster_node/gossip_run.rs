//! Runs gossip. If peers know this node under a higher generation (the number that tells its runs
//! apart), gossip restarts with a generation above that.

use super::ClusterNode;
use cluster::{gossip::GossipEndReason, log::LogLevel, offload};
use std::time::Duration;

/// The longest wait for the disk to store this node's new generation, the number by which gossip
/// tells its runs apart.
const GENERATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// The largest assumed error of a node's clock. A gossip generation (a node's run number, derived
/// from its clock) that is further ahead is taken to be made up, and is not stored.
const CLOCK_ERROR_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

impl ClusterNode {
    pub(super) async fn run_gossip(&self) -> String {
        match self.gossip.run().await {
            GossipEndReason::Stopped(why) => format!("gossip stopped: {why}"),
            GossipEndReason::Forged => {
                "received gossip state for this node that it did not publish; restarting gossip"
                    .into()
            }
            GossipEndReason::Superseded {
                generation,
                alive: false,
            } => {
                self.raise_generation(generation).await;
                format!(
                    "this node's gossip generation is stale (peers report {generation}); \
                     restarting gossip with a higher generation"
                )
            }
            GossipEndReason::Superseded { alive: true, .. } => {
                let name = &self.node_config.name;
                self.log(
                    LogLevel::Error,
                    "name",
                    &format!(
                        "duplicate node name `{name}`: a node that started later uses the same \
                         name; rename one of them"
                    ),
                );
                format!("another node is also named `{name}`")
            }
            GossipEndReason::Forgotten { generation } => {
                self.raise_generation(generation).await;
                "an operator removed this node while it was still running; rejoining the cluster"
                    .into()
            }
        }
    }

    /// Raises this node's gossip generation, which tells its runs apart, above one that other
    /// members know for it.
    async fn raise_generation(&self, generation: u64) {
        let generation = cluster::store::next_generation(Some(generation), self.world.wall_time());
        self.gossip.raise_generation(generation);

        // A generation that no wrong clock explains was made up. It is not stored, so that the next
        // start uses the clock again.
        if generation
            > cluster::store::next_generation(None, self.world.wall_time() + CLOCK_ERROR_MAX)
        {
            return;
        }

        let store = self.store.clone();

        // A disk that hangs must not keep this node out of the cluster.
        let _ = tokio::time::timeout(
            GENERATION_WAIT_MAX,
            offload(&*self.world, move || store.raise_generation(generation)),
        )
        .await;
    }
}
